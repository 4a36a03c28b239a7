use super::*;
use crate::consul::watches::permission_check::ACL_CACHE_TTL;

fn hidden() -> ConsulError {
    ConsulError::HiddenByAcl { missing: "node:read".into(), has_token: true }
}

fn on_nodes(nodes: &[&str]) -> Content {
    let one = |node: &&str| Instance { node: (*node).into(), ..Instance::default() };
    Content::Service(Arc::new(nodes.iter().map(one).collect()))
}

/// A service with instances on two nodes, at index 7.
fn watching() -> (Bench, ConsulQuery) {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    bench.rights = Ok(AclCheckOutcome::Allowed);
    bench.reply(&at(&web), Ok((7, on_nodes(&["a", "b"]))));
    assert_eq!(bench.news(), [(web.clone(), 2)]);
    bench.pass(120);
    (bench, web)
}

impl Bench {
    /// Advances time, and responds to every non-blocking request.
    fn serve(&mut self, seconds: u64, endpoint: &Endpoint, index: u64, content: &Content) {
        for _ in 0..seconds * 10 {
            self.pass(100);
            if self.out.contains_key(&Endpoint::LOCAL_LEADER) {
                self.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
            }
            if self.out.get(endpoint).is_some_and(|(_, index)| index.is_none()) {
                self.reply(endpoint, Ok((index, content.clone())));
            }
        }
    }

    fn reply_with(&mut self, endpoint: &Endpoint, reply: Reply) {
        let (ticket, _) = self.out.remove(endpoint).unwrap();
        self.watches.handle_reply(ticket, Ok(reply), self.now);
        self.drain();
    }
}

#[test]
fn a_response_received_without_acl_permissions_is_never_published() {
    let (mut bench, web) = watching();
    bench.rights = Err(hidden());
    bench.reply(&at(&web), Ok((8, on_nodes(&["a"]))));
    bench.serve(60, &at(&web), 8, &on_nodes(&["a"]));
    assert_eq!(bench.notices, [(web.clone(), Err(hidden()))], "told once");
    assert_eq!(bench.watches.faults(), [(web.clone(), hidden())].into());
    bench.rights = Ok(AclCheckOutcome::Allowed);
    bench.serve(10, &at(&web), 8, &on_nodes(&["a", "b"]));
    assert_eq!((bench.news(), bench.watches.faults().len()), (vec![], 0));
}

#[test]
fn a_removal_during_an_acl_denial_is_published_once_permissions_return() {
    let (mut bench, web) = watching();
    bench.rights = Err(hidden());
    bench.reply(&at(&web), Ok((8, on_nodes(&["a"]))));
    bench.rights = Ok(AclCheckOutcome::Allowed);
    bench.serve(3, &at(&web), 8, &on_nodes(&["a"]));
    assert_eq!((bench.news(), bench.watches.faults().len()), (vec![(web, 1)], 0));
}

#[test]
fn a_possibly_filtered_response_is_withheld_until_the_acl_cache_expires() {
    for (index, is_filtered, is_held) in [(7, false, true), (8, true, true), (8, false, false)] {
        let (mut bench, web) = watching();
        let content = on_nodes(&["a"]);
        bench.reply_with(&at(&web), Reply { index, content: content.clone(), is_filtered });
        bench.serve(ACL_CACHE_TTL.as_secs() - 1, &at(&web), index, &content);
        assert_eq!(bench.news().is_empty(), is_held, "{index} {is_filtered}");
        bench.serve(3, &at(&web), index, &content);
        assert_eq!(bench.news().len(), usize::from(is_held), "{index} {is_filtered}");
    }
}

/// A new leader. The last run had instances on two nodes.
fn taking_over() -> (Bench, ConsulQuery) {
    let (mut bench, web) = (Bench::new(&[]), service("web"));
    let seen = SeenNames { nodes: ["a", "b"].map(String::from).into(), ..SeenNames::default() };
    bench.watches.set_baselines([(web.clone(), seen)].into(), bench.now);
    bench.watches.set_queries(&[web.clone()].into(), bench.now);
    bench.drain();
    (bench, web)
}

#[test]
fn a_first_response_missing_previously_applied_entries_requires_an_acl_check() {
    for (nodes, permissions, counts) in [
        (&["a", "b", "c"][..], Err(hidden()), true),
        (&["a", "c"], Err(hidden()), false),
        (&["a", "c"], Ok(AclCheckOutcome::Allowed), true),
    ] {
        let (mut bench, web) = taking_over();
        bench.rights = permissions;
        bench.reply(&at(&web), Ok((7, on_nodes(nodes))));
        assert_eq!(bench.news().len(), usize::from(counts), "{nodes:?}");
    }
}

#[test]
fn an_empty_first_response_needs_confirmation_if_the_last_run_had_instances() {
    let (mut bench, web) = taking_over();
    bench.reply(&at(&web), Ok((7, on_nodes(&[]))));
    assert_eq!(bench.news(), []);
    bench.serve(2, &at(&web), 7, &on_nodes(&[]));
    assert_eq!(bench.news(), [(web, 0)]);
}

#[test]
fn a_withheld_response_is_published_when_the_baseline_shrinks() {
    let (mut bench, web) = watching();
    bench.rights = Err(hidden());
    bench.reply(&at(&web), Ok((8, on_nodes(&["a"]))));
    assert_eq!(bench.news(), []);
    bench.watches.set_baselines([(web.clone(), SeenNames::default())].into(), bench.now);
    bench.drain();
    assert_eq!((bench.news(), bench.watches.faults(), bench.watches.waiting()), (vec![(web, 1)], BTreeMap::new(), 0));
}

#[test]
fn a_new_token_does_not_vouch_for_a_response_to_the_old_one() {
    let (mut bench, web) = watching();
    bench.reply(&at(&web), Ok((8, on_nodes(&[]))));
    bench.pass(5000);
    bench.reply(&at(&web), Ok((8, on_nodes(&[]))));
    bench.pass(10);
    // Only the leader check is outstanding.
    bench.watches.handle_new_credentials(bench.now);
    bench.drain();
    bench.serve(5, &at(&web), 8, &on_nodes(&["a", "b"]));
    assert_eq!((bench.news(), bench.watches.faults().len()), (vec![], 0));
    bench.reply(&at(&web), Ok((9, on_nodes(&["a", "b", "c"]))));
    assert_eq!(bench.news(), [(web, 3)]);
}

#[test]
fn a_loss_right_after_a_token_change_is_suspect_even_if_the_old_token_was_limited_too() {
    let (mut bench, web) = watching();
    let filtered = |index, nodes| Reply { index, content: on_nodes(nodes), is_filtered: true };
    bench.reply_with(&at(&web), filtered(8, &["a", "b"]));
    bench.pass(120);
    bench.watches.handle_new_credentials(bench.now);
    bench.drain();
    bench.reply_with(&at(&web), filtered(9, &["a"]));
    bench.serve(5, &at(&web), 9, &on_nodes(&["a"]));
    assert_eq!(bench.notices, [(web, Err(ConsulError::AclFilteringSuspected))]);
}

/// The service has just lost its instances, and the Consul agent confirms all permissions.
fn emptied(from_server: Option<AclCheckOutcome>, is_filtered: bool) -> (Bench, ConsulQuery) {
    let (mut bench, web) = watching();
    bench.from_server = from_server;
    bench.reply_with(&at(&web), Reply { index: 8, content: on_nodes(&[]), is_filtered });
    (bench, web)
}

#[test]
fn a_denial_by_a_server_outlasts_the_acl_cache_of_the_consul_agent() {
    let (mut bench, web) = emptied(Some(AclCheckOutcome::Revoked(hidden())), false);
    bench.serve(30, &at(&web), 8, &on_nodes(&[]));
    assert_eq!(bench.server_requests, 1);
    // This cache lasts longer than the default.
    bench.serve(20, &at(&web), 8, &on_nodes(&[]));
    bench.rights = Err(hidden());
    bench.serve(600, &at(&web), 8, &on_nodes(&[]));
    assert_eq!((&bench.notices[..], bench.server_requests), (&[(web.clone(), Err(hidden()))][..], 2));
    (bench.rights, bench.from_server) = (Ok(AclCheckOutcome::Allowed), None);
    bench.serve(10, &at(&web), 8, &on_nodes(&[]));
    assert_eq!((bench.news(), bench.server_requests), (vec![(web, 0)], 3));
}

#[test]
fn restored_instances_end_the_wait_for_the_acl_cache() {
    let (mut bench, web) = emptied(Some(AclCheckOutcome::Revoked(hidden())), false);
    bench.serve(2, &at(&web), 8, &on_nodes(&[]));
    bench.serve(10, &at(&web), 8, &on_nodes(&["a", "b", "c"]));
    assert_eq!((bench.news(), bench.watches.faults().len()), (vec![(web, 3)], 0));
}

#[test]
fn a_suspect_loss_waits_for_the_acl_cache_with_one_request_to_a_server() {
    for (from_server, is_filtered) in [(Some(AclCheckOutcome::NoVisibleNode), false), (None, true)] {
        let (mut bench, web) = emptied(from_server, is_filtered);
        bench.serve(ACL_CACHE_TTL.as_secs() - 1, &at(&web), 8, &on_nodes(&[]));
        assert_eq!(bench.notices, [(web.clone(), Err(ConsulError::AclFilteringSuspected))]);
        bench.serve(5, &at(&web), 8, &on_nodes(&[]));
        assert_eq!((bench.news(), bench.server_requests), (vec![(web, 0)], 1), "{is_filtered}");
    }
}

#[test]
fn a_service_that_keeps_an_instance_needs_no_server() {
    let (mut bench, web) = watching();
    bench.reply(&at(&web), Ok((8, on_nodes(&["a"]))));
    assert_eq!((bench.news(), bench.server_requests), (vec![(web, 1)], 0));
}
