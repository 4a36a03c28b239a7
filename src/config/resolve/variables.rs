//! `variable_files` and `variables` of a task: names and the text of their values.
//!
//! The values are constants in Terraform's language, HCL 2, unlike the rest of the configuration. No message quotes one.

mod text;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::definition::spec::REDACTED;
use quorate_terraform::hcl::quoted;
use quorate_terraform::hcl::reader::{self, Content};
use quorate_terraform::literal;
use quorate_terraform::literal::LiteralError;
use quorate_terraform::module_variables::declared_types;
use quorate_terraform::template::{is_template_variable, template_lookups};

use self::text::TextKind;
use super::{ConfigContext, TaskFormat};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::json;
use crate::raw::RawRoot;
use crate::raw::task::RawTask;
use crate::read::Spanned;
use crate::source::read_text;
use crate::span::{Format, SourceFile, Span};
use crate::tree::{Kind, Value};

/// Returns the variables of a task with this module. Later files override earlier ones, and `variables` overrides all
/// files.
pub(super) fn variables(
    task: &RawTask,
    module: &str,
    format: TaskFormat,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for file in task.variable_files.iter().flat_map(|files| &files.value) {
        values.extend(from_file(file, config_context, problems));
    }
    let types = LazyCell::new(|| declared_types(module));
    for (name, raw) in task.variables.iter().flat_map(|map| &map.value) {
        let text = raw.value.0.trim();
        let has_type = |keyword: &str| types.get(name).is_some_and(|declared| declared == keyword);
        let is_verbatim = format == TaskFormat::Api || text == REDACTED || is_template_variable(text);
        let kind = if is_verbatim { TextKind::Expression } else { TextKind::of(text) };
        let value = match kind {
            TextKind::Expression => text.to_owned(),
            TextKind::Plain => quoted(&raw.value.0),
            TextKind::Ambiguous if has_type("number") => text.to_owned(),
            TextKind::Ambiguous | TextKind::DottedName | TextKind::PaddedNumber => quoted(text),
        };
        match check_value(name, &value, &raw.span) {
            Ok(()) => drop(values.insert(name.clone(), value)),
            Err(diagnostic) => problems.add(diagnostic),
        }
    }
    values
}

/// Returns a string constant without its quotes, if [`variables`] adds exactly those quotes again.
pub(crate) fn plain_variable(source: &str) -> Option<String> {
    let text = literal::from_text(source).ok()?.value()?.as_str()?.to_owned();
    let trimmed = text.trim();
    let is_plain = trimmed != REDACTED && !is_template_variable(trimmed) && TextKind::of(trimmed) == TextKind::Plain;
    (is_plain && quoted(&text) == source).then_some(text)
}

/// Checks that a value from `variables` is a template or a constant.
fn check_value(name: &str, text: &str, span: &Span) -> Result<(), Diagnostic> {
    if is_template_variable(text) {
        check_template(text).map_err(|(reason, help)| {
            Diagnostic::error(format!("variable `{name}`: {reason}")).at(span, "a template").help(help)
        })
    } else if text == REDACTED {
        let message = format!("variable `{name}` is set to the placeholder that the API returns in place of a secret");
        Err(Diagnostic::error(message).at(span, "not a value").help("use the actual secret"))
    } else {
        literal::from_text(text).map(drop).map_err(|reason| {
            limit_error(name, &reason, span).unwrap_or_else(|| {
                Diagnostic::error(format!("variable `{name}` is not a valid literal: {reason}"))
                    .at(span, "expected a constant in Terraform syntax")
                    .help(format!("a string needs inner quotes: {name} = \"\\\"TEXT\\\"\""))
            })
        })
    }
}

/// Returns the error for a value whose only problem is a limit.
fn limit_error(name: &str, reason: &LiteralError, span: &Span) -> Option<Diagnostic> {
    matches!(reason, LiteralError::Depth | LiteralError::Length).then(|| {
        Diagnostic::error(format!("variable `{name}` is {reason}"))
            .at(span, "here")
            .help("put the data in a file that the module reads")
    })
}

/// The variable files of all tasks.
pub(super) fn files(raw: &RawRoot, config_context: &ConfigContext<'_>) -> Vec<PathBuf> {
    let lists = raw.task.iter().flat_map(|tasks| &tasks.value.0).flat_map(|task| &task.value.variable_files);
    lists.flat_map(|files| &files.value).map(|file| config_context.path(&file.value)).collect()
}

/// Checks that a template is the whole value, without quotes. Its result is checked when it is rendered.
fn check_template(text: &str) -> Result<(), (String, &'static str)> {
    if text.starts_with(['"', '[', '{']) && !text.starts_with("{{") {
        let help = "write only the template, or file(\"PATH\") or env(\"NAME\"): the result is quoted automatically";
        return Err(("a template must be the whole value, without inner quotes".to_owned(), help));
    }
    template_lookups(text)
        .map(drop)
        .map_err(|reason| (reason.to_string(), "see `terraform_provider` for the template syntax"))
}

/// A variable from a variable file.
struct Variable {
    name: String,
    text: String,
    /// The span of the value.
    span: Span,
}

fn from_file(
    file: &Spanned<String>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> BTreeMap<String, String> {
    let mut read_problems = Diagnostics::default();
    let Some(text) = read_text(Path::new(&file.value), &config_context.path(&file.value), &mut read_problems) else {
        let reason = read_problems.into_sorted().first().map_or_else(String::new, |it| it.message.clone());
        let diagnostic = Diagnostic::error(reason).at(&file.span, "listed in `variable_files`");
        problems.add(diagnostic.help("paths are relative to the directory in which the agent is started"));
        return BTreeMap::new();
    };
    let is_json = text.trim_start().starts_with('{');
    let source = SourceFile::new(&file.value, text, Format::Plain);
    let mut report = |diagnostic: Diagnostic| problems.add(diagnostic.at(&file.span, "referenced here"));
    let parsed = if is_json { from_json(&source) } else { from_hcl(&source) };
    let mut values = BTreeMap::new();
    for Variable { name, text, span } in parsed.map_err(&mut report).unwrap_or_default() {
        if let Err(reason) = literal::from_text(&text) {
            report(limit_error(&name, &reason, &span).unwrap_or_else(|| {
                Diagnostic::error(format!("variable `{name}` is not a constant"))
                    .at(&span, "here")
                    .help(reason.to_string())
            }));
        } else if values.insert(name.clone(), text).is_some() {
            let message = format!("variable `{name}` is set twice in one file");
            report(
                Diagnostic::error(message)
                    .at(&span, "the second value")
                    .help("remove one: Terraform also rejects duplicates"),
            );
        }
    }
    values
}

fn from_hcl(source: &Arc<SourceFile>) -> Result<Vec<Variable>, Diagnostic> {
    let items = reader::parse_file(&source.text).map_err(|error| {
        let rest_of_line = source.text[error.offset..].lines().next().unwrap_or_default();
        let span = Span::new(source, error.offset..error.offset + rest_of_line.len());
        Diagnostic::error(format!("not a valid variable file: {}", error.kind)).at(&span, "detected here")
    })?;
    let variable = |item: reader::Item| match item.content {
        Content::Attribute(value) => {
            let text = source.text[value.range.clone()].to_owned();
            Ok(Variable { name: item.name, text, span: Span::new(source, value.range) })
        }
        Content::Block(..) => Err(Diagnostic::error("a variable file can only contain attributes")
            .at(&Span::new(source, item.range), "a block")
            .help("write NAME = VALUE")),
    };
    items.into_iter().map(variable).collect()
}

/// Parses a JSON variable file. As in Terraform, strings are literal, and the key `//` is a comment.
fn from_json(source: &Arc<SourceFile>) -> Result<Vec<Variable>, Diagnostic> {
    let entries = json::parse(source)?.entries.into_iter().filter(|entry| entry.key != "//");
    Ok(entries.map(|entry| Variable { name: entry.key, text: as_hcl(&entry.value), span: entry.value.span }).collect())
}

fn as_hcl(value: &Value) -> String {
    match &value.kind {
        Kind::Null => "null".to_owned(),
        Kind::Bool(flag) => flag.to_string(),
        Kind::Number(digits) => digits.clone(),
        Kind::Text(text) => quoted(text),
        Kind::List(items) => format!("[{}]", items.iter().map(as_hcl).collect::<Vec<_>>().join(",")),
        Kind::Object(object) => {
            let entries = object.entries.iter().map(|entry| format!("{}:{}", quoted(&entry.key), as_hcl(&entry.value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
        }
    }
}
