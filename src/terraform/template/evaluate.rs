//! Renders a template from the values fetched so far, or reports which value it needs next.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::functions::{self, is_truthy};
use super::parse::{Arm, Call, Command, Node, Operand, Pipeline, Term};
use super::{Lookup, TEXT_MAX, WriteData};

/// The work budget per template, in bytes processed. Each step costs [`STEP_COST`] bytes, so every loop terminates.
const WORK_MAX: usize = 32 << 20;
const STEP_COST: usize = 256;

/// A rendered template.
#[derive(Default)]
pub(super) struct Output {
    pub(super) text: String,
    /// The parts of the output that must be redacted, and the secrets that they were derived from.
    pub(super) secrets: Vec<String>,
}

/// Why evaluation stopped without a result.
pub(super) enum EvalError {
    /// This value must be fetched first.
    NeedsLookup(Lookup),
    /// Evaluation failed. The message never contains a value.
    Failed(String),
    /// An environment variable or a Consul key does not exist.
    Missing(String),
}

impl From<String> for EvalError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

/// Evaluates a template.
pub(super) fn evaluate(
    nodes: &[Node],
    env: &BTreeMap<String, String>,
    fetched: &BTreeMap<Lookup, Value>,
) -> Result<Output, EvalError> {
    let dot = TrackedValue { missing: Some(MissingValue::Dot), ..TrackedValue::default() };
    let variables = vec![("$", dot.clone())];
    let mut evaluator = Evaluator { env, fetched, variables, work: 0, output: Output::default() };
    evaluator.nodes(nodes, &dot)?;
    Ok(evaluator.output)
}

/// A value and its provenance.
#[derive(Clone, Default)]
struct TrackedValue {
    value: Value,
    is_secret: bool,
    /// The secrets that the value was derived from.
    derived_from: Vec<String>,
    /// The Vault path of the value's secret, and the field path within it, for error messages.
    secret_path: Option<String>,
    field_path: String,
    /// What is missing, if anything. A condition treats a missing value as false, and only using it is an error.
    missing: Option<MissingValue>,
}

#[derive(Clone)]
enum MissingValue {
    Variable(String),
    Key(String),
    Field,
    /// The template uses `.` outside of a `with` or `range` block, where it has no value.
    Dot,
}

impl TrackedValue {
    fn plain(value: impl Into<Value>) -> Self {
        Self { value: value.into(), ..Self::default() }
    }

    fn sensitive(value: impl Into<Value>) -> Self {
        Self { is_secret: true, ..Self::plain(value) }
    }

    fn absent(missing: MissingValue) -> Self {
        Self { missing: Some(missing), ..Self::plain("") }
    }

    /// Returns a nested value. `segment` identifies it in error messages.
    fn child(&self, value: Option<&Value>, segment: &str) -> Self {
        let value = value.cloned().unwrap_or_default();
        let missing = if let Some(MissingValue::Dot) = self.missing {
            Some(MissingValue::Dot)
        } else {
            value.is_null().then_some(MissingValue::Field)
        };
        let field_path = format!("{}.{segment}", self.field_path);
        Self {
            value,
            is_secret: self.is_secret,
            derived_from: Vec::new(),
            secret_path: self.secret_path.clone(),
            field_path,
            missing,
        }
    }

    fn size(&self) -> usize {
        fn size(value: &Value) -> usize {
            size_of::<Value>()
                + match value {
                    Value::String(text) => text.len(),
                    Value::Array(items) => items.iter().map(size).sum(),
                    Value::Object(entries) => entries.iter().map(|(key, value)| key.len() + size(value)).sum(),
                    Value::Null | Value::Bool(_) | Value::Number(_) => 0,
                }
        }
        size(&self.value)
            + self.field_path.len()
            + self.derived_from.iter().map(|text| text.len() + STEP_COST).sum::<usize>()
    }

    fn describe_origin(&self) -> String {
        self.secret_path.as_ref().map_or_else(|| "the value".to_owned(), |path| format!("secret {path:?}"))
    }

    fn text(&self) -> Result<String, String> {
        functions::text(&self.value).ok_or_else(|| {
            let field_path =
                if self.field_path.is_empty() { String::new() } else { format!(": `{}`", self.field_path) };
            let is_versioned = self.secret_path.is_some() && self.value.get("data").is_some();
            let hint = if is_versioned { "; a KV version 2 secret has its values in `.Data.data`" } else { "" };
            format!("{}{field_path} is not a string{hint}", self.describe_origin())
        })
    }
}

/// How evaluation of a node list finished.
#[derive(PartialEq, Eq)]
enum Flow {
    End,
    Break,
    Continue,
}

struct Evaluator<'a> {
    env: &'a BTreeMap<String, String>,
    fetched: &'a BTreeMap<Lookup, Value>,
    /// The variables in scope, innermost last.
    variables: Vec<(&'a str, TrackedValue)>,
    work: usize,
    output: Output,
}

impl<'a> Evaluator<'a> {
    fn nodes(&mut self, nodes: &'a [Node], dot: &TrackedValue) -> Result<Flow, EvalError> {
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

    fn action(&mut self, pipeline: &'a Pipeline, dot: &TrackedValue) -> Result<(), EvalError> {
        let item = self.pipeline(pipeline, dot)?;
        if !pipeline.variables.is_empty() {
            self.assign(pipeline, &[&item]);
            return Ok(());
        }
        Self::check_present(&item)?;
        let text = item.text()?;
        self.write(&text)?;
        let secrets = item.is_secret.then_some(text).into_iter().chain(item.derived_from);
        self.output.secrets.extend(secrets.filter(|text| !text.is_empty()));
        Ok(())
    }

    fn write(&mut self, text: &str) -> Result<(), String> {
        self.output.text.push_str(text);
        if self.output.text.len() > TEXT_MAX {
            return Err(format!("the rendered text is longer than {} KiB", TEXT_MAX >> 10));
        }
        self.consume_budget(0)
    }

    fn consume_budget(&mut self, bytes: usize) -> Result<(), String> {
        self.work += STEP_COST + bytes + self.variables.len();
        if self.work > WORK_MAX { Err("the template takes too many steps".to_owned()) } else { Ok(()) }
    }

    fn conditional(&mut self, arms: &'a [Arm], else_branch: &'a [Node], dot: &TrackedValue) -> Result<Flow, EvalError> {
        for arm in arms {
            let item = self.pipeline(&arm.condition, dot)?;
            self.assign(&arm.condition, &[&item]);
            if is_truthy(&item.value) {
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
        dot: &TrackedValue,
    ) -> Result<Flow, EvalError> {
        let collection = self.pipeline(source, dot)?;
        let entries: Box<dyn Iterator<Item = (Value, Value)>> = match collection.value.clone() {
            Value::Null => Box::new(std::iter::empty()),
            Value::Array(items) => Box::new((0_u64..).map(Value::from).zip(items)),
            Value::Object(entries) => {
                Box::new(BTreeMap::from_iter(entries).into_iter().map(|(key, value)| (key.into(), value)))
            }
            Value::Number(count) => Box::new((0..count.as_u64().unwrap_or(0)).map(|i| (i.into(), i.into()))),
            Value::Bool(_) | Value::String(_) => return Err("`range` needs a list or a map".to_owned().into()),
        };
        if !is_truthy(&collection.value) {
            return self.nodes(else_branch, dot);
        }
        let scope_len = self.variables.len();
        for (key, value) in entries {
            let item = collection.child(Some(&value), "*");
            self.consume_budget(item.size())?;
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
    fn assign(&mut self, pipeline: &'a Pipeline, items: &[&TrackedValue]) {
        for (name, item) in pipeline.variables.iter().rev().zip(items.iter().rev()) {
            match self.variables.iter_mut().rfind(|(bound_name, _)| bound_name == name).filter(|_| !pipeline.declares) {
                Some((_, bound_value)) => bound_value.clone_from(item),
                None => self.variables.push((name, (*item).clone())),
            }
        }
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &TrackedValue) -> Result<TrackedValue, EvalError> {
        let mut item = match &pipeline.first {
            Command::Call(call) => self.call(call, None, dot)?,
            Command::Operand(operand) => self.operand(operand, dot)?,
        };
        for call in &pipeline.piped_calls {
            item = self.call(call, Some(item), dot)?;
        }
        Ok(item)
    }

    fn operand(&mut self, operand: &Operand, dot: &TrackedValue) -> Result<TrackedValue, EvalError> {
        let mut item = match &operand.term {
            Term::Dot => dot.clone(),
            Term::Literal(value) => TrackedValue::plain(value.clone()),
            Term::Group(pipeline) => self.pipeline(pipeline, dot)?,
            Term::Variable(name) => {
                let binding = self.variables.iter().rfind(|(bound_name, _)| bound_name == name);
                binding.ok_or_else(|| format!("the variable {name} is not defined"))?.1.clone()
            }
        };
        self.consume_budget(item.size())?;
        for name in &operand.fields {
            item = item.child(item.value.get(name), name);
            self.consume_budget(item.size())?;
        }
        Ok(item)
    }

    fn call(
        &mut self,
        call: &Call,
        piped: Option<TrackedValue>,
        dot: &TrackedValue,
    ) -> Result<TrackedValue, EvalError> {
        let name = call.function.name;
        let mut arguments = Vec::new();
        for operand in &call.arguments {
            let item = self.operand(operand, dot)?;
            if name == if is_truthy(&item.value) { "or" } else { "and" } {
                return Ok(item);
            }
            arguments.push(item);
        }
        arguments.extend(piped);
        let item = match name {
            "and" | "or" => arguments.pop().unwrap_or_default(),
            "index" => self.index(arguments)?,
            _ if call.function.is_lookup() => self.read(name, arguments)?,
            _ => Self::compute(call, arguments)?,
        };
        self.consume_budget(item.size())?;
        Ok(item)
    }

    fn index(&mut self, arguments: Vec<TrackedValue>) -> Result<TrackedValue, EvalError> {
        let mut arguments = arguments.into_iter();
        let mut item = arguments.next().unwrap_or_default();
        for key in arguments {
            Self::check_present(&key)?;
            let segment = key.text()?;
            let element = match &item.value {
                Value::Array(items) => segment.parse().ok().and_then(|i: usize| items.get(i)),
                other => other.get(&segment),
            };
            item = item.child(element, if key.is_secret { "*" } else { &segment });
            self.consume_budget(item.size())?;
        }
        Ok(item)
    }

    fn compute(call: &Call, arguments: Vec<TrackedValue>) -> Result<TrackedValue, EvalError> {
        let values: Vec<&Value> = arguments.iter().map(|item| &item.value).collect();
        if call.function.inspects_only() {
            return Ok(TrackedValue::plain(call.function.apply(&values)?));
        }
        arguments.iter().try_for_each(Self::check_present)?;
        let mut result = TrackedValue::plain(call.function.apply(&values)?);
        // Each part of a concatenated string may appear on its own, so redact the parts too.
        let concatenates = call.function.name.starts_with("print");
        for item in arguments.into_iter().filter(|item| item.is_secret) {
            result.is_secret = true;
            result.derived_from.extend(item.text().ok().filter(|_| concatenates));
            result.derived_from.extend(item.derived_from);
        }
        Ok(result)
    }

    /// Calls a function that reads an external value.
    fn read(&mut self, name: &str, mut arguments: Vec<TrackedValue>) -> Result<TrackedValue, EvalError> {
        let default = if name.ends_with("OrDefault") { arguments.pop() } else { None };
        arguments.iter().try_for_each(Self::check_present)?;
        let mut texts = arguments.iter().map(TrackedValue::text).collect::<Result<Vec<_>, _>>()?.into_iter();
        let target = texts.next().unwrap_or_default();
        let values = self.fetched;
        let require = |lookup: Lookup| values.get(&lookup).ok_or(EvalError::NeedsLookup(lookup));
        Ok(match name {
            "env" | "envOrDefault" => match self.env.get(&target) {
                Some(value) => TrackedValue::sensitive(value.as_str()),
                None => default.unwrap_or_else(|| TrackedValue::absent(MissingValue::Variable(target))),
            },
            "file" => TrackedValue::sensitive(require(Lookup::File(target))?.clone()),
            "secret" => {
                let path = target.clone();
                let lookup =
                    if texts.len() == 0 { Lookup::Secret(path) } else { Lookup::SecretWrite(path, pairs(texts)?) };
                TrackedValue { secret_path: Some(target), ..TrackedValue::sensitive(go_secret(require(lookup)?)) }
            }
            _ => {
                let value = if target.is_empty() { None } else { require(Lookup::Key(target.clone()))?.as_str() };
                match (value, default) {
                    _ if name == "keyExists" => TrackedValue::plain(value.is_some()),
                    (None | Some(""), Some(default)) => default,
                    (Some(value), _) => TrackedValue::plain(value),
                    (None, None) => TrackedValue::absent(MissingValue::Key(target)),
                }
            }
        })
    }

    /// Checks that a value exists. Go would print nothing or `<no value>`, and Terraform would apply that.
    fn check_present(item: &TrackedValue) -> Result<(), EvalError> {
        match &item.missing {
            Some(MissingValue::Variable(name)) => Err(EvalError::Missing(format!(
                "the agent's environment has no variable {name}: set it, or use `envOrDefault` if it is optional"
            ))),
            Some(MissingValue::Key(path)) => Err(EvalError::Missing(format!(
                "there is no key {path:?} in Consul: set it, or use `keyOrDefault` if it is optional"
            ))),
            Some(MissingValue::Field) => Err(format!("{} has no `{}`", item.describe_origin(), item.field_path).into()),
            Some(MissingValue::Dot) => {
                Err(format!("`{:.<1}` is outside of {{{{ with secret }}}}", item.field_path).into())
            }
            None => Ok(()),
        }
    }
}

/// Parses the `key=value` arguments that follow the path in a `secret` call.
fn pairs(arguments: impl Iterator<Item = String>) -> Result<Box<WriteData>, String> {
    let pair = |text: String| text.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    let pairs = arguments.filter(|text| !text.is_empty()).map(pair).collect::<Option<_>>();
    pairs
        .map(WriteData)
        .map(Box::new)
        .ok_or_else(|| "after its path, `secret` takes arguments such as \"ttl=1h\"".to_owned())
}

/// Converts a Vault response to the field names of Vault's Go client.
fn go_secret(response: &Value) -> Value {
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
