//! Covers what `tests/consul/filters.rs` cannot compare with Consul: messages, limits and additional syntax.

use super::*;

#[test]
fn the_grammar_check_accepts_filters_for_consul() {
    for text in [
        "Service.Tags contains \"prod\"",
        "Service.Tags contains prod",
        "\"prod\" in Service.Tags and not (Node.Meta.zone == `a` or Service.Port != 80)",
        "Service.Meta[\"a b\"] is not empty",
        "Service.Meta is empty or Checks.Status==passing",
        " ( Service.ID not matches \"^web-[0-9]+$\" ) ",
        "not not Node.Node not contains -1.5",
        "\"a\" not in Service.Tags",
        "Node.Node in [\"a\", \"b\"]",
        "Service.Kind == \"\"",
        "Service.Proxy.Upstreams.DestinationName == db",
    ] {
        assert_eq!(mistake(text), None, "{text}");
    }
    assert_eq!(mistake(&"(".repeat(100_000)), None, "not checked");
}

#[test]
fn syntax_errors_report_the_expected_token_and_location() {
    for (text, expected) in [
        ("Service.Tags contains", "a value at the end"),
        ("Service.Tags contains ", "a value at the end"),
        ("Service.Port ==", "a value at the end"),
        ("Service.Port = 80", "`==`, `!=`, `contains`, `matches`, `is empty` or `in` before `= 80`"),
        ("Service.Port == 80 and", "a comparison such as `Service.Port == 80` at the end"),
        ("Service.Port == 80 && x", "`and` or `or` before `&& x`"),
        ("(Service.Port == 80", "`)` at the end"),
        ("Service.ID == web-1", "`and` or `or` before `-1`"),
        ("Service.ID == \"web", "a value before `\"web`"),
        ("== 80", "a comparison such as `Service.Port == 80` before `== 80`"),
    ] {
        assert_eq!(mistake(text), Some(format!("expected {expected}")), "{text}");
    }
}

#[test]
fn errors_give_the_position_and_advice() {
    for (text, position, problem, advice) in [
        ("`é` in Service.tags", 8, "selector `Service.tags`", "did you mean `Service.Tags`?"),
        ("a in ServiceTags", 6, "selector `ServiceTags`", "did you mean `Service.Tags`?"),
        ("Node.ID == a or Checks.Name == b", 17, "selector `Checks.Name`", "Node.Meta, Checks.Status"),
        ("Checks is empty", 1, "selector `Checks`", "supported selectors"),
        ("\"\" is empty", 1, "selector", "supported selectors"),
        ("\"/Service.ID\" == a", 1, "selector", "`Service.ID`"),
        ("Service.Meta.a.b == c", 1, "selector", "Service.Meta[\"a.b\"]"),
        ("Service.Tags.0 == a", 1, "selector", "in Service.Tags"),
        ("Service.Tags != a", 1, "is a list", "not in Service.Tags"),
        ("Node.Meta matches a", 1, "is a map", "Node.Meta.key"),
        ("8 in Service.Port", 6, "is a number", "== 80"),
        ("Service.Port == http", 17, "not an integer", "80"),
        ("Service.Port == 080", 17, "not a valid number", "leading zeros"),
        ("Service.ID matches `(`", 20, "not a regular expression", "RE2"),
        (r#"Service.ID matches "\d""#, 20, "invalid escape", "backticks"),
        (r#"Node.Node in ["a", "b"]"#, 14, "lists", "`or`"),
        ("Service.Meta.a-b == c", 15, "before `-b == c`", "Service.Meta[\"a-b\"]"),
        (" ", 2, "expected a comparison", "Service.Tags"),
        (&"(".repeat(100_000), 52, "50 levels", "parentheses"),
        (&"not ".repeat(100_000), 205, "50 levels", "parentheses"),
    ] {
        let error = Filter::compile(text).unwrap_err();
        assert!(error.problem.contains(problem) && error.advice.contains(advice), "{error:?}");
        assert_eq!(error.position, position, "{error:?}");
    }
}

#[test]
fn additional_syntax_and_large_expressions_are_evaluated() {
    let meta = [("a/b", "/x"), ("~1", "y"), ("0", "")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let instance =
        Instance { meta: std::sync::Arc::new(meta.into()), namespace: "shop".to_owned(), ..Instance::default() };
    for (text, expected) in [
        (r#""/Service/Meta/a~1b" == "/x""#, true),
        (r#"y in "/Service/Meta/~01""#, true),
        ("Service.Meta.a/b is empty", false),
        ("Service.Meta.0 is empty and 0 in Service.Meta", true),
        ("Service.Meta.missing is not empty", false),
        ("Service.Namespace == shop", true),
        (&format!("{}Node.ID is empty{}", "(".repeat(50), ")".repeat(50)), true),
        (&("Node.ID == a or ".repeat(5000) + "Node.ID != a"), true),
    ] {
        assert_eq!(Filter::compile(text).unwrap().matches(&instance), expected, "{text}");
    }
}

#[test]
fn only_a_selector_tests_the_status() {
    for (text, expected) in [
        ("Node.ID == a or not (Checks.Status == critical)", true),
        ("Checks[`Status`] != critical", true),
        ("\"/Checks/Status\" != critical", true),
        ("Checks.Status not in Service.Tags", false),
        ("Service.Meta[`Checks.Status`] != `Checks.Status`", false),
    ] {
        assert_eq!(Filter::compile(text).unwrap().tests_status(), expected, "{text}");
    }
}

#[test]
fn surprising_comparisons_get_a_warning() {
    for (text, expected) in [
        ("Service.Meta.env matches prod", true),
        ("env in Node.Meta and Service.Meta.env matches prod", true),
        ("env in Service.Meta and Service.Meta.env matches prod", false),
        ("Service.Meta.env not matches prod and Service.ID matches web", false),
        ("Checks.Status != maintenance", true),
        ("Checks.Status != `` or Checks.Status == warning", false),
    ] {
        assert_eq!(Filter::compile(text).unwrap().warning().is_some(), expected, "{text}");
    }
}

fn mistake(text: &str) -> Option<String> {
    check_grammar(text).err().map(|error| error.problem)
}

#[test]
fn the_worst_status_rejects_an_instance_whatever_the_other_comparisons_yield() {
    for (text, rejected) in [
        ("Checks.Status != critical", &["critical", "maintenance"][..]),
        ("Checks.Status == passing and Checks.Name == web", &["warning", "critical", "maintenance"]),
        ("not (Checks.Status == warning or a in Service.Tags)", &["warning"]),
        ("Checks.Status == critical", &["passing", "warning"]),
        ("Checks.Status == passing or a in Service.Tags", &[]),
        ("Checks.Status != ``", &[]),
        ("Service.Meta.note == `Checks.Status`", &[]),
    ] {
        let filter = super::HealthFilter::parse(text).unwrap();
        let mut statuses = vec!["passing", "warning", "critical", "maintenance"];
        statuses.retain(|status| !filter.accepts([*status]));
        assert_eq!(statuses, rejected, "{text}");
    }
}

#[test]
fn consul_gets_no_term_that_tests_only_the_status_and_accepts_passing() {
    for (text, for_consul, hides_failures) in [
        ("", "", false),
        ("not Checks.Status == critical", "", false),
        ("Checks.Status == passing or Checks.Status == warning", "", false),
        (
            " a in Service.Tags and (Checks.Status != critical) and Service.Port == 1",
            "a in Service.Tags and Service.Port == 1",
            false,
        ),
        (
            "(Checks.Status == passing and `a and b` in Service.Tags) and (A == 1 or B == 2)",
            "`a and b` in Service.Tags and (A == 1 or B == 2)",
            false,
        ),
        ("Checks.Status == critical and A == 1", "Checks.Status == critical and A == 1", false),
        ("Checks.Status == passing and A == 1 or B == 2", "Checks.Status == passing and A == 1 or B == 2", true),
        ("Checks.Status == passing and", "Checks.Status == passing and", false),
    ] {
        assert_eq!(super::HealthFilter::for_consul(text), for_consul);
        assert_eq!(super::HealthFilter::hides_failures(text), hides_failures, "{text}");
    }
}
