//! A task's `policy` and guards: retries, backoff after failures, and limits on suspicious input changes.

use std::time::Duration;

use quorate_core::definition::Query;
use quorate_core::definition::duration::show;
use quorate_core::definition::spec::{Guards, Park, Retry, RetryLater, TaskSpec};
use quorate_core::task::{Backoff, RetryPolicy};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::{RawPolicy, RawTask};
use crate::read::Spanned;

/// Maximum number of retries. More would hide a broken task for hours.
const RETRIES_MAX: u32 = 100;
/// The default `park_base` and `park_cap`.
const DEFAULT_PARK_BACKOFF: (Duration, Duration) = (Duration::from_mins(1), Duration::from_hours(1));

/// Resolves `policy`. By default, a task retries as in CTS and is never suspended (parked) after repeated failures.
pub(super) fn policy(raw: Option<&Spanned<RawPolicy>>, problems: &mut Diagnostics) -> (Retry, Option<Park>) {
    let default = Retry::default();
    let Some(raw) = raw.map(|raw| &raw.value) else { return (default, None) };
    let retries = raw.retries.as_ref().map_or(default.retries, |it| it.value);
    if let Some(configured) = raw.retries.as_ref().filter(|configured| configured.value > RETRIES_MAX) {
        let diagnostic = Diagnostic::error(format!("`retries` must be at most {RETRIES_MAX}"));
        problems.add(
            diagnostic
                .at(&configured.span, "too many")
                .help("use park_after for a task that may keep failing for a long time"),
        );
    }
    let (base, cap) =
        backoff_range(("base", raw.base.as_ref()), ("cap", raw.cap.as_ref()), (default.base, default.cap), problems);
    let (park_base, park_cap) = backoff_range(
        ("park_base", raw.park_base.as_ref()),
        ("park_cap", raw.park_cap.as_ref()),
        DEFAULT_PARK_BACKOFF,
        problems,
    );
    let park = match &raw.park_after {
        Some(park_after) if park_after.value == 0 => {
            let diagnostic =
                Diagnostic::error("`park_after` must be 1 or more").at(&park_after.span, "would never run");
            problems.add(diagnostic.help("omit it to never park the task"));
            None
        }
        Some(park_after) => Some(Park { after: park_after.value, base: park_base, cap: park_cap }),
        None => {
            if let Some(unused_setting) = raw.park_base.as_ref().or(raw.park_cap.as_ref()) {
                let diagnostic = Diagnostic::error("`park_base` and `park_cap` need `park_after`");
                problems.add(diagnostic.at(&unused_setting.key, "never used").help("for example park_after = 3"));
            }
            None
        }
    };
    (Retry { retries, base, cap }, park)
}

/// Resolves `retry_later` and its backoff.
pub(super) fn retry_later(raw: Option<&Spanned<RawPolicy>>, problems: &mut Diagnostics) -> RetryLater {
    let default = RetryLater::default();
    let Some(raw) = raw.map(|raw| &raw.value) else { return default };
    let (raw_base, raw_cap) = (raw.retry_later_base.as_ref(), raw.retry_later_cap.as_ref());
    let (base, cap) = backoff_range(
        ("retry_later_base", raw_base),
        ("retry_later_cap", raw_cap),
        (default.base, default.cap),
        problems,
    );
    RetryLater { enabled: raw.retry_later.as_ref().map(|it| it.value), base, cap }
}

/// Warns about a backoff that has no effect, and about a cap that also replaces the default policy's first delay.
pub(super) fn check_backoff(task: &RawTask, spec: &TaskSpec, problems: &mut Diagnostics) {
    let Some(Spanned { value: raw, .. }) = &task.policy else { return };
    let Some(setting) = raw.retry_later_base.as_ref().or(raw.retry_later_cap.as_ref()) else { return };
    let warning = |message: &str, label: &str| Diagnostic::warning(message).at(&setting.key, label);
    let RetryLater { enabled, base, cap } = spec.run.retry_later;
    problems.add(match RetryPolicy::of(spec).backoff() {
        Backoff::Default => {
            let message =
                "a backoff of 1m to 1h needs `retry_later = true`; without it, this task's backoff is 10s to 5m";
            warning(message, "has no effect").help("set retry_later = true")
        }
        Backoff::None => warning("this task does not run again automatically after a failure", "never used")
            .help("set retry_later = true"),
        Backoff::Stored if raw.retry_later_base.is_none() && enabled.is_none() && spec.park.is_none() => {
            let (base, cap) = (show(base), show(cap));
            let message =
                format!("`retry_later_cap` alone makes this task's backoff {base} to {cap}, instead of 10s to 5m");
            warning(&message, "also changes the first delay").help("remove it, or also set `retry_later_base`")
        }
        Backoff::Stored => return,
    });
}

/// Returns the initial and maximum backoff. If only one is set, the other's default is adjusted to fit.
fn backoff_range(
    (base_name, base): (&str, Option<&Spanned<Duration>>),
    (cap_name, cap): (&str, Option<&Spanned<Duration>>),
    default: (Duration, Duration),
    problems: &mut Diagnostics,
) -> (Duration, Duration) {
    let initial = base.map_or_else(|| cap.map_or(default.0, |cap| default.0.min(cap.value)), |base| base.value);
    let max = cap.map_or(default.1.max(initial), |cap| cap.value);
    if let Some(setting) = base.filter(|base| base.value.is_zero()) {
        let message = format!("`{base_name}` must be more than zero");
        problems.add(Diagnostic::error(message).at(&setting.span, "a failing task would be retried without backoff"));
    }
    if let Some(cap) = cap.filter(|cap| cap.value < initial) {
        let message = format!("`{cap_name}` ({}) is below `{base_name}` ({})", show(cap.value), show(initial));
        problems.add(Diagnostic::error(message).at(&cap.span, format!("at least {}", show(initial))));
    }
    (initial, max)
}

/// Resolves a task's limits on instance loss: `min_instances` and `max_change_percent`.
pub(super) fn guards(task: &RawTask, queries: &[Query], problems: &mut Diagnostics) -> Guards {
    let percent = task.max_change_percent.as_ref();
    if let Some(configured) = percent.filter(|configured| !(1..=100).contains(&configured.value)) {
        let diagnostic = Diagnostic::error("`max_change_percent` must be a number from 1 to 100");
        problems.add(diagnostic.at(&configured.span, "a percentage of the last applied instances"));
    }
    let has_services = queries.iter().any(Query::lists_instances);
    let keys = [
        // Zero also turns off the guard for keys and catalog services.
        ("min_instances", task.min_instances.as_ref().filter(|it| it.value > 0).map(|it| &it.key)),
        ("max_change_percent", percent.map(|it| &it.key)),
    ];
    for (name, key) in keys.into_iter().filter_map(|(name, key)| key.map(|key| (name, key))).filter(|_| !has_services) {
        let message = format!("`{name}` has no effect on a task without services");
        problems.add(Diagnostic::warning(message).at(key, "counts service instances"));
    }
    Guards {
        min_instances: task.min_instances.as_ref().map(|it| it.value),
        max_change_percent: percent.map(|it| it.value),
    }
}

/// Warns if `max_change_percent` is the only guard of a task that runs for each change. The guard compares with the last
/// run, and failing health checks remove one instance at a time.
pub(crate) fn warn_unbuffered_guard(task: &RawTask, spec: &TaskSpec, problems: &mut Diagnostics) {
    let is_buffered = spec.buffer.is_some_and(|buffer| !buffer.min.is_zero());
    if let Some(percent) = &task.max_change_percent
        && spec.guards.min_instances.unwrap_or(0) == 0
        && !is_buffered
        && spec.condition.queries().iter().any(Query::lists_instances)
    {
        let message = format!(
            "without a buffer period, `max_change_percent` does not stop task {} from removing instances one at a time",
            spec.name
        );
        let warning = Diagnostic::agent_warning(message).at(&percent.key, "compares only with the previous run");
        problems.add(
            warning.help("set `min_instances`, because a broken health check fails on one instance after another"),
        );
    }
}

/// Validates a task-level or top-level `warn_behind`.
pub(super) fn warn_behind(raw: Option<&Spanned<Duration>>, problems: &mut Diagnostics) -> Option<Duration> {
    let raw = raw?;
    if raw.value.is_zero() {
        let diagnostic = Diagnostic::error("`warn_behind` must be more than zero")
            .at(&raw.span, "every change would cause a notification");
        problems
            .add(diagnostic.help("to disable these notifications, omit \"behind\" from `on` in the `notify` block"));
    }
    Some(raw.value)
}
