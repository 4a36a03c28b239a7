//! Templates that are rendered on demand: `{{ env "X" }}`, `{{ file "/run/secrets/x" }}`, `{{ key "path" }}` and
//! `{{ with secret "path" }}{{ .Data.password }}{{ end }}`. `env("X")` and `file("..")` in a configuration are
//! equivalent.
//!
//! The language is Go's template language. A template is evaluated until it needs a value that has not been fetched.
//! The values that all templates need at that point are fetched concurrently, each only once, and evaluation restarts.
//! Nothing is therefore fetched for a branch that is not taken. Each run renders from scratch, and nothing is stored.
//!
//! A task's `template` blocks use the same engine, with more functions and higher limits: see [`files`]. `define` is not
//! supported. The error for an unknown function lists the supported ones. A template library would not track which parts
//! of the output are secret.

mod budget;
mod evaluate;
mod file_functions;
pub mod files;
mod functions;
mod inputs;
mod parse;
mod texts;
mod tracked;
mod value;

use std::collections::BTreeMap;
use std::time::Duration;

use evaluate::{EvalError, Evaluator};
pub use file_functions::CompileRegexp;
use quorate_base::credential::{Credential, Syntax};
use quorate_base::runtime;
use quorate_core::definition::Limit;
use serde_json::Value;
pub use texts::{RunTemplates, Templated, TextLocation, Visit};

use super::literal;

/// The timeout for fetching one value.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The placeholder for a computed path in the result of [`lookups`].
pub const COMPUTED_PATH: &str = "..";
/// The maximum size of a file used as a value, in bytes. Large enough for a key and its certificate chain.
const FILE_MAX: u64 = 256 * 1024;
/// The maximum number of values that one template can fetch.
const LOOKUPS_MAX: usize = 100;

/// What a template produces, which decides its functions and limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// A string in the configuration, as in CTS.
    Setting,
    /// A file, as in consul-template.
    File,
}

/// An external value that a template needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lookup {
    /// The value of a key in Consul: a string, or null when there is no such key.
    Key(String),
    /// Vault's full response to a read of this path: an object with `data`.
    Secret(String),
    /// Vault's full response to a write of this data to this path, such as a new certificate.
    SecretWrite(String, Box<WriteData>),
    /// The contents of a local file. A setting gets them without the trailing newline.
    File(String),
}

/// The arguments to `secret` after the path, which may be secrets.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteData(pub BTreeMap<String, String>);

impl std::fmt::Debug for WriteData {
    /// Omits the values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl Lookup {
    /// Whether the value comes from Vault.
    pub fn is_vault(&self) -> bool {
        matches!(self, Self::Secret(_) | Self::SecretWrite(..))
    }
}

impl std::fmt::Display for Lookup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Key(path) => write!(f, "Consul key {path:?}"),
            Self::Secret(path) | Self::SecretWrite(path, _) => write!(f, "Vault secret {path:?}"),
            Self::File(path) => write!(f, "file {path:?}"),
        }
    }
}

/// What is wrong with one template.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

/// Why Consul or Vault did not return a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct FetchError {
    /// The human-readable message.
    pub message: String,
    /// The limit that the agent hit, if that is the cause.
    pub limit: Option<Limit>,
}

impl From<String> for FetchError {
    fn from(message: String) -> Self {
        Self { message, limit: None }
    }
}

/// Why templates could not be rendered. Nothing was changed. The messages never contain a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenderError {
    /// The template is not valid.
    #[error("{0}: {1}")]
    Template(TextLocation, String),
    /// The template needs an environment variable or a Consul key that does not exist.
    #[error("{0}: {1}")]
    MissingValue(TextLocation, String),
    /// Vault is not configured. The message matches CTS.
    #[error("detected dynamic configuration using Vault: missing Vault configuration")]
    NoVault,
    /// Fetching a value failed. Retryable.
    #[error("{0}: {1}: {2}")]
    Fetch(TextLocation, Lookup, FetchError),
    /// Fetching a value timed out. Retryable.
    #[error("{0}: {1}: no response within {limit} seconds", limit = FETCH_TIMEOUT.as_secs())]
    TimedOut(TextLocation, Lookup),
}

/// The result of rendering templates.
#[derive(Debug)]
pub struct RenderedTemplates<T> {
    /// The strings with their templates rendered.
    pub texts: T,
    /// The values from the environment, files and Vault, which must be redacted.
    pub secrets: Vec<String>,
}

/// Whether the text is a template.
pub fn is_template(text: &str) -> bool {
    !matches!(parse::template(text), Ok(None))
}

/// Whether the string contains the start of a common Go template call, such as `{{ env "`. Settings that do not support
/// templates reject only such strings.
pub fn looks_like_template(text: &str) -> bool {
    parse::contains_template_call(text)
}

/// Returns why a string that calls a lookup function is not a template, and is therefore used as plain text.
pub fn ignored_error(text: &str) -> Option<TemplateError> {
    parse::ignored_error(text).map(TemplateError)
}

/// Returns why a template cannot be parsed, so that rendering it fails.
pub fn syntax_error(text: &str) -> Option<TemplateError> {
    parse::template(text).err().map(TemplateError)
}

/// Whether a task variable's value is a template. A constant never is, regardless of what its strings contain.
pub fn is_template_variable(text: &str) -> bool {
    text.contains("{{") && !literal::is_constant(text) && is_template(text)
}

/// Renders all templates, calling `fetch` once per value. `has_vault` specifies whether Vault is configured.
pub async fn render<T: Templated, F>(
    texts: &T,
    env: &BTreeMap<String, String>,
    has_vault: bool,
    fetch: impl Fn(Lookup) -> F,
) -> Result<RenderedTemplates<T>, RenderError>
where
    F: Future<Output = Result<Value, FetchError>>,
{
    render_with_timeout(FETCH_TIMEOUT, texts, env, has_vault, fetch).await
}

async fn render_with_timeout<T: Templated, F>(
    timeout: Duration,
    texts: &T,
    env: &BTreeMap<String, String>,
    has_vault: bool,
    fetch: impl Fn(Lookup) -> F,
) -> Result<RenderedTemplates<T>, RenderError>
where
    F: Future<Output = Result<Value, FetchError>>,
{
    let fetch_one = |(lookup, location)| fetch_value(lookup, location, Dialect::Setting, timeout, &fetch);
    lookups(texts, has_vault)?;
    let mut fetched = BTreeMap::new();
    let mut round = 0;
    loop {
        let pending_lookups = match evaluate_round(texts, env, &fetched, round)? {
            Round::Done(rendered) => return Ok(rendered),
            Round::NeedsLookups(pending_lookups) => pending_lookups,
        };
        let results = futures_util::future::join_all(pending_lookups.into_iter().map(fetch_one)).await;
        fetched.extend(results.into_iter().collect::<Result<Vec<_>, _>>()?);
        round += 1;
    }
}

/// Reads a local file, or gets any other value from `fetch`.
async fn fetch_value<F>(
    lookup: Lookup,
    location: TextLocation,
    dialect: Dialect,
    timeout: Duration,
    fetch: &impl Fn(Lookup) -> F,
) -> Result<(Lookup, Value), RenderError>
where
    F: Future<Output = Result<Value, FetchError>>,
{
    let result = match &lookup {
        Lookup::File(path) => {
            let path = path.clone();
            let read = move || match dialect {
                Dialect::Setting => Ok(read_file(&path)?),
                Dialect::File => Ok(read_whole_file(&path)?.into()),
            };
            tokio::time::timeout(timeout, runtime::spawn_blocking(read)).await
        }
        Lookup::Key(_) | Lookup::Secret(_) | Lookup::SecretWrite(..) => {
            tokio::time::timeout(timeout, fetch(lookup.clone())).await
        }
    };
    match result {
        Ok(Ok(value)) => Ok((lookup, value)),
        Ok(Err(reason)) => Err(RenderError::Fetch(location, lookup, reason)),
        Err(_) => Err(RenderError::TimedOut(location, lookup)),
    }
}

/// Renders templates that need only the environment and local files.
pub fn render_local<T: Templated>(
    texts: &T,
    env: &BTreeMap<String, String>,
) -> Result<RenderedTemplates<T>, RenderError> {
    render_from_files(texts, env, read_file)
}

/// Returns a credential with the value `rendered`. If its template reads files and no server, each use renders it again.
pub fn credential(
    rendered: &str,
    template: (TextLocation, String),
    env: &BTreeMap<String, String>,
    syntax: Syntax,
) -> Credential {
    let required = template_lookups(&template.1).unwrap_or_default();
    if required.is_empty() || !required.iter().all(|lookup| matches!(lookup, Lookup::File(_))) {
        // `$(cat FILE)` keeps the carriage return of a Windows line.
        return if syntax(rendered) { rendered } else { rendered.trim_matches(['\r', '\n']) }.into();
    }
    let (name, definition, env) = (template.0.to_string(), template.1.clone(), env.clone());
    let read = move || {
        let render = |read_file| render_from_files(&template, &env, read_file).map(|it| it.texts.1);
        // Blank lines stay wherever they can be part of the value, as in a signing key.
        render(read_non_empty).and_then(|text| if syntax(&text) { Ok(text) } else { render(read_without_blank_lines) })
    };
    let repaired = if syntax(rendered) { None } else { read().ok() };
    Credential::from(repaired.as_deref().unwrap_or(rendered)).reread_with(name, definition, syntax, read)
}

/// Rejects an empty file, because the text around it, such as `Bearer `, would pass for a value.
fn read_non_empty(path: &str) -> Result<Value, String> {
    match read_file(path)? {
        Value::String(text) if text.trim().is_empty() => Err("is empty".to_owned()),
        value => Ok(value),
    }
}

/// Drops the blank lines that tools such as Vault Agent leave around a rendered secret.
fn read_without_blank_lines(path: &str) -> Result<Value, String> {
    let contents = read_non_empty(path)?;
    let lines = contents.as_str().unwrap_or_default().split(['\r', '\n']).filter(|line| !line.trim().is_empty());
    Ok(Value::String(lines.collect::<Vec<_>>().join("\n")))
}

fn render_from_files<T: Templated>(
    texts: &T,
    env: &BTreeMap<String, String>,
    read_file: fn(&str) -> Result<Value, String>,
) -> Result<RenderedTemplates<T>, RenderError> {
    let mut fetched = BTreeMap::new();
    let mut round = 0;
    loop {
        let pending_lookups = match evaluate_round(texts, env, &fetched, round)? {
            Round::Done(rendered) => return Ok(rendered),
            Round::NeedsLookups(pending_lookups) => pending_lookups,
        };
        for (lookup, location) in pending_lookups {
            let Lookup::File(path) = &lookup else {
                let reason = "is not available here: use {{ env \"NAME\" }} or {{ file \"PATH\" }}";
                return Err(RenderError::Template(location, format!("{lookup} {reason}")));
            };
            match read_file(path) {
                Ok(value) => drop(fetched.insert(lookup, value)),
                Err(reason) => return Err(RenderError::Fetch(location, lookup, reason.into())),
            }
        }
        round += 1;
    }
}

/// Returns the errors from templates that can be rendered without a server.
pub fn local_errors(mut texts: impl Templated, env: &BTreeMap<String, String>) -> Vec<RenderError> {
    let mut errors = Vec::new();
    let visit_result = texts.visit_strings(&mut |location, text| {
        let template = (location.clone(), text.clone());
        let is_local = |lookup: &Lookup| matches!(lookup, Lookup::File(_));
        if lookups(&template, true).is_ok_and(|required| required.keys().all(is_local)) {
            errors.extend(render_local(&template, env).err());
        }
        Ok(())
    });
    errors.extend(visit_result.err());
    errors
}

/// Returns the templates that use Vault, each with its location.
pub fn vault_templates(mut texts: impl Templated) -> Vec<(TextLocation, String)> {
    let mut templates = Vec::new();
    let mut collect = |location: &TextLocation, text: &mut String| {
        if template_lookups(text).is_ok_and(|required| required.iter().any(Lookup::is_vault)) {
            templates.push((location.clone(), text.clone()));
        }
        Ok(())
    };
    // Only the visitor could fail.
    texts.visit_strings(&mut collect).ok();
    templates
}

/// The result of one evaluation of all templates.
enum Round<T> {
    Done(RenderedTemplates<T>),
    /// The next value that each unfinished template needs, with the first location that needs it.
    NeedsLookups(BTreeMap<Lookup, TextLocation>),
}

/// Evaluates all templates once. `round` is the number of fetch rounds so far.
fn evaluate_round<T: Templated>(
    texts: &T,
    env: &BTreeMap<String, String>,
    fetched: &BTreeMap<Lookup, Value>,
    round: usize,
) -> Result<Round<T>, RenderError> {
    let mut rendered = texts.clone();
    let mut secrets = Vec::new();
    let (mut pending_lookups, mut missing) = (BTreeMap::new(), None);
    rendered.visit_strings(&mut |location, text| {
        let Some(nodes) = parse::template(text).map_err(TemplateError)? else { return Ok(()) };
        let result = Evaluator::for_setting(env, fetched).evaluate(&nodes);
        match result {
            Ok(output) => {
                *text = output.text;
                secrets.extend(output.secrets);
            }
            Err(EvalError::NeedsLookup(..)) if round == LOOKUPS_MAX => {
                return Err(TemplateError(format!("the template reads more than {LOOKUPS_MAX} values")));
            }
            Err(EvalError::NeedsLookup(lookup, _)) => {
                pending_lookups.entry(lookup).or_insert_with(|| location.clone());
            }
            Err(EvalError::Missing(reason)) => {
                missing.get_or_insert(RenderError::MissingValue(location.clone(), reason));
            }
            Err(EvalError::Failed(reason)) => return Err(TemplateError(reason)),
        }
        Ok(())
    })?;
    missing.map_or(Ok(()), Err)?;
    Ok(if pending_lookups.is_empty() {
        Round::Done(RenderedTemplates { texts: rendered, secrets })
    } else {
        Round::NeedsLookups(pending_lookups)
    })
}

/// Returns the values that the templates may need, each with the first location that references it. Fetches nothing, so
/// a computed path appears as `..`, and a write has no data.
pub fn lookups<T: Templated>(texts: &T, has_vault: bool) -> Result<BTreeMap<Lookup, TextLocation>, RenderError> {
    let mut locations = BTreeMap::new();
    texts.clone().visit_strings(&mut |location, text| {
        for lookup in template_lookups(text)? {
            locations.entry(lookup).or_insert_with(|| location.clone());
        }
        Ok(())
    })?;
    if !has_vault && locations.keys().any(Lookup::is_vault) {
        return Err(RenderError::NoVault);
    }
    Ok(locations)
}

/// Returns the values that a single template may need, without fetching them.
pub fn template_lookups(text: &str) -> Result<Vec<Lookup>, TemplateError> {
    let nodes = parse::template(text).map_err(TemplateError)?.unwrap_or_default();
    let lookup = |call: &parse::Call| {
        let path = call.first_literal().unwrap_or(COMPUTED_PATH).to_owned();
        match call.function.name {
            "file" => Some(Lookup::File(path)),
            "key" | "keyExists" | "keyOrDefault" => Some(Lookup::Key(path)),
            "secret" if call.arguments.len() > 1 => Some(Lookup::SecretWrite(path, Box::default())),
            "secret" => Some(Lookup::Secret(path)),
            _ => None,
        }
    };
    Ok(parse::calls(&nodes).into_iter().filter_map(lookup).collect())
}

/// Returns the environment variables that a string references. Empty if the string is not a template.
pub fn variables(text: &str) -> Vec<String> {
    let nodes = parse::template(text).ok().flatten().unwrap_or_default();
    let calls = parse::calls(&nodes).into_iter().filter(|call| call.function.name.starts_with("env"));
    calls.filter_map(|call| call.first_literal().map(ToOwned::to_owned)).collect()
}

/// Decodes the escape sequence after a backslash in a Go string, and returns its length. HCL 1 has the same escapes.
/// `\xfc` and `\374` are bytes, not characters.
pub fn go_escape(text: &str, out: &mut Vec<u8>) -> Option<usize> {
    let first = text.chars().next()?;
    if let Some(i) = "abfnrtv\\\"".find(first) {
        out.push(b"\x07\x08\x0c\n\r\t\x0b\\\""[i]);
        return Some(1);
    }
    let (digits, radix) = match first {
        'x' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        _ => (0..3, 8),
    };
    let code =
        text.get(digits.clone())?.chars().try_fold(0, |code, digit| Some(code * radix + digit.to_digit(radix)?))?;
    if digits.end == 3 {
        out.push(u8::try_from(code).ok()?);
    } else {
        let c = char::from_u32(code).or((code <= 0xffff).then_some(char::REPLACEMENT_CHARACTER))?;
        out.extend(c.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(digits.end)
}

fn read_whole_file(path: &str) -> Result<String, String> {
    quorate_base::text_file::read(path.as_ref(), FILE_MAX).map_err(|error| error.to_string())
}

fn read_file(path: &str) -> Result<Value, String> {
    let mut text = read_whole_file(path)?;
    if text.ends_with('\n') {
        text.truncate(text.len() - if text.ends_with("\r\n") { 2 } else { 1 });
    }
    Ok(Value::String(text))
}

#[cfg(test)]
mod tests;
