//! Splits HCL 1 text into tokens: strings, heredocs, numbers, identifiers and punctuation. Skips whitespace and
//! comments.

use std::ops::Range;
use std::sync::Arc;

use quorate_terraform::template::go_escape;

use crate::diagnostic::Diagnostic;
use crate::span::{SourceFile, Span};

/// How far lenient mode scans for the end of a `${`, in characters.
const INTERPOLATION_MAX: usize = 1024;

/// The parsing mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ParseMode {
    CtsCompatible,
    /// A `${` without a `}` on its line is plain text, and an indented marker does not end a heredoc without `-`.
    Lenient,
}

/// One token.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    Identifier(String),
    Text(String),
    Number(String),
    Punct(char),
    End,
}

impl Token {
    /// Describes the token for error messages, for example "a string".
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Identifier(_) => "a word".to_owned(),
            Self::Text(_) => "a string".to_owned(),
            Self::Number(_) => "a number".to_owned(),
            Self::Punct(symbol) => format!("`{symbol}`"),
            Self::End => "the end of the file".to_owned(),
        }
    }
}

/// An HCL 1 tokenizer.
pub(super) struct Lexer<'a> {
    pub(super) file: &'a Arc<SourceFile>,
    mode: ParseMode,
    offset: usize,
}

impl<'a> Lexer<'a> {
    /// Starts at the beginning of a file.
    pub(super) fn new(file: &'a Arc<SourceFile>, mode: ParseMode) -> Self {
        Self { file, mode, offset: 0 }
    }

    /// Creates an error that points at `range`.
    pub(super) fn error_at(&self, range: Range<usize>, message: impl Into<String>, label: &str) -> Diagnostic {
        Diagnostic::error(message).at(&Span::new(self.file, range), label)
    }

    /// Returns the source from `start` to the current position, with secrets redacted.
    fn redacted_since(&self, start: usize) -> &str {
        self.file.redacted.get(start..self.offset).unwrap_or_default()
    }

    fn rest(&self) -> &str {
        self.file.text.get(self.offset..).unwrap_or_default()
    }

    /// Returns the next token and its range. At the end of the input, always returns [`Token::End`].
    pub(super) fn next(&mut self) -> Result<(Token, Range<usize>), Diagnostic> {
        self.skip_trivia()?;
        let start = self.offset;
        let token = match self.rest().chars().next() {
            None => Token::End,
            Some('"') => Token::Text(self.string()?),
            Some('<') if self.rest().starts_with("<<") => Token::Text(self.heredoc()?),
            Some(c) if c.is_alphabetic() || c == '_' => {
                let is_identifier_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.');
                let length = self.rest().find(|c| !is_identifier_char(c)).unwrap_or(self.rest().len());
                let identifier = self.rest().get(..length).unwrap_or_default().to_owned();
                self.offset += length;
                match self.call(&identifier, start)? {
                    Some(template) => Token::Text(template),
                    None => Token::Identifier(identifier),
                }
            }
            Some(c) if c.is_ascii_digit() || c == '-' || c == '.' => Token::Number(self.number()?),
            Some(c @ ('{' | '}' | '[' | ']' | '=' | ',')) => {
                self.offset += 1;
                Token::Punct(c)
            }
            Some(c) => {
                let range = start..start + c.len_utf8();
                let diagnostic = self.error_at(range, format!("unexpected character {c:?}"), "not valid in HCL 1");
                return Err(if matches!(c, '(' | ')' | '+' | '*' | '/' | '?' | ':' | '$' | '%') {
                    diagnostic.help("expressions and functions are not supported: use a literal value")
                } else {
                    diagnostic
                });
            }
        };
        Ok((token, start..self.offset))
    }

    /// Reads `file("..")` and `env("..")`, the only calls. They mean `{{ file ".." }}` and `{{ env ".." }}`.
    fn call(&mut self, function: &str, start: usize) -> Result<Option<String>, Diagnostic> {
        let leading_spaces = |text: &str| text.len() - text.trim_start_matches([' ', '\t']).len();
        let gap = leading_spaces(self.rest());
        if !matches!(function, "file" | "env") || !self.rest().get(gap..).is_some_and(|rest| rest.starts_with('(')) {
            return Ok(None);
        }
        self.offset += gap + 1;
        self.offset += leading_spaces(self.rest());
        let argument = if self.rest().starts_with('"') { Some(self.string()?) } else { None };
        self.offset += leading_spaces(self.rest());
        let (Some(argument), true) = (argument, self.rest().starts_with(')')) else {
            let diagnostic =
                self.error_at(start..self.offset, format!("`{function}` takes one quoted string"), "this call");
            return Err(diagnostic.help(if function == "file" {
                "for example file(\"/run/secrets/token\")"
            } else {
                "for example env(\"CONSUL_TOKEN\")"
            }));
        };
        self.offset += 1;
        let quoted = argument.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('\t', "\\t");
        Ok(Some(format!("{{{{ {function} \"{quoted}\" }}}}")))
    }

    fn skip_trivia(&mut self) -> Result<(), Diagnostic> {
        loop {
            let rest = self.rest();
            let whitespace_len = rest.len() - rest.trim_start().len();
            if whitespace_len > 0 {
                self.offset += whitespace_len;
            } else if rest.starts_with('#') || rest.starts_with("//") {
                self.offset += rest.find('\n').unwrap_or(rest.len());
            } else if let Some(comment) = rest.strip_prefix("/*") {
                match comment.find("*/") {
                    Some(length) => self.offset += length + 4,
                    None => {
                        return Err(self.error_at(self.offset..self.offset + 2, "unterminated comment", "opened here"));
                    }
                }
            } else {
                return Ok(());
            }
        }
    }

    fn number(&mut self) -> Result<String, Diagnostic> {
        let start = self.offset;
        let rest = self.rest();
        let mut previous = ' ';
        let is_hex = rest.trim_prefix('-').get(..2).is_some_and(|it| it.eq_ignore_ascii_case("0x"));
        let length = rest
            .char_indices()
            .find(|&(i, c)| {
                let is_exponent_sign = matches!(c, '+' | '-') && matches!(previous, 'e' | 'E') && !is_hex;
                let is_number_char = c.is_ascii_alphanumeric() || c == '.' || is_exponent_sign || (i == 0 && c == '-');
                previous = c;
                !is_number_char
            })
            .map_or(rest.len(), |(i, _)| i);
        let text = rest.get(..length).unwrap_or_default().to_owned();
        self.offset += length;
        decimal(&text).ok_or_else(|| {
            self.error_at(
                start..self.offset,
                format!("`{}` is not a number", self.redacted_since(start)),
                "not a number",
            )
            .help(format!("strings, durations and addresses must be quoted: \"{}\"", self.redacted_since(start)))
        })
    }

    fn string(&mut self) -> Result<String, Diagnostic> {
        let start = self.offset;
        self.offset += 1;
        let mut out = Vec::new();
        // HCL 1 keeps the text inside `${ .. }` verbatim, including quotes and newlines.
        let mut braces = 0_usize;
        loop {
            let Some(c) = self.rest().chars().next().filter(|c| *c != '\n' || braces > 0) else {
                let line_end = self.file.text[start..].find('\n').map_or(self.offset, |length| start + length);
                return Err(self.error_at(start..line_end, "unterminated string", "the closing quote is missing"));
            };
            let char_start = self.offset;
            self.offset += c.len_utf8();
            match c {
                '"' if braces == 0 => return Ok(decode_bytes(&out)),
                '$' if braces == 0 && self.rest().starts_with('{') && self.starts_interpolation() => {
                    braces = 1;
                    self.offset += 1;
                }
                '{' if braces > 0 => braces += 1,
                '}' if braces > 0 => braces -= 1,
                '\r' if self.rest().starts_with('\n') => continue,
                '\\' if braces == 0 => {
                    self.offset += go_escape(self.rest(), &mut out).ok_or_else(|| {
                        self.error_at(char_start..self.offset, "invalid escape sequence", "not an escape")
                            .help("write a literal backslash as \\\\")
                    })?;
                    continue;
                }
                _ => {}
            }
            out.extend(&self.file.text.as_bytes()[char_start..self.offset]);
        }
    }

    /// Whether the current `{`, which follows a `$`, starts an interpolation that is kept verbatim.
    fn starts_interpolation(&self) -> bool {
        let mut depth = 0;
        self.mode == ParseMode::CtsCompatible
            || self.rest().chars().take(INTERPOLATION_MAX).take_while(|c| *c != '\n').any(|c| {
                depth += i32::from(c == '{') - i32::from(c == '}');
                depth == 0
            })
    }

    /// Reads a heredoc. With `<<-`, the indentation of the closing line is removed if every line has it, even an empty
    /// one. With `<<`, that indentation is appended to the string.
    fn heredoc(&mut self) -> Result<String, Diagnostic> {
        let start = self.offset;
        let head = self.rest().split('\n').next().unwrap_or_default();
        let indented = head.starts_with("<<-");
        let delimiter = head.trim_start_matches("<<").trim_start_matches('-').trim_end().to_owned();
        let is_invalid = delimiter.is_empty() || !delimiter.chars().all(|c| c.is_alphanumeric() || c == '_');
        let opening = start..start + head.trim_end().len().max(2);
        if is_invalid {
            return Err(self.error_at(opening, "a heredoc without a name", "write <<NAME, then lines, then NAME"));
        }
        let mut line_start = start + head.len() + 1;
        let mut lines = Vec::new();
        while let Some(line) =
            self.file.text.get(line_start..).filter(|rest| !rest.is_empty()).and_then(|r| r.split('\n').next())
        {
            let trimmed = line.trim_end();
            let indent = &trimmed[..trimmed.len() - trimmed.trim_start().len()];
            if trimmed.trim_start() == delimiter
                && (indented || indent.is_empty() || self.mode == ParseMode::CtsCompatible)
            {
                let should_dedent = indented && lines.iter().all(|line: &&str| line.starts_with(indent));
                let dedent = if should_dedent { indent.len() } else { 0 };
                self.offset = line_start + trimmed.len();
                let lines = lines.iter().flat_map(|line| [&line[dedent..], "\n"]);
                return Ok(lines.chain((!indented).then_some(indent)).collect());
            }
            lines.push(line.trim_suffix('\r'));
            line_start += line.len() + 1;
        }
        Err(self.error_at(
            opening,
            format!("unterminated heredoc: the closing `{delimiter}` line is missing"),
            "opened here",
        ))
    }
}

/// Converts a number to JSON syntax. As in Go, 0x is hexadecimal, and an integer with a leading zero is octal.
fn decimal(text: &str) -> Option<String> {
    let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
    let parse_integer =
        |digits: &str, radix| i64::from_str_radix(&format!("{sign}{digits}"), radix).ok().map(|n| n.to_string());
    if let Some(hex) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        return parse_integer(hex, 16);
    }
    if !digits.contains(['.', 'e', 'E']) {
        return parse_integer(digits, if digits.starts_with('0') { 8 } else { 10 });
    }
    digits.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let (mantissa, exponent) = digits.split_at(digits.find(['e', 'E']).unwrap_or(digits.len()));
    let mantissa = mantissa.trim_start_matches('0');
    let leading_zero = if mantissa.starts_with(|c: char| c.is_ascii_digit()) { "" } else { "0" };
    Some(format!("{sign}{leading_zero}{mantissa}{}{exponent}", if mantissa.ends_with('.') { "0" } else { "" }))
}

/// Decodes a string's bytes. Escaped bytes that are not valid UTF-8 are treated as Latin-1.
fn decode_bytes(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks.flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().copied().map(char::from))).collect()
}
