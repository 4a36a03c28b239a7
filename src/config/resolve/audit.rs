//! `audit`: where the audit trail is written.

use quorate_report::audit::{FileSettings, Settings};

use super::ConfigContext;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawAudit;
use crate::read::Spanned;

/// The default rotation size, about 250,000 lines.
const DEFAULT_ROTATE_BYTES: u64 = 100 << 20;
/// Minimum size for a rotation. A smaller file would have only a few lines.
const ROTATE_BYTES_MIN: u64 = 4 << 10;
/// The default number of rotated files to retain.
const DEFAULT_ROTATE_MAX_FILES: u16 = 10;

/// Resolves the `audit` block. Auditing is enabled if the block specifies a destination.
pub(super) fn audit(
    raw: Option<&Spanned<RawAudit>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Settings> {
    let block = raw?;
    let raw = &block.value;
    if raw.enabled.as_ref().is_some_and(|enabled| !enabled.value) {
        return None;
    }
    let syslog = raw.syslog.as_ref().is_some_and(|syslog| syslog.value);
    if let Some(file) = raw.file.as_ref().filter(|file| file.value.trim().is_empty()) {
        problems.add(Diagnostic::error("`file` in `audit` is empty").at(&file.span, "expected a path"));
        return None;
    }
    if raw.file.is_none() && !syslog {
        problems.add(
            Diagnostic::error("`audit` has no destination")
                .at(&block.span, "neither `file` nor `syslog`")
                .help("add file = \"/var/log/quorate/audit.log\" or syslog = true, or remove the block"),
        );
        return None;
    }
    for (configured, name) in [
        (raw.rotate_bytes.as_ref().map(|it| &it.span), "rotate_bytes"),
        (raw.rotate_max_files.as_ref().map(|it| &it.span), "rotate_max_files"),
    ] {
        if let (Some(span), None) = (configured, &raw.file) {
            let warning = Diagnostic::warning(format!("`{name}` in `audit` has no effect without `file`"));
            problems.add(warning.at(span, "only files are rotated"));
        }
    }
    let file = raw.file.as_ref().map(|file| FileSettings {
        path: config_context.path(&file.value),
        rotate_bytes: rotate_bytes(raw, problems),
        rotate_max_files: u32::from(raw.rotate_max_files.as_ref().map_or(DEFAULT_ROTATE_MAX_FILES, |it| it.value)),
    });
    Some(Settings { file, syslog, required: raw.required.as_ref().is_some_and(|required| required.value) })
}

/// Returns the rotation size, or `None` (configured as 0) if the file is rotated externally.
fn rotate_bytes(raw: &RawAudit, problems: &mut Diagnostics) -> Option<u64> {
    let Some(configured) = &raw.rotate_bytes else { return Some(DEFAULT_ROTATE_BYTES) };
    let bytes = u64::from(configured.value);
    if bytes != 0 && bytes < ROTATE_BYTES_MIN {
        problems.add(
            Diagnostic::error(format!("`rotate_bytes` {bytes} is too small: each line is a few hundred bytes"))
                .at(&configured.span, format!("expected at least {ROTATE_BYTES_MIN}, or 0 to disable rotation"))
                .help(format!("omit it to use the default of {DEFAULT_ROTATE_BYTES}")),
        );
    }
    (bytes != 0).then_some(bytes)
}
