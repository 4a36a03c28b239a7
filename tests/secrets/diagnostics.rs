//! An error next to a secret never leaks the secret into a diagnostic.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate::config::{self, Overrides};
use test_support::Sandbox;

use super::planted::{self, ENV, TASK_FILE, assert_clean, has_mark, mistakes};

const JSON: &str = r#"{
  "consul": {"address": "localhost", "token": "consul-Zq9xKw7v", "auth": {"password": "auth-Zq9xKw7v"}},
  "notify": [{"hook": {"webhook": "https://hooks.example.com/Zq9xKw7v", "format": "slack"}}],
  "terraform_provider": [{"fw": {"address": "argument-Zq9xKw7v"}}],
  "driver": {"terraform": {"backend": {"pg": {"conn_str": "postgres://me:Zq9xKw7v@db"}}}}
}
"#;

#[test]
fn config_errors_near_a_secret_do_not_leak_it() {
    let sandbox = Sandbox::new();
    let unused = SocketAddr::from(([127, 0, 0, 1], 1));
    let good = planted::configuration(&sandbox, unused, unused, 1);
    let variables = std::fs::read_to_string(sandbox.path("net.tfvars")).unwrap();
    let env: BTreeMap<String, String> = ENV.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    sandbox.file("agent.hcl", &good);
    for (checked, changed, text) in
        [("agent.hcl", "net.tfvars", variables.as_str()), ("agent.hcl", "agent.hcl", &good), ("a.json", "a.json", JSON)]
    {
        let check = |text: &str| {
            sandbox.file(changed, text);
            config::check(&[checked.into()], &Overrides::default(), &env, "host", &sandbox.path(""))
        };
        let mut refused = 0;
        for wrong in mistakes(text) {
            let check = check(&wrong);
            refused += usize::from(!check.ok);
            assert_clean("config check", &check.render(false, 100));
            assert_clean("config check -json", &serde_json::to_string(&check).unwrap());
        }
        assert!(refused >= 5, "{changed}: only {refused} mistakes were refused");
        let check = check(text);
        assert!(check.ok, "{}", check.render(false, 100));
    }
    for wrong in mistakes(TASK_FILE) {
        match config::task_file(&sandbox.file("made.hcl", wrong), &sandbox.path("")) {
            Ok(config::TaskFile { warnings, .. }) => {
                assert_clean("the warnings of task create", &format!("{warnings:?}"));
            }
            Err(why) => assert_clean("the error of task create", &why.to_string()),
        }
    }
}

#[test]
fn the_leak_detector_finds_the_marker_in_every_format() {
    for text in ["a Zq9xKw7v b", "Zq9x\n  │ Kw7v", &format!("{:?}", b"-Zq9xKw7v-")] {
        assert!(has_mark(text), "{text}");
    }
    assert!(!has_mark("(sensitive value)"));
}
