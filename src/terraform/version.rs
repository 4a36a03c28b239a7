//! Versions of Terraform and OpenTofu.

use std::fmt;
use std::str::FromStr;

/// The minimum supported version, as (major, minor).
pub const VERSION_MIN: (u64, u64) = (0, 13);

/// A `major.minor.patch` version. A suffix (`-rc1`) is preserved for display and ignored in minimum version checks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(semver::Version);

impl Version {
    /// A released version.
    pub const fn new(major: u64, minor: u64, patch: u64) -> Self {
        Self(semver::Version::new(major, minor, patch))
    }

    /// Returns the major and minor version.
    pub fn release(&self) -> (u64, u64) {
        (self.0.major, self.0.minor)
    }

    /// Whether the version is at least `major.minor`. A prerelease is treated as its release.
    pub fn at_least(&self, major: u64, minor: u64) -> bool {
        self.release() >= (major, minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Version {
    type Err = semver::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.trim_prefix('v').parse().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_and_compared() {
        let version: Version = "v1.11.4".parse().unwrap();
        assert!(version.at_least(1, 11) && version.at_least(0, 13) && !version.at_least(1, 12));
        let preview: Version = "1.15.0-alpha20260101".parse().unwrap();
        assert!(preview.at_least(1, 15));
        assert_eq!(preview.to_string(), "1.15.0-alpha20260101");
        assert!(preview < Version::new(1, 15, 0));
        assert_eq!("1.6.0-dev+ent".parse::<Version>().unwrap().to_string(), "1.6.0-dev+ent");
        assert!("0.9.11".parse::<Version>().unwrap() < "0.13.0".parse().unwrap());
    }

    #[test]
    fn invalid_version_strings_are_rejected() {
        for text in ["", "1", "1.2", "1.2.3.4", "a.b.c", "1.2.99999999999999999999", ">= 1.2.3"] {
            assert!(text.parse::<Version>().is_err(), "{text}");
        }
    }
}
