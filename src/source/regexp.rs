//! Regular expressions in Go's syntax (RE2), as in CTS.
//!
//! The Rust library has nearly the same syntax, but rejects some Go expressions (`[\w-.]`, `\Q..\E`, a lone `{`) and
//! interprets others differently (`[a&&b]`, `\<`, `\w` beyond ASCII). So an expression is translated first: each
//! character becomes a code point escape, and each flag is applied to the items that it affects.

use std::fmt::Write as _;

use regex::Regex;

/// A one-line description of why a regular expression is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RegexpError(String);

/// Compiles an expression. If it is not valid Go syntax, tries the Rust library's syntax. The error is one line.
pub fn compile(text: &str) -> Result<Regex, RegexpError> {
    let translated =
        Translator { remaining: text, flags: Flags::default() }.translate().and_then(|it| Regex::new(&it).ok());
    translated.map_or_else(|| Regex::new(text), Ok).map_err(|error| {
        RegexpError(error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
    })
}

/// Compiles arbitrary bytes, for `fuzz/` and `tests/fuzz_brief.rs`. Returns whether they are an expression.
#[cfg(feature = "testing")]
pub fn fuzz(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| compile(text).is_ok())
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    multiline: bool,
    dot_matches_newline: bool,
    is_lazy: bool,
}

/// Translates Go syntax. Each method returns `None` on a syntax error.
struct Translator<'a> {
    remaining: &'a str,
    flags: Flags,
}

impl<'a> Translator<'a> {
    fn translate(mut self) -> Option<String> {
        let (mut out, mut flag_stack) = (String::new(), Vec::new());
        while !self.remaining.is_empty() {
            if let Some(repetition) = self.repetition() {
                out += &repetition;
            } else if self.eat("(") {
                let outer_flags = self.flags;
                let opening = self.group()?;
                if !opening.is_empty() {
                    flag_stack.push(outer_flags);
                }
                // Go allows the same name twice.
                out += if opening.ends_with('>') && out.contains(&opening) { "(" } else { &opening };
            } else if self.eat(")") {
                self.flags = flag_stack.pop()?;
                out += ")";
            } else if self.eat("|") {
                out += "|";
            } else if self.eat(r"\Q") {
                let quoted;
                (quoted, self.remaining) = self.remaining.split_once(r"\E").unwrap_or((self.remaining, ""));
                out.extend(quoted.chars().map(|c| self.apply_case_flag(&code_point_escape(c))));
            } else {
                let item = self.item()?;
                out += &self.apply_case_flag(&item);
            }
        }
        Some(out)
    }

    fn apply_case_flag(&self, item: &str) -> String {
        if self.flags.ignores_case { format!("(?i:{item})") } else { item.to_owned() }
    }

    /// Reads `*`, `+`, `?` or counts in braces. Any other brace is a literal.
    fn repetition(&mut self) -> Option<String> {
        let length = match self.remaining.strip_prefix('{') {
            None => self.remaining.starts_with(['*', '+', '?']).then_some(1)?,
            Some(after_brace) => {
                let (counts, remainder) =
                    after_brace.split_at(after_brace.find(|c: char| !c.is_ascii_digit() && c != ',')?);
                let is_count = |text: &str| text.parse::<u64>().is_ok_and(|count| count.to_string() == text);
                let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
                let are_counts = is_count(min) && (max.is_empty() || is_count(max));
                (are_counts && remainder.starts_with('}')).then_some(counts.len() + 2)?
            }
        };
        let quantifier = self.take(length);
        Some(if self.eat("?") == self.flags.is_lazy { quantifier.to_owned() } else { format!("{quantifier}?") })
    }

    /// Reads the name or flags after `(`. Returns how the group opens, which is empty for standalone flags.
    fn group(&mut self) -> Option<String> {
        if self.eat("?P<") || self.eat("?<") {
            let name;
            (name, self.remaining) = self.remaining.split_once('>')?;
            let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            // Only Go allows a digit at the start.
            let has_rust_name = !name.starts_with(|c: char| c.is_ascii_digit());
            return is_valid.then(|| if has_rust_name { format!("(?P<{name}>") } else { "(".to_owned() });
        }
        if !self.eat("?") {
            return Some("(".to_owned());
        }
        let (mut enable, mut previous) = (true, '?');
        loop {
            let c = self.next()?;
            match c {
                'i' => self.flags.ignores_case = enable,
                'm' => self.flags.multiline = enable,
                's' => self.flags.dot_matches_newline = enable,
                'U' => self.flags.is_lazy = enable,
                '-' if enable => enable = false,
                ':' | ')' if previous != '-' => return Some(if c == ':' { "(?:" } else { "" }.to_owned()),
                _ => return None,
            }
            previous = c;
        }
    }

    fn item(&mut self) -> Option<String> {
        let Flags { multiline, dot_matches_newline, .. } = self.flags;
        for (token, translation) in [
            (".", if dot_matches_newline { "(?s:.)" } else { "." }),
            ("^", if multiline { "(?m:^)" } else { "^" }),
            ("$", if multiline { "(?m:$)" } else { "$" }),
            (r"\A", "^"),
            (r"\z", "$"),
            (r"\b", r"(?-u:\b)"),
            (r"\B", r"(?-u:\B)"),
        ] {
            if self.eat(token) {
                return Some(translation.to_owned());
            }
        }
        if self.eat("[") {
            self.class()
        } else {
            self.named_class().or_else(|| self.character().map(code_point_escape))
        }
    }

    /// Reads what follows `[`.
    fn class(&mut self) -> Option<String> {
        let (open, mut items) = (if self.eat("^") { "[^" } else { "[" }, String::new());
        // As the first item, `]` is a literal.
        while items.is_empty() || !self.eat("]") {
            if let Some(class) = self.posix_class().or_else(|| self.named_class()) {
                items += &class;
                continue;
            }
            items += &code_point_escape(self.character()?);
            if !self.remaining.starts_with("-]") && self.eat("-") {
                write!(items, "-{}", code_point_escape(self.character()?)).ok()?;
            }
        }
        Some(format!("{open}{items}]"))
    }

    /// Reads `[:alpha:]` or `[:^alpha:]`.
    fn posix_class(&mut self) -> Option<String> {
        let name = self.remaining.strip_prefix("[:")?;
        let remainder = name.trim_start_matches(|c: char| c.is_ascii_lowercase() || c == '^').strip_prefix(":]")?;
        Some(self.take(self.remaining.len() - remainder.len()).to_owned())
    }

    /// Reads `\d`, `\s`, `\w`, `\pL`, `\p{Greek}`, or one of their negations.
    fn named_class(&mut self) -> Option<String> {
        let mut chars = self.remaining.strip_prefix('\\')?.chars();
        let letter = chars.next()?;
        let mut is_negated = letter.is_ascii_uppercase();
        let (items, remaining) = match letter {
            'd' | 'D' => ("0-9".to_owned(), chars.as_str()),
            's' | 'S' => (r"\t\n\f\r\x20".to_owned(), chars.as_str()),
            'w' | 'W' => ("0-9A-Za-z_".to_owned(), chars.as_str()),
            'p' | 'P' => {
                let name = chars.as_str();
                let (name, remaining) =
                    name.strip_prefix('{').map_or(name.split_at_checked(1), |it| it.split_once('}'))?;
                is_negated ^= name.starts_with('^');
                (format!(r"\p{{{}}}", name.trim_prefix('^')), remaining)
            }
            _ => return None,
        };
        self.remaining = remaining;
        Some(format!("[{}{items}]", if is_negated { "^" } else { "" }))
    }

    /// Reads a character or its escape.
    fn character(&mut self) -> Option<char> {
        if !self.eat("\\") {
            return self.next();
        }
        let octal_len = self.remaining.bytes().take(3).take_while(|digit| matches!(digit, b'0'..=b'7')).count();
        let (digits, radix) = if octal_len > 1 || self.remaining.starts_with('0') {
            (self.take(octal_len), 8)
        } else if self.eat("x{") {
            let digits;
            (digits, self.remaining) = self.remaining.split_once('}')?;
            (digits, 16)
        } else if self.eat("x") {
            (self.take(self.remaining.get(..2)?.len()), 16)
        } else {
            let c = self.next()?;
            let control = "afnrtv".find(c).map(|i| char::from(b"\x07\x0c\n\r\t\x0b"[i]));
            return control.or((c.is_ascii() && !c.is_ascii_alphanumeric()).then_some(c));
        };
        char::from_u32(u32::from_str_radix(digits, radix).ok()?)
    }

    fn next(&mut self) -> Option<char> {
        self.remaining.chars().next().inspect(|c| self.remaining = &self.remaining[c.len_utf8()..])
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let prefix;
        (prefix, self.remaining) = self.remaining.split_at(bytes);
        prefix
    }

    fn eat(&mut self, token: &str) -> bool {
        self.remaining.strip_prefix(token).map(|remaining| self.remaining = remaining).is_some()
    }
}

fn code_point_escape(c: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regexp_semantics_match_go() {
        for (text, matching, other) in [
            (r"^web[\w-.]*$", "web-1.a", "web/1"),
            (r"^\Qgo.micro\E+$", "go.microo", "goxmicro"),
            ("^web-{env}$", "web-{env}", "web-env"),
            ("^a{2}b{,2}c{01}$", "aab{,2}c{01}", "aabbc"),
            ("^[^[]+$", "a]", "a["),
            ("^[a&&b]$", "&", "c"),
            (r"\<a\>", "<a>", "a"),
            (r"^\w\b", "aé", "é"),
            (r"^(?P<1>a(?i)b)c\101", "aBcA", "aBCA"),
            (r"^[]\p{^Greek}]$", "]", "α"),
        ] {
            let regexp = compile(text).expect(text);
            assert!(regexp.is_match(matching) && !regexp.is_match(other), "{text}");
        }
    }

    #[test]
    fn groups_keep_their_numbers_and_names() {
        let regexp = compile(r"(?:a)(?P<1st>b)(?i)(?P<n>C)(?P<n>d)(\w)").unwrap();
        assert_eq!(regexp.replace("abcde", "$4$3${n}$1"), "edcb");
    }

    #[test]
    fn rust_only_regexp_syntax_works_and_errors_are_reported() {
        assert!(compile(r"(?x) ^ w \u0065 b").unwrap().is_match("web"));
        assert_eq!(compile("(").unwrap_err().to_string(), "unclosed group");
        assert!(compile("a(?=b)").unwrap_err().to_string().contains("look-around"));
        assert!(compile(&"(".repeat(100_000)).is_err());
    }

    proptest::proptest! {
        #[test]
        fn compiling_arbitrary_text_never_panics(text in r"[\[\]{}()\\^$:?*,<>=QEpPx01aé-]{0,12}") {
            drop(compile(&text));
        }
    }
}
