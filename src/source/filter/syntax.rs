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

    /// Whether the expression can have this value, if the leaves without a `result` can have any.
    pub(super) fn can_be(&self, value: bool, result: &impl Fn(&T) -> Option<bool>) -> bool {
        let can_be = |operand: &Self| operand.can_be(value, result);
        match (self, value) {
            (Self::Or(operands), true) | (Self::And(operands), false) => operands.iter().any(can_be),
            (Self::Or(operands), false) | (Self::And(operands), true) => operands.iter().all(can_be),
            (Self::Not(operand), _) => operand.can_be(!value, result),
            (Self::Leaf(leaf), _) => result(leaf) != Some(!value),
        }
    }

    pub(super) fn try_map<U, E>(&self, convert: fn(&T) -> Result<U, E>) -> Result<Expression<U>, E> {
        let map_operands = |operands: &[Self]| operands.iter().map(|it| it.try_map(convert)).collect::<Result<_, _>>();
        Ok(match self {
            Self::Or(operands) => Expression::Or(map_operands(operands)?),
            Self::And(operands) => Expression::And(map_operands(operands)?),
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
            SyntaxError::Expected(expected, remaining) => {
                let location =
                    if remaining.text().is_empty() { "at the end" } else { &format!("before `{}`", remaining.text()) };
                let advice = "quote values and keys that are not plain words, as in \
                              \"web-1\" in Service.Tags and Service.Meta[\"a-b\"] != \"1.2.3\"";
                remaining.error(format!("expected {expected} {location}"), advice)
            }
            SyntaxError::TooDeep(remaining) => remaining.error(
                format!("the expression has more than {DEPTH_MAX} levels of nesting"),
                "remove parentheses: `a or b or c` needs none",
            ),
        }
    }
}

type Tree<'a> = Expression<RawComparison<'a>>;

pub(super) fn parse(text: &str) -> Result<Tree<'_>, SyntaxError<'_>> {
    let mut parser = Parser::new(text);
    if let Some((tree, end)) = parser.disjunction(parser.skip_whitespace(0)) {
        let end = parser.skip_whitespace(end);
        if end == text.len() {
            return Ok(tree);
        }
        parser.record_expected(end, "`and` or `or`");
    }
    Err(match parser.too_deep_at {
        Some(offset) => SyntaxError::TooDeep(parser.span(offset, text.len())),
        None => SyntaxError::Expected(parser.expected, parser.span(parser.furthest_offset, text.len())),
    })
}

/// Splits an expression into the terms that `and` combines, also within parentheses. Any other expression is one term.
pub(super) fn and_terms(text: &str) -> Vec<&str> {
    let mut parser = Parser::new(text);
    let terms = parser.operands(parser.skip_whitespace(0), "and", |parser, start| {
        parser.operand(start).map(|(_, end)| (&parser.text[start..end], end))
    });
    let Some((terms, _)) = terms.filter(|(_, end)| parser.skip_whitespace(*end) == text.len()) else {
        return vec![text];
    };
    let nested = |term| {
        let group = str::strip_circumfix(term, '(', ')');
        group.map(and_terms).filter(|terms| terms.len() > 1).unwrap_or_else(|| vec![term])
    };
    terms.into_iter().flat_map(nested).collect()
}

/// Each method parses one rule of the grammar at a byte offset. Its result includes the offset after the match.
struct Parser<'a> {
    text: &'a str,
    /// The furthest offset at which something was missing.
    furthest_offset: usize,
    expected: &'static str,
    depth: usize,
    /// The offset at which the nesting exceeded the limit.
    too_deep_at: Option<usize>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, furthest_offset: 0, expected: COMPARISON, depth: 0, too_deep_at: None }
    }

    fn disjunction(&mut self, offset: usize) -> Option<(Tree<'a>, usize)> {
        self.operands(offset, "or", Self::conjunction).map(|(operands, end)| (Expression::Or(operands), end))
    }

    fn conjunction(&mut self, offset: usize) -> Option<(Tree<'a>, usize)> {
        self.operands(offset, "and", Self::operand).map(|(operands, end)| (Expression::And(operands), end))
    }

    fn operands<T>(
        &mut self,
        offset: usize,
        separator: &str,
        rule: fn(&mut Self, usize) -> Option<(T, usize)>,
    ) -> Option<(Vec<T>, usize)> {
        let (first, mut end) = rule(self, offset)?;
        let mut operands = vec![first];
        while let Some((next, next_end)) = self.infix(end, separator, COMPARISON).and_then(|next| rule(self, next)) {
            operands.push(next);
            end = next_end;
        }
        Some((operands, end))
    }

    fn operand(&mut self, offset: usize) -> Option<(Tree<'a>, usize)> {
        if self.depth > DEPTH_MAX {
            self.too_deep_at = Some(offset);
            return None;
        }
        self.depth += 1;
        let nested = self.negation(offset).or_else(|| self.group(offset));
        self.depth -= 1;
        nested.or_else(|| {
            let (comparison, end) = self.selector_first(offset).or_else(|| self.value_first(offset))?;
            Some((Expression::Leaf(comparison), end))
        })
    }

    fn negation(&mut self, offset: usize) -> Option<(Tree<'a>, usize)> {
        let start = self.symbol(offset, "not").filter(|end| self.skip_whitespace(*end) > *end)?;
        self.operand(self.skip_whitespace(start)).map(|(operand, end)| (Expression::Not(Box::new(operand)), end))
    }

    fn group(&mut self, offset: usize) -> Option<(Tree<'a>, usize)> {
        let (tree, end) = self.disjunction(self.skip_whitespace(self.symbol(offset, "(")?))?;
        let end = self.skip_whitespace(end);
        self.record_expected(end, "`)`");
        Some((tree, self.symbol(end, ")")?))
    }

    /// Parses a comparison with any operator except `in`.
    fn selector_first(&mut self, offset: usize) -> Option<(RawComparison<'a>, usize)> {
        let selector = self.selector(offset)?;
        let left_end = selector.span.end;
        for (keywords, is_negated) in [("is empty", false), ("is not empty", true)] {
            if let Some(end) = self.keywords(left_end, keywords) {
                return Some((RawComparison { selector, operator: Operator::IsEmpty, is_negated }, end));
            }
        }
        self.record_expected(self.skip_whitespace(left_end), OPERATOR);
        let symbol = |symbol| self.symbol(self.skip_whitespace(left_end), symbol).map(|end| self.skip_whitespace(end));
        let candidates = [
            (symbol("=="), Operator::Equals as fn(_) -> _, false),
            (symbol("!="), Operator::Equals, true),
            (self.infix(left_end, "contains", VALUE), Operator::Contains, false),
            (self.infix(left_end, "not contains", VALUE), Operator::Contains, true),
            (self.infix(left_end, "matches", VALUE), Operator::Matches, false),
            (self.infix(left_end, "not matches", VALUE), Operator::Matches, true),
        ];
        let (right_start, operator, is_negated) =
            candidates.into_iter().find(|(right_start, ..)| right_start.is_some())?;
        self.record_expected(right_start?, VALUE);
        let value = self.value(right_start?)?;
        let end = value.span.end;
        Some((RawComparison { selector, operator: operator(value), is_negated }, end))
    }

    /// Parses a comparison with `in` or `not in`.
    fn value_first(&mut self, offset: usize) -> Option<(RawComparison<'a>, usize)> {
        self.record_expected(offset, COMPARISON);
        let value = self.value(offset)?;
        let left_end = value.span.end;
        self.record_expected(self.skip_whitespace(left_end), "`in` or `not in`");
        let negated = self.infix(left_end, "not in", FIELD);
        let right_start = negated.or_else(|| self.infix(left_end, "in", FIELD))?;
        self.record_expected(right_start, FIELD);
        let selector = self.selector(right_start)?;
        let end = selector.span.end;
        Some((RawComparison { selector, operator: Operator::Contains(value), is_negated: negated.is_some() }, end))
    }

    fn selector(&self, offset: usize) -> Option<Term<'a>> {
        self.path(offset)
            .or_else(|| Some(self.term(TermKind::Quoted, offset, self.pointer(offset)?)))
            .or_else(|| Some(self.term(TermKind::List, offset, self.list(offset)?)))
    }

    fn value(&self, offset: usize) -> Option<Term<'a>> {
        self.selector(offset)
            .or_else(|| Some(self.term(TermKind::Quoted, offset, self.string(offset)?)))
            .or_else(|| Some(self.term(TermKind::Number, offset, self.number(offset)?)))
    }

    fn path(&self, offset: usize) -> Option<Term<'a>> {
        let mut end = self.name(offset)?;
        let mut segments = vec![self.span(offset, end)];
        while let Some((segment, next)) = self.segment(end) {
            segments.push(segment);
            end = next;
        }
        Some(self.term(TermKind::Path(segments), offset, end))
    }

    fn segment(&self, offset: usize) -> Option<(Span<'a>, usize)> {
        if let Some(start) = self.symbol(offset, ".") {
            let end = self.name(start).unwrap_or_else(|| self.skip(start, |c| c.is_ascii_digit()));
            return (end > start).then(|| (self.span(start, end), end));
        }
        let start = self.skip_whitespace(self.symbol(offset, "[")?);
        let end = self.string(start)?;
        Some((self.span(start, end), self.symbol(self.skip_whitespace(end), "]")?))
    }

    fn name(&self, offset: usize) -> Option<usize> {
        let is_name = self.text[offset..].starts_with(|c: char| c.is_ascii_alphabetic());
        is_name.then(|| self.skip(offset, |c| c.is_ascii_alphanumeric() || matches!(c, '_' | '/')))
    }

    fn pointer(&self, offset: usize) -> Option<usize> {
        let mut end = self.symbol(offset, "\"")?;
        while let Some(start) = self.symbol(end, "/") {
            end = self.skip(start, |c| c.is_alphanumeric() || "-_.~:|".contains(c));
        }
        self.symbol(end, "\"")
    }

    fn list(&self, offset: usize) -> Option<usize> {
        let mut end = self.string(self.skip_whitespace(self.symbol(offset, "[")?))?;
        while let Some(next) = self.symbol(end, ",") {
            end = self.string(self.skip_whitespace(next))?;
        }
        self.symbol(self.skip_whitespace(end), "]")
    }

    fn number(&self, offset: usize) -> Option<usize> {
        let start = self.symbol(offset, "-").unwrap_or(offset);
        let end = self.skip(start, |c| c.is_ascii_digit() || c == '.');
        let is_delimited = end == self.text.len() || self.skip_whitespace(end) > end || self.symbol(end, ")").is_some();
        (is_delimited && self.text[start..end].parse::<f64>().is_ok()).then_some(end)
    }

    /// Parses a string. As in Consul, a backslash does not escape the closing quote.
    fn string(&self, offset: usize) -> Option<usize> {
        let quote = ["\"", "`"].into_iter().find(|quote| self.symbol(offset, quote).is_some())?;
        self.text[offset + 1..].find(quote).map(|length| offset + 1 + length + 1)
    }

    /// Parses keywords with whitespace on both sides. `expected_next` describes what must follow them.
    fn infix(&mut self, offset: usize, keywords: &str, expected_next: &'static str) -> Option<usize> {
        let end = self.keywords(offset, keywords)?;
        let start = self.skip_whitespace(end);
        if start == self.text.len() {
            self.record_expected(start, expected_next);
        }
        (start > end).then_some(start)
    }

    /// Parses keywords with whitespace before each.
    fn keywords(&self, offset: usize, keywords: &str) -> Option<usize> {
        keywords.split(' ').try_fold(offset, |offset, keyword| {
            self.symbol(self.skip_whitespace(offset), keyword).filter(|_| self.skip_whitespace(offset) > offset)
        })
    }

    fn symbol(&self, offset: usize, symbol: &str) -> Option<usize> {
        self.text[offset..].starts_with(symbol).then(|| offset + symbol.len())
    }

    fn skip_whitespace(&self, offset: usize) -> usize {
        self.skip(offset, |c| matches!(c, ' ' | '\t' | '\r' | '\n'))
    }

    fn skip(&self, offset: usize, is_skipped: impl Fn(char) -> bool) -> usize {
        let remaining = &self.text[offset..];
        offset + remaining.find(|c| !is_skipped(c)).unwrap_or(remaining.len())
    }

    fn record_expected(&mut self, offset: usize, expected: &'static str) {
        if offset > self.furthest_offset {
            (self.furthest_offset, self.expected) = (offset, expected);
        }
    }

    fn term(&self, kind: TermKind<'a>, start: usize, end: usize) -> Term<'a> {
        Term { span: self.span(start, end), kind }
    }

    fn span(&self, start: usize, end: usize) -> Span<'a> {
        Span { expression: self.text, start, end }
    }
}
