//! Delegated runs: `executors` of the cluster, `labels` and `capacity` of an agent, `run_on` of a task.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::definition::spec::{Executor, Executors, RunOn};
use quorate_proto::MemberId;

use super::parse_choice;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::task::{RawRunOn, RawTask};
use crate::read::Spanned;

const CAPACITY_DEFAULT: u16 = 8;
/// The maximum number of concurrent runs that an agent's guardian accepts.
const CAPACITY_MAX: u16 = 64;
/// The maximum number of labels per agent. Every load report to the leader includes them.
const LABELS_MAX: usize = 32;
/// Longest name or value of a label, in bytes.
const LABEL_MAX: usize = 63;

/// Resolves `executors`. `mode` is the leadership mode, or `None` for a single agent.
pub(super) fn executors(raw: &RawRoot, mode: Option<LeadershipMode>, problems: &mut Diagnostics) -> Executors {
    let cluster = raw.high_availability.as_ref().and_then(|block| block.value.cluster.as_ref());
    let configured = cluster.and_then(|cluster| cluster.value.executors.as_ref());
    let choices = [("leader", Executors::Leader), ("members", Executors::Members)];
    let selected = parse_choice(configured, "executors", &choices, Executors::Leader, problems);
    if let (Executors::Members, Some(LeadershipMode::Alive), Some(configured)) = (selected, mode, configured) {
        problems.add(
            Diagnostic::error("`executors = \"members\"` needs `leadership = \"quorum\"`")
                .at(&configured.span, "no quorum would record which member executes which run")
                .help(
                    "with leadership = \"alive\", two leaders could delegate one task to two members at \
                     once; remove `executors`, or remove `leadership` from `gossip`",
                ),
        );
    }
    selected
}

/// Returns the default for `capacity`: `max_parallel` if it is set, capped at the guardian's maximum.
pub(crate) fn default_capacity(max_parallel: Option<u16>) -> u16 {
    max_parallel.map_or(CAPACITY_DEFAULT, |max| max.min(CAPACITY_MAX))
}

/// Resolves this agent's executor settings.
pub(super) fn executor(raw: &RawRoot, max_parallel: Option<u16>, problems: &mut Diagnostics) -> Executor {
    let capacity = raw.capacity.as_ref().map_or(default_capacity(max_parallel), |it| it.value);
    if let Some(configured) = raw.capacity.as_ref().filter(|configured| !(1..=CAPACITY_MAX).contains(&configured.value))
    {
        let (label, help) = if configured.value == 0 {
            (
                "this agent would never execute a run",
                "to temporarily stop assigning runs to an agent, use `quorate drain`",
            )
        } else {
            ("more than an agent's guardian supports", "use more agents")
        };
        let message = format!("`capacity` must be a number from 1 to {CAPACITY_MAX}");
        problems.add(Diagnostic::error(message).at(&configured.span, label).help(help));
    }
    let labels = raw.labels.as_ref().map_or_default(|it| labels(&it.value, problems));
    if let Some(configured) = raw.labels.as_ref().filter(|configured| configured.value.len() > LABELS_MAX) {
        let message = format!("an agent can have at most {LABELS_MAX} `labels`");
        problems.add(Diagnostic::error(message).at(&configured.key, format!("{} labels", configured.value.len())));
    }
    Executor { labels, capacity: usize::from(capacity) }
}

/// Resolves a task's `run_on` block, which selects the members that may run it.
pub(super) fn run_on(raw: Option<&Spanned<RawRunOn>>, problems: &mut Diagnostics) -> RunOn {
    let Some(raw) = raw else { return RunOn::default() };
    let RawRunOn { labels: required_labels, ids, spread, .. } = &raw.value;
    if let Some(empty) = required_labels.as_ref().filter(|required_labels| required_labels.value.is_empty()) {
        let diagnostic = Diagnostic::error("`labels` in `run_on` is empty").at(&empty.key, "no labels");
        problems.add(diagnostic.help("omit it, or list labels that the member must have: { site = \"fra\" }"));
    }
    if let Some(empty) = ids.as_ref().filter(|ids| ids.value.is_empty()) {
        let diagnostic = Diagnostic::error("`ids` in `run_on` is empty").at(&empty.key, "no member could run it");
        problems.add(diagnostic.help("omit it to allow all members, or list their IDs: [\"cts-01\", \"cts-02\"]"));
    }
    let mut member_ids = BTreeSet::new();
    for id in ids.iter().flat_map(|ids| &ids.value) {
        match MemberId::new(id.value.as_str()) {
            Ok(_) => drop(member_ids.insert(id.value.clone())),
            Err(error) => {
                let message = format!("{:?} in `run_on.ids` is not a valid ID: {error}", id.value);
                problems
                    .add(Diagnostic::error(message).at(&id.span, "expected 1 to 63 characters from A-Z a-z 0-9 . _ -"));
            }
        }
    }
    let spread = spread.as_ref().is_some_and(|it| it.value);
    let run_on = RunOn {
        labels: required_labels.as_ref().map_or_default(|it| labels(&it.value, problems)),
        ids: member_ids,
        spread,
    };
    let has_settings =
        required_labels.is_some() || ids.is_some() || raw.value.spread.is_some() || !raw.value.invalid_keys.is_empty();
    if !has_settings {
        let warning = Diagnostic::warning("`run_on` is empty").at(&raw.key, "all members may run the task");
        problems.add(warning.help("set `labels`, `ids` or spread = true"));
    }
    run_on
}

const DELEGATION_HELP: &str = "to delegate runs to the members, set executors = \"members\" in `high_availability { cluster { .. } }` of all agents";

/// Warns about `run_on` in a task of a cluster that does not delegate runs.
pub(crate) fn warn_unused_run_on(task: &RawTask, problems: &mut Diagnostics) {
    if let Some(run_on) = &task.run_on {
        let warning = Diagnostic::agent_warning("`run_on` has no effect: the leader executes all runs");
        problems.add(warning.at(&run_on.key, "not used").help(DELEGATION_HELP));
    }
}

/// Warns about keys that have no effect without delegation.
pub(super) fn warn_unused_keys(raw: &RawRoot, executors: Executors, problems: &mut Diagnostics) {
    if executors == Executors::Members {
        return;
    }
    for task in raw.task.iter().flat_map(|tasks| &tasks.value.0) {
        warn_unused_run_on(&task.value, problems);
    }
    let agent_keys =
        [("labels", raw.labels.as_ref().map(|it| &it.key)), ("capacity", raw.capacity.as_ref().map(|it| &it.key))];
    for (name, key) in agent_keys {
        if let Some(key) = key {
            let message = format!("`{name}` has no effect: the leader executes all runs");
            problems.add(Diagnostic::note(message).at(key, "not used").help(DELEGATION_HELP));
        }
    }
}

fn labels(raw: &BTreeMap<String, Spanned<String>>, problems: &mut Diagnostics) -> BTreeMap<String, String> {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/' | ':' | '@' | '+');
    let is_valid = |text: &str| (1..=LABEL_MAX).contains(&text.len()) && text.chars().all(is_allowed_char);
    let expected = format!("expected 1 to {LABEL_MAX} characters from A-Z a-z 0-9 . _ - / : @ +");
    for (name, value) in raw {
        if !is_valid(name) {
            let diagnostic =
                Diagnostic::error(format!("{name:?} is not a valid label name")).at(&value.key, expected.clone());
            problems.add(diagnostic.help("for example labels = { site = \"fra\" }"));
        }
        if !is_valid(&value.value) {
            let message = format!("the label {name:?} cannot have the value {:?}", value.value);
            let diagnostic = Diagnostic::error(message).at(&value.span, expected.clone());
            problems.add(diagnostic.help("for example labels = { site = \"fra\" }"));
        }
    }
    raw.iter().map(|(name, value)| (name.clone(), value.value.clone())).collect_map()
}
