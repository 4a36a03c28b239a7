//! The content of a notification.

use quorate_base::plain_text;
use serde::Serialize;

use super::{Format, Kind};
use crate::error_summary;

/// A message about an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// The event ID. It is stable across retries and agents, so receivers can deduplicate.
    pub id: String,
    /// The kind of event.
    pub kind: Kind,
    /// The cluster.
    pub cluster: String,
    /// The agent that sends it.
    pub agent: String,
    /// The epoch of the agent that sends it.
    pub epoch: u64,
    /// When it happened, RFC 3339 in UTC.
    pub timestamp: String,
    /// The affected task or member.
    pub subject: Subject,
    /// A one-sentence summary.
    pub text: String,
    /// Details, such as a run's error. May be empty.
    pub detail: String,
}

/// The subject of a notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A task and, optionally, one of its runs.
    Task {
        /// The task name.
        task: String,
        /// The run's UUID.
        run: Option<String>,
    },
    /// A member.
    Member(String),
}

#[derive(Serialize)]
struct Json<'a> {
    id: &'a str,
    kind: &'a str,
    cluster: &'a str,
    agent: &'a str,
    epoch: u64,
    at: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    task: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<&'a str>,
    text: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_summary: Option<String>,
}

impl Notification {
    /// Returns the body of a request, or the standard input of a command.
    pub fn body(&self, format: Format) -> Vec<u8> {
        let (task, run, member) = match &self.subject {
            Subject::Task { task, run } => (Some(task.as_str()), run.as_deref(), None),
            Subject::Member(member) => (None, None, Some(member.as_str())),
        };
        let Self { id, kind, cluster, agent, epoch, timestamp, text, detail, .. } = self;
        let error_summary = (*kind == Kind::Failure && !detail.is_empty()).then(|| error_summary::summarize(detail));
        let body = match format {
            Format::Json => {
                let (kind, epoch) = (kind.as_str(), *epoch);
                serde_json::to_vec(&Json {
                    id,
                    kind,
                    cluster,
                    agent,
                    epoch,
                    at: timestamp,
                    task,
                    run,
                    member,
                    text,
                    detail,
                    error_summary,
                })
            }
            // Slack collapses long messages, so the cause goes first.
            Format::Slack if let Some(cause) = error_summary.as_ref().filter(|_| detail.contains('\n')) => {
                serde_json::to_vec(&slack(cluster, text, &format!("{cause}\n\n{detail}")))
            }
            Format::Slack => serde_json::to_vec(&slack(cluster, text, detail)),
        };
        body.unwrap_or_default()
    }
}

/// Builds a Slack message. Slack markup cannot be escaped, so backticks in the detail become apostrophes to keep the
/// code block intact, and markup is disabled if the other fields look like markup.
fn slack(cluster: &str, text: &str, detail: &str) -> serde_json::Value {
    let is_markup = |word: &str| word.contains(['*', '~', '`']) || word.starts_with('_');
    let is_plain = cluster.split_whitespace().chain(text.split_whitespace()).any(is_markup);
    let (cluster, text) = (escape(&plain_text::escape_line(cluster)), escape(&plain_text::escape_line(text)));
    let detail = escape(&plain_text::escape_multiline(&detail.replace("\r\n", "\n"))).replace('`', "'");
    match (is_plain, detail.is_empty()) {
        (true, _) => serde_json::json!({"text": format!("{cluster}: {text}\n{detail}").trim_end(), "mrkdwn": false}),
        (false, true) => serde_json::json!({"text": format!("*{cluster}*: {text}")}),
        (false, false) => serde_json::json!({"text": format!("*{cluster}*: {text}\n```{detail}```")}),
    }
}

/// Escapes the three characters that have a meaning in Slack.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
pub(super) fn sample() -> Notification {
    Notification {
        id: "run-8f0c".to_owned(),
        kind: Kind::Failure,
        cluster: "edge".to_owned(),
        agent: "a1".to_owned(),
        epoch: 7,
        timestamp: "2026-11-28T12:00:00.000Z".to_owned(),
        subject: Subject::Task { task: "web".to_owned(), run: Some("8f0c".to_owned()) },
        text: "task web failed".to_owned(),
        detail: "exit status 1 <&>".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn slack_shows_the_cause_before_a_multiline_error() {
        let body = Notification { detail: "connecting\n403 Forbidden".to_owned(), ..sample() }.body(Format::Slack);
        assert!(String::from_utf8(body).unwrap().contains(r"```403 Forbidden\n\nconnecting"));
    }

    #[test]
    fn notifications_are_formatted_as_json_or_slack_messages() {
        let read = |format| serde_json::from_slice::<Value>(&sample().body(format)).unwrap();
        let expected = json!({
            "id": "run-8f0c", "kind": "failure", "cluster": "edge", "agent": "a1", "epoch": 7,
            "at": "2026-11-28T12:00:00.000Z", "task": "web", "run": "8f0c", "text": "task web failed",
            "detail": "exit status 1 <&>", "error_summary": "exit status 1 <&>",
        });
        assert_eq!(read(Format::Json), expected);
        let text = "*edge*: task web failed\n```exit status 1 &lt;&amp;&gt;```";
        assert_eq!(read(Format::Slack), json!({"text": text}));
    }

    #[test]
    fn user_text_is_not_interpreted_as_slack_markup() {
        let text = "*edge*: task a_b failed\n```''' *ok* &lt;!channel&gt; \\u{1b}[2J'```";
        assert_eq!(slack("edge", "task a_b failed", "``` *ok* <!channel> \u{1b}[2J`"), json!({"text": text}));
        assert_eq!(slack("edge", "task _a_ failed", ""), json!({"text": "edge: task _a_ failed", "mrkdwn": false}));
    }
}
