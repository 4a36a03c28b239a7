//! Renders a template from the values fetched so far, or reports which value it needs next.

use std::collections::BTreeMap;

use quorate_core::definition::spec::REDACTED;
use serde_json::{Value as Json, json};

use super::budget::{Budget, STEP_COST};
use super::file_functions::{self, Patterns};
use super::functions::Kind;
use super::inputs::TemplateInputs;
use super::parse::{Arm, Call, Command, Node, Operand, Pipeline, Term};
use super::tracked::{MissingValue, TrackedValue};
use super::value::{Text, Value};
use super::{Dialect, Lookup, WriteData};

/// The length from which finding an earlier list costs less than building it again.
const SHARED_LIST_MIN: usize = 32;

/// A rendered template.
#[derive(Default)]
pub(super) struct Output {
    pub(super) text: String,
    /// The parts of the output that must be redacted, and the secrets that they were derived from.
    pub(super) secrets: Vec<String>,
}

/// Why evaluation stopped without a result.
pub(super) enum EvalError {
    /// This value must be fetched first. An error about it must not show these secrets, from which it was computed.
    NeedsLookup(Lookup, Vec<String>),
    /// Evaluation failed. The message never contains a secret.
    Failed(String),
    /// An environment variable or a Consul key does not exist.
    Missing(String),
}

impl From<String> for EvalError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

/// How evaluation of a node list finished.
#[derive(PartialEq, Eq)]
enum Flow {
    End,
    Break,
    Continue,
}

/// Evaluates one setting's template, or the templates of one task's files.
pub(super) struct Evaluator<'a> {
    env: &'a BTreeMap<String, String>,
    fetched: &'a BTreeMap<Lookup, Json>,
    /// What only the template of a file has.
    file: Option<(&'a TemplateInputs<'a>, Patterns)>,
    /// The result of each query for a long list of services or keys, by its function and arguments.
    lists: BTreeMap<(&'static str, Vec<String>), TrackedValue<'a>>,
    budget: Budget,
    /// The variables in scope, innermost last.
    variables: Vec<(&'a str, TrackedValue<'a>)>,
    output: Output,
    /// The position of the latest expression in the template's text, in bytes.
    offset: usize,
}

impl<'a> Evaluator<'a> {
    pub(super) fn for_setting(env: &'a BTreeMap<String, String>, fetched: &'a BTreeMap<Lookup, Json>) -> Self {
        let budget = Budget::for_setting();
        Self {
            env,
            fetched,
            file: None,
            lists: BTreeMap::new(),
            budget,
            variables: Vec::new(),
            output: Output::default(),
            offset: 0,
        }
    }

    /// Changes the evaluator to the language and limits of files.
    pub(super) fn with_inputs(self, inputs: &'a TemplateInputs<'a>, patterns: Patterns, budget: Budget) -> Self {
        Self { file: Some((inputs, patterns)), budget, ..self }
    }

    pub(super) fn evaluate(&mut self, nodes: &'a [Node]) -> Result<Output, EvalError> {
        let dot = TrackedValue::absent(MissingValue::Dot);
        self.variables = vec![("$", dot.clone())];
        self.offset = 0;
        self.nodes(nodes, &dot)?;
        Ok(std::mem::take(&mut self.output))
    }

    /// Returns where in its text the latest evaluation stopped.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    fn dialect(&self) -> Dialect {
        if self.file.is_some() { Dialect::File } else { Dialect::Setting }
    }

    fn nodes(&mut self, nodes: &'a [Node], dot: &TrackedValue<'a>) -> Result<Flow, EvalError> {
        for node in nodes {
            let scope_len = self.variables.len();
            let flow = match node {
                Node::Text(text) => {
                    self.write(text)?;
                    continue;
                }
                Node::Action(pipeline) => {
                    self.action(pipeline, dot)?;
                    continue;
                }
                Node::Conditional(arms, else_branch) => self.conditional(arms, else_branch, dot)?,
                Node::Range(source, body, else_branch) => self.range(source, body, else_branch, dot)?,
                Node::Break => Flow::Break,
                Node::Continue => Flow::Continue,
            };
            self.variables.truncate(scope_len);
            if flow != Flow::End {
                return Ok(flow);
            }
        }
        Ok(Flow::End)
    }

    fn action(&mut self, pipeline: &'a Pipeline, dot: &TrackedValue<'a>) -> Result<(), EvalError> {
        let item = self.pipeline(pipeline, dot)?;
        if !pipeline.variables.is_empty() {
            self.assign(pipeline, &[&item]);
            return Ok(());
        }
        let text = item.text()?;
        self.write(&text)?;
        for secret in item.is_secret().then_some(&text).into_iter().chain(item.sources()).filter(|it| !it.is_empty()) {
            self.budget.keep(2 * size_of::<String>() + secret.len())?;
            self.output.secrets.push((**secret).to_owned());
        }
        Ok(())
    }

    fn write(&mut self, text: &str) -> Result<(), String> {
        let max = self.dialect().text_max();
        if self.output.text.len() + text.len() > max {
            return Err(format!("the rendered text is longer than {} MiB", max >> 20));
        }
        self.output.text.push_str(text);
        self.budget.keep(text.len())
    }

    fn conditional(
        &mut self,
        arms: &'a [Arm],
        else_branch: &'a [Node],
        dot: &TrackedValue<'a>,
    ) -> Result<Flow, EvalError> {
        for arm in arms {
            let item = self.pipeline(&arm.condition, dot)?;
            self.assign(&arm.condition, &[&item]);
            if item.value.is_truthy() {
                return self.nodes(&arm.nodes, if arm.sets_dot { &item } else { dot });
            }
        }
        self.nodes(else_branch, dot)
    }

    fn range(
        &mut self,
        source: &'a Pipeline,
        body: &'a [Node],
        else_branch: &'a [Node],
        dot: &TrackedValue<'a>,
    ) -> Result<Flow, EvalError> {
        let collection = self.pipeline(source, dot)?;
        let entries = collection.value.entries().ok_or_else(|| "`range` needs a list or a map".to_owned())?;
        if !collection.value.is_truthy() {
            return self.nodes(else_branch, dot);
        }
        let scope_len = self.variables.len();
        for (key, value) in entries {
            let item = collection.child(value, "*");
            self.budget.spend(key.len().unwrap_or(0) + item.field_path().len())?;
            self.assign(source, &[&TrackedValue::plain(key), &item]);
            let flow = self.nodes(body, &item)?;
            self.variables.truncate(scope_len);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::End)
    }

    /// Assigns the items to the pipeline's variables, pairing them from the end.
    fn assign(&mut self, pipeline: &'a Pipeline, items: &[&TrackedValue<'a>]) {
        for (name, item) in pipeline.variables.iter().rev().zip(items.iter().rev()) {
            match self.variables.iter_mut().rfind(|(bound_name, _)| bound_name == name).filter(|_| !pipeline.declares) {
                Some((_, bound_value)) => bound_value.clone_from(item),
                None => self.variables.push((name, (*item).clone())),
            }
        }
    }

    fn pipeline(&mut self, pipeline: &'a Pipeline, dot: &TrackedValue<'a>) -> Result<TrackedValue<'a>, EvalError> {
        self.offset = pipeline.offset;
        let mut item = match &pipeline.first {
            Command::Call(call) => self.call(call, None, dot)?,
            Command::Operand(operand) => self.operand(operand, dot)?,
        };
        for call in &pipeline.piped_calls {
            item = self.call(call, Some(item), dot)?;
        }
        Ok(item)
    }

    fn operand(&mut self, operand: &'a Operand, dot: &TrackedValue<'a>) -> Result<TrackedValue<'a>, EvalError> {
        let mut item = match &operand.term {
            Term::Dot => dot.clone(),
            Term::Literal(Json::String(text)) => TrackedValue::plain(text.as_str()),
            Term::Literal(Json::Number(number)) if number.is_f64() && self.file.is_some() => {
                TrackedValue::plain(Value::float(number))
            }
            Term::Literal(other) => TrackedValue::plain(Value::from_json(other, Value::exact)),
            Term::Group(pipeline) => self.pipeline(pipeline, dot)?,
            Term::Variable(name) => {
                let binding = self.variables.iter().rfind(|(bound_name, _)| bound_name == name);
                binding.ok_or_else(|| format!("the variable {name} is not defined"))?.1.clone()
            }
        };
        self.budget.spend(self.variables.len())?;
        for name in &operand.fields {
            if self.file.is_some() && item.is_outside_of_blocks() {
                return Err(format!("`.{name}` is outside of `range` and `with`").into());
            }
            item = self.child(&item, item.value.get(name), name)?;
        }
        Ok(item)
    }

    /// Returns a field or an element. `value` is `None` if the parent cannot have it, which only a setting tolerates.
    fn child(
        &mut self,
        parent: &TrackedValue<'a>,
        value: Option<Value<'a>>,
        name: &str,
    ) -> Result<TrackedValue<'a>, String> {
        if value.is_none() && self.file.is_some() {
            return Err(parent.value.unsupported_field(name));
        }
        let item = parent.child(value.unwrap_or_default(), name);
        self.budget.spend(item.field_path().len()).map(|()| item)
    }

    fn call(
        &mut self,
        call: &'a Call,
        piped: Option<TrackedValue<'a>>,
        dot: &TrackedValue<'a>,
    ) -> Result<TrackedValue<'a>, EvalError> {
        let kind = call.function.kind;
        let mut arguments = Vec::with_capacity(call.arguments.len() + 1);
        for operand in &call.arguments {
            let item = self.operand(operand, dot)?;
            if kind == if item.value.is_truthy() { Kind::Or } else { Kind::And } {
                return Ok(item);
            }
            arguments.push(item);
        }
        arguments.extend(piped);
        match kind {
            Kind::And | Kind::Or => Ok(arguments.pop().unwrap_or_default()),
            Kind::Index => self.index(arguments),
            Kind::List => self.list(call, arguments),
            Kind::Key | Kind::Secret => Ok(self.read(call, arguments)?.reserved(&mut self.budget)?),
            Kind::Inspect | Kind::Compute => Ok(self.compute(call, &arguments)?.reserved(&mut self.budget)?),
        }
    }

    /// Queries the inputs for a list. A loop that repeats the query shares the result.
    fn list(&mut self, call: &Call, arguments: Vec<TrackedValue<'a>>) -> Result<TrackedValue<'a>, EvalError> {
        let texts = arguments.iter().map(|item| item.text().map(|text| text.to_string()));
        let query = (call.function.name, texts.collect::<Result<Vec<_>, _>>()?);
        let query_size = query.1.iter().map(|text| STEP_COST + text.len()).sum::<usize>();
        if let Some(item) = self.lists.get(&query).cloned() {
            self.budget.spend(query_size)?;
            return Ok(item);
        }
        let item = self.read(call, arguments)?.reserved(&mut self.budget)?;
        if item.value.len() >= Some(SHARED_LIST_MIN) {
            self.budget.keep(query_size)?;
            self.lists.insert(query, item.clone());
        }
        Ok(item)
    }

    fn index(&mut self, arguments: Vec<TrackedValue<'a>>) -> Result<TrackedValue<'a>, EvalError> {
        let mut arguments = arguments.into_iter();
        let mut item = arguments.next().unwrap_or_default();
        for key in arguments {
            let segment = key.text()?;
            let element = match &item.value {
                Value::List(items) => {
                    Some(segment.parse().ok().and_then(|i: usize| items.get(i).cloned()).unwrap_or_default())
                }
                other => other.get(&segment),
            };
            item = self.child(&item, element, if key.is_secret() { "*" } else { &segment })?;
        }
        Ok(item)
    }

    fn compute(&mut self, call: &Call, arguments: &[TrackedValue<'a>]) -> Result<TrackedValue<'a>, EvalError> {
        let function = call.function;
        let inspects_only = function.kind == Kind::Inspect;
        if !inspects_only {
            arguments.iter().try_for_each(TrackedValue::check_present)?;
        }
        let values: Vec<&Value<'a>> = arguments.iter().map(|item| &item.value).collect();
        if !matches!(function.name, "len" | "not") {
            self.budget.spend(values.iter().map(|value| value.size() + value.len().unwrap_or(0)).sum())?;
        }
        let result = match &mut self.file {
            Some((_, patterns)) => file_functions::apply(function, &values, patterns, &mut self.budget)?,
            None => function.apply(&values, Dialect::Setting)?,
        };
        if inspects_only || !arguments.iter().any(TrackedValue::is_secret) {
            return Ok(TrackedValue::plain(result));
        }
        // Each part of a concatenated string may appear on its own, so redact the parts too.
        let concatenates = matches!(function.name, "print" | "printf" | "println" | "replaceAll" | "regexReplaceAll");
        let mut sources = Vec::new();
        for item in arguments.iter().filter(|item| item.is_secret()) {
            sources.extend(item.value.text().filter(|_| concatenates));
            sources.extend_from_slice(item.sources());
        }
        Ok(TrackedValue::sensitive(result, sources))
    }

    /// Calls a function that reads an external value, or the task's inputs.
    fn read(&mut self, call: &Call, mut arguments: Vec<TrackedValue<'a>>) -> Result<TrackedValue<'a>, EvalError> {
        let name = call.function.name;
        let default = if name.ends_with("OrDefault") { arguments.pop() } else { None };
        let texts = arguments.iter().map(TrackedValue::text).collect::<Result<Vec<_>, _>>()?;
        self.budget.spend(texts.iter().map(|text| text.len()).sum())?;
        let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();
        let target = texts.first().copied().unwrap_or_default().to_owned();
        let hides_arguments = self.file.is_some() && arguments.iter().any(TrackedValue::is_secret);
        let shown_target = || if hides_arguments { Text::Borrowed(REDACTED) } else { target.clone().into() };
        let values = self.fetched;
        let require = |lookup: Lookup| {
            values.get(&lookup).ok_or_else(|| {
                let secrets = arguments.iter().filter(|item| item.is_secret());
                let texts =
                    secrets.flat_map(|item| item.value.text().into_iter().chain(item.sources().iter().cloned()));
                EvalError::NeedsLookup(lookup, texts.map(|text| text.to_string()).collect())
            })
        };
        let fetched_text = |lookup| require(lookup).map(|json| json.as_str().map_or_default(Value::from));
        let value = match (name, &self.file) {
            ("env" | "envOrDefault", _) => {
                return Ok(match self.env.get(&target) {
                    Some(value) => TrackedValue::sensitive(value.as_str(), Vec::new()),
                    None => default.unwrap_or_else(|| TrackedValue::absent(MissingValue::Variable(shown_target()))),
                });
            }
            ("file", _) => return Ok(TrackedValue::sensitive(fetched_text(Lookup::File(target))?, Vec::new())),
            ("secret", _) => {
                let path = target.clone();
                let lookup = if texts.len() == 1 {
                    Lookup::Secret(path)
                } else {
                    Lookup::SecretWrite(path, pairs(&texts[1..])?)
                };
                let secret = Value::from_json(&go_secret(require(lookup)?), Value::exact);
                return Ok(TrackedValue::from_vault(secret, shown_target()));
            }
            (_, Some((inputs, _))) => inputs.query(name, &texts).map_err(|error| {
                if hides_arguments {
                    format!("no block selects what `{name}` asks for. Its argument is a secret, so it is not shown")
                } else {
                    error
                }
            })?,
            (_, None) if target.is_empty() => Value::Null,
            (_, None) => fetched_text(Lookup::Key(target.clone()))?,
        };
        Ok(match (value, default) {
            (value, _) if name == "keyExists" => TrackedValue::plain(value.as_str().is_some()),
            (value, Some(default)) if !value.is_truthy() => default,
            (Value::Null, _) => TrackedValue::absent(MissingValue::Key(shown_target())),
            (value, _) => TrackedValue::plain(value),
        })
    }
}

/// Parses the `key=value` arguments that follow the path in a `secret` call.
fn pairs(arguments: &[&str]) -> Result<Box<WriteData>, String> {
    let pair = |text: &&str| text.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    let pairs = arguments.iter().filter(|text| !text.is_empty()).map(pair).collect::<Option<_>>();
    pairs
        .map(WriteData)
        .map(Box::new)
        .ok_or_else(|| "after its path, `secret` takes arguments such as \"ttl=1h\"".to_owned())
}

/// Converts a Vault response to the field names of Vault's Go client.
fn go_secret(response: &Json) -> Json {
    let (auth, wrap) = (&response["auth"], &response["wrap_info"]);
    let auth = auth.is_object().then(|| {
        json!({
            "ClientToken": auth["client_token"], "Accessor": auth["accessor"], "Policies": auth["policies"],
            "Metadata": auth["metadata"], "LeaseDuration": auth["lease_duration"], "Renewable": auth["renewable"],
        })
    });
    json!({
        "Data": response["data"], "RequestID": response["request_id"], "LeaseID": response["lease_id"],
        "LeaseDuration": response["lease_duration"], "Renewable": response["renewable"], "Warnings": response["warnings"],
        "Auth": auth, "WrapInfo": wrap.is_object().then(|| json!({"Token": wrap["token"], "TTL": wrap["ttl"]})),
    })
}
