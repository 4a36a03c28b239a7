//! `access` and `insecure`: who may use the API.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_base::listener::Addr;
use quorate_base::socket_owner::TrustedUsers;
use quorate_base::tls::server::Tls;
use quorate_cluster::collections::Collect as _;
use quorate_core::access::{
    AccessRules, AnonymousPolicy, CertificateRule, OPENABLE_PATHS, PATTERNS_MAX, Role, check_pattern,
};

use super::http_addr::SOCKET_PATH_MAX;
use super::parse_choice;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::access::{RawAccess, RawByCertificate};
use crate::read::{Spanned, closest_match};

/// Converts the block to rules. Returns `None` if access control is disabled.
pub(super) fn access(
    raw: &RawRoot,
    tls: Option<&Tls>,
    data_dir: &Path,
    problems: &mut Diagnostics,
) -> Option<AccessRules> {
    let block = raw.access.as_ref()?;
    let access = &block.value;
    if access.enabled.as_ref().is_some_and(|enabled| !enabled.value) {
        return None;
    }
    let choices = [("deny", AnonymousPolicy::Deny), ("read", AnonymousPolicy::Read), ("write", AnonymousPolicy::Write)];
    let socket = data_dir.join(crate::ADMIN_SOCKET);
    let length = socket.as_os_str().len();
    if length > SOCKET_PATH_MAX {
        let message = format!(
            "the path of {} in `data_dir` is {length} bytes long, but the system allows {SOCKET_PATH_MAX}",
            crate::ADMIN_SOCKET
        );
        let span = raw.data_dir.as_ref().map_or(&block.key, |dir| &dir.span);
        problems.add(Diagnostic::error(message).at(span, "too long").help("choose a shorter `data_dir`"));
    }
    Some(AccessRules {
        default: parse_choice(access.default.as_ref(), "default", &choices, AnonymousPolicy::Deny, problems),
        open: open_paths(access, problems),
        certificates: access.by_certificate.as_ref().map_or_else(Vec::new, |rules| certificates(rules, tls, problems)),
    })
}

/// Resolves `open`, the API paths that need no authentication.
fn open_paths(access: &RawAccess, problems: &mut Diagnostics) -> std::collections::BTreeSet<String> {
    let Some(open) = &access.open else { return AccessRules::default().open };
    for path in &open.value {
        if OPENABLE_PATHS.contains(&path.value.as_str()) {
            continue;
        }
        let closest = closest_match(&path.value, &OPENABLE_PATHS).map(|closest| format!("did you mean \"{closest}\"?"));
        let help = closest.unwrap_or_else(|| format!("these can be left open: {}", OPENABLE_PATHS.join(", ")));
        let message = format!("{:?} cannot be left open", path.value);
        problems.add(Diagnostic::error(message).at(&path.span, "unsupported path").help(help));
    }
    open.value.iter().map(|path| path.value.clone()).collect_set()
}

fn certificates(
    rules: &Spanned<BTreeMap<String, Spanned<RawByCertificate>>>,
    tls: Option<&Tls>,
    problems: &mut Diagnostics,
) -> Vec<CertificateRule> {
    if tls.is_none_or(|tls| tls.client_cas.is_none()) {
        let message = "`by_certificate` has no effect: client certificates are not requested";
        let help = "set verify_incoming = true and ca_cert in the `tls` block";
        problems.add(Diagnostic::error(message).at(&rules.key, "no client presents a certificate").help(help));
    }
    let mut resolved = Vec::new();
    for (pattern, rule) in &rules.value {
        if let Err(reason) = check_pattern(pattern) {
            problems
                .add(Diagnostic::error(format!("the pattern {pattern:?} {reason}")).at(&rule.key, "invalid pattern"));
        }
        let role = rule.value.role.as_ref().and_then(|role| {
            let parsed = Role::parse(&role.value);
            if parsed.is_none() {
                let message = format!("unknown role {:?}", role.value);
                let diagnostic = Diagnostic::error(message).at(&role.span, "expected one of: read, operate, admin");
                let help = "read can view tasks; operate can also run, enable and cancel them; admin can do everything";
                problems.add(diagnostic.help(help));
            }
            parsed
        });
        if rule.value.role.is_none() && !rule.value.invalid_keys.contains(&"role") {
            let message = format!("`by_certificate {pattern:?}` has no role");
            problems.add(
                Diagnostic::error(message).at(&rule.key, "here").help("role = \"read\", \"operate\" or \"admin\""),
            );
        }
        let tasks = tasks(&rule.value, problems);
        resolved.extend(role.map(|role| CertificateRule::new(pattern.clone(), role, tasks)));
    }
    resolved
}

fn tasks(rule: &RawByCertificate, problems: &mut Diagnostics) -> Vec<String> {
    let Some(tasks) = &rule.tasks else { return Vec::new() };
    if tasks.value.is_empty() || tasks.value.len() > PATTERNS_MAX {
        let message = format!("`tasks` has {} patterns, expected 1 to {PATTERNS_MAX}", tasks.value.len());
        problems.add(Diagnostic::error(message).at(&tasks.span, "here").help("omit it to allow all tasks"));
    }
    for pattern in &tasks.value {
        if let Err(reason) = check_pattern(&pattern.value) {
            problems
                .add(Diagnostic::error(format!("the pattern {:?} {reason}", pattern.value)).at(&pattern.span, "here"));
        }
    }
    tasks.value.iter().map(|pattern| pattern.value.clone()).collect()
}

/// Trusts only root and the agent's user on a TCP address, unless the configuration says who may use the API.
pub(super) fn trusted_users(
    raw: &RawRoot,
    addr: &Addr,
    tls: Option<&Tls>,
    rules: Option<&AccessRules>,
) -> TrustedUsers {
    let is_explicit = rules.is_some()
        || tls.is_some_and(|tls| tls.client_cas.is_some())
        || raw.insecure.as_ref().is_some_and(|insecure| insecure.value);
    if is_explicit || addr.tcp().is_none() { TrustedUsers::All } else { TrustedUsers::RootAndSelf }
}

/// Whether anonymous remote callers have full access, which requires `insecure = true`. Otherwise, an API on a
/// non-loopback address must require certificates or tokens.
pub(super) fn check_unauthenticated_access(
    raw: &RawRoot,
    addr: &Addr,
    tls: Option<&Tls>,
    rules: Option<&AccessRules>,
    problems: &mut Diagnostics,
) -> bool {
    let Some(addr) = addr.tcp().filter(|addr| !addr.ip().to_canonical().is_loopback()) else { return false };
    let Some(http_addr) = &raw.http_addr else { return false };
    // A `tls` block with an error may be meant to require certificates. The error is already reported.
    let has_invalid_tls = tls.is_none() && raw.tls.is_some() && problems.has_errors();
    if has_invalid_tls || tls.is_some_and(|tls| tls.client_cas.is_some()) {
        return false;
    }
    match rules.map(|rules| rules.default) {
        Some(AnonymousPolicy::Deny | AnonymousPolicy::Read) => {
            if tls.is_none() {
                let message = format!("the API listens on {addr} without TLS: tokens are sent in plain text");
                let warning = Diagnostic::warning(message)
                    .at(&http_addr.span, "anyone who can read the network's traffic can steal them");
                problems.add(warning.help("add a `tls` block, or listen on 127.0.0.1"));
            }
            return false;
        }
        Some(AnonymousPolicy::Write) | None => {}
    }
    let insecure = raw.insecure.as_ref().filter(|insecure| insecure.value);
    let risk = "anyone who reaches this address can control every task";
    if let Some(insecure) = insecure {
        let message = format!("the API listens on {addr} without authentication");
        let warning = Diagnostic::warning(message).at(&http_addr.span, risk).at(&insecure.key, "allowed here");
        problems.add(warning.help("followers forward requests to the leader, so 127.0.0.1 serves the whole cluster"));
        return true;
    }
    let message = format!("the API would listen on {addr} without authentication");
    let label =
        if rules.is_some() { "anonymous callers have write access: access { default = \"write\" }" } else { risk };
    let error = Diagnostic::error(message).at(&http_addr.span, label);
    problems.add(error.help(
        "listen on 127.0.0.1 (followers forward requests to the leader), require client certificates (`tls` \
         with verify_incoming) or tokens (`access { default = \"deny\" }`), or set insecure = true",
    ));
    false
}
