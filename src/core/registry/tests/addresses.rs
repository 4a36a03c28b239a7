//! When a provider address is retired, and when that ends.

use super::provider_blocks::{listing, machine, started};
use super::*;

/// Three voters whose task uses one provider.
struct Site {
    cluster: Cluster,
    shared: ProviderAddresses,
}

fn config(address: &str) -> LocalConfig {
    let arguments = address.split_whitespace().map(|address| ("hostname".to_owned(), Digest::of(&address))).collect();
    let addresses = ProviderAddresses([("fw".to_owned(), arguments)].into());
    LocalConfig::new(vec![listing("fw")], LocalSettings { addresses, ..machine("fw") })
}

impl Site {
    fn new(addresses: [&str; 3]) -> Self {
        let mut site = Self { cluster: started("fw", &[listing("fw")]), shared: ProviderAddresses::default() };
        site.restart(addresses);
        site
    }

    /// Gives the agents these addresses, and lets a1 run the task. An empty address is a template.
    fn restart(&mut self, [first, second, third]: [&str; 3]) {
        self.cluster.take_over_with("a1", config(first));
        self.cluster.report("a2", config(second));
        self.cluster.report("a3", config(third));
        self.cluster.reconciler().compare_addresses(&mut self.shared);
    }

    fn succeed(&mut self) {
        self.cluster.reconciler().record_addresses_used(&"m".into(), "a1", &self.shared);
    }

    fn is_retired(&mut self, address: &str) -> bool {
        let own = TaskRegistry::new(config(address), Rules::default());
        StoredTasks::read(self.cluster.store(), &mut BTreeMap::new()).registry(&own).retired_address("m").is_some()
    }
}

#[test]
fn a_shared_address_is_retired_from_the_first_success_with_another() {
    for end in [["new"; 3], ["old", "old", "new"], ["", "old", "old"]] {
        let mut site = Site::new(["old"; 3]);
        site.succeed();
        site.restart(["new", "old", "old"]);
        assert!(!site.is_retired("old"), "no run has used the new one");
        site.succeed();
        site.restart(["new", "new", "old"]);
        assert!(site.is_retired("old") && !site.is_retired("new"));
        site.restart(end);
        assert!(!site.is_retired("old"), "{end:?}");
    }
}

#[test]
fn only_the_agent_of_the_latest_run_can_return_to_the_old_address() {
    let mut site = Site::new(["old"; 3]);
    site.restart(["new", "old", "new"]);
    site.succeed();
    site.cluster.reconciler().record_addresses_used(&"m".into(), "a3", &site.shared);
    site.restart(["old", "old", "new"]);
    assert!(site.is_retired("old"));
}

#[test]
fn an_address_that_was_never_shared_and_a_template_retire_nothing() {
    for (before, after) in [(["own", "old", "old"], "new"), (["old"; 3], "")] {
        let mut site = Site::new(before);
        site.restart([after, "old", "old"]);
        site.succeed();
        assert!(!site.is_retired("old"));
    }
}
