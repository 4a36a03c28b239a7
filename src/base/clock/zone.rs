//! Detects the local time zone. chrono silently falls back to another zone if it cannot load the one in `TZ`.

use std::ffi::OsStr;
use std::path::Path;

use chrono::{Datelike as _, Local, Offset as _, TimeZone as _, Utc};
use quorate_core::definition::cron::Zone;

const SYSTEM_ZONE: &str = "/etc/localtime";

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

/// Detects the local time zone. Reads a few small files.
pub fn local_zone() -> LocalZone {
    let now = super::wall();
    let months = (1..=12).filter_map(|month| Utc.with_ymd_and_hms(now.year(), month, 1, 0, 0, 0).single());
    let offsets: Vec<i32> = months.map(|at| at.with_timezone(&Local).offset().fix().local_minus_utc()).collect();
    let offset_name =
        if offsets.iter().all(|offset| *offset == 0) { "UTC".to_owned() } else { format!("UTC{}", now.offset()) };
    let Some((source, name, is_readable)) = configured_zone(std::env::var_os("TZ").as_deref()) else {
        return LocalZone { name: offset_name, offsets, problem: None };
    };
    let builtin_zone = Zone::from_name(&name);
    // UTC needs no data.
    if is_readable || offset_name == "UTC" && builtin_zone.as_ref().is_some_and(is_utc) {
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
        Some(text) => Some(("TZ", name(text), tz::TimeZone::from_posix_tz(text).is_ok())),
    }
}

fn is_utc(zone: &Zone) -> bool {
    const HALF_A_YEAR: i64 = 182 * 24 * 60 * 60;
    let now = super::utc().timestamp();
    zone.offset(now) == 0 && zone.offset(now + HALF_A_YEAR) == 0
}
