//! Finds syntax errors in a local module and in the local modules that it calls, before Terraform does in a run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, TerraformWork, Work};
use serde_json::Value;

use super::directory::read_regular;
use super::hcl::reader::{self, Content, Item, SyntaxError, SyntaxErrorKind};

/// The maximum file size in bytes. Larger files are left for Terraform to check.
const FILE_MAX: u64 = 8 * 1024 * 1024;

/// The path and text of each configuration file of one module.
pub(super) type ModuleFiles = Vec<(PathBuf, String)>;

/// Returns the first error in each file, with its location. Empty if the module is not in a local directory.
pub fn errors(task: &TaskSpec) -> Vec<String> {
    let Work::Terraform(work) = &task.work else { return Vec::new() };
    local_directory(work).map_or_default(errors_from)
}

/// Returns the files of a local module and of the local modules that it calls, except those with a syntax error.
pub(super) fn local_configuration(work: &TerraformWork) -> Vec<ModuleFiles> {
    local_directory(work).map_or_default(|module| read_modules(module).0)
}

fn local_directory(work: &TerraformWork) -> Option<&Path> {
    Some(Path::new(work.module.trim_prefix("file://"))).filter(|path| path.is_absolute())
}

fn errors_from(module: &Path) -> Vec<String> {
    read_modules(module).1
}

/// Follows the local calls from a module. Returns the valid files, and the errors in the others.
fn read_modules(module: &Path) -> (Vec<ModuleFiles>, Vec<String>) {
    let (mut modules, mut errors) = (Vec::new(), Vec::new());
    let mut visited = BTreeSet::new();
    let mut pending = vec![module.to_owned()];
    while let Some(dir) = pending.pop() {
        let Ok(dir) = dir.canonicalize() else { continue };
        if !visited.insert(dir.clone()) {
            continue;
        }
        let mut files = Vec::new();
        for path in configuration_files(&dir) {
            let Ok(bytes) = read_regular(&path, FILE_MAX) else { continue };
            let text = String::from_utf8_lossy(&bytes);
            let is_json = path.extension().is_some_and(|extension| extension == "json");
            match if is_json { calls_in_json(&text) } else { calls_in_hcl(&text) } {
                Ok(sources) => {
                    let local_sources =
                        sources.iter().filter(|source| source.starts_with("./") || source.starts_with("../"));
                    pending.extend(local_sources.map(|source| dir.join(source)));
                    files.push((path, text.into_owned()));
                }
                Err(error) => errors.push(format!("{} has a syntax error: {error}", path.display())),
            }
        }
        modules.push(files);
    }
    (modules, errors)
}

/// The files of a directory that Terraform or OpenTofu reads.
pub(super) fn configuration_files(dir: &Path) -> BTreeSet<PathBuf> {
    let is_configuration = |name: &str| {
        !name.starts_with('.') && [".tf", ".tofu", ".tf.json", ".tofu.json"].iter().any(|suffix| name.ends_with(suffix))
    };
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| is_configuration(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect_set()
}

/// The sources of the modules that a file calls, or its first error.
fn calls_in_hcl(text: &str) -> Result<Vec<String>, String> {
    let line_number = |offset| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let items = match reader::parse_file(text) {
        Ok(items) => items,
        // Terraform has no such depth limit.
        Err(SyntaxError { kind: SyntaxErrorKind::Depth, .. }) => Vec::new(),
        Err(SyntaxError { offset, kind }) => return Err(format!("{kind} at line {}", line_number(offset))),
    };
    if let Some(top_level_argument) = items.iter().find(|item| matches!(item.content, Content::Attribute(_))) {
        return Err(format!(
            "an argument outside of any block at line {}",
            line_number(top_level_argument.range.start)
        ));
    }
    if let Some(duplicate) = duplicate_argument(&items) {
        return Err(format!("an argument is set a second time at line {}", line_number(duplicate.range.start)));
    }
    Ok(items.iter().filter(|item| item.name == "module").filter_map(source_of).collect())
}

fn duplicate_argument(items: &[Item]) -> Option<&Item> {
    let mut names = BTreeSet::new();
    items.iter().find_map(|item| match &item.content {
        Content::Attribute(_) => (!names.insert(&item.name)).then_some(item),
        Content::Block(_, body) => duplicate_argument(body),
    })
}

fn source_of(module: &Item) -> Option<String> {
    let Content::Block(_, arguments) = &module.content else { return None };
    let Content::Attribute(source) = &arguments.iter().find(|item| item.name == "source")?.content else { return None };
    source.value.as_ref()?.as_str().map(str::to_owned)
}

fn calls_in_json(text: &str) -> Result<Vec<String>, String> {
    let file: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let modules = file["module"].as_object().into_iter().flatten();
    Ok(modules.filter_map(|(_, module)| module["source"].as_str().map(str::to_owned)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_level_and_duplicate_arguments_are_rejected() {
        assert!(calls_in_hcl("a = 1").unwrap_err().contains("outside of any block"));
        assert!(calls_in_hcl("locals {\n a = 1\n a = 2\n}").unwrap_err().ends_with("second time at line 3"));
        assert_eq!(calls_in_hcl("resource a b {\n rule { a = 1 }\n rule { a = 2 }\n}"), Ok(Vec::new()));
    }

    #[test]
    fn the_files_that_terraform_reads_are_checked_and_no_others() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("fw/main.tf", "module \"a\" { source = \"../common\" }\nmodule \"again\" { source = \"./\" }\n"),
            ("fw/more.tf.json", "{\n\n\"locals\": }"),
            ("fw/.draft.tf", "{"),
            ("fw/examples/main.tf", "{"),
            ("common/main.tf", "locals {\n  password = hunter2 hunter2\n}\n"),
        ] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let found = errors_from(&dir.path().join("fw"));
        let [json, hcl] = &found[..] else { panic!("{found:?}") };
        assert!(json.contains("fw/more.tf.json has a syntax error") && json.contains("line 3"), "{json}");
        assert!(hcl.contains("common/main.tf") && hcl.ends_with("line 2") && !hcl.contains("hunter2"), "{hcl}");
    }
}
