//! Shows the current inputs of a task, and which inputs had changed for a run.

use std::collections::BTreeMap;

use quorate_api::bodies::{ChangedInputsBody, InputsBody, RunBody};
use quorate_api::endpoints::GET_INPUTS;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::abbreviate;
use quorate_core::task::{ChangeAction, ChangedKind};
use serde_json::Value;

use crate::cli::client::Client;
use crate::cli::color::clean;
use crate::cli::output::Failure;
use crate::cli::table::{Table, WIDTH, plain};
use crate::cli::view::View;

/// The maximum number of rows per variable. `-json` shows all.
const ROWS_MAX: usize = 50;

/// Fetches the task's current inputs.
pub(super) fn fetch(client: &Client, name: &str) -> Result<(Value, InputsBody), Failure> {
    let value = client.call(GET_INPUTS.with_path_param(name))?;
    let body = client.deserialize(&value)?;
    Ok((value, body))
}

/// Returns the causes of the latest runs, by run ID.
pub(super) fn run_causes(runs: &[RunBody]) -> BTreeMap<String, Vec<String>> {
    runs.iter().map(|run| (run.id.clone(), format_causes(run))).collect_map()
}

/// The counts of changed inputs, then the instances and keys, such as `+ web-7 10.0.0.17:80`.
fn format_causes(run: &RunBody) -> Vec<String> {
    let cause_lines = run.causes.iter().map(|cause| {
        let sign = match cause.change.known() {
            Some(ChangeAction::Added) => '+',
            Some(ChangeAction::Removed) => '-',
            _ => '~',
        };
        format!("{sign} {} {}", cause.name, cause.address.as_deref().unwrap_or_default())
    });
    let changed = run.changed.iter().filter(|changes| !changes.inputs.is_empty());
    let counts = changed.map(|changes| format!("inputs changed: {}", format_changed_inputs(changes)));
    let omitted_note = (run.more_causes > 0).then(|| format!("and {} more", run.more_causes));
    let skipped_note = run.skipped.then(|| "skipped: nothing that the task receives had changed".to_owned());
    counts.chain(cause_lines).chain(omitted_note).chain(skipped_note).collect()
}

/// The changed inputs as text, such as `service web +1 ~0 -2, key a/b changed`.
fn format_changed_inputs(changes: &ChangedInputsBody) -> String {
    let names = changes.inputs.iter().map(|it| {
        let change = match it.kind.known() {
            Some(ChangedKind::Service) => format!("+{} ~{} -{}", it.added, it.changed, it.removed),
            _ if it.added > 0 => "new".to_owned(),
            _ if it.removed > 0 => "gone".to_owned(),
            _ => "changed".to_owned(),
        };
        format!("{} {} {change}", it.kind, it.name)
    });
    let mut parts: Vec<String> = names.collect();
    parts.extend((changes.more > 0).then(|| format!("{} more", changes.more)));
    parts.join(", ")
}

/// Every variable, with one line for each of its entries.
pub(super) fn render(body: &InputsBody, view: View) -> String {
    let mut text = String::new();
    for query in &body.missing {
        text.extend(["\nNo response yet for ", &clean(query), "\n"]);
    }
    if body.inputs.is_empty() && body.missing.is_empty() {
        return "\nThe task has no inputs except its variables.\n".to_owned();
    }
    for (variable, value) in &body.inputs {
        // `added` and `removed` are lists of instances, and the other variables are maps.
        let listed = value.as_array().into_iter().flatten().map(|it| (it["id"].as_str().unwrap_or_default(), it));
        let keyed = value.as_object().into_iter().flatten().map(|(key, it)| (key.as_str(), it));
        let entries: Vec<(&str, &Value)> = listed.chain(keyed).collect();
        let mut table = Table::new(&[variable.to_uppercase().as_str(), ""]);
        for (key, entry) in entries.iter().take(ROWS_MAX) {
            table.row(vec![plain(key), plain(abbreviate(&clean(&format_value(entry)), WIDTH))]);
        }
        text.extend(["\n", &table.render(view)]);
        if entries.is_empty() {
            text.push_str("none\n");
        }
        if entries.len() > ROWS_MAX {
            text.extend(["and ", &(entries.len() - ROWS_MAX).to_string(), " more: -json shows all\n"]);
        }
    }
    text
}

/// Formats an instance as its address and status, and any other value verbatim.
fn format_value(value: &Value) -> String {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default();
    match value {
        Value::String(text) => text.clone(),
        Value::Object(object) if object.contains_key("node") => {
            let port = value.get("port").and_then(Value::as_u64).unwrap_or_default();
            format!("{} {}:{port} {}", text("name"), text("address"), text("status"))
        }
        Value::Object(object) if object.contains_key("gossip_address") => {
            format!("{} {}", text("address"), text("gossip_address")).trim().to_owned()
        }
        Value::Array(items) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::bodies::InputChanged;
    use quorate_api::bodies::OpenEnum;
    use serde_json::json;

    use super::*;

    #[test]
    fn inputs_are_printed_one_per_line() {
        let inputs = json!({
            "services": {"web.n1.dc1": {"name": "web", "address": "10.0.0.7", "port": 80, "status": "passing", "node": "n1"}},
            "consul_kv": {"cfg/size": "big"},
            "catalog_services": {},
            "removed": [{"id": "web-9", "name": "web", "address": "10.0.0.9", "port": 80, "status": "passing", "node": "n1"}],
        });
        let body = InputsBody {
            request_id: String::new(),
            task: "t".to_owned(),
            answered_by: "a1".to_owned(),
            inputs: inputs.as_object().unwrap().clone(),
            missing: vec!["service \"api\"".to_owned()],
        };
        let text = render(&body, View::UNWRAPPED);
        assert!(text.contains("No response yet for service \"api\"\n"), "{text}");
        assert!(text.contains("web.n1.dc1  web 10.0.0.7:80 passing\n") && text.contains("cfg/size   big\n"), "{text}");
        assert!(text.contains("web-9    web 10.0.0.9:80 passing\n"), "{text}");
    }

    #[test]
    fn changed_inputs_take_one_line() {
        let it = |kind: &str, name: &str, [added, removed, changed]: [u32; 3]| InputChanged {
            kind: OpenEnum::parse(kind),
            name: name.to_owned(),
            added,
            removed,
            changed,
        };
        let inputs = vec![it("service", "web", [1, 2, 0]), it("key", "a/b", [0, 0, 1]), it("member", "a3", [1, 0, 0])];
        let text = format_changed_inputs(&ChangedInputsBody { inputs, more: 4 });
        assert_eq!(text, "service web +1 ~0 -2, key a/b changed, member a3 new, 4 more");
    }
}
