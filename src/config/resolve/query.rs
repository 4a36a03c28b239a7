//! Queries in conditions and module inputs: services, catalog services and KV entries.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::{CatalogQuery, KvQuery, RegexpQuery, ServiceQuery};
use quorate_core::definition::spec::{NamedService, Services};

use super::filter;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::{RawCatalogServices, RawConsulKv, RawServices};
use crate::read::{Read, Spanned};
use crate::span::Span;
use crate::tree::Entry;

/// Where a query is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueryUse {
    /// In a condition. `use_as_module_input` is allowed there.
    Condition,
    /// In a `module_input`.
    Input,
}

impl QueryUse {
    fn block_name(self) -> &'static str {
        match self {
            Self::Condition => "condition",
            Self::Input => "module_input",
        }
    }
}

/// Returns a string value, or an empty string if it is unset.
pub(super) fn text(raw: Option<&Spanned<String>>) -> String {
    raw.map_or_default(|raw| raw.value.clone())
}

/// Returns a string map without its spans.
pub(super) fn map(raw: Option<&Spanned<BTreeMap<String, Spanned<String>>>>) -> BTreeMap<String, String> {
    raw.iter().flat_map(|map| &map.value).map(|(key, value)| (key.clone(), value.value.clone())).collect_map()
}

/// Resolves a `services` block. Returns the query, and whether its result is passed to the module.
pub(super) fn services(entry: &Entry, usage: QueryUse, problems: &mut Diagnostics) -> Option<(Services, bool)> {
    let path = format!("{}.services", usage.block_name());
    let raw = RawServices::read(&entry.value, &path, problems)?;
    let use_as_input =
        resolve_use_as_input(usage, raw.use_as_module_input.as_ref(), raw.source_includes_var.as_ref(), problems);
    let meta = map(raw.cts_user_defined_meta.as_ref());
    let (datacenter, namespace) = (text(raw.datacenter.as_ref()), text(raw.namespace.as_ref()));
    if raw.inventory.is_some() {
        filter::check_for_inventory(raw.filter.as_ref(), problems);
    } else {
        filter::check(raw.filter.as_ref(), problems);
        if raw.regexp.is_some() {
            filter::check_with_regexp(raw.filter.as_ref(), problems);
        } else {
            filter::check_with_names(raw.filter.as_ref(), problems);
        }
    }
    let filter = text(raw.filter.as_ref());
    let weights = raw.weights.as_ref().is_some_and(|it| it.value);
    let consul_services = match (&raw.names, &raw.regexp) {
        (Some(names), Some(regexp)) => {
            let message = "regexp and names fields cannot both be configured";
            let diagnostic = Diagnostic::error(message).at(&regexp.key, "`regexp` here").at(&names.key, "`names` here");
            problems.add(diagnostic.help("keep one of the two, or use two tasks"));
            None
        }
        (Some(names), None) => {
            if names.value.is_empty() {
                let diagnostic = Diagnostic::error("`names` must not be empty").at(&names.span, "an empty list");
                problems
                    .add(diagnostic.help("list the services: names = [\"web\", \"api\"]; regexp = \"\" matches all"));
            }
            for name in names.value.iter().filter(|name| name.value.is_empty()) {
                let message = "names list cannot include empty string";
                problems.add(Diagnostic::error(message).at(&name.span, "expected a service name"));
            }
            let to_service = |name: &Spanned<String>| NamedService {
                query: ServiceQuery {
                    name: name.value.clone(),
                    datacenter: datacenter.clone(),
                    namespace: namespace.clone(),
                    filter: filter.clone(),
                    weights,
                    includes_failing: false,
                },
                meta: meta.clone(),
            };
            Some(Services::Names(names.value.iter().map(to_service).collect()))
        }
        (None, Some(regexp)) => {
            check_regexp(regexp, problems);
            let query = RegexpQuery {
                regexp: regexp.value.clone(),
                datacenter,
                namespace,
                filter,
                weights,
                includes_failing: false,
            };
            Some(Services::Regexp { query, meta })
        }
        (None, None) => {
            if !raw.invalid_keys.iter().any(|key| matches!(*key, "names" | "regexp")) {
                let message = format!(
                    "either the regexp or names field must be configured for a services {}",
                    usage.block_name()
                );
                let diagnostic = Diagnostic::error(message).at(&entry.key_span, "neither is here");
                problems.add(
                    diagnostic.help("names = [\"web\"] for some services, regexp = \"^web\" for those that match"),
                );
            }
            None
        }
    }?;
    Some((
        raw.inventory.as_ref().map_or(consul_services, |name| super::inventory::services(name, &raw, problems)),
        use_as_input,
    ))
}

/// Resolves a `catalog-services` condition. Returns the query, and whether its result is passed to the module.
pub(super) fn catalog(entry: &Entry, problems: &mut Diagnostics) -> Option<(CatalogQuery, bool)> {
    let raw = RawCatalogServices::read(&entry.value, "condition.catalog-services", problems)?;
    let use_as_input = resolve_use_as_input(
        QueryUse::Condition,
        raw.use_as_module_input.as_ref(),
        raw.source_includes_var.as_ref(),
        problems,
    );
    let Some(regexp) = &raw.regexp else {
        if !raw.invalid_keys.contains(&"regexp") {
            let message = "catalog-services 'regexp' field must be set";
            let diagnostic = Diagnostic::error(message).at(&entry.key_span, "no `regexp` here");
            problems.add(diagnostic.help("regexp = \"\" matches every service"));
        }
        return None;
    };
    check_regexp(regexp, problems);
    let query = CatalogQuery {
        regexp: regexp.value.clone(),
        datacenter: text(raw.datacenter.as_ref()),
        namespace: text(raw.namespace.as_ref()),
        node_meta: map(raw.node_meta.as_ref()),
    };
    Some((query, use_as_input))
}

/// Resolves a `consul-kv` block. Returns the query, and whether its result is passed to the module.
pub(super) fn kv(entry: &Entry, usage: QueryUse, problems: &mut Diagnostics) -> Option<(KvQuery, bool)> {
    let block_name = usage.block_name();
    let raw = RawConsulKv::read(&entry.value, &format!("{block_name}.consul-kv"), problems)?;
    let use_as_input =
        resolve_use_as_input(usage, raw.use_as_module_input.as_ref(), raw.source_includes_var.as_ref(), problems);
    let path = raw.path.as_ref().map_or_default(|path| path.value.trim_start_matches('/').to_owned());
    if path.is_empty() {
        if !raw.invalid_keys.contains(&"path") {
            let span: &Span = raw.path.as_ref().map_or(&entry.key_span, |path| &path.span);
            let diagnostic =
                Diagnostic::error(format!("path is required for consul-kv {block_name}")).at(span, "no path here");
            problems
                .add(diagnostic.help("for example path = \"app/config\", with recurse = true for all keys under it"));
        }
        return None;
    }
    let query = KvQuery {
        path,
        recurse: raw.recurse.as_ref().is_some_and(|it| it.value),
        datacenter: text(raw.datacenter.as_ref()),
        namespace: text(raw.namespace.as_ref()),
    };
    Some((query, use_as_input))
}

/// Resolves `use_as_module_input` or its old name. Both are rejected in a `module_input`.
fn resolve_use_as_input(
    usage: QueryUse,
    current_key: Option<&Spanned<bool>>,
    deprecated_key: Option<&Spanned<bool>>,
    problems: &mut Diagnostics,
) -> bool {
    if usage == QueryUse::Input {
        for (name, raw) in [("use_as_module_input", current_key), ("source_includes_var", deprecated_key)] {
            if let Some(raw) = raw {
                let message = format!("unknown key `{name}` in `module_input`");
                let help = "remove it: a module_input is always passed to the module";
                problems.add(Diagnostic::error(message).at(&raw.key, "for conditions only").help(help));
            }
        }
        return true;
    }
    if let Some(deprecated_key) = deprecated_key {
        let warning = Diagnostic::deprecated("`source_includes_var` is the old name of `use_as_module_input`");
        problems.add(warning.at(&deprecated_key.key, "deprecated since CTS 0.5").help("write `use_as_module_input`"));
    }
    current_key.or(deprecated_key).is_none_or(|raw| raw.value)
}

/// Checks a regular expression.
fn check_regexp(regexp: &Spanned<String>, problems: &mut Diagnostics) {
    if let Err(error) = quorate_source::regexp::compile(&regexp.value) {
        let message = format!("failed to compile regexp {:?}: {error}", regexp.value);
        let diagnostic = Diagnostic::error(message).at(&regexp.span, "not a regular expression");
        problems.add(diagnostic.help("the syntax is RE2: no lookaround or backreferences"));
    }
}
