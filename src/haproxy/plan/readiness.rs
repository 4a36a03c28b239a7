//! Decides whether HAProxy can use a new server, and reports the instances of those that it cannot.
//!
//! HAProxy calls an added server up before its first check, and a returning server shows the result from before its
//! removal. Both have a `check_health` of `check_rise`, which only a check that passes raises.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::input::Instance;
use super::text::to_json;

/// The agent reads only the last MiB of the output, so further keys get no reason.
const REASONS_MAX: usize = 2000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// A check passed, or the server has none.
    Ready,
    /// No check has finished since the server was added.
    Unchecked,
    /// With the result of the check.
    Failing(String),
    /// HAProxy has no such server, or it is in maintenance.
    Missing,
}

/// The readiness of servers, by name.
pub(crate) type Results = BTreeMap<String, Readiness>;

/// A server's row of `show stat`. Without a running check, the fields of the check are empty.
#[derive(Debug, Deserialize)]
struct Statistics {
    svname: String,
    status: String,
    check_status: String,
    check_code: String,
    check_desc: String,
    check_rise: Option<u64>,
    check_fall: Option<u64>,
    check_health: Option<u64>,
}

/// Reads the response to `show stat` for the servers of one backend.
pub(crate) fn parse(table: &str) -> csv::Result<Results> {
    let mut reader = csv::Reader::from_reader(table.as_bytes());
    reader.deserialize().map(|row| row.map(|row: Statistics| (row.svname.clone(), row.readiness()))).collect()
}

impl Statistics {
    fn readiness(self) -> Readiness {
        // With `fall 1`, the health cannot exceed `rise`.
        let is_result_current =
            self.check_health > self.check_rise || self.check_fall == Some(1) && self.check_health == self.check_rise;
        if self.status.starts_with("MAINT") {
            Readiness::Missing
        } else if self.check_status.is_empty() || self.check_status.ends_with("OK") && is_result_current {
            Readiness::Ready
        } else if self.status.starts_with("DOWN") && !self.check_status.ends_with("OK") || self.status == "NOLB" {
            let code = if self.check_code.is_empty() { String::new() } else { format!(" ({})", self.check_code) };
            Readiness::Failing(self.check_desc + &code)
        } else {
            Readiness::Unchecked
        }
    }
}

/// The instances whose servers are still new.
#[derive(Debug, Default)]
pub(crate) struct Report {
    reasons: BTreeMap<String, String>,
}

impl Report {
    /// Adds the instances of one backend, whose new servers have these results.
    pub(crate) fn add<'a>(&mut self, instances: impl IntoIterator<Item = &'a Instance>, results: &Results) {
        for instance in instances {
            let Ok(server) = &instance.server else { continue };
            let reason = match results.get(server) {
                None | Some(Readiness::Ready) => continue,
                Some(Readiness::Unchecked) => format!("HAProxy's check of {server} has not passed yet"),
                Some(Readiness::Failing(result)) => format!("HAProxy's check of {server} fails: {result}"),
                Some(Readiness::Missing) => format!("HAProxy has not enabled {server}"),
            };
            self.reasons.insert(instance.key.clone(), reason);
        }
    }

    /// Returns the line for the agent, unless all instances are ready.
    pub(crate) fn into_line(mut self) -> Option<String> {
        self.reasons.values_mut().skip(REASONS_MAX).for_each(String::clear);
        (!self.reasons.is_empty()).then(|| format!("quorate-unready-instances: {}", to_json(&self.reasons)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::input::tests::input_of;

    #[test]
    fn only_a_check_that_followed_the_addition_counts() {
        let failing = |result: &str| Readiness::Failing(result.to_owned());
        for (row, expected) in [
            ("UP 1/2,INI,,Initializing,2,2,2", Readiness::Unchecked),
            ("UP 1/2,L7OK,200,Layer7 check passed,2,2,2", Readiness::Unchecked),
            ("UP 1/2,L4CON,,Layer4 connection problem,2,2,2", Readiness::Unchecked),
            ("UP,* L7OK,200,\"Layer7 check passed, really\",2,2,3", Readiness::Ready),
            ("UP,INI,,Initializing,2,1,2", Readiness::Unchecked),
            ("UP,L4OK,,Layer4 check passed,2,1,2", Readiness::Ready),
            ("DOWN,L4TOUT,,Layer4 timeout,2,2,0", failing("Layer4 timeout")),
            ("DOWN,L7STS,500,Layer7 wrong status,2,2,0", failing("Layer7 wrong status (500)")),
            ("DOWN 1/2,L7OK,200,Layer7 check passed,2,2,1", Readiness::Unchecked),
            ("DOWN 1/2,L7OK,200,Layer7 check passed,2,1,1", Readiness::Unchecked),
            ("NOLB,L7OKC,404,Conditionally passed,2,2,3", failing("Conditionally passed (404)")),
            ("no check,,,,,,", Readiness::Ready),
            ("MAINT,,,,,,", Readiness::Missing),
        ] {
            let heading =
                "# pxname,svname,status,check_status,check_code,check_desc,check_rise,check_fall,check_health,";
            assert_eq!(parse(&format!("{heading}\nweb,a,{row},\n\n")).unwrap()["a"], expected, "{row}");
        }
    }

    #[test]
    fn a_large_report_has_every_key_and_fits_the_output_that_the_agent_reads() {
        let input = input_of((1..=30_000).map(|port| json!({"address": "::1", "port": port})));
        let mut report = Report::default();
        report.add(&input.instances, &(1..=30_000).map(|port| (format!("::1:{port}"), Readiness::Unchecked)).collect());
        let line = report.into_line().unwrap();
        assert_eq!((line.matches("\"i").count(), line.matches("not passed").count()), (30_000, REASONS_MAX));
        assert!(line.len() < 1 << 20);
    }

    #[test]
    fn each_instance_of_a_new_server_is_reported() {
        let input = input_of([1, 2, 2, 3, 0].map(|port| json!({"address": "::1", "port": port})));
        let results = [("::1:1", Readiness::Ready), ("::1:2", Readiness::Failing("no route".to_owned()))];
        let mut report = Report::default();
        report.add(&input.instances, &results.map(|(server, result)| (server.to_owned(), result)).into());
        let reason = "HAProxy's check of ::1:2 fails: no route";
        assert_eq!(
            report.into_line().unwrap(),
            format!(r#"quorate-unready-instances: {{"i1": "{reason}", "i2": "{reason}"}}"#)
        );
        assert_eq!(Report::default().into_line(), None);
    }
}
