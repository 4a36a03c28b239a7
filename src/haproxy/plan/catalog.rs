//! The services of a call of `@all`, and which of them need a reload.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::{Findings, hints};
use super::input::{Input, Instance, Pool};
use super::journal::Journal;
use super::other_files::{OtherFiles, Record};
use super::service::{Draft, Problem, Service};
use super::text::{quoted, summarize};
use crate::options::ALL;

/// A draft that needs a reload.
#[derive(Debug)]
pub(crate) struct Pending<'a> {
    /// The index of the draft's service.
    pub(crate) service: usize,
    pub(crate) draft: Draft<'a>,
    /// The name to report if HAProxy rejects the draft: that of the template, if the service works without the draft.
    pub(crate) subject: String,
}

/// What the running HAProxy has, after the pools were updated.
#[derive(Debug, Default)]
pub(crate) struct Running {
    pub(crate) worker: u64,
    pub(crate) backends: BTreeSet<String>,
    /// The errors of each service, by its position.
    pub(crate) errors: BTreeMap<usize, Vec<String>>,
}

/// Groups the instances by service, and adds the services that only have one of these files. Each name is spelled as the
/// instances do.
pub(crate) fn group<'a>(input: &'a Input, files: &'a [String]) -> Result<Vec<(&'a str, Vec<&'a Instance>)>, String> {
    let mut services = BTreeMap::<String, (&str, Vec<&Instance>)>::new();
    for instance in &input.instances {
        let Some(name) = instance.service.as_deref() else {
            let key = quoted(&instance.key);
            return Err(format!("instance {key} has no \"name\", which {ALL} needs. Send the name of its service"));
        };
        // Unicode has other letters whose lower case is ASCII.
        let key = if name.is_ascii() { name.to_ascii_lowercase() } else { name.to_owned() };
        let (spelling, instances) = services.entry(key).or_insert((name, Vec::new()));
        *spelling = name.min(spelling);
        instances.push(instance);
    }
    for name in files.iter().filter_map(|file| file.strip_circumfix("svc.", ".cfg")) {
        if name == name.to_ascii_lowercase() {
            services.entry(name.to_owned()).or_insert((name, Vec::new()));
        }
    }
    for (_, instances) in services.values_mut() {
        instances.sort_unstable_by_key(|instance| &instance.key);
    }
    Ok(services.into_values().collect())
}

/// Takes the drafts that need a reload from their services. `stale` has the backends that an interrupted reload may have
/// left in HAProxy.
pub(crate) fn take_pending<'a>(
    services: &mut [Service<'a>],
    running: &Running,
    stale: &BTreeSet<String>,
    problems: &mut Vec<Problem>,
) -> Vec<Pending<'a>> {
    let mut pending = Vec::new();
    for (index, service) in services.iter_mut().enumerate() {
        let Some(draft) = service.draft.take() else { continue };
        let is_running = running.backends.contains(&service.backend_name);
        if service.current.is_none() && is_running && !stale.contains(&service.backend_name) {
            problems.push(service.problem(format!(
                "HAProxy has a backend {} without a generated file. Rename either, or reload HAProxy if you have \
                 deleted that backend",
                service.backend_name
            )));
            continue;
        }
        let mut works = is_running && draft.template.name == service.header.template;
        if let Some(current) = &mut service.current
            && current.backend.previous.is_empty()
            && running.errors.get(&index).is_some_and(|errors| !errors.is_empty())
        {
            // HAProxy checks `default-server` only with a server, so it might not start with this pool in the file.
            current.set_pool(Pool::new());
            works = false;
        }
        if !works || !service.has_text_of(&draft.backend) {
            let subject = if works { draft.template.path.display().to_string() } else { service.name.clone() };
            pending.push(Pending { service: index, draft, subject });
        }
    }
    pending
}

/// Takes the drafts whose text differs from their file, for a stopped HAProxy. Also returns the reason for each new backend
/// that has no draft.
pub(crate) fn take_changed<'a>(
    services: &mut [Service<'a>],
    problems: &[Problem],
) -> (Vec<Draft<'a>>, BTreeMap<String, String>) {
    let reasons: BTreeMap<_, _> = problems.iter().map(|problem| (&problem.subject, &problem.reason)).collect();
    let mut drafts = Vec::new();
    let mut skipped = BTreeMap::new();
    for service in services {
        match service.draft.take() {
            Some(draft) => drafts.extend((!service.has_text_of(&draft.backend)).then_some(draft)),
            None if service.current.is_some() => {}
            None => skipped
                .extend(reasons.get(&service.name).map(|reason| (service.backend_name.clone(), (*reason).clone()))),
        }
    }
    (drafts, skipped)
}

/// Returns the sentences about the backends that a stopped HAProxy did not get, each with its reason.
pub(crate) fn describe_skipped(skipped: &BTreeMap<String, String>) -> String {
    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for (backend, reason) in skipped {
        by_reason.entry(reason).or_default().push(backend);
    }
    by_reason
        .into_iter()
        .fold(String::new(), |text, (reason, names)| format!("{text}. Skipped {}: {reason}", names.join(", ")))
}

/// Whether a draft is tried without an operator's request.
pub(crate) fn is_due(
    draft: &Draft<'_>,
    findings: &Findings,
    journal: &Journal,
    record: &Record,
    files: &OtherFiles,
    now: f64,
) -> bool {
    journal.is_due(draft, now) || record.has_new_context(&draft.backend.name, findings, files)
}

/// Returns why a stopped HAProxy does not get a draft. `owner` is the other file that has a proxy with its name, and
/// `rejection` is the reason of a reload that still counts.
pub(crate) fn reason_to_skip(findings: &Findings, owner: Option<&str>, rejection: Option<&str>) -> Option<String> {
    match (owner, findings) {
        (Some(path), _) => Some(format!("{path} has that name")),
        (_, Findings::Faults(_, faults)) => Some(format!("`haproxy -c` finds: {}", hints(faults))),
        (_, Findings::Unchecked) => Some("`haproxy -c` could not check it".to_owned()),
        (_, Findings::Clean) => rejection.map(str::to_owned),
    }
}

/// Returns one reason for each subject.
pub(crate) fn reasons(problems: Vec<Problem>) -> BTreeMap<String, String> {
    let mut by_subject = BTreeMap::<String, Vec<String>>::new();
    for Problem { subject, reason } in problems {
        by_subject.entry(subject).or_default().push(reason);
    }
    by_subject.into_iter().filter_map(|(subject, reasons)| Some((subject, summarize(&reasons, "errors")?))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::findings::Scope;
    use crate::plan::input::tests::input_of;

    #[test]
    fn a_stopped_haproxy_gets_only_a_clean_draft_with_a_free_name() {
        let faulty = Findings::Faults(Scope::Backend, vec!["line 2: no such file".to_owned()]);
        for (findings, owner, rejection, reason) in [
            (&Findings::Clean, None, None, None),
            (&Findings::Clean, Some("haproxy.cfg"), None, Some("haproxy.cfg has that name")),
            (&Findings::Clean, None, Some("rejected"), Some("rejected")),
            (&Findings::Unchecked, None, None, Some("`haproxy -c` could not check it")),
            (&faulty, None, None, Some("`haproxy -c` finds: line 2: no such file")),
        ] {
            assert_eq!(reason_to_skip(findings, owner, rejection).as_deref(), reason);
        }
    }

    #[test]
    fn services_are_grouped_without_case_and_files_add_those_that_are_gone() {
        let input = input_of(["web", "WEB", "\u{212a}ey", "key"].map(|name| json!({"name": name})));
        let files = ["svc.web.cfg", "svc.old.cfg", "svc.Upper.cfg", "own.cfg", "svc.cfg"].map(str::to_owned);
        let groups: Vec<_> = group(&input, &files).unwrap().into_iter().map(|(name, all)| (name, all.len())).collect();
        assert_eq!(groups, [("key", 1), ("old", 0), ("WEB", 2), ("\u{212a}ey", 1)]);
    }
}
