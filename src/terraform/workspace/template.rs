//! `terraform.tfvars.tmpl`: a task's queries in CTS notation.
//!
//! The file shows operators which Consul queries the task uses. No program reads it.

use quorate_core::definition::consul_query::{CatalogQuery, KvQuery};
use quorate_core::definition::run_data::{InputData, input_blocks, variables};
use quorate_core::definition::spec::{Services, TaskSpec};

use super::rendered::sorted_by_name;

/// The parts of `terraform.tfvars`, each with its query in place of its data.
pub(super) fn text(task: &TaskSpec) -> String {
    let watch_only_parts = input_blocks(task).into_iter().filter(|part| !part.rendered);
    let mut out: Vec<String> = watch_only_parts.map(|part| section(&[part.data], false)).collect();
    let variables = variables(task);
    for variable in &variables {
        out.push(section(&variable.blocks.iter().map(|(_, input)| *input).collect::<Vec<_>>(), true));
    }
    if !variables.iter().any(|it| matches!(it.first_block, InputData::Services(_))) {
        out.push("services = {\n}\n".to_owned());
    }
    out.join("\n")
}

/// Formats the queries for input blocks of the same kind. Rendered blocks are wrapped in their variable's assignment.
fn section(blocks: &[InputData<'_>], is_rendered: bool) -> String {
    let calls = blocks.iter().map(|input| match input {
        InputData::Services(selection) => services(selection, is_rendered),
        InputData::Catalog(query) => catalog(query, is_rendered),
        InputData::Kv(query) => keys(query, is_rendered),
        InputData::Outputs => "{{ HCLOutputs | indent 2 }}\n".to_owned(),
        InputData::Members => {
            let body = "  \"{{ .ID }}\" = {\n{{ HCLMember $member | indent 4 }}\n  },\n";
            range("members := members", "member := $members", body, is_rendered)
        }
    });
    let calls: String = calls.collect();
    match blocks.first() {
        Some(first) if is_rendered => format!("{} = {{\n{calls}}}\n", first.variable()),
        _ => calls,
    }
}

fn services(selection: &Services, is_rendered: bool) -> String {
    match sorted_by_name(selection) {
        Services::Names(names) => names
            .into_iter()
            .map(|it| {
                let arguments =
                    format_arguments(&[&it.query.name], &it.query.datacenter, &it.query.namespace, &it.query.filter);
                instances(&format!("service {arguments}"), is_rendered)
            })
            .collect(),
        Services::Regexp { query, .. } => {
            let regexp = format!("regexp={}", query.regexp);
            let arguments = format_arguments(&[&regexp], &query.datacenter, &query.namespace, &query.filter);
            instances(&format!("servicesRegex {arguments}"), is_rendered)
        }
        Services::Inventory { query, .. } => {
            let arguments = format_arguments(&[&query.inventory], "", "", &query.filter);
            instances(&format!("inventory {arguments} {}", query.services), is_rendered)
        }
    }
}

fn instances(call: &str, is_rendered: bool) -> String {
    let key = "{{ joinStrings \".\" .ID .Node .Namespace .NodeDatacenter }}";
    let body = format!("  \"{key}\" = {{\n{{{{ HCLService $s | indent 4 }}}}\n  }},\n");
    range(&format!("srv := {call}"), "s := $srv", &body, is_rendered)
}

fn catalog(query: &CatalogQuery, is_rendered: bool) -> String {
    let regexp = format!("regexp={}", query.regexp);
    let node_meta: Vec<String> =
        query.node_meta.iter().map(|(key, value)| format!("node-meta={key}:{value}")).collect();
    let positional: &[&str] = if query.regexp.is_empty() { &[] } else { &[&regexp] };
    let mut arguments = format_arguments(positional, &query.datacenter, &query.namespace, "");
    for argument in &node_meta {
        arguments = format!("{arguments} {}", quoted(argument));
    }
    let call = format!("catalogServices := catalogServicesRegistration {}", arguments.trim());
    range(
        call.trim_end(),
        "cs := $catalogServices",
        "  \"{{ $cs.Name }}\" = {{ HCLServiceTags $cs.Tags }}\n",
        is_rendered,
    )
}

fn keys(query: &KvQuery, is_rendered: bool) -> String {
    let arguments = format_arguments(&[&query.path], &query.datacenter, &query.namespace, "");
    let pair = "  \"{{ .Path }}\" = \"{{ .Value }}\"\n";
    if query.recurse {
        return range(&format!("kv := keys {arguments}"), "k := $kv", pair, is_rendered);
    }
    let body = if is_rendered {
        format!("  {{{{- if .Exists }}}}\n{pair}  {{{{- end }}}}\n")
    } else {
        UNRENDERED_BODY.to_owned()
    };
    format!("{{{{- with $kv := keyExistsGet {arguments} }}}}\n{body}{{{{- end }}}}\n")
}

/// The placeholder for the body of a query that is watched and not rendered.
const UNRENDERED_BODY: &str = "  {{- /* watched, not rendered */ -}}\n";

fn range(with_clause: &str, range_clause: &str, body: &str, is_rendered: bool) -> String {
    let body = if is_rendered { body } else { UNRENDERED_BODY };
    format!(
        "{{{{- with ${with_clause} }}}}\n  {{{{- range ${range_clause} }}}}\n{body}  {{{{- end }}}}\n{{{{- end }}}}\n"
    )
}

/// Formats a call's arguments, omitting empty options.
fn format_arguments(positional: &[&str], datacenter: &str, namespace: &str, filter: &str) -> String {
    let mut arguments: Vec<String> = positional.iter().map(|argument| quoted(argument)).collect();
    if !datacenter.is_empty() {
        arguments.push(quoted(&format!("dc={datacenter}")));
    }
    if !namespace.is_empty() {
        arguments.push(quoted(&format!("ns={namespace}")));
    }
    let filter = filter.trim_matches('\n');
    if !filter.is_empty() {
        arguments.push(quoted(filter));
    }
    arguments.join(" ")
}

fn quoted(argument: &str) -> String {
    format!("\"{}\"", argument.replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_core::definition::consul_query::ServiceQuery;
    use quorate_core::definition::spec::NamedService;

    use super::*;

    #[test]
    fn each_service_gets_a_template_call_with_its_configured_options() {
        let query = |name: &str, filter: &str| ServiceQuery {
            name: name.to_owned(),
            datacenter: "dc1".to_owned(),
            filter: filter.to_owned(),
            ..ServiceQuery::default()
        };
        let named = |query| NamedService { query, meta: BTreeMap::new() };
        let names = Services::Names(vec![named(query("web", "\"a\" in Service.Tags\n")), named(query("api", ""))]);
        check(
            InputData::Services(&names),
            true,
            r#"services = {
{{- with $srv := service "api" "dc=dc1" }}
  {{- range $s := $srv }}
  "{{ joinStrings "." .ID .Node .Namespace .NodeDatacenter }}" = {
{{ HCLService $s | indent 4 }}
  },
  {{- end }}
{{- end }}
{{- with $srv := service "web" "dc=dc1" "\"a\" in Service.Tags" }}
  {{- range $s := $srv }}
  "{{ joinStrings "." .ID .Node .Namespace .NodeDatacenter }}" = {
{{ HCLService $s | indent 4 }}
  },
  {{- end }}
{{- end }}
}
"#,
        );
    }

    #[test]
    fn a_query_that_is_only_watched_has_no_body() {
        let kv = KvQuery { path: "a/b".to_owned(), recurse: true, namespace: "n".to_owned(), ..KvQuery::default() };
        let expected = "{{- with $kv := keys \"a/b\" \"ns=n\" }}\n  {{- range $k := $kv }}\n  {{- /* watched, not \
                        rendered */ -}}\n  {{- end }}\n{{- end }}\n";
        check(InputData::Kv(&kv), false, expected);
    }

    #[test]
    fn kv_and_catalog_template_calls_include_their_options() {
        let single = KvQuery { path: "a".to_owned(), ..KvQuery::default() };
        let pair = "  {{- if .Exists }}\n  \"{{ .Path }}\" = \"{{ .Value }}\"\n  {{- end }}\n";
        let expected = format!("consul_kv = {{\n{{{{- with $kv := keyExistsGet \"a\" }}}}\n{pair}{{{{- end }}}}\n}}\n");
        check(InputData::Kv(&single), true, &expected);
        let node_meta = BTreeMap::from([("k".to_owned(), "v".to_owned())]);
        let query = CatalogQuery { regexp: "^w".to_owned(), node_meta, ..CatalogQuery::default() };
        let text = section(&[InputData::Catalog(&query)], true);
        let call = "catalogServicesRegistration \"regexp=^w\" \"node-meta=k:v\" }}";
        assert!(text.starts_with("catalog_services = {\n") && text.contains(call), "{text}");
    }

    fn check(input: InputData<'_>, is_rendered: bool, expected: &str) {
        assert_eq!(section(&[input], is_rendered), expected);
    }
}
