//! Secrets that the agent itself needs: literal strings, or templates that are rendered at startup.

use quorate_terraform::template::{Lookup, TextLocation, is_template, lookups, render_local};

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
    if !is_template(&raw.value) {
        return raw.value.clone();
    }
    let template = (TextLocation { block: block.to_owned(), key: key.to_owned(), is_strict: true }, raw.value.clone());
    if with_vault && lookups(&template, true).is_ok_and(|found_lookups| found_lookups.keys().any(Lookup::is_vault)) {
        return raw.value.clone();
    }
    match render_local(&template, config_context.env) {
        Ok(rendered) => rendered.texts.1,
        Err(error) => {
            let help = "the value is read when the agent starts, by the agent's user";
            problems.add(Diagnostic::error(error.to_string()).at(&raw.span, "referenced here").help(help));
            String::new()
        }
    }
}
