//! What a call of `@all` leaves for the next one: how to undo an interrupted reload, and which texts HAProxy rejected.
//!
//! Times are Unix seconds.

use std::collections::{BTreeMap, BTreeSet};

use super::service::Draft;
use super::text::to_json;

/// The time until a rejected text is tried again. Each attempt counts toward `mworker-max-reloads`.
const RETRY_SECONDS: f64 = 3600.0;
/// The time after which a rejection is forgotten, so that the journal does not grow.
const KEEP_SECONDS: f64 = 24.0 * 3600.0;

/// The stored form. Every release reads it, so a new fact needs another file.
type Stored = (BTreeMap<String, String>, BTreeSet<String>, BTreeMap<String, (String, String, f64, f64)>);

/// Each key is the name of a backend.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The previous text of each file that HAProxy has not accepted yet. It is empty for a new file.
    pub(crate) staged: BTreeMap<String, String>,
    /// The backends that HAProxy may run with another text than their file's, or without a file.
    pub(crate) stale: BTreeSet<String>,
    rejected: BTreeMap<String, Rejection>,
}

/// A backend's text that was not loaded.
#[derive(Debug)]
struct Rejection {
    digest: String,
    reason: String,
    at: f64,
    /// When the text last had a reload to itself, or 0.
    alone_at: f64,
}

impl Journal {
    /// A damaged journal is empty.
    pub(crate) fn parse(text: &str) -> Self {
        let (staged, mut stale, rejected): Stored = serde_json::from_str(text).unwrap_or_default();
        stale.extend(staged.keys().cloned());
        let rejection = |(digest, reason, at, alone_at)| Rejection { digest, reason, at, alone_at };
        Self { staged, stale, rejected: rejected.into_iter().map(|(name, fields)| (name, rejection(fields))).collect() }
    }

    pub(crate) fn text(&self, now: f64) -> String {
        let recent = self.rejected.iter().filter(|(_, last)| last.at > now - KEEP_SECONDS);
        let rejected = recent.map(|(name, last)| (name, (&last.digest, &last.reason, last.at, last.alone_at)));
        to_json(&(&self.staged, &self.stale, rejected.collect::<BTreeMap<_, _>>()))
    }

    /// Returns why the latest draft of a backend was not loaded.
    pub(crate) fn reason(&self, backend: &str) -> Option<&str> {
        self.rejected.get(backend).map(|last| last.reason.as_str())
    }

    /// Whether this text is new, or its rejection is old.
    pub(crate) fn is_due(&self, draft: &Draft<'_>, now: f64) -> bool {
        self.rejection_of(draft).is_none_or(|last| !is_waiting(last.at, now))
    }

    /// Returns when this text last had a reload to itself, or 0.
    pub(crate) fn alone_at(&self, draft: &Draft<'_>) -> f64 {
        self.rejection_of(draft).map_or(0.0, |last| last.alone_at)
    }

    pub(crate) fn accept(&mut self, backend: &str) {
        self.staged.remove(backend);
        self.rejected.remove(backend);
    }

    pub(crate) fn reject(&mut self, draft: &Draft<'_>, reason: String, now: f64) {
        let rejection = Rejection { digest: draft.digest(), reason, at: now, alone_at: now };
        self.rejected.insert(draft.backend.name.clone(), rejection);
    }

    /// Records that the call stopped before this text had a reload to itself.
    pub(crate) fn postpone(&mut self, draft: &Draft<'_>, now: f64) {
        let name = &draft.backend.name;
        let source = draft.template.path.display();
        let untried =
            || format!("HAProxy rejected too many reloads to try {name} with {source} alone. See HAProxy's log");
        let reason = self.rejection_of(draft).map_or_else(untried, |last| last.reason.clone());
        let rejection = Rejection { digest: draft.digest(), reason, at: now, alone_at: self.alone_at(draft) };
        self.rejected.insert(name.clone(), rejection);
    }

    fn rejection_of(&self, draft: &Draft<'_>) -> Option<&Rejection> {
        self.rejected.get(&draft.backend.name).filter(|last| last.digest == draft.digest())
    }
}

/// Whether it is too early to repeat what HAProxy rejected at this time. A clock that was set back ends the wait.
pub(crate) fn is_waiting(rejected_at: f64, now: f64) -> bool {
    (0.0..RETRY_SECONDS).contains(&(now - rejected_at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::service::tests::{drafts, templates};

    #[test]
    fn the_journal_of_release_0_9_0_is_read_and_written() {
        let text = r#"[{"svc.a": "caf\u00e9\n"}, ["svc.a", "svc.b"], {"svc.c": ["12ab", "no", 1800000000.5, 0.0]}]"#;
        let journal = Journal::parse(&text.replace("\"svc.a\", ", "").replace("0.0]", "0]"));
        assert_eq!(journal.text(1_800_000_001.0), text);
        assert!(journal.text(1_800_100_000.0).ends_with(", {}]"));
    }

    #[test]
    fn a_rejected_text_is_due_after_an_hour_or_an_edit() {
        let [old, new] = ["old", "new"].map(|text| templates(&[("default", Some(text))]));
        let [old, new] = [&old, &new].map(|templates| drafts(&["web".to_owned()], templates).remove(0));
        let mut journal = Journal::default();
        journal.reject(&old, "no".to_owned(), 100.0);
        assert_eq!([99.0, 100.0, 3699.0, 3700.0].map(|now| journal.is_due(&old, now)), [true, false, false, true]);
        assert!(journal.is_due(&new, 100.0));
        journal.postpone(&old, 3700.0);
        assert!(!journal.is_due(&old, 3701.0) && journal.reason("svc.web") == Some("no"));
    }

    #[test]
    fn a_damaged_journal_is_empty() {
        for text in ["", "[]", "null", "[1, 2, 3]", r#"[{}, [], {"svc.web": [1]}]"#] {
            assert_eq!(Journal::parse(text).text(0.0), "[{}, [], {}]");
        }
    }
}
