//! `admin/env`: the shell variables that point the CLI at the cluster.

mod shell;

use std::path::Path;

use quorate_cluster::collections::Sort as _;
use quorate_core::state::shell_quote;

use self::shell::Variable;
use super::directory::{ADMIN, ENV};

const ADDRESS: &str = "QUORATE_HTTP_ADDR";
const ALL_ADDRESSES: &str = "QUORATE_HTTP_ADDRS";

/// Renders a new environment file from the URLs of all `agents`.
pub(super) fn create(agents: &[String], ca_path: &Path) -> String {
    format!(
        "# Source this file in your shell, and also set QUORATE_TOKEN. Any agent can serve \
         requests.\nexport {ADDRESS}={}\nexport {ALL_ADDRESSES}={}\nexport QUORATE_CACERT={}\n",
        shell_quote(agents.first().map_or("", String::as_str)),
        quote_list(agents),
        shell_quote(&ca_path.to_string_lossy())
    )
}

/// Updates the agent list, preserving the operator's edits. `QUORATE_HTTP_ADDR` changes only if it points to a removed
/// agent: one that the file lists, or one of `initial_members` if the file has no list.
///
/// Returns the new text, and a warning for each variable that the operator has to update.
pub(super) fn update(text: &str, agents: &[String], initial_members: &[String]) -> (String, Vec<String>) {
    let mut warnings = Vec::new();
    let Some(first_agent) = agents.first() else { return (text.to_owned(), warnings) };
    let mut text: String = text.lines().flat_map(|line| [line, "\n"]).collect();
    let list = shell::variable(&text, ALL_ADDRESSES);
    let previous: Vec<String> = match &list {
        Variable::Constant(urls, _) => urls.split(',').map(|url| url.trim().to_owned()).collect(),
        Variable::Unset | Variable::Computed => initial_members.to_vec(),
    };
    // Preserve the order, so that the command is idempotent.
    let mut ordered = agents.to_vec();
    ordered.stable_sort_by_key(|url| previous.iter().position(|it| it == url).unwrap_or(usize::MAX));
    let new_list = quote_list(&ordered);
    let warning = |name: &str| {
        format!(
            "could not update {name} in {ADMIN}/{ENV}, because it is not a plain assignment of a constant. Check it \
             by hand: the agents are {new_list}"
        )
    };
    match list {
        Variable::Constant(..) if ordered == previous => {}
        Variable::Constant(_, range) => text.replace_range(range, &new_list),
        Variable::Unset => text.extend(["export ", ALL_ADDRESSES, "=", &new_list, "\n"]),
        Variable::Computed => warnings.push(warning(ALL_ADDRESSES)),
    }
    let was_removed = |url: &String| previous.contains(url) && !agents.contains(url);
    match shell::variable(&text, ADDRESS) {
        Variable::Constant(url, range) if was_removed(&url) => text.replace_range(range, &shell_quote(first_agent)),
        Variable::Computed if previous.iter().any(was_removed) => warnings.push(warning(ADDRESS)),
        _ => {}
    }
    (text, warnings)
}

fn quote_list(urls: &[String]) -> String {
    let list = urls.join(",");
    if urls.iter().all(|url| shell_quote(url) == *url) { list } else { shell_quote(&list) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_that_the_shell_uses_change() {
        for (before, after) in [
            (
                "  export ONE=a # it's near\n\texport  ALL='a,b' # all",
                "  export ONE=b # it's near\n\texport  ALL=b,c # all",
            ),
            ("ONE=\"a\"; ALL=a,\\\nb\nexport ONE ALL", "ONE=b; ALL=b,c\nexport ONE ALL"),
            ("export ALL=\"a, b\" \\\n  ONE=a X=é", "export ALL=b,c \\\n  ONE=b X=é"),
            ("ALL=x\nALL=a,b\nONE=a\nONE=proxy", "ALL=x\nALL=b,c\nONE=a\nONE=proxy"),
            ("# ALL=a\nX='\nALL=a\n'\nMY_ONE=a", "# ALL=a\nX='\nALL=a\n'\nMY_ONE=a\nexport ALL=b,c"),
            ("if x; then T=\"$(cat \"a b\")\"; fi\nALL=a", "if x; then T=\"$(cat \"a b\")\"; fi\nALL=b,c"),
            ("ALL=\"c,b\"\nONE=${ALL%%,*}", "ALL=\"c,b\"\nONE=${ALL%%,*}"),
        ] {
            assert_eq!(replace_agent(before), (script(after), 0));
            assert_eq!(replace_agent(after), (script(after), 0));
        }
    }

    #[test]
    fn a_computed_value_is_left_unchanged_with_a_warning() {
        for text in [
            "export ALL=$(cat list)",
            "ALL=a\nALL=\"$ALL,b\"",
            ": ${ALL:=a}",
            "ALL=a\nunset ALL",
            "ALL=a quorate status",
            "test -f x &&\n  export ALL=a",
            "if x; then\n  ALL=a\nfi",
            "case $X in\nx)\n  ALL=a;;\nesac",
            "f() {\n  ALL=a\n}",
            "cat <<END\nALL=a\nEND",
            "ALL='a",
        ] {
            assert_eq!(replace_agent(text), (script(text), 1));
        }
        assert_eq!(replace_agent("ONE=${ONE:-a} ALL=a,b"), (script("ONE=${ONE:-a} ALL=b,c"), 1));
    }

    /// Updates a file after agent `c` replaced `a`, and counts the warnings.
    fn replace_agent(text: &str) -> (String, usize) {
        let (text, warnings) = update(&script(text), &["b".to_owned(), "c".to_owned()], &[]);
        (text, warnings.len())
    }

    fn script(text: &str) -> String {
        text.replace("ONE", ADDRESS).replace("ALL", ALL_ADDRESSES) + "\n"
    }
}
