//! `buffer_period`, with the rules of CTS.

use std::time::Duration;

use quorate_core::definition::spec::{Buffer, Condition, GlobalDefault};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawBuffer;
use crate::read::Spanned;

/// Resolves the top-level `buffer_period`. If only `min` is set, `max` is four times `min`, as CTS documents. (CTS
/// itself keeps 20 s because of a merge bug.)
pub(super) fn global(raw: Option<&Spanned<RawBuffer>>, problems: &mut Diagnostics) -> Option<Buffer> {
    let Some(raw) = raw else { return Some(Buffer::DEFAULT) };
    let bounds = &raw.value;
    let is_enabled = bounds.enabled.as_ref().is_none_or(|it| it.value);
    is_enabled.then(|| {
        let min = bounds.min.as_ref().map_or(Buffer::DEFAULT.min, |it| it.value);
        let max = bounds.min.as_ref().map_or(Buffer::DEFAULT.max, |min| min.value.saturating_mul(4));
        clamp_max(bounds, min, bounds.max.as_ref().map_or(max, |it| it.value), problems)
    })
}

/// Resolves a task's `buffer_period`. A task with no buffer settings uses the global one. Otherwise, `min` defaults to
/// the global `min` (or CTS's, if the global buffer is disabled), and `max` to four times `min`.
pub(super) fn task(
    raw: Option<&Spanned<RawBuffer>>,
    global: Option<Buffer>,
    condition: &Condition,
    problems: &mut Diagnostics,
) -> Option<Buffer> {
    let is_disabled = raw.is_some_and(|raw| raw.value.enabled.as_ref().is_some_and(|it| !it.value));
    if let Condition::Schedule { .. } = condition {
        if let Some(raw) = raw.filter(|_| !is_disabled) {
            let warning = Diagnostic::warning("`buffer_period` has no effect on a task with a schedule");
            problems.add(warning.at(&raw.key, "the task only runs at its scheduled times"));
        }
        return None;
    }
    let Some(bounds) = raw.map(|raw| &raw.value) else { return global };
    if is_disabled {
        return None;
    }
    if bounds.enabled.is_none() && bounds.min.is_none() && bounds.max.is_none() {
        return global;
    }
    let min = bounds.min.as_ref().map_or(global.unwrap_or(Buffer::DEFAULT).min, |it| it.value);
    let max = bounds.max.as_ref().map_or(min.saturating_mul(4), |it| it.value);
    Some(clamp_max(bounds, min, max, problems))
}

/// Returns which part of a task's buffer period [`task`] inherits from the top-level `buffer_period`, if any.
pub(super) fn inherited(raw: Option<&Spanned<RawBuffer>>) -> Option<GlobalDefault> {
    match raw.map(|raw| &raw.value) {
        Some(bounds) if bounds.min.is_some() || bounds.enabled.as_ref().is_some_and(|it| !it.value) => None,
        Some(RawBuffer { max: Some(max), .. }) => Some(GlobalDefault::BufferMin { own_max: max.value }),
        _ => Some(GlobalDefault::BufferPeriod),
    }
}

/// The buffer period as the API defines it: missing values are zero, and `max` is never below `min`.
pub(crate) fn api(enabled: Option<bool>, min: Option<Duration>, max: Option<Duration>) -> Option<Buffer> {
    let min = min.unwrap_or_default();
    enabled.unwrap_or(true).then(|| Buffer { min, max: max.unwrap_or_default().max(min) })
}

/// Raises `max` to at least `min`, with a warning if both were set explicitly.
fn clamp_max(bounds: &RawBuffer, min: Duration, max: Duration, problems: &mut Diagnostics) -> Buffer {
    if let (true, Some(raw_min), Some(raw_max)) = (max < min, &bounds.min, &bounds.max) {
        let warning = Diagnostic::warning("`max` in `buffer_period` is below `min`: `min` is used for both");
        problems.add(warning.at(&raw_max.span, "raised to `min`").at(&raw_min.span, "`min`"));
    }
    Buffer { min, max: max.max(min) }
}
