//! Renders a template from the values fetched so far, or reports which value it needs next.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::functions::{self, is_true};
use super::parse::{Arm, Call, Command, Node, Operand, Pipeline, Term};
use super::{Lookup, TEXT_MAX, WriteData};

/// The work budget per template, in bytes processed. Each step costs [`STEP`] bytes, so every loop terminates.
const WORK_MAX: usize = 32 << 20;
const STEP: usize = 256;

/// A rendered template.
#[derive(Default)]
pub(super) struct Output {
    pub(super) text: String,
    /// The parts of the output that must be redacted, and the secrets that they were derived from.
    pub(super) secrets: Vec<String>,
    /// Missing keys that were rendered as empty strings.
    pub(super) missing: Vec<String>,
}

/// Why evaluation stopped without a result.
pub(super) enum Stop {
    /// This value must be fetched first.
    Needs(Lookup),
    /// Evaluation failed. The message never contains a value.
    Failed(String),
}

impl From<String> for Stop {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

/// Evaluates a template. A missing variable or key is an error if `is_strict` is set, and otherwise empty, as in CTS.
pub(super) fn evaluate(
    nodes: &[Node],
    env: &BTreeMap<String, String>,
    fetched: &BTreeMap<Lookup, Value>,
    is_strict: bool,
) -> Result<Output, Stop> {
    let dot = Item { missing: Some(MissingValue::Dot), ..Item::default() };
    let variables = vec![("$", dot.clone())];
    let mut evaluator = Evaluator { env, fetched, is_strict, variables, work: 0, output: Output::default() };
    evaluator.nodes(nodes, &dot)?;
    Ok(evaluator.output)
}

/// A value and its provenance.
#[derive(Clone, Default)]
struct Item {
    value: Value,
    is_secret: bool,
    /// The secrets that the value was derived from.
    derived_from: Vec<String>,
    /// The Vault path of the value's secret, and the field path within it, for error messages.
    secret: Option<String>,
    fields: String,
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

impl Item {
    fn plain(value: impl Into<Value>) -> Self {
        Self { value: value.into(), ..Self::default() }
    }

    fn sensitive(value: impl Into<Value>) -> Self {
        Self { is_secret: true, ..Self::plain(value) }
    }

    fn absent(gap: MissingValue) -> Self {
        Self { missing: Some(gap), ..Self::plain("") }
    }

    /// Returns a nested value. `segment` identifies it in error messages.
    fn inner(&self, value: Option<&Value>, step: &str) -> Self {
        let value = value.cloned().unwrap_or_default();
        let gap = if let Some(MissingValue::Dot) = self.missing {
            Some(MissingValue::Dot)
        } else {
            value.is_null().then_some(MissingValue::Field)
        };
        let fields = format!("{}.{step}", self.fields);
        Self {
            value,
            is_secret: self.is_secret,
            derived_from: Vec::new(),
            secret: self.secret.clone(),
            fields,
            missing: gap,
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
        size(&self.value) + self.fields.len() + self.derived_from.iter().map(|text| text.len() + STEP).sum::<usize>()
    }

    fn owner(&self) -> String {
        self.secret.as_ref().map_or_else(|| "the value".to_owned(), |path| format!("secret {path:?}"))
    }

    fn text(&self) -> Result<String, String> {
        functions::text(&self.value).ok_or_else(|| {
            let fields = if self.fields.is_empty() { String::new() } else { format!(": `{}`", self.fields) };
            let is_versioned = self.secret.is_some() && self.value.get("data").is_some();
            let hint = if is_versioned { "; a KV version 2 secret has its values in `.Data.data`" } else { "" };
            format!("{}{fields} is not a string{hint}", self.owner())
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
    is_strict: bool,
    /// The variables in scope, innermost last.
    variables: Vec<(&'a str, Item)>,
    work: usize,
    output: Output,
}

impl<'a> Evaluator<'a> {
    fn nodes(&mut self, nodes: &'a [Node], dot: &Item) -> Result<Flow, Stop> {
        for node in nodes {
            let known = self.variables.len();
            let flow = match node {
                Node::Text(text) => {
                    self.write(text)?;
                    continue;
                }
                Node::Action(pipeline) => {
                    self.action(pipeline, dot)?;
                    continue;
                }
                Node::Choice(arms, otherwise) => self.choice(arms, otherwise, dot)?,
                Node::Range(over, body, otherwise) => self.range(over, body, otherwise, dot)?,
                Node::Break => Flow::Break,
                Node::Continue => Flow::Continue,
            };
            self.variables.truncate(known);
            if flow != Flow::End {
                return Ok(flow);
            }
        }
        Ok(Flow::End)
    }

    fn action(&mut self, pipeline: &'a Pipeline, dot: &Item) -> Result<(), Stop> {
        let item = self.pipeline(pipeline, dot)?;
        if !pipeline.variables.is_empty() {
            self.assign(pipeline, &[&item]);
            return Ok(());
        }
        self.check_present(&item)?;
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
        self.spend(0)
    }

    fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.work += STEP + bytes + self.variables.len();
        if self.work > WORK_MAX { Err("the template takes too many steps".to_owned()) } else { Ok(()) }
    }

    fn choice(&mut self, arms: &'a [Arm], otherwise: &'a [Node], dot: &Item) -> Result<Flow, Stop> {
        for arm in arms {
            let item = self.pipeline(&arm.condition, dot)?;
            self.assign(&arm.condition, &[&item]);
            if is_true(&item.value) {
                return self.nodes(&arm.nodes, if arm.sets_dot { &item } else { dot });
            }
        }
        self.nodes(otherwise, dot)
    }

    fn range(&mut self, over: &'a Pipeline, body: &'a [Node], otherwise: &'a [Node], dot: &Item) -> Result<Flow, Stop> {
        let whole = self.pipeline(over, dot)?;
        let entries: Box<dyn Iterator<Item = (Value, Value)>> = match whole.value.clone() {
            Value::Null => Box::new(std::iter::empty()),
            Value::Array(items) => Box::new((0_u64..).map(Value::from).zip(items)),
            Value::Object(entries) => {
                Box::new(BTreeMap::from_iter(entries).into_iter().map(|(key, value)| (key.into(), value)))
            }
            Value::Number(count) => Box::new((0..count.as_u64().unwrap_or(0)).map(|i| (i.into(), i.into()))),
            Value::Bool(_) | Value::String(_) => return Err("`range` needs a list or a map".to_owned().into()),
        };
        if !is_true(&whole.value) {
            return self.nodes(otherwise, dot);
        }
        let known = self.variables.len();
        for (key, value) in entries {
            let item = whole.inner(Some(&value), "*");
            self.spend(item.size())?;
            self.assign(over, &[&Item::plain(key), &item]);
            let flow = self.nodes(body, &item)?;
            self.variables.truncate(known);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::End)
    }

    /// Assigns the items to the pipeline's variables, pairing them from the end.
    fn assign(&mut self, pipeline: &'a Pipeline, items: &[&Item]) {
        for (name, item) in pipeline.variables.iter().rev().zip(items.iter().rev()) {
            match self.variables.iter_mut().rfind(|(known, _)| known == name).filter(|_| !pipeline.declares) {
                Some((_, known)) => known.clone_from(item),
                None => self.variables.push((name, (*item).clone())),
            }
        }
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Item) -> Result<Item, Stop> {
        let mut item = match &pipeline.first {
            Command::Call(call) => self.call(call, None, dot)?,
            Command::Operand(operand) => self.operand(operand, dot)?,
        };
        for call in &pipeline.then {
            item = self.call(call, Some(item), dot)?;
        }
        Ok(item)
    }

    fn operand(&mut self, operand: &Operand, dot: &Item) -> Result<Item, Stop> {
        let mut item = match &operand.term {
            Term::Dot => dot.clone(),
            Term::Literal(value) => Item::plain(value.clone()),
            Term::Group(pipeline) => self.pipeline(pipeline, dot)?,
            Term::Variable(name) => {
                let found = self.variables.iter().rfind(|(known, _)| known == name);
                found.ok_or_else(|| format!("the variable {name} is not defined"))?.1.clone()
            }
        };
        self.spend(item.size())?;
        for name in &operand.fields {
            item = item.inner(item.value.get(name), name);
            self.spend(item.size())?;
        }
        Ok(item)
    }

    fn call(&mut self, call: &Call, piped: Option<Item>, dot: &Item) -> Result<Item, Stop> {
        let name = call.function.name;
        let mut arguments = Vec::new();
        for operand in &call.arguments {
            let item = self.operand(operand, dot)?;
            if name == if is_true(&item.value) { "or" } else { "and" } {
                return Ok(item);
            }
            arguments.push(item);
        }
        arguments.extend(piped);
        let item = match name {
            "and" | "or" => arguments.pop().unwrap_or_default(),
            "index" => self.index(arguments)?,
            _ if call.function.reads() => self.read(name, arguments)?,
            _ => self.compute(call, arguments)?,
        };
        self.spend(item.size())?;
        Ok(item)
    }

    fn index(&mut self, arguments: Vec<Item>) -> Result<Item, String> {
        let mut arguments = arguments.into_iter();
        let mut item = arguments.next().unwrap_or_default();
        for key in arguments {
            self.check_present(&key)?;
            let step = key.text()?;
            let found = match &item.value {
                Value::Array(items) => step.parse().ok().and_then(|i: usize| items.get(i)),
                other => other.get(&step),
            };
            item = item.inner(found, if key.is_secret { "*" } else { &step });
            self.spend(item.size())?;
        }
        Ok(item)
    }

    fn compute(&mut self, call: &Call, arguments: Vec<Item>) -> Result<Item, String> {
        let values: Vec<&Value> = arguments.iter().map(|item| &item.value).collect();
        if call.function.only_tests() {
            return call.function.apply(&values).map(Item::plain);
        }
        arguments.iter().try_for_each(|item| self.check_present(item))?;
        let mut result = Item::plain(call.function.apply(&values)?);
        // Each part of a concatenated string may appear on its own, so redact the parts too.
        let joins = call.function.name.starts_with("print");
        for item in arguments.into_iter().filter(|item| item.is_secret) {
            result.is_secret = true;
            result.derived_from.extend(item.text().ok().filter(|_| joins));
            result.derived_from.extend(item.derived_from);
        }
        Ok(result)
    }

    /// Calls a function that reads an external value.
    fn read(&mut self, name: &str, mut arguments: Vec<Item>) -> Result<Item, Stop> {
        let default = if name.ends_with("OrDefault") { arguments.pop() } else { None };
        arguments.iter().try_for_each(|item| self.check_present(item))?;
        let mut texts = arguments.iter().map(Item::text).collect::<Result<Vec<_>, _>>()?.into_iter();
        let subject = texts.next().unwrap_or_default();
        let all = self.fetched;
        let fetched = |lookup: Lookup| all.get(&lookup).ok_or(Stop::Needs(lookup));
        Ok(match name {
            "env" | "envOrDefault" => match self.env.get(&subject) {
                Some(value) => Item::sensitive(value.as_str()),
                None => default.unwrap_or_else(|| Item::absent(MissingValue::Variable(subject))),
            },
            "file" => Item::sensitive(fetched(Lookup::File(subject))?.clone()),
            "secret" => {
                let path = subject.clone();
                let lookup =
                    if texts.len() == 0 { Lookup::Secret(path) } else { Lookup::SecretWrite(path, pairs(texts)?) };
                Item { secret: Some(subject), ..Item::sensitive(go_secret(fetched(lookup)?)) }
            }
            _ => {
                let value = if subject.is_empty() { None } else { fetched(Lookup::Key(subject.clone()))?.as_str() };
                match (value, default) {
                    _ if name == "keyExists" => Item::plain(value.is_some()),
                    (None | Some(""), Some(default)) => default,
                    (Some(value), _) => Item::plain(value),
                    (None, None) => Item::absent(MissingValue::Key(subject)),
                }
            }
        })
    }

    /// Checks that a value exists. A missing field is always an error, because Go would print `<no value>`, and
    /// Terraform would apply that.
    fn check_present(&mut self, item: &Item) -> Result<(), String> {
        match &item.missing {
            Some(MissingValue::Variable(name)) if self.is_strict => {
                Err(format!("the agent's environment has no variable {name}"))
            }
            Some(MissingValue::Key(path)) if self.is_strict => Err(format!("there is no key {path:?} in Consul")),
            Some(MissingValue::Key(path)) => {
                self.output.missing.push(path.clone());
                Ok(())
            }
            Some(MissingValue::Field) => Err(format!("{} has no `{}`", item.owner(), item.fields)),
            Some(MissingValue::Dot) => Err(format!("`{:.<1}` is outside of {{{{ with secret }}}}", item.fields)),
            Some(MissingValue::Variable(_)) | None => Ok(()),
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
