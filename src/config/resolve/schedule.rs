//! `condition "schedule"`, and the per-schedule and top-level `timezone`.

use std::ops::Range;

use quorate_base::clock;
use quorate_core::definition::cron::{Cron, CronError, Zone, convert_seconds_first, schedule_warnings};
use quorate_core::definition::spec::Condition;

use super::non_empty;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::RawSchedule;
use crate::read::{Read as _, Spanned, closest_match};
use crate::span::Span;
use crate::tree::Entry;

/// Resolves a schedule condition. `default_zone` is the top-level `timezone`.
pub(super) fn schedule(entry: &Entry, default_zone: Option<&str>, problems: &mut Diagnostics) -> Condition {
    let raw = RawSchedule::read(&entry.value, "condition.schedule", problems).unwrap_or_default();
    let timezone = timezone(raw.timezone.as_ref(), problems).or(default_zone.map(ToOwned::to_owned));
    let Some(cron) = raw.cron else {
        if !raw.invalid_keys.contains(&"cron") {
            let diagnostic =
                Diagnostic::error("`cron` is required for a schedule").at(&entry.key_span, "no `cron` here");
            problems.add(diagnostic.help("for example cron = \"*/5 * * * *\" for every five minutes"));
        }
        return Condition::None;
    };
    self::cron(&cron, timezone.as_deref(), problems);
    Condition::Schedule { cron: cron.value, timezone }
}

/// Reads a schedule, and warns if it may not mean what its author wants.
pub(super) fn cron(cron: &Spanned<String>, zone: Option<&str>, problems: &mut Diagnostics) -> Option<Cron> {
    let schedule =
        Cron::in_zone(&cron.value, zone).inspect_err(|error| problems.add(cron_diagnostic(cron, error))).ok()?;
    for lint in schedule_warnings(&schedule, &clock::local()) {
        let warning = Diagnostic::warning(format!("the schedule {:?} {}", cron.value, lint.message));
        problems.add(warning.at(&cron.span, "interpreted as in CTS").help(lint.help));
    }
    Some(schedule)
}

/// Returns the canonical IANA name of the configured time zone, if any.
pub(super) fn timezone(raw: Option<&Spanned<String>>, problems: &mut Diagnostics) -> Option<String> {
    let raw = non_empty(raw)?;
    let zone = Zone::from_name(&raw.value);
    if zone.is_none() {
        let help = zone_advice(&raw.value);
        problems.add(
            Diagnostic::error(CronError::Zone(raw.value.clone()).to_string()).at(&raw.span, "no such zone").help(help),
        );
    }
    zone.map(|zone| zone.name().to_owned())
}

/// Suggests a replacement for an unknown time zone. Only place names are spell-checked, because a similar offset or
/// abbreviation would mean a different time.
fn zone_advice(configured: &str) -> String {
    const GENERIC_HELP: &str = "use an IANA time zone name, such as \"Europe/Berlin\" or \"UTC\"";
    let has_digit = |text: &str| text.contains(|it: char| it.is_ascii_digit());
    if has_digit(configured) {
        let fixed_offset_zone = parse_offset_hours(configured)
            .and_then(|hours| Some((hours, Zone::from_name(&format!("Etc/GMT{:+}", -hours))?)));
        let Some((hours, zone)) = fixed_offset_zone else { return GENERIC_HELP.to_owned() };
        return format!(
            "did you mean {:?}? That is UTC{hours:+03}:00, because the IANA database inverts the sign. A \
             place name such as \"Europe/Berlin\" also follows daylight saving time",
            zone.name()
        );
    }
    let names = Zone::names();
    let place_names: Vec<&str> =
        names.iter().map(String::as_str).filter(|name| name.contains('/') && !has_digit(name)).collect();
    let configured = configured.get(..64).unwrap_or(configured).replace(' ', "_");
    let city = |name: &str| name.rsplit('/').next().map(str::to_ascii_lowercase);
    let same_city = place_names.iter().copied().find(|name| city(name) == city(&configured));
    // `WEST` is the summer time of Lisbon, not `Australia/West`.
    let is_abbreviation = configured.len() <= 4 && configured.chars().all(|it| it.is_ascii_uppercase());
    match same_city.or_else(|| closest_match(&configured, &place_names)) {
        Some(closest) if !is_abbreviation => format!("did you mean {closest:?}?"),
        _ => GENERIC_HELP.to_owned(),
    }
}

/// The hours by which an offset such as `GMT+8`, `UTC-05:00` or `+0200` is ahead of UTC.
fn parse_offset_hours(offset: &str) -> Option<i32> {
    let offset = offset.to_ascii_uppercase().replace([' ', ':'], "");
    let signed = offset.trim_start_matches("GMT").trim_start_matches("UTC");
    let digits = signed.strip_prefix(['+', '-'])?;
    let hours = if digits.len() > 2 { signed.strip_suffix("00")? } else { signed };
    hours.parse::<i8>().ok().map(i32::from)
}

fn cron_diagnostic(cron: &Spanned<String>, error: &CronError) -> Diagnostic {
    let (span, label) = match error.span().and_then(|part| substring_span(cron, part)) {
        Some(span) => (span, "this field"),
        None => (cron.span.clone(), "expected 5, 6 or 7 fields"),
    };
    let help = match convert_seconds_first(&cron.value) {
        _ if cron.value.contains("TZ=") => "set the time zone next to `cron`: timezone = \"Europe/Berlin\"".to_owned(),
        Some(seven_field_form) => {
            format!("with 6 fields, the last is the year; if the first is meant as seconds, write {seven_field_form:?}")
        }
        None => {
            "min hour dom month dow [year], or sec min hour dom month dow year; \"*/5 * * * *\" is every five minutes"
                .to_owned()
        }
    };
    Diagnostic::error(format!("`cron` {:?} is not a schedule: {error}", cron.value)).at(&span, label).help(help)
}

/// Returns the span of a substring, if the source has the string quoted and without escapes.
fn substring_span(text: &Spanned<String>, part: Range<usize>) -> Option<Span> {
    let Span { file, range } = &text.span;
    let is_verbatim = file.text.get(range.clone())?.strip_circumfix('"', '"')? == text.value;
    let start = range.start + 1;
    (is_verbatim && part.end <= text.value.len()).then(|| Span::new(file, start + part.start..start + part.end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_time_zone_has_the_intended_utc_offset() {
        let advised_hours = |configured| {
            let advice = zone_advice(configured);
            let name = advice.strip_prefix("did you mean \"")?.split('"').next()?;
            // In January 2026.
            Some(
                Zone::from_name(name).unwrap().rules().to_offset(jiff::Timestamp::constant(1_768_000_000, 0)).seconds()
                    / 3600,
            )
        };
        for (configured, hours) in
            [("GMT+8", 8), ("utc-5", -5), ("+02:00", 2), ("UTC +1000", 10), ("New York", -5), ("Europe/Berln", 1)]
        {
            assert_eq!(advised_hours(configured), Some(hours), "{configured}");
        }
        for configured in ["GMT+5:30", "GMT+99", "GMT8", "Etc/GMT+08", "PST", "IST", "CEST", "WEST"] {
            assert_eq!(advised_hours(configured), None, "{configured}");
        }
    }
}
