//! Secrets that the agent itself needs: a text, or a template that is filled in at start.

use quorate_terraform::template::{Lookup, TextLocation, fill_here, is_template, lookups};

use super::ConfigContext;
use crate::diagnostic::{Diagnostic, Problems};
use crate::read::Spanned;

/// The text, with values of files and the environment filled in. Templates may read from Vault only `with_vault`. Such
/// a text stays unchanged here and is filled in when the agent starts.
pub(super) fn text(
    raw: &Spanned<String>,
    (block, key): (&str, &str),
    with_vault: bool,
    world: &ConfigContext<'_>,
    problems: &mut Problems,
) -> String {
    if !is_template(&raw.value) {
        return raw.value.clone();
    }
    let texts = (TextLocation { block: block.to_owned(), key: key.to_owned(), is_strict: true }, raw.value.clone());
    if with_vault && lookups(&texts, true).is_ok_and(|all| all.keys().any(Lookup::is_of_vault)) {
        return raw.value.clone();
    }
    match fill_here(&texts, world.env) {
        Ok(filled) => filled.texts.1,
        Err(error) => {
            let help = "the value is read when the agent starts, by the agent's user";
            problems.add(Diagnostic::error(error.to_string()).at(&raw.span, "asked for here").help(help));
            String::new()
        }
    }
}
