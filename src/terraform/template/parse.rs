//! Parses Go's template language.
//!
//! Errors quote only names, because the arguments in a template may be secrets.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::Dialect;
use super::functions::{Function, LOOKUP_FUNCTIONS};

/// The maximum nesting depth of blocks and parentheses.
const DEPTH_MAX: usize = 32;
/// The maximum number of variables in scope.
const VARIABLES_MAX: usize = 100;
const WHITESPACE: [char; 4] = [' ', '\t', '\r', '\n'];
const NOT_CLOSED: &str = "`{{` without `}}`";

/// A part of a template.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node {
    Text(String),
    /// A pipeline whose value is printed, unless it is assigned to a variable.
    Action(Pipeline),
    /// An `if` or `with` block: its arms, including each `else if` and `else with`, and its `else` branch.
    Conditional(Vec<Arm>, Vec<Node>),
    /// A `range` block: its pipeline, body and `else` branch.
    Range(Pipeline, Vec<Node>, Vec<Node>),
    Break,
    Continue,
}

/// A condition with its nodes.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Arm {
    /// Whether this is a `with` arm, which sets the dot to the condition's value.
    pub(super) sets_dot: bool,
    pub(super) condition: Pipeline,
    pub(super) nodes: Vec<Node>,
}

/// `$name := first | second`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Pipeline {
    /// The position in the template's text, in bytes.
    pub(super) offset: usize,
    pub(super) variables: Vec<String>,
    /// Whether the operator is `:=` rather than `=`.
    pub(super) declares: bool,
    pub(super) first: Command,
    /// The piped calls. Each receives the previous value as its last argument.
    pub(super) piped_calls: Vec<Call>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Command {
    Call(Call),
    Operand(Operand),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Call {
    /// The position in the template's text, in bytes.
    pub(super) offset: usize,
    /// Whether the pipeline adds an argument.
    pub(super) is_piped: bool,
    pub(super) function: Function,
    pub(super) arguments: Vec<Operand>,
}

/// A term and its field accesses: `$secret.Data.password`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Operand {
    pub(super) term: Term,
    pub(super) fields: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Term {
    Dot,
    Variable(String),
    Literal(Value),
    Group(Box<Pipeline>),
}

/// Matches the start of the calls by which CTS recognizes a template, such as `{{ env "`.
static TEMPLATE_CALL: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r#"\{\{-?\s*(env|file|key|keyOrDefault|with secret)\s+["`]"#).ok());

/// Matches a call of a lookup function in text that may not parse. Placeholders such as Jinja's `{{ key }}` and
/// `{{ env | upper }}` have no argument, so they do not match.
static LOOKUP_CALL: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let name = LOOKUP_FUNCTIONS.map(|(name, ..)| name).join("|");
    let command_start = r"\{\{-?(?:[^}]*(?:[(=]|\b(?:if|range|with)\s))?\s*";
    let argument = r#"\s*["'`($]|\s+\.|\s+[\w/-]+\s*\}\}"#;
    Regex::new(&format!(r"{command_start}(?:{name})(?:{argument})|\{{\{{[^}}]*\|\s*(?:{name})\b")).ok()
});

/// Whether a string is intended as a template, even if it has errors.
pub(super) fn contains_template_call(text: &str) -> bool {
    text.contains("{{") && TEMPLATE_CALL.as_ref().is_some_and(|pattern| pattern.is_match(text))
}

/// Parses a template, or returns `None` for a plain string. A string without a common call such as `{{ env "` is a
/// template only if it is valid and reads an external value, so other languages' placeholders remain plain text.
pub(super) fn template(text: &str) -> Result<Option<Vec<Node>>, String> {
    if !text.contains("{{") {
        return Ok(None);
    }
    let nodes = parse(text);
    if contains_template_call(text) {
        return nodes.map(Some);
    }
    Ok(nodes.ok().filter(|nodes| calls(nodes).iter().any(|call| call.function.is_lookup())))
}

/// Returns the syntax error because of which [`template`] takes a string for plain text, if it calls a lookup function.
pub(super) fn ignored_error(text: &str) -> Option<String> {
    let calls_lookup = text.contains("{{") && LOOKUP_CALL.as_ref().is_some_and(|pattern| pattern.is_match(text));
    if calls_lookup && !contains_template_call(text) { parse(text).err() } else { None }
}

fn parse(text: &str) -> Result<Vec<Node>, String> {
    parse_dialect(text, Dialect::Setting).map_err(|(_, message)| message)
}

/// Parses a text that is known to be a template. The error has the position at which parsing stopped, in bytes.
pub(super) fn parse_dialect(text: &str, dialect: Dialect) -> Result<Vec<Node>, (usize, String)> {
    let mut parser = Parser { dialect, text, remaining: text, depth: 0, loop_depth: 0, variables: vec!["$"] };
    let nodes = parser.nodes().and_then(|(nodes, end)| match end {
        Terminator::EndOfInput => Ok(nodes),
        Terminator::End => Err("{{ end }} without a block".to_owned()),
        Terminator::Else => Err("{{ else }} without a block".to_owned()),
    });
    nodes.map_err(|message| (parser.offset(), message))
}

/// Returns all function calls, including those in branches that are not taken.
pub(super) fn calls(nodes: &[Node]) -> Vec<&Call> {
    let mut all_calls = Vec::new();
    for node in nodes {
        match node {
            Node::Action(pipeline) => all_calls.extend(pipeline.calls()),
            Node::Conditional(arms, else_nodes) => {
                all_calls.extend(arms.iter().flat_map(|arm| [arm.condition.calls(), calls(&arm.nodes)].concat()));
                all_calls.extend(calls(else_nodes));
            }
            Node::Range(source, body, else_nodes) => {
                all_calls.extend([source.calls(), calls(body), calls(else_nodes)].concat());
            }
            Node::Text(_) | Node::Break | Node::Continue => {}
        }
    }
    all_calls
}

impl Pipeline {
    fn calls(&self) -> Vec<&Call> {
        let (first, operand) = match &self.first {
            Command::Call(call) => (Some(call), None),
            Command::Operand(operand) => (None, Some(operand)),
        };
        let direct_calls = || first.into_iter().chain(&self.piped_calls);
        let groups =
            direct_calls().flat_map(|call| &call.arguments).chain(operand).filter_map(|operand| match &operand.term {
                Term::Group(inner) => Some(inner.calls()),
                Term::Dot | Term::Variable(_) | Term::Literal(_) => None,
            });
        direct_calls().chain(groups.flatten()).collect()
    }
}

impl Call {
    /// Returns the first argument, if it is a string literal.
    pub(super) fn first_literal(&self) -> Option<&str> {
        self.arguments.first()?.literal()
    }
}

impl Operand {
    /// Returns the string, if the operand is a string literal.
    pub(super) fn literal(&self) -> Option<&str> {
        if let Term::Literal(value) = &self.term { value.as_str() } else { None }
    }
}

/// What ends a list of nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Terminator {
    EndOfInput,
    End,
    /// An `else`, with the rest of its action still unparsed.
    Else,
}

struct Parser<'a> {
    dialect: Dialect,
    text: &'a str,
    remaining: &'a str,
    depth: usize,
    /// The number of enclosing `range` blocks.
    loop_depth: usize,
    /// The variables in scope.
    variables: Vec<&'a str>,
}

impl<'a> Parser<'a> {
    fn offset(&self) -> usize {
        self.text.len() - self.remaining.len()
    }

    fn nodes(&mut self) -> Result<(Vec<Node>, Terminator), String> {
        let mut nodes = Vec::new();
        while let Some((text, action)) = self.remaining.split_once("{{") {
            let trimmed = action.strip_prefix('-').filter(|tail| tail.starts_with(WHITESPACE));
            nodes.push(Node::Text(if trimmed.is_some() { text.trim_end_matches(WHITESPACE) } else { text }.to_owned()));
            self.remaining = trimmed.unwrap_or(action);
            if self.eat("/*") {
                self.remaining = self.remaining.split_once("*/").ok_or("a comment is not closed")?.1;
                self.close()?;
            } else if self.eat_keyword("end") {
                return self.close().map(|()| (nodes, Terminator::End));
            } else if self.eat_keyword("else") {
                return Ok((nodes, Terminator::Else));
            } else {
                nodes.push(self.action()?);
            }
        }
        nodes.push(Node::Text(std::mem::take(&mut self.remaining).to_owned()));
        Ok((nodes, Terminator::EndOfInput))
    }

    fn action(&mut self) -> Result<Node, String> {
        if let Some(sets_dot) = self.condition_keyword() {
            return self.nested(|it| it.conditional(sets_dot));
        }
        if self.eat_keyword("range") {
            return self.nested(Self::range);
        }
        let node = if self.loop_depth > 0 && self.eat_keyword("break") {
            Node::Break
        } else if self.loop_depth > 0 && self.eat_keyword("continue") {
            Node::Continue
        } else {
            Node::Action(self.pipeline(1)?)
        };
        self.close().map(|()| node)
    }

    fn nested<T>(&mut self, parse_inner: impl FnOnce(&mut Self) -> Result<T, String>) -> Result<T, String> {
        if self.depth == DEPTH_MAX {
            return Err(format!("blocks and parentheses are nested deeper than {DEPTH_MAX}"));
        }
        let scope_len = self.variables.len();
        self.depth += 1;
        let parsed = parse_inner(self)?;
        self.depth -= 1;
        self.variables.truncate(scope_len);
        Ok(parsed)
    }

    /// Consumes `if` or `with`, and returns whether it was `with`.
    fn condition_keyword(&mut self) -> Option<bool> {
        if self.eat_keyword("with") { Some(true) } else { self.eat_keyword("if").then_some(false) }
    }

    fn conditional(&mut self, sets_dot: bool) -> Result<Node, String> {
        let (mut arms, mut next, mut end) = (Vec::new(), Some(sets_dot), Terminator::EndOfInput);
        while let Some(sets_dot) = next {
            let condition = self.pipeline(1)?;
            self.close()?;
            let nodes;
            (nodes, end) = self.nodes()?;
            arms.push(Arm { sets_dot, condition, nodes });
            next = if end == Terminator::Else { self.condition_keyword() } else { None };
        }
        Ok(Node::Conditional(arms, self.else_branch(end)?))
    }

    fn range(&mut self) -> Result<Node, String> {
        let source = self.pipeline(2)?;
        self.close()?;
        self.loop_depth += 1;
        let (body, end) = self.nodes()?;
        self.loop_depth -= 1;
        Ok(Node::Range(source, body, self.else_branch(end)?))
    }

    /// Parses the optional `else` branch that follows a block's body.
    fn else_branch(&mut self, end: Terminator) -> Result<Vec<Node>, String> {
        let (nodes, end) =
            if end == Terminator::Else { self.close().and_then(|()| self.nodes())? } else { (Vec::new(), end) };
        if end == Terminator::End { Ok(nodes) } else { Err("a block without {{ end }}".to_owned()) }
    }

    fn pipeline(&mut self, variables_max: usize) -> Result<Pipeline, String> {
        let offset = self.offset();
        let (variables, declares) = self.assignment_targets(variables_max);
        if !declares {
            variables.iter().try_for_each(|name| self.check_defined(name))?;
        }
        let is_call =
            identifier(self.remaining.trim_start_matches(WHITESPACE)).is_some_and(|token| literal(token).is_none());
        let first = if is_call { Command::Call(self.call(0)?) } else { Command::Operand(self.operand()?) };
        let mut piped_calls = Vec::new();
        while self.eat("|") {
            piped_calls.push(self.call(1)?);
        }
        if declares {
            self.variables.extend(&variables);
        }
        if self.variables.len() > VARIABLES_MAX {
            return Err(format!("more than {VARIABLES_MAX} variables"));
        }
        let variables = variables.into_iter().map(ToOwned::to_owned).collect();
        Ok(Pipeline { offset, variables, declares, first, piped_calls })
    }

    /// Parses an optional `$a :=`, `$a =` or `$a, $b :=`. Returns the names, and whether the operator was `:=`.
    fn assignment_targets(&mut self, max_count: usize) -> (Vec<&'a str>, bool) {
        let (start, mut names) = (self.remaining, Vec::new());
        while let Some(name) = self.variable().filter(|_| names.len() < max_count) {
            names.push(name);
            let declares = self.eat(":=");
            if declares || self.eat("=") {
                return (names, declares);
            }
            if !self.eat(",") {
                break;
            }
        }
        self.remaining = start;
        (Vec::new(), false)
    }

    /// Parses a function call. `piped_count` is the number of extra arguments that it receives from the pipeline.
    fn call(&mut self, piped_count: usize) -> Result<Call, String> {
        let function = self.function()?;
        let offset = self.offset();
        let mut arguments = Vec::new();
        loop {
            let next = self.remaining.trim_start_matches(WHITESPACE);
            if next.is_empty() || next.starts_with(['|', ')', '}']) || next.starts_with("-}}") {
                break;
            }
            arguments.push(self.operand()?);
        }
        function.check_arguments(arguments.len() + piped_count)?;
        Ok(Call { offset, is_piped: piped_count > 0, function, arguments })
    }

    fn function(&mut self) -> Result<Function, String> {
        self.remaining = self.remaining.trim_start_matches(WHITESPACE);
        let name = identifier(self.remaining).ok_or("a function must follow `|`")?;
        self.remaining = &self.remaining[name.len()..];
        Function::by_name(name, self.dialect)
            .map_err(|error| if self.remaining.contains("}}") { error } else { NOT_CLOSED.into() })
    }

    /// Parses a function that is an argument without parentheses, as in `len services`.
    fn bare_call(&mut self) -> Result<Term, String> {
        let offset = self.offset();
        let function = self.function()?;
        function.check_arguments(0)?;
        let first = Command::Call(Call { offset, is_piped: false, function, arguments: Vec::new() });
        Ok(Term::Group(Box::new(Pipeline {
            offset,
            variables: Vec::new(),
            declares: false,
            first,
            piped_calls: Vec::new(),
        })))
    }

    fn operand(&mut self) -> Result<Operand, String> {
        let term = self.term()?;
        let mut fields = Vec::new();
        while let Some(tail) = self.remaining.strip_prefix('.') {
            // Go requires `index` for a name with a dash. This parser accepts both forms.
            let length = tail.find(|c: char| c.is_whitespace() || "\"`|().}".contains(c)).unwrap_or(tail.len());
            fields.extend((length > 0).then(|| tail[..length].to_owned()));
            self.remaining = &tail[length..];
        }
        Ok(Operand { term, fields })
    }

    fn term(&mut self) -> Result<Term, String> {
        if let Some(name) = self.variable() {
            return self.check_defined(name).map(|()| Term::Variable(name.to_owned()));
        }
        if self.eat("(") {
            let inner = self.nested(|it| it.pipeline(0))?;
            return if self.eat(")") { Ok(Term::Group(Box::new(inner))) } else { Err("`(` without `)`".to_owned()) };
        }
        if self.eat("`") {
            let text;
            (text, self.remaining) = self.remaining.split_once('`').ok_or("a quote is not closed")?;
            return Ok(Term::Literal(text.replace('\r', "").into()));
        }
        if self.eat("\"") {
            return self.string().map(|text| Term::Literal(text.into()));
        }
        let is_token_char = |c: char| c.is_alphanumeric() || "_.+-".contains(c);
        let token = &self.remaining[..self.remaining.find(|c| !is_token_char(c)).unwrap_or(self.remaining.len())];
        if let Some(value) = literal(token) {
            self.remaining = &self.remaining[token.len()..];
            return Ok(Term::Literal(value));
        }
        match self.remaining.chars().next() {
            Some('.') => Ok(Term::Dot),
            None => Err(NOT_CLOSED.to_owned()),
            Some(_) if self.dialect == Dialect::File && identifier(self.remaining).is_some() => self.bare_call(),
            Some(_) => {
                Err("expected a value: a quoted string, a number, a field, a variable, or a call in (..)".into())
            }
        }
    }

    /// Reads what follows an opening quote.
    fn string(&mut self) -> Result<String, String> {
        let mut bytes = Vec::new();
        loop {
            let length = self.remaining.find(['"', '\\']).ok_or("a quote is not closed")?;
            let (plain, tail) = self.remaining.split_at(length);
            bytes.extend(plain.as_bytes());
            self.remaining = &tail[1..];
            if tail.starts_with('"') {
                return String::from_utf8(bytes).map_err(|_| "the escapes in a string are not UTF-8".to_owned());
            }
            let length = super::go_escape(self.remaining, &mut bytes);
            self.remaining = &self.remaining[length.ok_or(r"an unknown escape; a backslash itself is written \\")?..];
        }
    }

    fn variable(&mut self) -> Option<&'a str> {
        self.remaining = self.remaining.trim_start_matches(WHITESPACE);
        let tail = self.remaining.strip_prefix('$')?.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        let name = &self.remaining[..self.remaining.len() - tail.len()];
        self.remaining = tail;
        Some(name)
    }

    fn check_defined(&self, name: &str) -> Result<(), String> {
        if self.variables.contains(&name) { Ok(()) } else { Err(format!("the variable {name} is not defined")) }
    }

    /// Consumes the `}}` that closes a template expression.
    fn close(&mut self) -> Result<(), String> {
        if self.eat("-}}") {
            self.remaining = self.remaining.trim_start_matches(WHITESPACE);
        } else if !self.eat("}}") {
            return Err(
                if self.remaining.contains("}}") { "expected `|` or `}}` after a value" } else { NOT_CLOSED }.into()
            );
        }
        Ok(())
    }

    /// Skips whitespace, and consumes the token if it is next.
    fn eat(&mut self, token: &str) -> bool {
        self.remaining = self.remaining.trim_start_matches(WHITESPACE);
        self.remaining.strip_prefix(token).map(|tail| self.remaining = tail).is_some()
    }

    fn eat_keyword(&mut self, expected: &str) -> bool {
        identifier(self.remaining.trim_start_matches(WHITESPACE)) == Some(expected) && self.eat(expected)
    }
}

/// Returns the identifier at the start of `text`.
fn identifier(text: &str) -> Option<&str> {
    let length = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    text.starts_with(|c: char| c.is_alphabetic() || c == '_').then(|| &text[..length])
}

/// `true`, `false`, `nil` or a number.
fn literal(token: &str) -> Option<Value> {
    match token {
        "true" | "false" => return Some(Value::Bool(token == "true")),
        "nil" => return Some(Value::Null),
        _ => {}
    }
    let unsigned = token.strip_prefix(['+', '-']).unwrap_or(token);
    if !unsigned.trim_prefix('.').starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let digits = unsigned.replace('_', "").to_ascii_lowercase();
    let bases = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8), ("", 10)];
    let integer = bases.iter().find_map(|(prefix, base)| i64::from_str_radix(digits.strip_prefix(prefix)?, *base).ok());
    match integer {
        Some(integer) => if token.starts_with('-') { integer.checked_neg() } else { Some(integer) }.map(Value::from),
        None => token.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from),
    }
}
