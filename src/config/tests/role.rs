//! Tests of `role`: what a witness needs, and what it ignores.

use quorate_proto::identity::AgentRole;

use super::*;
use crate::diagnostic::Severity;

fn cluster(expect: u16, more: &str) -> String {
    format!(
        "high_availability {{ cluster {{ gossip {{\n join = [\"127.0.0.1:8559\", \"127.0.0.1:8569\"]\n expect = {expect}\n {more}\n}} }} }}\n"
    )
}

fn reported(settings: &Settings) -> Vec<(Severity, String)> {
    settings.metadata.warnings.iter().map(|it| (it.severity, it.message.clone())).collect()
}

#[test]
fn the_role_defaults_to_agent_and_can_be_set_by_file_or_flag() {
    assert_eq!(good("").role(), AgentRole::Agent);
    assert_eq!(good(&cluster(3, "")).role(), AgentRole::Agent);
    assert_eq!(good(&(cluster(3, "") + "role = \"agent\"")).role(), AgentRole::Agent);
    let witness = good(&(cluster(3, "") + "role = \"witness\""));
    assert_eq!((witness.role(), reported(&witness)), (AgentRole::Witness, Vec::new()));
    let overrides = Overrides { role: Some("witness".to_owned()), ..Overrides::default() };
    assert_eq!(over(&cluster(3, ""), &overrides).unwrap().role(), AgentRole::Witness);
}

#[test]
fn a_witness_requires_a_multi_agent_cluster_in_quorum_mode() {
    let witness = "role = \"witness\"\n";
    let first = |text: String| bad(&text).remove(0);
    assert!(first(witness.to_owned()).contains("a witness needs a cluster to vote in"));
    assert!(first(cluster(3, "leadership = \"alive\"") + witness).contains("`leadership"), "alive");
    assert!(bad(&(cluster(3, "leadership = \"alive\"") + witness)).concat().contains("a witness needs `leadership"));
    let alone = "high_availability { cluster { gossip { expect = 1 } } }\n".to_owned();
    assert!(first(alone + witness).contains("a witness cannot bootstrap a cluster by itself"));
    assert!(first(cluster(3, "") + "role = \"arbiter\"").contains("invalid `role` value \"arbiter\""));
}

#[test]
fn a_witness_ignores_and_reports_unused_settings() {
    let shared = cluster(3, "")
        + "role = \"witness\"\ntask {\n name = \"a\"\n command = [\"x\"]\n}\ntask {\n name = \"b\"\n command = [\"x\"]\n}\n\
           consul { address = \"localhost:8500\" }\nnotify \"ops\" { command = [\"x\"] }\n";
    let settings = good(&shared);
    assert!(settings.tasks.is_empty() && settings.sources.consul.is_none() && settings.reporting.notify.is_empty());
    let reported = reported(&settings);
    assert!(
        reported.contains(&(Severity::Warning, "a witness runs no tasks: a, b are ignored here".to_owned())),
        "{reported:?}"
    );
    let unused = "a witness does not use `consul`, `notify`: ignored here".to_owned();
    assert!(reported.contains(&(Severity::Note, unused)), "{reported:?}");
}

#[test]
fn a_two_agent_cluster_gets_advice_to_add_a_witness() {
    let advice = |expect| {
        let settings = good(&cluster(expect, ""));
        settings.metadata.warnings.iter().filter_map(|it| it.help.clone()).collect::<Vec<_>>().join("\n")
    };
    assert!(advice(2).contains("role = \"witness\""), "{}", advice(2));
    assert!(!advice(3).contains("witness") && !advice(4).contains("witness"));
}

#[test]
fn config_check_shows_the_witness_role() {
    let text = cluster(3, "") + "role = \"witness\"";
    let loaded = over(&text, &Overrides::default());
    let rendered = Check::new(&loaded).render(false, 100);
    assert!(rendered.contains("a witness: votes and replicates data"), "{rendered}");
    assert_eq!(serde_json::to_value(Check::new(&loaded)).unwrap()["summary"]["role"], "witness");
}
