//! Named time zones. The rules are compiled into the binary, so they are the same on every agent.

use jiff::tz::{TimeZone, TimeZoneDatabase};

/// An IANA time zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zone(TimeZone);

impl Zone {
    /// Looks up a zone by case-insensitive name, such as `Europe/Berlin`.
    pub fn from_name(name: &str) -> Option<Self> {
        TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()).map(Self)
    }

    /// Returns all zone names.
    pub fn names() -> Vec<String> {
        TimeZoneDatabase::bundled().available().map(|name| name.to_string()).collect()
    }

    /// Returns the zone name as spelled in the database.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or_default()
    }

    /// Returns the zone's offsets and transitions.
    pub fn rules(&self) -> &TimeZone {
        &self.0
    }
}
