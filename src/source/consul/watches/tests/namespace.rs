use super::*;

#[test]
fn node_checks_are_watched_for_the_namespace_of_a_query_the_settings_or_the_token() {
    for (of_query, configured, reported, expected) in [
        ("team", "", "", true),
        ("", "team", "", true),
        ("", "", "team", true),
        ("default", "team", "default", false),
        ("", "", "default", false),
    ] {
        let web = ConsulQuery::Service(ServiceQuery {
            name: "web".into(),
            namespace: of_query.into(),
            ..ServiceQuery::default()
        });
        let mut bench = Bench::together(&[]);
        bench.watches.namespace = configured.into();
        bench.watches.set_queries(&[web.clone()].into(), bench.now);
        bench.drain();
        while let Some(endpoint) = bench.out.keys().find(|it| bench.index(it).is_none()).cloned() {
            let instance = Instance { namespace: reported.into(), ..Instance::default() };
            let content = match endpoint {
                Endpoint::Service { .. } => Content::Service(vec![instance].into()),
                Endpoint::Catalog { .. } => names(&["web"]),
                Endpoint::Nodes(_) => Content::Nodes,
                _ => checks(&[]),
            };
            bench.reply(&endpoint, Ok((5, content)));
            bench.pass(200);
        }
        let node_checks = Endpoint::NodeChecks(at(&web).scope());
        assert_eq!(bench.out.contains_key(&node_checks), expected);
        if expected {
            assert!(node_checks.parameters(None, configured, "").contains(&("ns", "default".into())));
            for (index, content, rereads) in [(6, checks(&[]), false), (7, checks(&[("", 1)]), true)] {
                bench.reply(&node_checks, Ok((index, content)));
                bench.pass(200);
                assert_eq!(bench.out.contains_key(&at(&web)), rereads);
            }
        }
    }
}
