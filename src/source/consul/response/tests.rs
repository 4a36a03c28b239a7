use quorate_core::definition::consul_query::KvQuery;
use serde_json::{Value, json};

use super::super::request::Scope;
use super::*;

fn service(entries: &Value) -> Vec<Instance> {
    parse_instances(entries.to_string().as_bytes(), "", false, false).unwrap()
}

fn entry(node: &str, id: &str, checks: &Value) -> Value {
    json!({
        "Node": {"ID": "n-id", "Node": node, "Address": "10.0.0.1", "Datacenter": "dc1",
                 "TaggedAddresses": {"lan": "10.0.0.1"}, "Meta": null},
        "Service": {"ID": id, "Service": "web", "Tags": ["b", "a"], "Address": "", "Meta": null, "Port": 80},
        "Checks": checks,
    })
}

#[test]
fn the_address_defaults_to_the_node_address_and_tags_are_sorted() {
    let found = service(&json!([entry("n1", "web", &json!([]))]));
    let Instance { address, tags, port, status, node_id, node_datacenter, meta, .. } = &found[0];
    assert_eq!((address.as_str(), *port, status.as_str()), ("10.0.0.1", 80, "passing"));
    assert_eq!((node_id.as_str(), node_datacenter.as_str(), meta.len()), ("n-id", "dc1", 0));
    assert_eq!(tags, &["a", "b"]);
    let mut own = entry("n1", "web", &json!([]));
    own["Service"]["Address"] = json!("192.0.2.1");
    assert_eq!(service(&json!([own]))[0].address, "192.0.2.1");
}

#[test]
fn status_is_the_worst_check_and_maintenance_takes_precedence() {
    let check = |id: &str, status: &str| json!({"CheckID": id, "Status": status});
    let status = |checks: Value| service(&json!([entry("n", "i", &checks)])).remove(0).status;
    assert_eq!(status(json!([check("a", "passing"), check("b", "warning")])), "warning");
    assert_eq!(status(json!([check("a", "critical"), check("b", "warning")])), "critical");
    assert_eq!(status(json!([check("a", "passing"), check("_node_maintenance", "critical")])), "maintenance");
    assert_eq!(status(json!([check("_service_maintenance:i", "critical")])), "maintenance");
    assert_eq!(status(json!([check("a", "odd"), check("b", "critical")])), "");
    assert_eq!(status(Value::Null), "passing");
}

#[test]
fn the_weight_follows_the_status_and_replaces_a_registered_one() {
    let weight = |weights: Value, status: &str, is_requested: bool| {
        let mut entry = entry("n", "i", &json!([{"CheckID": "c", "Status": status}]));
        entry["Service"]["Weights"] = weights;
        entry["Service"]["Meta"] = json!({"weight": "registered"});
        parse_instances(json!([entry]).to_string().as_bytes(), "", false, is_requested).unwrap()[0].meta["weight"]
            .clone()
    };
    let weights = json!({"Passing": 95, "Warning": 3});
    assert_eq!(["passing", "warning", "critical"].map(|it| weight(weights.clone(), it, true)), ["95", "3", "0"]);
    assert_eq!(weight(Value::Null, "passing", true), "1");
    assert_eq!(weight(weights, "passing", false), "registered");
}

#[test]
fn an_instance_is_failing_if_only_its_health_keeps_it_from_being_selected() {
    let check = |status: &str| json!({"CheckID": status, "Status": status});
    let entries = json!([
        entry("n", "critical", &json!([check("warning"), check("critical")])),
        entry("n", "maintenance", &json!([{"CheckID": "_node_maintenance", "Status": "critical"}])),
        entry("n", "passing", &json!([check("passing")])),
        entry("n", "unchecked", &json!([])),
        entry("n", "warning", &json!([check("passing"), check("warning")])),
    ]);
    for (filter, only_passing, expected) in [
        ("", true, "(critical) passing unchecked (warning)"),
        ("Checks.Status != critical", true, "(critical) passing (warning)"),
        ("Checks.Status != critical", false, "(critical) passing warning"),
        ("not Checks.Status == warning", false, "(critical) maintenance passing unchecked (warning)"),
        ("Checks.Status == critical", false, "critical maintenance"),
    ] {
        let instances = parse_instances(entries.to_string().as_bytes(), filter, only_passing, false).unwrap();
        let show = |one: Instance| if one.is_failing { format!("({})", one.id) } else { one.id };
        assert_eq!(instances.into_iter().map(show).collect::<Vec<_>>().join(" "), expected, "{filter}");
    }
}

#[test]
fn a_failing_instance_has_its_passing_weight_and_no_revision() {
    let mut entry = entry("n", "i", &json!([{"CheckID": "c", "Status": "critical", "Output": "timeout"}]));
    entry["Service"]["Weights"] = json!({"Passing": 95, "Warning": 3});
    let instance = parse_instances(json!([entry]).to_string().as_bytes(), "", true, true).unwrap().remove(0);
    assert_eq!((instance.status.as_str(), instance.meta["weight"].as_str(), instance.revision), ("critical", "95", 0));
}

#[test]
fn instances_are_sorted_and_check_output_changes_the_revision() {
    let check = |output: &str| json!([{"CheckID": "c", "Status": "passing", "Output": output}]);
    let (a, b) = (entry("n2", "a", &check("")), entry("n1", "b", &check("")));
    let found = service(&json!([a, b]));
    assert_eq!(found.iter().map(|it| it.node.as_str()).collect::<Vec<_>>(), ["n1", "n2"]);
    assert_eq!(found, service(&json!([b, a])));
    let other = service(&json!([a, entry("n1", "b", &check("200 OK"))]));
    assert_ne!(found[0].revision, other[0].revision);
    assert_eq!(found[1], other[1]);
}

#[test]
fn null_and_empty_values_are_equivalent() {
    let plain =
        json!([{"Node": {"Node": "n", "Meta": null}, "Service": {"Tags": null, "ModifyIndex": 5}, "Checks": null}]);
    let mut other =
        json!([{"Node": {"Node": "n", "Meta": {}}, "Service": {"Tags": [], "Proxy": {}, "ModifyIndex": 5}}]);
    assert_eq!(service(&plain), service(&other));
    other[0]["Service"]["ModifyIndex"] = json!(6);
    assert_ne!(service(&plain), service(&other));
}

#[test]
fn an_instance_with_several_ports_has_its_default_port() {
    let ports = json!([{"Name": "metrics", "Port": 9090}, {"Name": "http", "Port": 8080, "Default": true}]);
    assert_eq!(service(&json!([{"Node": {}, "Service": {"Port": 0, "Ports": ports}}]))[0].port, 8080);
}

#[test]
fn a_missing_key_is_empty_and_invalid_utf8_is_replaced() {
    let kv = Endpoint::Kv(KvQuery { path: "a".into(), ..KvQuery::default() });
    assert_eq!(parse(&kv, 404, b""), Ok(Content::Kv(Arc::default())));
    let body = br#"[{"Key":"a","Value":"aP8h"},{"Key":"a/b","Value":null}]"#;
    let expected = [("a", "h\u{fffd}!"), ("a/b", "")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    assert_eq!(parse(&kv, 200, body), Ok(Content::Kv(Arc::new(expected.into()))));
    assert!(parse(&kv, 200, br#"[{"Key":"a","Value":"*"}]"#).unwrap_err().contains("\"a\""));
}

#[test]
fn the_catalog_sorts_tags() {
    let catalog = Endpoint::Catalog { scope: Scope::default(), node_meta: BTreeMap::new() };
    let names =
        BTreeMap::from([("consul".to_owned(), vec![]), ("web".to_owned(), vec!["a".to_owned(), "b".to_owned()])]);
    let found = parse(&catalog, 200, br#"{"web":["b","a"],"consul":null}"#);
    assert_eq!(found, Ok(Content::Catalog(Arc::new(names))));
}

#[test]
fn checks_are_hashed_per_service() {
    let check = |service: &str, index: u64| {
        json!({"Node": "n", "CheckID": service, "ServiceName": service,
        "Status": "passing", "ModifyIndex": index})
    };
    let of = |list: Value| hash_checks(list.to_string().as_bytes()).unwrap();
    let before = of(json!([check("web", 1), check("db", 1), check("", 1)]));
    let after = of(json!([check("db", 1), check("web", 2), check("", 1)]));
    assert_eq!(before.keys().collect::<Vec<_>>(), ["", "db", "web"]);
    assert_ne!(before["web"], after["web"]);
    assert_eq!((before["db"], before[""]), (after["db"], after[""]));
}

#[test]
fn bad_text_is_refused() {
    let leader = parse(&Endpoint::LOCAL_LEADER, 200, b"\"\"");
    assert_eq!(leader, Ok(Content::Leader(false)));
    for body in ["", "{}", "[{}]", "[1]", "[{\"Node\":{},\"Service\":{\"Port\":\"x\"}}]"] {
        assert!(parse_instances(body.as_bytes(), "", false, false).is_err(), "{body}");
    }
}
