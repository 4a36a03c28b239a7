//! Redacts secrets from program output before it is stored or displayed.
//!
//! Output is parsed before it is redacted, because a secret can be any string, including `true` or a word in
//! Terraform's messages.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use aho_corasick::{AhoCorasick, AhoCorasickKind, Input, MatchKind};
use quorate_cluster::collections::Sort as _;
use quorate_core::definition::spec::REDACTED;
use serde_json::Value;

/// Minimum length of a redacted value. Shorter values match too many words by chance.
pub(super) const LENGTH_MIN: usize = 4;
/// Minimum length for a line of a multiline secret to also be redacted on its own.
const LINE_MIN: usize = 12;

/// The strings to redact. The default redacts nothing.
#[derive(Clone, Default)]
pub(super) struct Mask(Option<Arc<SecretMatcher>>);

/// The strings to redact and the automaton that finds them.
struct SecretMatcher {
    automaton: AhoCorasick,
    /// The strings to redact, sorted.
    patterns: Vec<String>,
    /// Length of the longest string, in bytes.
    max_pattern_len: usize,
}

impl fmt::Debug for Mask {
    /// Does not show the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mask({})", if self.0.is_some() { "on" } else { "off" })
    }
}

impl Mask {
    /// Creates a mask for these secrets and their common encodings.
    pub(super) fn new(secrets: &[String]) -> Result<Self, String> {
        let mut patterns: Vec<String> = secrets.iter().flat_map(|secret| secret_encodings(secret)).collect();
        patterns.stable_sort();
        patterns.dedup();
        if patterns.is_empty() {
            return Ok(Self(None));
        }
        // A DFA would need a kilobyte for each byte of a key.
        let kind = Some(AhoCorasickKind::ContiguousNFA);
        let result = AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).kind(kind).build(&patterns);
        let automaton = result.map_err(|_| "its secrets are too large to redact from the output".to_owned())?;
        let max_pattern_len = automaton.max_pattern_len();
        Ok(Self(Some(Arc::new(SecretMatcher { automaton, patterns, max_pattern_len }))))
    }

    /// Replaces the secrets in these bytes.
    pub(super) fn redact<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        match &self.0 {
            Some(matcher) if matcher.automaton.is_match(bytes) => {
                let mut redacted = Vec::with_capacity(bytes.len());
                matcher.automaton.replace_all_with_bytes(bytes, &mut redacted, |_, _, redacted| {
                    redacted.extend_from_slice(REDACTED.as_bytes());
                    true
                });
                Cow::Owned(redacted)
            }
            Some(_) | None => Cow::Borrowed(bytes),
        }
    }

    /// Drains and redacts the bytes that are safe to display from the front of a stream. The rest stays buffered,
    /// because it may be the start of a secret.
    pub(super) fn drain_redacted(&self, bytes: &mut Vec<u8>) -> Vec<u8> {
        let Some(matcher) = &self.0 else { return std::mem::take(bytes) };
        let (mut redacted, mut offset) = (Vec::with_capacity(bytes.len()), 0);
        loop {
            let safe_end = matcher.partial_match_start(bytes, offset);
            match matcher.automaton.find(Input::new(bytes.as_slice()).range(offset..)) {
                Some(hit) if hit.start() < safe_end => {
                    redacted.extend_from_slice(&bytes[offset..hit.start()]);
                    redacted.extend_from_slice(REDACTED.as_bytes());
                    offset = hit.end();
                }
                Some(_) | None => {
                    redacted.extend_from_slice(&bytes[offset..safe_end]);
                    bytes.drain(..safe_end);
                    return redacted;
                }
            }
        }
    }

    /// Skips the longest possible secret suffix, because output truncated at the front may start in the middle of a
    /// secret.
    pub(super) fn skip_partial_secret<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let Some(matcher) = &self.0 else { return bytes };
        let max_suffix_len = matcher.max_pattern_len.saturating_sub(1).min(bytes.len());
        // A secret that starts in the skipped part is skipped entirely.
        let found = matcher.automaton.find_iter(bytes).take_while(|found| found.start() < max_suffix_len);
        let offset = found.map(|found| found.end()).max().unwrap_or(0).max(max_suffix_len);
        &bytes[offset..]
    }

    /// Like [`Self::redact`], for text.
    pub(super) fn redact_text(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.redact(text.as_bytes())).into_owned()
    }

    /// Returns the secrets that occur in `text`, with the escaping that they have there.
    pub(super) fn find(&self, text: &str) -> Vec<String> {
        let hits = self.0.iter().flat_map(|matcher| matcher.automaton.find_iter(text));
        hits.map(|hit| text[hit.range()].to_owned()).collect()
    }

    /// Redacts a plan's changes, preserving Terraform's JSON keys and actions.
    pub(super) fn redact_changes(&self, changes: &Value) -> Value {
        self.redact_json(changes, false)
    }

    /// Redacts one or more JSON documents, keeping them valid. Returns `None` if the input is not JSON.
    pub(super) fn redact_documents(&self, bytes: &[u8]) -> Option<String> {
        let (mut documents, mut redacted) =
            (serde_json::Deserializer::from_slice(bytes).into_iter::<Value>(), String::new());
        loop {
            let start = documents.byte_offset();
            let Some(document) = documents.next().transpose().ok()? else { return Some(redacted) };
            let text = std::str::from_utf8(&bytes[start..documents.byte_offset()]).ok()?.trim();
            let chunk = match self.redact_json(&document, true) {
                masked_json if masked_json == document => format!("{text}\n"),
                masked_json if text.contains('\n') => format!("{masked_json:#}\n"),
                masked_json => format!("{masked_json}\n"),
            };
            redacted += &chunk;
        }
    }

    /// Redacts a JSON value. `is_data` marks resource data, whose keys and numbers also come from the module.
    fn redact_json(&self, value: &Value, is_data: bool) -> Value {
        let redact_field = |(key, value): (&String, &Value)| match key.as_str() {
            _ if is_data => (self.redact_text(key), self.redact_json(value, true)),
            "before" | "after" | "after_unknown" | "index" | "config_values" | "config_unknown" => {
                (key.clone(), self.redact_json(value, true))
            }
            "actions" if value.is_array() => (key.clone(), value.clone()),
            _ => (key.clone(), self.redact_json(value, false)),
        };
        match value {
            Value::String(text) => self.redact_text(text).into(),
            Value::Number(number) if matches!(self.redact(number.to_string().as_bytes()), Cow::Owned(_)) => {
                REDACTED.into()
            }
            Value::Array(items) => items.iter().map(|item| self.redact_json(item, is_data)).collect(),
            Value::Object(fields) => Value::Object(fields.iter().map(redact_field).collect()),
            Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        }
    }
}

impl quorate_terraform::run::Redact for Mask {
    fn redacted(&self, text: &str) -> String {
        self.redact_text(text)
    }
}

impl SecretMatcher {
    /// Returns the offset, at or after `offset`, of the longest suffix of `bytes` that could be the start of a secret,
    /// or the length of `bytes` if there is none.
    fn partial_match_start(&self, bytes: &[u8], offset: usize) -> usize {
        let earliest_start = bytes.len().saturating_sub(self.max_pattern_len.saturating_sub(1)).max(offset);
        let is_secret_prefix = |suffix: &[u8]| {
            let index = self.patterns.partition_point(|pattern| pattern.as_bytes() < suffix);
            let extends_suffix =
                |pattern: &String| pattern.len() > suffix.len() && pattern.as_bytes().starts_with(suffix);
            self.patterns.iter().skip(index).take(2).any(extends_suffix)
        };
        (earliest_start..bytes.len()).find(|start| is_secret_prefix(&bytes[*start..])).unwrap_or(bytes.len())
    }
}

/// Returns the forms of a secret to search for: the value itself, its JSON, Go JSON and HCL encodings, and its long
/// lines.
fn secret_encodings(secret: &str) -> Vec<String> {
    let lines = secret.lines().map(str::trim).filter(|line| line.len() >= LINE_MIN && *line != secret);
    let mut encodings: Vec<String> = lines.map(ToOwned::to_owned).collect();
    if secret.trim().len() < LENGTH_MIN {
        return encodings;
    }
    encodings.push(secret.to_owned());
    encodings.push(secret.trim().to_owned());
    let json = serde_json::to_string(secret).unwrap_or_default();
    let json = unquoted(&json).to_owned();
    encodings.push(json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026"));
    encodings.push(json);
    let hcl = quorate_terraform::hcl::quoted(secret);
    encodings.push(unquoted(&hcl).to_owned());
    encodings.retain(|pattern| pattern.len() >= LENGTH_MIN);
    encodings
}

fn unquoted(text: &str) -> &str {
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(secrets: &[&str], text: &str, expected: &str) {
        let secrets: Vec<String> = secrets.iter().map(|secret| (*secret).to_owned()).collect();
        assert_eq!(Mask::new(&secrets).unwrap().redact_text(text), expected, "{secrets:?}");
    }

    #[test]
    fn a_value_is_hidden_in_every_form_in_which_it_is_printed() {
        check(&["hunter2"], "pw=hunter2;hunter2 hunter", "pw=(sensitive value);(sensitive value) hunter");
        check(&["a<b>\"c\n"], r#"{"x":"a\u003cb\u003e\"c\n"}"#, r#"{"x":"(sensitive value)"}"#);
        check(&["a<b>\"c"], r#"x = "a<b>\"c""#, r#"x = "(sensitive value)""#);
        check(&["${x}abc"], r#"x = "$${x}abc""#, r#"x = "(sensitive value)""#);
        check(&["hunter2", "hunter22"], "hunter22", "(sensitive value)");
        check(&["a.c*"], "abcc a.c*", "abcc (sensitive value)");
    }

    #[test]
    fn lines_of_a_key_are_hidden_one_by_one_and_short_values_are_not() {
        let key = "-----BEGIN X-----\nMIIEvAIBADANBg\nab\n-----END X-----\n";
        check(&[key], "> MIIEvAIBADANBg\n> ab", "> (sensitive value)\n> ab");
        check(&["abc", "", "    "], "abc     ", "abc     ");
    }

    #[test]
    fn secrets_are_redacted_across_chunk_boundaries() {
        let secrets = ["hunter2", "hunter22", "unter3", "first line\nab\nlast line", "aaab"].map(str::to_owned);
        let mask = Mask::new(&secrets).unwrap();
        let message = "pw=hunter22;hunter2 hunter hunter3 first line\nab\nlast line first line\nac aaaab aaa";
        for step in 1..message.len() {
            let (mut bytes, mut redacted) = (Vec::new(), Vec::new());
            for chunk in message.as_bytes().chunks(step) {
                bytes.extend_from_slice(chunk);
                redacted.extend(mask.drain_redacted(&mut bytes));
                assert!(bytes.len() < 23, "only a beginning is held back");
            }
            redacted.extend_from_slice(&mask.redact(&bytes));
            assert_eq!(String::from_utf8(redacted).unwrap(), mask.redact_text(message), "{step}");
        }
        let mut bytes = b"nothing is held back here".to_vec();
        assert_eq!((mask.drain_redacted(&mut bytes).len(), bytes.len()), (25, 0));
    }

    #[test]
    fn a_truncated_secret_is_fully_hidden() {
        let secrets = ["hunter2", "first line\nab\nlast line", "pw"].map(str::to_owned);
        let mask = Mask::new(&secrets).unwrap();
        let message =
            "first line\nab\nlast linehunter2 first line\nab\nlast line, and more than long enough; hunter2 it is";
        for cut in 0..message.len() {
            let redacted =
                String::from_utf8(mask.redact(mask.skip_partial_secret(&message.as_bytes()[cut..])).into_owned())
                    .unwrap();
            let whole = mask.redact_text(message);
            assert!(whole.ends_with(&redacted), "{cut}: {redacted}");
        }
        let redacted = mask.redact(mask.skip_partial_secret(&message.as_bytes()[25..])).into_owned();
        assert_eq!(redacted, b", and more than long enough; (sensitive value) it is");
        assert_eq!(Mask::default().skip_partial_secret(b"x"), b"x");
    }

    #[test]
    fn redacted_plan_changes_remain_valid_json() {
        let mask = Mask::new(&["true", "create", "after", "8080", "hunter2"].map(str::to_owned)).unwrap();
        let change = |after: Value| serde_json::json!({"change": {"actions": ["create"], "after": after}});
        let plan = change(serde_json::json!({"on": true, "port": 8080, "n": 1, "hunter2": ["pw=hunter2"]}));
        let redacted =
            change(serde_json::json!({"on": true, "port": REDACTED, "n": 1, REDACTED: [format!("pw={REDACTED}")]}));
        assert_eq!(mask.redact_changes(&plan), redacted);
    }

    #[test]
    fn redacted_documents_remain_valid_json() {
        let mask = Mask::new(&["5432", "true", "a\"b\\c"].map(str::to_owned)).unwrap();
        let redacted = mask.redact_documents(b"[5432, true, \"a\\\"b\\\\c\"]\n[1.50, true]\n").unwrap();
        assert_eq!(redacted, format!("[\"{REDACTED}\",true,\"{REDACTED}\"]\n[1.50, true]\n"));
        assert_eq!(mask.redact_documents(b"{} port 5432"), None);
    }

    #[test]
    fn unicode_secrets_and_large_secret_sets_are_redacted() {
        check(&["pässwörd€"], "a pässwörd€", "a (sensitive value)");
        let many: Vec<String> = (0..2_000).map(|n| format!("secret-{n}-end")).collect();
        assert_eq!(Mask::new(&many).unwrap().redact_text("a secret-1999-end"), "a (sensitive value)");
    }

    #[test]
    fn an_empty_mask_does_not_copy_its_input() {
        assert!(matches!(Mask::default().redact(b"x"), Cow::Borrowed(_)));
        assert_eq!(format!("{:?}", Mask::new(&["hunter2".to_owned()]).unwrap()), "Mask(on)");
    }
}
