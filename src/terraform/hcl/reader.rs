//! Parses HCL 2, Terraform's language, in linear time. hcl-edit takes quadratic time for large maps, and reads some
//! heredocs and numbers differently from Terraform (`tests/terraform/dialects.rs`).
//!
//! The parser finds where each expression ends and what it refers to. Only plain literals get a value. Nothing is
//! evaluated: all other expressions are passed to Terraform verbatim.
//!
//! A leading byte order mark is skipped, as in HCL's grammar. Module files are not decoded like other text files,
//! because Terraform reads them too, and rejects UTF-16.
//!
//! Errors never quote the input, which may be a secret.

mod number;
mod text;

use std::ops::Range;

pub use number::parse_exact as exact_number;
use serde_json::{Map, Value};

use super::DEPTH_MAX;

/// An HCL syntax error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyntaxError {
    /// The byte offset at which the error was detected.
    pub offset: usize,
    /// What is wrong.
    pub kind: SyntaxErrorKind,
}

/// The kind of a syntax error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxErrorKind {
    /// A different token was expected.
    #[error("expected {0}")]
    Expected(&'static str),
    /// A string, heredoc or comment starts at this offset and is unterminated.
    #[error("{0} that is never closed")]
    Unterminated(&'static str),
    /// The maximum nesting depth was exceeded.
    #[error("nested deeper than {DEPTH_MAX}")]
    Depth,
}

/// A parsed expression.
#[derive(Debug, Clone, PartialEq)]
pub struct Expression {
    /// The expression's byte range in the input.
    pub range: Range<usize>,
    /// The value, if the expression is a literal that JSON can represent exactly.
    pub value: Option<Value>,
    /// Why the expression is not a constant: "a reference" or "a function call".
    pub non_constant_reason: Option<&'static str>,
    /// The strings and numbers in the expression.
    pub scalars: Vec<String>,
}

/// An attribute or a block.
#[derive(Debug, Clone, PartialEq)]
pub struct Item {
    /// The attribute name or block type.
    pub name: String,
    /// The byte range of the name.
    pub range: Range<usize>,
    /// The attribute's value, or the block's labels and body.
    pub content: Content,
}

/// What follows the name of an item.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// `= value`.
    Attribute(Expression),
    /// Labels and a body.
    Block(Vec<String>, Vec<Item>),
}

/// Parses a whole file.
pub fn parse_file(text: &str) -> Result<Vec<Item>, SyntaxError> {
    let parse = |is_lenient| {
        let mut reader = Reader::new(text, is_lenient);
        let items = reader.body(0)?;
        if reader.remaining().is_empty() { Ok(items) } else { Err(reader.expected("a name")) }
    };
    parse(false).or_else(|error| parse(true).or(Err(error)))
}

/// Parses a string that contains a single expression.
pub fn parse_expression(text: &str) -> Result<Expression, SyntaxError> {
    let parse = |is_lenient| {
        let mut reader = Reader::new(text, is_lenient);
        reader.skip_lines()?;
        let expression = reader.whole_expression()?;
        reader.skip_lines()?;
        if reader.remaining().is_empty() { Ok(expression) } else { Err(reader.expected("the end of the value")) }
    };
    // Never pass Terraform an expression that only the lenient parser accepts.
    parse(false).or_else(|error| parse(true).ok().filter(|expression| expression.value.is_some()).ok_or(error))
}

/// The parsed value, or `None` if the expression is not a literal.
type ParseResult = Result<Option<Value>, SyntaxError>;

/// Binary operators, longest first.
const OPERATORS: [&str; 13] = ["==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%"];

struct Reader<'a> {
    text: &'a str,
    offset: usize,
    /// The end of the last token.
    token_end: usize,
    /// Whether newlines are currently whitespace, as they are in brackets and parentheses but not in braces.
    ignores_newlines: bool,
    /// Whether to accept syntax that Terraform rejects but stored tasks may contain: a comma or bracket after a
    /// heredoc's closing marker, and `for` as the first key.
    is_lenient: bool,
    depth: usize,
    /// The variables bound by the enclosing `for` expressions.
    bound_names: Vec<&'a str>,
    non_constant_reason: Option<&'static str>,
    scalars: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, is_lenient: bool) -> Self {
        let offset = text.len() - text.trim_prefix('\u{feff}').len();
        Self {
            text,
            offset,
            token_end: offset,
            ignores_newlines: false,
            is_lenient,
            depth: 0,
            bound_names: Vec::new(),
            non_constant_reason: None,
            scalars: Vec::new(),
        }
    }

    /// Reads up to a `}` or the end of the text.
    fn body(&mut self, depth: usize) -> Result<Vec<Item>, SyntaxError> {
        let mut items = Vec::new();
        loop {
            self.skip_lines()?;
            if self.remaining().is_empty() || self.remaining().starts_with('}') {
                return Ok(items);
            }
            let start = self.offset;
            let name = self.name("a name")?.to_owned();
            let range = start..self.offset;
            let content =
                if self.eat("=")? { Content::Attribute(self.whole_expression()?) } else { self.block(depth)? };
            items.push(Item { name, range, content });
            self.skip_trivia()?;
            if !self.remaining().is_empty() && !self.remaining().starts_with(['\n', '}']) {
                return Err(self.expected("the end of the line"));
            }
        }
    }

    fn block(&mut self, depth: usize) -> Result<Content, SyntaxError> {
        let mut labels = Vec::new();
        while !self.eat("{")? {
            labels.push(if self.remaining().starts_with('"') {
                let Some(Value::String(label)) = self.quoted()? else { return Err(self.expected("a plain label")) };
                label
            } else {
                self.name("`=`")?.to_owned()
            });
        }
        if depth == DEPTH_MAX {
            return Err(SyntaxError { offset: self.offset, kind: SyntaxErrorKind::Depth });
        }
        let items = self.body(depth + 1)?;
        self.expect("}", "`}`")?;
        Ok(Content::Block(labels, items))
    }

    fn whole_expression(&mut self) -> Result<Expression, SyntaxError> {
        self.skip_trivia()?;
        self.scalars.clear();
        let start = self.offset;
        let value = self.expression()?;
        let (non_constant_reason, scalars) = (self.non_constant_reason.take(), std::mem::take(&mut self.scalars));
        Ok(Expression { range: start..self.token_end, value, non_constant_reason, scalars })
    }

    /// Parses an expression. Operator precedence is irrelevant, because nothing is evaluated.
    fn expression(&mut self) -> ParseResult {
        if self.depth > DEPTH_MAX {
            return Err(SyntaxError { offset: self.offset, kind: SyntaxErrorKind::Depth });
        }
        self.depth += 1;
        let mut value = self.operand()?;
        while let Some(operator) = OPERATORS.iter().find(|operator| self.remaining().starts_with(**operator)) {
            self.advance(operator.len());
            self.operand()?;
            value = None;
        }
        if self.eat("?")? {
            self.expression()?;
            self.expect(":", "`:` and the second value of the condition")?;
            self.expression()?;
            value = None;
        }
        self.depth -= 1;
        Ok(value)
    }

    /// Parses a term with its unary operators, attribute accesses, indexes and trailing whitespace.
    fn operand(&mut self) -> ParseResult {
        let (mut minuses, mut is_literal) = (0_usize, true);
        loop {
            if self.eat("-")? {
                minuses += 1;
            } else if self.eat("!")? {
                is_literal = false;
            } else {
                break;
            }
        }
        let value = if self.remaining().starts_with(|c: char| c.is_ascii_digit()) {
            let digits = self.number()?;
            let signed = format!("{}{digits}", if minuses == 1 { "-" } else { "" });
            let number = number::parse_exact(&signed);
            self.scalars.push(number.as_ref().map_or(signed, ToString::to_string));
            number.filter(|_| minuses < 2).map(Value::Number)
        } else {
            self.term()?.filter(|_| minuses == 0)
        };
        while self.traversal_step()? {
            is_literal = false;
        }
        Ok(value.filter(|_| is_literal))
    }

    /// Reads `.name`, `.0`, `.*`, `[index]` or `[*]`, if one follows.
    fn traversal_step(&mut self) -> Result<bool, SyntaxError> {
        if self.eat("[")? {
            self.enclosed(true, ("]", "`]`"), |it| if it.eat("*")? { Ok(None) } else { it.expression() })?;
        } else if self.remaining().starts_with("...") || !self.eat(".")? {
            return Ok(false);
        } else if !self.eat("*")? {
            if self.remaining().starts_with(|c: char| c.is_ascii_digit()) {
                self.number()?;
            } else {
                self.name("the name of an attribute")?;
            }
        }
        Ok(true)
    }

    fn number(&mut self) -> Result<&'a str, SyntaxError> {
        let digits = number::token(self.remaining()).ok_or_else(|| self.expected("a number"))?;
        self.advance(digits.len());
        Ok(digits)
    }

    fn term(&mut self) -> ParseResult {
        if self.remaining().starts_with('"') {
            self.quoted()
        } else if self.remaining().starts_with("<<") {
            self.heredoc()
        } else if self.eat("(")? {
            self.enclosed(true, (")", "`)`"), Self::expression)
        } else if self.eat("[")? {
            self.enclosed(true, ("]", "`,` or `]`"), Self::list)
        } else if self.eat("{")? {
            self.enclosed(false, ("}", "`,`, a new line or `}`"), Self::object)
        } else {
            self.name_or_call()
        }
    }

    /// Parses bracketed content and the closing bracket. `close` holds that token and its description for errors.
    fn enclosed(
        &mut self,
        ignores_newlines: bool,
        close: (&str, &'static str),
        parse_inner: impl FnOnce(&mut Self) -> ParseResult,
    ) -> ParseResult {
        let previous_mode = std::mem::replace(&mut self.ignores_newlines, ignores_newlines);
        let value = parse_inner(self)?;
        self.expect(close.0, close.1)?;
        self.ignores_newlines = previous_mode;
        Ok(value)
    }

    fn name_or_call(&mut self) -> ParseResult {
        let name = self.name("a value")?;
        self.skip_trivia()?;
        if self.remaining().starts_with('(') || self.remaining().starts_with("::") {
            self.non_constant_reason.get_or_insert("a function call");
            while self.eat("::")? {
                self.name("the name of a function")?;
            }
            self.expect("(", "`(`")?;
            return self.enclosed(true, (")", "`,` or `)`"), |it| {
                it.items(')')?;
                it.eat("...").map(|_| None)
            });
        }
        if !matches!(name, "true" | "false" | "null") && !self.bound_names.contains(&name) {
            self.non_constant_reason.get_or_insert("a reference");
        }
        Ok(if name == "null" { Some(Value::Null) } else { name.parse().ok().map(Value::Bool) })
    }

    fn list(&mut self) -> ParseResult {
        if self.eat_keyword("for")? { self.for_expression(false) } else { self.items(']') }
    }

    fn items(&mut self, close: char) -> ParseResult {
        let mut items = Some(Vec::new());
        loop {
            self.skip_trivia()?;
            if self.remaining().starts_with(close) {
                break;
            }
            match (self.expression()?, &mut items) {
                (Some(item), Some(items)) => items.push(item),
                _ => items = None,
            }
            if !self.eat(",")? {
                break;
            }
        }
        Ok(items.map(Value::Array))
    }

    /// Parses an object. If a key is repeated, the last value takes precedence.
    fn object(&mut self) -> ParseResult {
        self.skip_lines()?;
        let is_key = |text: &str| text.trim_start_matches("for").trim_start().starts_with(['=', ':']);
        if !(self.is_lenient && is_key(self.remaining())) && self.eat_keyword("for")? {
            self.ignores_newlines = true;
            return self.for_expression(true);
        }
        let mut entries = Some(Map::new());
        while !self.remaining().starts_with('}') {
            let key = self.key()?;
            if !self.eat(":")? {
                self.expect("=", "`=` or `:` after the key")?;
            }
            match (key, self.expression()?, &mut entries) {
                (Some(key), Some(value), Some(entries)) => drop(entries.insert(key, value)),
                _ => entries = None,
            }
            if !self.eat(",")? && !self.eat("\n")? {
                break;
            }
            self.skip_lines()?;
        }
        Ok(entries.map(Value::Object))
    }

    /// Parses an object key. A bare identifier is taken literally, even `true` and `null`.
    fn key(&mut self) -> Result<Option<String>, SyntaxError> {
        let (start, scalar_count) = (self.offset, self.scalars.len());
        if let Some(name) = identifier(self.remaining()) {
            self.advance(name.len());
            self.skip_trivia()?;
            if self.remaining().starts_with(['=', ':'])
                && !self.remaining().starts_with("==")
                && !self.remaining().starts_with("::")
            {
                return Ok(Some(name.to_owned()));
            }
            self.offset = start;
        }
        let key = self.expression()?;
        self.scalars.truncate(scalar_count);
        Ok(match key {
            Some(Value::String(key)) => Some(key),
            // Terraform writes a number without an exponent.
            Some(Value::Number(key)) => Some(key.to_string()).filter(|key| !key.contains('e')),
            Some(Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_)) | None => None,
        })
    }

    /// Parses the rest of a `for` expression in a list or object.
    fn for_expression(&mut self, has_keys: bool) -> ParseResult {
        let outer_scope_len = self.bound_names.len();
        self.bind()?;
        self.expect(":", "`:`")?;
        self.expression()?;
        if has_keys {
            self.expect("=>", "`=>`")?;
            self.expression()?;
            self.eat("...")?;
        }
        if self.eat_keyword("if")? {
            self.expression()?;
        }
        self.bound_names.truncate(outer_scope_len);
        Ok(None)
    }

    /// Parses `key, value in collection`, then brings the names into scope.
    fn bind(&mut self) -> Result<(), SyntaxError> {
        let mut names = vec![self.name("a name")?];
        if self.eat(",")? {
            names.push(self.name("a name")?);
        }
        if !self.eat_keyword("in")? {
            return Err(self.expected("`in`"));
        }
        self.expression()?;
        self.bound_names.extend(names);
        Ok(())
    }

    fn remaining(&self) -> &'a str {
        &self.text[self.offset..]
    }

    fn advance(&mut self, bytes: usize) {
        self.offset += bytes;
        self.token_end = self.offset;
    }

    fn expected(&self, description: &'static str) -> SyntaxError {
        SyntaxError { offset: self.offset, kind: SyntaxErrorKind::Expected(description) }
    }

    /// Skips whitespace, and consumes the token if it is next.
    fn eat(&mut self, token: &str) -> Result<bool, SyntaxError> {
        self.skip_trivia()?;
        let is_next = self.remaining().starts_with(token);
        if is_next {
            self.advance(token.len());
        }
        Ok(is_next)
    }

    fn eat_keyword(&mut self, keyword: &str) -> Result<bool, SyntaxError> {
        self.skip_trivia()?;
        Ok(identifier(self.remaining()) == Some(keyword) && self.eat(keyword)?)
    }

    fn expect(&mut self, token: &str, description: &'static str) -> Result<(), SyntaxError> {
        if self.eat(token)? { Ok(()) } else { Err(self.expected(description)) }
    }

    fn name(&mut self, description: &'static str) -> Result<&'a str, SyntaxError> {
        self.skip_trivia()?;
        let name = identifier(self.remaining()).ok_or_else(|| self.expected(description))?;
        self.advance(name.len());
        Ok(name)
    }

    fn skip_lines(&mut self) -> Result<(), SyntaxError> {
        let previous_mode = std::mem::replace(&mut self.ignores_newlines, true);
        self.skip_trivia()?;
        self.ignores_newlines = previous_mode;
        Ok(())
    }

    /// Skips whitespace and comments.
    fn skip_trivia(&mut self) -> Result<(), SyntaxError> {
        loop {
            self.offset += match self.text.as_bytes()[self.offset..] {
                [b' ' | b'\t' | b'\r', ..] => 1,
                [b'\n', ..] if self.ignores_newlines => 1,
                [b'#', ..] | [b'/', b'/', ..] => self.remaining().find('\n').unwrap_or(self.remaining().len()),
                [b'/', b'*', ..] => {
                    let unterminated =
                        SyntaxError { offset: self.offset, kind: SyntaxErrorKind::Unterminated("a comment") };
                    self.remaining()[2..].find("*/").ok_or(unterminated)? + 4
                }
                _ => return Ok(()),
            };
        }
    }
}

/// Returns the identifier at the start of `text`.
fn identifier(text: &str) -> Option<&str> {
    let is_identifier_char =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-') || !(c.is_ascii() || c.is_whitespace());
    let has_valid_start = text.starts_with(|c: char| c.is_alphabetic() || c == '_');
    has_valid_start.then(|| &text[..text.find(|c| !is_identifier_char(c)).unwrap_or(text.len())])
}
