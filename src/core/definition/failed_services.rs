//! The report with which the command of a task with `per_service` fails for some services only.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::{abbreviate, list_of, one_line};
use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::Instance;

/// Starts the last line of the command's standard output. A JSON object with each service's reason follows.
const PREFIX: &str = "quorate-failed-services:";
/// The maximum length of a name or a reason that is shown, in characters.
const TEXT_MAX: usize = 300;
/// The maximum number of reasons that are stored. The run log has all of them.
const REASONS_MAX: usize = 500;
/// The maximum number of names in a summary.
const NAMES_MAX: usize = 10;

/// The services for which an attempt may have applied any subset of its changes. It succeeded for all others.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct FailedServices {
    /// All reported names, in lower case. They are not redacted, so they are never shown or stored.
    names: BTreeSet<String>,
    /// What operators see of the report.
    pub failures: ServiceFailures,
}

/// The redacted names and reasons of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ServiceFailures {
    /// The reason for each name. A name may also be something else that failed, such as a file.
    pub reasons: BTreeMap<String, String>,
    /// The number of reported names, including those that `reasons` has no room for.
    pub count: u64,
}

impl FailedServices {
    /// Reads the report from the unredacted standard output of a command that received `instances` and exited with 1.
    /// Returns `None` for an ordinary failure: the last line is no report, or no service succeeded.
    pub fn parse<'a>(
        stdout: &str,
        instances: impl IntoIterator<Item = &'a Instance>,
        redact: impl Fn(&str) -> String,
    ) -> Option<Self> {
        let json = stdout.trim_end().lines().next_back()?.strip_prefix(PREFIX)?;
        let reported: BTreeMap<String, String> = serde_json::from_str(json).ok()?;
        let shown = |text: &str| abbreviate(&one_line(&redact(text)), TEXT_MAX);
        let reasons = reported.iter().take(REASONS_MAX).map(|(name, reason)| (shown(name), shown(reason)));
        let report = Self {
            names: reported.keys().map(|name| name.to_lowercase()).collect_set(),
            failures: ServiceFailures { reasons: reasons.collect_map(), count: reported.len() as u64 },
        };
        let mut instances = instances.into_iter().peekable();
        let has_success = instances.peek().is_none() || instances.any(|instance| !report.includes(instance));
        (!reported.is_empty() && has_success).then_some(report)
    }

    /// Whether the attempt failed for this instance's service.
    pub(crate) fn includes(&self, instance: &Instance) -> bool {
        self.names.contains(&instance.name.to_lowercase())
    }
}

impl ServiceFailures {
    /// Lists the first names without their reasons, so that the `read` role may see the text.
    pub fn summary(&self) -> String {
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        format!("the command failed for {}", list_of(self.reasons.keys().take(NAMES_MAX), count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(stdout: &str, services: &[&str]) -> Option<FailedServices> {
        let instance = |name: &&str| Instance { name: (*name).to_owned(), ..Instance::default() };
        let instances: Vec<_> = services.iter().map(instance).collect();
        FailedServices::parse(stdout, &instances, |text| text.replace("hunter2", "***"))
    }

    #[test]
    fn only_a_well_formed_last_line_that_spares_a_service_is_a_report() {
        let line = r#"quorate-failed-services: {"Shop": "no"}"#;
        for stdout in [line.to_owned(), format!("done\n{line}\n"), format!("done\r\n{line}\r\n\r\n")] {
            assert!(parse(&stdout, &["shop", "web"]).is_some(), "{stdout:?}");
        }
        assert!(parse(line, &[]).is_some(), "the removal of the last service can fail");
        assert_eq!(parse(line, &["shop", "SHOP"]), None, "no service succeeded");
        for stdout in [
            "",
            &format!("{line}\nbye"),
            &format!("error: {line}"),
            &format!("{line} and more"),
            "quorate-failed-services: {}",
            r#"quorate-failed-services: ["shop"]"#,
            r#"quorate-failed-services: {"shop": 1}"#,
        ] {
            assert_eq!(parse(stdout, &["shop", "web"]), None, "{stdout:?}");
        }
    }

    #[test]
    fn a_report_is_matched_before_it_is_redacted() {
        let report =
            parse(r#"quorate-failed-services: {"hunter2": "bad\n\u001b password hunter\u0032"}"#, &[]).unwrap();
        assert!(report.includes(&Instance { name: "Hunter2".to_owned(), ..Instance::default() }));
        assert_eq!(report.failures.reasons, [("***".to_owned(), "bad password ***".to_owned())].into());
    }

    #[test]
    fn a_large_report_keeps_all_names_but_not_all_text() {
        let reasons: BTreeMap<_, _> = (1_000..1_600).map(|n| (format!("s{n}"), "é".repeat(400))).collect();
        let report = parse(&format!("{PREFIX} {}", serde_json::json!(reasons)), &["web"]).unwrap();
        assert!(report.includes(&Instance { name: "s1599".to_owned(), ..Instance::default() }));
        assert_eq!(report.failures.reasons.len(), REASONS_MAX);
        assert_eq!(report.failures.reasons["s1000"].chars().count(), TEXT_MAX);
        assert!(report.failures.summary().ends_with("s1008, s1009 and 590 more"));
    }
}
