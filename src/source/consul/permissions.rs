//! Determines whether an empty or smaller response is real, or the result of ACL filtering.
//!
//! Consul does not deny a list request that a token may not read. It omits the entries and returns 200. Since 1.11 a
//! header reports this, but not for the anonymous token, and it is also set if only
//! irrelevant entries are filtered. So the agent checks its token's permissions:
//!
//! - for each service, node and key that disappeared from a response, or since a previous leader's last run;
//! - for the subject of the query, if its first response is empty and nothing is known about earlier runs.
//!
//! Entries that no leader has seen are ignored, so a token may be limited to some services, nodes or keys. If the
//! permissions remain unknown, a partial loss is accepted and a total loss is not, because a revoked permission also
//! yields the same response twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::{CatalogQuery, ConsulQuery, RegexpQuery};
use quorate_core::definition::{Data, Instance, Query};
use quorate_core::task::SeenNames;

use super::acl::{self, Permission};
use super::client::Client;
use super::error::{ConsulError, describe_token};
use super::plan::{self, CompiledQuery};
use super::request::Endpoint;
use super::response::Content;
use super::revocation;
use crate::Resources;

/// The baseline that a response is compared with.
#[derive(Debug, Clone, Default)]
pub(super) enum Baseline {
    #[default]
    Unknown,
    /// The service, node and key names in the last runs' inputs, under any leader.
    LastRun(Arc<SeenNames>),
    /// The last accepted response.
    LastResponse(Arc<Data>),
}

impl Baseline {
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Unknown => true,
            Self::LastRun(names) => names.is_empty(),
            Self::LastResponse(data) => data.is_empty(),
        }
    }

    /// Returns the permissions for entries that are in the baseline but not in `data`, or `None` if there is no
    /// baseline.
    pub(super) fn permissions_for_lost_entries(&self, data: &Data) -> Option<Vec<Permission>> {
        if self.is_contained_in(data) {
            return Some(Vec::new());
        }
        (!matches!(self, Self::Unknown)).then(|| read_permissions(&self.names().without(&SeenNames::from_data(data))))
    }

    /// Whether `data` has every instance of the last response, and none of them has started or stopped failing. Most changes
    /// are like this, and need no sets of all names.
    fn is_contained_in(&self, data: &Data) -> bool {
        fn identity(instance: &Instance) -> (&str, &str, &str, bool) {
            (&instance.id, &instance.node, &instance.name, instance.is_failing)
        }
        let Self::LastResponse(old) = self else { return false };
        let Data::Services(old) = &**old else { return false };
        // Both lists are in the same order.
        let mut current = data.instances().iter().map(identity);
        old.iter().map(identity).all(|old| current.any(|instance| instance == old))
    }

    pub(super) fn names(&self) -> Arc<SeenNames> {
        match self {
            Self::Unknown => Arc::default(),
            Self::LastRun(names) => Arc::clone(names),
            Self::LastResponse(data) => Arc::new(SeenNames { count: data.len(), ..SeenNames::from_data(data) }),
        }
    }

    /// Returns the services that lost their last selected instance in `data`, or their last failing one.
    pub(super) fn emptied_services(&self, data: &Data) -> BTreeSet<String> {
        /// Maps each service to whether it has a selected instance.
        fn services(data: &Data) -> BTreeMap<&String, bool> {
            let mut services = BTreeMap::new();
            for instance in data.instances() {
                *services.entry(&instance.name).or_default() |= !instance.is_failing;
            }
            services
        }
        if self.is_contained_in(data) {
            return BTreeSet::new();
        }
        let current = services(data);
        let is_emptied = |name: &String, was_selected: bool| {
            current.get(name).is_none_or(|is_selected| was_selected && !is_selected)
        };
        let Self::LastResponse(old) = self else {
            return self.names().services.iter().filter(|name| is_emptied(name, true)).cloned().collect_set();
        };
        let emptied = services(old).into_iter().filter(|(name, was_selected)| is_emptied(name, *was_selected));
        emptied.map(|(name, _)| name.clone()).collect_set()
    }

    /// Whether `data` is missing entries of the baseline. An instance is present if its service has one with its key,
    /// or with its address and port. Of the last run's inputs, only the count and the names are known.
    pub(super) fn exceeds(&self, data: &Data) -> bool {
        let (Self::LastResponse(old), Data::Services(new)) = (self, data) else {
            let names = self.names();
            return selected_count(data) < names.count || !names.without(&SeenNames::from_data(data)).is_empty();
        };
        let keys = new.iter().map(|new| (&new.name, new.key())).collect_set();
        let sockets =
            new.iter().filter(|new| new.port != 0).map(|new| (&new.name, &new.address, new.port)).collect_set();
        let is_missing = |old: &Instance| {
            !keys.contains(&(&old.name, old.key())) && !sockets.contains(&(&old.name, &old.address, old.port))
        };
        has_shrunk(old, data) || old.instances().iter().any(is_missing)
    }
}

/// Returns the number of entries in a result, apart from failing instances.
pub(super) fn selected_count(data: &Data) -> usize {
    data.len() - data.instances().iter().filter(|instance| instance.is_failing).count()
}

/// Whether a result has fewer entries than an earlier one, with or without the failing instances.
pub(super) fn has_shrunk(old: &Data, new: &Data) -> bool {
    new.len() < old.len() || selected_count(new) < selected_count(old)
}

/// A response that may be missing entries because of ACL filtering.
#[derive(Debug, Clone)]
pub(super) struct PermissionCheck {
    pub(super) query: ConsulQuery,
    pub(super) baseline: Baseline,
    pub(super) data: Arc<Data>,
    /// Whether Consul reported that it filtered out instances or keys of this query.
    pub(super) is_filtered: bool,
    /// Whether a response since the last accepted one shrank as if permissions were revoked.
    pub(super) is_suspect: bool,
    /// The permissions to confirm with a server (see [`revocation`]). Consul logs each such request for a service as an
    /// error, so a repeated check has none.
    pub(super) unconfirmed: Vec<Permission>,
}

/// The result of a permission check that the Consul agent did not deny.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AclCheckOutcome {
    /// ACLs are disabled.
    AclsDisabled,
    /// The token has the permissions.
    Allowed,
    /// The permissions are unknown. The loss is partial, and is accepted once a second response confirms it.
    Unverified,
    /// A server denies a permission, so the Consul agent's ACL cache is outdated.
    Revoked(ConsulError),
    /// The token sees no node, so the Consul agent's ACL cache may be outdated.
    NoVisibleNode,
}

/// Whether the response must pass [`verify`] before it is accepted.
pub(super) fn needs_verification(query: &ConsulQuery, baseline: &Baseline, data: &Data) -> bool {
    is_list(query)
        && baseline
            .permissions_for_lost_entries(data)
            .map_or_else(|| selected_count(data) == 0, |permissions| !permissions.is_empty())
}

/// Whether Consul filters the query's response. It denies access to a single key with 403 instead.
fn is_list(query: &ConsulQuery) -> bool {
    !matches!(query, ConsulQuery::Kv(query) if !query.recurse)
}

/// Returns the ACL permissions needed to read these services, nodes and keys.
pub(super) fn read_permissions(names: &SeenNames) -> Vec<Permission> {
    let services = names.services.iter().cloned().map(Permission::Service);
    let nodes = names.nodes.iter().cloned().map(Permission::Node);
    services.chain(nodes).chain(names.keys.iter().cloned().map(Permission::Key)).collect()
}

/// Checks with Consul that an empty or smaller response is not caused by missing ACL permissions. On any error, the
/// response must not be used. Without `resources`, assumes that any run could destroy resources.
pub(super) async fn verify(
    client: &Client,
    permission_check: &PermissionCheck,
    resources: Option<&dyn Resources>,
) -> Result<AclCheckOutcome, ConsulError> {
    let PermissionCheck { query, baseline, data, is_filtered, unconfirmed, .. } = permission_check;
    let outcome = if let Some(required_permissions) = baseline.permissions_for_lost_entries(data) {
        verify_loss(client, permission_check, &required_permissions).await?
    } else {
        let result = verify_first_response(client, query, *is_filtered).await;
        let may_be_filtered = result.as_ref().map_or_else(ConsulError::is_withheld_by_acl, |it| {
            *it == AclCheckOutcome::Allowed && !unconfirmed.is_empty()
        });
        if let Some(resources) = resources.filter(|_| may_be_filtered)
            && !resources.could_be_removed(&Query::Consul(query.clone())).await
            && (result.is_ok() || !is_subject_denied(client, query).await)
        {
            if let Err(error) = result {
                tracing::warn!(%query, "accepting an empty response, because its tasks have not created any resources for it yet: {error}");
            }
            return Ok(AclCheckOutcome::Allowed);
        }
        result?
    };
    if outcome == AclCheckOutcome::AclsDisabled {
        return Ok(outcome);
    }
    Ok(revocation::detect(client, query, unconfirmed).await.unwrap_or(outcome))
}

/// Whether the token provably cannot read the service or prefix that a query names. It may cover only part of a regexp.
async fn is_subject_denied(client: &Client, query: &ConsulQuery) -> bool {
    matches!(query, ConsulQuery::Service(_) | ConsulQuery::Kv(_))
        && acl::check_permissions(client, &plan::catalog(query).scope(), &query_permissions(query), usize::MAX)
            .await
            .is_ok_and(|missing| missing.is_some_and(|missing| !missing.denied.is_empty()))
}

/// Returns the missing permission that may be the reason for a query's empty result, as a clause that starts with "its
/// token". Returns `None` if the token can read what the query selects, or if that is unknown.
pub async fn explain_empty_result(client: &Client, query: &ConsulQuery) -> Option<String> {
    if !is_list(query) || client.acls_disabled() {
        return None;
    }
    let is_filtered = match query {
        ConsulQuery::Service(query) => {
            client.query_with_index(&Endpoint::for_service(query), None).await.ok()?.is_filtered
        }
        _ => false,
    };
    let error = match verify_first_response(client, query, is_filtered).await {
        Ok(AclCheckOutcome::Allowed) => {
            match revocation::detect(client, query, &revocation::named_service(query)).await? {
                AclCheckOutcome::Revoked(error) => error,
                _ => return None,
            }
        }
        result => result.err()?,
    };
    let ConsulError::HiddenByAcl { missing, has_token } = error else { return None };
    Some(format!("{} is missing {missing}", describe_token(has_token)))
}

/// Checks that the token may still read the entries that disappeared from a response.
async fn verify_loss(
    client: &Client,
    permission_check: &PermissionCheck,
    required_permissions: &[Permission],
) -> Result<AclCheckOutcome, ConsulError> {
    let scope = plan::catalog(&permission_check.query).scope();
    let Some(missing) = acl::check_permissions(client, &scope, required_permissions, usize::MAX).await? else {
        return Ok(AclCheckOutcome::AclsDisabled);
    };
    missing.require_none_denied(client)?;
    // The header is irrelevant to this loss if the previous response had it too, but a new leader cannot know that.
    let suspects_filtering = permission_check.is_suspect
        || permission_check.is_filtered && matches!(permission_check.baseline, Baseline::LastRun(_));
    match missing.require_all_known() {
        Ok(()) => Ok(AclCheckOutcome::Allowed),
        Err(error) if suspects_filtering || selected_count(&permission_check.data) == 0 => Err(error),
        Err(_) => Ok(AclCheckOutcome::Unverified),
    }
}

/// Verifies a query's first response if it is empty. Accepts it if the token may read what the query selects.
async fn verify_first_response(
    client: &Client,
    query: &ConsulQuery,
    is_filtered: bool,
) -> Result<AclCheckOutcome, ConsulError> {
    let (subject_permissions, any_node) = (query_permissions(query), Permission::Node(String::new()));
    let mut required_permissions = subject_permissions.clone();
    required_permissions.extend(query.lists_instances().then(|| any_node.clone()));
    let Some(missing) =
        acl::check_permissions(client, &plan::catalog(query).scope(), &required_permissions, usize::MAX).await?
    else {
        return Ok(AclCheckOutcome::AclsDisabled);
    };
    let missing_error =
        |description: String| missing.require_all_known().and(Err(client.missing_permissions_error(description)));
    if subject_permissions.iter().all(|permission| missing.contains(permission)) {
        let (ConsulQuery::Services(RegexpQuery { regexp, .. }) | ConsulQuery::Catalog(CatalogQuery { regexp, .. })) =
            query
        else {
            return missing_error(acl::format_permissions(&subject_permissions));
        };
        if find_visible_service(client, query).await?.is_none() {
            return missing_error(format!("service:read for the services that match {regexp:?}"));
        }
    }
    if missing.contains(&any_node) && !can_read_nodes(client, query).await? {
        return missing_error("node:read for the nodes of the instances".to_owned());
    }
    if is_filtered {
        let description = if query.lists_instances() {
            "node:read or service:read for all instances"
        } else {
            "key:read for all keys"
        };
        return Err(client.missing_permissions_error(format!("{description} that exist")));
    }
    Ok(AclCheckOutcome::Allowed)
}

/// Returns the read permissions for the services or key that the query selects. The token needs at least one of them.
pub(super) fn query_permissions(query: &ConsulQuery) -> Vec<Permission> {
    match query {
        ConsulQuery::Service(query) => vec![Permission::Service(query.name.clone())],
        // A rule for `team/` does not cover the path `team`, but it covers the keys below it.
        ConsulQuery::Kv(query) if query.recurse && !query.path.is_empty() && !query.path.ends_with('/') => {
            vec![Permission::Key(format!("{}/", query.path))]
        }
        ConsulQuery::Kv(query) => vec![Permission::Key(query.path.clone())],
        ConsulQuery::Services(RegexpQuery { regexp, .. }) | ConsulQuery::Catalog(CatalogQuery { regexp, .. }) => {
            literal_parts(regexp).into_iter().map(Permission::Service).collect()
        }
    }
}

/// Returns the literal parts of a regexp. ACL rules specify services or prefixes, and `^web-.*` maps to the prefix
/// `web-`. A regexp without literals maps to all services.
fn literal_parts(regexp: &str) -> Vec<String> {
    let mut text = String::new();
    let mut chars = regexp.chars();
    while let Some(character) = chars.next() {
        let skip_to =
            |chars: &mut std::str::Chars<'_>, terminators: &str| chars.find(|it| terminators.contains(*it)).and(None);
        let literal = match character {
            '\\' => chars.next().filter(|escaped| "-_.".contains(*escaped)),
            '[' => skip_to(&mut chars, "]"),
            '{' => skip_to(&mut chars, "}"),
            '(' if chars.as_str().starts_with('?') => skip_to(&mut chars, ":)>"),
            _ => Some(character).filter(|it| it.is_alphanumeric() || "-_".contains(*it)),
        };
        text.push(literal.unwrap_or(' '));
    }
    let literals: Vec<String> = text.split_whitespace().map(ToOwned::to_owned).collect();
    if literals.is_empty() { vec![String::new()] } else { literals }
}

/// Returns a catalog service that matches the query and is visible to the token. The catalog does not depend on health
/// or on nodes.
async fn find_visible_service(client: &Client, query: &ConsulQuery) -> Result<Option<String>, ConsulError> {
    let [catalog, ..] = plan::sentinels(&plan::catalog(query).scope());
    let Content::Catalog(names) = client.query(&catalog).await? else { return Ok(None) };
    let compiled = CompiledQuery::new(query)?;
    let matches_query = |name: &&String| match query {
        ConsulQuery::Service(query) => query.name.eq_ignore_ascii_case(name),
        _ => compiled.matches(name),
    };
    Ok(names.keys().find(matches_query).cloned())
}

/// Whether a token that may read only some nodes sees an instance of the query, healthy or not. If there is no
/// instance, any node will do.
async fn can_read_nodes(client: &Client, query: &ConsulQuery) -> Result<bool, ConsulError> {
    let scope = plan::catalog(query).scope();
    let endpoint = match find_visible_service(client, query).await? {
        Some(name) => Endpoint::Service { scope, name, filter: String::new(), passing: false, weights: false },
        None => Endpoint::Nodes(scope),
    };
    let (status, body) = client.exchange(client.get(&endpoint, None), &endpoint).await?;
    if status.is_success() { Ok(body.trim_ascii() != b"[]") } else { Err(client.response_error(status, &body)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permissions_not_proven_by_the_new_response_are_checked() {
        let data = |all: &[(&str, &str)]| {
            let one = |(name, node): &(&str, &str)| Instance {
                name: (*name).into(),
                node: (*node).into(),
                ..Instance::default()
            };
            Data::Services(all.iter().map(one).collect::<Vec<_>>().into())
        };
        let names = data(&[("web", "a"), ("web", "b"), ("db", "a")]);
        for baseline in [Baseline::LastRun(SeenNames::from_data(&names).into()), Baseline::LastResponse(names.into())] {
            assert_eq!(baseline.permissions_for_lost_entries(&data(&[("web", "b"), ("db", "a")])).unwrap(), []);
            let expected = [Permission::Service("db".into()), Permission::Node("b".into())];
            assert_eq!(
                baseline.permissions_for_lost_entries(&data(&[("web", "a"), ("web", "c"), ("web", "d")])).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_service_is_emptied_even_if_the_response_has_grown() {
        let data = |names: &[&str], failing: &str| {
            let one =
                |name: &&str| Instance { name: (*name).into(), is_failing: *name == failing, ..Instance::default() };
            Data::Services(Arc::new(names.iter().map(one).collect()))
        };
        let baseline = Baseline::LastResponse(data(&["db", "web"], "").into());
        let emptied = |names: &[&str], failing| Vec::from_iter(baseline.emptied_services(&data(names, failing)));
        assert!(emptied(&["api", "db", "dns", "web"], "dns").is_empty());
        assert!(emptied(&["web", "db"], "").is_empty());
        assert_eq!(emptied(&["api", "db", "dns"], ""), ["web"]);
        assert_eq!(emptied(&["api", "db", "web"], "db"), ["db"]);
    }

    #[test]
    fn literal_parts_are_extracted_from_a_regexp() {
        assert_eq!(literal_parts(r"(?i)^(?:web|db)-[a-z]{2}\d+$"), ["web", "db", "-"]);
        assert_eq!(literal_parts(r"^team\-a.*"), ["team-a"]);
        assert_eq!(literal_parts(".*"), [""]);
    }
}
