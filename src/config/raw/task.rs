//! The `task` block with its conditions and inputs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::RawBuffer;
use crate::diagnostic::Diagnostics;
use crate::read::{Key, Labeled, Read, Repeated, Spanned, raw};
use crate::tree::{Kind, Value};

/// The types of `condition`. If an API object sets several, the first in this order is used, as in CTS.
pub(crate) const CONDITIONS: [Key; 5] = [
    Key { name: "services", nested: RawServices::KEYS },
    Key { name: "consul-kv", nested: RawConsulKv::KEYS },
    Key { name: "catalog-services", nested: RawCatalogServices::KEYS },
    Key { name: "schedule", nested: RawSchedule::KEYS },
    Key { name: "members", nested: RawMembers::KEYS },
];

/// The types of `module_input`.
pub(crate) const INPUTS: [Key; 4] = [
    Key { name: "services", nested: RawServices::KEYS },
    Key { name: "consul-kv", nested: RawConsulKv::KEYS },
    Key { name: "members", nested: &[] },
    Key { name: "outputs", nested: RawOutputs::KEYS },
];

/// A variable's value, as Terraform source. Unlike in other strings, `true` stays `true`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Literal(pub(crate) String);

impl Read for Literal {
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        match value.kind {
            Kind::Bool(flag) => Some(Self(flag.to_string())),
            _ => String::read(value, path, problems).map(Self),
        }
    }
}

raw! {
    /// `task`
    RawTask {
        name: String = "name",
        description: String = "description",
        enabled: bool = "enabled",
        module: String = "module",
        command: Value = "command",
        template: Repeated<RawTemplate> = "template",
        version: String = "version",
        providers: Vec<Spanned<String>> = "providers",
        condition: Repeated<Labeled> = "condition",
        module_input: Repeated<Labeled> = "module_input",
        variable_files: Vec<Spanned<String>> = "variable_files",
        variables: BTreeMap<String, Spanned<Literal>> = "variables",
        parallelism: u16 = "parallelism",
        targets: Vec<Spanned<String>> = "targets",
        only_in: Vec<Spanned<String>> = "only_in",
        remove_within: Duration = "remove_within",
        never_in: Vec<Spanned<String>> = "never_in",
        after: Vec<Spanned<String>> = "after",
        order_only: bool = "order_only",
        outputs: bool = "outputs",
        buffer_period: RawBuffer = "buffer_period",
        working_dir: String = "working_dir",
        grace: Duration = "grace",
        timeout: Duration = "timeout",
        policy: RawPolicy = "policy",
        approval: String = "approval",
        drift: RawDrift = "drift",
        sensitive_variables: Vec<Spanned<String>> = "sensitive_variables",
        run_env: RawRunEnv = "run_env",
        run_as: String = "run_as",
        no_new_privs: bool = "no_new_privs",
        limits: RawLimits = "limits",
        run_on: RawRunOn = "run_on",
        min_instances: u32 = "min_instances",
        max_change_percent: u8 = "max_change_percent",
        guard_mode: String = "guard_mode",
        warn_behind: Duration = "warn_behind",
        skip_unchanged: bool = "skip_unchanged",
        ignore_data_sources: bool = "ignore_data_sources",
        changes: bool = "changes",
        per_service: bool = "per_service",
        refresh: bool = "refresh",
        services: Vec<Spanned<String>> = "services",
        source: String = "source",
        source_input: Repeated<Labeled> = "source_input",
        terraform_version: String = "terraform_version",
        terraform_cloud_workspace: Value = "terraform_cloud_workspace",
    }
    /// `template`
    RawTemplate {
        source: String = "source",
        contents: String = "contents",
        destination: String = "destination",
        perms: Value = "perms",
        command: Value = "command",
    }
    /// `target "<name>"`
    RawTarget { max_parallel: u16 = "max_parallel", min_interval: Duration = "min_interval", check: String = "check" }
    /// `window "<name>"`
    RawWindow { cron: String = "cron", duration: Duration = "duration", timezone: String = "timezone" }
    /// `module_input "outputs"`
    RawOutputs { tasks: Vec<Spanned<String>> = "tasks" }
    /// `run_env`
    RawRunEnv {
        inherit: String = "inherit",
        names: Vec<Spanned<String>> = "names",
        set: BTreeMap<String, Spanned<String>> = "set",
    }
    /// `limits`
    RawLimits { memory: Value = "memory", cpu: Value = "cpu", pids: u32 = "pids" }
    /// `run_on`
    RawRunOn {
        labels: BTreeMap<String, Spanned<String>> = "labels",
        ids: Vec<Spanned<String>> = "ids",
        spread: bool = "spread",
    }
    /// `drift`
    RawDrift { every: Duration = "every", action: String = "action" }
    /// `policy`
    RawPolicy {
        retries: u32 = "retries",
        base: Duration = "base",
        cap: Duration = "cap",
        park_after: u32 = "park_after",
        park_base: Duration = "park_base",
        park_cap: Duration = "park_cap",
        retry_later: bool = "retry_later",
        retry_later_base: Duration = "retry_later_base",
        retry_later_cap: Duration = "retry_later_cap",
        command: Vec<Spanned<String>> = "command",
        lost_apply: String = "lost_apply",
        revoke_secrets: bool = "revoke_secrets",
    }
    /// `condition "schedule"`
    RawSchedule { cron: String = "cron", timezone: String = "timezone" }
    /// `condition "members"`
    RawMembers { use_as_module_input: bool = "use_as_module_input" }
    /// `services` as a condition or module input. A module input does not accept the last two keys.
    RawServices {
        inventory: String = "inventory",
        names: Vec<Spanned<String>> = "names",
        regexp: String = "regexp",
        datacenter: String = "datacenter",
        namespace: String = "namespace",
        filter: String = "filter",
        weights: bool = "weights",
        cts_user_defined_meta: BTreeMap<String, Spanned<String>> = "cts_user_defined_meta",
        use_as_module_input: bool = "use_as_module_input",
        source_includes_var: bool = "source_includes_var",
    }
    /// `catalog-services`
    RawCatalogServices {
        regexp: String = "regexp",
        datacenter: String = "datacenter",
        namespace: String = "namespace",
        node_meta: BTreeMap<String, Spanned<String>> = "node_meta",
        use_as_module_input: bool = "use_as_module_input",
        source_includes_var: bool = "source_includes_var",
    }
    /// `consul-kv`
    RawConsulKv {
        path: String = "path",
        recurse: bool = "recurse",
        datacenter: String = "datacenter",
        namespace: String = "namespace",
        use_as_module_input: bool = "use_as_module_input",
        source_includes_var: bool = "source_includes_var",
    }
}
