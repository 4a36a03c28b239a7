//! Secrets that the agent itself needs: literal strings, or templates that are rendered at startup. Those for outside
//! services follow their files afterward.

use quorate_base::credential::{Credential, Syntax};
use quorate_terraform::template::{self, Lookup, TextLocation, is_template, lookups, render_local};

use super::ConfigContext;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::read::Spanned;

/// Renders a secret's file and environment templates. Vault lookups are allowed only if `with_vault` is set; such a
/// template is returned unchanged and rendered when the agent starts.
pub(super) fn render(
    raw: &Spanned<String>,
    (block, key): (&str, &str),
    with_vault: bool,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> String {
    try_render(raw, (block, key), with_vault, config_context).unwrap_or_else(|error| {
        problems.add(unreadable(raw, error));
        String::new()
    })
}

fn try_render(
    raw: &Spanned<String>,
    setting: (&str, &str),
    with_vault: bool,
    config_context: &ConfigContext<'_>,
) -> Result<String, String> {
    if !is_template(&raw.value) {
        return Ok(raw.value.clone());
    }
    let template = located(raw, setting);
    if with_vault && lookups(&template, true).is_ok_and(|found_lookups| found_lookups.keys().any(Lookup::is_vault)) {
        return Ok(raw.value.clone());
    }
    render_local(&template, config_context.env).map(|rendered| rendered.texts.1).map_err(|error| error.to_string())
}

fn unreadable(raw: &Spanned<String>, error: String) -> Diagnostic {
    let help = "the value is read when the agent starts, by the agent's user";
    Diagnostic::error(error).at(&raw.span, "referenced here").help(help)
}

/// Renders a credential for an outside service, like [`render`]. `syntax` applies to the values that are reread later.
pub(super) fn credential(
    raw: &Spanned<String>,
    setting: (&str, &str),
    with_vault: bool,
    syntax: Syntax,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Credential {
    let rendered = try_render(raw, setting, with_vault, config_context);
    let value = rendered.as_deref().unwrap_or_default();
    let credential = template::credential(value, located(raw, setting), config_context.env, syntax);
    if let Some(error) = rendered.err().filter(|_| credential.expose().is_empty()) {
        problems.add(unreadable(raw, error));
    }
    credential
}

fn located(raw: &Spanned<String>, (block, key): (&str, &str)) -> (TextLocation, String) {
    (TextLocation { block: block.to_owned(), key: key.to_owned() }, raw.value.clone())
}
