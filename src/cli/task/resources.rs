//! Lists of changed resources as text.

use quorate_api::bodies::{HoldBody, ResourceChangeBody};
use quorate_core::resource_changes::Action;

use super::super::color::{Style, clean};
use super::super::view::View;

/// Renders the resources that a hold or warning lists, if any.
pub(super) fn render_hold(hold: &HoldBody, view: View) -> String {
    if hold.resources.is_empty() {
        return String::new();
    }
    let author = hold.run.as_ref().map_or_else(|| "Earlier runs".to_owned(), |run| format!("Run {}", clean(run)));
    format!("\n{author} may have changed:\n{}", render(&hold.resources, hold.more_resources, 0, view))
}

/// Renders one indented line per resource, plus a count of those that are not listed.
pub(super) fn render(resources: &[ResourceChangeBody], omitted: u64, indent: usize, view: View) -> String {
    let format_resource = |ResourceChangeBody { address, action, previous_address }: &ResourceChangeBody| {
        let (style, sign, label) = match action.known() {
            Some(Action::Create) => (Style::Good, "+", "create"),
            Some(Action::Update) => (Style::Warn, "~", "update"),
            Some(Action::Replace) => (Style::Bad, "-/+", "replace"),
            Some(Action::Delete) => (Style::Bad, "-", "destroy"),
            Some(Action::Move) => (Style::Plain, "->", "move"),
            Some(Action::Import) => (Style::Plain, "<-", "import"),
            Some(Action::Forget) => (Style::Warn, ".", "forget"),
            Some(Action::Gone) => (Style::Bad, "!", "gone"),
            Some(Action::Changed) | None => (Style::Warn, "!", action.as_str()),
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
