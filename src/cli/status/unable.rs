//! The members that could not do the work of the tasks.

use std::collections::BTreeMap;

use crate::api::bodies::Cluster;
use crate::api::endpoints::GET_CLUSTER;
use crate::cli::client::Client;

/// The reasons, by member and check.
pub(super) type Unable = BTreeMap<String, BTreeMap<String, String>>;

/// Asks the members. Those that do not answer are left out.
pub(super) fn fetch(client: &Client, cluster: &Cluster) -> Unable {
    let asked = || {
        cluster.details.as_ref().filter(|details| details.high_availability)?;
        client.fetch::<Cluster>(GET_CLUSTER.with("full", true)).ok()?.details
    };
    let members = asked().map(|details| details.vitals).unwrap_or_default().into_iter();
    members.map(|(id, health)| (id, health.cannot_work)).filter(|(_, reasons)| !reasons.is_empty()).collect()
}

/// One line for each reason, because an outage gives all members the same.
pub(super) fn lines(unable: &Unable) -> Vec<String> {
    let mut members = BTreeMap::<&str, Vec<&str>>::new();
    for (id, reasons) in unable {
        for why in reasons.values() {
            members.entry(why).or_default().push(id);
        }
    }
    members.into_iter().map(|(why, ids)| format!("{} cannot do the work: {why}", ids.join(", "))).collect()
}
