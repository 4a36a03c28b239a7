//! `runs`: run log retention.

use quorate_core::task::LogLimits;

use super::run_options::{parse_byte_size, text};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRuns;
use crate::read::Spanned;

/// Maximum number of logs per task.
const KEEP_MAX: u16 = 1000;
/// Minimum size of a log. A smaller one has no room for the beginning and the end of the output.
const SIZE_MIN: usize = 4 << 10;
/// Maximum size of a log. A replicated value has at most 16 MiB.
const SIZE_MAX: usize = 8 << 20;

/// Resolves the `runs` block (log retention), with defaults for missing keys.
pub(super) fn runs(raw: Option<&Spanned<RawRuns>>, problems: &mut Diagnostics) -> LogLimits {
    let mut bounds = LogLimits::default();
    let Some(raw) = raw.map(|raw| &raw.value) else { return bounds };
    if let Some(keep) = &raw.keep {
        if keep.value > KEEP_MAX {
            let message = format!("`keep` in `runs` must be at most {KEEP_MAX}");
            problems.add(Diagnostic::error(message).at(&keep.span, "too many for every agent to store"));
        }
        bounds.keep = usize::from(keep.value);
    }
    if let Some(size) = &raw.max_size {
        let configured =
            text(&size.value).as_deref().and_then(parse_byte_size).and_then(|size| usize::try_from(size).ok());
        match configured.filter(|size| (SIZE_MIN..=SIZE_MAX).contains(size)) {
            Some(bytes) => bounds.max_size = bytes,
            None => problems.add(
                Diagnostic::error("`max_size` in `runs` must be a size from \"4KiB\" to \"8MiB\"")
                    .at(&size.span, "invalid or out of range")
                    .help("omit it to use the default of \"1MiB\" (compressed)"),
            ),
        }
    }
    if let Some(age) = &raw.max_age {
        if age.value.is_zero() {
            problems.add(
                Diagnostic::error("`max_age` in `runs` must be more than 0")
                    .at(&age.span, "every log would expire immediately")
                    .help("to retain no logs, set keep = 0"),
            );
        }
        bounds.max_age = age.value;
    }
    bounds
}
