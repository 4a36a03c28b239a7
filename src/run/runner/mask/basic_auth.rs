//! Finds the Base64 credentials of HTTP's `Basic` authentication in arbitrary output, such as that of `curl -v`.

use std::ops::Range;
use std::sync::LazyLock;

use aho_corasick::AhoCorasick;
use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};

const SCHEME: &[u8] = b"basic";
/// How much of a stream may be held back. Few servers accept a longer header.
const HEADER_MAX: usize = 16 * 1024;
/// Also decodes credentials that a client has cut off.
const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

static SCHEME_FINDER: LazyLock<AhoCorasick> = LazyLock::new(|| {
    AhoCorasick::builder().ascii_case_insensitive(true).build([SCHEME]).expect("one short pattern is within all limits")
});

/// Returns the position and the decoded text of all credentials.
pub(super) fn find(bytes: &[u8]) -> impl Iterator<Item = (Range<usize>, String)> {
    headers(bytes).filter_map(|(_, credentials)| Some((credentials.clone(), decode(&bytes[credentials])?)))
}

/// Returns the offset of the suffix of `bytes` that further output could extend to credentials, or the length of `bytes`.
pub(super) fn partial_start(bytes: &[u8]) -> usize {
    let tail = &bytes[bytes.len().saturating_sub(HEADER_MAX)..];
    let open_header = headers(tail).find(|(_, credentials)| credentials.end == tail.len());
    let is_scheme_prefix =
        |length: &usize| tail.len() >= *length && tail[tail.len() - length..].eq_ignore_ascii_case(&SCHEME[..*length]);
    let length = open_header.map(|(start, _)| tail.len() - start).or_else(|| (1..=SCHEME.len()).find(is_scheme_prefix));
    bytes.len() - length.unwrap_or(0)
}

/// Returns how much of output that is truncated at the front may be the rest of a header.
pub(super) fn leading_len(bytes: &[u8]) -> usize {
    let word_end = credentials_at(bytes, 0).end;
    let is_scheme_suffix = SCHEME.ends_with(&bytes[..word_end.min(SCHEME.len() + 1)].to_ascii_lowercase());
    let length = if is_scheme_suffix { credentials_at(bytes, word_end).end } else { word_end };
    if length <= HEADER_MAX { length } else { 0 }
}

/// Returns where each header's scheme starts, and the position of its credentials.
fn headers(bytes: &[u8]) -> impl Iterator<Item = (usize, Range<usize>)> {
    let mut previous = None;
    SCHEME_FINDER.find_iter(bytes).filter_map(move |scheme| {
        // A form's `+` is also a Base64 digit. Skipping it within credentials keeps the search linear.
        let separator = *bytes.get(scheme.end()).filter(|byte| is_separator(**byte))?;
        if separator == b'+' && previous.as_ref().is_some_and(|range: &Range<usize>| range.contains(&scheme.end())) {
            return None;
        }
        let credentials = credentials_at(bytes, scheme.end());
        previous = Some(credentials.clone());
        Some((scheme.start(), credentials))
    })
}

/// Returns the position of the Base64 digits that follow any separators at `offset`.
fn credentials_at(bytes: &[u8], offset: usize) -> Range<usize> {
    let is_digit = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let start = offset + bytes[offset..].iter().take_while(|byte| is_separator(**byte)).count();
    start..start + bytes[start..].iter().take_while(is_digit).count()
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'+')
}

/// Decodes credentials. Clients encode their text as UTF-8 or as Latin-1.
fn decode(credentials: &[u8]) -> Option<String> {
    let digits = credentials.split(|byte| *byte == b'=').next()?;
    let bytes = LENIENT.decode(&digits[..digits.len() - usize::from(digits.len() % 4 == 1)]).ok()?;
    Some(String::from_utf8(bytes).unwrap_or_else(|error| error.as_bytes().iter().copied().map(char::from).collect()))
}
