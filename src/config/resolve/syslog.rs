//! `syslog`: copies the log to the local syslog.

use super::{ConfigContext, non_empty, parse_choice};
use crate::Syslog;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawSyslog;
use crate::read::Spanned;

/// The facility codes of RFC 3164, section 4.1.1, with their syslog(3) names.
const FACILITIES: [(&str, u8); 20] = [
    ("KERN", 0),
    ("USER", 1),
    ("MAIL", 2),
    ("DAEMON", 3),
    ("AUTH", 4),
    ("SYSLOG", 5),
    ("LPR", 6),
    ("NEWS", 7),
    ("UUCP", 8),
    ("CRON", 9),
    ("AUTHPRIV", 10),
    ("FTP", 11),
    ("LOCAL0", 16),
    ("LOCAL1", 17),
    ("LOCAL2", 18),
    ("LOCAL3", 19),
    ("LOCAL4", 20),
    ("LOCAL5", 21),
    ("LOCAL6", 22),
    ("LOCAL7", 23),
];
/// The default facility, `LOCAL0`.
const DEFAULT_FACILITY: u8 = 16;
/// The default syslog tag, as in CTS.
const DEFAULT_NAME: &str = "consul-terraform-sync";
/// Longest name that receivers accept (RFC 3164, section 4.1.3).
const NAME_MAX: usize = 32;

/// Resolves the `syslog` block. Setting any other key implies `enabled = true`.
pub(super) fn syslog(
    raw: Option<&Spanned<RawSyslog>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Syslog> {
    let raw = &raw?.value;
    let has_settings = [&raw.facility, &raw.name, &raw.path].into_iter().any(|raw| non_empty(raw.as_ref()).is_some());
    if !raw.enabled.as_ref().map_or(has_settings, |enabled| enabled.value) {
        return None;
    }
    let facility = parse_choice(raw.facility.as_ref(), "facility", &FACILITIES, DEFAULT_FACILITY, problems);
    let is_valid_tag = |name: &str| {
        (1..=NAME_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'[' | b']' | b':'))
    };
    if let Some(name) = raw.name.as_ref().filter(|name| !is_valid_tag(&name.value)) {
        let message = format!("`name` {:?} is not a valid syslog tag", name.value);
        let label = format!("expected 1 to {NAME_MAX} characters, without whitespace, `[`, `]` or `:`");
        problems.add(Diagnostic::error(message).at(&name.span, label));
    }
    Some(Syslog {
        facility,
        name: raw.name.as_ref().map_or_else(|| DEFAULT_NAME.to_owned(), |name| name.value.clone()),
        path: raw.path.as_ref().map(|path| config_context.path(&path.value)),
    })
}
