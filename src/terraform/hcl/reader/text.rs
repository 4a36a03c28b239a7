//! Parses quoted strings and heredocs, including interpolations and directives.

use serde_json::Value;

use super::{DEPTH_MAX, ParseResult, Reader, SyntaxError, SyntaxErrorKind, identifier};

/// A partially parsed string.
#[derive(Default)]
struct Text {
    /// What was read since the last interpolation or directive.
    literal: String,
    is_computed: bool,
    /// The open directives, each with its closing keyword and the number of names that were in scope before it.
    open_directives: Vec<(&'static str, usize)>,
}

impl Reader<'_> {
    pub(super) fn quoted(&mut self) -> ParseResult {
        let unterminated = SyntaxError { offset: self.offset, kind: SyntaxErrorKind::Unterminated("a string") };
        self.advance(1);
        let mut text = Text::default();
        loop {
            match self.remaining().chars().next() {
                None => return Err(unterminated),
                Some('"') => break,
                Some('\\') => text.literal.push(self.escape()?),
                Some(c) => self.template_part(c, &mut text)?,
            }
        }
        self.advance(1);
        self.finish(text)
    }

    /// Parses a heredoc, which ends at the first line that contains only its marker and whitespace.
    pub(super) fn heredoc(&mut self) -> ParseResult {
        let unterminated = SyntaxError { offset: self.offset, kind: SyntaxErrorKind::Unterminated("a heredoc") };
        let is_indented = self.remaining().starts_with("<<-");
        self.advance(2 + usize::from(is_indented));
        let marker = identifier(self.remaining()).ok_or_else(|| self.expected("the marker of the heredoc"))?;
        self.advance(marker.len());
        let line_end = ["\n", "\r\n"].into_iter().find(|end| self.remaining().starts_with(end));
        self.advance(line_end.ok_or_else(|| self.expected("a new line after the marker"))?.len());
        let mut text = Text::default();
        loop {
            let line = self.remaining().split('\n').next().unwrap_or_default();
            let is_terminator = |suffix: &&str| {
                suffix.trim().is_empty()
                    || self.is_lenient && suffix.trim_start().starts_with([',', ']', '}', ')', '#'])
            };
            if let Some(suffix) = line.trim_start().strip_prefix(marker).filter(is_terminator) {
                self.advance(line.len() - suffix.len());
                self.offset += suffix.len() - suffix.trim_start().len();
                break;
            }
            loop {
                let Some(c) = self.remaining().chars().next() else { return Err(unterminated) };
                self.template_part(c, &mut text)?;
                if c == '\n' {
                    break;
                }
            }
        }
        if is_indented {
            text.literal = unindented(&text.literal);
        }
        self.finish(text)
    }

    fn finish(&mut self, text: Text) -> ParseResult {
        if !text.open_directives.is_empty() {
            return Err(self.expected("`%{ endif }` or `%{ endfor }` before the end of the string"));
        }
        self.scalars.push(text.literal.clone());
        Ok((!text.is_computed).then_some(Value::String(text.literal)))
    }

    /// Consumes the character `c`, or the interpolation or directive that it starts.
    fn template_part(&mut self, c: char, text: &mut Text) -> Result<(), SyntaxError> {
        match self.remaining().as_bytes() {
            [b'$', b'$', b'{', ..] | [b'%', b'%', b'{', ..] => {
                text.literal.extend([c, '{']);
                self.advance(3);
            }
            [b'$' | b'%', b'{', suffix @ ..] => {
                text.is_computed = true;
                self.scalars.push(std::mem::take(&mut text.literal));
                self.advance(2 + usize::from(suffix.starts_with(b"~")));
                self.enclosed(true, ("}", "`}`"), |it| {
                    if c == '$' { it.expression().map(drop) } else { it.directive(text) }?;
                    it.eat("~").map(|_| None)
                })?;
            }
            _ => {
                text.literal.push(c);
                self.advance(c.len_utf8());
            }
        }
        Ok(())
    }

    fn directive(&mut self, text: &mut Text) -> Result<(), SyntaxError> {
        let (offset, scope_len) = (self.offset, self.bound_names.len());
        match (self.name("`if` or `for`")?, text.open_directives.last().copied()) {
            _ if text.open_directives.len() > DEPTH_MAX => {
                return Err(SyntaxError { offset, kind: SyntaxErrorKind::Depth });
            }
            ("if", _) => {
                self.expression()?;
                text.open_directives.push(("endif", scope_len));
            }
            ("for", _) => {
                self.bind()?;
                text.open_directives.push(("endfor", scope_len));
            }
            ("else", Some(("endif", _))) => {}
            (keyword, Some((end_keyword, scope_len))) if keyword == end_keyword => {
                self.bound_names.truncate(scope_len);
                text.open_directives.pop();
            }
            _ => {
                return Err(SyntaxError {
                    offset,
                    kind: SyntaxErrorKind::Expected("`if`, `for` or the end of the open directive"),
                });
            }
        }
        Ok(())
    }

    /// Parses an escape sequence. JSON escapes are also accepted, because the API accepts values as JSON.
    fn escape(&mut self) -> Result<char, SyntaxError> {
        let input = self.remaining();
        let unicode_escape = |digits: usize| {
            let hex = input.get(2..2 + digits).filter(|hex| hex.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
            Some((char::from_u32(u32::from_str_radix(hex, 16).ok()?)?, 2 + digits))
        };
        let decoded = match input.as_bytes().get(1) {
            Some(b'n') => Some(('\n', 2)),
            Some(b'r') => Some(('\r', 2)),
            Some(b't') => Some(('\t', 2)),
            Some(b'b') => Some(('\u{8}', 2)),
            Some(b'f') => Some(('\u{c}', 2)),
            Some(byte @ (b'"' | b'\\' | b'/')) => Some((char::from(*byte), 2)),
            Some(b'u') => unicode_escape(4),
            Some(b'U') => unicode_escape(8),
            Some(_) | None => None,
        };
        let (c, length) = decoded.ok_or_else(|| self.expected(r"an escape such as \n; a backslash itself is \\"))?;
        self.advance(length);
        Ok(c)
    }
}

/// Removes the common indentation. Blank lines are ignored and left unchanged.
fn unindented(text: &str) -> String {
    let indent = |line: &str| line.chars().position(|c| !c.is_whitespace());
    let common_indent = text.split_inclusive('\n').filter_map(indent).min().unwrap_or(0);
    text.split_inclusive('\n').flat_map(|line| line.chars().skip(indent(line).map_or(0, |_| common_indent))).collect()
}
