//! How the strings in `variables` are read, and the warnings about a single task.

use super::*;

/// Returns the expression for a variable with this declared type, and whether it has a warning.
fn read_variable(text: &str, declared_type: &str) -> (String, bool) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("main.tf"), format!("variable \"v\" {{ type = {declared_type} }}")).unwrap();
    let settings = good(&task(&format!("module = \"{}\" variables {{ v = {text:?} }}", dir.path().display())));
    let Work::Terraform(work) = &settings.tasks[0].work else { unreachable!() };
    (work.variables["v"].clone(), settings.metadata.warnings.iter().any(|it| it.message.contains("`v`")))
}

#[test]
fn text_and_padded_numbers_are_strings() {
    for text in ["dmz", "https://a.test/?b=1", "10.0.0.0/8", "1.2.3", "", " a ", "#f00", "a\"b", "1.10", "0644", "-1.0"]
    {
        assert_eq!(read_variable(text, "any"), (format!("{text:?}"), false));
    }
    assert_eq!(read_variable("a%{b}", "any").0, "\"a%%{b}\"");
}

#[test]
fn arithmetic_depends_on_the_declared_type() {
    for text in ["8000-8100", "1/1", "2027-01-05", "60 * 60", "1234e5"] {
        assert_eq!(read_variable(text, "string"), (format!("{text:?}"), false));
        assert_eq!(read_variable(text, "number"), (text.to_owned(), false));
        assert_eq!(read_variable(text, "any"), (text.to_owned(), true));
    }
}

#[test]
fn other_constants_and_templates_are_unchanged() {
    for text in ["0", "100", "-5", "0.5", "true", "null", "\"a\"", "[1.10]", "<<E\na\nE", "lb-{{ env \"FW\" }}"] {
        assert_eq!(read_variable(text, "string"), (text.to_owned(), false));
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
        ("Checks.Status != critical", 1),
        ("Checks.Status == \"passing\" or Checks.Status == warning", 1),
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
        assert_eq!(task_warnings::for_status(&settings.tasks[0], &settings), warnings);
    }
}
