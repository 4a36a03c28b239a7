//! Converts task definitions to API task objects, with all defaults.

use quorate_core::definition::address::redact_credentials;
use quorate_core::definition::consul_query::KvQuery;
use quorate_core::definition::duration;
use quorate_core::definition::spec::{
    Approval, Condition, ModuleInput, REDACTED, Retry, RetryLater, Services, TaskSpec, Work,
};
use quorate_terraform::template::is_template_variable;
use serde_json::{Map, Value, json};

use crate::object_context::ObjectContext;
use crate::resolve::default_grace_and_timeout;

/// Returns a task's API object, without the keys that restrict its runs (such as `run_as`). Keys that CTS does not have
/// appear only if set.
///
/// `buffer_period` is included if it differs from the global one, and is disabled for a schedule, as in CTS.
///
/// Sensitive variables and module credentials are redacted, so the object cannot be used as a definition.
pub fn to_object(spec: &TaskSpec, context: &ObjectContext) -> Value {
    let mut object = to_unredacted_object(spec, context);
    if let Some(module) = spec.module() {
        object["module"] = redact_credentials(module).into();
    }
    for name in &spec.run.sensitive {
        if let Some(value) =
            object["variables"].get_mut(name).filter(|value| !value.as_str().is_some_and(is_template_variable))
        {
            *value = REDACTED.into();
        }
    }
    object
}

/// Returns a task's API object without redaction, for the client that creates the task.
pub(crate) fn to_unredacted_object(spec: &TaskSpec, context: &ObjectContext) -> Value {
    let mut task = Map::new();
    let mut put = |key: &str, value: Value| drop(task.insert(key.to_owned(), value));
    put("name", json!(spec.name));
    put("description", json!(spec.description));
    put("enabled", json!(spec.enabled));
    match &spec.work {
        Work::Command { argv } => put("command", json!(argv)),
        Work::Terraform(work) => {
            put("module", json!(work.module));
            put("version", json!(work.version));
            put("providers", json!(work.providers));
            put("variables", json!(work.variables));
            if !spec.run.sensitive.is_empty() {
                put("sensitive_variables", json!(spec.run.sensitive));
            }
        }
    }
    if spec.run.review.approval != Approval::Never {
        put("approval", json!(spec.run.review.approval));
    }
    if !spec.run.run_on.is_default() {
        put("run_on", json!(spec.run.run_on));
    }
    for (key, value) in run_keys(spec) {
        put(&key, value);
    }
    for (key, value) in json!(spec.run.rollout).as_object().into_iter().flatten() {
        put(key, value.clone());
    }
    put("condition", condition(&spec.condition));
    if let Condition::Multiple(blocks) = &spec.condition {
        put("conditions", blocks.iter().map(condition).collect());
    }
    put("module_input", spec.inputs.iter().map(input).collect::<Map<_, _>>().into());
    let is_scheduled = matches!(spec.condition, Condition::Schedule { .. });
    if is_scheduled || spec.buffer != context.buffer {
        let (min, max) = spec.buffer.map(|buffer| (buffer.min, buffer.max)).unwrap_or_default();
        let enabled = spec.buffer.is_some();
        put("buffer_period", json!({"enabled": enabled, "min": duration::show(min), "max": duration::show(max)}));
    }
    Value::Object(task)
}

/// Returns the timeouts, guards, `drift` and `policy` that differ from the defaults.
fn run_keys(spec: &TaskSpec) -> Map<String, Value> {
    let (grace, timeout) = default_grace_and_timeout(&spec.work);
    let drift = spec.run.drift.map(|drift| {
        json!({"every": duration::show(drift.every), "action": if drift.corrects { "correct" } else { "report" }})
    });
    without_nulls(json!({
        "grace": (spec.grace != grace).then(|| duration::show(spec.grace)),
        "timeout": (spec.timeout != Some(timeout)).then(|| duration::show(spec.timeout.unwrap_or_default())),
        "min_instances": spec.guards.min_instances,
        "max_change_percent": spec.guards.max_change_percent,
        "warn_behind": spec.run.warn_behind.map(duration::show),
        "skip_unchanged": spec.run.applies_unchanged.then_some(false),
        "ignore_data_sources": spec.run.ignores_data_sources.then_some(true),
        "drift": drift,
        "policy": Some(policy(spec)).filter(|policy| !policy.is_empty()),
    }))
}

fn policy(spec: &TaskSpec) -> Map<String, Value> {
    let retry = Some(spec.retry).filter(|retry| *retry != Retry::default());
    let retry_later =
        Some(spec.run.retry_later).filter(|retry_later| !RetryLater { enabled: None, ..*retry_later }.is_default());
    without_nulls(json!({
        "retries": retry.map(|it| it.retries),
        "base": retry.map(|it| duration::show(it.base)),
        "cap": retry.map(|it| duration::show(it.cap)),
        "park_after": spec.park.map(|it| it.after),
        "park_base": spec.park.map(|it| duration::show(it.base)),
        "park_cap": spec.park.map(|it| duration::show(it.cap)),
        "retry_later": spec.run.retry_later.enabled,
        "retry_later_base": retry_later.map(|it| duration::show(it.base)),
        "retry_later_cap": retry_later.map(|it| duration::show(it.cap)),
        "lost_apply": spec.run.holds_lost_apply.then_some("hold"),
        "revoke_secrets": spec.run.revokes_secrets.then_some(true),
    }))
}

fn without_nulls(object: Value) -> Map<String, Value> {
    let Value::Object(mut fields) = object else { return Map::new() };
    fields.retain(|_, value| !value.is_null());
    fields
}

fn condition(condition: &Condition) -> Value {
    let with_input_flag = |mut body: Value, as_input: bool| {
        body["use_as_module_input"] = json!(as_input);
        body
    };
    match condition {
        Condition::Schedule { cron, timezone: None } => json!({"schedule": {"cron": cron}}),
        Condition::Schedule { cron, timezone } => json!({"schedule": {"cron": cron, "timezone": timezone}}),
        Condition::Members { use_as_module_input } => {
            json!({"members": with_input_flag(json!({}), *use_as_module_input)})
        }
        Condition::Services { services: it, use_as_module_input } => {
            json!({"services": with_input_flag(services(it), *use_as_module_input)})
        }
        Condition::CatalogServices { catalog, use_as_module_input } => {
            let body = json!({
                "regexp": catalog.regexp, "datacenter": catalog.datacenter, "namespace": catalog.namespace,
                "node_meta": catalog.node_meta,
            });
            json!({"catalog_services": with_input_flag(body, *use_as_module_input)})
        }
        Condition::ConsulKv { kv: it, use_as_module_input } => {
            json!({"consul_kv": with_input_flag(kv(it), *use_as_module_input)})
        }
        Condition::None => json!({}),
        // CTS's clients expect exactly one condition here.
        Condition::Multiple(blocks) => self::condition(blocks.first().unwrap_or(&Condition::None)),
    }
}

fn input(input: &ModuleInput) -> (String, Value) {
    match input {
        ModuleInput::Outputs(tasks) => ("outputs".to_owned(), json!({"tasks": tasks})),
        ModuleInput::Members => ("members".to_owned(), json!({})),
        ModuleInput::Services(it) => ("services".to_owned(), services(it)),
        ModuleInput::ConsulKv(it) => ("consul_kv".to_owned(), kv(it)),
    }
}

/// Converts a services query to JSON. If the services have different options (from deprecated `service` blocks), only
/// their names are included.
fn services(services: &Services) -> Value {
    match services {
        Services::Names(named_services) => {
            let names: Vec<&str> = named_services.iter().map(|it| it.query.name.as_str()).collect();
            let options = |i: usize| {
                let it = named_services.get(i)?;
                Some((&it.query.datacenter, &it.query.namespace, &it.query.filter, &it.meta))
            };
            let shared_options =
                options(0).filter(|first| (1..named_services.len()).all(|i| options(i).as_ref() == Some(first)));
            match shared_options {
                Some((datacenter, namespace, filter, meta)) => json!({
                    "names": names, "datacenter": datacenter, "namespace": namespace, "filter": filter,
                    "cts_user_defined_meta": meta,
                }),
                None => json!({
                    "names": names, "datacenter": "", "namespace": "", "filter": "", "cts_user_defined_meta": {},
                }),
            }
        }
        Services::Regexp { query, meta } => json!({
            "regexp": query.regexp, "datacenter": query.datacenter, "namespace": query.namespace,
            "filter": query.filter, "cts_user_defined_meta": meta,
        }),
        Services::Inventory { query, meta } => {
            let mut body = json!(query.services);
            body["inventory"] = json!(query.inventory);
            if !query.filter.is_empty() {
                body["filter"] = json!(query.filter);
            }
            body["cts_user_defined_meta"] = json!(meta);
            body
        }
    }
}

fn kv(kv: &KvQuery) -> Value {
    json!({"path": kv.path, "recurse": kv.recurse, "datacenter": kv.datacenter, "namespace": kv.namespace})
}
