//! `notify "<name>"`: where and how notifications are delivered.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_report::notify::{Format, Kind, Settings, Transport};

use super::ConfigContext;
use super::secret;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawNotify;
use crate::read::{Labeled, Read, Repeated, Spanned, closest_match};
use crate::tree::Entry;

/// The default delivery timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum delivery timeout. A delivery blocks the next notification until it finishes.
const TIMEOUT_MAX: Duration = Duration::from_mins(5);

/// Resolves all `notify` blocks, in configuration order.
pub(super) fn notify(
    raw: Option<&Spanned<Repeated<Labeled>>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Vec<Settings> {
    let entries = raw.iter().flat_map(|repeated| &repeated.value.0).flat_map(|block| &block.value.0);
    let mut receivers: Vec<Settings> = Vec::new();
    for entry in entries {
        if let Some(duplicate) = receivers.iter().find(|other| other.name == entry.key) {
            let message = format!("two `notify` blocks are named {:?}", duplicate.name);
            problems
                .add(Diagnostic::error(message).at(&entry.key_span, "duplicate name").help("rename one of the two"));
        } else if let Some(settings) = resolve_receiver(entry, config_context, problems) {
            receivers.push(settings);
        }
    }
    receivers
}

fn resolve_receiver(entry: &Entry, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Option<Settings> {
    let raw = RawNotify::read(&entry.value, &format!("notify.{}", entry.key), problems)?;
    let name = entry.key.clone();
    let is_valid =
        !name.is_empty() && name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if !is_valid {
        let diagnostic = Diagnostic::error(format!("{name:?} is not a valid name for a `notify` block"));
        problems.add(diagnostic.at(&entry.key_span, "expected letters, digits, `_`, `-`; at most 64"));
    }
    let transport = match (&raw.webhook, &raw.command) {
        (Some(webhook), None) => webhook_transport(&raw, webhook, config_context, problems)?,
        (None, Some(command)) => {
            let argv: Vec<String> = command.value.iter().map(|arg| arg.value.clone()).collect();
            if argv.first().is_none_or(String::is_empty) {
                let diagnostic = Diagnostic::error("`command` in `notify` must specify a program");
                problems.add(diagnostic.at(&command.span, "empty").help("for example command = [\"./page-me\"]"));
            }
            super::shell::warn_if_literal(&argv, &command.span, problems);
            Transport::Command(argv)
        }
        (Some(_), Some(command)) => {
            let diagnostic = Diagnostic::error("a `notify` block takes either `webhook` or `command`, not both");
            problems.add(diagnostic.at(&command.key, "and this").help("use two blocks"));
            return None;
        }
        (None, None) => {
            let diagnostic = Diagnostic::error("`notify` needs `webhook` or `command`")
                .at(&entry.key_span, "no `webhook`, no `command`");
            problems.add(diagnostic.help("for example webhook = \"https://hooks.example.com/quorate\""));
            return None;
        }
    };
    let timeout = raw.timeout.as_ref().map_or(DEFAULT_TIMEOUT, |it| it.value);
    if let Some(configured) = raw.timeout.as_ref().filter(|it| it.value.is_zero() || it.value > TIMEOUT_MAX) {
        let diagnostic = Diagnostic::error("`timeout` in `notify` must be more than zero and at most 5m");
        problems.add(diagnostic.at(&configured.span, "a delivery blocks the next notification"));
    }
    Some(Settings { name, events: kinds(entry, &raw, problems), transport, timeout })
}

/// Resolves `on`, the notification types. The default is everything that needs attention.
fn kinds(entry: &Entry, raw: &RawNotify, problems: &mut Diagnostics) -> BTreeSet<Kind> {
    let Some(on) = &raw.on else {
        return [Kind::Failure, Kind::Recovery, Kind::Approval, Kind::Drift, Kind::Hold, Kind::OutOfSync, Kind::InSync]
            .into();
    };
    let valid_names = Kind::ALL.map(Kind::as_str);
    let mut selected = BTreeSet::new();
    for name in &on.value {
        if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.as_str() == name.value) {
            selected.insert(kind);
        } else {
            let closest = closest_match(&name.value, &valid_names).map(|closest| format!("did you mean {closest:?}?"));
            let diagnostic = Diagnostic::error(format!("invalid `notify.on` value {:?}", name.value));
            let help = closest.unwrap_or_else(|| format!("use any of: {}", valid_names.join(", ")));
            problems.add(diagnostic.at(&name.span, "unknown notification type").help(help));
        }
    }
    if on.value.is_empty() {
        let diagnostic = Diagnostic::error("`on` in `notify` is empty").at(&on.span, "no notifications would be sent");
        problems.add(diagnostic.help(format!("remove the block {:?}, or omit `on`", entry.key)));
    }
    selected
}

fn webhook_transport(
    raw: &RawNotify,
    webhook: &Spanned<String>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Transport> {
    let url = secret::credential(webhook, ("notify", "webhook"), false, is_url, config_context, problems);
    if !is_url(url.expose()) && !url.expose().is_empty() {
        // Do not show the address, because it may contain a secret.
        let diagnostic =
            Diagnostic::error("`webhook` in `notify` is not a valid address").at(&webhook.span, "invalid URL");
        problems.add(diagnostic.help("for example \"https://hooks.example.com/quorate\""));
        return None;
    }
    let secret = raw
        .secret
        .as_ref()
        .map(|text| secret::credential(text, ("notify", "secret"), false, is_text, config_context, problems));
    let format = match raw.format.as_ref().map(|it| it.value.as_str()) {
        None | Some("json") => Format::Json,
        Some("slack") => Format::Slack,
        Some(other) => {
            if let Some(raw) = &raw.format {
                let diagnostic = Diagnostic::error(format!("invalid `notify.format` value {other:?}"));
                problems.add(diagnostic.at(&raw.span, "expected \"json\" or \"slack\""));
            }
            Format::Json
        }
    };
    let ca_cert = raw.ca_cert.as_ref().map(|path| config_context.path(&path.value));
    Some(Transport::Webhook { url, secret, format, ca_cert })
}

/// A crash can leave zeros in a file. Anything else may be part of a secret, even a line break.
fn is_text(text: &str) -> bool {
    !text.contains('\0')
}

fn is_url(text: &str) -> bool {
    is_text(text)
        && reqwest::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.has_host())
}
