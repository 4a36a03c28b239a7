//! The lines at the end of a command's standard output that say where its success is incomplete.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::{abbreviate, list_of, one_line};
use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::Instance;
use super::fingerprint::digest;

/// Starts the last line. A JSON object with each service's reason follows.
const FAILED_PREFIX: &str = "quorate-failed-services:";
/// Starts the last line, or the one before the failed services. A JSON object with each instance's reason follows.
const UNREADY_PREFIX: &str = "quorate-unready-instances:";
/// The maximum length of a name or a reason that is shown, in characters.
const TEXT_MAX: usize = 300;
/// The maximum number of reasons that are stored. The run log has all of them.
const REASONS_MAX: usize = 500;
/// The maximum number of names in a summary.
const NAMES_MAX: usize = 10;

/// What the command of a successful attempt reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandReport {
    /// Only a task with `per_service` has these.
    pub failed: Option<FailedServices>,
    /// Any command can report these.
    pub unready: Option<UnreadyInstances>,
}

/// The services for which an attempt may have applied any subset of its changes. It succeeded for all others.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct FailedServices {
    /// All reported names, in lower case. They are not redacted, so they are never shown or stored.
    names: BTreeSet<String>,
    /// What operators see of the report.
    pub failures: ReportedReasons,
}

/// The instances that an attempt applied, but that the device cannot use yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct UnreadyInstances {
    /// The hashes of all reported keys, from before their redaction.
    keys: BTreeSet<u64>,
    /// What operators see of the report.
    pub shown: ReportedReasons,
}

/// The redacted names and reasons of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ReportedReasons {
    /// The reason for each name. A name may also be something else that failed, such as a file.
    pub reasons: BTreeMap<String, String>,
    /// The number of reported names, including those that `reasons` has no room for.
    pub count: u64,
}

impl CommandReport {
    /// Returns the report as one sentence without reasons, or `None` if the success is complete.
    pub fn summary(&self) -> Option<String> {
        Self::describe(self.failed.as_ref().map(|failed| &failed.failures), self.unready.as_ref())
    }

    /// Like [`Self::summary`], for the stored parts of a report.
    pub(crate) fn describe(failures: Option<&ReportedReasons>, unready: Option<&UnreadyInstances>) -> Option<String> {
        let failed = failures.map(|failures| format!("the command failed for {}", failures.names()));
        let unready = unready.map(|unready| format!("the device cannot use {} yet", unready.shown.names()));
        failed.into_iter().chain(unready).reduce(|first, second| format!("{first}, and {second}"))
    }

    /// Returns the reason for each name and key.
    pub fn reasons(&self) -> BTreeMap<&String, &String> {
        let failed = self.failed.iter().map(|failed| &failed.failures);
        failed.chain(self.unready.iter().map(|unready| &unready.shown)).flat_map(|shown| &shown.reasons).collect_map()
    }
}

impl FailedServices {
    /// Reads the report from the unredacted standard output of a command that received `instances` and exited with 1.
    /// Returns `None` for an ordinary failure: the last line is no report, or no service succeeded.
    pub fn parse<'a>(
        stdout: &str,
        instances: impl IntoIterator<Item = &'a Instance>,
        redact: impl Fn(&str) -> String,
    ) -> Option<Self> {
        let reported = parse_line(stdout.trim_end().lines().next_back()?, FAILED_PREFIX)?;
        let report = Self {
            names: reported.keys().map(|name| name.to_lowercase()).collect_set(),
            failures: ReportedReasons::new(&reported, redact),
        };
        let mut instances = instances.into_iter().peekable();
        let has_success = instances.peek().is_none() || instances.any(|instance| !report.includes(instance));
        has_success.then_some(report)
    }

    /// Whether the attempt failed for this instance's service.
    pub(crate) fn includes(&self, instance: &Instance) -> bool {
        self.names.contains(&instance.name.to_lowercase())
    }
}

impl UnreadyInstances {
    /// Reads the report from the unredacted standard output of a command that succeeded.
    pub fn parse(stdout: &str, redact: impl Fn(&str) -> String) -> Option<Self> {
        let mut lines = stdout.trim_end().lines();
        let line = lines.next_back().filter(|last| !last.starts_with(FAILED_PREFIX)).or_else(|| lines.next_back())?;
        let reported = parse_line(line, UNREADY_PREFIX)?;
        Some(Self { keys: reported.keys().map(digest).collect_set(), shown: ReportedReasons::new(&reported, redact) })
    }

    pub(crate) fn includes(&self, instance: &Instance) -> bool {
        self.keys.contains(&digest(&instance.key()))
    }
}

impl ReportedReasons {
    fn new(reported: &BTreeMap<String, String>, redact: impl Fn(&str) -> String) -> Self {
        let shown = |text: &str| abbreviate(&one_line(&redact(text)), TEXT_MAX);
        let reasons = reported.iter().take(REASONS_MAX).map(|(name, reason)| (shown(name), shown(reason)));
        Self { reasons: reasons.collect_map(), count: reported.len() as u64 }
    }

    /// Lists the first names without their reasons, so that the `read` role may see the text.
    fn names(&self) -> String {
        list_of(self.reasons.keys().take(NAMES_MAX), usize::try_from(self.count).unwrap_or(usize::MAX))
    }
}

/// Returns the reason for each name in a line with this prefix, unless it is malformed or has none.
fn parse_line(line: &str, prefix: &str) -> Option<BTreeMap<String, String>> {
    let reported: BTreeMap<String, String> = serde_json::from_str(line.strip_prefix(prefix)?).ok()?;
    (!reported.is_empty()).then_some(reported)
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
        let report = parse(&format!("{FAILED_PREFIX} {}", serde_json::json!(reasons)), &["web"]).unwrap();
        assert!(report.includes(&Instance { name: "s1599".to_owned(), ..Instance::default() }));
        assert_eq!(report.failures.reasons.len(), REASONS_MAX);
        assert_eq!(report.failures.reasons["s1000"].chars().count(), TEXT_MAX);
        assert!(report.failures.names().ends_with("s1008, s1009 and 590 more"));
    }

    #[test]
    fn unready_instances_are_in_the_last_line_or_before_the_failed_services() {
        let line = r#"quorate-unready-instances: {"web-3.n3": "no route"}"#;
        let failed = r#"quorate-failed-services: {"shop": "no"}"#;
        let instance = |id: &str| Instance { id: id.to_owned(), node: "n3".to_owned(), ..Instance::default() };
        for stdout in [line.to_owned(), format!("done\r\n{line}\r\n\r\n"), format!("done\n{line}\n{failed}\n")] {
            let report = UnreadyInstances::parse(&stdout, str::to_owned).unwrap();
            assert_eq!(["web-3", "web-4", "WEB-3"].map(|id| report.includes(&instance(id))), [true, false, false]);
        }
        for stdout in [
            "",
            failed,
            &format!("{line}\nbye"),
            &format!("{line}\nbye\n{failed}"),
            "quorate-unready-instances: {}",
            r#"quorate-unready-instances: ["web-3.n3"]"#,
        ] {
            assert_eq!(UnreadyInstances::parse(stdout, str::to_owned), None, "{stdout:?}");
        }
    }

    #[test]
    fn an_unready_instance_is_matched_although_its_key_is_redacted() {
        let stdout = r#"quorate-unready-instances: {"hunter2": "bad password hunter2"}"#;
        let report = UnreadyInstances::parse(stdout, |text| text.replace("hunter2", "***")).unwrap();
        assert!(report.includes(&Instance { id: "hunter2".to_owned(), ..Instance::default() }));
        assert!(!serde_json::json!(report).to_string().contains("hunter2"));
    }
}
