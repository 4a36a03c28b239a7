//! Renders task holds and warnings, each with the command that clears it.

use quorate_api::bodies::ClusterTaskBody;

use super::super::color::{Color, Style, clean};
use super::{INDENT, StatusOutput};

/// Renders one paragraph per hold. The command gets its own unwrapped line so that it can be copied.
pub(in crate::cli) fn holds(tasks: &[ClusterTaskBody], color: Color) -> String {
    let mut screen = StatusOutput { text: String::new(), color };
    for task in tasks {
        // The reason why a task is out of sync has its own paragraph.
        let sync_reason = super::sync::reason(task).map_or("", |reason| &reason.text);
        for hold in task.holds.iter().filter(|hold| !sync_reason.contains(&hold.text)) {
            let (label, style) = if hold.held { ("Held", Style::Bad) } else { ("Marked", Style::Warn) };
            screen.text.push('\n');
            screen.line(label, style, &format!("task {}: {}. Then run:", task.name, hold.text));
            screen.text.extend([" ".repeat(INDENT).as_str(), &clean(&hold.command), "\n"]);
        }
    }
    screen.text
}
