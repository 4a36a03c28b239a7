//! Renders a syntax tree in the format of `terraform fmt`.
//!
//! The `=` signs of adjacent single-line assignments are aligned. A line that opens a multiline value (`x = {`), a
//! blank line, a comment or a block ends such a group.

use std::fmt::Write as _;

use super::{Body, Expr, Item, Part, Reference, Type, is_bare_key, is_identifier};

/// Renders a body in canonical format.
pub(super) fn text(body: &Body) -> String {
    let mut lines = Vec::new();
    body_lines(body, 0, &mut lines);
    align(&lines)
}

/// One line of output. `value` is what follows ` = ` when the line is a whole assignment.
#[derive(Debug)]
struct Line {
    indent: usize,
    text: String,
    value: Option<String>,
}

impl Line {
    fn plain(indent: usize, text: impl Into<String>) -> Self {
        Self { indent, text: text.into(), value: None }
    }
}

fn body_lines(body: &Body, indent: usize, lines: &mut Vec<Line>) {
    for item in &body.items {
        match item {
            Item::Attribute(name, value) => assignment_lines(name, value, "", indent, lines),
            Item::Block(name, labels, body) => {
                let labels = labels.iter().fold(String::new(), |text, label| text + &quote(label) + " ");
                lines.push(Line::plain(indent, format!("{name} {labels}{{")));
                body_lines(body, indent + 1, lines);
                lines.push(Line::plain(indent, "}"));
            }
            Item::Comment(text) => {
                let printable = |line: &str| line.replace(|c: char| c.is_control(), " ");
                lines.extend(text.split(['\n', '\u{2028}', '\u{2029}']).map(|line| {
                    Line::plain(indent, format!("# {}", printable(line).trim_end()).trim_end().to_owned())
                }));
            }
            Item::Blank => lines.push(Line::plain(0, "")),
        }
    }
}

/// Writes `name = value` followed by `terminator`, on one line unless the value is multiline.
fn assignment_lines(name: &str, value: &Expr, terminator: &str, indent: usize, lines: &mut Vec<Line>) {
    let mut parts = value_lines(value);
    let first = parts.remove(0);
    let Some(mut last) = parts.pop() else {
        lines.push(Line { indent, text: name.to_owned(), value: Some(first.text + terminator) });
        return;
    };
    last.text.push_str(terminator);
    lines.push(Line::plain(indent, format!("{name} = {}", first.text)));
    lines.extend(parts.into_iter().chain([last]).map(|line| Line { indent: line.indent + indent, ..line }));
}

/// Formats a value as one or more lines. The first and last have no `key =`, so the caller can extend them.
fn value_lines(value: &Expr) -> Vec<Line> {
    match value {
        Expr::Null => vec![Line::plain(0, "null")],
        Expr::Bool(value) => vec![Line::plain(0, value.to_string())],
        Expr::Number(value) => vec![Line::plain(0, value.to_string())],
        Expr::String(value) => vec![Line::plain(0, quote(value))],
        Expr::Reference(reference) => vec![Line::plain(0, reference_text(reference))],
        Expr::List(items) => list_lines("[", items.iter().map(value_lines).collect(), "]"),
        Expr::Object(items) if items.is_empty() => vec![Line::plain(0, "{}")],
        Expr::Object(items) => object_lines("{", items, object_key, "", "}"),
        Expr::Map(items) => object_lines("{", items, quote, ",", "}"),
        Expr::Entries(items) => entry_lines(items),
        Expr::Verbatim(text) => vec![Line::plain(0, text)],
        Expr::Type(ty) => type_lines(ty),
    }
}

fn object_lines(
    open: &str,
    items: &[(String, Expr)],
    key_text: fn(&str) -> String,
    terminator: &str,
    close: &str,
) -> Vec<Line> {
    let mut lines = vec![Line::plain(0, open)];
    for (key, value) in items {
        assignment_lines(&key_text(key), value, terminator, 1, &mut lines);
    }
    lines.push(Line::plain(0, close));
    lines
}

fn entry_lines(items: &[(String, Expr)]) -> Vec<Line> {
    let entry = |(key, value): &(String, Expr)| {
        let value: Vec<String> = value_lines(value).into_iter().map(|line| line.text).collect();
        Line::plain(1, format!("{} = {}", quote(key), value.join(" ")))
    };
    std::iter::once(Line::plain(0, "{")).chain(items.iter().map(entry)).chain([Line::plain(0, "}")]).collect()
}

fn type_lines(ty: &Type) -> Vec<Line> {
    match ty {
        Type::Keyword(keyword) => vec![Line::plain(0, *keyword)],
        Type::Collection(name, inner) => wrap(&format!("{name}("), type_lines(inner), ")"),
        Type::Tuple(items) => list_lines("tuple([", items.iter().map(type_lines).collect(), "])"),
        Type::Object(items) if items.is_empty() => vec![Line::plain(0, "object({})")],
        Type::Object(items) => {
            let items: Vec<_> = items.iter().map(|(key, ty)| (key.clone(), Expr::Type(ty.clone()))).collect();
            object_lines("object({", &items, object_key, "", "})")
        }
    }
}

/// Writes `open a, b close` on one line. If any part is multiline, each part starts on its own line instead.
fn list_lines(open: &str, parts: Vec<Vec<Line>>, close: &str) -> Vec<Line> {
    if parts.iter().all(|part| part.len() == 1) {
        let items: Vec<String> = parts.into_iter().flatten().map(|line| line.text).collect();
        return vec![Line::plain(0, format!("{open}{}{close}", items.join(", ")))];
    }
    let mut lines = vec![Line::plain(0, open)];
    for mut part in parts {
        if let Some(last) = part.last_mut() {
            last.text.push(',');
        }
        lines.extend(part.into_iter().map(|line| Line { indent: line.indent + 1, ..line }));
    }
    lines.push(Line::plain(0, close));
    lines
}

/// Puts `open` and `close` around lines and keeps their indentation.
fn wrap(open: &str, mut lines: Vec<Line>, close: &str) -> Vec<Line> {
    if let Some(first) = lines.first_mut() {
        first.text.insert_str(0, open);
    }
    if let Some(last) = lines.last_mut() {
        last.text.push_str(close);
    }
    lines
}

fn reference_text(reference: &Reference) -> String {
    let mut text = format!("var.{}", reference.name);
    for part in &reference.path {
        match part {
            Part::Key(key) if is_identifier(key) => text.extend([".", key]),
            Part::Key(key) => text.extend(["[", &quote(key), "]"]),
            Part::Index(index) => text.extend(["[", &index.to_string(), "]"]),
        }
    }
    text
}

fn object_key(key: &str) -> String {
    if is_bare_key(key) { key.to_owned() } else { quote(key) }
}

/// Returns a quoted string that every HCL parser reads back as `text`.
///
/// `${` becomes `$${`. After another `$` this is ambiguous, because parsers have counted repeated dollar signs
/// differently, so a numeric escape is used there. `%{` is handled the same way.
pub fn quote(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    let mut previous = None;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '$' | '%' if chars.peek() == Some(&'{') => {
                if previous == Some(c) {
                    push_unicode_escape(&mut out, c);
                } else {
                    out.extend([c, c]);
                }
            }
            c if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
                push_unicode_escape(&mut out, c);
            }
            c => out.push(c),
        }
        previous = Some(c);
    }
    out.push('"');
    out
}

fn push_unicode_escape(out: &mut String, c: char) {
    write!(out, "\\u{:04X}", u32::from(c)).expect("writing to a String cannot fail");
}

fn align(lines: &[Line]) -> String {
    let mut out = String::new();
    for group in lines.chunk_by(|a, b| a.value.is_some() && b.value.is_some() && a.indent == b.indent) {
        let width = group.iter().map(|line| line.text.chars().count()).max().unwrap_or(0);
        for line in group {
            out.extend(std::iter::repeat_n("  ", line.indent));
            out.push_str(&line.text);
            if let Some(value) = &line.value {
                out.extend(std::iter::repeat_n(' ', width - line.text.chars().count()));
                out.extend([" = ", value]);
            }
            out.push('\n');
        }
    }
    out
}
