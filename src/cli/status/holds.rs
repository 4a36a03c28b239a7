//! Renders task holds and warnings, each with the command that clears it.

use quorate_api::attention::RESOLVE_HOLD_FIRST;
use quorate_api::bodies::ClusterTaskBody;
use quorate_core::task::ObstacleKind;

use super::super::color::{Style, clean};
use super::super::view::View;
use super::StatusOutput;

/// Renders one paragraph per hold. The command gets its own unwrapped line so that it can be copied.
pub(in crate::cli) fn holds(tasks: &[ClusterTaskBody], view: View) -> String {
    let mut screen = StatusOutput { text: String::new(), view };
    for task in tasks {
        // The reason why a task is out of sync has its own paragraph.
        let is_reason = super::sync::reason(task).is_some_and(|reason| reason.name == ObstacleKind::Held);
        for hold in task.holds.iter().filter(|hold| !is_reason || Some(*hold) != task.blocking_hold()) {
            let (label, style) = if hold.held { ("Held", Style::Bad) } else { ("Marked", Style::Warn) };
            screen.text.push('\n');
            if task.is_held() && !hold.held {
                screen.line(label, style, &format!("task {}: {}. {RESOLVE_HOLD_FIRST}", task.name, hold.text));
            } else {
                screen.line(label, style, &format!("task {}: {}. Then run:", task.name, hold.text));
                screen.lines("", Style::Plain, &[clean(&hold.command)]);
            }
        }
    }
    screen.text
}
