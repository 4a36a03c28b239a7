//! Versions of Terraform and OpenTofu.

use std::fmt;
use std::str::FromStr;

/// The minimum supported version, as (major, minor).
pub const VERSION_MIN: (u32, u32) = (0, 13);

/// A `major.minor.patch` version. A suffix (`-rc1`) is preserved for display and ignored in minimum version checks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    numbers: (u32, u32, u32),
    suffix: String,
}

impl Version {
    /// A released version.
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { numbers: (major, minor, patch), suffix: String::new() }
    }

    /// Returns the major and minor version.
    pub fn release(&self) -> (u32, u32) {
        (self.numbers.0, self.numbers.1)
    }

    /// Whether the version is at least `major.minor`. A prerelease is treated as its release.
    pub fn at_least(&self, major: u32, minor: u32) -> bool {
        (self.numbers.0, self.numbers.1) >= (major, minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (major, minor, patch) = self.numbers;
        write!(f, "{major}.{minor}.{patch}{}", self.suffix)
    }
}

/// A version string is not of the form `x.y.z`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a version of the form x.y.z: {0:?}")]
pub struct VersionError(String);

impl FromStr for Version {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || VersionError(text.chars().take(80).collect());
        let unprefixed = text.strip_prefix('v').unwrap_or(text);
        let end = unprefixed.find(['-', '+']).unwrap_or(unprefixed.len());
        let (numbers, suffix) = unprefixed.split_at(end);
        let parsed: Vec<u32> = numbers.split('.').map(str::parse).collect::<Result<_, _>>().map_err(|_| invalid())?;
        let [major, minor, patch] = parsed[..] else { return Err(invalid()) };
        Ok(Self { numbers: (major, minor, patch), suffix: suffix.to_owned() })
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
        assert!("0.9.11".parse::<Version>().unwrap() < "0.13.0".parse().unwrap());
    }

    #[test]
    fn invalid_version_strings_are_rejected() {
        for text in ["", "1", "1.2", "1.2.3.4", "a.b.c", "1.2.99999999999", ">= 1.2.3"] {
            assert!(text.parse::<Version>().is_err(), "{text}");
        }
    }
}
