//! A task's `template` blocks.

use quorate_core::definition::spec::REDACTED;
use quorate_core::definition::{FileTemplate, SharedDestination, TaskSpec};
use quorate_source::regexp;
use quorate_terraform::directory::real_path;
use quorate_terraform::template::files::{FileError, ParsedFile};

use super::{ConfigContext, TaskFormat, work};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::task::{RawTask, RawTemplate};
use crate::read::Spanned;
use crate::settings::Settings;
use crate::source::read_referenced_verbatim;
use crate::span::Span;
use crate::tree::{Kind, Value};

/// The maximum size of all templates of a task, in bytes. Each revision and each delegated run has them.
const TEXT_MAX: usize = 1 << 20;

/// Returns a task's `template` blocks.
pub(crate) fn blocks(task: &RawTask) -> &[Spanned<RawTemplate>] {
    task.template.as_ref().map_or_default(|blocks| blocks.value.0.as_slice())
}

/// Resolves the task's only command, which is its own or that of its `template` blocks. Empty if it has none.
pub(super) fn command(task: &RawTask, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Vec<String> {
    let mut commands = task.command.iter().chain(blocks(task).iter().flat_map(|block| &block.value.command));
    let Some(first) = commands.next() else { return Vec::new() };
    let argv = work::argv(&first.value, config_context, problems);
    for other in commands {
        if task.command.is_some() || work::argv(&other.value, config_context, problems) != argv {
            let diagnostic = Diagnostic::error("a task can have only one command").at(&other.key, "a second one");
            problems.add(diagnostic.at(&first.key, "the first one").help(
                "keep one, or split the task. In a `template` block, a command runs when any of the task's files \
                 changed, and other blocks may repeat it",
            ));
        }
    }
    argv
}

/// Resolves one template for each block, and reads each `source`.
pub(super) fn templates(
    task: &RawTask,
    format: TaskFormat,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Vec<FileTemplate> {
    let resolve = |block: &Spanned<RawTemplate>| FileTemplate {
        contents: contents(block, format, config_context, problems).unwrap_or_default().into(),
        destination: destination(block, config_context, problems).unwrap_or_default(),
        perms: block.value.perms.as_ref().and_then(|raw| perms(&raw.value, problems)),
        has_command: block.value.command.is_some(),
    };
    blocks(task).iter().map(resolve).collect()
}

fn contents(
    block: &Spanned<RawTemplate>,
    format: TaskFormat,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<String> {
    let RawTemplate { source, contents, invalid_keys, .. } = &block.value;
    let diagnostic = match (source, contents) {
        (Some(source), None) if format == TaskFormat::File => {
            let help = "paths are relative to the directory in which the agent is started";
            return read_referenced_verbatim(source, &config_context.path(&source.value), help, problems);
        }
        (Some(source), None) => Diagnostic::error("the API does not accept `source` in a `template`")
            .at(&source.key, "a path")
            .help("send the text as `contents`"),
        (None, Some(contents)) if contents.value == REDACTED => {
            Diagnostic::error("`contents` is the placeholder that the API returns in place of a template's text")
                .at(&contents.span, "not a template")
                .help("read the task with the `admin` role")
        }
        (None, Some(contents)) => return Some(contents.value.clone()),
        (Some(source), Some(contents)) => Diagnostic::error("a `template` has a `source` or `contents`, not both")
            .at(&source.key, "a file here")
            .at(&contents.key, "a text here")
            .help("remove one"),
        (None, None) if invalid_keys.iter().any(|key| matches!(*key, "source" | "contents")) => return None,
        (None, None) => Diagnostic::error("a `template` needs a `source` or `contents`")
            .at(&block.key, "neither is here")
            .help("for example source = \"/etc/quorate/services.ctmpl\""),
    };
    problems.add(diagnostic);
    None
}

fn destination(
    block: &Spanned<RawTemplate>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<String> {
    let diagnostic = match &block.value.destination {
        Some(Spanned { value: text, span, .. }) => {
            let path = config_context.path(text);
            if block.value.source.as_ref().is_some_and(|source| config_context.path(&source.value) == path) {
                let diagnostic =
                    Diagnostic::error("a run would overwrite its template").at(span, "this is the `source`");
                problems.add(diagnostic.help("choose another `destination`"));
            }
            let is_file = path.file_name().is_some() && !text.ends_with('/') && !text.contains(char::is_control);
            if text.starts_with('/') && is_file {
                return Some(path.display().to_string());
            }
            Diagnostic::error("`destination` must be the absolute path of a file").at(span, "not such a path")
        }
        None if block.value.invalid_keys.contains(&"destination") => return None,
        None => Diagnostic::error("a `template` needs a `destination`").at(&block.key, "no `destination` here"),
    };
    problems.add(diagnostic.help("for example destination = \"/var/lib/quorate/nginx/services.conf\""));
    None
}

/// Parses a mode. A number must be written in octal, because other tools would read `644` as a decimal one.
fn perms(value: &Value, problems: &mut Diagnostics) -> Option<u32> {
    let digits = match &value.kind {
        Kind::Text(text) => Some(text.as_str()),
        Kind::Number(_) => value.span.file.text[value.span.range.clone()].strip_prefix('0'),
        Kind::Null | Kind::Bool(_) | Kind::List(_) | Kind::Object(_) => None,
    };
    let mode =
        digits.and_then(|digits| u32::from_str_radix(digits, 8).ok()).filter(|mode| (0o400..=0o777).contains(mode));
    if mode.is_none() {
        let diagnostic = Diagnostic::error("`perms` must be an octal mode that lets the owner read the file");
        problems.add(diagnostic.at(&value.span, "expected \"0400\" to \"0777\"").help("for example perms = \"0640\""));
    }
    mode
}

/// Checks the texts of a task's templates against its blocks.
pub(super) fn check(task: &RawTask, spec: &TaskSpec, problems: &mut Diagnostics) {
    let Some(first) = blocks(task).first() else { return };
    if spec.run.templates.iter().map(|template| template.contents.len()).sum::<usize>() > TEXT_MAX {
        let diagnostic = Diagnostic::error(format!("the templates of a task can have {} MiB in all", TEXT_MAX >> 20));
        return problems.add(diagnostic.at(&first.key, "the first one").help("split the task, or use `range`"));
    }
    for (block, template) in blocks(task).iter().zip(&spec.run.templates) {
        let source = block.value.source.as_ref();
        let name = source.map_or_else(|| format!("the template of {}", template.destination), |it| it.value.clone());
        let error =
            |error: FileError| Diagnostic::error(format!("{name}, {error}")).at(text_key(block), "in this template");
        match ParsedFile::parse(&template.contents) {
            Err(syntax_error) => problems.add(error(syntax_error)),
            Ok(parsed) => {
                parsed
                    .check(spec, |text| Ok(regexp::compile(text)?))
                    .into_iter()
                    .for_each(|it| problems.add(error(it)));
                if parsed.reads_secrets() && block.value.perms.is_none() {
                    let message = format!("{name} calls `secret`, `file` or `env`, so its block must set `perms`");
                    let diagnostic = Diagnostic::error(message).at(text_key(block), "the file may contain a secret");
                    problems.add(diagnostic.help("for example perms = \"0600\""));
                }
            }
        }
    }
    for shared in SharedDestination::find([spec], false) {
        report_shared(shared, task, problems);
    }
}

/// Checks the tasks with templates against each other, and against the agent's settings.
pub(super) fn check_all(raw: &RawRoot, settings: &Settings, problems: &mut Diagnostics) {
    let tasks = || raw.task.iter().flat_map(|tasks| &tasks.value.0).map(|block| &block.value).zip(&settings.tasks);
    for (task, spec) in tasks() {
        let Some(first) = blocks(task).first() else { continue };
        if let (Some(_), Err(error)) = (&settings.cluster, spec.check_template_placement(settings.runs.executors)) {
            problems.add(Diagnostic::error(error.to_string()).at(&first.key, "this block").help(error.advice()));
        }
        for (block, template) in blocks(task).iter().zip(&spec.run.templates) {
            let uses_vault = || ParsedFile::parse(&template.contents).is_ok_and(|parsed| parsed.uses_vault());
            if settings.sources.vault.is_none() && settings.may_run(spec) && uses_vault() {
                let diagnostic = Diagnostic::error("a template calls `secret`, but Vault is not configured");
                let help = "add vault { address = \"https://vault.example.com:8200\" }, or set VAULT_ADDR";
                problems.add(diagnostic.at(text_key(block), "reads from Vault").help(help));
            }
        }
    }
    let resolved: Vec<TaskSpec> =
        settings.tasks.iter().filter(|spec| spec.has_templates()).map(|spec| with_real_paths(spec, settings)).collect();
    for shared in SharedDestination::find(&resolved, settings.cluster.is_some()) {
        let Some((task, spec)) = tasks().find(|(_, spec)| spec.name == shared.tasks[1].name) else { continue };
        // Otherwise the task already has this error.
        if SharedDestination::find([spec], false).is_empty() {
            report_shared(shared, task, problems);
        }
    }
}

/// Resolves the symbolic links in a task's destinations, if they are on this machine.
fn with_real_paths(spec: &TaskSpec, settings: &Settings) -> TaskSpec {
    let mut resolved = spec.clone();
    if settings.may_run(spec) {
        for template in &mut resolved.run.templates {
            template.destination = real_path(template.destination.as_ref()).display().to_string();
        }
    }
    resolved
}

fn report_shared(shared: SharedDestination<'_>, later_task: &RawTask, problems: &mut Diagnostics) {
    let mut templates = blocks(later_task).iter().zip(&shared.tasks[1].run.templates);
    // An invalid destination is empty, and has its own error.
    if let Some((block, _)) =
        templates.rfind(|(_, it)| it.destination == shared.destination && !it.destination.is_empty())
    {
        let diagnostic = Diagnostic::error(shared.to_string()).at(&block.key, "the second template");
        problems.add(diagnostic.help("give each template its own file"));
    }
}

fn text_key(block: &Spanned<RawTemplate>) -> &Span {
    block.value.source.as_ref().or(block.value.contents.as_ref()).map_or(&block.key, |text| &text.key)
}
