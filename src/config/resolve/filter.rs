//! Checks the grammar of Consul's filter expressions (`go-bexpr`), so that a mistake is known before Consul refuses it.
//!
//! # Not here
//!
//! The names of fields, which differ between the endpoints of Consul.

use crate::diagnostic::{Diagnostic, Problems};
use crate::read::Spanned;

/// Deeper expressions are not checked, so that they cannot exhaust the stack.
const DEPTH_MAX: usize = 50;
const COMPARISON: &str = "a comparison such as `Service.Port == 80`";
const OPERATOR: &str = "`==`, `!=`, `contains`, `matches`, `is empty` or `in`";

/// Warns about a filter that Consul cannot parse. It is no error, because a newer Consul may know more.
pub(super) fn check(filter: Option<&Spanned<String>>, problems: &mut Problems) {
    let Some(filter) = filter.filter(|filter| !filter.value.is_empty()) else { return };
    if let Some(mistake) = mistake(&filter.value) {
        let warning = Diagnostic::warning("Consul will refuse this `filter`, so the task cannot run");
        problems
            .add(warning.at(&filter.span, mistake).help("for example filter = \"Service.Tags contains \\\"prod\\\"\""));
    }
}

/// Warns about a filter that selects other instances with `regexp` than with `names`.
pub(super) fn check_with_regexp(filter: Option<&Spanned<String>>, problems: &mut Problems) {
    if let Some(filter) = filter.filter(|filter| filter.value.contains("Checks.Status")) {
        let message = "with `regexp`, this `filter` sees only passing instances, as in CTS; with `names` it would see \
                       those with warning and critical checks too";
        let warning = Diagnostic::weak(message).at(&filter.span, "a condition on `Checks.Status`");
        problems
            .add(warning.help("list the services in `names`, or remove the condition if passing instances are enough"));
    }
}

/// Describes the mistake in an expression, if it has one.
fn mistake(text: &str) -> Option<String> {
    let mut parser = Parser { text, furthest: 0, expected: COMPARISON, depth: 0, is_too_deep: false };
    if let Some(end) = parser.any(parser.blanks(0)).map(|end| parser.blanks(end)) {
        if end == text.len() {
            return None;
        }
        parser.expect(end, "`and` or `or`");
    }
    let rest = &text[parser.furthest..];
    let place = if rest.is_empty() { "at the end".to_owned() } else { format!("before `{rest}`") };
    (!parser.is_too_deep).then(|| format!("expected {} {place}", parser.expected))
}

/// Each method parses one rule of the grammar at a position, and returns the position behind it.
struct Parser<'a> {
    text: &'a str,
    /// The furthest position at which something was missing.
    furthest: usize,
    expected: &'static str,
    depth: usize,
    is_too_deep: bool,
}

impl Parser<'_> {
    fn expect(&mut self, at: usize, what: &'static str) {
        if at > self.furthest {
            (self.furthest, self.expected) = (at, what);
        }
    }

    /// Behind all characters of this kind.
    fn skip(&self, at: usize, is_kind: impl Fn(char) -> bool) -> usize {
        let rest = &self.text[at..];
        at + rest.find(|c| !is_kind(c)).unwrap_or(rest.len())
    }

    fn blanks(&self, at: usize) -> usize {
        self.skip(at, |c| matches!(c, ' ' | '\t' | '\r' | '\n'))
    }

    fn sign(&self, at: usize, sign: &str) -> Option<usize> {
        self.text[at..].starts_with(sign).then(|| at + sign.len())
    }

    /// Words with blanks before each.
    fn words(&self, at: usize, words: &str) -> Option<usize> {
        words.split(' ').try_fold(at, |at, word| self.sign(self.blanks(at), word).filter(|_| self.blanks(at) > at))
    }

    /// The same with blanks behind, before `next`.
    fn joint(&mut self, at: usize, words: &str, next: &'static str) -> Option<usize> {
        let end = self.words(at, words)?;
        let start = self.blanks(end);
        if start == self.text.len() {
            self.expect(start, next);
        }
        (start > end).then_some(start)
    }

    fn any(&mut self, at: usize) -> Option<usize> {
        let mut end = self.all(at)?;
        while let Some(next) = self.joint(end, "or", COMPARISON).and_then(|next| self.all(next)) {
            end = next;
        }
        Some(end)
    }

    fn all(&mut self, at: usize) -> Option<usize> {
        let mut end = self.one(at)?;
        while let Some(next) = self.joint(end, "and", COMPARISON).and_then(|next| self.one(next)) {
            end = next;
        }
        Some(end)
    }

    fn one(&mut self, at: usize) -> Option<usize> {
        let not = self.sign(at, "not").filter(|end| self.blanks(*end) > *end);
        let group = self.sign(at, "(");
        if not.or(group).is_none() {
            return self.comparison(at);
        }
        if self.depth == DEPTH_MAX {
            self.is_too_deep = true;
            return None;
        }
        self.depth += 1;
        let end = match (not, group) {
            (Some(not), _) => self.one(self.blanks(not)),
            (None, group) => self.any(self.blanks(group?)).and_then(|end| {
                let end = self.blanks(end);
                self.expect(end, "`)`");
                self.sign(end, ")")
            }),
        };
        self.depth -= 1;
        end
    }

    fn comparison(&mut self, at: usize) -> Option<usize> {
        if let Some(left) = self.selector(at) {
            if let Some(end) = self.words(left, "is empty").or_else(|| self.words(left, "is not empty")) {
                return Some(end);
            }
            let start = self.blanks(left);
            let sign = self.sign(start, "==").or_else(|| self.sign(start, "!=")).map(|end| self.blanks(end));
            let words = ["contains", "not contains", "matches", "not matches"];
            let right = sign.or_else(|| words.iter().find_map(|words| self.joint(left, words, "a value")));
            if let Some(right) = right {
                self.expect(right, "a value");
                return self.value(right);
            }
            self.expect(start, OPERATOR);
        }
        self.expect(at, COMPARISON);
        let left = self.value(at)?;
        self.expect(self.blanks(left), OPERATOR);
        let field = "a field such as `Service.Tags`";
        let right = self.joint(left, "in", field).or_else(|| self.joint(left, "not in", field))?;
        self.expect(right, field);
        self.selector(right)
    }

    fn selector(&self, at: usize) -> Option<usize> {
        if let Some(list) = self.sign(at, "[") {
            let mut end = self.string(self.blanks(list))?;
            while let Some(next) = self.sign(end, ",") {
                end = self.string(self.blanks(next))?;
            }
            return self.sign(self.blanks(end), "]");
        }
        if let Some(mut end) = self.sign(at, "\"") {
            while let Some(start) = self.sign(end, "/") {
                end = self.skip(start, |c| c.is_alphanumeric() || "-_.~:|".contains(c));
            }
            return self.sign(end, "\"");
        }
        let name = |at: usize| {
            let is_name = self.text[at..].starts_with(|c: char| c.is_ascii_alphabetic());
            is_name.then(|| self.skip(at, |c| c.is_ascii_alphanumeric() || matches!(c, '_' | '/')))
        };
        let mut end = name(at)?;
        loop {
            let field = self.sign(end, ".").and_then(|at| {
                name(at).or_else(|| Some(self.skip(at, |c| c.is_ascii_digit())).filter(|end| *end > at))
            });
            let index = || self.sign(self.blanks(self.string(self.blanks(self.sign(end, "[")?))?), "]");
            match field.or_else(index) {
                Some(next) => end = next,
                None => return Some(end),
            }
        }
    }

    fn value(&self, at: usize) -> Option<usize> {
        self.selector(at).or_else(|| self.string(at)).or_else(|| {
            let start = self.sign(at, "-").unwrap_or(at);
            let end = self.skip(start, |c| c.is_ascii_digit() || c == '.');
            let is_number = end > start && self.text[start..end].parse::<f64>().is_ok();
            let is_over = self.text[end..].is_empty() || self.blanks(end) > end || self.sign(end, ")").is_some();
            (is_number && is_over).then_some(end)
        })
    }

    fn string(&self, at: usize) -> Option<usize> {
        let quote = ["\"", "`"].into_iter().find(|quote| self.sign(at, quote).is_some())?;
        self.text[at + 1..].find(quote).map(|length| at + 1 + length + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_that_consul_accepts_are_accepted() {
        for text in [
            "Service.Tags contains \"prod\"",
            "Service.Tags contains prod",
            "\"prod\" in Service.Tags and not (Node.Meta.zone == `a` or Service.Port != 80)",
            "Service.Meta[\"a b\"] is not empty",
            "Service.Meta is empty or Checks.Status==passing",
            " ( Service.ID not matches \"^web-[0-9]+$\" ) ",
            "not not Node.Node not contains -1.5",
            "\"a\" not in Service.Tags",
            "Node.Node in [\"a\", \"b\"]",
            "Service.Kind == \"\"",
        ] {
            assert_eq!(mistake(text), None, "{text}");
        }
        assert_eq!(mistake(&"(".repeat(100_000)), None, "not checked");
    }

    #[test]
    fn a_mistake_is_named_with_its_location() {
        for (text, expected) in [
            ("Service.Tags contains", "a value at the end"),
            ("Service.Tags contains ", "a value at the end"),
            ("Service.Port ==", "a value at the end"),
            ("Service.Port = 80", "`==`, `!=`, `contains`, `matches`, `is empty` or `in` before `= 80`"),
            ("Service.Port == 80 and", "a comparison such as `Service.Port == 80` at the end"),
            ("Service.Port == 80 && x", "`and` or `or` before `&& x`"),
            ("(Service.Port == 80", "`)` at the end"),
            ("Service.ID == web-1", "`and` or `or` before `-1`"),
            ("Service.ID == \"web", "a value before `\"web`"),
            ("== 80", "a comparison such as `Service.Port == 80` before `== 80`"),
        ] {
            assert_eq!(mistake(text), Some(format!("expected {expected}")), "{text}");
        }
    }
}
