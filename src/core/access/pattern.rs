//! Case-sensitive name patterns: `*` matches any string, and `?` matches one character.

/// Maximum pattern length, in bytes.
pub const PATTERN_MAX: usize = 128;

/// Why a pattern is invalid. The message completes a sentence that starts with the pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is empty.
    #[error("is empty; \"*\" matches everything")]
    Empty,
    /// The pattern is too long. Contains its length in bytes.
    #[error("has {0} bytes, the limit is {PATTERN_MAX}")]
    TooLong(usize),
    /// The pattern has a control character, or a slash outside a URI.
    #[error("has a character that is not allowed in names")]
    InvalidCharacter,
}

/// Validates a pattern.
pub fn check_pattern(pattern: &str) -> Result<(), PatternError> {
    if pattern.is_empty() {
        return Err(PatternError::Empty);
    }
    if pattern.len() > PATTERN_MAX {
        return Err(PatternError::TooLong(pattern.len()));
    }
    if pattern.chars().any(|c| c.is_control() || c == '/' && !pattern.contains("://")) {
        return Err(PatternError::InvalidCharacter);
    }
    Ok(())
}

/// Whether `pattern` matches all of `text`. Takes at most (pattern length) x (text length) steps.
pub fn matches(pattern: &str, text: &str) -> bool {
    wildmatch::WildMatch::new(pattern).matches(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_must_match_the_whole_string() {
        for (pattern, fits, other) in [
            ("web-*", &["web-", "web-1", "web-a-b"][..], &["web", "xweb-1", "Web-1", ""][..]),
            ("*", &["", "x"], &[]),
            ("web", &["web"], &["web1", "we"]),
            ("w?b", &["web", "wüb"], &["wb", "weeb"]),
            ("*-prod", &["a-prod", "-prod", "a-prod-prod"], &["prod", "a-prod2"]),
            ("**?", &["a", "*", "ab"], &[""]),
            ("a\\*[b]", &["a\\[b]", "a\\x[b]"], &["a*[b]", "a\\b"]),
            ("a*b*c", &["abc", "aXbYc", "abbcc"], &["ab", "acb"]),
            ("*.ops.example", &["a.ops.example"], &["a.ops.example.evil", "aXopsXexample"]),
        ] {
            assert!(fits.iter().all(|text| matches(pattern, text)), "{pattern}");
            assert!(!other.iter().any(|text| matches(pattern, text)), "{pattern}");
        }
    }

    #[test]
    fn a_hostile_pattern_is_matched_quickly() {
        // A search that tries every length of every star takes exponential time.
        assert!(!matches(&"*a".repeat(60), &"a".repeat(59)));
        assert!(!matches(&format!("{}b", "*a".repeat(60)), &"a".repeat(4096)));
    }

    #[test]
    fn an_invalid_pattern_is_reported() {
        assert!(check_pattern("web-*").is_ok() && check_pattern("spiffe://edge/ops/*").is_ok());
        assert!(check_pattern("").unwrap_err().to_string().contains("is empty"));
        assert!(check_pattern(&"x".repeat(129)).unwrap_err().to_string().contains("129 bytes"));
        assert!(check_pattern("a/b").is_err() && check_pattern("a\nb").is_err());
    }
}
