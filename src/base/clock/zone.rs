//! Loads the local time zone from the machine's own zone data, as its other programs do.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use jiff::civil::date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use parking_lot::Mutex;
use quorate_core::definition::cron::Zone;
use quorate_core::time::UTC;

const SYSTEM_ZONE: &str = "/etc/localtime";
const ZONE_DATA: &str = "/usr/share/zoneinfo";
/// How soon the agent follows a change of the machine's zone.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The time zone for schedules that do not specify one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalZone {
    /// The zone name, or the UTC offset if the zone has no name.
    pub name: String,
    /// The UTC offset in each month of this year, in seconds. Different zones may have the same offsets.
    pub offsets: Vec<i32>,
    /// Why this is not the configured zone, and how to fix that.
    pub problem: Option<String>,
}

/// Returns the zone in `TZ`, or else the machine's, or else UTC.
pub fn zone() -> &'static TimeZone {
    static LOADED: Mutex<(Duration, &TimeZone)> = Mutex::new((Duration::ZERO, &UTC));
    let (reload_at, zone) = &mut *LOADED.lock();
    let now = super::monotonic();
    if now >= *reload_at {
        *reload_at = now + RELOAD_INTERVAL;
        let from_variable = std::env::var_os("TZ").and_then(|name| load(&name.to_string_lossy()));
        let current = from_variable.or_else(|| load(SYSTEM_ZONE)).unwrap_or(TimeZone::UTC);
        if current != **zone {
            // One leak for each change of the zone lets the core's times stay `Copy`.
            *zone = Box::leak(Box::new(current));
        }
    }
    zone
}

/// Loads a value of `TZ`: a name in the zone data, a path or a POSIX rule.
fn load(value: &str) -> Option<TimeZone> {
    let read = |value: &[u8]| TimeZoneDatabase::none().try_system_with_tz_env(Some(value)).ok();
    let file = Path::new(ZONE_DATA).join(value.trim_start_matches(':'));
    read(file.as_os_str().as_encoded_bytes()).or_else(|| read(value.trim().as_bytes()))
}

/// Describes the local time zone, and detects one that is configured but cannot be loaded. Reads a few small files.
pub fn local_zone() -> LocalZone {
    let now = super::local();
    let offsets = monthly_offsets(now.time_zone(), now.year());
    let offset_name = if is_utc(&offsets) { "UTC".to_owned() } else { now.strftime("UTC%:z").to_string() };
    let Some((source, name, is_readable)) = configured_zone(std::env::var_os("TZ").as_deref()) else {
        return LocalZone { name: offset_name, offsets, problem: None };
    };
    let builtin_zone = Zone::from_name(&name);
    let needs_no_data = |zone: &Zone| is_utc(&monthly_offsets(zone.rules(), now.year()));
    if is_readable || offset_name == "UTC" && builtin_zone.as_ref().is_some_and(needs_no_data) {
        return LocalZone { name, offsets, problem: None };
    }
    let fix = match builtin_zone {
        Some(zone) => format!("set timezone = {:?} in the configuration, which needs no zone data", zone.name()),
        None => "correct it, or set a zone such as timezone = \"Europe/Berlin\" in the configuration".to_owned(),
    };
    let problem = format!(
        "{source} specifies the time zone {name:?}, which this machine does not have, so schedules without a \
         `timezone` use {offset_name}: {fix}"
    );
    LocalZone { name: offset_name, offsets, problem: Some(problem) }
}

/// Returns where the zone is configured, its name, and whether it can be loaded. Returns `None` if it has no name.
fn configured_zone(variable: Option<&OsStr>) -> Option<(&'static str, String, bool)> {
    let name = |path: &str| path.rsplit("zoneinfo/").next().unwrap_or(path).trim_start_matches(':').to_owned();
    match variable.map(OsStr::to_string_lossy).as_deref() {
        Some("") => None,
        None | Some("localtime" | SYSTEM_ZONE | ":/etc/localtime") => {
            let target = std::fs::read_link(SYSTEM_ZONE).ok()?;
            Some((SYSTEM_ZONE, name(&target.to_string_lossy()), Path::new(SYSTEM_ZONE).exists()))
        }
        Some(text) => Some(("TZ", name(text), load(text).is_some())),
    }
}

/// Returns the zone's offset at the start of each month, in seconds.
fn monthly_offsets(zone: &TimeZone, year: i16) -> Vec<i32> {
    let months = (1..=12).filter_map(|month| UTC.to_timestamp(date(year, month, 1).into()).ok());
    months.map(|start| zone.to_offset(start).seconds()).collect()
}

fn is_utc(offsets: &[i32]) -> bool {
    offsets.iter().all(|offset| *offset == 0)
}
