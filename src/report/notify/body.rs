//! The content of a notification.

use quorate_base::plain_text;
use quorate_cluster::text::{Keep, truncate};
use serde::Serialize;

use super::{Format, Kind};
use crate::error_summary;

/// The maximum length of a Slack message in bytes. Discord accepts this format, but rejects more characters than that.
const SLACK_MAX: usize = 2000;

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
            Format::Slack => serde_json::to_vec(&slack(cluster, text, error_summary.as_deref(), detail)),
        };
        body.unwrap_or_default()
    }
}

/// Builds a Slack message. Slack markup cannot be escaped, so backticks in the detail become apostrophes to keep the
/// code block intact, and markup is disabled if the other fields look like markup.
fn slack(cluster: &str, text: &str, cause: Option<&str>, detail: &str) -> serde_json::Value {
    let is_markup = |word: &str| word.contains(['*', '~', '`']) || word.starts_with('_');
    let is_plain = cluster.split_whitespace().chain(text.split_whitespace()).any(is_markup);
    let (bold, fence) = if is_plain { ("", "") } else { ("*", "```") };
    let escape_detail =
        |text: &str| escape(&plain_text::escape_multiline(&text.replace("\r\n", "\n"))).replace('`', "'");
    let mut detail = escape_detail(detail);
    let room = SLACK_MAX - "\n``````".len();
    let heading = escape(&plain_text::escape_line(&format!("{bold}{cluster}{bold}: {text}")));
    let mut message = cut(heading, room - detail.len().min(room * 3 / 4));
    let room = room - message.len();
    // Slack collapses long messages, and their end may be cut, so the cause goes first.
    if let Some(cause) = cause
        && (detail.contains('\n') || detail.len() > room)
    {
        detail = format!("{}\n\n{detail}", escape_detail(cause));
    }
    if !detail.is_empty() {
        message.extend(["\n", fence, &cut(detail, room), fence]);
    }
    if is_plain {
        serde_json::json!({"text": message.trim_end(), "mrkdwn": false})
    } else {
        serde_json::json!({"text": message})
    }
}

/// Shortens escaped text to `max` bytes, without splitting an entity such as `&amp;`.
fn cut(text: String, max: usize) -> String {
    if text.len() <= max {
        return text;
    }
    let start = truncate(&text, max.saturating_sub('…'.len_utf8()), Keep::Start);
    let open_entity = start.rsplit_once('&').filter(|(_, entity)| !entity.contains(';'));
    format!("{}…", open_entity.map_or(start, |(before, _)| before))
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

    fn slack_text(notification: &Notification) -> String {
        let body: Value = serde_json::from_slice(&notification.body(Format::Slack)).unwrap();
        body["text"].as_str().unwrap().to_owned()
    }

    #[test]
    fn a_long_slack_message_keeps_its_cause_and_closes_its_code_block() {
        for filler in ["connecting\n", "connecting ", "<", "é", "😀", "\u{1b}"] {
            for text in ["task web failed", "task _web_ failed", &"task & ".repeat(400)] {
                let detail = format!("{} 403 Forbidden", filler.repeat(2000));
                let message = slack_text(&Notification { text: text.to_owned(), detail, ..sample() });
                assert!(message.encode_utf16().count() <= 2000 && message.contains("403 Forbidden"), "{message}");
                assert!(message.trim_end_matches('`').ends_with('…'), "{message}");
                assert_eq!(message.matches("```").count(), if text.contains('_') { 0 } else { 2 }, "{message}");
                assert_eq!(message.matches('&').count(), message.matches(';').count(), "a cut entity: {message}");
            }
        }
        let message = slack_text(&Notification { text: "x".repeat(3000), detail: String::new(), ..sample() });
        assert!((1990..=2000).contains(&message.len()), "{message}");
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
        assert_eq!(slack("edge", "task a_b failed", None, "``` *ok* <!channel> \u{1b}[2J`"), json!({"text": text}));
        assert_eq!(
            slack("edge", "task _a_ failed", None, ""),
            json!({"text": "edge: task _a_ failed", "mrkdwn": false})
        );
    }
}
