//! Lists of changed resources as text.

use quorate_api::bodies::ResourceChangeBody;

use super::super::color::{Style, clean};
use super::super::view::View;

/// Renders one indented line per resource, plus a count of those that are not listed.
pub(super) fn render(resources: &[ResourceChangeBody], omitted: u64, indent: usize, view: View) -> String {
    let format_resource = |ResourceChangeBody { address, action, previous_address }: &ResourceChangeBody| {
        let (style, sign, label) = match action.as_str() {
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
        let moved_from =
            previous_address.as_ref().map_or_else(String::new, |moved_from| format!(" (from {})", clean(moved_from)));
        let action = view.paint(style, &format!("{sign:>3} {:7}", clean(label)));
        format!("{:indent$}{action}  {}{moved_from}\n", "", clean(address))
    };
    let omitted_note =
        (omitted > 0 && !resources.is_empty()).then(|| format!("{:indent$}    and {omitted} more\n", ""));
    resources.iter().map(format_resource).chain(omitted_note).collect()
}
