//! Tests of the blocks for Consul and Vault, and of policies for failing tasks.

use std::time::Duration;

use quorate_core::definition::Query;
use quorate_core::definition::consul_query::KvQuery;
use quorate_core::definition::spec::{Condition, Guards, ModuleInput, Park, Services, Work};

use super::*;

fn with(text: &str, env: &[(&str, &str)]) -> Settings {
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    load_text("test.hcl", text, &Overrides::default(), &env, "host", Path::new("/srv"))
        .unwrap_or_else(|report| panic!("{report}"))
}

fn task(inner: &str) -> String {
    format!("task {{\n name = \"t\"\n module = \"registry/fw\"\n {inner}\n}}\n")
}

fn errors(text: &str) -> String {
    load_text("test.hcl", text, &Overrides::default(), &BTreeMap::new(), "host", Path::new("/srv"))
        .expect_err("refused")
        .to_string()
}

#[test]
fn the_suggested_service_block_replacement_and_both_json_forms_define_the_same_pool() {
    let old = r#"service { id = "a" name = "web" datacenter = "fra" }
                 service { id = "b" name = "web" datacenter = "ams" filter = "\"x\" in Service.Tags" }
                 "#;
    let old = old.to_owned() + &task("services = [\"a\", \"b\"]");
    let report = errors(&format!("{old}\nmistake = 1"));
    let wrapped = &report[report.find("condition \"services\" { names").expect(&report)..];
    let blocks: String = wrapped.split_inclusive('}').take(2).collect();
    let advice = blocks.split_whitespace().collect::<Vec<_>>().join(" ");
    let [old, new] = [old, task(&advice)].map(|text| with(&text, &[]).tasks.remove(0));
    assert!(old.is_pool() && new.is_pool() && old.queries() == new.queries(), "{report}");

    let fra = serde_json::json!({"names": ["web"], "datacenter": "fra"});
    let ams = serde_json::json!({"names": ["web"], "datacenter": "ams", "filter": "\"x\" in Service.Tags"});
    for condition in
        [serde_json::json!([{"services": fra}, {"services": ams}]), serde_json::json!({"services": [fra, ams]})]
    {
        let text =
            serde_json::json!({"task": [{"name": "t", "command": ["true"], "condition": condition}]}).to_string();
        let read = load_text("test.json", &text, &Overrides::default(), &BTreeMap::new(), "host", Path::new("/srv"));
        assert_eq!(read.unwrap().tasks[0].condition, new.condition);
    }
}

#[test]
fn consul_is_configured_when_something_uses_it() {
    assert_eq!(with("", &[]).sources.consul, None);
    assert_eq!(with(&task(""), &[("CONSUL_HTTP_ADDR", "x:1")]).sources.consul, None);
    for text in [
        "consul {}".to_owned(),
        task("condition \"consul-kv\" { path = \"a\" }"),
        task("module_input \"services\" { names = [\"web\"] }"),
        task("services = [\"web\"]"),
        "driver \"terraform\" { backend \"consul\" {} }".to_owned(),
        "terraform_provider \"a\" { p = { q = [\"{{ key \\\"x\\\" }}\"] } }".to_owned(),
    ] {
        assert_eq!(with(&text, &[]).sources.consul.expect("asked").address, "localhost:8500", "{text}");
    }
}

#[test]
fn the_environment_fills_in_what_the_block_leaves_out() {
    let env = [
        ("CONSUL_HTTP_ADDR", "https://env:8501"),
        ("CONSUL_TOKEN", "t1"),
        ("CONSUL_HTTP_TOKEN", "t2"),
        ("CONSUL_HTTP_AUTH", "me:pa:ss"),
        ("CONSUL_CACERT", "ca.pem"),
        ("CONSUL_NAMESPACE", "ns"),
    ];
    let consul = with("consul {}", &env).sources.consul.expect("a block");
    assert_eq!((consul.address.as_str(), consul.token.expose()), ("https://env:8501", "t1"));
    assert_eq!(consul.auth, Some(("me".into(), "pa:ss".into())));
    assert_eq!(consul.namespace, "ns");
    assert_eq!(consul.tls.expect("by the scheme").ca_cert.as_deref(), Some(Path::new("/srv/ca.pem")));

    let text = "consul { address = \"own:1\" token = \"own\" kv_path = \"q/\" auth { username = \"u\" }
        tls { verify = false } transport { max_idle_conns = 3 dial_timeout = \"1s\" } watch_connections = 600
        service_registration { service_name = \"cts\" default_check { enabled = false } } }";
    let consul = with(text, &env).sources.consul.expect("a block");
    assert_eq!((consul.address.as_str(), consul.token.expose(), consul.kv_path.as_str()), ("own:1", "own", "q/"));
    assert_eq!(consul.auth, Some(("u".into(), "".into())));
    assert!(!consul.tls.expect("a field is set").verify);
    assert_eq!((consul.transport.max_idle_conns, consul.transport.dial_timeout), (3, Duration::from_secs(1)));
    assert_eq!(consul.transport.max_idle_conns_per_host, 100);
    assert_eq!(consul.watch_connections, Some(600));
    let registration = consul.registration.expect("on");
    assert_eq!((registration.service_name.as_str(), registration.default_check), ("cts", false));

    let plain = with("consul {}", &[("CONSUL_CACERT", "ca.pem")]).sources.consul.expect("a block");
    assert_eq!(plain.tls, None, "a CA from the environment alone does not turn TLS on");
    let off = with("consul { tls { enabled = false ca_cert = \"x\" } service_registration { enabled = false } }", &[]);
    let off = off.sources.consul.expect("a block");
    assert_eq!((off.tls, off.registration), (None, None));
    assert!(!format!("{:?}", with(text, &env)).contains("\"own\""), "the token is never shown");
}

#[test]
fn vault_is_configured_when_its_address_is_known() {
    assert_eq!(with("vault {}", &[]).sources.vault, None);
    let env = [("VAULT_ADDR", "https://v:8200"), ("VAULT_TOKEN", "vt"), ("VAULT_SKIP_VERIFY", "true")];
    let vault = with("", &env).sources.vault.expect("by the environment");
    assert_eq!((vault.address.as_str(), vault.token.expose(), vault.tls.verify), ("https://v:8200", "vt", false));
    assert_eq!(with("vault { enabled = false }", &env).sources.vault, None);
    assert!(errors("vault { enabled = true }").contains("has no `address`"));
    assert!(errors("vault { address = \"http://v\" vault_agent_token_file = \"/\" }").contains("cannot be read"));
}

#[test]
fn conditions_and_inputs_resolve_to_their_queries() {
    let text = task(
        "condition \"services\" { regexp = \"^web\" datacenter = \"dc2\" filter = \"f\" source_includes_var = false }
         module_input \"consul-kv\" { path = \"/fw/mode\" recurse = true namespace = \"ns\" }",
    );
    let settings = with(&text, &[]);
    let [task_] = settings.tasks.as_slice() else { panic!("one task") };
    let Condition::Services { services: Services::Regexp { query, .. }, use_as_module_input: false } = &task_.condition
    else {
        panic!("{:?}", task_.condition)
    };
    assert_eq!((query.regexp.as_str(), query.datacenter.as_str(), query.filter.as_str()), ("^web", "dc2", "f"));
    let kv = KvQuery { path: "fw/mode".to_owned(), recurse: true, namespace: "ns".to_owned(), ..KvQuery::default() };
    assert_eq!(task_.inputs, [ModuleInput::ConsulKv(kv.clone())]);
    assert_eq!(task_.queries(), [Query::from(query.clone()), Query::from(kv)]);
    let old = settings.metadata.warnings.iter().filter(|warning| warning.message.contains("is the old name of"));
    assert_eq!(old.count(), 1, "{:?}", settings.metadata.warnings);
}

#[test]
fn a_filter_that_consul_cannot_parse_is_a_warning() {
    let condition = task("condition \"services\" { names = [\"web\"] filter = \"Service.Tags contains\" }");
    let block = "service { name = \"web\" filter = \"x\" }";
    for text in [condition, format!("{}{block}", task("services = [\"web\"]"))] {
        let warned = |warning: &Diagnostic| warning.message.contains("Consul will reject this `filter`");
        assert_eq!(with(&text, &[]).metadata.warnings.iter().filter(|it| warned(it)).count(), 1, "{text}");
    }
}

#[test]
fn the_deprecated_list_takes_options_from_service_blocks() {
    let block = "service { id = \"w\" name = \"web\" filter = \"f\" cts_user_defined_meta { a = \"b\" } }\n";
    let settings = with(&(task("services = [\"w\", \"api\"]") + block), &[]);
    let Condition::Services { services: Services::Names(names), use_as_module_input: true } =
        &settings.tasks[0].condition
    else {
        panic!("the condition")
    };
    assert_eq!((names[0].query.name.as_str(), names[0].query.filter.as_str()), ("web", "f"));
    assert_eq!(names[0].meta["a"], "b");
    assert_eq!((names[1].query.name.as_str(), names[1].query.filter.as_str()), ("api", ""));
    let text = task("services = [\"w\"]\n condition \"schedule\" { cron = \"@daily\" }") + block;
    assert!(matches!(with(&text, &[]).tasks[0].inputs.as_slice(), [ModuleInput::Services(_)]));
}

#[test]
fn the_policy_block_configures_retries_and_parking() {
    let s = Duration::from_secs;
    let settings = with(
        &("max_parallel = 3\n".to_owned()
            + &task(
                "condition \"services\" { names = [\"web\"] } min_instances = 2 max_change_percent = 40
                 policy { retries = 5 base = \"2s\" park_after = 3 park_base = \"30s\" }",
            )),
        &[],
    );
    let spec = &settings.tasks[0];
    assert_eq!((spec.retry.retries, spec.retry.base, spec.retry.cap), (5, s(2), s(900)));
    assert_eq!(spec.park, Some(Park { after: 3, base: s(30), cap: s(3600) }));
    assert_eq!(spec.guards, Guards { min_instances: Some(2), max_change_percent: Some(40) });
    assert_eq!((settings.runs.max_parallel, with("", &[]).runs.max_parallel), (Some(3), None));
    assert!(errors(&task("max_change_percent = 101")).contains("from 1 to 100"));
    let cluster = |more: &str| with(&format!("high_availability {{ cluster {{ {more} gossip {{}} }} }}"), &[]).cluster;
    assert!(cluster("take_over = \"all\"").expect("a cluster").run_all_on_failover);
    assert!(!cluster("").expect("a cluster").run_all_on_failover);
}

#[test]
fn a_percentage_guard_needs_a_buffer_period_or_a_minimum() {
    use crate::task_warnings::{for_configured, for_sent, for_status};

    let (off, web) = ("buffer_period { enabled = false }", r#"condition "services" { names = ["web"] }"#);
    let scheduled = r#"condition "schedule" { cron = "@daily" } module_input "services" { names = ["web"] }"#;
    for (global, own, warns) in [
        (off, web.to_owned(), true),
        ("", format!("{web} {off}"), true),
        ("", format!("{web} buffer_period {{ min = \"0s\" }}"), true),
        ("", web.to_owned(), false),
        (off, format!("{web} buffer_period {{ min = \"5s\" }}"), false),
        (off, format!("{web} min_instances = 2"), false),
        (off, format!("{web} min_instances = 0"), true),
        (off, scheduled.to_owned(), false),
    ] {
        let settings = with(&format!("{global}\n{}", task(&format!("max_change_percent = 50 {own}"))), &[]);
        let spec = &settings.tasks[0];
        let counts = [for_configured("t", &settings), for_sent(spec, &settings), Vec::from_iter(for_status(spec))]
            .map(|warnings| warnings.concat().matches("set `min_instances`").count());
        assert_eq!(counts, [usize::from(warns), usize::from(warns), 0], "{global} {own}");
    }
}

#[test]
fn an_empty_string_is_treated_as_unset() {
    let driver = "driver \"terraform\" { version = \"\" path = \"\" backend \"pg\" {} }";
    let settings = with(&format!("{driver}\n{}", task("")), &[]).terraform;
    assert_eq!((settings.version, settings.path), (None, None));
    let consul =
        "consul { tls { ca_cert = \"\" server_name = \"\" } auth { username = \"\" } }\nsyslog { name = \"\" }";
    let settings = with(consul, &[]);
    let consul = settings.sources.consul.expect("there is a block");
    assert_eq!((consul.tls, consul.auth), (None, None));
    assert!(settings.reporting.log.syslog.is_none());
    let old = with("task {\n name = \"t\"\n module = \"\"\n source = \"registry/fw\"\n}\n", &[]);
    let Work::Terraform(work) = &old.tasks[0].work else { panic!("{:?}", old.tasks[0].work) };
    assert_eq!(work.module, "registry/fw");
}

#[test]
fn a_required_provider_can_be_its_version_alone() {
    let text = "driver \"terraform\" { required_providers { aws = \"5.100.0\" fw = { source = \"acme/fw\" } } }";
    let required = with(text, &[]).terraform.required_providers;
    assert_eq!((required["aws"].source.as_deref(), required["aws"].version.as_deref()), (None, Some("5.100.0")));
    assert_eq!(required["fw"].source.as_deref(), Some("acme/fw"));
    let refused = errors("driver \"terraform\" { required_providers { aws = [1, 2] } }");
    assert!(refused.contains("must be a block"), "{refused}");
}
