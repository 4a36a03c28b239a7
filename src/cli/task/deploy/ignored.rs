//! Keeps the lines of files that Git ignores out of a deployment's output. Such a file often has a secret that the
//! pipeline wrote, and the leader cannot tell which files they are.

use std::path::{Path, PathBuf};

use quorate_run::runner::file_plan;
use serde_json::{Value, json};

use super::git;

/// What is shown instead of a file's lines.
const HIDDEN: &str = "(not shown, because Git ignores this file)";

/// The uploaded templates, or files of a module, that Git ignores.
#[derive(Debug, Default)]
pub(in crate::cli::task) struct IgnoredFiles {
    /// The package's root directory, or `None` if no module is uploaded.
    root: Option<PathBuf>,
    /// The uploaded ones, relative to the root.
    uploaded: Vec<String>,
    /// The destinations of the templates whose `source` Git ignores.
    destinations: Vec<String>,
}

impl IgnoredFiles {
    pub(super) fn new(root: PathBuf, uploaded: Vec<String>) -> Self {
        Self { root: Some(root), uploaded, destinations: Vec::new() }
    }

    /// Finds the ignored ones of these templates, each given by its source and destination.
    pub(super) fn of_templates(templates: &[(PathBuf, String)]) -> Self {
        let is_ignored = |source: &Path| {
            let name = source.file_name().unwrap_or_default().to_string_lossy().into_owned();
            source.parent().is_some_and(|dir| !git::ignored_files(dir, &[name]).is_empty())
        };
        let ignored = templates.iter().filter(|(source, _)| is_ignored(source));
        Self { destinations: ignored.map(|(_, destination)| destination.clone()).collect(), ..Self::default() }
    }

    /// Removes their lines from the diffs of a deployment's report, and from Terraform's errors and warnings.
    pub(in crate::cli::task) fn hide_lines(&self, report: &mut Value) {
        if let Some(Value::String(plan)) = report.get_mut("plan") {
            for destination in &self.destinations {
                *plan = file_plan::hide_diff(plan, destination, "(not shown, because Git ignores its template)");
            }
        }
        let Some(root) = &self.root else { return };
        let path = |diff: &Value| Some(diff["file"].as_str()?.strip_prefix("module/")?.to_owned());
        if let Some(Value::Array(diffs)) = report.get_mut("diffs").filter(|diffs| !diffs[0].is_null()) {
            // A deleted file is not uploaded, and its diff has all of its lines.
            let ignored = git::ignored_files(root, &diffs.iter().filter_map(path).collect::<Vec<_>>());
            for diff in diffs {
                if path(diff).is_some_and(|path| ignored.contains(&path) || self.includes(&path)) {
                    diff["lines"] = json!([HIDDEN]);
                }
            }
        }
        for pointer in ["/plan", "/reason", "/error/message"] {
            if let Some(Value::String(text)) = report.pointer_mut(pointer) {
                *text = self.without_snippets(text);
            }
        }
    }

    /// Whether a path may be that of an ignored file. It may start above or below the root: Terraform's paths start at
    /// the task directory, and the previous revision may have had another root.
    fn includes(&self, path: &str) -> bool {
        self.uploaded.iter().any(|file| Path::new(path).ends_with(file) || Path::new(file).ends_with(path))
    }

    /// Removes the source code that follows `on FILE line 3:` in a diagnostic, up to the next blank line.
    fn without_snippets(&self, text: &str) -> String {
        let mut is_snippet = false;
        let is_shown = |line: &&str| {
            let was_snippet = is_snippet && !line.trim().is_empty();
            let file = line.trim_start().strip_prefix("on ").and_then(|location| location.split_once(" line "));
            is_snippet = was_snippet || file.is_some_and(|(file, _)| self.includes(file));
            !was_snippet
        };
        text.split_inclusive('\n').filter(is_shown).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hidden(mut report: Value) -> Value {
        let root = tempfile::tempdir().unwrap();
        IgnoredFiles::new(root.path().to_owned(), vec!["fw/secrets.tf".to_owned()]).hide_lines(&mut report);
        report
    }

    #[test]
    fn a_diff_names_an_ignored_file_without_its_lines() {
        let diff = |file: &str, line: &str| json!({"file": format!("module/{file}"), "lines": [line]});
        let report =
            json!({"diffs": [diff("fw/secrets.tf", "+new"), diff("secrets.tf", "-old"), diff("fw/main.tf", "+new")]});
        let expected = [diff("fw/secrets.tf", HIDDEN), diff("secrets.tf", HIDDEN), diff("fw/main.tf", "+new")];
        assert_eq!(hidden(report), json!({"diffs": expected}));
    }

    #[test]
    fn an_error_keeps_its_position_and_detail_without_the_source_of_an_ignored_file() {
        let error = |file: &str, code: &str| {
            let message = format!("Error: Invalid\n\n  on .terraform/modules/t/fw/{file} line 2:\n{code}\nQuote it.");
            json!({"error": {"message": message}})
        };
        let code = "   2: password = [\nhunter2]\n";
        assert_eq!(hidden(error("secrets.tf", code)), error("secrets.tf", ""));
        assert_eq!(hidden(error("main.tf", code)), error("main.tf", code));
    }
}
