//! Parses the fields of a schedule.

use std::collections::BTreeSet;
use std::ops::Range;

use super::CronError;
use super::calendar::{Calendar, Mask, MonthDays, WeekDays, YEAR_MAX, YEAR_MIN};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/// The name and valid values of a cron field.
struct FieldKind {
    name: &'static str,
    min: u32,
    max: u32,
    /// Value names, starting at `min`.
    names: &'static [&'static str],
}

const SECOND: FieldKind = FieldKind { name: "second", min: 0, max: 59, names: &[] };
const MINUTE: FieldKind = FieldKind { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: FieldKind = FieldKind { name: "hour", min: 0, max: 23, names: &[] };
const MONTH_DAY: FieldKind = FieldKind { name: "day-of-month", min: 1, max: 31, names: &[] };
const MONTH: FieldKind = FieldKind { name: "month", min: 1, max: 12, names: &MONTHS };
const WEEKDAY: FieldKind = FieldKind { name: "day-of-week", min: 0, max: 6, names: &WEEKDAYS };
const YEAR: FieldKind = FieldKind { name: "year", min: YEAR_MIN, max: YEAR_MAX, names: &[] };

/// Maximum number of digits in a value: enough for a year.
const MAX_DIGITS: usize = 4;

/// A substring of the expression, with its byte offset.
#[derive(Clone)]
struct CronToken<'a> {
    text: &'a str,
    offset: usize,
}

impl CronToken<'_> {
    fn range(&self) -> Range<usize> {
        self.offset..self.offset + self.text.len()
    }
}

/// A list entry in the syntax common to all fields.
enum FieldEntry {
    /// `*`, `?`.
    Any,
    /// `first..=last`, every `step`th.
    Span(u32, u32, u32),
}

/// Parses a complete cron expression.
pub(super) fn parse_calendar(text: &str) -> Result<Calendar, CronError> {
    let tokens = tokenize(text, char::is_whitespace);
    let fields = match tokens.first() {
        Some(first) if first.text.starts_with('@') => tokenize(expand_shorthand(first)?, char::is_whitespace),
        _ => tokens,
    };
    let [minute, hour, month_day, month, weekday] = match fields.as_slice() {
        short_form @ ([_, _, _, _, _] | [_, _, _, _, _, _]) => {
            [&short_form[0], &short_form[1], &short_form[2], &short_form[3], &short_form[4]]
        }
        [_, minute, hour, month_day, month, weekday, _, ..] => [minute, hour, month_day, month, weekday],
        too_few => return Err(CronError::MissingFields { found: too_few.len() }),
    };
    let (second, year) = match fields.as_slice() {
        [_, _, _, _, _, year] => (None, Some(year)),
        [second, _, _, _, _, _, year, ..] => (Some(second), Some(year)),
        _ => (None, None),
    };
    Ok(Calendar {
        seconds: second.map_or(Ok(1), |field| parse_mask(field, &SECOND))?,
        minutes: parse_mask(minute, &MINUTE)?,
        hours: parse_mask(hour, &HOUR)?,
        month_days: parse_month_days(month_day)?,
        months: parse_mask(month, &MONTH)?,
        week_days: parse_week_days(weekday)?,
        years: year.map_or(Ok(None), parse_years)?,
    })
}

/// Returns the day-of-week entries that CTS interprets differently. Its parser reads a number with a leading zero as
/// Sunday, and a range that ends on Sunday as ending on Saturday.
pub fn weekdays_that_cts_misreads(text: &str) -> Vec<&str> {
    let fields = tokenize(text, char::is_whitespace);
    let Some(field) = fields.get(if fields.len() > 6 { 5 } else { 4 }) else { return Vec::new() };
    let cts_weekday = |text: &str| {
        if text.starts_with('0') { Some(0) } else { WEEKDAY.parse_value(text).map(|cts_weekday| cts_weekday % 7) }
    };
    let as_cts = |entry: &str| {
        let (days, suffix) = entry.split_at(entry.find(['/', '#', 'l']).unwrap_or(entry.len()));
        Some(match days.split_once('-') {
            Some((first, last)) => {
                format!(
                    "{}-{}{suffix}",
                    cts_weekday(first)?,
                    Some(cts_weekday(last)?).filter(|it| *it > 0).unwrap_or(6)
                )
            }
            None => format!("{}{suffix}", cts_weekday(days)?),
        })
    };
    let parse = |text: &str| parse_week_days(&CronToken { text, offset: 0 }).ok();
    let differs =
        |entry: &&str| as_cts(&entry.to_ascii_lowercase()).is_some_and(|cts_entry| parse(&cts_entry) != parse(entry));
    field.text.split(',').filter(differs).collect()
}

fn expand_shorthand(token: &CronToken<'_>) -> Result<&'static str, CronError> {
    match token.text.to_ascii_lowercase().as_str() {
        "@yearly" | "@annually" => Ok("0 0 1 1 *"),
        "@monthly" => Ok("0 0 1 * *"),
        "@weekly" => Ok("0 0 * * 0"),
        "@daily" => Ok("0 0 * * *"),
        "@hourly" => Ok("0 * * * *"),
        _ => Err(CronError::Shorthand { text: token.text.to_owned(), at: token.range() }),
    }
}

/// Splits a string into non-empty pieces with their offsets.
fn tokenize(text: &str, is_separator: impl Fn(char) -> bool) -> Vec<CronToken<'_>> {
    let mut tokens = Vec::new();
    let mut offset = 0;
    for part in text.split_inclusive(&is_separator) {
        let token = part.trim_end_matches(&is_separator);
        if !token.is_empty() {
            tokens.push(CronToken { text: token, offset });
        }
        offset += part.len();
    }
    tokens
}

/// Splits a field into its list entries. Fails if there are none.
fn split_entries<'a>(field: &CronToken<'a>, kind: &FieldKind) -> Result<Vec<CronToken<'a>>, CronError> {
    let mut tokens = tokenize(field.text, |c| c == ',');
    for token in &mut tokens {
        token.offset += field.offset;
    }
    if tokens.is_empty() { Err(kind.syntax_error(field)) } else { Ok(tokens) }
}

fn parse_mask(field: &CronToken<'_>, kind: &FieldKind) -> Result<Mask, CronError> {
    let mut mask = 0;
    for token in split_entries(field, kind)? {
        mask |= match kind.parse_entry(&token)?.ok_or_else(|| kind.syntax_error(&token))? {
            FieldEntry::Any => bits(kind.min, kind.max, 1),
            FieldEntry::Span(first, last, step) => bits(first, last, step),
        };
    }
    Ok(mask)
}

fn parse_month_days(field: &CronToken<'_>) -> Result<MonthDays, CronError> {
    let mut days = MonthDays::default();
    for token in split_entries(field, &MONTH_DAY)? {
        match MONTH_DAY.parse_entry(&token)? {
            Some(FieldEntry::Any) => days.any = true,
            Some(FieldEntry::Span(first, last, step)) => days.days |= bits(first, last, step),
            None => match token.text.to_ascii_lowercase().as_str() {
                "l" => days.last = true,
                "lw" => days.last_workday = true,
                text => {
                    let day = text.strip_suffix('w').and_then(|day| MONTH_DAY.parse_value(day));
                    days.nearest_workdays |= bit(day.ok_or_else(|| MONTH_DAY.syntax_error(&token))?);
                }
            },
        }
    }
    Ok(days)
}

fn parse_week_days(field: &CronToken<'_>) -> Result<WeekDays, CronError> {
    let mut days = WeekDays::default();
    for token in split_entries(field, &WEEKDAY)? {
        match WEEKDAY.parse_entry(&token)? {
            Some(FieldEntry::Any) => days.any = true,
            Some(FieldEntry::Span(first, last, step)) => days.days |= fold_sunday(bits(first, last, step)),
            None => {
                parse_nth_weekday(&token.text.to_ascii_lowercase(), &mut days)
                    .ok_or_else(|| WEEKDAY.syntax_error(&token))?;
            }
        }
    }
    Ok(days)
}

/// Parses the forms `5L` and `5#2`.
fn parse_nth_weekday(text: &str, days: &mut WeekDays) -> Option<()> {
    if let Some((day, nth)) = text.split_once('#') {
        let nth = usize::from(u8::try_from(parse_number(nth)?).ok()?).checked_sub(1)?;
        *days.nth.get_mut(nth)? |= fold_sunday(bit(WEEKDAY.parse_value(day)?));
    } else {
        days.last |= fold_sunday(bit(WEEKDAY.parse_value(text.strip_suffix('l')?)?));
    }
    Some(())
}

fn parse_years(field: &CronToken<'_>) -> Result<Option<BTreeSet<u32>>, CronError> {
    let mut years = BTreeSet::new();
    for token in split_entries(field, &YEAR)? {
        match YEAR.parse_entry(&token)?.ok_or_else(|| YEAR.syntax_error(&token))? {
            FieldEntry::Any => return Ok(None),
            FieldEntry::Span(first, last, step) => years.extend(span(first, last, step)),
        }
    }
    Ok(Some(years))
}

impl FieldKind {
    /// Parses one entry. Returns `None` if it does not use the syntax common to all fields.
    fn parse_entry(&self, token: &CronToken<'_>) -> Result<Option<FieldEntry>, CronError> {
        let text = token.text.to_ascii_lowercase();
        let (body, step) = match text.split_once('/') {
            Some((body, step)) => (body, Some(self.parse_step(step, token)?)),
            None => (text.as_str(), None),
        };
        let stride = step.unwrap_or(1);
        Ok(match (body, body.split_once('-')) {
            ("*" | "?", _) if step.is_none() => Some(FieldEntry::Any),
            ("*", _) => Some(FieldEntry::Span(self.min, self.max, stride)),
            (_, Some((first, last))) => match (self.parse_value(first), self.parse_value(last)) {
                (Some(first), Some(last)) => Some(self.range(first, last, stride, token)?),
                _ => None,
            },
            (value, None) => self.parse_value(value).map(|value| {
                // With a step, a single value starts a range up to the field's maximum. Weekday 7 then means 0.
                let first = if step.is_some() && value > self.max { self.min } else { value };
                FieldEntry::Span(first, if step.is_some() { self.max } else { first }, stride)
            }),
        })
    }

    fn parse_step(&self, text: &str, token: &CronToken<'_>) -> Result<u32, CronError> {
        parse_number(text).filter(|step| (1..=self.max).contains(step)).ok_or_else(|| {
            self.syntax_error_with_hint(token, format!("invalid interval, a step is a number from 1 to {}", self.max))
        })
    }

    fn range(&self, first: u32, last: u32, step: u32, token: &CronToken<'_>) -> Result<FieldEntry, CronError> {
        let (first, last) = match (self.max, first, last) {
            // A range may start (7-1) or end (fri-sun) on Sunday.
            (6, 7, last) if last < 7 => (0, last),
            (6, first, 0) if first > 0 => (first, 7),
            (_, first, last) => (first, last),
        };
        if first > last {
            return Err(self.syntax_error_with_hint(token, "the range runs backwards".to_owned()));
        }
        Ok(FieldEntry::Span(first, last, step))
    }

    /// Parses a number or a name. Accepts 7 as a weekday.
    fn parse_value(&self, text: &str) -> Option<u32> {
        if let Some(number) = parse_number(text) {
            let max = if self.name == WEEKDAY.name { 7 } else { self.max };
            return (self.min..=max).contains(&number).then_some(number);
        }
        (self.min..).zip(self.names).find(|(_, name)| **name == text || name.get(..3) == Some(text)).map(|(n, _)| n)
    }

    fn syntax_error(&self, token: &CronToken<'_>) -> CronError {
        let min = self.min;
        let max = self.max;
        let values = if self.names.is_empty() { format!("{min} to {max}") } else { format!("{min} to {max}, a name") };
        let special_forms = match self.name {
            "day-of-month" => ", L, LW or 15W",
            "day-of-week" => ", 5L or 5#2",
            _ => "",
        };
        self.syntax_error_with_hint(token, format!("expected *, {values}, a range a-b, a step */n{special_forms}"))
    }

    fn syntax_error_with_hint(&self, token: &CronToken<'_>, hint: String) -> CronError {
        CronError::Syntax { field: self.name, text: token.text.to_owned(), at: token.range(), hint }
    }
}

fn parse_number(text: &str) -> Option<u32> {
    let is_numeric = !text.is_empty() && text.len() <= MAX_DIGITS && text.bytes().all(|b| b.is_ascii_digit());
    is_numeric.then(|| text.parse().ok()).flatten()
}

fn span(first: u32, last: u32, step: u32) -> impl Iterator<Item = u32> {
    std::iter::successors(Some(first), move |value| value.checked_add(step)).take_while(move |value| *value <= last)
}

fn bits(first: u32, last: u32, step: u32) -> Mask {
    span(first, last, step).map(bit).fold(0, |acc, flag| acc | flag)
}

fn bit(value: u32) -> Mask {
    1_u64.checked_shl(value).unwrap_or(0)
}

/// Moves bit 7 to bit 0: both are Sunday.
fn fold_sunday(days: Mask) -> Mask {
    (days | (days >> 7)) & 0x7f
}
