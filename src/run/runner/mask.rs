//! Redacts secrets from program output before it is stored or displayed.
//!
//! Output is parsed before it is redacted, because a secret can be any string, including `true` or a word in
//! Terraform's messages.
//!
//! JSON and URLs can escape any character, and encoders differ in which ones they escape. Secrets are therefore also
//! searched for in the unescaped output, and in the credentials of `Basic` authentication. Code that later decodes
//! redacted output finds no secret in it.

mod basic_auth;
mod unescape;

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use quorate_cluster::collections::Sort as _;
use quorate_core::definition::spec::REDACTED;
use serde_json::Value;

use self::unescape::{Escaping, Unescaped};

/// Minimum length of a redacted value. Shorter values match too many words by chance.
pub(super) const LENGTH_MIN: usize = 4;
/// Minimum length for a line of a multiline secret to also be redacted on its own.
const LINE_MIN: usize = 12;
/// How often output is unescaped. A JSON string may contain JSON, such as an HTTP response in Ansible's result, and a
/// URL another URL.
const ESCAPE_LEVELS: usize = 4;
/// The most that truncation leaves of one escaped character: a surrogate pair without its first backslash.
const PARTIAL_ESCAPE_MAX: usize = r"ud83d\ude00".len();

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
        Self::default().with(secrets)
    }

    /// Returns a mask that redacts these secrets too.
    pub(super) fn with(&self, secrets: &[String]) -> Result<Self, String> {
        let mut patterns: Vec<String> = secrets.iter().flat_map(|secret| secret_encodings(secret)).collect();
        patterns.extend(self.0.iter().flat_map(|matcher| &matcher.patterns).cloned());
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
        let hits = self.hits(bytes);
        if hits.is_empty() { Cow::Borrowed(bytes) } else { Cow::Owned(replace(bytes, &hits)) }
    }

    /// Drains and redacts the bytes that are safe to display from the front of a stream. The rest stays buffered,
    /// because it may be the start of a secret.
    pub(super) fn drain_redacted(&self, bytes: &mut Vec<u8>) -> Vec<u8> {
        let Some(matcher) = &self.0 else { return std::mem::take(bytes) };
        let (mut hits, partial_start) = (self.hits(bytes), matcher.partial_match_start(bytes, ESCAPE_LEVELS));
        let complete_count = hits.partition_point(|hit| hit.end <= partial_start);
        let safe_end = hits.drain(complete_count..).next().map_or(partial_start, |hit| hit.start.min(partial_start));
        replace(bytes.drain(..safe_end).as_slice(), &hits)
    }

    /// Skips the longest possible secret suffix, because output truncated at the front may start in the middle of a
    /// secret.
    pub(super) fn skip_partial_secret<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let Some(matcher) = &self.0 else { return bytes };
        let suffix_end = partial_secret_len(bytes, matcher.max_pattern_len - 1 + PARTIAL_ESCAPE_MAX, ESCAPE_LEVELS);
        // A secret that starts in the skipped part is skipped entirely, and so are credentials whose scheme does.
        let is_cut = |hit: &Range<usize>| hit.start < suffix_end || self.hits(&bytes[suffix_end..hit.end]).is_empty();
        let last_skipped = self.hits(bytes).into_iter().take_while(is_cut).last();
        &bytes[last_skipped.map_or(0, |hit| hit.end).max(suffix_end)..]
    }

    /// Returns the positions of the secrets, in order and without overlaps.
    fn hits(&self, bytes: &[u8]) -> Vec<Range<usize>> {
        let mut hits = self.0.as_ref().map_or_else(Vec::new, |matcher| matcher.find(bytes, ESCAPE_LEVELS));
        hits.stable_sort_by_key(|hit| hit.start);
        hits.dedup_by(|hit, previous| {
            let overlaps = hit.start < previous.end;
            if overlaps {
                previous.end = previous.end.max(hit.end);
            }
            overlaps
        });
        hits
    }

    /// Like [`Self::redact`], for text.
    pub(super) fn redact_text(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.redact(text.as_bytes())).into_owned()
    }

    /// Returns the secrets that occur in `text`, with the escaping that they have there.
    pub(super) fn find(&self, text: &str) -> Vec<String> {
        self.hits(text.as_bytes()).into_iter().map(|hit| text[hit].to_owned()).collect()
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

impl SecretMatcher {
    /// Returns the positions of the secrets that are escaped up to `levels` times.
    fn find(&self, bytes: &[u8], levels: usize) -> Vec<Range<usize>> {
        let mut hits: Vec<_> = self.automaton.find_iter(bytes).map(|hit| hit.range()).collect();
        if levels > 0 {
            let has_secret = |(_, text): &(_, String)| !self.find(text.as_bytes(), levels - 1).is_empty();
            hits.extend(basic_auth::find(bytes).filter(has_secret).map(|(credentials, _)| credentials));
        }
        for text in unescape(bytes, levels) {
            let escaped_hits = self.find(&text.bytes, levels - 1).into_iter();
            hits.extend(escaped_hits.map(|hit| text.source_offset(hit.start)..text.source_offset(hit.end)));
        }
        hits
    }

    /// Returns the offset of the longest suffix of `bytes` that could be the start of a secret that is escaped up to
    /// `levels` times, or the length of `bytes` if there is none.
    fn partial_match_start(&self, bytes: &[u8], levels: usize) -> usize {
        let escaped_start = unescape(bytes, levels)
            .map(|text| text.source_offset(self.partial_match_start(&text.bytes, levels - 1)))
            .fold(basic_auth::partial_start(bytes), usize::min);
        let earliest_start = bytes.len().saturating_sub(self.max_pattern_len - 1);
        let is_secret_prefix = |suffix: &[u8]| {
            let index = self.patterns.partition_point(|pattern| pattern.as_bytes() < suffix);
            let extends_suffix =
                |pattern: &String| pattern.len() > suffix.len() && pattern.as_bytes().starts_with(suffix);
            self.patterns.iter().skip(index).take(2).any(extends_suffix)
        };
        (earliest_start..escaped_start).find(|start| is_secret_prefix(&bytes[*start..])).unwrap_or(escaped_start)
    }
}

/// Returns the output with one level of each kind of escape decoded. The kinds are decoded separately, because a secret
/// may itself contain what looks like the other kind.
fn unescape(bytes: &[u8], levels: usize) -> impl Iterator<Item = Unescaped> {
    let kinds: &[Escaping] = if levels == 0 { &[] } else { &[Escaping::Json, Escaping::Percent] };
    kinds.iter().filter_map(|kind| Unescaped::new(bytes, *kind))
}

/// Returns the length of the prefix that has `length` bytes after it is unescaped up to `levels` times, or that may be
/// the rest of `Basic` credentials.
fn partial_secret_len(bytes: &[u8], length: usize, levels: usize) -> usize {
    unescape(bytes, levels)
        .map(|text| text.source_offset(partial_secret_len(&text.bytes, length, levels - 1)))
        .fold(length.min(bytes.len()).max(basic_auth::leading_len(bytes)), usize::max)
}

fn replace(bytes: &[u8], hits: &[Range<usize>]) -> Vec<u8> {
    let (mut redacted, mut offset) = (Vec::with_capacity(bytes.len()), 0);
    for hit in hits {
        redacted.extend_from_slice(&bytes[offset..hit.start]);
        redacted.extend_from_slice(REDACTED.as_bytes());
        offset = hit.end;
    }
    redacted.extend_from_slice(&bytes[offset..]);
    redacted
}

/// Returns the forms of a secret to search for: the value itself, its HCL encoding, and its long lines.
fn secret_encodings(secret: &str) -> Vec<String> {
    let lines = secret.lines().map(str::trim).filter(|line| line.len() >= LINE_MIN && *line != secret);
    let mut encodings: Vec<String> = lines.map(ToOwned::to_owned).collect();
    if secret.trim().len() >= LENGTH_MIN {
        let hcl = quorate_terraform::hcl::quoted(secret);
        encodings.extend([secret, secret.trim(), unquoted(&hcl)].map(ToOwned::to_owned));
    }
    let in_urls: Vec<String> = encodings.iter().flat_map(|text| after_percent_decoding(text)).collect();
    encodings.extend(in_urls);
    encodings.retain(|pattern| pattern.len() >= LENGTH_MIN);
    encodings
}

/// Returns what else decoding a URL or form can make of a secret. A form writes a space as `+`, and some clients leave a
/// `%` as it is, so that it is decoded with the escapes around it.
fn after_percent_decoding(secret: &str) -> impl Iterator<Item = String> {
    let decoded = Unescaped::new(secret.as_bytes(), Escaping::Percent)
        .filter(|text| text.source_offset(text.bytes.len()) == secret.len());
    decoded.and_then(|text| String::from_utf8(text.bytes).ok()).into_iter().chain([secret.replace(' ', "+")])
}

fn unquoted(text: &str) -> &str {
    text.strip_circumfix('"', '"').unwrap_or(text)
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

    const SECRET: &str = "pä<ss>/\"w\\😀\n&rd";
    /// [`SECRET`] as Python, Go, PHP and .NET encode it, and with every character escaped.
    const ENCODED: [&str; 5] = [
        r#"p\u00e4<ss>/\"w\\\ud83d\ude00\n&rd"#,
        r#"pä\u003css\u003e/\"w\\😀\n\u0026rd"#,
        r#"p\u00e4<ss>\/\"w\\\ud83d\ude00\n&rd"#,
        r"p\u00E4\u003Css\u003E/\u0022w\\\uD83D\uDE00\n\u0026rd",
        r"\u0070\u00e4\u003c\u0073\u0073\u003e\u002f\u0022\u0077\u005c\uD83D\ude00\u000a\u0026\u0072\u0064",
    ];

    /// Each encoding, also inside one and two more JSON strings.
    fn encoded_secrets() -> impl Iterator<Item = String> {
        let escape_again = |text: &String| Some(unquoted(&Value::from(text.as_str()).to_string()).to_owned());
        ENCODED.into_iter().flat_map(move |text| std::iter::successors(Some(text.to_owned()), escape_again).take(3))
    }

    #[test]
    fn a_secret_is_hidden_in_every_json_encoding_and_the_other_escapes_are_kept() {
        for encoded in encoded_secrets() {
            let around = |text: &str| format!(r"C:\dir \\ \ud83d \u00e4{text}\n\u00");
            check(&[SECRET], &around(&encoded), &around(REDACTED));
        }
        check(&["key\nMIIE/vAI+BADANBg\nend"], r"> MIIE\/vAI\u002BBADANBg\n", r"> (sensitive value)\n");
        check(&["north"], r"C:\north", r"C:\(sensitive value)");
        check(&[r"abc\"], r#""abc\\""#, r#""(sensitive value)""#);
    }

    #[test]
    fn an_escaped_secret_is_hidden_wherever_the_output_is_split_or_truncated() {
        let mask = Mask::new(&[SECRET.to_owned()]).unwrap();
        let padding = ".".repeat(40);
        for encoded in encoded_secrets() {
            let message = format!("{encoded}{padding}{encoded}\\");
            let expected = format!("{REDACTED}{padding}{REDACTED}\\");
            for step in 1..encoded.len() {
                assert_eq!(redact_in_chunks(&mask, &message, step), expected, "{encoded} {step}");
                let rest = mask.redact(mask.skip_partial_secret(&message.as_bytes()[step..]));
                assert!(expected.as_bytes().ends_with(&rest) && rest.starts_with(b"."), "{encoded} {step}");
            }
        }
    }

    const KEY: &str = "pä+ss w/rd=&😀";
    /// [`KEY`] as clients write it into a URL or a form.
    const IN_URLS: [&str; 8] = [
        "p%C3%A4%2Bss+w%2Frd%3D%26%F0%9F%98%80",
        "p%c3%a4%2bss+w%2frd%3d%26%f0%9f%98%80",
        "p%C3%A4%2Bss%20w/rd%3D%26%F0%9F%98%80",
        "p%C3%A4+ss%20w/rd=&%F0%9F%98%80",
        "%70%E4%2B%73%73%20w%2Frd%3D%26😀",
        // In the parameter of a redirect, in a JSON string, and in JSON that a form posts.
        "p%25C3%25A4%252Bss%2Bw%252Frd%253D%2526%25F0%259F%2598%2580",
        r"p%C3%A4\u002Bss%20w\/rd=\u0026%F0%9F%98%80",
        "p%5Cu00e4%2Bss+w%2Frd%3D%26%5Cud83d%5Cude00",
    ];

    /// Checks that each text is hidden after `prefix`, wherever the output is split or truncated.
    fn check_everywhere(secret: &str, prefix: &str, texts: &[&str]) {
        let (mask, padding) = (Mask::new(&[secret.to_owned()]).unwrap(), ".".repeat(60));
        for text in texts {
            let message = format!("{prefix}{text}{padding}{prefix}{text}\r\n50% %zz %2");
            let expected = format!("{prefix}{REDACTED}{padding}{prefix}{REDACTED}\r\n50% %zz %2");
            assert_eq!(mask.redact_text(&message), expected, "{text}");
            for step in 1..prefix.len() + text.len() {
                assert_eq!(redact_in_chunks(&mask, &message, step), expected, "{text} {step}");
                let rest = mask.redact(mask.skip_partial_secret(&message.as_bytes()[step..]));
                assert!(expected.as_bytes().ends_with(&rest), "{text} {step}");
            }
        }
    }

    #[test]
    fn a_secret_is_hidden_in_every_percent_encoding() {
        check_everywhere(KEY, "key=", &IN_URLS);
        check_everywhere("50%41 off", "key=", &["50%2541+off", "50%41%20off"]);
        check_everywhere(r"a\nb c", "key=", &["a%5Cnb+c", r"a\nb%20c"]);
        check(&["100%e9ä"], r"100%e9\u00e4", REDACTED);
        check(&["hunter%"], "hunter", "hunter");
    }

    #[test]
    fn basic_credentials_are_hidden_only_if_they_contain_a_secret() {
        let encode = |bytes: &[u8]| base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes);
        let secret = "pä???>>> wd";
        for user in ["", "a", "a-rather-long-user-name@example.com"] {
            let latin_1: Vec<u8> = format!("{user}:{secret}").chars().map(|it| u8::try_from(it).unwrap()).collect();
            let form = format!("{user}:p%C3%A4%3F%3F%3F%3E%3E%3E+wd");
            for text in [format!("{user}:{secret}").as_bytes(), &latin_1, form.as_bytes()].map(encode) {
                let escaped = text.replace('/', r"\/").replace('+', r"\u002B").replace('=', r"\u003d");
                let in_url = text.replace('/', "%2F").replace('+', "%2B").replace('=', "%3D");
                for prefix in ["> Authorization: Basic ", "basic  ", "BASIC%20", "auth=Basic+"] {
                    check_everywhere(secret, prefix, &[&text, text.trim_end_matches('='), &escaped, &in_url]);
                }
            }
        }
        let public = format!("Basic {}, Basic realm=\"x\", basic usage", encode(b"guest:guest"));
        check(&[secret], &public, &public);
    }

    fn redact_in_chunks(mask: &Mask, message: &str, step: usize) -> String {
        let (mut bytes, mut redacted) = (Vec::new(), Vec::new());
        for chunk in message.as_bytes().chunks(step) {
            bytes.extend_from_slice(chunk);
            redacted.extend(mask.drain_redacted(&mut bytes));
        }
        String::from_utf8([&redacted, &*mask.redact(&bytes)].concat()).unwrap()
    }

    #[test]
    fn the_summary_of_an_ansible_failure_has_no_secret() {
        let mask = Mask::new(&[SECRET.to_owned()]).unwrap();
        for encoded in encoded_secrets() {
            let output = mask.redact_text(&format!(r#"fatal: [lb]: FAILED! => {{"msg": "n\u00f6 {encoded}"}}"#));
            assert_eq!(quorate_report::error_summary::summarize(&output), format!("lb failed: nö {REDACTED}"));
        }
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
        assert_eq!(redacted, b"more than long enough; (sensitive value) it is");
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
