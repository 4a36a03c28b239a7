//! Runs the rules of `examples/policy` in a Rego engine, with their own tests and with a real Terraform plan.

use std::fs;
use std::path::Path;

use regorus::{Engine, Value};

const RULES: &str = "plan.rego";
const TESTS: &str = "plan_test.rego";

fn text(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/policy").join(file)).unwrap()
}

fn engine(files: &[&str]) -> Engine {
    let mut engine = Engine::new();
    for file in files {
        engine.add_policy((*file).to_owned(), text(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    }
    engine
}

#[test]
fn the_tests_of_the_example_pass() {
    let tests = text(TESTS);
    let names: Vec<&str> =
        tests.lines().filter(|line| line.starts_with("test_")).filter_map(|line| line.split(' ').next()).collect();
    assert!(names.len() >= 5, "{names:?}");
    let mut engine = engine(&[RULES, TESTS]);
    for name in names {
        let passed =
            engine.eval_rule(format!("data.main_test.{name}")).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(passed, Value::from(true), "{name}");
    }
}

#[test]
fn a_plan_that_destroys_a_protected_resource_is_denied() {
    let denied = |actions: &str| {
        let mut engine = engine(&[RULES]);
        let change = format!(
            r#"{{"address": "terraform_data.a", "type": "terraform_data", "change": {{"actions": {actions}}}}}"#
        );
        engine.set_input_json(&format!(r#"{{"format_version": "1.2", "resource_changes": [{change}]}}"#)).unwrap();
        engine.eval_rule("data.main.deny".to_owned()).unwrap().as_set().unwrap().len()
    };
    assert_eq!((denied(r#"["create"]"#), denied(r#"["delete", "create"]"#)), (0, 1));
}
