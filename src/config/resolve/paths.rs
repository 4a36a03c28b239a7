//! Checks the directories that the agent writes to for unexpanded shell syntax and for overlaps.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_base::text_file::needs_shell_expansion;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_terraform::directory::real_path;
use quorate_terraform::workspace::is_generated_name;

use super::ConfigContext;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::task::RawTask;
use crate::read::Spanned;
use crate::span::Span;

/// The advice for every overlap.
const OVERLAP_HELP: &str =
    "give each task its own directory, for example working_dir = \"sync-tasks\" at the top level";

/// Checks the paths that the agent creates. A path that it only reads fails when it is read.
pub(super) fn check_created_paths(raw: &RawRoot, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) {
    let audit = raw.audit.as_ref().and_then(|audit| audit.value.file.as_ref());
    let mut paths =
        vec![("data_dir", raw.data_dir.as_ref()), ("working_dir", raw.working_dir.as_ref()), ("file", audit)];
    paths.extend(task_blocks(raw).map(|task| ("working_dir", task.value.working_dir.as_ref())));
    for (key, path) in paths.into_iter().filter_map(|(key, path)| Some((key, path?))) {
        warn_unexpanded(key, path, config_context, problems);
    }
}

/// Warns about a path with `~` or `$HOME`, which is used literally.
fn warn_unexpanded(key: &str, path: &Spanned<String>, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) {
    let text = &path.value;
    if text.trim() != text {
        let warning = Diagnostic::warning(format!("`{key}` {text:?} starts or ends with whitespace"));
        problems.add(warning.at(&path.span, "the whitespace is part of the name"));
    }
    let parts: Vec<&str> = text.split('/').collect();
    let Some(index) = parts.iter().position(|part| needs_shell_expansion(part)) else { return };
    let message =
        format!("`{key}` is not expanded as in a shell: {text:?} means {}", config_context.path(text).display());
    let help =
        "for a different location, use the full path; if this one is in use, stop the agent and move the data first";
    let diagnostic = Diagnostic::warning(message).help(help);
    problems.add(diagnostic.at(&path.span, format!("`{}` is used literally", parts[index])));
}

fn task_blocks(raw: &RawRoot) -> impl Iterator<Item = &Spanned<RawTask>> {
    raw.task.iter().flat_map(|tasks| &tasks.value.0)
}

/// Checks the directories of all tasks against each other, their modules and variable files, and the data directory.
pub(super) fn check_overlaps(
    raw: &RawRoot,
    specs: &[TaskSpec],
    data_dir: &Path,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) {
    let mut directories: BTreeMap<PathBuf, Owner<'_>> = BTreeMap::new();
    let data_dir = real_path(data_dir);
    for (block, spec) in task_blocks(raw).zip(specs) {
        let (dir, owner) = (real_path(&spec.working_dir), Owner::new(block, spec));
        check_data_dir_overlap(&owner, &dir, &data_dir, problems);
        match directories.get(&dir) {
            // Tasks of the same name have their own error.
            Some(first) if first.spec.name != spec.name => warn_shared_directory(first, &owner, &dir, problems),
            Some(_) => {}
            None => drop(directories.insert(dir, owner)),
        }
    }
    for (block, spec) in task_blocks(raw).zip(specs) {
        check_source_overlaps(block, spec, &directories, config_context, problems);
    }
}

/// Checks that the directory of an API-created task does not overlap its module.
pub(crate) fn check_task_overlaps(
    block: &Spanned<RawTask>,
    spec: &TaskSpec,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) {
    let directories = BTreeMap::from([(real_path(&spec.working_dir), Owner::new(block, spec))]);
    check_source_overlaps(block, spec, &directories, config_context, problems);
}

/// The task that writes to a directory.
struct Owner<'a> {
    spec: &'a TaskSpec,
    /// The setting that determines the task directory.
    span: &'a Span,
}

impl<'a> Owner<'a> {
    fn new(block: &'a Spanned<RawTask>, spec: &'a TaskSpec) -> Self {
        let setting = block.value.working_dir.as_ref().or(block.value.name.as_ref());
        Self { spec, span: setting.map_or(&block.key, |setting| &setting.span) }
    }

    fn generates_files(&self) -> bool {
        matches!(self.spec.work, Work::Terraform(_))
    }
}

fn check_data_dir_overlap(owner: &Owner<'_>, dir: &Path, data_dir: &Path, problems: &mut Diagnostics) {
    let message = || format!("the directory of task {:?}, {}, overlaps `data_dir`", owner.spec.name, dir.display());
    // `run_as` makes the run's user the owner of the whole directory, and the store deletes unknown files in `blobs`.
    let diagnostic = match data_dir.starts_with(dir) {
        true if owner.spec.run.run_as.is_some() => Diagnostic::error(message()),
        true => Diagnostic::warning(message()),
        false if dir.starts_with(data_dir.join("blobs")) => Diagnostic::error(message()),
        false => return,
    };
    problems.add(diagnostic.at(owner.span, "this task").help(OVERLAP_HELP));
}

/// Warns about two tasks that use the same working directory.
fn warn_shared_directory(first: &Owner<'_>, second: &Owner<'_>, dir: &Path, problems: &mut Diagnostics) {
    let (first_name, second_name) = (&first.spec.name, &second.spec.name);
    let effect = match (first.generates_files(), second.generates_files()) {
        (true, true) => "run one at a time, because both generate files in",
        (false, false) => "overwrite each other's files in",
        _ => return,
    };
    let diagnostic =
        Diagnostic::warning(format!("the tasks {first_name:?} and {second_name:?} {effect} {}", dir.display()));
    problems.add(diagnostic.at(second.span, "this directory again").at(first.span, "first here").help(OVERLAP_HELP));
}

/// Checks the module and the variable files of a task against the directories that tasks write to.
fn check_source_overlaps(
    block: &Spanned<RawTask>,
    spec: &TaskSpec,
    directories: &BTreeMap<PathBuf, Owner<'_>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) {
    let Work::Terraform(work) = &spec.work else { return };
    let generating_task = |dir: &Path| directories.get(dir).filter(|owner| owner.generates_files());
    let overwrite_error = |owner: &Owner<'_>, kind: &str, path: &Path, span: &Span| {
        let message = format!("task {:?} would overwrite the {kind} {}", owner.spec.name, path.display());
        let diagnostic = Diagnostic::error(message).at(span, format!("this {kind}"));
        diagnostic.at(owner.span, "its files are generated in the same directory").help(OVERLAP_HELP)
    };
    for file in block.value.variable_files.iter().flat_map(|files| &files.value) {
        let path = real_path(&config_context.path(&file.value));
        let is_generated = path.file_name().and_then(|name| name.to_str()).is_some_and(is_generated_name);
        if let Some(owner) = path.parent().and_then(generating_task).filter(|_| is_generated) {
            problems.add(overwrite_error(owner, "variable file", &path, &file.span));
        }
    }
    let Some(configured) = block.value.module.as_ref().or(block.value.source.as_ref()) else { return };
    if configured.value.split('/').next().is_some_and(needs_shell_expansion) {
        let warning =
            Diagnostic::agent_warning(format!("`module` is not expanded as in a shell: {:?}", configured.value));
        problems.add(warning.at(&configured.span, "passed to Terraform literally").help("use the full path"));
    }
    let local = Path::new(work.module.trim_prefix("file://"));
    if !local.is_absolute() {
        return;
    }
    let module = real_path(local);
    if let Some(owner) = generating_task(&module) {
        problems.add(overwrite_error(owner, "module", &module, &configured.span));
    } else if let Some(owner) = module.ancestors().find_map(generating_task) {
        let message = format!("the module {} is inside the directory of task {:?}", module.display(), owner.spec.name);
        let warning =
            Diagnostic::agent_warning(message).at(&configured.span, "it is lost when that directory is deleted");
        problems.add(warning.help(OVERLAP_HELP));
    }
}
