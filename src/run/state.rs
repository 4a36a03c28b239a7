//! Handles Terraform state requests on the leader: reads the registers, lets the `state` module decide, and writes the
//! result. Also holds the credentials of this agent's runs.
//!
//! Requests are serialized per task. A request is only decided once the previous request's writes have an outcome, even
//! if that caller has given up, because reads wait for those writes. A run's first request is `LOCK`, so the previous
//! run's writes are by then either stored or rejected.
//!
//! `StateService` and its callers handle forwarding and retries.

mod calls;
mod parts;
pub mod relay;
pub mod service;
pub(crate) mod unsaved;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::coordinator::ChangeError;
use quorate_core::extensible::Unencoded;
use quorate_core::hold::Hold;
use quorate_core::hold::HoldChange;
use quorate_core::records::{RUN, Values, applied};
use quorate_core::state::holds::{HoldCause, Replacement};
use quorate_core::state::parts::{Manifest, PLAIN_MAX};
use quorate_core::state::{
    ALIVE_MODE_ERROR, CONTENT_MAX, CONTENT_PREFIX, Contents, Credential, Fence, INDEX_PREFIX, Leadership, StateAccess,
    StateAuthError, StateCall, StateCredentials, StateDecision, StateIndex, StateRequest, StateResponse,
    StateService as _, StateSummary, Token, content_key, decide, index_key, required_content_keys, summary,
};
use quorate_core::task::{RunId, TaskName};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::gossip::command::ProposeError;
use quorate_peer::replica::Replica;
use quorate_proto::codec::CodecError;
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};
use tokio::sync::Mutex as AsyncMutex;

pub use self::parts::call as call_in_parts;
use self::parts::{PartStore, Staging};

/// Number of lock stripes. Tasks map to a stripe by name hash, so requests for arbitrary names use no extra memory.
const LOCK_STRIPES: usize = 64;

/// A list of register keys and values, sorted by key.
pub type ListResult = Result<Vec<(String, Vec<u8>)>, UnreadableValue>;

/// The coordinator's response to a hold change, with the reason if the task is now on hold.
pub type HoldChangeResult = Result<Option<String>, ChangeError>;

/// Changes the holds of a task.
pub type ChangeHolds = Box<dyn Fn(TaskName, Vec<HoldChange>) -> BoxFuture<'static, HoldChangeResult> + Send + Sync>;

/// Notifies the coordinator that an operator is replacing a task's state.
pub type ReplaceState = Box<dyn Fn(TaskName, Replacement) -> BoxFuture<'static, Result<(), ChangeError>> + Send + Sync>;

/// The operations that Terraform state storage needs on the replicated key-value entries (registers).
pub trait Registers: std::fmt::Debug + Send + Sync {
    /// Reads one register from the local replica.
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, UnreadableValue>>;
    /// Lists the registers with this prefix, sorted by key.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, ListResult>;
    /// Like [`Self::list`], but need not wait for in-flight writes.
    fn list_committed<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, ListResult> {
        self.list(prefix)
    }
    /// Checks that the encryption key for a register is available, without decrypting the value.
    fn check<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), UnreadableValue>>;
    /// Writes one batch durably to a majority, only under this epoch.
    fn propose(&self, epoch: Epoch, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), ProposeError>>;
    /// Returns this agent's leadership term, if its lease is live and it has recovered the replicated data.
    fn leadership(&self) -> Option<Leadership>;
    /// Changes a task's holds on a majority. Without a coordinator, there are no holds.
    fn change_holds(&self, _task: &str, _changes: Vec<HoldChange>) -> BoxFuture<'_, HoldChangeResult> {
        Box::pin(async { Ok(None) })
    }
    /// Updates a task's record and outdates its pending plan. Without a coordinator, there are neither.
    fn announce_replacement(&self, _task: &str, _replacement: Replacement) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async { Ok(()) })
    }
}

/// This agent's replica of the store, and a function that reports whether it is the leader.
pub struct LocalRegisters<F> {
    /// The local replica of the registers.
    pub replica: Replica,
    /// See [`Registers::leadership`].
    pub leadership: F,
    /// See [`Registers::change_holds`].
    pub on_hold_change: ChangeHolds,
    /// See [`Registers::announce_replacement`].
    pub on_state_replaced: ReplaceState,
}

impl<F> std::fmt::Debug for LocalRegisters<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalRegisters").field("replica", &self.replica).finish_non_exhaustive()
    }
}

impl<F: Fn() -> Option<Leadership> + Send + Sync> Registers for LocalRegisters<F> {
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, UnreadableValue>> {
        Box::pin(self.replica.get(key))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, ListResult> {
        Box::pin(self.replica.list(prefix))
    }

    fn list_committed<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, ListResult> {
        Box::pin(async { self.replica.committed().list(prefix).await })
    }

    fn check<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), UnreadableValue>> {
        Box::pin(self.replica.check(key))
    }

    fn propose(&self, epoch: Epoch, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(self.replica.propose(epoch, entries))
    }

    fn leadership(&self) -> Option<Leadership> {
        (self.leadership)()
    }

    fn change_holds(&self, task: &str, changes: Vec<HoldChange>) -> BoxFuture<'_, HoldChangeResult> {
        (self.on_hold_change)(task.into(), changes)
    }

    fn announce_replacement(&self, task: &str, replacement: Replacement) -> BoxFuture<'_, Result<(), ChangeError>> {
        (self.on_state_replaced)(task.into(), replacement)
    }
}

/// Handles state requests on the leader.
#[derive(Debug)]
pub struct StateHandler<R> {
    registers: R,
    mode: LeadershipMode,
    task_locks: Vec<AsyncMutex<()>>,
    staging: Staging,
}

impl<R: Registers> StateHandler<R> {
    /// Creates a handler for these registers. In `alive` mode, no state is stored, and the responses explain why.
    pub fn new(registers: R, mode: LeadershipMode) -> Self {
        let task_locks = (0..LOCK_STRIPES).map(|_| AsyncMutex::new(())).collect();
        Self { registers, mode, task_locks, staging: Staging::default() }
    }

    /// Checks that the encryption key for a task's current state is available, without decrypting it. The error is
    /// human-readable. Always succeeds on a follower.
    pub(crate) async fn check_readable(&self, task: &str) -> Result<(), String> {
        if self.mode == LeadershipMode::Alive || self.registers.leadership().is_none() {
            return Ok(());
        }
        let to_message = |reason: UnreadableValue| read_error_message(task, &reason);
        let _guard = self.task_lock(task).lock().await;
        let index = self.registers.get(&index_key(task)).await.map_err(to_message)?;
        let state_index = StateIndex::decode(index.as_deref()).map_err(|error| decode_error_message(task, &error))?;
        match state_index.version(None) {
            Some(version) => self.registers.check(&content_key(task, version.number)).await.map_err(to_message),
            None => Ok(()),
        }
    }

    fn is_leader(&self) -> bool {
        self.registers.leadership().is_some()
    }

    fn task_lock(&self, task: &str) -> &AsyncMutex<()> {
        &self.task_locks[usize::from(blake3::hash(task.as_bytes()).as_bytes()[0]) % LOCK_STRIPES]
    }

    /// Handles one request. Returns [`StateResponse::NoLeader`] if this agent is not, or is no longer, the leader.
    pub async fn handle(&self, call: StateCall) -> StateResponse {
        let is_alive_mode = self.mode == LeadershipMode::Alive;
        // Tasks with an external backend can have holds too.
        let hold_changes = match &call.request {
            StateRequest::Hold(hold, push) => {
                Some(vec![HoldChange::Place(Hold { push: Unencoded(push.clone()), ..hold.clone() })])
            }
            StateRequest::DismissUnsaved if is_alive_mode => Some(vec![HoldChange::Dismiss]),
            StateRequest::RunExited if is_alive_mode => Some(Vec::new()),
            _ if is_alive_mode => return StateResponse::Unavailable(ALIVE_MODE_ERROR.to_owned()),
            _ => None,
        };
        if let Some(changes) = hold_changes {
            return match self.change_holds(&call.task, changes).await {
                Ok(Some(hold_reason)) if call.request == StateRequest::RunExited => {
                    StateResponse::Conflict(hold_reason)
                }
                Ok(_) => StateResponse::Done,
                Err(rejection) => rejection,
            };
        }
        let Some(leadership) = self.registers.leadership() else { return not_leader_response() };
        let response = match call.request {
            StateRequest::List => self.list().await,
            StateRequest::PutPart { .. } | StateRequest::GetPart { .. } => self.parts(&leadership).handle(call).await,
            // This is the leader discovery probe, which must not wait for a lock.
            StateRequest::Show if call.task.is_empty() => {
                StateResponse::Invalid("\"\" is not a valid task name".to_owned())
            }
            _ => match self.execute(call, &leadership).await {
                Ok((response, false)) => response,
                // The write is durable under that epoch, the request was rejected, or its outcome is unknown.
                Ok((response, true)) | Err(response) => return response,
            },
        };
        // The read was current only if this agent is still the leader.
        if self.registers.leadership().is_some_and(|current| current.epoch == leadership.epoch) {
            response
        } else {
            not_leader_response()
        }
    }

    fn parts(&self, leadership: &Leadership) -> PartStore<'_, R> {
        PartStore { registers: &self.registers, staging: &self.staging, epoch: leadership.epoch }
    }

    /// Decides and executes a request. Returns the response, and whether it required a write.
    async fn execute(
        &self,
        mut call: StateCall,
        leadership: &Leadership,
    ) -> Result<(StateResponse, bool), StateResponse> {
        let _guard = self.task_lock(&call.task).lock().await;
        let (task, cause, part_store) = (call.task.clone(), HoldCause::from_call(&call), self.parts(leadership));
        let staged_manifest = call.request.content().and_then(Manifest::decode);
        let _gc_guard = match staged_manifest {
            Some(manifest) => Some(part_store.pin(manifest.parts).await?),
            None => None,
        };
        if let Some(manifest) = staged_manifest {
            call.request = call.request.with_content(parts::download(&part_store, manifest).await?);
        }
        let old_index = decode_index(&task, self.read(&task, &index_key(&task)).await?.as_deref())?;
        let StateDecision { mut response, mut writes } =
            self.compute_decision(call, old_index.clone(), leadership).await?;
        let index = writes.iter().find(|entry| entry.key == index_key(&task));
        let new_index =
            index.map_or_else(|| Ok(old_index.clone()), |entry| decode_index(&task, entry.value.as_deref()))?;
        let holds =
            cause.changes_for(&response, &task, (&old_index, &new_index), CONTENT_MAX as u64, leadership.restore_epoch);
        // Do this before the write, so that a leader failure in between only costs an extra plan.
        if let Some(replacement) = cause.replacement(&old_index, &new_index) {
            self.registers.announce_replacement(&task, replacement).await.map_err(change_error_response)?;
        }
        if !holds.placed.is_empty() || cause == HoldCause::RunExited && response == StateResponse::Done {
            let hold_reason = self.change_holds(&task, holds.placed).await?;
            response = hold_reason.filter(|_| cause == HoldCause::RunExited).map_or(response, StateResponse::Conflict);
        }
        part_store.prepare_writes(&mut writes, |key| key.starts_with(CONTENT_PREFIX), staged_manifest).await?;
        let has_writes = !writes.is_empty();
        if has_writes {
            self.registers.propose(leadership.epoch, writes).await.map_err(write_error_response)?;
        }
        if !holds.released.is_empty() {
            self.change_holds(&task, holds.released).await?;
        }
        Ok((response, has_writes))
    }

    /// Reads the stored state and the latest run's fencing token, then computes the response and writes for a request.
    async fn compute_decision(
        &self,
        call: StateCall,
        state_index: StateIndex,
        leadership: &Leadership,
    ) -> Result<StateDecision, StateResponse> {
        let keys = required_content_keys(&call, &state_index);
        let contents = Contents {
            requested: self.read_content(&call, keys.requested, leadership).await?,
            // An operator may be replacing a damaged version.
            replaced: self.read_content(&call, keys.replaced, leadership).await.unwrap_or_default(),
        };
        let fence = self.read(&call.task, &RUN.register.key(&call.task)).await?.and_then(|value| decode_fence(&value));
        let mut records = Values::new();
        if call.request.content().is_some() || matches!(call.request, StateRequest::Restore { .. } | StateRequest::Show)
        {
            for key in applied::last_success_keys(&call.task) {
                // Saving the new state matters more than retaining an old one.
                records.extend(self.registers.get(&key).await.ok().flatten().map(|value| (key.clone(), value)));
            }
        }
        let last_applied = state_index.left_by(applied::last_success(&call.task, &records));
        let is_large = [call.request.content(), contents.requested.as_deref(), contents.replaced.as_deref()]
            .into_iter()
            .flatten()
            .any(|it| it.len() > PLAIN_MAX);
        let leadership = leadership.clone();
        let work = move || decide(call, state_index, contents, fence, last_applied, &leadership, now_ms());
        Ok(if is_large { runtime::spawn_blocking(work).await } else { work() })
    }

    /// Reads the stored version with this key. A reader receives a manifest, and requests the parts itself.
    async fn read_content(
        &self,
        call: &StateCall,
        key: Option<String>,
        leadership: &Leadership,
    ) -> Result<Option<Vec<u8>>, StateResponse> {
        let Some(key) = key else { return Ok(None) };
        let content = self.read(&call.task, &key).await?;
        match content.as_deref().and_then(Manifest::decode) {
            Some(manifest) if !matches!(call.request, StateRequest::Get { .. }) => {
                parts::download(&self.parts(leadership), manifest).await.map(Some)
            }
            _ => Ok(content),
        }
    }

    async fn read(&self, task: &str, key: &str) -> Result<Option<Vec<u8>>, StateResponse> {
        self.registers.get(key).await.map_err(|reason| StateResponse::Broken(read_error_message(task, &reason)))
    }

    async fn change_holds(&self, task: &str, changes: Vec<HoldChange>) -> Result<Option<String>, StateResponse> {
        self.registers.change_holds(task, changes).await.map_err(change_error_response)
    }

    async fn list(&self) -> StateResponse {
        let mut summaries: Vec<StateSummary> = Vec::new();
        let indexes = match self.registers.list_committed(INDEX_PREFIX).await {
            Ok(indexes) => indexes,
            Err(reason) => return StateResponse::Broken(reason.to_string()),
        };
        for (key, value) in indexes {
            let Some(task) = key.strip_prefix(INDEX_PREFIX) else { continue };
            match decode_index(task, Some(&value)) {
                Ok(state_index) => summaries.push(summary(task, &state_index)),
                Err(response) => return response,
            }
        }
        StateResponse::Listed(summaries)
    }
}

fn read_error_message(task: &str, reason: &UnreadableValue) -> String {
    format!("the state of task {task:?} cannot be read: {}", reason.reason())
}

fn decode_error_message(task: &str, error: &CodecError) -> String {
    format!("cannot read the stored state of task {task:?}: {error}")
}

fn decode_index(task: &str, index: Option<&[u8]>) -> Result<StateIndex, StateResponse> {
    StateIndex::decode(index).map_err(|error| StateResponse::Broken(decode_error_message(task, &error)))
}

/// Decodes the latest run's fencing token from its journal entry.
pub fn decode_fence(value: &[u8]) -> Option<Fence> {
    let journal_entry = RUN.decode(value)?;
    Some(Fence {
        token: Token { epoch: journal_entry.epoch, run: journal_entry.run },
        finished: journal_entry.finished,
    })
}

fn write_error_response(error: ProposeError) -> StateResponse {
    match error {
        ProposeError::NotLeader => not_leader_response(),
        ProposeError::OutcomeUnknown => StateResponse::Unknown(error.to_string()),
        ProposeError::Rejected(reason) => StateResponse::Invalid(reason),
        ProposeError::DiskFull(reason) => StateResponse::NoLeader(reason),
    }
}

fn change_error_response(error: ChangeError) -> StateResponse {
    match error {
        ChangeError::NotLeader => not_leader_response(),
        ChangeError::LeadershipLost => StateResponse::Unknown(error.to_string()),
        ChangeError::Conflict(reason) => StateResponse::Conflict(reason),
        error => StateResponse::Broken(error.to_string()),
    }
}

fn not_leader_response() -> StateResponse {
    StateResponse::NoLeader("this agent is not the leader".to_owned())
}

/// Returns the Unix time in milliseconds, for display.
pub fn now_ms() -> u64 {
    u64::try_from(clock::wall().as_millisecond()).unwrap_or(0)
}

/// The credentials of this agent's runs. Shared by the runner and the listener that serves their requests.
#[derive(Debug, Clone)]
pub struct RunCredentials {
    agent: MemberId,
    runs: Arc<Mutex<StateCredentials>>,
}

impl RunCredentials {
    /// Creates an empty credential store for this agent.
    pub fn new(agent: MemberId) -> Self {
        Self { agent, runs: Arc::default() }
    }

    /// Restores the credentials in another process.
    pub fn restore(agent: MemberId, runs: StateCredentials) -> Self {
        Self { agent, runs: Arc::new(Mutex::new(runs)) }
    }

    /// Returns a copy of the credentials, for [`Self::restore`].
    pub fn snapshot(&self) -> StateCredentials {
        self.runs.lock().clone()
    }

    /// Returns the agent that executes the runs.
    pub fn agent(&self) -> &MemberId {
        &self.agent
    }

    /// Issues credentials for a run. See [`StateCredentials::issue`].
    pub fn issue(&self, access: StateAccess, secret: [u8; 16]) -> Credential {
        self.runs.lock().issue(access, secret)
    }

    /// Revokes a finished run's credentials.
    pub fn revoke(&self, run: RunId) {
        self.runs.lock().revoke(run);
    }

    /// Identifies the run by its credentials.
    pub fn authenticate(&self, username: &str, password: &str, task: &str) -> Result<StateAccess, StateAuthError> {
        self.runs.lock().check(username, password, task)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures_util::future::join;
    use quorate_core::journal::JournalEntry;
    use quorate_core::state::StateCaller;
    use quorate_core::task::TaskName;
    use quorate_proto::ClusterId;
    use quorate_proto::at_rest::{KeyId, OpenError};

    use super::*;

    /// Slow mock registers that lose leadership after a set number of checks.
    #[derive(Debug, Default)]
    struct Slow {
        registers: Mutex<BTreeMap<String, Vec<u8>>>,
        looks: Mutex<usize>,
        outcome: Option<ProposeError>,
        /// The encryption key is missing for registers with this prefix.
        unreadable: Option<&'static str>,
    }

    impl Slow {
        fn new(looks: usize) -> Self {
            let journal_entry = JournalEntry::new(Epoch(6), RunId::from_bytes([1; 16]), agent("a1"), 0);
            let entry = RUN.put("fw", &journal_entry);
            let registers = Mutex::new(BTreeMap::from([(entry.key, entry.value.unwrap())]));
            Self { registers, looks: Mutex::new(looks), ..Self::default() }
        }

        fn readable(&self, key: &str) -> Result<(), UnreadableValue> {
            let reason = OpenError::NoKey(KeyId::from_key(&[7; 32]));
            match self.unreadable.filter(|prefix| key.starts_with(prefix)) {
                Some(_) => Err(UnreadableValue { key: key.to_owned(), error: reason }),
                None => Ok(()),
            }
        }
    }

    impl Registers for Slow {
        fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, UnreadableValue>> {
            Box::pin(async { self.readable(key).map(|()| self.registers.lock().get(key).cloned()) })
        }

        fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, ListResult> {
            Box::pin(async { self.readable(prefix).map(|()| Vec::new()) })
        }

        fn check<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), UnreadableValue>> {
            Box::pin(async { self.readable(key) })
        }

        fn propose(&self, _: Epoch, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), ProposeError>> {
            Box::pin(async move {
                tokio::task::yield_now().await;
                if let Some(error) = self.outcome.clone() {
                    return Err(error);
                }
                let has_writes = entries.into_iter().filter_map(|entry| Some((entry.key, entry.value?)));
                self.registers.lock().extend(has_writes);
                Ok(())
            })
        }

        fn leadership(&self) -> Option<Leadership> {
            let mut looks = self.looks.lock();
            *looks = looks.checked_sub(1)?;
            Some(Leadership {
                leader: agent("a9"),
                epoch: Epoch(9),
                cluster: ClusterId([7; 16]),
                restore_epoch: Epoch(0),
            })
        }
    }

    fn agent(name: &str) -> MemberId {
        MemberId::new(name).unwrap()
    }

    fn call(run: u8, request: StateRequest) -> StateCall {
        let token = Token { epoch: Epoch(6), run: RunId::from_bytes([run; 16]) };
        StateCall { task: "fw".into(), caller: StateCaller::Run { token, agent: agent("a1") }, request }
    }

    fn lock(id: &str) -> StateRequest {
        StateRequest::Lock { info: format!(r#"{{"ID":"{id}"}}"#).into_bytes() }
    }

    #[tokio::test]
    async fn requests_about_one_task_wait_for_each_other() {
        let handler = StateHandler::new(Slow::new(9), LeadershipMode::Quorum);
        let (first, second) = join(handler.handle(call(1, lock("l"))), handler.handle(call(1, lock("m")))).await;
        assert_eq!(first, StateResponse::Done);
        assert!(matches!(second, StateResponse::Locked { .. }), "{second:?}");
    }

    #[tokio::test]
    async fn a_read_of_a_deposed_leader_is_not_returned() {
        // Run 2 may be the latest by now, so a "fenced" response would be wrong.
        for request in [lock("l"), StateRequest::Get { version: None }] {
            let led = StateHandler::new(Slow::new(2), LeadershipMode::Quorum);
            assert!(matches!(led.handle(call(2, request.clone())).await, StateResponse::Fenced { .. }));
            let deposed = StateHandler::new(Slow::new(1), LeadershipMode::Quorum);
            assert!(matches!(deposed.handle(call(2, request)).await, StateResponse::NoLeader(_)));
        }
    }

    #[tokio::test]
    async fn a_write_is_acknowledged_only_when_durable() {
        for (error, lost) in [(ProposeError::NotLeader, false), (ProposeError::OutcomeUnknown, true)] {
            let handler = StateHandler::new(Slow { outcome: Some(error), ..Slow::new(9) }, LeadershipMode::Quorum);
            let response = handler.handle(call(1, lock("l"))).await;
            assert_eq!(matches!(response, StateResponse::Unknown(_)), lost, "{response:?}");
            assert_eq!(matches!(response, StateResponse::NoLeader(_)), !lost, "{response:?}");
        }
    }

    #[tokio::test]
    async fn a_full_disk_is_retried_but_a_size_limit_is_final() {
        for (error, is_final) in
            [(ProposeError::DiskFull(String::new()), false), (ProposeError::Rejected(String::new()), true)]
        {
            let handler = StateHandler::new(Slow { outcome: Some(error), ..Slow::new(9) }, LeadershipMode::Quorum);
            let response = handler.handle(call(1, lock("l"))).await;
            assert_eq!(matches!(response, StateResponse::NoLeader(_)), !is_final, "{response:?}");
        }
    }

    #[tokio::test]
    async fn an_undecryptable_state_is_an_error_and_not_absent() {
        let content = br#"{"version":4,"lineage":"l","serial":1}"#.to_vec();
        for prefix in ["state/", "run/"] {
            let slow = Slow { unreadable: Some(prefix), ..Slow::new(9) };
            let handler = StateHandler::new(slow, LeadershipMode::Quorum);
            let StateResponse::Broken(reason) = handler.handle(call(1, lock("l"))).await else {
                panic!("it was taken for absent")
            };
            assert!(reason.contains("is encrypted with key") && reason.contains("not lost"), "{reason}");
            assert_eq!(handler.registers.registers.lock().len(), 1, "and nothing was written");
        }
        let handler = StateHandler::new(Slow { unreadable: Some("state/"), ..Slow::new(9) }, LeadershipMode::Quorum);
        let list = StateCall { task: TaskName::default(), caller: StateCaller::Operator, request: StateRequest::List };
        assert!(matches!(handler.handle(list).await, StateResponse::Broken(_)));
        assert!(handler.check_readable("fw").await.is_err());

        // The content's encryption key is missing. This is detected by reading only the start of the value.
        let handler =
            StateHandler::new(Slow { unreadable: Some("state-content/"), ..Slow::new(30) }, LeadershipMode::Quorum);
        assert_eq!(handler.check_readable("fw").await, Ok(()), "there is none");
        assert_eq!(handler.handle(call(1, lock("l"))).await, StateResponse::Done);
        let put = StateRequest::Put { lock_id: Some("l".to_owned()), content };
        assert_eq!(handler.handle(call(1, put)).await, StateResponse::Done);
        assert!(handler.check_readable("fw").await.unwrap_err().contains("the state of task \"fw\" cannot be read"));
    }
}
