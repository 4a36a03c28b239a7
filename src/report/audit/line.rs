//! One audit trail line.

use jiff::Timestamp;
use quorate_base::plain_text::is_control;
use quorate_cluster::text::abbreviate;
use serde::Serialize;
use serde_json::Value;

/// Maximum length of a client-controlled field, in characters.
const TEXT_MAX: usize = 256;
/// Longest error, in characters.
const ERROR_MAX: usize = 512;

/// When a line was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Before the change: only with `required`.
    Asked,
    /// After the change. Every request has such a line.
    Done,
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The request succeeded.
    Success,
    /// The request was denied or cannot be fulfilled.
    Refused,
    /// The request failed, fully or partly.
    Failure,
    /// The request may or may not have taken effect.
    Unknown,
}

impl Outcome {
    /// Returns the outcome for an HTTP status.
    pub fn from_status(status: u16) -> Self {
        match status {
            504 => Self::Unknown,
            200..400 => Self::Success,
            400..500 => Self::Refused,
            _ => Self::Failure,
        }
    }
}

/// One audit trail line. Fields without a value are omitted.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct AuditLine {
    /// When the line was written.
    #[serde(serialize_with = "micros")]
    pub time: Timestamp,
    /// Whether the line was written before or after the change.
    pub stage: Stage,
    /// The request ID, also in the response, in the logs of all agents, and in both lines of a request.
    pub request_id: String,
    /// The agent that received the request.
    pub agent: String,
    /// The caller: an object with a `kind`.
    pub who: Value,
    /// The address of the client and its port.
    pub from: String,
    /// HTTP method.
    pub method: String,
    /// The path, with names replaced: `/v1/tasks/{name}`.
    pub path: String,
    /// The requested action, such as `task.disable`.
    pub action: String,
    /// The affected task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The affected token's accessor, which is not secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The fingerprint of the affected gossip encryption key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Request flags: `cancel`, `force`, `run=now`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub flags: Vec<&'static str>,
    /// The old value of a changed flag, as this agent knew it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The new value, if the change was made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
    /// The outcome. Missing in a line with the stage `asked`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The HTTP status of the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The error, unless its text may contain input from the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The latest epoch known to this agent.
    pub epoch: u64,
    /// The number of earlier rejections from this address that were not logged.
    #[serde(skip_serializing_if = "is_zero")]
    pub unwritten: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl AuditLine {
    /// Serializes the entry as a single line with no trailing newline.
    pub fn to_json(&self) -> String {
        let line = Self {
            task: self.task.as_deref().map(|task| abbreviate(task, TEXT_MAX)),
            token: self.token.as_deref().map(|token| abbreviate(token, TEXT_MAX)),
            error: self.error.as_deref().map(|error| abbreviate(error, ERROR_MAX)),
            method: abbreviate(&self.method, TEXT_MAX),
            ..self.clone()
        };
        // Plain data: this cannot fail; if it did, the line would say so.
        let json = serde_json::to_string(&line)
            .unwrap_or_else(|error| format!("{{\"error\":\"cannot write this line: {error}\"}}"));
        // JSON escapes only the first 32 code points, and operators read this file in a terminal.
        let escape = |c: char| if is_control(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
        if json.contains(is_control) { json.chars().map(escape).collect() } else { json }
    }

    /// Returns a sample line for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn sample() -> Self {
        Self {
            time: Timestamp::from_microsecond(1_800_000_000_123_456).unwrap_or_default(),
            stage: Stage::Done,
            request_id: "r".to_owned(),
            agent: "a1".to_owned(),
            who: serde_json::json!({"kind": "anonymous"}),
            from: "127.0.0.1:7".to_owned(),
            method: "PATCH".to_owned(),
            path: "/v1/tasks/{name}".to_owned(),
            action: "task.disable".to_owned(),
            task: Some("web".to_owned()),
            token: None,
            key: None,
            flags: Vec::new(),
            before: Some(serde_json::json!({"enabled": true})),
            after: Some(serde_json::json!({"enabled": false})),
            outcome: Some(Outcome::from_status(200)),
            status: Some(200),
            error: None,
            epoch: 7,
            unwritten: 0,
        }
    }
}

fn micros<S: serde::Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format!("{time:.6}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_line_format_matches_the_documentation() {
        assert_eq!(
            AuditLine::sample().to_json(),
            concat!(
                r#"{"time":"2027-01-15T08:00:00.123456Z","stage":"done","request_id":"r","agent":"a1","#,
                r#""who":{"kind":"anonymous"},"from":"127.0.0.1:7","method":"PATCH","path":"/v1/tasks/{name}","#,
                r#""action":"task.disable","task":"web","before":{"enabled":true},"after":{"enabled":false},"#,
                r#""outcome":"success","status":200,"epoch":7}"#
            )
        );
    }

    #[test]
    fn client_input_cannot_break_out_of_its_line() {
        let task = Some(format!("a\n{{\"stage\":\"done\"}}\u{7}\u{9b}\u{202e}{}", "x".repeat(9000)));
        let line = AuditLine { task, error: Some("e\r\n".repeat(9000)), ..AuditLine::sample() }.to_json();
        assert!(!line.contains(['\n', '\r', '\u{7}', '\u{9b}', '\u{202e}']) && line.len() < 4096, "{line}");
        let read: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(read["stage"], "done");
    }

    #[test]
    fn outcomes_follow_the_status() {
        use Outcome::{Failure, Refused, Success, Unknown};
        for (status, outcome) in
            [(200, Success), (202, Success), (403, Refused), (429, Refused), (503, Failure), (504, Unknown)]
        {
            assert_eq!(Outcome::from_status(status), outcome, "{status}");
        }
    }
}
