//! Converts task definitions to API task objects, with all defaults.

use quorate_core::definition::address::redact_credentials;
use quorate_core::definition::consul_query::KvQuery;
use quorate_core::definition::spec::{
    Approval, Buffer, Condition, Drift, Guards, ModuleInput, Park, Retry, RetryLater, ReviewSettings, RunOptions,
    Services, TaskSpec, TerraformWork, Work,
};
use quorate_core::definition::{FileTemplate, duration};
use quorate_terraform::sensitive::hide_variables;
use serde_json::{Map, Value, json};

use crate::object_context::ObjectContext;
use crate::resolve::default_grace_and_timeout;

/// Returns a task's API object, without the keys that restrict its runs (such as `run_as`). Keys that CTS does not have
/// appear only if set.
///
/// `buffer_period` is included if it is known to be the task's own, and is disabled for a schedule, as in CTS.
///
/// Sensitive variables and module credentials are redacted, so the object cannot be used as a definition.
pub fn to_object(spec: &TaskSpec, context: &ObjectContext) -> Value {
    let mut object = to_unredacted_object(spec, context);
    if let Some(module) = spec.module() {
        object["module"] = redact_credentials(module).into();
    }
    hide_variables(&mut object, |name| spec.run.sensitive.contains(name));
    object
}

/// Returns a task's API object without redaction, for the client that creates the task.
///
/// The patterns have no `..`, so that a new field does not compile until it is shown or ignored here.
pub(crate) fn to_unredacted_object(spec: &TaskSpec, context: &ObjectContext) -> Value {
    let TaskSpec {
        name,
        description,
        enabled,
        condition: trigger,
        inputs,
        work,
        buffer,
        retry,
        park,
        guards: Guards { min_instances, max_change_percent },
        grace,
        timeout,
        run,
        working_dir: _,
    } = spec;
    let RunOptions {
        sensitive,
        revokes_secrets,
        review: ReviewSettings { approval, policy: _ },
        drift,
        holds_lost_apply,
        rollout,
        run_on,
        retry_later,
        warn_behind,
        applies_unchanged,
        ignores_data_sources,
        lists_changes,
        skips_refresh,
        keeps_instances,
        per_service,
        templates,
        has_written_buffer,
        inherited: _,
        env: _,
        run_as: _,
        no_new_privs: _,
        limits: _,
    } = run;
    let (default_grace, default_timeout) = default_grace_and_timeout(work);
    let drift = drift.map(|Drift { every, corrects }| {
        json!({"every": duration::show(every), "action": if corrects { "correct" } else { "report" }})
    });
    let mut policy = retry_policy(*retry, *park, *retry_later);
    policy.extend(without_nulls(json!({
        "lost_apply": holds_lost_apply.then_some("hold"),
        "revoke_secrets": revokes_secrets.then_some(true),
    })));
    let has_own_buffer = *has_written_buffer || *buffer != context.buffer;
    let buffer_period = (has_own_buffer || matches!(trigger, Condition::Schedule { .. })).then(|| {
        let (min, max) = buffer.map_or_default(|Buffer { min, max }| (min, max));
        json!({"enabled": buffer.is_some(), "min": duration::show(min), "max": duration::show(max)})
    });
    let conditions: Option<Value> = match trigger {
        Condition::Multiple(blocks) => Some(blocks.iter().map(condition).collect()),
        _ => None,
    };
    let parts = [
        json!({"name": name, "description": description, "enabled": enabled}),
        match work {
            Work::Command { argv } => json!({
                "command": spec.has_own_command().then_some(argv),
                "template": spec.has_templates().then(|| templates.iter().map(|it| template(it, argv)).collect::<Value>()),
            }),
            Work::Terraform(TerraformWork { module, version, providers, variables }) => json!({
                "module": module, "version": version, "providers": providers, "variables": variables,
                "sensitive_variables": (!sensitive.is_empty()).then_some(sensitive),
            }),
        },
        json!({
            "approval": (*approval != Approval::Never).then_some(approval),
            "run_on": (!run_on.is_default()).then_some(run_on),
            "grace": (*grace != default_grace).then(|| duration::show(*grace)),
            "timeout": (*timeout != Some(default_timeout)).then(|| duration::show(timeout.unwrap_or_default())),
            "min_instances": min_instances,
            "max_change_percent": max_change_percent,
            "guard_mode": keeps_instances.then_some("keep"),
            "warn_behind": warn_behind.map(duration::show),
            "skip_unchanged": applies_unchanged.then_some(false),
            "ignore_data_sources": ignores_data_sources.then_some(true),
            "per_service": per_service.then_some(true),
            "changes": lists_changes.then_some(true),
            "refresh": skips_refresh.then_some(false),
            "drift": drift,
            "policy": (!policy.is_empty()).then_some(policy),
        }),
        json!(rollout),
        json!({
            "condition": condition(trigger),
            "conditions": conditions,
            "module_input": inputs.iter().map(input).collect::<Map<_, _>>(),
            "buffer_period": buffer_period,
        }),
    ];
    parts.into_iter().flat_map(without_nulls).collect()
}

/// Returns a `template` block. `argv` is the task's command.
fn template(
    FileTemplate { contents, destination, perms, has_command }: &FileTemplate,
    argv: &[String],
) -> Map<String, Value> {
    without_nulls(json!({
        "destination": destination,
        "perms": perms.map(|mode| format!("{mode:04o}")),
        "command": has_command.then_some(argv),
        "contents": contents,
    }))
}

/// Returns the retry settings in `policy` that differ from the defaults.
fn retry_policy(retry: Retry, park: Option<Park>, retry_later: RetryLater) -> Map<String, Value> {
    let retry = Some(retry).filter(|retry| *retry != Retry::default());
    let backoff = Some(RetryLater { enabled: None, ..retry_later }).filter(|backoff| !backoff.is_default());
    without_nulls(json!({
        "retries": retry.map(|it| it.retries),
        "base": retry.map(|it| duration::show(it.base)),
        "cap": retry.map(|it| duration::show(it.cap)),
        "park_after": park.map(|it| it.after),
        "park_base": park.map(|it| duration::show(it.base)),
        "park_cap": park.map(|it| duration::show(it.cap)),
        "retry_later": retry_later.enabled,
        "retry_later_base": backoff.map(|it| duration::show(it.base)),
        "retry_later_cap": backoff.map(|it| duration::show(it.cap)),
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
    let mut body = match services {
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
    };
    if services.has_weights() {
        body["weights"] = true.into();
    }
    body
}

fn kv(kv: &KvQuery) -> Value {
    json!({"path": kv.path, "recurse": kv.recurse, "datacenter": kv.datacenter, "namespace": kv.namespace})
}
