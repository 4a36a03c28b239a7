//! Tests the response to each kind of request.

mod histories;
mod unsaved;

use std::collections::BTreeMap;

use quorate_proto::{ClusterId, Epoch};

use super::super::document::index_key;
use super::super::{RETAINED_VERSIONS, UNSAVED_STATES_MAX};
use super::*;
use crate::state::Version;
use crate::task::RunId;

/// The registers of a task, with functions that send requests.
#[derive(Debug, Clone)]
struct World {
    registers: BTreeMap<String, Vec<u8>>,
    fence: Option<Fence>,
    last_applied: Option<u64>,
    restored: Epoch,
}

impl World {
    fn new() -> Self {
        Self {
            registers: BTreeMap::new(),
            fence: Some(Fence { token: token(1, 1), finished: false }),
            last_applied: None,
            restored: Epoch(0),
        }
    }

    fn document(&self) -> StateIndex {
        StateIndex::decode(self.registers.get(&index_key("fw")).map(Vec::as_slice)).unwrap()
    }

    fn ask(&mut self, caller: StateCaller, request: StateRequest) -> StateResponse {
        let call = StateCall { task: "fw".into(), caller, request };
        let index = self.document();
        let content = required_content_keys(&call, &index).and_then(|key| self.registers.get(&key).cloned());
        let leadership = Leadership {
            leader: agent("a9"),
            epoch: Epoch(9),
            cluster: ClusterId([7; 16]),
            restore_epoch: self.restored,
        };
        let StateDecision { response: answer, writes } =
            decide(call, index, content, self.fence, self.last_applied, &leadership, 1000);
        for Entry { key, value } in writes {
            self.registers.insert(key, value.unwrap());
        }
        answer
    }

    fn run(&mut self, token: Token, request: StateRequest) -> StateResponse {
        self.ask(StateCaller::Run { token, agent: agent("a1") }, request)
    }

    fn start(&mut self, token: Token) {
        self.fence = Some(Fence { token, finished: false });
    }

    fn finish(&mut self) {
        self.fence.as_mut().unwrap().finished = true;
    }

    fn lock(&mut self, token: Token, id: &str) -> StateResponse {
        self.run(token, StateRequest::Lock { info: info(id) })
    }

    fn put(&mut self, token: Token, id: &str, content: Vec<u8>) -> StateResponse {
        self.run(token, StateRequest::Put { lock_id: Some(id.to_owned()), content })
    }

    fn push(&mut self, content: Vec<u8>, force: bool) -> StateResponse {
        self.ask(StateCaller::Operator, StateRequest::Push { content, force })
    }

    fn get(&mut self, token: Token) -> StateResponse {
        self.run(token, StateRequest::Get { version: None })
    }

    fn current(&mut self) -> Option<Vec<u8>> {
        match self.ask(StateCaller::Operator, StateRequest::Get { version: None }) {
            StateResponse::Content { content, .. } => Some(content),
            StateResponse::Nothing => None,
            other => panic!("{other:?}"),
        }
    }
}

fn agent(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn token(epoch: u64, run: u8) -> Token {
    Token { epoch: Epoch(epoch), run: RunId::from_bytes([run; 16]) }
}

fn info(id: &str) -> Vec<u8> {
    format!(r#"{{"ID":"{id}","Operation":"OperationTypeApply"}}"#).into_bytes()
}

fn state(lineage: &str, serial: u64, text: &str) -> Vec<u8> {
    format!(r#"{{"version":4,"serial":{serial},"lineage":"{lineage}","text":"{text}"}}"#).into_bytes()
}

fn restore(version: u64) -> StateRequest {
    StateRequest::Restore { version, force: Unencoded(false) }
}

/// A world with a lock `l` of run 1 in epoch 1 and one version, serial 5.
fn locked() -> World {
    let mut world = World::new();
    assert_eq!(world.lock(token(1, 1), "l"), StateResponse::Done);
    assert_eq!(world.put(token(1, 1), "l", state("a", 5, "")), StateResponse::Done);
    world
}

#[test]
fn a_stored_state_is_read_back() {
    let mut world = locked();
    let content = state("a", 5, "");
    let md5 = super::super::content::md5(&content);
    assert_eq!(world.get(token(1, 1)), StateResponse::Content { md5, content });
    let index = world.document();
    assert_eq!((index.latest_version, index.versions[0].serial, index.versions[0].token), (1, 5, Some(token(1, 1))));
}

#[test]
fn there_is_no_state_before_the_first_write_and_after_a_deletion() {
    let mut world = World::new();
    assert_eq!(world.get(token(1, 1)), StateResponse::Nothing);
    world.lock(token(1, 1), "l");
    assert_eq!(world.put(token(1, 1), "l", state("a", 1, "")), StateResponse::Done);
    assert_eq!(world.run(token(1, 1), StateRequest::Delete { lock_id: Some("l".to_owned()) }), StateResponse::Done);
    assert_eq!(world.get(token(1, 1)), StateResponse::Nothing);
}

fn encrypted(head: &str, data: &str) -> Vec<u8> {
    format!(r#"{{{head}"meta":{{}},"encrypted_data":"{data}","encryption_version":"v0"}}"#).into_bytes()
}

#[test]
fn an_interrupted_first_apply_does_not_read_its_blank_state_back() {
    let blank = br#"{"version":4,"terraform_version":"1.11.4","serial":1,"lineage":"a","outputs":{},"resources":[]}"#;
    for first in [blank.to_vec(), encrypted(r#""serial":1,"lineage":"a","#, "x")] {
        let (mut world, run) = (World::new(), token(1, 1));
        world.lock(run, "l");
        assert_eq!(world.put(run, "l", first.clone()), StateResponse::Done);
        assert_eq!((world.get(run), world.current()), (StateResponse::Nothing, Some(first)));

        // The next attempt of the run, and the next run, get what is stored.
        let mut later = world.clone();
        later.run(run, StateRequest::Unlock { info: info("l") });
        later.lock(run, "m");
        assert!(matches!(later.get(run), StateResponse::Content { .. }));
        assert!(matches!(later.put(run, "m", state("b", 2, "")), StateResponse::Conflict(_)));
        let mut later = world.clone();
        later.start(token(1, 2));
        assert!(matches!(later.get(token(1, 2)), StateResponse::Content { .. }));

        assert_eq!(world.put(run, "l", state("b", 1, "resources")), StateResponse::Done);
        assert!(matches!(world.get(run), StateResponse::Content { .. }));
        assert!(matches!(world.put(run, "l", state("c", 2, "")), StateResponse::Conflict(_)));
    }
}

#[test]
fn encrypted_states_are_stored_and_restored_byte_for_byte() {
    let (mut world, run) = (locked(), token(1, 1));
    let again = encrypted(r#""serial":5,"lineage":"a","#, "x");
    assert_eq!(world.put(run, "l", again.clone()), StateResponse::Done);
    for head in [r#""serial":4,"lineage":"a","#, r#""serial":6,"lineage":"b","#] {
        assert!(matches!(world.put(run, "l", encrypted(head, "x")), StateResponse::Conflict(_)), "{head}");
    }
    for data in ["without", "a head"] {
        assert_eq!(world.put(run, "l", encrypted("", data)), StateResponse::Done);
    }
    world.finish();
    assert!(matches!(world.push(encrypted("", "pushed"), false), StateResponse::Conflict(_)));
    assert_eq!(world.push(encrypted("", "pushed"), true), StateResponse::Done);
    assert_eq!(world.current(), Some(encrypted("", "pushed")));
    assert_eq!(world.ask(StateCaller::Operator, restore(2)), StateResponse::Done);
    assert_eq!(world.current(), Some(again));
}

#[test]
fn lineage_and_serial_decide_whether_a_write_is_accepted() {
    for (content, expected) in [
        (state("a", 6, ""), None),
        (state("a", 9, ""), None),
        (state("a", 5, ""), None), // Identical content is a retried request.
        (state("a", 5, "x"), Some("serial 5 already")),
        (state("a", 4, ""), Some("older serial")),
        (state("b", 6, ""), Some("lineage mismatch")),
        (b"{}".to_vec(), Some("not a Terraform state")),
    ] {
        let mut by_run = locked();
        let mut by_person = locked();
        by_person.finish();
        for response in [by_run.put(token(1, 1), "l", content.clone()), by_person.push(content.clone(), false)] {
            match (expected, response) {
                (None, StateResponse::Done) => {}
                (Some(text), StateResponse::Conflict(why) | StateResponse::Invalid(why)) => {
                    assert!(why.contains(text), "{why}");
                }
                (_, response) => panic!("{}: {response:?}", String::from_utf8_lossy(&content)),
            }
        }
        let now = if expected.is_none() { content } else { state("a", 5, "") };
        assert_eq!((by_run.current(), by_person.current()), (Some(now.clone()), Some(now)));
    }
}

#[test]
fn a_forced_push_accepts_any_valid_state() {
    let mut world = locked();
    world.finish();
    for content in [state("a", 4, ""), state("b", 1, ""), state("b", 1, "x")] {
        assert_eq!(world.push(content.clone(), true), StateResponse::Done);
        assert_eq!(world.current(), Some(content));
    }
    assert!(matches!(world.push(b"nonsense".to_vec(), true), StateResponse::Invalid(_)));
}

#[test]
fn a_state_without_lineage_is_assigned_one_on_operator_push() {
    let nameless = state("", 0, "x");
    let mut world = World::new();
    world.lock(token(1, 1), "l");
    assert!(matches!(world.put(token(1, 1), "l", nameless.clone()), StateResponse::Invalid(_)));
    let unsaved_record = UnsavedStateRecord::new(
        &StateMetadata::parse(&nameless).unwrap(),
        token(1, 1),
        agent("a1"),
        "/e".to_owned(),
        0,
    );
    world.ask(StateCaller::Agent(agent("a1")), StateRequest::ReportUnsaved(unsaved_record));
    world.finish();
    for _ in 0..2 {
        assert_eq!(world.push(nameless.clone(), false), StateResponse::Done, "repeated it is the same");
    }
    let index = world.document();
    let version = &index.versions[0];
    assert_eq!((index.versions.len(), version.serial, version.lineage.len()), (1, 1, 36));
    assert!(index.unsaved_states.is_empty());

    // It replaces another state only by force, and as its next version.
    let mut world = locked();
    world.finish();
    assert!(matches!(world.push(nameless.clone(), false), StateResponse::Conflict(why) if why.contains("lineage")));
    assert_eq!(world.push(nameless, true), StateResponse::Done);
    let index = world.document();
    let version = index.version(None).unwrap();
    assert_eq!((version.lineage.as_str(), version.serial), ("a", 6));
}

#[test]
fn a_repeated_write_makes_no_second_version() {
    let mut world = locked();
    assert_eq!(world.put(token(1, 1), "l", state("a", 5, "")), StateResponse::Done);
    assert_eq!(world.document().versions.len(), 1);
}

#[test]
fn the_last_applied_version_is_retained_until_another_apply_succeeds() {
    let mut world = locked();
    world.last_applied = Some(1);
    for serial in 6..=40 {
        assert_eq!(world.put(token(1, 1), "l", state("a", serial, "")), StateResponse::Done);
    }
    let versions = world.document().versions;
    assert_eq!(versions.iter().map(|it| it.serial).collect::<Vec<_>>(), [5, 32, 33, 34, 35, 36, 37, 38, 39, 40]);
    for Version { number, serial, .. } in versions {
        let response = world.ask(StateCaller::Operator, StateRequest::Get { version: Some(number) });
        assert!(matches!(response, StateResponse::Content { content, .. } if content == state("a", serial, "")));
    }
    world.last_applied = world.document().current;
    for serial in 41..=50 {
        world.put(token(1, 1), "l", state("a", serial, ""));
    }
    assert_eq!((world.document().versions[0].serial, world.registers.len() as u64), (40, 1 + RETAINED_VERSIONS));
}

#[test]
fn only_the_latest_ten_versions_are_retained() {
    let mut world = locked();
    for serial in 6..=20 {
        assert_eq!(world.put(token(1, 1), "l", state("a", serial, "")), StateResponse::Done);
    }
    let numbers: Vec<u64> = world.document().versions.iter().map(|version| version.number).collect();
    assert_eq!(numbers, (7..=16).collect::<Vec<_>>());
    assert_eq!(world.registers.len() as u64, 1 + RETAINED_VERSIONS);
    for number in numbers {
        let response = world.ask(StateCaller::Operator, StateRequest::Get { version: Some(number) });
        assert!(matches!(response, StateResponse::Content { content, .. } if content == state("a", number + 4, "")));
    }
    assert_eq!(world.ask(StateCaller::Operator, StateRequest::Get { version: Some(6) }), StateResponse::Nothing);
}

#[test]
fn restoring_an_old_version_creates_a_new_version() {
    let mut world = locked();
    for serial in 6..=15 {
        world.put(token(1, 1), "l", state("a", serial, ""));
    }
    let request = restore(2);
    assert!(
        matches!(world.ask(StateCaller::Operator, request.clone()), StateResponse::Conflict(_)),
        "a run is in flight"
    );
    world.finish();
    // Version 2 is in the slot that the new version 12 takes: 12 % 10 == 2.
    assert_eq!(world.ask(StateCaller::Operator, request), StateResponse::Done);
    assert_eq!(world.current(), Some(state("a", 6, "")));
    assert_eq!(world.document().current, Some(12));
    let response = world.ask(StateCaller::Operator, restore(99));
    assert!(
        matches!(response, StateResponse::Invalid(why) if why.ends_with("available versions: 3, 4, 5, 6, 7, 8, 9, 10, 11, 12"))
    );
    // Restoring the current version writes nothing.
    assert_eq!(world.ask(StateCaller::Operator, restore(12)), StateResponse::Done);
    assert_eq!(world.document().latest_version, 12);
}

#[test]
fn forgetting_a_resource_needs_force() {
    let with_members = |serial: u64, ids: &[&str]| {
        let instances: Vec<_> =
            ids.iter().map(|id| serde_json::json!({"index_key": id, "attributes": {"id": id}})).collect();
        let resources =
            serde_json::json!([{"mode": "managed", "type": "pool", "name": "member", "instances": instances}]);
        serde_json::json!({"version": 4, "serial": serial, "lineage": "a", "resources": resources})
            .to_string()
            .into_bytes()
    };
    let mut world = locked();
    world.put(token(1, 1), "l", with_members(6, &["a"]));
    world.put(token(1, 1), "l", with_members(7, &["a", "b"]));
    world.finish();
    for response in [world.push(with_members(8, &["a"]), false), world.ask(StateCaller::Operator, restore(2))] {
        let expected = r#": pool.member["b"]. To forget them, use -force"#;
        assert!(matches!(&response, StateResponse::Conflict(why) if why.ends_with(expected)), "{response:?}");
    }
    let forced = StateRequest::Restore { version: 2, force: Unencoded(true) };
    assert_eq!(world.ask(StateCaller::Operator, forced), StateResponse::Done);
    assert_eq!(world.ask(StateCaller::Operator, restore(3)), StateResponse::Done, "this only adds a resource");
    assert_eq!(world.push(with_members(8, &["a"]), true), StateResponse::Done);
}

#[test]
fn deleted_state_can_be_restored() {
    let mut world = locked();
    assert_eq!(world.run(token(1, 1), StateRequest::Delete { lock_id: None }), StateResponse::Done);
    assert_eq!(world.current(), None);
    assert_eq!(world.run(token(1, 1), StateRequest::Delete { lock_id: Some("l".to_owned()) }), StateResponse::Done);
    assert_eq!(world.put(token(1, 1), "l", state("b", 1, "")), StateResponse::Done, "a new life");
    world.finish();
    assert_eq!(world.ask(StateCaller::Operator, restore(1)), StateResponse::Done);
    assert_eq!(world.current(), Some(state("a", 5, "")));
}

#[test]
fn the_lock_has_one_holder() {
    let mut world = locked();
    let one = token(1, 1);
    assert_eq!(world.lock(one, "l"), StateResponse::Done, "repeated");
    let refused = StateResponse::Locked { info: info("l") };
    assert_eq!(world.lock(one, "m"), refused);
    assert_eq!(world.put(one, "m", state("a", 6, "")), refused);
    assert_eq!(world.run(one, StateRequest::Put { lock_id: None, content: state("a", 6, "") }), refused);
    assert_eq!(world.run(one, StateRequest::Delete { lock_id: Some("m".to_owned()) }), refused);
    assert_eq!(world.run(one, StateRequest::Unlock { info: info("m") }), refused);
    assert_eq!(world.run(one, StateRequest::Unlock { info: info("l") }), StateResponse::Done);
    assert_eq!(world.run(one, StateRequest::Unlock { info: info("l") }), StateResponse::Done, "repeated");
    assert!(matches!(world.put(one, "l", state("a", 6, "")), StateResponse::Conflict(_)), "without the lock");
    assert_eq!(world.lock(one, "m"), StateResponse::Done);
}

#[test]
fn a_dead_runs_lock_is_taken_over_by_the_next_run() {
    // A higher epoch, and a later run of the same one.
    for next in [token(2, 2), token(1, 2)] {
        let mut world = locked();
        world.start(next);
        assert!(matches!(world.put(next, "l", state("a", 6, "")), StateResponse::Conflict(_)), "not its lock");
        assert_eq!(
            world.run(next, StateRequest::Unlock { info: info("l") }),
            StateResponse::Locked { info: info("l") }
        );
        assert_eq!(world.lock(next, "m"), StateResponse::Done);
        assert_eq!(world.put(next, "m", state("a", 6, "")), StateResponse::Done);
        let lock = world.document().lock.unwrap();
        assert_eq!((lock.id.as_str(), lock.token), ("m", next));
        for request in every_request("l") {
            assert!(matches!(world.run(token(1, 1), request), StateResponse::Fenced { .. }));
        }
    }
}

#[test]
fn a_draining_run_can_save_state_through_the_new_leader_until_it_is_fenced() {
    // `World` responds as a9 in epoch 9; the run is from epoch 1.
    let mut world = locked();
    assert_eq!(world.put(token(1, 1), "l", state("a", 6, "")), StateResponse::Done);
    world.start(token(9, 2));
    let StateResponse::Fenced { leader, epoch, reason } = world.put(token(1, 1), "l", state("a", 7, "")) else {
        panic!("not refused")
    };
    assert_eq!((leader, epoch), (agent("a9"), Epoch(9)));
    assert_eq!(
        reason,
        "this run from epoch 1 can no longer access the state of task \"fw\": the task's latest run started in \
         epoch 9; a9 is the leader in epoch 9"
    );
}

#[test]
fn a_finished_or_unknown_run_is_fenced() {
    let mut over = locked();
    over.finish();
    let mut unknown = locked();
    unknown.fence = None;
    for world in [&mut over, &mut unknown] {
        for request in every_request("l") {
            assert!(matches!(world.run(token(1, 1), request), StateResponse::Fenced { .. }));
        }
    }
}

#[test]
fn the_state_index_fences_old_runs_even_if_the_journal_is_lost() {
    let mut world = locked();
    world.start(token(5, 5));
    world.lock(token(5, 5), "m");
    // The journal was lost, or the task was recreated. An old run is still rejected.
    world.start(token(1, 1));
    assert!(
        matches!(world.lock(token(1, 1), "l"), StateResponse::Fenced { reason, .. } if reason.contains("a run from epoch 5"))
    );
}

#[test]
fn operator_requests_wait_for_runs_and_clear_their_locks() {
    let mut world = locked();
    let StateResponse::Conflict(why) = world.push(state("a", 6, ""), true) else { panic!("not refused") };
    assert!(why.contains("in flight"), "{why}");
    world.finish();
    assert_eq!(world.push(state("a", 6, ""), false), StateResponse::Done);
    let index = world.document();
    assert_eq!((index.lock, index.versions.last().unwrap().token), (None, None));
}

#[test]
fn an_unsaved_state_is_listed_until_it_is_pushed_or_dismissed() {
    let mut world = locked();
    let unsaved_record = |serial: u64, path: &str| {
        let content = StateMetadata::parse(&state("a", serial, "")).unwrap();
        StateRequest::ReportUnsaved(UnsavedStateRecord::new(&content, token(1, 1), agent("a1"), path.to_owned(), 7))
    };
    let report = |world: &mut World, request| world.ask(StateCaller::Agent(agent("a1")), request);
    assert_eq!(report(&mut world, unsaved_record(5, "/e")), StateResponse::Done, "it was saved after all");
    assert!(world.document().unsaved_states.is_empty());
    for serial in [6, 7, 6] {
        assert_eq!(report(&mut world, unsaved_record(serial, "/w/errored.tfstate")), StateResponse::Done);
    }
    assert_eq!(world.document().unsaved_states.len(), 2);
    let StateResponse::Shown(summary) = world.ask(StateCaller::Operator, StateRequest::Show) else {
        panic!("not shown")
    };
    assert_eq!(
        summary.errored[1].text,
        "task fw: a run on a1 (epoch 1) could not save its state (lineage a, serial 6); review the file first"
    );
    assert_eq!(summary.errored[1].command, "quorate state push fw /w/errored.tfstate");
    world.finish();
    assert_eq!(world.push(state("a", 6, ""), false), StateResponse::Done);
    assert_eq!(world.document().unsaved_states.len(), 1);
    for serial in 100..120 {
        report(&mut world, unsaved_record(serial, "/w/errored.tfstate"));
    }
    assert_eq!(world.document().unsaved_states.len(), UNSAVED_STATES_MAX);
    assert_eq!(world.ask(StateCaller::Operator, StateRequest::DismissUnsaved), StateResponse::Done);
    assert!(world.document().unsaved_states.is_empty());
    assert_eq!(world.current(), Some(state("a", 6, "")), "nothing is pushed by itself");
}

#[test]
fn calls_outside_the_rights_of_the_caller_are_refused() {
    let mut world = locked();
    let run = StateCaller::Run { token: token(1, 1), agent: agent("a1") };
    let push = StateRequest::Push { content: state("a", 9, ""), force: true };
    for (caller, request) in [
        (run.clone(), push.clone()),
        (run.clone(), restore(1)),
        (run.clone(), StateRequest::DismissUnsaved),
        (run, StateRequest::Get { version: Some(1) }),
        (StateCaller::Agent(agent("a1")), push),
        (StateCaller::Operator, StateRequest::Put { lock_id: Some("l".to_owned()), content: state("a", 9, "") }),
        (StateCaller::Operator, StateRequest::Lock { info: info("x") }),
    ] {
        let before = world.registers.clone();
        assert!(matches!(world.ask(caller, request), StateResponse::Invalid(_)));
        assert_eq!(world.registers, before);
    }
}

#[test]
fn lock_info_is_bounded() {
    let mut world = World::new();
    for bad in [&b""[..], b"{}", b"[]", br#"{"ID":""}"#, &vec![b' '; LOCK_INFO_MAX + 1], &info(&"x".repeat(129))] {
        assert!(matches!(world.run(token(1, 1), StateRequest::Lock { info: bad.to_vec() }), StateResponse::Invalid(_)));
    }
    assert!(world.registers.is_empty());
}

#[test]
fn invalid_names_do_not_become_keys() {
    for (name, good) in [("fw", true), ("_a-9", true), ("", false), ("a/1", false), ("9a", false), ("a b", false)] {
        assert_eq!(is_task_name(name), good, "{name}");
    }
    assert!(is_task_name(&"x".repeat(64)) && !is_task_name(&"x".repeat(65)));
    let leadership =
        Leadership { leader: agent("a9"), epoch: Epoch(9), cluster: ClusterId([7; 16]), restore_epoch: Epoch(0) };
    let push = StateRequest::Push { content: state("a", 1, ""), force: true };
    let call = StateCall { task: "fw/3".into(), caller: StateCaller::Operator, request: push };
    let StateDecision { response: answer, writes } =
        decide(call, StateIndex::default(), Contents::default(), None, None, &leadership, 0);
    assert!(matches!(answer, StateResponse::Invalid(_)) && writes.is_empty());
}

#[test]
fn corrupt_or_missing_state_content_is_an_error() {
    for damage in [Some(b"x".to_vec()), None] {
        let mut world = locked();
        match damage {
            Some(bytes) => world.registers.insert(content_key("fw", 1), bytes),
            None => world.registers.remove(&content_key("fw", 1)),
        };
        assert!(matches!(world.get(token(1, 1)), StateResponse::Broken(_)));
    }
}

fn every_request(id: &str) -> Vec<StateRequest> {
    vec![
        StateRequest::Get { version: None },
        StateRequest::Put { lock_id: Some(id.to_owned()), content: state("a", 90, "stale") },
        StateRequest::Delete { lock_id: Some(id.to_owned()) },
        StateRequest::Lock { info: info("stale") },
        StateRequest::Lock { info: info(id) },
        StateRequest::Unlock { info: info(id) },
    ]
}
