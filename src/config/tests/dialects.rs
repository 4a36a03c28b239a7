//! Schedules, time zones, filters and constants.

use super::*;

#[test]
fn a_schedule_has_its_own_zone_or_that_of_the_top_level() {
    let zone = |top: &str, own: &str| {
        let settings = good(&format!("{top}\n{}", scheduled(&format!("cron = \"@daily\" {own}"))));
        serde_json::to_value(&settings.tasks[0].condition).unwrap()["schedule"].get("timezone").cloned()
    };
    assert_eq!(zone("", ""), None, "the stored form of such a task has no new field");
    assert_eq!(zone("timezone = \"europe/berlin\"", ""), Some("Europe/Berlin".into()));
    assert_eq!(zone("timezone = \"UTC\"", "timezone = \"Asia/Tokyo\""), Some("Asia/Tokyo".into()));
    assert!(bad("timezone = \"Tokyo\"")[0].ends_with("unknown time zone \"Tokyo\""));
    assert!(bad(&scheduled("cron = \"@daily\" timezone = \"+2\""))[0].ends_with("unknown time zone \"+2\""));
}

#[test]
fn config_check_shows_next_run_times_and_schedule_warnings() {
    let checked = |inner: &str| Check::new(&Ok(good(&scheduled(inner)))).render(false, 200);
    let text = checked("cron = \"0 9 1 1,7 * 2098,2099\" timezone = \"Asia/Tokyo\"");
    let times = "next: 2098-01-01 09:00:00+09:00, 2098-07-01 09:00:00+09:00, 2099-01-01 09:00:00+09:00\n";
    assert!(text.contains("in Asia/Tokyo\n") && text.contains(times) && !text.contains("warning"), "{text}");
    for (cron, expected) in
        [("0 9, 17 * * *", "space next to a comma"), ("0 0 12 * * ?", "Quartz"), ("0 0 1 1 * 2020", "never runs")]
    {
        let text = checked(&format!("cron = {cron:?}"));
        assert!(text.contains(expected) && text.contains("with 1 warning"), "{text}");
    }
}

#[test]
fn a_filter_that_selects_other_instances_with_a_regexp_is_a_warning() {
    let is_warned = |which: &str, filter: &str| {
        let text = task(&format!("command = [\"true\"] condition \"services\" {{ {which} filter = {filter:?} }}"));
        good(&text).metadata.warnings.iter().any(|warning| warning.message.contains("only passing instances"))
    };
    assert!(is_warned(r#"regexp = "^web[\\w-.]*""#, "Checks.Status == critical"));
    assert!(!is_warned("names = [\"web\"]", "Checks.Status == critical"));
    assert!(!is_warned("regexp = \"\"", "Service.Port == 80"));
}

#[test]
fn template_syntax_in_a_constant_needs_no_source_and_is_not_sensitive() {
    let job = r#""<<E\n{{ key \"a\" }}{{ env \"HOME\" }}{{ with secret \"b\" }}\nE""#;
    let settings = good(&task(&format!("module = \"m/x\" variables {{ job = {job} }}")));
    assert!(settings.sources.consul.is_none() && settings.tasks[0].run.sensitive.is_empty());
    assert!(settings.metadata.env_names.run_secrets.is_empty());
}

fn scheduled(inner: &str) -> String {
    task(&format!("command = [\"true\"] condition \"schedule\" {{ {inner} }}"))
}
