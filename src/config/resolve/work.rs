//! The work of a task: a command, or a Terraform module with its inputs.

use quorate_core::definition::spec::{TaskSpec, TerraformWork, Work};

use super::{ConfigContext, TaskFormat, non_empty, shell, template, variables};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::RawTask;
use crate::read::{Spanned, closest_match};
use crate::settings::Settings;
use crate::span::Span;
use crate::tree::{Kind, Value};

/// Resolves what a task runs. A task has a `module`, or else a `command`, templates or both.
pub(super) fn work(
    block: &Spanned<RawTask>,
    format: TaskFormat,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Work {
    let task = &block.value;
    if let Some(source) = &task.source {
        let warning =
            Diagnostic::deprecated("`source` is the old name of `module`").at(&source.key, "deprecated since CTS 0.5");
        problems.add(warning.help("write `module`"));
    }
    let module = non_empty(task.module.as_ref()).or(non_empty(task.source.as_ref())).or(task.module.as_ref());
    let first_template = template::blocks(task).first();
    if let Some((module, template)) = module.zip(first_template) {
        let diagnostic = Diagnostic::error("a task with a `module` cannot have a `template`");
        let diagnostic = diagnostic.at(&template.key, "a template here").at(&module.key, "a module here");
        problems.add(diagnostic.help("split it into two tasks"));
    }
    let is_unreadable =
        task.invalid_keys.iter().any(|key| matches!(*key, "module" | "command" | "source" | "template"));
    match (module, &task.command) {
        (Some(module), Some(command)) => {
            let diagnostic = Diagnostic::error("a task runs a `module` or a `command`, not both");
            let diagnostic = diagnostic.at(&command.key, "a command here").at(&module.key, "a module here");
            problems.add(diagnostic.help("split it into two tasks"));
        }
        (None, None) if first_template.is_none() && !is_unreadable => {
            let diagnostic = Diagnostic::error("module for the task is required")
                .at(&block.key, "neither `module` nor `command` here");
            problems.add(
                diagnostic.help("module = \"./my-module\" runs Terraform, command = [\"./my-program\"] runs a program"),
            );
        }
        _ => {}
    }
    if task.command.is_some() || first_template.is_some() {
        warn_module_only_keys(task, problems);
        return Work::Command { argv: template::command(task, config_context, problems) };
    }
    let providers = task.providers.iter().flat_map(|list| &list.value);
    check_providers(providers.clone(), problems);
    let providers = providers.map(|it| it.value.clone()).collect();
    let module = module.map_or_default(|module| self::module(module, config_context, problems));
    let version = task.version.as_ref().map_or_default(|it| it.value.clone());
    let variables = variables::variables(task, &module, format, config_context, problems);
    Work::Terraform(TerraformWork { module, version, providers, variables })
}

pub(super) fn argv(command: &Value, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Vec<String> {
    let items = match &command.kind {
        Kind::List(items) => items,
        Kind::Text(text) => {
            problems.add(
                Diagnostic::error("`command` must be a list: the program, then its arguments")
                    .at(&command.span, "this is one string, and no shell splits it")
                    .help(format!("write command = {}", shell::as_list(text))),
            );
            return Vec::new();
        }
        Kind::Null | Kind::Bool(_) | Kind::Number(_) | Kind::Object(_) => {
            let message = format!("`command` must be a list of strings, found {}", command.type_name());
            let diagnostic = Diagnostic::error(message).at(&command.span, "expected a list");
            problems
                .add(diagnostic.help("for example command = [\"./render\", \"--out\", \"/etc/haproxy/backends.cfg\"]"));
            return Vec::new();
        }
    };
    let mut argv = Vec::new();
    for item in items {
        match &item.kind {
            Kind::Text(text) | Kind::Number(text) if !text.contains('\0') => argv.push(text.clone()),
            Kind::Bool(flag) => argv.push(flag.to_string()),
            Kind::Text(_) | Kind::Number(_) => {
                problems.add(
                    Diagnostic::error("an argument of `command` contains a NUL character")
                        .at(&item.span, "not allowed"),
                );
            }
            Kind::Null | Kind::List(_) | Kind::Object(_) => {
                let message = format!("an argument of `command` must be a string, found {}", item.type_name());
                problems.add(Diagnostic::error(message).at(&item.span, "expected a string"));
            }
        }
    }
    shell::warn_if_literal(&argv, &command.span, problems);
    match argv.first_mut() {
        Some(program) if !program.is_empty() => {
            // A path with a slash is relative to the agent's current directory, not to the task directory.
            if program.contains('/') {
                *program = config_context.path(program).display().to_string();
            }
        }
        _ => {
            let diagnostic = Diagnostic::error("`command` must specify a program")
                .at(&command.span, "the first item is the program");
            problems.add(diagnostic.help("for example command = [\"./render\"]"));
        }
    }
    argv
}

/// Resolves a local module path against the current directory, as in CTS. Terraform resolves all other sources.
fn module(module: &Spanned<String>, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> String {
    let text = &module.value;
    if text.is_empty() {
        problems.add(Diagnostic::error("module for the task is required").at(&module.span, "an empty string"));
    }
    if text.contains(quorate_core::definition::spec::REDACTED) {
        let diagnostic = Diagnostic::error("`module` is missing its credentials, which the API redacts");
        problems.add(diagnostic.at(&module.span, "a redacted address").help("use the full address"));
    }
    let is_relative = text.starts_with("./") || text.starts_with("../") || text == "." || text == "..";
    if !is_relative && !text.starts_with('/') {
        return text.clone();
    }
    let path = config_context.path(text);
    if !path.is_dir() {
        let message = format!("there is no module at {}", path.display());
        let warning = Diagnostic::agent_warning(message).at(&module.span, "not a directory on this agent");
        problems.add(warning.help("paths are relative to the directory in which the agent is started"));
    }
    // Treating `//` as Terraform's subdirectory separator would change the generated files of existing configurations.
    if let Some((package, subdir)) = text.split_once("//").filter(|(a, b)| !a.is_empty() && !b.is_empty()) {
        let warning = Diagnostic::warning("two slashes in a local module path are treated as one");
        let source = format!("file://{}//{subdir}", config_context.path(package).display());
        let help = format!("if the module uses sibling directories, write: module = {source:?}");
        problems.add(warning.at(&module.span, "the module gets only its own directory").help(help));
    }
    path.display().to_string()
}

fn check_providers<'a>(task_providers: impl Iterator<Item = &'a Spanned<String>>, problems: &mut Diagnostics) {
    let mut seen_providers: Vec<(&str, &Span)> = Vec::new();
    for provider in task_providers {
        let name = provider.value.split('.').next().unwrap_or_default();
        if let Some((_, first)) = seen_providers.iter().find(|(other, _)| *other == name) {
            let diagnostic =
                Diagnostic::error("only one provider instance per task").at(&provider.span, "a second one");
            problems.add(diagnostic.at(first, format!("{name} is used here already")));
        }
        seen_providers.push((name, &provider.span));
    }
}

/// Warns about the providers without a block, or with another one than in CTS, if this agent may run the task.
pub(crate) fn warn_undefined_providers(
    task: &RawTask,
    spec: &TaskSpec,
    settings: &Settings,
    problems: &mut Diagnostics,
) {
    if spec.module().is_none() || !settings.may_run(spec) {
        return;
    }
    let ids: Vec<String> = settings.terraform.providers.iter().map(quorate_terraform::Provider::id).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    for provider in task.providers.iter().flat_map(|list| &list.value) {
        // For a name without an alias, CTS takes the provider's first block, even if that has an alias.
        let first_block = settings.terraform.providers.iter().find(|block| block.name == provider.value);
        let cts_block = first_block.filter(|block| block.alias.is_some()).map(quorate_terraform::Provider::id);
        let cts_help =
            cts_block.map(|id| format!("CTS would use the first block, {id:?}: to use it, list {id:?} in `providers`"));
        if !ids.contains(&provider.value.as_str()) {
            let effect = if provider.value.contains('.') {
                "the task does not run until it has that block; an empty one selects the provider's defaults"
            } else if cts_help.is_some() {
                "a new revision that uses this provider fails validation; an empty block selects its defaults"
            } else {
                "the provider uses its defaults, unless the task has had a block for it; an empty block selects them"
            };
            let warning =
                Diagnostic::agent_warning(format!("no `terraform_provider` {:?} is configured", provider.value))
                    .at(&provider.span, effect);
            let suggestion = || Some(format!("did you mean {:?}?", closest_match(&provider.value, &ids)?));
            problems.add(match cts_help.or_else(suggestion) {
                Some(help) => warning.help(help),
                None => warning,
            });
        } else if let Some(help) = cts_help {
            let message = format!("the task uses the `terraform_provider` {:?} that has no alias", provider.value);
            let help = format!("{help}. If the task is right, move the block without an alias to the top");
            problems.add(Diagnostic::agent_warning(message).at(&provider.span, "another block than in CTS").help(help));
        }
    }
}

fn warn_module_only_keys(task: &RawTask, problems: &mut Diagnostics) {
    let keys = [
        ("version", task.version.as_ref().map(|it| &it.key)),
        ("providers", task.providers.as_ref().map(|it| &it.key)),
        ("variables", task.variables.as_ref().map(|it| &it.key)),
        ("variable_files", task.variable_files.as_ref().map(|it| &it.key)),
    ];
    for (name, key) in keys.into_iter().filter_map(|(name, key)| key.map(|key| (name, key))) {
        let message = format!("`{name}` has no effect on a task with a `command`");
        problems.add(Diagnostic::warning(message).at(key, "only for a `module`"));
    }
}
