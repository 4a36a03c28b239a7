//! Converts a task file for `task create` or `task deploy` to an API task object.
//!
//! The client reads the variable files and templates. The module path is sent unchanged, and the server resolves it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::text_file;
use quorate_core::definition::TaskSpec;
use regex::bytes::Regex;
use serde_json::{Value, json};

use super::diagnostic::Diagnostics;
use super::object_context::ObjectContext;
use super::raw::RawRoot;
use super::raw::task::RawTask;
use super::read::{Read as _, Spanned};
use super::resolve::{ConfigContext, TaskFormat, one_task, template};
use super::source;
use super::span::SourceFile;
use super::task_keys::FILE_ONLY;
use super::task_object::to_unredacted_object;
use super::tree::Kind;
use super::{Diagnostic, Report, parse, repeated, templates};

/// Suffixes of Terraform's own files, which may be in the same directory as task files.
const TERRAFORM_SUFFIXES: [&str; 4] = [".tfvars.json", ".tf.json", ".terraform.lock.hcl", ".tftest.hcl"];

/// A task that was read from a file.
#[derive(Debug)]
pub struct TaskFile {
    /// The path of the task file.
    pub path: PathBuf,
    /// The API task object.
    pub object: Value,
    /// The task definition, with local paths.
    pub spec: TaskSpec,
    /// The task's variable files.
    pub variable_files: Vec<PathBuf>,
    /// The `source` of each template that has one, with its destination.
    pub template_sources: Vec<(PathBuf, String)>,
    /// The relative paths in `command` that are files on this machine, as they are written.
    pub command_files: Vec<String>,
    /// Warnings about the file.
    pub warnings: Vec<Diagnostic>,
}

/// Why a task file or a task directory cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskFileError {
    /// This file has no task.
    #[error("task file {0} does not contain a task (write one `task {{ .. }}` block)")]
    NoTask(PathBuf),
    /// This file has more than one task.
    #[error("task file {0} cannot contain more than 1 task, contains {1} tasks")]
    SeveralTasks(PathBuf, usize),
    /// The rendered diagnostics of unreadable or invalid files.
    #[error("{0}")]
    Invalid(String),
}

/// Reads a file with exactly one task. Relative paths are resolved against `cwd`.
pub fn task_file(path: &Path, cwd: &Path) -> Result<TaskFile, TaskFileError> {
    let mut problems = Diagnostics::default();
    let files = if path == "-" {
        source::standard_input(&mut problems)
    } else {
        source::collect(&[path.to_owned()], cwd, &mut problems)
    };
    let (raw, warnings) = parse_tasks(&files, problems).map_err(TaskFileError::Invalid)?;
    match blocks(&raw) {
        [] => Err(TaskFileError::NoTask(path.to_owned())),
        [block] => resolve(block, cwd.join(path), warnings, cwd).map_err(TaskFileError::Invalid),
        task_blocks => Err(TaskFileError::SeveralTasks(path.to_owned(), task_blocks.len())),
    }
}

/// Reads every task in a directory, without recursion. The error covers all invalid files.
pub fn task_directory(path: &Path, cwd: &Path) -> Result<Vec<TaskFile>, TaskFileError> {
    let mut problems = Diagnostics::default();
    let files =
        source::collect_where(&[path.to_owned()], cwd, |file| !is_dotfile(file) || defines_task(file), &mut problems);
    let mut pending_warnings = warnings(problems).map_err(TaskFileError::Invalid)?;
    let mut tasks: Vec<TaskFile> = Vec::new();
    let mut errors = Vec::new();
    for file in files.iter().filter(|file| !TERRAFORM_SUFFIXES.iter().any(|suffix| file.name.ends_with(suffix))) {
        let (raw, file_warnings) = match parse_tasks(std::slice::from_ref(file), Diagnostics::default()) {
            Ok(parsed) => parsed,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        pending_warnings.extend(file_warnings);
        for block in blocks(&raw) {
            match resolve(block, cwd.join(&file.name), Vec::new(), cwd) {
                Ok(task)
                    if let Some(first) = tasks.iter().find(|it| it.spec.name.eq_ignore_ascii_case(&task.spec.name)) =>
                {
                    errors.push(format!(
                        "{}: task '{}' is also defined in {}",
                        file.name,
                        task.spec.name,
                        first.path.display()
                    ));
                }
                Ok(task) => tasks.push(task),
                Err(error) => errors.push(format!("{}: {error}", file.name)),
            }
        }
    }
    if !errors.is_empty() {
        return Err(TaskFileError::Invalid(errors.join("\n")));
    }
    if let Some(first) = tasks.first_mut() {
        first.warnings.append(&mut pending_warnings);
    }
    Ok(tasks)
}

fn is_dotfile(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Whether a file has a `task` block. One that does not parse is searched as text, so that a typo cannot hide a task.
fn defines_task(path: &Path) -> bool {
    if !path.is_file() {
        return false;
    }
    let files = source::collect(&[path.to_owned()], Path::new(""), &mut Diagnostics::default());
    if let Some(Ok(object)) = files.first().map(parse) {
        return object.entries.iter().any(|entry| entry.key.eq_ignore_ascii_case("task"));
    }
    let bytes = match files.first() {
        Some(file) => file.text.as_bytes().to_vec(),
        None => text_file::read_bytes(path, source::FILE_SIZE_MAX).unwrap_or_default(),
    };
    Regex::new(r#"(?im)^[\s{]*"?task"?[\s:=]*[\[{]"#).is_ok_and(|block| block.is_match(&bytes))
}

fn blocks(raw: &RawRoot) -> &[Spanned<RawTask>] {
    raw.task.as_ref().map_or_default(|tasks| tasks.value.0.as_slice())
}

/// Parses task files. Returns their content and all warnings, including those already in `problems`.
fn parse_tasks(files: &[Arc<SourceFile>], mut problems: Diagnostics) -> Result<(RawRoot, Vec<Diagnostic>), String> {
    let mut raw = RawRoot::default();
    for file in files {
        match parse(file) {
            Ok(mut object) => {
                templates::warn_unparsed(&object, &mut problems);
                repeated::deduplicate(&mut object, &mut problems);
                for ignored_entry in object.entries.iter().filter(|entry| !entry.key.eq_ignore_ascii_case("task")) {
                    let warning = Diagnostic::warning(format!("`{}` is not sent: only the task is", ignored_entry.key));
                    problems.add(
                        warning.at(&ignored_entry.key_span, "not used").help("put it in the agents' configuration"),
                    );
                }
                raw.merge_from(RawRoot::from_object(&object, "", &mut problems));
            }
            Err(problem) => problems.add(problem),
        }
    }
    let diagnostics = warnings(problems)?;
    if let ([], [skipped, ..]) = (files, diagnostics.as_slice()) {
        return Err(skipped.message.clone());
    }
    Ok((raw, diagnostics))
}

/// Converts one `task` block of the file at `path`, and adds its warnings to those passed in.
fn resolve(
    block: &Spanned<RawTask>,
    path: PathBuf,
    mut diagnostics: Vec<Diagnostic>,
    cwd: &Path,
) -> Result<TaskFile, String> {
    let task = &block.value;
    reject_unsupported_keys(task)?;
    let context = ObjectContext {
        buffer: None,
        timezone: None,
        working_dir: cwd.to_owned(),
        cwd: cwd.to_owned(),
        in_cluster: true,
        inventories: None,
    };
    let env = BTreeMap::new();
    let config_context = ConfigContext { env: &env, hostname: "", cwd };
    let mut problems = Diagnostics::default();
    let spec = one_task(block, TaskFormat::File, &RawRoot::default(), &context, &config_context, &mut problems);
    // The server checks the rest (the path of the module, the providers).
    diagnostics.extend(warnings(problems)?.into_iter().filter(|finding| !finding.depends_on_agent));
    let mut object = to_unredacted_object(&spec, &context);
    if let Some(module) = &task.module {
        object["module"] = json!(module.value);
    }
    // `to_unredacted_object` omits a disabled buffer period, but the server's default may be enabled.
    if task.buffer_period.as_ref().is_some_and(|it| it.value.enabled.as_ref().is_some_and(|enabled| !enabled.value)) {
        object["buffer_period"] = json!({"enabled": false});
    }
    let variable_files =
        task.variable_files.iter().flat_map(|files| &files.value).map(|it| cwd.join(&it.value)).collect();
    let templates = template::blocks(task).iter().zip(&spec.run.templates);
    let template_sources = templates
        .filter_map(|(block, it)| Some((cwd.join(&block.value.source.as_ref()?.value), it.destination.clone())))
        .collect();
    let command_files = command_files(task, cwd);
    Ok(TaskFile { path, object, spec, variable_files, template_sources, command_files, warnings: diagnostics })
}

/// Finds the files under `cwd` that a command refers to, also in the text of a shell script.
fn command_files(task: &RawTask, cwd: &Path) -> Vec<String> {
    let command =
        task.command.as_ref().or_else(|| template::blocks(task).iter().find_map(|it| it.value.command.as_ref()));
    let Some(Kind::List(arguments)) = command.map(|it| &it.value.kind) else { return Vec::new() };
    let mut files: Vec<String> = Vec::new();
    for (index, argument) in arguments.iter().enumerate() {
        let Kind::Text(text) = &argument.kind else { continue };
        // A program without a slash is on the search path.
        let is_on_path = index == 0 && !text.contains('/');
        for word in text.split(|c: char| c.is_whitespace() || ";&|()<=@'\"".contains(c)).filter(|_| !is_on_path) {
            if !word.starts_with('/') && cwd.join(word).is_file() && !files.iter().any(|file| file == word) {
                files.push(word.to_owned());
            }
        }
    }
    files
}

/// Returns the warnings, or the rendered report if there are errors.
fn warnings(problems: Diagnostics) -> Result<Vec<Diagnostic>, String> {
    if !problems.has_errors() {
        return Ok(problems.into_sorted());
    }
    Err(Report { diagnostics: problems.into_sorted() }.to_string())
}

/// Rejects keys that the API does not support: deprecated names, and keys that only configuration files can set.
fn reject_unsupported_keys(task: &RawTask) -> Result<(), String> {
    let removed_field_error = |name: &str, replacement: &str| {
        Err(format!("the '{name}' field in the task block is no longer supported; write instead:\n    {replacement}"))
    };
    if let Some(services) = &task.services {
        let names: Vec<String> = services.value.iter().map(|name| format!("{:?}", name.value)).collect();
        return removed_field_error(
            "services",
            &format!("condition \"services\" {{ names = [{}] }}", names.join(", ")),
        );
    }
    if let Some(source) = &task.source {
        return removed_field_error("source", &format!("module = {:?}", source.value));
    }
    if task.source_input.is_some() {
        return removed_field_error("source_input", "module_input \"<type>\" { .. }");
    }
    let bodies = task.condition.iter().flat_map(|repeated| &repeated.value.0).flat_map(|block| &block.value.0);
    for body in bodies {
        let body = body.value.to_json();
        if body.get("source_includes_var").is_some() {
            return removed_field_error("source_includes_var", "use_as_module_input = true");
        }
    }
    let rejected_keys: Vec<&str> = FILE_ONLY.into_iter().filter(|key| task.is_set(key)).collect();
    if rejected_keys.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the API cannot set {}: only the agents' configuration files can confine a run. Remove this; a \
         deployment keeps the task's existing values",
        rejected_keys.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Value, String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("t.hcl"), text).unwrap();
        std::fs::write(dir.path().join("v.tfvars"), "n = 8080\n").unwrap();
        task_file(Path::new("t.hcl"), dir.path()).map(|file| file.object).map_err(|error| error.to_string())
    }

    #[test]
    fn variable_files_are_read_locally_and_the_module_path_is_not_resolved() {
        let text = "task {\n name = \"t\"\n module = \"./fw\"\n variable_files = [\"v.tfvars\"]
            buffer_period { enabled = false }\n run_on { spread = true }\n condition \"consul-kv\" { path = \"a\" }\n}";
        let object = read(text).unwrap();
        assert_eq!((&object["module"], &object["variables"]), (&json!("./fw"), &json!({"n": "8080"})));
        assert_eq!(object["condition"]["consul_kv"]["path"], "a");
        assert_eq!(object["buffer_period"], json!({"enabled": false}));
        assert_eq!(object["run_on"], json!({"spread": true}));
        let plain = read("task {\n name = \"t\"\n module = \"./fw\"\n condition \"members\" {}\n}").unwrap();
        assert_eq!(plain.get("buffer_period"), None, "the server's default applies");
    }

    #[test]
    fn a_dotfile_is_ignored_unless_it_defines_a_task() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| std::fs::write(dir.path().join(name), bytes).unwrap();
        write(".tflint.hcl", b"plugin \"terraform\" { enabled = true }\n/*\ntask {}\n*/");
        write(".eslintrc.json", b"// not JSON\n{\"tasks\": []}");
        write("._edge.hcl", b"\0\x05\x16\x07\xff");
        std::os::unix::fs::symlink("me@laptop.42", dir.path().join(".#edge.hcl")).unwrap();
        write(".a.hcl", br#"task { name = "a" command = ["true"] condition "members" {} }"#);
        write(".b.json", br#"{"task": [{"name": "b", "command": ["true"], "condition": {"members": {}}}]}"#);
        let tasks = task_directory(Path::new("."), dir.path()).unwrap();
        let file_warnings: Vec<_> = tasks.iter().map(|task| (task.spec.name.as_str(), task.warnings.len())).collect();
        assert_eq!(file_warnings, [("a", 0), ("b", 0)]);
        for broken in [&b"task {\n name = "[..], b"# caf\xe9\ntask {}"] {
            write(".a.hcl", broken);
            assert!(task_directory(Path::new("."), dir.path()).unwrap_err().to_string().contains(".a.hcl"));
        }
    }

    #[test]
    fn settings_that_the_api_does_not_support_are_refused() {
        let task = |inner: &str| format!("task {{\n name = \"t\"\n module = \"m/x\"\n {inner}\n}}\n");
        for (text, error) in [
            ("port = 1".to_owned(), "does not contain a task"),
            (task("") + &task(""), "cannot contain more than 1 task, contains 2 tasks"),
            (task("services = [\"web\"]"), "the 'services' field in the task block is no longer supported"),
            (task("source = \"x\""), "the 'source' field"),
            (task("source_input \"services\" { regexp = \"\" }"), "the 'source_input' field"),
            (
                task("condition \"services\" { regexp = \"\" source_includes_var = true }"),
                "the 'source_includes_var' field",
            ),
            (task("working_dir = \"/x\""), "the API cannot set working_dir"),
            (task("condition \"schedule\" { cron = \"x\" }"), "is not a schedule"),
            ("task {".to_owned(), "1 error"),
        ] {
            let said = read(&text).expect_err(&text);
            assert!(said.contains(error), "{text}: {said}");
        }
        assert!(task_file(Path::new("/no/such.hcl"), Path::new("/")).is_err());
    }
}
