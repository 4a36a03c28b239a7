//! Detects schedules that are valid but probably not what the author intended.

use jiff::ZonedDateTime;

use super::Cron;

/// A warning about a likely mistake in a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleWarning {
    /// The problem, worded to follow "the schedule".
    pub message: &'static str,
    /// What to write instead.
    pub help: String,
}

/// Returns the warnings for a schedule as of `now`.
pub fn schedule_warnings(cron: &Cron, now: &ZonedDateTime) -> Vec<ScheduleWarning> {
    let never_runs = cron.next_after(now.timestamp(), now.time_zone()).is_none().then(|| ScheduleWarning {
        message: "never runs",
        help: "no future date matches it; with 6 or 7 fields, the last is the year".to_owned(),
    });
    never_runs.into_iter().chain(dialect_warning(cron.text())).collect()
}

/// Converts a six-field Spring or Quartz expression (seconds first) to this dialect, if `text` can be read that way.
pub fn convert_seconds_first(text: &str) -> Option<String> {
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [_, _, hour, _, month, _] = fields[..] else { return None };
    Some(format!("{} *", fields.join(" "))).filter(|text| hour != "?" && month != "?" && Cron::parse(text).is_ok())
}

/// Returns a warning if the expression seems to be written in another cron syntax.
fn dialect_warning(text: &str) -> Option<ScheduleWarning> {
    let fields: Vec<&str> = text.split_whitespace().collect();
    let (message, help) = match fields[..] {
        _ if fields.windows(2).any(|pair| pair[0].ends_with(',') || pair[1].starts_with(',')) => {
            let joined = fields.join(" ").replace(", ", ",").replace(" ,", ",");
            ("has a space next to a comma, which starts a new field", format!("for a list, write {joined:?}"))
        }
        [_, _, _, _, _, _, _, _, ..] => {
            ("has more than 7 fields, and the extra fields are ignored", format!("write {:?}", fields[..7].join(" ")))
        }
        [.., "*" | "?"] if let Some(converted) = convert_seconds_first(text) => (
            "has 6 fields, so the first is the minute and the last the year; in Spring and Quartz the first is the second",
            format!(
                "write {converted:?} if the first is the second, or {:?} if it is the minute",
                fields[..5].join(" ")
            ),
        ),
        [.., _, _, "?", _, weekday, _] if weekday.starts_with(|c: char| c.is_ascii_digit()) => (
            "looks like a Quartz or AWS expression, where weekday 1 is Sunday; in Quorate it is Monday",
            "use day names, such as MON-FRI".to_owned(),
        ),
        _ => return None,
    };
    Some(ScheduleWarning { message, help })
}
