//! The results of a module's `check` blocks. Terraform only prints a warning if one fails, and the run succeeds.

use std::collections::BTreeMap;

use quorate_cluster::text::{abbreviate, one_line};
use serde::{Deserialize, Serialize};

/// The maximum number of failed checks that are stored for a task.
const CHECKS_MAX: usize = 10;
/// The maximum size of one check's messages, in characters.
const MESSAGE_MAX: usize = 512;

/// What a plan or a state says about the `check` blocks. Both have the same facts under different names.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct CheckResults {
    #[serde(default, alias = "check_results")]
    checks: Option<Vec<Check>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Check {
    #[serde(flatten)]
    in_state: CheckAddress,
    address: Option<CheckAddress>,
    status: String,
    #[serde(alias = "objects")]
    instances: Option<Vec<CheckInstance>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct CheckAddress {
    /// Preconditions and variable validations are listed too.
    #[serde(alias = "object_kind")]
    kind: String,
    #[serde(alias = "config_addr")]
    to_display: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct CheckInstance {
    failure_messages: Vec<String>,
    problems: Vec<CheckProblem>,
}

#[derive(Debug, Clone, Deserialize)]
struct CheckProblem {
    message: String,
}

impl CheckResults {
    /// Reads a state, or a plan as `terraform show -json` prints it. Returns `None` if it is neither.
    pub fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

impl Check {
    fn message(&self) -> String {
        let instances = self.instances.iter().flatten();
        let messages =
            instances.flat_map(|it| it.failure_messages.iter().chain(it.problems.iter().map(|it| &it.message)));
        messages.map(String::as_str).collect::<Vec<_>>().join(" ")
    }
}

/// The messages of the checks that failed when they were last evaluated, by address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedChecks(BTreeMap<String, String>);

impl FailedChecks {
    /// Takes the results of an apply or a drift check. A check that could not be evaluated keeps its last result.
    pub fn update(&mut self, results: &CheckResults, redact: impl Fn(&str) -> String) {
        let mut previous = std::mem::take(&mut self.0);
        for check in results.checks.iter().flatten() {
            let CheckAddress { kind, to_display: address } = check.address.as_ref().unwrap_or(&check.in_state);
            let message = match check.status.as_str() {
                _ if kind != "check" || self.0.len() == CHECKS_MAX => None,
                "pass" => None,
                "fail" => Some(abbreviate(&one_line(&redact(&check.message())), MESSAGE_MAX)),
                _ => previous.remove(address),
            };
            self.0.extend(message.map(|message| (address.clone(), message)));
        }
    }

    /// Returns a warning for each check.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(address, message)| format!("the assertion of {address} failed: {message}"))
    }

    /// Replaces each message, for a caller who may not read the output of runs.
    pub fn replace_messages(&mut self, text: &str) {
        self.0.values_mut().for_each(|message| text.clone_into(message));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn state(kind: &str, status: &str, message: &str) -> Value {
        let objects = json!([{"status": status, "failure_messages": [message]}]);
        json!({"check_results": [{"object_kind": kind, "config_addr": "check.a", "status": status, "objects": objects}]})
    }

    fn plan(status: &str, message: &str) -> Value {
        let instances = json!([{"status": status, "problems": [{"message": message}]}]);
        json!({"checks": [{"address": {"kind": "check", "to_display": "check.a"}, "status": status, "instances": instances}]})
    }

    fn warnings_after(files: &[&Value]) -> Vec<String> {
        let mut failed = FailedChecks::default();
        for file in files {
            failed.update(&CheckResults::parse(file.to_string().as_bytes()).unwrap(), |text| {
                text.replace("hunter2", "*")
            });
        }
        failed.warnings().collect()
    }

    #[test]
    fn a_check_warns_until_it_passes_or_is_removed() {
        for failure in [state("check", "fail", "Not\nhunter2."), plan("fail", "Not\nhunter2.")] {
            let warning = ["the assertion of check.a failed: Not *."];
            assert_eq!(warnings_after(&[&failure]), warning);
            assert_eq!(warnings_after(&[&failure, &plan("unknown", "")]), warning);
            for end in [plan("pass", ""), state("check", "pass", ""), json!({"check_results": null}), json!({})] {
                assert!(warnings_after(&[&failure, &end]).is_empty(), "{end}");
            }
        }
    }

    #[test]
    fn a_precondition_is_no_check_block() {
        assert!(warnings_after(&[&state("resource", "fail", "No.")]).is_empty());
    }

    #[test]
    fn the_stored_checks_are_bounded() {
        let check = |number| {
            let objects = json!([{"failure_messages": ["x".repeat(10_000)]}]);
            json!({"object_kind": "check", "config_addr": format!("check.c{number}"), "status": "fail", "objects": objects})
        };
        let warnings = warnings_after(&[&json!({"check_results": (0..100).map(check).collect::<Vec<_>>()})]);
        assert!(warnings.len() == CHECKS_MAX && warnings.iter().all(|it| it.len() < 2 * MESSAGE_MAX), "{warnings:?}");
    }
}
