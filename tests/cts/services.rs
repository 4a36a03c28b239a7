//! Condition `services`.

use serde_json::json;
use test_support::{Consul, until};

use crate::harness::{CtsAgent, CtsSandbox, task};

#[test]
fn names_and_regexp_with_and_without_input() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let sandbox = CtsSandbox::new(&consul);
    let condition = |which: &str| format!("condition \"services\" {{\n {which}\n }}");
    let (names, regexp) = ("names = [\"api\", \"web\"]", "regexp = \"^(api|web)$\"");
    let unused = "\n use_as_module_input = false";
    let agent = sandbox.ready(&format!(
        "{}{}{}",
        task("names", "addresses", &condition(names)),
        task("regexp", "addresses", &condition(regexp)),
        task("unused", "addresses", &condition(&format!("{names}{unused}"))),
    ));
    // This task is created at run time, as by `task create`.
    let object = json!({"name": "made", "module": "./modules/addresses",
                        "condition": {"services": {"regexp": "^(api|web)$", "use_as_module_input": false}}});
    assert_eq!(agent.create(&object, "?run=now").0, 201);

    let all = ["names", "regexp", "unused", "made"];
    assert!(all.iter().all(|task| agent.events(task).len() == 1), "once each");
    let marks = all.map(|task| agent.checkpoint(task));
    let each = |count| marks.iter().for_each(|checkpoint| checkpoint.wait(count));
    consul.register("web", "web-1", "10.0.0.2");
    each(1);
    let marks = all.map(|task| agent.checkpoint(task));
    let each = |count| marks.iter().for_each(|checkpoint| checkpoint.wait(count));
    consul.register("web", "web-2", "10.0.0.4");
    each(1);
    assert_fed(&sandbox, &["api-1", "web-1", "web-2"]);

    // Another service does not matter. Unhealthy instances are gone, also under a regexp (unlike in CTS).
    consul.register("db", "db-1", "10.0.0.3");
    consul.check("web-1", "critical");
    each(2);
    assert_fed(&sandbox, &["api-1", "web-2"]);
    consul.check("web-1", "passing");
    each(3);
    consul.deregister("api-1");
    each(4);
    assert_fed(&sandbox, &["web-1", "web-2"]);
}

/// The tasks with services as input have exactly these instances.
fn assert_fed(sandbox: &CtsSandbox, instances: &[&str]) {
    for task in ["names", "regexp"] {
        assert_eq!(sandbox.resources(task), instances, "{task}");
        let text = sandbox.tfvars(task);
        assert_eq!(text.matches(" id  ").count(), instances.len(), "{text}");
    }
    for task in ["unused", "made"] {
        assert!(sandbox.resources(task).is_empty(), "{task}");
        assert!(sandbox.tfvars(task).ends_with("services = {\n}\n"), "{:?}", sandbox.tfvars(task));
    }
}

#[test]
fn module_input_is_passed_to_the_module_but_triggers_no_run() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    consul.put_key("mode", "one");
    let sandbox = CtsSandbox::new(&consul);
    let services =
        "condition \"services\" {\n names = [\"api\"]\n }\n module_input \"consul-kv\" {\n path = \"mode\"\n }";
    // The same key and the same service, with condition and input exchanged.
    let key = "condition \"consul-kv\" {\n path = \"mode\"\n }\n module_input \"services\" {\n names = [\"api\"]\n }";
    let catalog = "condition \"catalog-services\" {\n regexp = \"^api$\"\n }\n module_input \"consul-kv\" {\n path = \"mode\"\n }\n \
         module_input \"services\" {\n names = [\"api\"]\n }";
    let agent = sandbox.ready(&format!(
        "{}{}{}",
        task("services", "with-kv", services),
        task("key", "with-kv", key),
        task("catalog", "with-both", catalog)
    ));
    let marks = ["services", "key", "catalog"].map(|task| agent.checkpoint(task));
    consul.put_key("mode", "two");
    marks[1].wait(1);
    consul.register("api", "api-2", "10.0.0.2");
    marks[0].wait(1);
    consul.put_key("mode", "three");
    marks[1].wait(2);
    consul.register("api", "api-3", "10.0.0.3");
    marks[0].wait(2);
    for task in ["services", "key"] {
        assert_eq!(sandbox.resources(task).len(), if task == "key" { 2 } else { 3 }, "{task}: the newest at its run");
        assert!(sandbox.tfvars(task).contains("\"mode\" = \"three\""), "{}", sandbox.tfvars(task));
    }
    // None of these changes affected the names in the catalog. This one does.
    for id in ["api-1", "api-2", "api-3"] {
        consul.deregister(id);
    }
    marks[2].wait(1);
    assert!(sandbox.resources("catalog").is_empty(), "{:?}", sandbox.resources("catalog"));
    assert!(sandbox.tfvars("catalog").contains("\"mode\" = \"three\""), "{}", sandbox.tfvars("catalog"));
}

/// `docs/cts-differences.md`: CTS's error messages appear in both modes, and the daemon keeps running.
#[test]
fn queries_that_consul_refuses() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let sandbox = CtsSandbox::new(&consul);
    let schedule = "condition \"schedule\" {\n cron = \"0 0 1 1 *\"\n }";
    let cases = [
        (
            "condition \"services\" {\n names = [\"api\"]\n datacenter = \"nope\"\n }".to_owned(),
            "No path to datacenter",
        ),
        ("condition \"services\" {\n names = [\"api\"]\n filter = \"Nope == x\"\n }".to_owned(), "Selector"),
        ("condition \"services\" {\n names = [\"api\"]\n namespace = \"n\"\n }".to_owned(), "Invalid query parameter"),
        ("condition \"services\" {\n regexp = \"api\"\n datacenter = \"nope\"\n }".to_owned(), "No path to datacenter"),
        (
            "condition \"catalog-services\" {\n regexp = \"\"\n datacenter = \"nope\"\n }".to_owned(),
            "No path to datacenter",
        ),
        (
            "condition \"catalog-services\" {\n regexp = \"\"\n namespace = \"n\"\n }".to_owned(),
            "Invalid query parameter",
        ),
        (
            "condition \"consul-kv\" {\n path = \"k\"\n datacenter = \"nope\"\n }".to_owned(),
            "Unexpected response code: 500",
        ),
        (
            "condition \"consul-kv\" {\n path = \"k\"\n namespace = \"n\"\n }".to_owned(),
            "Unexpected response code: 400",
        ),
        (
            format!("{schedule}\n module_input \"services\" {{\n names = [\"api\"]\n datacenter = \"nope\"\n }}"),
            "No path to datacenter",
        ),
        (
            format!("{schedule}\n module_input \"consul-kv\" {{\n path = \"k\"\n namespace = \"n\"\n }}"),
            "Unexpected response code: 400",
        ),
    ];
    for (condition, expected) in &cases {
        let (code, log) = sandbox.start(&task("bad", "addresses", condition), &["-once"]);
        assert!(code != 0 && log.contains(expected), "{condition}: {code}\n{log}");
        assert!(!log.contains("all tasks completed once"), "{log}");
    }

    let agent = sandbox.ready(&task("good", "addresses", "condition \"services\" {\n names = [\"api\"]\n }"));
    let refused = |services: serde_json::Value, expected: &str| {
        let object = json!({"name": "bad", "module": "./modules/addresses", "condition": services});
        for query in ["?run=inspect", "?run=now"] {
            let (status, body) = agent.create(&object, query);
            let text = body["error"]["message"].as_str().unwrap_or_default();
            assert!(status >= 400 && text.contains(expected), "{query}: {status} {body}");
            assert_eq!(agent.call("GET", "tasks/bad", None).0, 404);
        }
    };
    refused(json!({"services": {"names": ["api"], "datacenter": "nope"}}), "No path to datacenter");
    refused(json!({"services": {"names": ["api"], "filter": "Nope == x"}}), "Selector");
    refused(json!({"consul_kv": {"path": "k", "namespace": "n"}}), "Unexpected response code: 400");
    let checkpoint = agent.checkpoint("good");
    consul.register("api", "api-2", "10.0.0.2");
    checkpoint.wait(1);
}

/// `E2E_FilterStatus`.
#[test]
fn only_passing_instances_are_used_unless_the_filter_references_checks() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    consul.register("api", "api-2", "10.0.0.2");
    consul.check("api-2", "critical");
    let sandbox = CtsSandbox::new(&consul);
    let all = "condition \"services\" {\n names = [\"api\"]\n filter = \"Checks.Status != \\\"\\\"\"\n }";
    let agent = sandbox.ready(&format!(
        "{}{}",
        task("passing", "addresses", "condition \"services\" {\n names = [\"api\"]\n }"),
        task("all", "addresses", all)
    ));
    assert_eq!(sandbox.resources("passing"), ["api-1"]);
    assert_eq!(sandbox.resources("all"), ["api-1", "api-2"]);
    assert!(sandbox.tfvars("all").contains("\"critical\""), "{}", sandbox.tfvars("all"));
    consul.check("api-2", "passing");
    agent_has(&agent, "passing", &["api-1", "api-2"]);
}

fn agent_has(agent: &CtsAgent<'_>, task: &str, instances: &[&str]) {
    until("the instances are there", || agent.sandbox.resources(task) == instances);
}
