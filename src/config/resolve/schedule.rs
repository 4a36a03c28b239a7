//! `condition "schedule"`, and `timezone` there and at the top level.

use std::ops::Range;

use super::given;
use crate::clock;
use crate::config::diagnostic::{Diagnostic, Problems};
use crate::config::raw::task::RawSchedule;
use crate::config::read::{Read as _, Spanned, nearest};
use crate::config::span::Span;
use crate::config::tree::Entry;
use crate::task::cron::{Cron, CronError, Zone, doubts, with_second_first};
use crate::task::spec::Condition;

/// `default_zone`: the `timezone` of the top level.
pub(super) fn schedule(entry: &Entry, default_zone: Option<&str>, problems: &mut Problems) -> Condition {
    let raw = RawSchedule::read(&entry.value, "condition.schedule", problems).unwrap_or_default();
    let timezone = timezone(raw.timezone.as_ref(), problems).or(default_zone.map(ToOwned::to_owned));
    let Some(cron) = raw.cron else {
        if !raw.broken.contains(&"cron") {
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
pub(super) fn cron(cron: &Spanned<String>, zone: Option<&str>, problems: &mut Problems) -> Option<Cron> {
    let schedule = Cron::in_zone(&cron.value, zone).inspect_err(|error| problems.add(refused(cron, error))).ok()?;
    for doubt in doubts(&schedule, &clock::wall()) {
        let warning = Diagnostic::weak(format!("the schedule {:?} {}", cron.value, doubt.message));
        problems.add(warning.at(&cron.span, "it is read as by CTS").help(doubt.help));
    }
    Some(schedule)
}

/// The name of a zone as the database writes it; `None`: none is given.
pub(super) fn timezone(raw: Option<&Spanned<String>>, problems: &mut Problems) -> Option<String> {
    let raw = given(raw)?;
    let zone = Zone::named(&raw.value);
    if zone.is_none() {
        let is_city = |name: &&str| name.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(&raw.value));
        let names: Vec<&str> = Zone::names().collect();
        let near = names.iter().copied().find(is_city);
        let help = match near.or_else(|| nearest(raw.value.get(..64).unwrap_or(&raw.value), &names)) {
            Some(near) => format!("did you mean {near:?}?"),
            None => "write a name of the IANA database, such as \"Europe/Berlin\" or \"UTC\"".to_owned(),
        };
        problems.add(
            Diagnostic::error(CronError::Zone(raw.value.clone()).to_string()).at(&raw.span, "no such zone").help(help),
        );
    }
    zone.map(|zone| zone.name().to_owned())
}

fn refused(cron: &Spanned<String>, error: &CronError) -> Diagnostic {
    let (span, label) = match error.span().and_then(|part| inside(cron, part)) {
        Some(span) => (span, "this field"),
        None => (cron.span.clone(), "expected 5, 6 or 7 fields"),
    };
    let help = match with_second_first(&cron.value) {
        _ if cron.value.contains("TZ=") => "name the zone beside `cron`: timezone = \"Europe/Berlin\"".to_owned(),
        Some(seven) => format!("of 6 fields, the last is the year; if the first is the second, write {seven:?}"),
        None => {
            "min hour dom month dow [year], or sec min hour dom month dow year; \"*/5 * * * *\" is every five minutes"
                .to_owned()
        }
    };
    Diagnostic::error(format!("`cron` {:?} is not a schedule: {error}", cron.value)).at(&span, label).help(help)
}

/// The position of a part of a text, if the file has the text in quotes and without escapes.
fn inside(text: &Spanned<String>, part: Range<usize>) -> Option<Span> {
    let Span { file, range } = &text.span;
    let plain = file.text.get(range.clone())?.strip_prefix('"')?.strip_suffix('"')? == text.value;
    let start = range.start + 1;
    (plain && part.end <= text.value.len()).then(|| Span::new(file, start + part.start..start + part.end))
}
