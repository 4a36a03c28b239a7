//! `limits`: API connection limits.

use quorate_base::listener::Limits;

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawLimits;
use crate::read::Spanned;

/// Resolves the API's `limits` block, with defaults for missing keys.
pub(super) fn limits(raw: Option<&Spanned<RawLimits>>, problems: &mut Diagnostics) -> Limits {
    let default = Limits::default();
    let Some(raw) = raw.map(|raw| &raw.value) else { return default };
    let mut resolve_limit = |configured: Option<&Spanned<u16>>, name: &str, default: usize| {
        let Some(configured) = configured else { return default };
        if configured.value == 0 {
            problems.add(
                Diagnostic::error(format!("`{name}` must be at least 1: with 0, no client could connect"))
                    .at(&configured.span, "expected a number from 1 to 65535")
                    .help(format!("omit it to use the default of {default}")),
            );
        }
        usize::from(configured.value.max(1))
    };
    let connections = resolve_limit(raw.http_max_conns.as_ref(), "http_max_conns", default.connections);
    let per_client =
        resolve_limit(raw.http_max_conns_per_client.as_ref(), "http_max_conns_per_client", default.per_client);
    if per_client >= connections
        && let Some(setting) = raw.http_max_conns_per_client.as_ref().or(raw.http_max_conns.as_ref())
    {
        problems.add(
            Diagnostic::warning(format!(
                "one client may hold all API connections: `http_max_conns_per_client` is {per_client}, \
                 `http_max_conns` is {connections}"
            ))
            .at(&setting.span, "other clients can connect only when the agent closes an idle connection")
            .help("keep it well below `http_max_conns`"),
        );
    }
    Limits { connections, per_client }
}
