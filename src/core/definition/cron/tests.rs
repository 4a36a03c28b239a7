use proptest::prelude::*;

use super::*;
use crate::revision::Digest;

/// 1 November 2026 is a Sunday.
const START: &str = "2026-11-01 00:00:00";
const SECONDS_PER_DAY: i64 = DAY.as_secs();
const BERLIN: Option<&str> = Some("Europe/Berlin");

#[test]
fn every_cron_syntax_form_yields_the_expected_times() {
    check("*/10 * * * * * *", START, &["2026-11-01 00:00:10", "2026-11-01 00:00:20", "2026-11-01 00:00:30"]);
    check("*/15 * * * *", START, &["2026-11-01 00:15:00", "2026-11-01 00:30:00", "2026-11-01 00:45:00"]);
    check("5/20 * * * *", START, &["2026-11-01 00:05:00", "2026-11-01 00:25:00", "2026-11-01 00:45:00"]);
    check("10-12/2,40 3 * * *", START, &["2026-11-01 03:10:00", "2026-11-01 03:12:00", "2026-11-01 03:40:00"]);
    check("0 0 L * *", START, &["2026-11-30 00:00:00", "2026-12-31 00:00:00", "2027-01-31 00:00:00"]);
    check("0 0 * * 5#2", START, &["2026-11-13 00:00:00", "2026-12-11 00:00:00"]);
    check("0 0 * * fri#5", START, &["2027-01-29 00:00:00", "2027-04-30 00:00:00"]);
    check("0 0 * * 5L", START, &["2026-11-27 00:00:00", "2026-12-25 00:00:00"]);
    check("0 0 * * 7", START, &["2026-11-08 00:00:00", "2026-11-15 00:00:00"]);
    check("0 0 * * 0", START, &["2026-11-08 00:00:00", "2026-11-15 00:00:00"]);
    check("0 0 ? JAN Mon", START, &["2027-01-04 00:00:00", "2027-01-11 00:00:00"]);
    check("0 12 1 january,December ?", START, &["2026-12-01 12:00:00", "2027-01-01 12:00:00"]);
    check("0 0 1 1 * 2031", START, &["2031-01-01 00:00:00"]);
    check("30 59 23 31 12 * 2027,2030-2034/2", START, &["2027-12-31 23:59:30", "2030-12-31 23:59:30"]);
    check("0 0 29 2 *", START, &["2028-02-29 00:00:00", "2032-02-29 00:00:00"]);
    check("0 1 2 3 4 ? 2028 and more is ignored", START, &["2028-04-03 02:01:00"]);
    check("  0\t0,,0 * * *  ", START, &["2026-11-02 00:00:00"]);
}

#[test]
fn working_days_stay_within_their_month() {
    // 15 November 2026 is a Sunday, 1 November too; 31 October is a Saturday.
    check("0 0 15W * *", START, &["2026-11-16 00:00:00", "2026-12-15 00:00:00"]);
    check("0 0 31W 10 *", "2026-10-01 00:00:00", &["2026-10-30 00:00:00"]);
    check("0 0 1W 8 *", "2026-07-01 00:00:00", &["2026-08-03 00:00:00"]);
    check("0 0 LW 1,10 *", "2026-10-01 00:00:00", &["2026-10-30 00:00:00", "2027-01-29 00:00:00"]);
}

#[test]
fn a_week_may_begin_or_end_with_sunday() {
    let weekend = &["2026-11-06 00:00:00", "2026-11-07 00:00:00", "2026-11-08 00:00:00", "2026-11-13 00:00:00"];
    for text in ["0 0 * * 5-7", "0 0 * * fri-sun", "0 0 * * 5,6,0"] {
        check(text, START, weekend);
    }
    check("0 0 * * 7-1", START, &["2026-11-02 00:00:00", "2026-11-08 00:00:00", "2026-11-09 00:00:00"]);
}

#[test]
fn two_restricted_day_fields_are_joined_by_or() {
    check("0 0 13 * 5", START, &["2026-11-06 00:00:00", "2026-11-13 00:00:00", "2026-11-20 00:00:00"]);
    check("0 0 3 * 5", START, &["2026-11-03 00:00:00", "2026-11-06 00:00:00"]);
    // A step also restricts the field, so every weekday matches here.
    check("0 0 */31 * */1", START, &["2026-11-02 00:00:00", "2026-11-03 00:00:00"]);
}

#[test]
fn shorthands_expand_to_their_schedules() {
    check("@yearly", START, &["2027-01-01 00:00:00"]);
    check("@annually", START, &["2027-01-01 00:00:00"]);
    check("@monthly", START, &["2026-12-01 00:00:00"]);
    check("@weekly", START, &["2026-11-08 00:00:00"]);
    check(" @Daily ", START, &["2026-11-02 00:00:00"]);
    check("@hourly", START, &["2026-11-01 01:00:00"]);
}

#[test]
fn an_expired_or_impossible_schedule_has_no_next_time() {
    check("0 0 1 1 * 2026", START, &[]);
    check("0 0 30 2 *", START, &[]);
    check("* * * * *", "2099-12-31 23:59:00", &[]);
}

#[test]
fn an_error_is_reported_with_its_location() {
    refuse("* * * *", "missing field(s)", None);
    refuse("", "missing field(s)", None);
    refuse("61 * * * *", "syntax error in minute field: '61' at column 1", Some(&(0..2)));
    refuse("0 5,24 * * *", "syntax error in hour field: '24' at column 5", Some(&(4..6)));
    refuse("0 0 0 * *", "syntax error in day-of-month field: '0'", Some(&(4..5)));
    refuse("0 0 * foo *", "syntax error in month field: 'foo' at column 7", Some(&(6..9)));
    refuse("0 0 * * 8", "syntax error in day-of-week field: '8'", Some(&(8..9)));
    refuse("0 0 * * 5#6", "syntax error in day-of-week field: '5#6'", Some(&(8..11)));
    refuse("0 0 * * L", "syntax error in day-of-week field: 'L'", Some(&(8..9)));
    refuse("0 0 * * * 1969", "syntax error in year field: '1969'", Some(&(10..14)));
    refuse("*/0 * * * *", "invalid interval", Some(&(0..3)));
    refuse("*/60 * * * *", "invalid interval", Some(&(0..4)));
    refuse("?/2 * * * *", "syntax error in minute field", Some(&(0..3)));
    refuse("50-10 * * * *", "runs backwards", Some(&(0..5)));
    refuse("0 0 , * *", "syntax error in day-of-month field: ','", Some(&(4..5)));
    refuse("0 0 é * *", "syntax error in day-of-month field: 'é'", Some(&(4..6)));
    refuse(" @often", "unknown shorthand '@often'", Some(&(1..7)));
    assert_eq!(Cron::in_zone("@daily", Some("Mars/Base")), Err(CronError::Zone("Mars/Base".to_owned())));
}

#[test]
fn a_fixed_hour_schedule_fires_once_in_a_repeated_dst_hour() {
    // 02:00 to 03:00 occurs twice on 25 October 2026.
    let found = in_zone("30 2 * * *", (2026, 10, 24, 12), 3);
    assert_eq!(found, ["2026-10-25 02:30:00 +02:00", "2026-10-26 02:30:00 +01:00", "2026-10-27 02:30:00 +01:00"]);
    let found = in_zone("*/30 2-3 * * *", (2026, 10, 24, 12), 4);
    assert_eq!(
        found,
        [
            "2026-10-25 02:00:00 +02:00",
            "2026-10-25 02:30:00 +02:00",
            "2026-10-25 03:00:00 +01:00",
            "2026-10-25 03:30:00 +01:00"
        ]
    );
}

#[test]
fn a_fixed_hour_schedule_fires_once_after_a_skipped_dst_hour() {
    // 02:00 to 03:00 does not exist on 29 March 2026.
    let found = in_zone("30 2 * * *", (2026, 3, 28, 12), 2);
    assert_eq!(found, ["2026-03-29 03:00:00 +02:00", "2026-03-30 02:30:00 +02:00"]);
    let found = in_zone("0,30 2,3 * * *", (2026, 3, 28, 12), 3);
    assert_eq!(found, ["2026-03-29 03:00:00 +02:00", "2026-03-29 03:30:00 +02:00", "2026-03-30 02:00:00 +02:00"]);
}

#[test]
fn an_interval_stays_constant_across_dst_changes() {
    let found = in_zone("30 * * * *", (2026, 10, 24, 23), 4);
    assert_eq!(
        found,
        [
            "2026-10-25 01:30:00 +02:00",
            "2026-10-25 02:30:00 +02:00",
            "2026-10-25 02:30:00 +01:00",
            "2026-10-25 03:30:00 +01:00"
        ]
    );
    let found = in_zone("30 * * * *", (2026, 3, 29, 0), 3);
    assert_eq!(found, ["2026-03-29 01:30:00 +01:00", "2026-03-29 03:30:00 +02:00", "2026-03-29 04:30:00 +02:00"]);
    for (year, month, day) in [(2026, 10, 24), (2026, 3, 28)] {
        let cron = Cron::in_zone("*/10 * * * * * *", BERLIN).unwrap();
        let mut at = utc(year, month, day, 23);
        for _ in 0..(4 * 360) {
            let next = cron.next_after(at, &UTC).unwrap();
            assert_eq!((next - at).as_secs(), 10, "before {next:?}");
            at = next;
        }
    }
}

/// Compares against a minute-by-minute scan, in zones that shift at midnight, by half an hour, by two hours and by a
/// day.
#[test]
fn times_around_offset_changes_match_a_minute_by_minute_simulation() {
    for (name, year) in [
        ("Europe/Berlin", 2061),
        ("America/New_York", 2024),
        ("America/Santiago", 2024),
        ("America/Havana", 2024),
        ("Australia/Lord_Howe", 2024),
        ("Antarctica/Troll", 2024),
        ("Pacific/Apia", 2011),
    ] {
        let zone = Zone::from_name(name).unwrap();
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let offset = |seconds| i64::from(zone.rules().to_offset(at(seconds)).seconds());
        let local = |seconds: i64| seconds + offset(seconds);
        let first = utc(year, 1, 1, 0).as_second();
        let days = (0..365).map(|day| first + day * SECONDS_PER_DAY);
        let changes: Vec<i64> = days.filter(|day| offset(*day) != offset(day + SECONDS_PER_DAY)).collect();
        assert!(changes.len() >= 2, "{name}");
        for text in ["* * * * *", "15 * * * *", "30 2 * * *", "0 0 * * *", "*/20 0-3,23 * * *", "45 1,2 * * 0"] {
            let (cron, plain) = (Cron::in_zone(text, Some(name)).unwrap(), Cron::parse(text).unwrap());
            let names = |from: i64, to: i64| plain.next_after(at(from), &UTC).unwrap().as_second() <= to;
            for day in &changes {
                let (start, end) = (day - 4 * SECONDS_PER_DAY, day + 2 * SECONDS_PER_DAY);
                let mut latest = local(start);
                let expected = (start + 60..end).step_by(60).filter(|minute| {
                    let now = local(*minute);
                    let since = if cron.calendar.matches_every_hour() { now - 1 } else { latest };
                    latest = latest.max(now);
                    names(since, now)
                });
                let found: Vec<_> =
                    cron.times_after(at(start), &UTC).map(Timestamp::as_second).take_while(|at| *at < end).collect();
                assert_eq!(found, expected.collect::<Vec<_>>(), "{text} in {name}");
            }
        }
    }
}

/// Agents of different releases compare these hashes of their windows.
#[test]
fn the_hash_of_a_schedule_and_its_zone_never_changes() {
    for (zone, hash) in [
        (None, "11e1f21922021fe731ad84347b3f7b8e"),
        (Some("UTC"), "11e1f21922021fe731ad84347b3f7b8e"),
        (BERLIN, "c1028906ec357823c96eb47491bda79c"),
        (Some("Australia/Lord_Howe"), "f4dfffd26f2c4c99dec7735455109e2f"),
        (Some("Asia/Kathmandu"), "1e8c7aa2470da6f853a41915c95b1a0d"),
    ] {
        let cron = Cron::in_zone("0 22 L * MON-THU", zone).unwrap();
        assert_eq!(String::from(Digest::of(&cron.resolved())), hash, "{zone:?}");
    }
}

#[test]
fn zone_names_are_spelled_as_stored_tasks_have_them() {
    for name in ["UTC", "Etc/UTC", "GMT", "US/Eastern", "Asia/Calcutta", "Etc/GMT-2"] {
        assert_eq!(Zone::from_name(&name.to_lowercase()).unwrap().name(), name);
    }
    for name in ["Etc/Unknown", "localtime", "+01:00", "CET-1CEST,M3.5.0,M10.5.0/3"] {
        assert_eq!(Zone::from_name(name), None);
    }
}

#[test]
fn every_zone_can_be_read() {
    assert_eq!(Zone::names().iter().find(|name| Zone::from_name(name).is_none()), None);
    let tokyo = Zone::from_name("asia/tokyo").unwrap();
    assert_eq!((tokyo.name(), tokyo.rules().to_offset(Timestamp::UNIX_EPOCH).seconds()), ("Asia/Tokyo", 9 * 3600));
}

#[test]
fn a_schedule_that_never_runs_or_resembles_another_cron_dialect_gets_a_warning() {
    let now = utc(2026, 11, 1, 0).to_zoned_datetime(TimeZone::UTC);
    let said = |text: &str| -> String {
        schedule_warnings(&Cron::parse(text).unwrap(), &now)
            .iter()
            .map(|it| [it.message, ": ", &it.help].concat())
            .collect()
    };
    for (text, expected) in [
        ("0 9, 17 * * *", "write \"0 9,17 * * *\""),
        ("0 0 12 * * ?", "write \"0 0 12 * * ? *\" if the first is the second"),
        ("0 */5 * * * *", "or \"0 */5 * * *\" if it is the minute"),
        ("0 0 12 ? * 2-6 *", "day names"),
        ("0 0 1 * * * * /bin/backup", "the extra fields are ignored"),
        ("0 0 1 1 * 2020", "never runs"),
        ("0 0 31 2 *", "never runs"),
    ] {
        assert!(said(text).contains(expected), "{text}: {}", said(text));
    }
    for text in ["0 9,17 * * 1", "*/10 * * * * * *", "0 12 * * ? *", "0 12 ? * MON *", "0 0 1 1 * 2030", "@daily"] {
        assert_eq!(said(text), "", "{text}");
    }
}

#[test]
fn weekday_fields_that_cts_interprets_differently_are_detected() {
    for days in ["1-7", "0-0", "06", "FRI-SUN", "01-05", "1-7/2", "05L", "03#2"] {
        assert_eq!(super::weekdays_that_cts_misreads(&format!("0 0 * * 2,{days}")), [days]);
        assert_eq!(super::weekdays_that_cts_misreads(&format!("0 0 0 * * {days} *")), [days]);
    }
    for text in ["0 06 1-7 06 *", "0 0 * * 0-7,7,07,00,MON-FRI,*/2,2-7/2,5L", "@weekly"] {
        assert_eq!(super::weekdays_that_cts_misreads(text), [""; 0]);
    }
}

proptest! {
    #[test]
    fn parsing_arbitrary_text_never_panics(text in "\\PC{0,40}") {
        drop(Cron::parse(&text));
    }

    #[test]
    fn arbitrary_cron_characters_never_panic(text in "[0-9*?,/#LWlw@a-c -]{0,30}") {
        if let Ok(cron) = Cron::parse(&text) {
            let start = utc(2026, 1, 1, 0);
            prop_assert!(cron.next_after(start, &UTC).is_none_or(|next| next > start));
        }
    }

    #[test]
    fn the_next_time_is_in_the_future_and_stable(
        text in "(\\*/[1-9]|[0-5]|\\*) (\\*|[0-9]|1-4) (\\*|1|L|15W) \\* (\\*|[0-6])",
        start in 1_767_225_600_i64..1_800_000_000,
    ) {
        let cron = Cron::in_zone(&text, BERLIN).unwrap();
        let start = Timestamp::new(start, 500).unwrap();
        let next = cron.next_after(start, &UTC).unwrap();
        prop_assert!(next > start);
        // Searching again from just before the result gives the same result.
        let before = next - SignedDuration::from_millis(1);
        prop_assert_eq!(cron.next_after(before.max(start), &UTC), Some(next));
    }
}

fn check(text: &str, from: &str, expected: &[&str]) {
    let cron = Cron::parse(text).unwrap_or_else(|e| panic!("{text}: {e}"));
    let mut at = UTC.to_timestamp(from.parse().unwrap()).unwrap();
    for one in expected {
        at = cron.next_after(at, &UTC).unwrap_or_else(|| panic!("{text}: nothing after {at}"));
        assert_eq!(at.strftime("%Y-%m-%d %H:%M:%S").to_string(), *one, "{text}");
    }
    if expected.is_empty() {
        assert_eq!(cron.next_after(at, &UTC), None, "{text}");
    }
}

fn refuse(text: &str, expected: &str, span: Option<&Range<usize>>) {
    let error = Cron::parse(text).expect_err(text);
    assert!(error.to_string().contains(expected), "{text}: {error}");
    assert_eq!(error.span().as_ref(), span, "{text}");
}

fn in_zone(text: &str, from: (i16, i8, i8, i8), count: usize) -> Vec<String> {
    let cron = Cron::in_zone(text, BERLIN).unwrap();
    let (year, month, day, hour) = from;
    let format = |at: Timestamp| at.to_zoned_datetime(cron.zone_or(&UTC).clone()).strftime("%F %T %:z").to_string();
    cron.times_after(utc(year, month, day, hour), &UTC).take(count).map(format).collect()
}

fn utc(year: i16, month: i8, day: i8, hour: i8) -> Timestamp {
    UTC.to_timestamp(jiff::civil::date(year, month, day).at(hour, 0, 0, 0)).unwrap()
}
