//! The files that a reload reads beside the generated backends: `haproxy.cfg`, the operator's backends and the maps.
//!
//! An edit of the configuration may be half done, so only a request loads it. A map is written by the task, so any call does.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::findings::{self, Check, Findings};
use super::input::is_managed;
use super::journal::is_waiting;
use super::owner;
use super::search::Trust;
use super::text::{digest, to_json};
use super::words::statement;

/// Something for each file, by its path.
pub(crate) type ByPath = BTreeMap<String, String>;

/// The files as they are now.
#[derive(Debug, Default)]
pub(crate) struct OtherFiles {
    digests: Digests,
    /// The configuration files that this user can read.
    texts: ByPath,
    /// Whether `haproxy.cfg` was not found, so that any request may follow an edit.
    pub(crate) is_main_unknown: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Digests {
    configuration: ByPath,
    maps: ByPath,
}

/// What HAProxy did with earlier versions of the files. A call leaves it for the next one, beside the journal.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The files at the last accepted reload.
    accepted: Digests,
    /// The worker that this reload started. Another one may have read other files.
    worker: Option<u64>,
    rejected: Option<Rejection>,
    /// For each rejected draft, a digest of what else decided its rejection.
    contexts: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Rejection {
    digests: Digests,
    /// Another worker shows that HAProxy has loaded its files since.
    worker: u64,
    at: f64,
    reasons: ByPath,
}

impl OtherFiles {
    /// A call for one backend changes its servers without a reload, so they do not count as an edit.
    pub(crate) fn add_configuration(&mut self, path: String, text: String) {
        let is_edit = |line: &&str| {
            let (keyword, name) = statement(line);
            !(keyword == "server" && is_managed(&name) || line.trim_start().starts_with(owner::PREFIX))
        };
        let edited: String = text.split_inclusive('\n').filter(is_edit).collect();
        self.digests.configuration.insert(path.clone(), digest(&edited));
        self.texts.insert(path, text);
    }

    /// Adds a configuration file that this user cannot read. Its `version` changes with each edit.
    pub(crate) fn add_unreadable(&mut self, path: String, version: &str) {
        self.digests.configuration.insert(path, digest(version));
    }

    pub(crate) fn add_map(&mut self, path: String, text: &str) {
        self.digests.maps.insert(path, digest(text));
    }

    /// Returns the configuration files, apart from those that this user cannot read.
    pub(crate) fn readable_paths(&self) -> impl Iterator<Item = &String> {
        self.texts.keys()
    }

    /// Returns the names of the proxies in the configuration, with the path of each.
    pub(crate) fn proxies(&self) -> BTreeMap<String, &str> {
        let lines = self.texts.iter().flat_map(|(path, text)| text.lines().map(move |line| (statement(line), path)));
        let proxies = lines.filter(|((keyword, _), _)| matches!(&**keyword, "backend" | "frontend" | "listen"));
        proxies.map(|((_, name), path)| (name.into_owned(), path.as_str())).collect()
    }
}

impl Record {
    /// A damaged record is empty, which costs one reload.
    pub(crate) fn parse(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }

    pub(crate) fn configuration_paths(&self) -> impl Iterator<Item = &String> {
        self.accepted.configuration.keys()
    }

    /// Forgets what no longer describes the files or HAProxy. A stopped HAProxy has no worker.
    pub(crate) fn refresh(&mut self, files: &OtherFiles, worker: Option<u64>) {
        self.worker.take_if(|own| Some(*own) != worker);
        self.rejected.take_if(|rejection| rejection.digests != files.digests || Some(rejection.worker) != worker);
    }

    pub(crate) fn trust(&self, files: &OtherFiles, is_requested: bool, now: f64) -> Trust {
        match &self.rejected {
            Some(rejection) if !is_requested && is_waiting(rejection.at, now) => Trust::Rejected,
            None if files.digests == self.accepted => Trust::Accepted,
            _ => Trust::Untried,
        }
    }

    /// Whether the files need a reload even without a draft.
    pub(crate) fn needs_reload(&self, files: &OtherFiles, is_requested: bool) -> bool {
        let may_run_others = self.worker.is_none() || files.is_main_unknown;
        files.digests.maps != self.accepted.maps
            || is_requested && (files.digests != self.accepted || self.rejected.is_some() || may_run_others)
    }

    /// Returns a reason for each edited configuration file that has a fault of syntax.
    pub(crate) fn syntax_faults(&self, files: &OtherFiles, check: Check<'_>) -> ByPath {
        let is_edited = |path: &String| files.digests.configuration.get(path) != self.accepted.configuration.get(path);
        let reason = |(path, text): (&String, &String)| {
            let faults = findings::syntax_faults(text, check).filter(|faults| !faults.is_empty())?;
            Some((
                path.clone(),
                format!("HAProxy rejected the syntax of this file, and cannot restart: {}", findings::hints(faults)),
            ))
        };
        files.texts.iter().filter(|(path, _)| is_edited(path)).filter_map(reason).collect()
    }

    /// Returns the files to blame for a rejected reload without drafts: those that HAProxy's messages name and that
    /// changed, or else those with either property, or else the whole configuration.
    pub(crate) fn blame(&self, files: &OtherFiles, messages: &str) -> ByPath {
        let [now, before] = [&files.digests, &self.accepted].map(Digests::entries);
        let named: BTreeSet<_> = now.iter().map(|(path, _)| *path).filter(|path| messages.contains(*path)).collect();
        let changed: BTreeSet<_> = now.symmetric_difference(&before).map(|(path, _)| *path).collect();
        let unknown = files.is_main_unknown.then(|| "haproxy.cfg".to_owned());
        let suspects =
            [&named & &changed, named, changed, files.digests.configuration.keys().chain(&unknown).collect()];
        let paths = suspects.into_iter().find(|paths| !paths.is_empty()).unwrap_or_default();
        let subject = if paths.len() > 1 { "one of these files" } else { "this file" };
        let reason = |path: &&String| {
            let hints = findings::hints(findings::alerts(messages, path));
            let hints = if hints.is_empty() { ". See HAProxy's log".to_owned() } else { format!(": {hints}") };
            ((*path).clone(), format!("HAProxy rejected the reload with {subject}, and cannot restart{hints}"))
        };
        paths.iter().map(reason).collect()
    }

    pub(crate) fn accept(&mut self, files: &OtherFiles, worker: u64) {
        self.accepted = files.digests.clone();
        self.worker = Some(worker);
        self.rejected = None;
    }

    pub(crate) fn reject(&mut self, files: &OtherFiles, reasons: ByPath, worker: u64, now: f64) {
        self.rejected = Some(Rejection { digests: files.digests.clone(), worker, at: now, reasons });
    }

    /// Returns the reason for each rejected file.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (&String, &String)> {
        self.rejected.iter().flat_map(|rejection| &rejection.reasons)
    }

    /// Explains why a draft cannot be loaded while HAProxy rejects the other files.
    pub(crate) fn explain_blocked(&self, backend: &str) -> String {
        let file = self.reasons().next().map_or("its other files", |(path, _)| path);
        format!("{backend} cannot be loaded while HAProxy rejects {file}. See HAProxy's log")
    }

    /// Whether something has changed that may make HAProxy accept a rejected draft.
    pub(crate) fn has_new_context(&self, backend: &str, findings: &Findings, files: &OtherFiles) -> bool {
        self.contexts.get(backend) != Some(&self.context(findings, files))
    }

    /// Stores the contexts of these rejected drafts, and keeps those of the backends that are still rejected.
    pub(crate) fn set_contexts<'a>(
        &mut self,
        drafts: impl Iterator<Item = (&'a String, &'a Findings)>,
        files: &OtherFiles,
        is_rejected: impl Fn(&str) -> bool,
    ) {
        let contexts: Vec<_> = drafts.map(|(backend, found)| (backend.clone(), self.context(found, files))).collect();
        self.contexts.extend(contexts);
        self.contexts.retain(|backend, _| is_rejected(backend));
    }

    /// A map counts only while it may be the cause, because it changes with the catalog.
    fn context(&self, findings: &Findings, files: &OtherFiles) -> String {
        let maps = self.rejected.as_ref().map(|rejection| &rejection.digests.maps);
        digest(&to_json(&(findings, &files.digests.configuration, maps)))
    }
}

impl Digests {
    fn entries(&self) -> BTreeSet<(&String, &String)> {
        self.configuration.iter().chain(&self.maps).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(configuration: &str, map: &str) -> OtherFiles {
        let mut files = OtherFiles::default();
        files.add_configuration("/haproxy.cfg".to_owned(), configuration.to_owned());
        files.add_map("/hosts.map".to_owned(), map);
        files
    }

    fn accepted() -> Record {
        let mut record = Record::default();
        record.accept(&files("old\n", "old"), 70);
        Record::parse(&to_json(&record))
    }

    #[test]
    fn a_map_is_loaded_by_any_call_and_the_configuration_only_on_request() {
        for (configuration, map, reloads) in [
            ("old\n", "old", [false, false]),
            ("old\n  server ::1:1 ::1:1 id 7\n", "old", [false, false]),
            ("new\n", "old", [false, true]),
            ("old\n", "new", [true, true]),
        ] {
            let files = files(configuration, map);
            assert_eq!([false, true].map(|is_requested| accepted().needs_reload(&files, is_requested)), reloads);
        }
    }

    #[test]
    fn without_the_main_file_each_request_reloads_and_a_rejection_is_reported() {
        let files = OtherFiles { is_main_unknown: true, ..OtherFiles::default() };
        let mut record = Record::default();
        record.accept(&files, 70);
        assert_eq!([false, true].map(|is_requested| record.needs_reload(&files, is_requested)), [false, true]);
        assert_eq!(record.blame(&files, "").into_keys().collect::<Vec<_>>(), ["haproxy.cfg"]);
    }

    #[test]
    fn a_request_reloads_after_a_reload_by_someone_else() {
        let files = files("old\n", "old");
        let mut record = accepted();
        record.refresh(&files, Some(71));
        assert_eq!([false, true].map(|is_requested| record.needs_reload(&files, is_requested)), [false, true]);
    }

    #[test]
    fn a_rejection_lasts_until_a_request_an_hour_an_edit_or_another_worker() {
        let broken = files("old\n", "bad");
        let mut record = accepted();
        record.reject(&broken, record.blame(&broken, ""), 70, 100.0);
        for (files, worker, is_requested, now, trust, reports) in [
            (&broken, 70, false, 3699.0, Trust::Rejected, 1),
            (&broken, 70, true, 101.0, Trust::Untried, 1),
            (&broken, 70, false, 3700.0, Trust::Untried, 1),
            (&broken, 71, false, 101.0, Trust::Untried, 0),
            (&files("old\n", "old"), 70, false, 101.0, Trust::Accepted, 0),
        ] {
            let mut record = record.clone();
            record.refresh(files, Some(worker));
            assert_eq!((record.trust(files, is_requested, now), record.reasons().count()), (trust, reports));
        }
    }

    #[test]
    fn the_named_files_are_blamed_or_else_the_changed_ones() {
        let alert = "[ALERT]    (7) : config : parsing [/haproxy.cfg:9] : unknown keyword 'balanse'\n";
        let named = accepted().blame(&files("new\n", "new"), alert);
        let reason =
            "HAProxy rejected the reload with this file, and cannot restart: line 9: unknown keyword 'balanse'";
        assert_eq!(named, [("/haproxy.cfg".to_owned(), reason.to_owned())].into());
        let both = "[ALERT]    (7) : config : Parsing [/haproxy.cfg:9]: at line 1 of file '/hosts.map'\n";
        for (map, messages, blamed) in
            [("new", "", "/hosts.map"), ("new", both, "/hosts.map"), ("old", "", "/haproxy.cfg")]
        {
            assert_eq!(accepted().blame(&files("old\n", map), messages).into_keys().collect::<Vec<_>>(), [blamed]);
        }
    }

    #[test]
    fn the_context_of_a_draft_has_its_findings_and_the_configuration_but_only_a_rejected_map() {
        let mut record = accepted();
        let backend = "svc.web".to_owned();
        record.set_contexts([(&backend, &Findings::Clean)].into_iter(), &files("old\n", "old"), |_| true);
        assert!(!record.has_new_context(&backend, &Findings::Clean, &files("old\n", "new")));
        assert!(record.has_new_context(&backend, &Findings::Clean, &files("new\n", "old")));
        assert!(record.has_new_context(&backend, &Findings::Unchecked, &files("old\n", "old")));

        record.reject(&files("old\n", "bad"), ByPath::new(), 70, 100.0);
        record.set_contexts([(&backend, &Findings::Clean)].into_iter(), &files("old\n", "bad"), |_| true);
        record.refresh(&files("old\n", "new"), Some(70));
        assert!(record.has_new_context(&backend, &Findings::Clean, &files("old\n", "new")));
    }

    #[test]
    fn a_rule_that_names_a_backend_does_not_define_it() {
        let files = files("frontend db\n  default_backend svc.db\nlisten 'svc.own'\n# backend svc.old\n", "");
        assert_eq!(files.proxies().into_keys().collect::<Vec<_>>(), ["db", "svc.own"]);
    }
}
