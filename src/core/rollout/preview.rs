//! Describes, for a plan, how a run would change a task's instances, and which of its services have none.
//!
//! The text has addresses, so it requires the `operate` role, as every plan does.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use quorate_cluster::collections::Collect as _;

use crate::definition::{Instance, InventoryQuery, Query, Selector, SourceId, TaskSpec, hashed_name};

/// The maximum number of additions, and of removals, that a plan lists.
const LISTED_MAX: usize = 50;
/// The text before and after the query in a [`hidden_query_warning`].
const AROUND_HIDDEN_QUERY: [&str; 2] = ["Warning: Consul ACLs may hide ", " from agent "];

/// What a task has applied.
#[derive(Debug, Default)]
pub(crate) struct AppliedInstances<'a> {
    /// The instance lists that the device may have, in any mixture. `None` is a list that this leader does not know.
    pub(crate) versions: Vec<Option<Vec<&'a Instance>>>,
    /// The hashed names of the last successful apply.
    pub(crate) baseline: Option<&'a BTreeSet<u64>>,
    /// What the sources list for the task's stored definition. These instances give names to the hashes.
    pub(crate) listed: Vec<&'a Instance>,
}

/// Instances by service, key, address and port. An instance that moves is therefore removed and added.
type ByEndpoint<'a> = BTreeMap<(&'a str, String, &'a str, u16), &'a Instance>;

fn endpoints<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> ByEndpoint<'a> {
    instances.into_iter().map(|it| ((it.name.as_str(), it.key(), it.address.as_str(), it.port), it)).collect_map()
}

impl<'a> AppliedInstances<'a> {
    /// Lists the instances that a run with the `planned` ones removes and adds.
    pub(crate) fn describe_changes(&self, planned: &[&'a Instance]) -> String {
        let in_baseline = |it: &&Instance| self.baseline.is_some_and(|names| names.contains(&hashed_name(it)));
        let mut versions: Vec<_> = self.versions.iter().flatten().map(|it| endpoints(it.iter().copied())).collect();
        let mut unnamed_count = 0;
        if versions.is_empty() || versions.len() < self.versions.len() {
            versions.push(endpoints(self.listed.iter().chain(planned).copied().filter(in_baseline)));
            let named = versions.iter().flat_map(ByEndpoint::values).map(|it| hashed_name(it)).collect_set();
            unnamed_count = self.baseline.map_or(0, |names| names.difference(&named).count());
        }
        let planned = endpoints(planned.iter().copied());
        let removed = versions.iter().flatten().filter(|(endpoint, _)| !planned.contains_key(*endpoint));
        let removed = endpoints(removed.map(|(_, it)| *it));
        let added = planned.iter().filter(|(endpoint, _)| !versions.iter().all(|it| it.contains_key(*endpoint)));
        let added = endpoints(added.map(|(_, it)| *it));
        let (removed_count, kept_count) = (removed.len() + unnamed_count, planned.len() - added.len());
        let mut lines =
            vec![format!("Instances: {} to add, {removed_count} to remove, {kept_count} to keep.", added.len())];
        lines.extend(list('-', &removed));
        if unnamed_count > 0 {
            lines.push(format!("  - {unnamed_count} that an earlier leader applied, whose names are not stored"));
        }
        lines.extend(list('+', &added));
        lines.join("\n")
    }
}

fn list(sign: char, instances: &ByEndpoint<'_>) -> Vec<String> {
    let line = |((service, key, address, port), _): (&(&str, String, &str, u16), _)| {
        let address = match port {
            0 => (*address).to_owned(),
            _ if address.contains(':') => format!("[{address}]:{port}"),
            _ => format!("{address}:{port}"),
        };
        format!("  {sign} {}: {} at {}", service.escape_debug(), key.escape_debug(), address.escape_debug())
    };
    let mut lines: Vec<String> = instances.iter().take(LISTED_MAX).map(line).collect();
    if instances.len() > LISTED_MAX {
        lines.push(format!("  {sign} and {} more", instances.len() - LISTED_MAX));
    }
    lines
}

/// Returns a warning for each service of a task that has no instances. `response` is `None` if a source has not
/// responded, which is not the same as an empty list.
pub fn empty_service_warnings<'a>(spec: &TaskSpec, response: impl Fn(&Query) -> Option<&'a [Instance]>) -> Vec<String> {
    let mut empty_queries = Vec::new();
    for query in spec.queries().into_iter().filter(Query::lists_instances) {
        match (response(&query), &query) {
            (
                Some(instances),
                Query::Inventory(inventory @ InventoryQuery { services: Selector::Names(names), .. }),
            ) => {
                for name in names.iter().filter(|name| instances.iter().all(|it| it.name != **name)) {
                    let services = Selector::Names([name.clone()].into());
                    empty_queries.push(Query::Inventory(InventoryQuery { services, ..inventory.clone() }));
                }
            }
            (Some([]), _) => empty_queries.push(query),
            _ => {}
        }
    }
    empty_queries.iter().map(|query| empty_warning(&query.source(), query)).collect()
}

fn empty_warning(source: &SourceId, query: &dyn Display) -> String {
    format!("Warning: {source} has no instances for {query}. Check the name, the filter and the health checks.")
}

/// Returns the warning for an empty Consul query that this agent's token cannot read.
pub fn hidden_query_warning(query: &Query, agent: &str, reason: &str) -> String {
    let [before, after] = AROUND_HIDDEN_QUERY;
    format!("{before}{query}{after}{agent}, because {reason}. This plan treats the result as empty.")
}

/// Removes the warnings about empty services from a plan that has a [`hidden_query_warning`] for them. The executor
/// writes one kind and the leader may write the other, so only the text has both.
pub(crate) fn remove_explained_warnings(plan: &mut String) {
    let [before, after] = AROUND_HIDDEN_QUERY;
    let queries = plan.lines().filter_map(|line| Some(line.strip_prefix(before)?.rsplit_once(after)?.0));
    let explained: Vec<_> = queries.map(|query| format!("\n\n{}", empty_warning(&SourceId::Consul, &query))).collect();
    for paragraph in explained {
        *plan = plan.replace(&paragraph, "");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::consul_query::{ConsulQuery, ServiceQuery};
    use crate::definition::spec::{ModuleInput, NamedService, Services, Work};

    fn web(id: &str, address: &str) -> Instance {
        Instance { id: id.into(), name: "web".into(), address: address.into(), port: 80, ..Instance::default() }
    }

    #[test]
    fn changes_cover_every_list_that_the_device_may_have() {
        let [kept, old, moved, tried] = [web("a", "h1"), web("b", "h2"), web("b", "::1"), web("c\n", "h3")];
        let versions = vec![Some(vec![&kept, &old]), Some(vec![&kept, &moved, &tried])];
        assert_eq!(
            AppliedInstances { versions, ..AppliedInstances::default() }.describe_changes(&[&kept, &moved]),
            "Instances: 1 to add, 2 to remove, 1 to keep.\n  - web: b at h2:80\n  - web: c\\n at h3:80\n  + web: b at [::1]:80"
        );
    }

    #[test]
    fn a_new_leader_counts_the_removals_that_it_cannot_name() {
        let [kept, listed, gone, new] = ["a", "b", "c", "d"].map(|id| web(id, "h"));
        let baseline = [&kept, &listed, &gone].map(hashed_name).into();
        let applied = AppliedInstances { versions: vec![None], baseline: Some(&baseline), listed: vec![&listed, &new] };
        assert_eq!(
            applied.describe_changes(&[&kept, &new]),
            "Instances: 1 to add, 2 to remove, 1 to keep.\n  - web: b at h:80\n  \
             - 1 that an earlier leader applied, whose names are not stored\n  + web: d at h:80"
        );
    }

    #[test]
    fn a_new_task_adds_all_instances_and_a_long_list_is_cut() {
        let instances: Vec<_> = (0..LISTED_MAX + 7).map(|number| web(&number.to_string(), "h")).collect();
        let text = AppliedInstances::default().describe_changes(&instances.iter().collect::<Vec<_>>());
        assert!(text.starts_with("Instances: 57 to add, 0 to remove") && text.ends_with("\n  + and 7 more"), "{text}");
        assert_eq!(text.lines().count(), LISTED_MAX + 2);
    }

    #[test]
    fn a_missing_permission_replaces_only_the_warning_about_its_own_query() {
        let [hidden, empty] = ["", "dc2"].map(|datacenter| {
            let query = ServiceQuery { name: "web".into(), datacenter: datacenter.into(), ..ServiceQuery::default() };
            Query::Consul(ConsulQuery::Service(query))
        });
        let [explained, kept] = [&hidden, &empty].map(|query| empty_warning(&SourceId::Consul, query));
        let permission = hidden_query_warning(&hidden, "a1", "its token is missing something");
        let mut plan = ["No changes.", &explained, &kept, &permission].join("\n\n");
        remove_explained_warnings(&mut plan);
        assert_eq!(plan, ["No changes.", &kept, &permission].join("\n\n"));
    }

    #[test]
    fn only_a_service_that_is_known_to_be_empty_gets_a_warning() {
        let named = |name: &str| NamedService {
            query: ServiceQuery { name: name.into(), ..ServiceQuery::default() },
            meta: BTreeMap::new(),
        };
        let mut spec = TaskSpec::new("t", Work::Command { argv: Vec::new() });
        spec.inputs = vec![ModuleInput::Services(Services::Names(["web", "wbe", "silent"].map(named).into()))];
        let instances = [web("a", "h")];
        let response = |query: &Query| match query {
            _ if query.may_list("web") => Some(&instances[..]),
            _ => query.may_list("wbe").then_some(&instances[..0]),
        };
        assert_eq!(
            empty_service_warnings(&spec, response),
            [
                r#"Warning: Consul has no instances for service "wbe". Check the name, the filter and the health checks."#
            ]
        );
    }
}
