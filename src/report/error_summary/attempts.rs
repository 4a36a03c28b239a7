//! Splits a run's error into its attempts.
//!
//! As in CTS, the error of a retried run quotes each retry, latest first, and omits the first attempt. Releases up to
//! 0.5 stored a long error without its beginning, and therefore without its latest retries.

use quorate_core::task::report::{SAME_ERROR, TRUNCATED};

const PREFIX: &str = "retry attempt #";
const SEPARATOR: &str = "': retry attempt #";

/// The attempts that a run's error describes.
#[derive(Debug)]
pub struct Attempts<'a> {
    /// The error of the latest attempt that is stored in full, or else all that is stored.
    pub latest: &'a str,
    /// The errors of the retries that are stored in full, latest first.
    pub retries: Vec<&'a str>,
    /// The number of the retry that `latest` is from, or 0 for the first attempt.
    pub latest_retry: usize,
    /// Whether the beginning of the error is missing, so that there may have been more retries.
    pub is_truncated: bool,
}

impl<'a> Attempts<'a> {
    /// Parses a stored error.
    pub fn parse(error: &'a str) -> Self {
        let quoted = error.strip_prefix(PREFIX).or_else(|| Some(error.split_once(SEPARATOR)?.1)).unwrap_or_default();
        let retries = quoted.strip_suffix('\'').unwrap_or(quoted).split(SEPARATOR);
        let retries: Vec<&str> = retries.filter_map(|retry| Some(retry.split_once(" failed '")?.1)).collect();
        let latest = retries.first().copied().unwrap_or(error);
        let retries = retries.into_iter().map(|retry| if retry == SAME_ERROR { latest } else { retry }).collect();
        let latest_retry =
            quoted.split(' ').next().and_then(|number| number.parse::<u16>().ok()).map_or(0, usize::from);
        Self { latest, latest_retry, retries, is_truncated: error.starts_with(TRUNCATED) }
    }
}

/// Whether two errors have the same summary, apart from times and request IDs.
pub fn same_cause(first: &str, second: &str) -> bool {
    stable_words(&super::summarize(first)) == stable_words(&super::summarize(second))
}

fn stable_words(summary: &str) -> Vec<&str> {
    let words: Vec<&str> = summary.split(' ').collect();
    let varies = |position: usize, word: &str| {
        let is_clock_time = word.split(':').skip(1).any(|part| part.len() == 2) && word.matches(':').count() > 1;
        let is_id = word.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= 8);
        let unit = words.get(position + 1).map(|next| next.trim_end_matches([':', ',', '.']));
        word.contains(|c: char| c.is_ascii_digit())
            && (is_clock_time || is_id || matches!(unit, Some("ms" | "milliseconds")))
    };
    words.iter().enumerate().filter(|(position, word)| !varies(*position, word)).map(|(_, word)| *word).collect()
}
