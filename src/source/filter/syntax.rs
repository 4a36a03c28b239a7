//! The grammar of filter expressions.
//!
//! The parser also checks filters that only Consul evaluates, so it knows no field names and does not decode literals.

use super::FilterError;

/// The nesting limit, which protects the stack.
const DEPTH_MAX: usize = 50;
const COMPARISON: &str = "a comparison such as `Service.Port == 80`";
const OPERATOR: &str = "`==`, `!=`, `contains`, `matches`, `is empty` or `in`";
const FIELD: &str = "a field such as `Service.Tags`";
const VALUE: &str = "a value";

/// Comparisons of type `T`, combined with `or`, `and` and `not`.
#[derive(Debug)]
pub(super) enum Expression<T> {
    Or(Vec<Self>),
    And(Vec<Self>),
    Not(Box<Self>),
    Leaf(T),
}

impl<T> Expression<T> {
    pub(super) fn evaluate(&self, is_true: &impl Fn(&T) -> bool) -> bool {
        match self {
            Self::Or(operands) => operands.iter().any(|operand| operand.evaluate(is_true)),
            Self::And(operands) => operands.iter().all(|operand| operand.evaluate(is_true)),
            Self::Not(operand) => !operand.evaluate(is_true),
            Self::Leaf(leaf) => is_true(leaf),
        }
    }

    pub(super) fn try_map<U, E>(&self, convert: fn(&T) -> Result<U, E>) -> Result<Expression<U>, E> {
        let each = |operands: &[Self]| operands.iter().map(|it| it.try_map(convert)).collect::<Result<_, _>>();
        Ok(match self {
            Self::Or(operands) => Expression::Or(each(operands)?),
            Self::And(operands) => Expression::And(each(operands)?),
            Self::Not(operand) => Expression::Not(Box::new(operand.try_map(convert)?)),
            Self::Leaf(leaf) => Expression::Leaf(convert(leaf)?),
        })
    }

    pub(super) fn leaves(&self) -> Vec<&T> {
        match self {
            Self::Or(operands) | Self::And(operands) => operands.iter().flat_map(Self::leaves).collect(),
            Self::Not(operand) => operand.leaves(),
            Self::Leaf(leaf) => vec![leaf],
        }
    }
}

/// A comparison as it was written.
#[derive(Debug)]
pub(super) struct RawComparison<'a> {
    pub(super) selector: Term<'a>,
    pub(super) operator: Operator<'a>,
    pub(super) is_negated: bool,
}

/// An operator with its value. `in` is `contains` with the operands swapped.
#[derive(Debug)]
pub(super) enum Operator<'a> {
    Equals(Term<'a>),
    Contains(Term<'a>),
    Matches(Term<'a>),
    IsEmpty,
}

/// A selector or a value.
#[derive(Debug)]
pub(super) struct Term<'a> {
    pub(super) span: Span<'a>,
    pub(super) kind: TermKind<'a>,
}

#[derive(Debug)]
pub(super) enum TermKind<'a> {
    /// `Service.Meta["a b"]`. Each segment is a name or a quoted string.
    Path(Vec<Span<'a>>),
    /// A string, which is a JSON pointer if it is used as a selector.
    Quoted,
    Number,
    /// `["a", "b"]`, which passes the grammar check but cannot be evaluated.
    List,
}

/// A byte range of an expression.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span<'a> {
    expression: &'a str,
    start: usize,
    end: usize,
}

impl<'a> Span<'a> {
    pub(super) fn text(self) -> &'a str {
        &self.expression[self.start..self.end]
    }

    pub(super) fn error(self, problem: impl Into<String>, advice: impl Into<String>) -> FilterError {
        let position = self.expression[..self.start].chars().count() + 1;
        FilterError { position, problem: problem.into(), advice: advice.into() }
    }
}

/// Why parsing stopped, with the unparsed rest of the expression.
pub(super) enum SyntaxError<'a> {
    Expected(&'static str, Span<'a>),
    TooDeep(Span<'a>),
}

impl From<SyntaxError<'_>> for FilterError {
    fn from(error: SyntaxError<'_>) -> Self {
        match error {
            SyntaxError::Expected(what, rest) => {
                let place = if rest.text().is_empty() { "at the end" } else { &format!("before `{}`", rest.text()) };
                let advice = "quote values and keys that are not plain words, as in \
                              \"web-1\" in Service.Tags and Service.Meta[\"a-b\"] != \"1.2.3\"";
                rest.error(format!("expected {what} {place}"), advice)
            }
            SyntaxError::TooDeep(rest) => rest.error(
                format!("the expression has more than {DEPTH_MAX} levels of nesting"),
                "remove parentheses: `a or b or c` needs none",
            ),
        }
    }
}

type Tree<'a> = Expression<RawComparison<'a>>;

pub(super) fn parse(text: &str) -> Result<Tree<'_>, SyntaxError<'_>> {
    let mut parser = Parser { text, furthest: 0, expected: COMPARISON, depth: 0, too_deep: None };
    if let Some((tree, end)) = parser.disjunction(parser.skip_whitespace(0)) {
        let end = parser.skip_whitespace(end);
        if end == text.len() {
            return Ok(tree);
        }
        parser.expect(end, "`and` or `or`");
    }
    Err(match parser.too_deep {
        Some(at) => SyntaxError::TooDeep(parser.span(at, text.len())),
        None => SyntaxError::Expected(parser.expected, parser.span(parser.furthest, text.len())),
    })
}

/// Each method parses one rule of the grammar at a byte offset. Its result includes the offset after the match.
struct Parser<'a> {
    text: &'a str,
    /// The furthest offset at which something was missing.
    furthest: usize,
    expected: &'static str,
    depth: usize,
    /// The offset at which the nesting exceeded the limit.
    too_deep: Option<usize>,
}

impl<'a> Parser<'a> {
    fn disjunction(&mut self, at: usize) -> Option<(Tree<'a>, usize)> {
        self.operands(at, "or", Self::conjunction).map(|(operands, end)| (Expression::Or(operands), end))
    }

    fn conjunction(&mut self, at: usize) -> Option<(Tree<'a>, usize)> {
        self.operands(at, "and", Self::operand).map(|(operands, end)| (Expression::And(operands), end))
    }

    fn operands(
        &mut self,
        at: usize,
        separator: &str,
        rule: fn(&mut Self, usize) -> Option<(Tree<'a>, usize)>,
    ) -> Option<(Vec<Tree<'a>>, usize)> {
        let (first, mut end) = rule(self, at)?;
        let mut operands = vec![first];
        while let Some((next, next_end)) = self.infix(end, separator, COMPARISON).and_then(|next| rule(self, next)) {
            operands.push(next);
            end = next_end;
        }
        Some((operands, end))
    }

    fn operand(&mut self, at: usize) -> Option<(Tree<'a>, usize)> {
        if self.depth > DEPTH_MAX {
            self.too_deep = Some(at);
            return None;
        }
        self.depth += 1;
        let nested = self.negation(at).or_else(|| self.group(at));
        self.depth -= 1;
        nested.or_else(|| {
            let (comparison, end) = self.selector_first(at).or_else(|| self.value_first(at))?;
            Some((Expression::Leaf(comparison), end))
        })
    }

    fn negation(&mut self, at: usize) -> Option<(Tree<'a>, usize)> {
        let start = self.symbol(at, "not").filter(|end| self.skip_whitespace(*end) > *end)?;
        self.operand(self.skip_whitespace(start)).map(|(operand, end)| (Expression::Not(Box::new(operand)), end))
    }

    fn group(&mut self, at: usize) -> Option<(Tree<'a>, usize)> {
        let (tree, end) = self.disjunction(self.skip_whitespace(self.symbol(at, "(")?))?;
        let end = self.skip_whitespace(end);
        self.expect(end, "`)`");
        Some((tree, self.symbol(end, ")")?))
    }

    /// Parses a comparison with any operator except `in`.
    fn selector_first(&mut self, at: usize) -> Option<(RawComparison<'a>, usize)> {
        let selector = self.selector(at)?;
        let left = selector.span.end;
        for (words, is_negated) in [("is empty", false), ("is not empty", true)] {
            if let Some(end) = self.words(left, words) {
                return Some((RawComparison { selector, operator: Operator::IsEmpty, is_negated }, end));
            }
        }
        self.expect(self.skip_whitespace(left), OPERATOR);
        let symbol = |symbol| self.symbol(self.skip_whitespace(left), symbol).map(|end| self.skip_whitespace(end));
        let candidates = [
            (symbol("=="), Operator::Equals as fn(_) -> _, false),
            (symbol("!="), Operator::Equals, true),
            (self.infix(left, "contains", VALUE), Operator::Contains, false),
            (self.infix(left, "not contains", VALUE), Operator::Contains, true),
            (self.infix(left, "matches", VALUE), Operator::Matches, false),
            (self.infix(left, "not matches", VALUE), Operator::Matches, true),
        ];
        let (right, operator, is_negated) = candidates.into_iter().find(|(right, ..)| right.is_some())?;
        self.expect(right?, VALUE);
        let value = self.value(right?)?;
        let end = value.span.end;
        Some((RawComparison { selector, operator: operator(value), is_negated }, end))
    }

    /// Parses a comparison with `in` or `not in`.
    fn value_first(&mut self, at: usize) -> Option<(RawComparison<'a>, usize)> {
        self.expect(at, COMPARISON);
        let value = self.value(at)?;
        let left = value.span.end;
        self.expect(self.skip_whitespace(left), "`in` or `not in`");
        let negated = self.infix(left, "not in", FIELD);
        let right = negated.or_else(|| self.infix(left, "in", FIELD))?;
        self.expect(right, FIELD);
        let selector = self.selector(right)?;
        let end = selector.span.end;
        Some((RawComparison { selector, operator: Operator::Contains(value), is_negated: negated.is_some() }, end))
    }

    fn selector(&self, at: usize) -> Option<Term<'a>> {
        self.path(at)
            .or_else(|| Some(self.term(TermKind::Quoted, at, self.pointer(at)?)))
            .or_else(|| Some(self.term(TermKind::List, at, self.list(at)?)))
    }

    fn value(&self, at: usize) -> Option<Term<'a>> {
        self.selector(at)
            .or_else(|| Some(self.term(TermKind::Quoted, at, self.string(at)?)))
            .or_else(|| Some(self.term(TermKind::Number, at, self.number(at)?)))
    }

    fn path(&self, at: usize) -> Option<Term<'a>> {
        let mut end = self.name(at)?;
        let mut segments = vec![self.span(at, end)];
        while let Some((segment, next)) = self.segment(end) {
            segments.push(segment);
            end = next;
        }
        Some(self.term(TermKind::Path(segments), at, end))
    }

    fn segment(&self, at: usize) -> Option<(Span<'a>, usize)> {
        if let Some(start) = self.symbol(at, ".") {
            let end = self.name(start).unwrap_or_else(|| self.skip(start, |c| c.is_ascii_digit()));
            return (end > start).then(|| (self.span(start, end), end));
        }
        let start = self.skip_whitespace(self.symbol(at, "[")?);
        let end = self.string(start)?;
        Some((self.span(start, end), self.symbol(self.skip_whitespace(end), "]")?))
    }

    fn name(&self, at: usize) -> Option<usize> {
        let is_name = self.text[at..].starts_with(|c: char| c.is_ascii_alphabetic());
        is_name.then(|| self.skip(at, |c| c.is_ascii_alphanumeric() || matches!(c, '_' | '/')))
    }

    fn pointer(&self, at: usize) -> Option<usize> {
        let mut end = self.symbol(at, "\"")?;
        while let Some(start) = self.symbol(end, "/") {
            end = self.skip(start, |c| c.is_alphanumeric() || "-_.~:|".contains(c));
        }
        self.symbol(end, "\"")
    }

    fn list(&self, at: usize) -> Option<usize> {
        let mut end = self.string(self.skip_whitespace(self.symbol(at, "[")?))?;
        while let Some(next) = self.symbol(end, ",") {
            end = self.string(self.skip_whitespace(next))?;
        }
        self.symbol(self.skip_whitespace(end), "]")
    }

    fn number(&self, at: usize) -> Option<usize> {
        let start = self.symbol(at, "-").unwrap_or(at);
        let end = self.skip(start, |c| c.is_ascii_digit() || c == '.');
        let is_delimited = end == self.text.len() || self.skip_whitespace(end) > end || self.symbol(end, ")").is_some();
        (is_delimited && self.text[start..end].parse::<f64>().is_ok()).then_some(end)
    }

    /// Parses a string. As in Consul, a backslash does not escape the closing quote.
    fn string(&self, at: usize) -> Option<usize> {
        let quote = ["\"", "`"].into_iter().find(|quote| self.symbol(at, quote).is_some())?;
        self.text[at + 1..].find(quote).map(|length| at + 1 + length + 1)
    }

    /// Parses keywords with whitespace on both sides. `expected_next` describes what must follow them.
    fn infix(&mut self, at: usize, words: &str, next: &'static str) -> Option<usize> {
        let end = self.words(at, words)?;
        let start = self.skip_whitespace(end);
        if start == self.text.len() {
            self.expect(start, next);
        }
        (start > end).then_some(start)
    }

    /// Parses keywords with whitespace before each.
    fn words(&self, at: usize, words: &str) -> Option<usize> {
        words.split(' ').try_fold(at, |at, word| {
            self.symbol(self.skip_whitespace(at), word).filter(|_| self.skip_whitespace(at) > at)
        })
    }

    fn symbol(&self, at: usize, symbol: &str) -> Option<usize> {
        self.text[at..].starts_with(symbol).then(|| at + symbol.len())
    }

    fn skip_whitespace(&self, at: usize) -> usize {
        self.skip(at, |c| matches!(c, ' ' | '\t' | '\r' | '\n'))
    }

    fn skip(&self, at: usize, is_skipped: impl Fn(char) -> bool) -> usize {
        let rest = &self.text[at..];
        at + rest.find(|c| !is_skipped(c)).unwrap_or(rest.len())
    }

    fn expect(&mut self, at: usize, what: &'static str) {
        if at > self.furthest {
            (self.furthest, self.expected) = (at, what);
        }
    }

    fn term(&self, kind: TermKind<'a>, start: usize, end: usize) -> Term<'a> {
        Term { span: self.span(start, end), kind }
    }

    fn span(&self, start: usize, end: usize) -> Span<'a> {
        Span { expression: self.text, start, end }
    }
}
