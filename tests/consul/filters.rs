//! Inventory filters select the same instances as Consul, and reject the same expressions.
//!
//! `FILTER_CASES=100000` compares more generated expressions.

use std::collections::BTreeSet;

use quorate::definition::consul_query::{ConsulQuery, ServiceQuery};
use quorate::definition::{Instance, InventoryQuery, Selector};
use quorate::source::inventory::{Selection, ServiceIndex};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::agent::WatchedConsul;
use super::watcher::TestWatcher;

const INSTANCES: usize = 12;
const STRING: &[&str] = &["==", "!=", "in", "not in", "contains", "not contains", "matches", "not matches"];
const COLLECTION: &[&str] = &["in", "not in", "contains", "not contains", "is empty", "is not empty"];

/// Selectors with their operators and some values, which are separated by spaces.
const FIELDS: &[(&str, &[&str], &str)] = &[
    ("Service.ID", STRING, r#""web-1" 1 -1 `^web-\d$` "(?i)WEB-[2-5]" `[\w-.]0` `\Qb-1\E`"#),
    ("Service.Service", STRING, "web WEB e"),
    ("Service.Kind", STRING, r#""" "mesh-gateway""#),
    ("Service.Address", STRING, r#""10.1.0.1" 0.1 `\.1$`"#),
    ("Service.Port", &["==", "!="], r#"80 81 0 -80 65616 "80" "+80" "0x50" "0120" `0o121` "0b1010000" "8_0""#),
    ("Service.Tags", COLLECTION, r#"canary Canary can v1.x v1["x"] "/api" "" 1.50 1.5 not"#),
    ("Service.Meta", COLLECTION, r#"env prod "a-b" ENV"#),
    ("Service.Meta.env", STRING, r#"prod "" "^pro" "\x70r\157d" `.*`"#),
    ("Service[`Meta`][ \"a-b\" ]", STRING, r#""é" "\u00e9" "\xc3\xa9" "\U000000e9" `^\w$` `"` "\t" "\\\\""#),
    ("Node.Node", STRING, "node1 node2 `[3-6]`"),
    ("Node.ID", STRING, r#""0001" `00000000-0000-0000-0000-000000000002`"#),
    ("Node.Address", STRING, r#""10.2.0.1" 10.2"#),
    ("Node.Datacenter", STRING, "dc1 dc2"),
    ("Node.TaggedAddresses", COLLECTION, "wan lan"),
    ("Node.TaggedAddresses.wan", STRING, r#""192.0.2.1" 192"#),
    ("Node.Meta", COLLECTION, "zone a"),
    ("Node.Meta.zone", STRING, "a b `a|b`"),
    ("Checks.Status", STRING, r#"passing warning critical maintenance "" ing"#),
];

/// Edge cases of the grammar and the types, one on each line. Most are invalid.
const EDGE_CASES: &str = r#"Service.Port==80 or Service.Port!=81 and canary in Service.Tags
not Service.Port == 80 and canary in Service.Tags
not(Service.Port == 80)
(Service.Port == 80)and(Service.Port == 80)
Service.Port == 80 AND Service.Port == 80
Service.Port > 80
Service.Port == 80.0
Service.Port == 080
Service.Port == 0x50
Service.Port == "08"
Service.Port == "0x"
Service.Port == "0x_50"
Service.Port == "0x-50"
Service.Port == "_80"
Service.Port == "8__0"
Service.Port == ""
Service.Port == 9223372036854775808
Service.Port == -9223372036854775808
Service.Port is empty
Service.Port matches 80
8 in Service.Port
80 == Service.Port
Service.ID != 1.
Service.ID != .5
Service.ID != web-1
Service.ID != 'a'
Service.ID != "a\"b"
Service.ID != "\'"
Service.ID != "\400"
Service.ID != "\u00zz"
Service.ID != "\x+1"
Service.ID != "\xé"
Service.ID != Service.ID
Service.ID.x != a
Service.ID matches "\d"
Service.ID matches `(?=a)`
Service.Tags == canary
Service.Tags matches canary
Service.Tags.0 == canary
Service.Tags["0"] == canary
Service.Tags is nil
any Service.Tags as tag { tag == canary }
Service.Meta == a
Service.Meta[env] == prod
Service.Meta[""] != prod
Service.Meta.env.x == prod
Service.Name == web
service.port == 80
Node.Node in ["node1", "node2"]
()"#;

#[tokio::test(flavor = "multi_thread")]
async fn inventory_filters_agree_with_consul() {
    let consul = WatchedConsul::start();
    let instances = register(&consul).await;
    let index = ServiceIndex::new(&instances);
    let compare = |filter: &str| {
        let expected = selected_by_consul(&consul, filter);
        assert_eq!(selected_locally(&index, filter), expected, "{filter}");
        expected
    };
    for filter in EDGE_CASES.lines() {
        compare(filter);
    }
    let comparisons = comparisons();
    let cases = std::env::var("FILTER_CASES").map_or(100, |count| count.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(1);
    let generated = (0..cases).map(|_| expression(&comparisons, 3, &mut rng));
    let results: BTreeSet<_> = (comparisons.iter().cloned().chain(generated))
        .map(|filter| compare(&filter).unwrap_or_else(|| panic!("both reject {filter}")))
        .collect();
    assert!(results.len() > 40, "the expressions gave only {} different results", results.len());
}

/// Registers varied instances with one check each, and returns them as a task would get them.
async fn register(consul: &WatchedConsul) -> Vec<Instance> {
    for n in 0..INSTANCES {
        let pick = |choices: Value| choices[n % choices.as_array().unwrap().len()].clone();
        let id = format!("web-{n}");
        let (check, status) = match n {
            9 => ("http", "warning"),
            10 => ("http", "critical"),
            11 => ("_node_maintenance", "critical"),
            _ => ("http", "passing"),
        };
        let service = json!({
            "ID": id, "Service": "web", "Address": format!("10.1.0.{n}"), "Port": pick(json!([80, 81, 0])),
            "Kind": if n == 4 { "mesh-gateway" } else { "" },
            "Tags": pick(json!([[], ["canary"], ["v1.x", "canary", "/api"], ["Canary", "", "1.50", "not"]])),
            "Meta": pick(json!([
                {}, {"env": "prod"}, {"env": "preprod", "a-b": "é"}, {"env": "", "a-b": "\"\t\\"}, {"a-b": "e"},
            ])),
        });
        let node = json!({
            "Node": format!("node{n}"), "ID": format!("00000000-0000-0000-0000-{n:012}"),
            "Address": format!("10.2.0.{n}"), "Datacenter": "dc1",
            "TaggedAddresses": pick(json!([{}, {"wan": format!("192.0.2.{n}")}])),
            "NodeMeta": pick(json!([{"zone": "a"}, {}, {"zone": "b"}])),
            "Service": service, "Check": {"CheckID": check, "ServiceID": id, "Status": status},
        });
        consul.put("catalog/register", &node);
    }
    let filter = "Checks.Status != \"\"".to_owned();
    let all = ConsulQuery::Service(ServiceQuery { name: "web".to_owned(), filter, ..ServiceQuery::default() });
    let mut watcher = TestWatcher::start(&consul.settings(), std::slice::from_ref(&all)).await;
    watcher.until("all instances", |it| it.last.get(&all).is_some_and(|data| data.len() == INSTANCES)).await;
    watcher.last[&all].instances().to_vec()
}

/// Combines each selector with each of its operators and values.
fn comparisons() -> Vec<String> {
    let mut all = Vec::new();
    for (selector, operators, values) in FIELDS {
        for operator in *operators {
            all.extend(values.split(' ').map(|value| match *operator {
                "in" | "not in" => format!("{value} {operator} {selector}"),
                "is empty" | "is not empty" => format!("{selector} {operator}"),
                _ => format!("{selector} {operator} {value}"),
            }));
        }
    }
    all.dedup();
    all
}

fn expression(comparisons: &[String], depth: u8, rng: &mut StdRng) -> String {
    if depth == 0 {
        return comparisons.choose(rng).unwrap().clone();
    }
    let first = expression(comparisons, depth - 1, rng);
    let blank = [" ", " ", "\t", "\r\n  "].choose(rng).unwrap();
    match rng.random_range(0..6) {
        0 => format!("not{blank}{first}"),
        1 => format!("({first})"),
        2 | 3 => format!("{first}{blank}and {}", expression(comparisons, depth - 1, rng)),
        _ => format!("{first} or{blank}{}", expression(comparisons, depth - 1, rng)),
    }
}

/// Returns the IDs that a task with `names` gets from Consul, or `None` if Consul rejects the filter.
fn selected_by_consul(consul: &WatchedConsul, filter: &str) -> Option<BTreeSet<String>> {
    let passing = (!filter.contains("Checks.Status")).to_string();
    let url = reqwest::Url::parse_with_params("http://localhost", [("filter", filter), ("passing", &passing)]).unwrap();
    let body = consul.send("GET", &format!("health/service/web?{}", url.query().unwrap()), None)?;
    let entries: Vec<Value> = serde_json::from_str(&body).unwrap();
    Some(entries.iter().map(|entry| entry["Service"]["ID"].as_str().unwrap().to_owned()).collect())
}

fn selected_locally(index: &ServiceIndex<'_>, filter: &str) -> Option<BTreeSet<String>> {
    let services = Selector::Names(["web".to_owned()].into());
    let query =
        InventoryQuery { inventory: "site".to_owned(), services, filter: filter.to_owned(), includes_failing: false };
    Some(Selection::new(&query).ok()?.select(index).iter().map(|instance| instance.id.clone()).collect())
}
