//! Answers a file template's queries for services and keys from the task's inputs.
//!
//! Data that no block selects is unknown, not empty, so a query for it is an error that shows the block to add.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Sort as _;
use quorate_cluster::text::abbreviate;
use quorate_core::definition::consul_query::KvQuery;
use quorate_core::definition::run_data::{InputData, input_blocks};
use quorate_core::definition::spec::{NamedService, Services};
use quorate_core::definition::{Data, Instance, Query, Selector, TaskSpec};
use regex::Regex;

use super::file_functions::CompileRegexp;
use super::value::Value;

/// The maximum length of a service name that templates see.
const NAME_MAX: usize = 128;
const NAME_RULE: &str = "a name must have 1 to 128 ASCII letters, digits, - and _";
/// The number of hidden services and instances that the warnings name.
const WARNINGS_MAX: usize = 10;
const PASSING: &str = "passing";
const STATUSES: [&str; 5] = [PASSING, "warning", "critical", "maintenance", "any"];

/// The response to each query of a task.
pub(super) type Responses = BTreeMap<Query, Arc<Data>>;

/// The services and keys that a task's templates see.
#[derive(Default)]
pub(super) struct TemplateInputs<'a> {
    /// Keyed by the lowercase name, which is empty for the blocks without a `datacenter`.
    datacenters: BTreeMap<String, Datacenter<'a>>,
    key_blocks: Vec<&'a KvQuery>,
    keys: BTreeMap<&'a str, &'a str>,
    /// Whether the task has a schedule, which excludes other conditions.
    is_scheduled: bool,
    /// A warning for each service and instance that is hidden.
    hidden: BTreeSet<String>,
}

/// What the blocks for one datacenter select.
#[derive(Default)]
struct Datacenter<'a> {
    /// Keyed by the lowercase name.
    services: BTreeMap<Cow<'a, str>, Service<'a>>,
    /// The `regexp` of each `services` block.
    patterns: Vec<Regex>,
    /// Whether a block finds services in Consul by a regexp, which omits those without a passing instance.
    has_consul_regexp: bool,
    has_catalog: bool,
}

#[derive(Default)]
struct Service<'a> {
    name: &'a str,
    is_named: bool,
    /// Whether a block also selects instances that do not pass.
    has_other_statuses: bool,
    catalog_tags: Vec<&'a str>,
    instances: Vec<&'a Instance>,
}

impl<'a> TemplateInputs<'a> {
    /// Indexes a task's inputs. Without `responses`, every query that a block selects has an empty result.
    pub(super) fn new(
        spec: &'a TaskSpec,
        responses: Option<&'a Responses>,
        compile: CompileRegexp,
    ) -> Result<Self, String> {
        let response = |query: Query| match responses.map(|responses| responses.get(&query)) {
            Some(None) => Err(format!("there is no data from {} for {query} yet", query.source())),
            found => Ok(found.flatten().map(Arc::as_ref)),
        };
        let mut inputs = Self { is_scheduled: spec.runs_only_on_schedule(), ..Self::default() };
        for block in input_blocks(spec).into_iter().filter(|block| block.rendered) {
            match block.data {
                InputData::Services(services) => {
                    inputs.add_selection(services, compile)?;
                    for query in services.queries() {
                        let datacenter = query.site().datacenter;
                        inputs.add_instances(&datacenter, response(query)?.map_or_default(Data::instances));
                    }
                }
                InputData::Catalog(query) => {
                    inputs.datacenter_mut(&query.datacenter).has_catalog = true;
                    let Some(Data::Catalog(names)) = response(query.clone().into())? else { continue };
                    for (name, tags) in names {
                        if let Some(service) = inputs.service_mut(&query.datacenter, name) {
                            service.catalog_tags.extend(tags.iter().map(String::as_str));
                        }
                    }
                }
                InputData::Kv(query) => {
                    inputs.key_blocks.push(query);
                    let Some(Data::Kv(pairs)) = response(query.clone().into())? else { continue };
                    for (path, value) in pairs {
                        inputs.keys.entry(path).or_insert(value);
                    }
                }
                InputData::Members | InputData::Outputs => {}
            }
        }
        for service in inputs.datacenters.values_mut().flat_map(|datacenter| datacenter.services.values_mut()) {
            let identity = |it: &&'a Instance| (&it.node, &it.id, &it.namespace, &it.node_datacenter);
            if !service.instances.is_sorted_by_key(identity) {
                service.instances.stable_sort_by_key(identity);
            }
            service.instances.dedup_by_key(|instance| identity(instance));
        }
        Ok(inputs)
    }

    fn add_selection(&mut self, services: &'a Services, compile: CompileRegexp) -> Result<(), String> {
        let compile = |regexp| compile(regexp).map_err(|error| error.to_string());
        match services {
            Services::Names(named) => {
                for NamedService { query, .. } in named {
                    self.add_name(&query.datacenter, &query.name, &query.filter);
                }
            }
            Services::Regexp { query, .. } => {
                let datacenter = self.datacenter_mut(&query.datacenter);
                datacenter.has_consul_regexp = true;
                datacenter.patterns.push(compile(&query.regexp)?);
            }
            Services::Inventory { query, .. } => match &query.services {
                Selector::Names(names) => names.iter().for_each(|name| self.add_name("", name, &query.filter)),
                Selector::Regexp(regexp) => self.datacenter_mut("").patterns.push(compile(regexp)?),
            },
        }
        Ok(())
    }

    fn add_name(&mut self, datacenter: &str, name: &'a str, filter: &str) {
        if let Some(service) = self.service_mut(datacenter, name) {
            service.is_named = true;
            service.has_other_statuses |= filter.contains("Checks.Status");
        }
    }

    fn add_instances(&mut self, datacenter: &str, instances: &'a [Instance]) {
        for instance in instances {
            let has_safe_address =
                instance.address.bytes().all(|byte| is_name_byte(byte) || matches!(byte, b'.' | b':' | b'/'));
            let Some(service) = self.service_mut(datacenter, &instance.name) else { continue };
            if has_safe_address {
                service.instances.push(instance);
            } else {
                let (id, name) = (abbreviate(&instance.id, NAME_MAX), &instance.name);
                self.hidden.insert(format!(
                    "templates do not see instance {id:?} of service {name:?}: an address may have only ASCII letters, \
                     digits and - _ . : /"
                ));
            }
        }
    }

    fn datacenter_mut(&mut self, name: &str) -> &mut Datacenter<'a> {
        self.datacenters.entry(name.to_ascii_lowercase()).or_default()
    }

    /// Returns the entry of a service, or `None` if its name is hidden.
    fn service_mut(&mut self, datacenter: &str, name: &'a str) -> Option<&mut Service<'a>> {
        if !is_safe_name(name) {
            self.hidden.insert(format!("templates do not see service {:?}: {NAME_RULE}", abbreviate(name, NAME_MAX)));
            return None;
        }
        let service = self.datacenter_mut(datacenter).services.entry(lowercase(name)).or_default();
        // Of several spellings, this prefers the lowercase one.
        service.name = service.name.max(name);
        Some(service)
    }

    /// Returns the warnings about hidden services and instances.
    pub(super) fn warnings(&self) -> Vec<String> {
        let omitted = self.hidden.len().saturating_sub(WARNINGS_MAX);
        let summary = (omitted > 0).then(|| format!("templates do not see {omitted} more services and instances"));
        self.hidden.iter().take(WARNINGS_MAX).cloned().chain(summary).collect()
    }

    /// Evaluates a function that reads a key or a list. The key functions return
    /// the value, or `Null` for a missing key. The error may quote the arguments.
    pub(super) fn query(&self, function: &str, arguments: &[&str]) -> Result<Value<'a>, String> {
        let first = arguments.first().copied().unwrap_or_default();
        match function {
            "services" => self.services(first),
            "service" | "ls" | "tree" if first.is_empty() => Ok(Value::List([].into())),
            "service" => self.instances(&arguments.join("|")),
            "ls" => self.pairs(first, |key| !key.contains('/')),
            "tree" => self.pairs(first, |key| !key.ends_with('/')),
            _ if first.is_empty() => Ok(Value::Null),
            _ => self.key(first),
        }
    }

    /// Answers `[TAG.]NAME[@DC][|STATUS,..]`.
    fn instances(&self, query: &str) -> Result<Value<'a>, String> {
        if query.contains(['~', '?']) {
            return Err(format!("service {query:?}: `~near` and `?` are not supported; the block has the `namespace`"));
        }
        let (target, statuses) = query.split_once('|').unwrap_or((query, PASSING));
        let (target, datacenter) = target.split_once('@').unwrap_or((target, ""));
        let (tag, name) = target.rsplit_once('.').unwrap_or(("", target));
        let statuses = statuses.split([',', '|']).map(str::trim).filter(|status| !status.is_empty());
        let mut statuses: Vec<&str> = statuses.collect();
        statuses.extend(statuses.is_empty().then_some(PASSING));
        if let Some(unknown) = statuses.iter().find(|status| !STATUSES.contains(status)) {
            return Err(format!("service {query:?}: {unknown:?} is not a status; use {}", STATUSES.join(", ")));
        }
        if !is_safe_name(name) {
            return Err(format!("service {query:?} is hidden from templates: {NAME_RULE}"));
        }
        let service = self.selected_service(name, datacenter, statuses.iter().any(|status| *status != PASSING))?;
        let is_wanted = |instance: &&Instance| {
            statuses.iter().any(|status| *status == "any" || *status == instance.status)
                && (tag.is_empty() || instance.tags.iter().any(|other| other.eq_ignore_ascii_case(tag)))
        };
        let instances = service.map_or_default(|service| service.instances.as_slice());
        Ok(instances.iter().copied().filter(is_wanted).map(Value::Instance).collect())
    }

    /// Returns a service that a block selects, or `None` if that is a regexp that has not found it.
    fn selected_service(
        &self,
        name: &str,
        datacenter_name: &str,
        needs_other_statuses: bool,
    ) -> Result<Option<&Service<'a>>, String> {
        let lowercase = lowercase(name);
        let datacenter = self.datacenters.get(&datacenter_name.to_ascii_lowercase());
        let service = datacenter.and_then(|datacenter| datacenter.services.get(&*lowercase));
        let matches = |name: &str| datacenter.is_some_and(|it| it.patterns.iter().any(|regex| regex.is_match(name)));
        let is_selected = match service {
            _ if needs_other_statuses => service.is_some_and(|service| service.has_other_statuses),
            Some(service) => service.is_named || !service.instances.is_empty() || matches(service.name),
            None => matches(name) || matches(&lowercase),
        };
        if is_selected {
            return Ok(service);
        }
        let (what, filter) = if needs_other_statuses {
            ("the instances that do not pass of service", r#" filter = "Checks.Status != \"\"""#)
        } else {
            ("service", "")
        };
        Err(format!(
            "no block selects {what} {name:?}{}. {} {{ names = [{name:?}]{}{filter} }}",
            location(datacenter_name),
            self.advice("services"),
            datacenter_key(datacenter_name)
        ))
    }

    /// Answers `services`, whose argument is empty or `@DC`.
    fn services(&self, query: &str) -> Result<Value<'a>, String> {
        let Some(name) = query.strip_prefix('@').or(query.is_empty().then_some("")).filter(|it| !it.contains('?'))
        else {
            return Err(format!("services {query:?}: the only supported argument is \"@DATACENTER\""));
        };
        let datacenter = self.datacenters.get(&name.to_ascii_lowercase());
        let Some(datacenter) = datacenter.filter(|it| it.has_catalog || !it.has_consul_regexp) else {
            // The catalog cannot be a `module_input`.
            let (kind, selector) = if self.is_scheduled {
                ("services", r#"names = ["NAME"]"#)
            } else {
                ("catalog-services", r#"regexp = ".*""#)
            };
            return Err(format!(
                "no block lists the services{}, including those without a passing instance. {} {{ {selector}{} }}",
                location(name),
                self.advice(kind),
                datacenter_key(name)
            ));
        };
        let mut services: Vec<&Service<'a>> = datacenter.services.values().collect();
        services.stable_sort_by_key(|service| service.name);
        Ok(services.into_iter().map(Service::to_record).collect())
    }

    /// Returns the start of the advice to add a block of this kind.
    fn advice(&self, kind: &str) -> String {
        format!("Add to the task: {} {kind:?}", if self.is_scheduled { "module_input" } else { "condition" })
    }

    fn key(&self, path: &str) -> Result<Value<'a>, String> {
        let path = key_path(path)?;
        if !self.key_blocks.iter().any(|block| block.path == path || block.recurse && path.starts_with(&block.path)) {
            return Err(format!(
                "no block selects the key {path:?}. {} {{ path = {path:?} }}",
                self.advice("consul-kv")
            ));
        }
        Ok(self.keys.get(path).map_or_default(|value| (*value).into()))
    }

    /// Returns the pairs under a prefix whose relative key is listed.
    fn pairs(&self, prefix: &str, is_listed: fn(&str) -> bool) -> Result<Value<'a>, String> {
        let prefix = key_path(prefix)?;
        if !self.key_blocks.iter().any(|block| block.recurse && prefix.starts_with(&block.path)) {
            let advice = self.advice("consul-kv");
            return Err(format!(
                "no block selects the keys under {prefix:?}. {advice} {{ path = {prefix:?} recurse = true }}"
            ));
        }
        let keys = self.keys.range::<str, _>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded));
        let pairs =
            keys.map_while(|(&path, &value)| Some((path.strip_prefix(prefix)?.trim_start_matches('/'), value, path)));
        let to_record = |(key, value, path): (&'a str, &'a str, &'a str)| {
            Value::Record([("Key", key.into()), ("Value", value.into()), ("Path", path.into())].into())
        };
        Ok(pairs.filter(|(key, ..)| !key.is_empty() && is_listed(key)).map(to_record).collect())
    }
}

impl<'a> Service<'a> {
    fn to_record(&self) -> Value<'a> {
        let mut tags = self.catalog_tags.clone();
        tags.extend(self.instances.iter().flat_map(|instance| &instance.tags).map(String::as_str));
        tags.stable_sort();
        tags.dedup();
        Value::Record([("Name", self.name.into()), ("Tags", tags.into_iter().collect())].into())
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

fn is_safe_name(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(is_name_byte)
}

fn lowercase(name: &str) -> Cow<'_, str> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) { name.to_ascii_lowercase().into() } else { name.into() }
}

fn key_path(path: &str) -> Result<&str, String> {
    if path.contains(['@', '?']) {
        return Err(format!(
            "key {path:?}: `@` and `?` are not supported; the block has the `datacenter` and `namespace`"
        ));
    }
    Ok(path.trim_prefix('/'))
}

fn location(datacenter: &str) -> String {
    if datacenter.is_empty() { String::new() } else { format!(" in datacenter {datacenter:?}") }
}

fn datacenter_key(datacenter: &str) -> String {
    if datacenter.is_empty() { String::new() } else { format!(" datacenter = {datacenter:?}") }
}
