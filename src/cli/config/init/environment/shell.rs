//! Finds variable assignments in a shell script, without running it.

use std::iter::Peekable;
use std::ops::Range;
use std::str::CharIndices;

/// What a script does with a variable.
pub(super) enum Variable {
    Unset,
    /// The script assigns this constant. The range is its source text, including quotes.
    Constant(String, Range<usize>),
    /// Only running the script would show the value.
    Computed,
}

/// A word or an operator.
struct Token {
    /// The text without quotes.
    text: String,
    range: Range<usize>,
    has_expansion: bool,
}

impl Token {
    /// Whether this is any form of assignment to a variable, including `${NAME:=default}`.
    fn may_assign(&self, name: &str) -> bool {
        let rest = self.text.trim_start_matches("${").strip_prefix(name);
        rest.is_some_and(|rest| rest.trim_start_matches(['+', ':']).starts_with('='))
    }
}

const OPERATORS: &str = "\n;&|()<>";

/// Returns the effect of the last command that sets a variable.
pub(super) fn variable(script: &str, name: &str) -> Variable {
    let Some(tokens) = tokens(script) else { return Variable::Computed };
    let source = |token: &Token| &script[token.range.clone()];
    let assignment = format!("{name}=");
    let mut variable = Variable::Unset;
    let mut depth = 0_usize;
    for command in tokens.split(|token| matches!(source(token), "\n" | ";")) {
        let is_export = command.first().is_some_and(|token| token.text == "export");
        let only_assigns = command.iter().all(|token| {
            !source(token).starts_with(|c| OPERATORS.contains(c)) && (is_export || token.text.contains('='))
        });
        for token in command {
            match source(token) {
                "if" | "case" | "do" | "{" | "(" => depth += 1,
                "fi" | "esac" | "done" | "}" => depth = depth.saturating_sub(1),
                // In a script with `case`, a parenthesis may end a pattern instead of a subshell.
                ")" if !tokens.iter().any(|it| source(it) == "case") => depth = depth.saturating_sub(1),
                word if word.starts_with(&assignment) && only_assigns && depth == 0 && !token.has_expansion => {
                    let value = token.text[assignment.len()..].to_owned();
                    variable = Variable::Constant(value, token.range.start + assignment.len()..token.range.end);
                }
                word if word == name && !is_export || token.may_assign(name) => variable = Variable::Computed,
                _ => {}
            }
        }
    }
    variable
}

/// Splits a script and drops its comments. Returns `None` for an unterminated quote or a here-document.
fn tokens(script: &str) -> Option<Vec<Token>> {
    let mut tokens: Vec<Token> = Vec::new();
    let mut chars = script.char_indices().peekable();
    while let Some(&(start, first)) = chars.peek() {
        let continues_command = tokens.last().is_some_and(|last| matches!(&script[last.range.clone()], "&" | "|"));
        if first == '#' {
            while chars.next_if(|(_, c)| *c != '\n').is_some() {}
        } else if script[start..].starts_with("<<") {
            return None;
        } else if script[start..].starts_with("\\\n") {
            chars.nth(1);
        } else if matches!(first, ' ' | '\t') || first == '\n' && continues_command {
            chars.next();
        } else if OPERATORS.contains(first) {
            chars.next();
            tokens.push(Token { text: first.into(), range: start..start + first.len_utf8(), has_expansion: false });
        } else {
            let (text, has_expansion) = word(&mut chars)?;
            let end = chars.peek().map_or(script.len(), |(end, _)| *end);
            tokens.push(Token { text, range: start..end, has_expansion });
        }
    }
    Some(tokens)
}

/// Reads one word. Returns its text without quotes, and whether the shell expands any of it.
fn word(chars: &mut Peekable<CharIndices<'_>>) -> Option<(String, bool)> {
    let (mut text, mut has_expansion) = (String::new(), false);
    // The characters that close the open quotes and substitutions.
    let mut closers = Vec::new();
    let ends_word = |c: char| matches!(c, ' ' | '\t') || OPERATORS.contains(c);
    while let Some((_, c)) = chars.next_if(|(_, c)| !(closers.is_empty() && ends_word(*c))) {
        match (closers.last().copied(), c) {
            (Some(closer), _) if closer == c => closers.truncate(closers.len() - 1),
            (Some('\''), _) | (Some('"'), '\'') => text.push(c),
            (_, '\\') => text.extend(chars.next().map(|(_, escaped)| escaped).filter(|escaped| *escaped != '\n')),
            (_, '\'' | '"' | '`') => {
                has_expansion |= c == '`';
                closers.push(c);
            }
            (_, '$') => {
                has_expansion = true;
                text.push(c);
                if let Some((_, opener)) = chars.next_if(|(_, next)| matches!(next, '(' | '{')) {
                    text.push(opener);
                    closers.push(if opener == '(' { ')' } else { '}' });
                }
            }
            (Some(')'), '(') => closers.push(')'),
            _ => text.push(c),
        }
    }
    closers.is_empty().then_some((text, has_expansion))
}
