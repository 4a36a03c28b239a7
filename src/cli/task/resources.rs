//! Lists of changed resources as text.

use quorate_api::bodies::ResourceChangeBody;

use super::super::color::{Color, Style, clean};

/// Renders one indented line per resource, plus a count of those that are not listed.
pub(super) fn lines(resources: &[ResourceChangeBody], more: u64, indent: usize, color: Color) -> String {
    let line = |ResourceChangeBody { address, action, previous_address }: &ResourceChangeBody| {
        let (style, sign, word) = match action.as_str() {
            "create" => (Style::Good, "+", "create"),
            "update" => (Style::Warn, "~", "update"),
            "replace" => (Style::Bad, "-/+", "replace"),
            "delete" => (Style::Bad, "-", "destroy"),
            "move" => (Style::Plain, "->", "move"),
            "import" => (Style::Plain, "<-", "import"),
            "forget" => (Style::Warn, ".", "forget"),
            "gone" => (Style::Bad, "!", "gone"),
            other => (Style::Warn, "!", other),
        };
        let from = previous_address.as_ref().map_or_else(String::new, |from| format!(" (from {})", clean(from)));
        let action = color.apply(style, &format!("{sign:>3} {:7}", clean(word)));
        format!("{:indent$}{action}  {}{from}\n", "", clean(address))
    };
    let rest = (more > 0 && !resources.is_empty()).then(|| format!("{:indent$}    and {more} more\n", ""));
    resources.iter().map(line).chain(rest).collect()
}
