//! Parses the output of `validate -json` and explains common errors.
//!
//! Every module receives `services` and possibly other inputs. If the module does not declare the variable, Terraform's
//! error points to a generated file that is unfamiliar to the operator, so the error is rewritten, as in CTS.

use quorate_core::attempt::is_connect_error;
use serde::Deserialize;

/// The result of `validate`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Validation {
    /// The files are valid.
    Valid {
        /// Warnings to log.
        warnings: Vec<String>,
    },
    /// The files are not valid.
    Invalid {
        /// An explanation of the recognized errors, if any.
        explanation: Option<String>,
        /// All diagnostics as text.
        text: String,
    },
}

#[derive(Deserialize)]
struct ValidateOutput {
    valid: bool,
    #[serde(default)]
    diagnostics: Vec<Diagnostic>,
}

#[derive(Deserialize)]
struct Diagnostic {
    #[serde(default)]
    severity: String,
    #[serde(default)]
    summary: String,
    #[serde(default)]
    detail: String,
    range: Option<Range>,
}

#[derive(Deserialize)]
struct Range {
    #[serde(default)]
    filename: String,
    start: Position,
}

#[derive(Deserialize)]
struct Position {
    #[serde(default)]
    line: u64,
}

/// Parses the output of `validate -json`. Returns `None` if the output has another format.
pub(super) fn parse_validation(task: &str, stdout: &str) -> Option<Validation> {
    let output: ValidateOutput = serde_json::from_str(stdout.get(stdout.find('{')?..)?).ok()?;
    let with_severity =
        |severity: &'static str| output.diagnostics.iter().filter(move |diagnostic| diagnostic.severity == severity);
    if output.valid {
        return Some(Validation::Valid { warnings: with_severity("warning").map(format_diagnostic).collect() });
    }
    let text = with_severity("error").map(format_diagnostic).collect::<Vec<_>>().join("\n");
    Some(Validation::Invalid { explanation: missing_variables(task, &text), text })
}

/// Whether Terraform's output has errors, and each of them says that no connection was made.
pub(super) fn has_only_connect_errors(stderr: &str) -> bool {
    let text = format!("\n{stderr}");
    let mut errors = text.split("\nError: ").skip(1).peekable();
    // Terraform wraps long lines.
    errors.peek().is_some() && errors.all(|error| is_connect_error(&quorate_cluster::text::one_line(error)))
}

fn format_diagnostic(diagnostic: &Diagnostic) -> String {
    let location = diagnostic.range.as_ref().map(|range| format!(" (on {} line {})", range.filename, range.start.line));
    let location = location.unwrap_or_default();
    if diagnostic.detail.is_empty() {
        format!("{}{location}", diagnostic.summary)
    } else {
        format!("{}: {}{location}", diagnostic.summary, diagnostic.detail)
    }
}

/// Whether Consul rejected the name of a key. Terraform may wrap the message at any word.
pub fn is_key_name_rejected(error: &str) -> bool {
    error.split_whitespace().collect::<Vec<_>>().join(" ").contains("invalid key name")
}

/// Returns a hint for an error that Terraform cannot explain, because the fix is outside the module.
pub(super) fn advice(output: &str) -> Option<&'static str> {
    if is_key_name_rejected(output) && output.contains("500") {
        return Some(
            "Consul 1.21.5 rejects keys with a colon, such as a task's state. Upgrade Consul to 1.22 or later",
        );
    }
    output.contains("Local module path escapes module package").then_some(
        "Terraform treats the task's module directory as a self-contained package, so the module cannot use \
         sibling directories. In the task, specify their common parent directory, then two slashes, then the \
         module: module = \"file:///path/to/modules//edge\"",
    )
}

/// Explains errors about generated arguments that the module does not declare. Terraform 1.15 reports them during
/// `init`, and earlier versions during `validate`.
pub(super) fn missing_variables(task: &str, errors: &str) -> Option<String> {
    let names = errors.split("An argument named \"").skip(1).filter_map(|tail| tail.split_once("\" is not expected"));
    let messages: Vec<String> = names.filter_map(|(name, _)| missing_variable(task, name)).collect();
    (!messages.is_empty()).then(|| messages.join("\n"))
}

fn missing_variable(task: &str, name: &str) -> Option<String> {
    let hint = match name {
        "services" => {
            "declare it, even when the module does not use it: variable \"services\" { type = any }".to_owned()
        }
        // The data come from a `module_input` or from the condition. Only a condition has `use_as_module_input`.
        "catalog_services" | "consul_kv" | "members" => format!(
            "declare it: variable \"{name}\" {{ type = any }}; or do not pass it: remove the module_input, or set \
             use_as_module_input = false if it is the condition"
        ),
        _ => return None,
    };
    Some(format!("module for task \"{task}\" is missing the \"{name}\" variable: {hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_failed_to_connect_only_if_all_its_errors_say_so() {
        let refused = "Error: Error updating DNS record\n\n  with dns_a_record_set.web,\n\nPost \"https://fw\": dial\ntcp 10.0.0.1:443: \
                       connect: connection refused\n\n";
        let denied = "Error: 403 Invalid Credential\n\n";
        for (stderr, expected) in [
            (refused.to_owned(), true),
            (format!("\n{refused}{refused}"), true),
            (format!("{refused}{denied}"), false),
            (format!("{denied}{refused}"), false),
            ("panic: dial tcp".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(has_only_connect_errors(&stderr), expected, "{stderr}");
        }
    }

    #[test]
    fn a_missing_module_variable_is_reported_with_a_hint() {
        for (name, hint) in [
            ("services", "declare it"),
            ("catalog_services", "use_as_module_input = false if it is the condition"),
            ("consul_kv", "variable \"consul_kv\" { type = any }; or do not pass it: remove the module_input"),
            ("members", "remove the module_input"),
        ] {
            let plain_message =
                plain_message("Unsupported argument", &format!("An argument named \\\"{name}\\\" is not expected."));
            let plain_message = plain_message.expect(name);
            let start = format!("module for task \"edge\" is missing the \"{name}\" variable");
            assert!(plain_message.starts_with(&start) && plain_message.contains(hint), "{plain_message}");
        }
    }

    #[test]
    fn other_errors_keep_the_terraform_message() {
        assert_eq!(plain_message("Unsupported argument", "An argument named \\\"zone\\\" is not expected."), None);
        assert_eq!(plain_message("Unsupported argument", "Something else"), None);
        assert_eq!(plain_message("Missing required argument", "The argument \\\"services\\\" is required"), None);
    }

    #[test]
    fn malformed_validate_output_yields_no_result() {
        for text in ["", "no json", "{", "[1]", "{\"format_version\": \"1.0\"}"] {
            assert_eq!(parse_validation("edge", text), None, "{text}");
        }
    }

    #[test]
    fn locations_are_reported_and_text_before_the_json_is_skipped() {
        let output = "Notice\n{\"valid\": false, \"diagnostics\": [{\"severity\": \"error\", \"summary\": \"Bad\", \
                      \"range\": {\"filename\": \"main.tf\", \"start\": {\"line\": 3}}}, {\"severity\": \"warning\"}]}";
        let expected = Validation::Invalid { explanation: None, text: "Bad (on main.tf line 3)".to_owned() };
        assert_eq!(parse_validation("edge", output), Some(expected));
    }

    fn plain_message(summary: &str, detail: &str) -> Option<String> {
        let output = format!(
            "{{\"valid\": false, \"diagnostics\": [{{\"severity\": \"error\", \"summary\": \"{summary}\", \
             \"detail\": \"{detail}\"}}]}}"
        );
        match parse_validation("edge", &output) {
            Some(Validation::Invalid { explanation, .. }) => explanation,
            other => panic!("{other:?}"),
        }
    }
}
