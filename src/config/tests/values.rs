//! How the strings in `variables` are read, and the warnings about a single task.

use super::*;

/// Returns the expression for a variable with this declared type.
fn read_variable(text: &str, declared_type: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("main.tf"), format!("variable \"v\" {{ type = {declared_type} }}")).unwrap();
    let settings = good(&task(&format!("module = \"{}\" variables {{ v = {text:?} }}", dir.path().display())));
    let Work::Terraform(work) = &settings.tasks[0].work else { unreachable!() };
    work.variables["v"].clone()
}

#[test]
fn text_and_padded_numbers_are_strings() {
    for text in ["dmz", "https://a.test/?b=1", "10.0.0.0/8", "1.2.3", "", " a ", "#f00", "a\"b", "1.10", "0644", "-1.0"]
    {
        assert_eq!(read_variable(text, "any"), format!("{text:?}"));
    }
    assert_eq!(read_variable("a%{b}", "any"), "\"a%%{b}\"");
}

#[test]
fn arithmetic_depends_on_the_declared_type() {
    for text in ["8000-8100", "1/1", "2027-01-05", "60 * 60", "1234e5"] {
        assert_eq!(read_variable(text, "string"), format!("{text:?}"));
        assert_eq!(read_variable(text, "number"), text.to_owned());
        assert_eq!(read_variable(text, "any"), format!("{text:?}"));
    }
}

#[test]
fn other_constants_and_templates_are_unchanged() {
    for text in ["0", "100", "-5", "0.5", "true", "null", "\"a\"", "[1.10]", "<<E\na\nE", "lb-{{ env \"FW\" }}"] {
        assert_eq!(read_variable(text, "string"), text.to_owned());
    }
}

#[test]
fn a_malformed_expression_is_not_a_string() {
    for text in ["\"a", "[a]", "{ a = ", "<<E", "a-${b}", "(sensitive value)"] {
        let findings = bad(&task(&format!("module = \"m/x\" variables {{ v = {text:?} }}")));
        assert!(findings[0].contains("error: variable `v`"), "{findings:?}");
    }
}

#[test]
fn a_consul_filter_that_admits_critical_instances_has_a_warning() {
    for (filter, expected) in [
        ("Checks.Status != critical", 0),
        ("Checks.Status != critical and a in Service.Tags", 0),
        ("Checks.Status == \"passing\" or Checks.Status == warning", 0),
        ("(Checks.Status matches pass or a in Service.Tags) and Checks.Name == b", 1),
        ("not Checks.Status == critical", 0),
        ("not Checks.Status != passing", 0),
        ("Checks.Status == passing and not Checks.Status == critical", 0),
        ("Checks.Status == critical", 0),
        ("Checks.Status != \"\"", 0),
    ] {
        let condition = format!("condition \"services\" {{ names = [\"a\", \"b\"] filter = {filter:?} }}");
        let settings = good(&(task(&format!("command = [\"true\"] {condition}")) + "\nclient_type = \"test\""));
        let warnings = task_warnings::for_configured("t", &settings);
        assert_eq!(warnings.len(), expected, "{filter}: {warnings:?}");
        assert_eq!(Vec::from_iter(task_warnings::for_status(&settings.tasks[0])), warnings);
    }
}

#[test]
fn a_template_that_is_used_as_plain_text_has_a_warning_without_its_value() {
    let text = r#""x{{ with env \"hunter2\" }}{{ . | trim }}{{ end }}""#;
    let command = |inner: &str| task(&format!("command = [\"true\"] {inner}"));
    for (config, key) in [
        (command("run_env { set { A = TEXT } }"), Some("task.run_env.set.A")),
        (task("module = \"m/x\" variables { v = TEXT }"), Some("task.variables.v")),
        ("run_env { set { A = TEXT } }".to_owned(), Some("run_env.set.A")),
        ("terraform_provider \"fw\" { user = [TEXT] }".to_owned(), Some("terraform_provider.fw.user")),
        ("driver \"terraform\" { backend \"pg\" { a = TEXT } }".to_owned(), Some("driver.terraform.backend.pg.a")),
        ("consul { token = TEXT }".to_owned(), Some("consul.token")),
        // These are never templates.
        (task("command = [\"echo\", TEXT]"), None),
        (command("description = TEXT"), None),
        (task(r#"module = "m/x" variables { v = "\"{{ with env `A` }}\"" }"#), None),
    ] {
        let settings = good(&config.replace("TEXT", text));
        let warnings = settings.metadata.warnings.iter().filter(|it| it.message.contains("plain text"));
        let shown: Vec<String> = warnings.map(|it| it.render(false, 500)).collect();
        assert_eq!(shown.len(), usize::from(key.is_some()), "{config}: {shown:?}");
        let Some(key) = key else { continue };
        assert!(shown[0].contains(&format!("`{key}`")) && shown[0].contains("`trim` is not supported"), "{shown:?}");
        assert!(!shown[0].contains("hunter2"), "{shown:?}");
        let for_task = task_warnings::for_configured("t", &settings);
        assert_eq!(for_task.iter().any(|it| it.contains("plain text")), key.starts_with("task."), "{config}");
    }
}

#[test]
fn a_template_that_would_fail_every_run_has_a_warning() {
    for text in ["{{ env `A` | trim }}", "{{ env `A` }", "{{ with secret `kv/x` }}{{ .Data.x }}"] {
        let settings = good(&task(&format!("command = [\"true\"] run_env {{ set {{ A = {text:?} }} }}")));
        let warnings = &settings.metadata.warnings;
        assert!(warnings.iter().any(|it| it.message.contains("`task.run_env.set.A` cannot be evaluated")), "{text}");
    }
}

#[test]
fn a_task_file_has_the_warning_about_a_template_that_is_used_as_plain_text() {
    let dir = tempfile::tempdir().unwrap();
    let text = task(r#"module = "m/x" variables { v = "x{{ with env `A` }}" }"#);
    std::fs::write(dir.path().join("t.hcl"), text).unwrap();
    let warnings = crate::task_file::task_file(Path::new("t.hcl"), dir.path()).unwrap().warnings;
    assert!(warnings.iter().any(|it| it.message.contains("`task.variables.v` is used as plain text")), "{warnings:?}");
}
