//! Checks and renders the `template` blocks of a task. The result has consul-template's bytes, or is an error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::collections::Sort as _;
use quorate_core::definition::spec::REDACTED;
use quorate_core::definition::{FileTemplate, TaskSpec};
use serde_json::Value;

use super::budget::{Budget, CPU_TIME_MAX};
use super::evaluate::{EvalError, Evaluator};
use super::file_functions::{CompileRegexp, Patterns};
use super::functions::Kind;
use super::inputs::{Responses, TemplateInputs};
use super::parse::{self, Call, Node, Operand};
use super::{Dialect, FetchError, LOOKUPS_MAX, Lookup, RenderError, TextLocation};

/// The number of errors that a check reports for one template.
const ERRORS_MAX: usize = 10;

/// A mistake in the template of a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct FileError {
    line: usize,
    message: String,
}

impl FileError {
    fn new(text: &str, offset: usize, message: String) -> Self {
        Self { line: text[..offset].matches('\n').count() + 1, message }
    }
}

/// The parsed template of a file.
#[derive(Debug)]
pub struct ParsedFile<'a> {
    text: &'a str,
    nodes: Vec<Node>,
}

impl<'a> ParsedFile<'a> {
    /// Parses the text of a `template` block.
    pub fn parse(text: &'a str) -> Result<Self, FileError> {
        let nodes = parse::parse_dialect(text, Dialect::File);
        Ok(Self { text, nodes: nodes.map_err(|(offset, message)| FileError::new(text, offset, message))? })
    }

    /// Whether the template calls a function that reads Vault, a file or the environment.
    pub fn reads_secrets(&self) -> bool {
        parse::calls(&self.nodes).iter().any(|call| call.function.kind == Kind::Secret)
    }

    /// Whether the template calls `secret`.
    pub fn uses_vault(&self) -> bool {
        parse::calls(&self.nodes).iter().any(|call| call.function.name == "secret")
    }

    /// Returns the errors of the calls with constant arguments: data that the task does not select, and invalid patterns.
    pub fn check(&self, spec: &TaskSpec, compile: CompileRegexp) -> Vec<FileError> {
        // A block with an invalid regexp has its own error.
        let Ok(inputs) = TemplateInputs::new(spec, None, compile) else { return Vec::new() };
        let error = |call: &Call| {
            let name = call.function.name;
            if name.starts_with("regex") {
                return Patterns::new(compile).get(call.first_literal()?, &mut Budget::for_setting()).err();
            }
            if !matches!(call.function.kind, Kind::Key | Kind::List) || call.is_piped && call.arguments.is_empty() {
                return None;
            }
            let constants: Vec<&str> = call.arguments.iter().map_while(Operand::literal).collect();
            if constants.is_empty() && !call.arguments.is_empty() { None } else { inputs.query(name, &constants).err() }
        };
        let calls = parse::calls(&self.nodes).into_iter();
        calls.filter_map(|call| Some(FileError::new(self.text, call.offset, error(call)?))).take(ERRORS_MAX).collect()
    }
}

/// Returns a setting's template for each Vault secret with a constant path that a task's files read. Health checks can
/// render those without the task's inputs.
pub fn vault_reads(spec: &TaskSpec) -> Vec<(TextLocation, String)> {
    let mut reads = Vec::new();
    for template in spec.run.templates.iter().filter(|template| template.contents.contains("secret")) {
        let Ok(parsed) = ParsedFile::parse(&template.contents) else { continue };
        let calls = parse::calls(&parsed.nodes).into_iter();
        let read_calls = calls.filter(|call| call.function.name == "secret" && call.arguments.len() == 1);
        let read = |path: &str| format!("{{{{ with secret {} }}}}{{{{ end }}}}", Value::from(path));
        reads.extend(read_calls.filter_map(Call::first_literal).map(|path| (location(spec, template), read(path))));
    }
    reads
}

/// What the files of one attempt are rendered from.
#[derive(Debug)]
pub struct FileInputs {
    /// The task, with its templates and blocks.
    pub spec: Arc<TaskSpec>,
    /// The response to each of its queries.
    pub responses: Responses,
}

/// The rendered text of one file.
pub struct RenderedFile {
    /// The new content.
    pub text: String,
    /// Whether its template [reads secrets](ParsedFile::reads_secrets).
    pub is_secret: bool,
}

/// The result of rendering all templates of a task.
#[derive(Default)]
pub struct RenderedFiles {
    /// One file for each template, in the same order.
    pub files: Vec<RenderedFile>,
    /// The values from the environment, files and Vault, which must be redacted.
    pub secrets: Vec<String>,
    /// Which services and instances the templates did not see.
    pub warnings: Vec<String>,
}

impl std::fmt::Debug for RenderedFiles {
    /// Omits the texts and secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RenderedFiles").field("warnings", &self.warnings).finish_non_exhaustive()
    }
}

/// Renders all templates of a task on a blocking thread. `fetch` is called once for each Vault secret.
pub async fn render_files<F>(
    inputs: FileInputs,
    env: Arc<BTreeMap<String, String>>,
    compile: CompileRegexp,
    fetch: impl Fn(Lookup) -> F,
) -> Result<RenderedFiles, RenderError>
where
    F: Future<Output = Result<Value, FetchError>>,
{
    let inputs = Arc::new(inputs);
    let mut fetched = Arc::new(BTreeMap::new());
    loop {
        let evaluation = (inputs.clone(), env.clone(), fetched.clone());
        let evaluate = move || evaluate_files(&evaluation.0, &evaluation.1, &evaluation.2, compile, CPU_TIME_MAX);
        match runtime::spawn_blocking(evaluate).await? {
            FileRound::Done(rendered) => return Ok(rendered),
            FileRound::NeedsLookup(lookup, location, secrets) => {
                let result = super::fetch_value(lookup, location, Dialect::File, super::FETCH_TIMEOUT, &fetch).await;
                let (lookup, value) = result.map_err(|error| without_secrets(error, &secrets))?;
                Arc::make_mut(&mut fetched).insert(lookup, value);
            }
        }
    }
}

/// Redacts the secrets from which a path was computed in the error about it.
fn without_secrets(mut error: RenderError, secrets: &[String]) -> RenderError {
    let redact = |text: &mut String| {
        for secret in secrets.iter().map(|secret| secret.trim()).filter(|secret| !secret.is_empty()) {
            *text = text.replace(secret, REDACTED).replace(&secret.escape_debug().to_string(), REDACTED);
        }
    };
    if let RenderError::Fetch(_, _, cause) = &mut error {
        redact(&mut cause.message);
    }
    if let RenderError::Fetch(_, lookup, _) | RenderError::TimedOut(_, lookup) = &mut error {
        let (Lookup::Key(path) | Lookup::Secret(path) | Lookup::SecretWrite(path, _) | Lookup::File(path)) = lookup;
        redact(path);
    }
    error
}

/// The result of one evaluation of a task's templates.
pub(crate) enum FileRound {
    Done(RenderedFiles),
    /// The next value to fetch, with the secrets from which its path was computed.
    NeedsLookup(Lookup, TextLocation, Vec<String>),
}

/// Evaluates the templates with the values fetched so far, within `cpu_time`.
pub(crate) fn evaluate_files(
    FileInputs { spec, responses }: &FileInputs,
    env: &BTreeMap<String, String>,
    fetched: &BTreeMap<Lookup, Value>,
    compile: CompileRegexp,
    cpu_time: Duration,
) -> Result<FileRound, RenderError> {
    let templates = &spec.run.templates;
    let Some(first) = templates.first() else { return Ok(FileRound::Done(RenderedFiles::default())) };
    let failure = |template, error: FileError| RenderError::Template(location(spec, template), error.to_string());
    let parsed = templates.iter().map(|it| ParsedFile::parse(&it.contents).map_err(|error| failure(it, error)));
    let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
    let inputs = TemplateInputs::new(spec, Some(responses), compile)
        .map_err(|message| RenderError::Template(location(spec, first), message))?;
    let mut evaluator =
        Evaluator::for_setting(env, fetched).with_inputs(&inputs, Patterns::new(compile), Budget::for_files(cpu_time));
    let mut rendered = RenderedFiles { warnings: inputs.warnings(), ..RenderedFiles::default() };
    for (template, file) in templates.iter().zip(&parsed) {
        let message = match evaluator.evaluate(&file.nodes) {
            Ok(output) => {
                rendered.files.push(RenderedFile { text: output.text, is_secret: file.reads_secrets() });
                // A file's content ends in a newline, which a program's message would not quote.
                rendered.secrets.extend(output.secrets.iter().map(|secret| secret.trim().to_owned()));
                continue;
            }
            Err(EvalError::NeedsLookup(..)) if fetched.len() == LOOKUPS_MAX => {
                format!("the templates read more than {LOOKUPS_MAX} secrets and files")
            }
            Err(EvalError::NeedsLookup(lookup, secrets)) => {
                return Ok(FileRound::NeedsLookup(lookup, location(spec, template), secrets));
            }
            Err(EvalError::Failed(message) | EvalError::Missing(message)) => message,
        };
        return Err(failure(template, FileError::new(file.text, evaluator.offset(), message)));
    }
    rendered.secrets.stable_sort();
    rendered.secrets.dedup();
    Ok(FileRound::Done(rendered))
}

fn location(spec: &TaskSpec, template: &FileTemplate) -> TextLocation {
    TextLocation { block: format!("template of task {:?}", spec.name), key: template.destination.clone() }
}

#[cfg(test)]
mod tests;
