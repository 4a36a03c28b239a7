//! Records that a leader on release 0.9 wrote, and those that such a leader reads.

use serde_json::{Value, json};

use super::*;

#[test]
fn stored_overrides_apply_until_all_voters_have_the_same_files() {
    let mut cluster = Cluster::new(&[command("a", "a1")]);
    let hashes = ["a1", "a2"].map(|argument| Digest::of(&["render", argument]));
    cluster.store_as_0_9(json!({"variants": {"command": hashes, "newest_definition": hashes[1]}}));
    for (agent, argument, expected) in [("a2", "a2", "a2"), ("a3", "new", "a1"), ("a1", "a1", "a1")] {
        cluster.take_over(agent, &[command("a", argument)]);
        assert_eq!(cluster.registry.tasks(), [command("a", expected)], "{agent}");
    }
    cluster.report("a2", config("a2"));
    cluster.report("a3", config("a1"));
    assert_eq!(cluster.held_back("a"), Some(HeldBack::Overridden));

    cluster.followers_catch_up();
    assert_eq!(cluster.held_back("a"), None);
    cluster.take_over("a2", &[command("a", "a2")]);
    assert_eq!(cluster.registry.tasks(), [command("a", "a1")]);
}

#[test]
fn the_files_of_retained_revisions_are_outdated_after_such_a_leader() {
    for (voters, expected) in [(["a2", "a3"], "new"), (["a2", "a2"], "old")] {
        let mut cluster = Cluster::new(&[command("a", "old")]);
        cluster.reload(&[command("a", "new")]);
        cluster.followers_catch_up();
        cluster.store_as_0_9(json!({"differing": {"a2": {}}, "open": {"a2": {"by": "follower"}}, "counted_code": {}}));

        cluster.leader.agents.all = voters.map(str::to_owned).into();
        cluster.leader.agents.leader = "a2".to_owned();
        let own = TaskRegistry::new(config("old"), Rules::default());
        cluster.registry = StoredTasks::read(cluster.store(), &mut BTreeMap::new()).registry(&own);
        cluster.adoption = Adoption::default();
        cluster.reconciler().take_over_from_0_9(&"a".into());
        cluster.reconciler().take_over(&"a".into());
        cluster.followers_catch_up();
        assert_eq!(cluster.registry.tasks(), [command("a", expected)]);
        let stored = String::from_utf8_lossy(&cluster.store()["task/a"]).into_owned();
        assert!(["differing", "open", "counted_code"].iter().all(|key| !stored.contains(key)), "{stored}");
    }
}

#[test]
fn such_a_leader_finds_every_agent_unknown_and_the_cluster_not_new() {
    let stored = json!({"instances": {"a1": "0f"}, "leaders": {"a1": 3}, "restored": 7});
    let mut reporters: Reporters = serde_json::from_value(stored).unwrap();
    assert_eq!([reporters.take_over(), reporters.take_over()], [true, false]);
    assert_eq!(json!(reporters), json!({"instances": {"*": ""}, "restored": 7}));
}

fn config(argument: &str) -> LocalConfig {
    LocalConfig::new(vec![command("a", argument)], LocalSettings::default())
}

impl Cluster {
    /// Adds these fields to what the record of `a` says about its files.
    fn store_as_0_9(&mut self, mut fields: Value) {
        let mut record: Value = serde_json::from_slice(&self.store()["task/a"]).unwrap();
        record["offers"].as_object_mut().unwrap().append(fields.as_object_mut().unwrap());
        self.values.insert("task/a".to_owned(), serde_json::to_vec(&record).unwrap());
    }
}
