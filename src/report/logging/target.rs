//! Keeps the `target` field of JSON log lines independent of the crate layout.
//!
//! Log pipelines match on values such as `quorate::agent::driver`, while `tracing` reports the module path
//! `quorate_agent::driver`.

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::registry::LookupSpan;

/// Modules whose released target has a different module name.
const RENAMED_MODULES: &[(&str, &str)] = &[
    ("quorate_agent::notifications", "quorate::agent::notices"),
    ("quorate_cluster::leadership::voters::bootstrap", "quorate_cluster::leadership::voters::founding"),
    ("quorate_core::coordinator::definitions::failover", "quorate_core::coordinator::definitions::take_over"),
    ("quorate_core::coordinator::definitions::revisions", "quorate_core::coordinator::revisions"),
    ("quorate_core::coordinator::eligibility", "quorate_core::coordinator::ability"),
    ("quorate_core::coordinator::leadership_term", "quorate_core::coordinator::tenure"),
    ("quorate_core::coordinator::leadership_term::recovery", "quorate_core::coordinator::recovery"),
    ("quorate_core::coordinator::requests", "quorate_core::coordinator::changes"),
    ("quorate_core::coordinator::requests::context", "quorate_core::coordinator::context"),
    ("quorate_core::coordinator::requests::inspections", "quorate_core::coordinator::inspections"),
    ("quorate_core::coordinator::requests::manual", "quorate_core::coordinator::manual"),
    ("quorate_core::coordinator::requests::pausing", "quorate_core::coordinator::pausing"),
    ("quorate_core::coordinator::requests::removals", "quorate_core::coordinator::removals"),
    ("quorate_core::coordinator::runs::delegator", "quorate_core::coordinator::delegator"),
    ("quorate_core::coordinator::runs::detached_runs", "quorate_core::coordinator::detached_runs"),
    ("quorate_core::coordinator::runs::plans", "quorate_core::coordinator::plans"),
    ("quorate_core::coordinator::runs::sequence", "quorate_core::coordinator::sequence"),
    ("quorate_core::coordinator::state::recorder", "quorate_core::coordinator::recorder"),
    ("quorate_core::coordinator::workspaces::state_pushes", "quorate_core::coordinator::state_pushes"),
    ("quorate_core::registry::reconciler", "quorate_core::roster::counting"),
    ("quorate_peer::consul_witness", "quorate::peer::tiebreaker"),
    ("quorate_peer::gossip_keys", "quorate::peer::traffic_keys"),
    ("quorate_run::runner::state::location", "quorate::run::runner::state_location"),
    ("quorate_run::runner::state::lock", "quorate::run::runner::state_lock"),
    ("quorate_run::runner::state::migration", "quorate::run::runner::state_migration"),
    ("quorate_run::runner::state::search", "quorate::run::runner::state_search"),
    ("quorate_source::consul::permissions", "quorate::source::consul::rights"),
    ("quorate_source::consul::watches::permission_check", "quorate::source::consul::watches::clearance"),
];

/// Returns the public target of a module, if it differs from the module path.
fn public_target(module_path: &str) -> Option<String> {
    if let Some((_, released)) = RENAMED_MODULES.iter().find(|(module, _)| *module == module_path) {
        return Some((*released).to_owned());
    }
    let path = module_path.strip_prefix("quorate_")?;
    match path.split("::").next()? {
        "proto" | "cluster" | "core" => None,
        _ => Some(format!("quorate::{}", path.strip_prefix("base::").unwrap_or(path))),
    }
}

/// Wraps the JSON format, and replaces the module path in each line with its public target.
pub(super) struct PublicTargets<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for PublicTargets<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let module_path = event.metadata().target();
        let Some(public) = public_target(module_path) else { return self.0.format_event(context, writer, event) };
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        // Quotes inside values are escaped, so no value can match.
        match line.rsplit_once(&format!(r#""target":"{module_path}""#)) {
            Some((before, after)) => write!(writer, r#"{before}"target":"{public}"{after}"#),
            None => writer.write_str(&line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_crate_has_its_released_target() {
        for (module_path, expected) in [
            ("quorate_daemon", Some("quorate::daemon")),
            ("quorate_agent::driver::probes", Some("quorate::agent::driver::probes")),
            ("quorate_base::tls::verify", Some("quorate::tls::verify")),
            ("quorate_core::coordinator", None),
            ("quorate_core::coordinator::leadership_term", Some("quorate_core::coordinator::tenure")),
            ("quorate_cluster", None),
            ("quorate::cli", None),
            ("actix_http::h1", None),
        ] {
            assert_eq!(public_target(module_path).as_deref(), expected, "{module_path}");
        }
    }

    #[test]
    fn the_renamed_modules_exist() {
        for (module, _) in RENAMED_MODULES {
            let path = module.trim_start_matches("quorate_").replace("::", "/");
            assert!(std::fs::exists(format!("{}/../{path}.rs", env!("CARGO_MANIFEST_DIR"))).unwrap(), "{module}");
        }
    }

    #[test]
    fn only_the_target_field_is_replaced() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let format = tracing_subscriber::fmt().json().flatten_event(true).map_event_format(PublicTargets);
        let text = format!(r#""target":"{}""#, module_path!());
        tracing::subscriber::with_default(format.with_writer(file.reopen().unwrap()).finish(), || tracing::info!(text));
        let line: serde_json::Value = serde_json::from_reader(file).unwrap();
        assert_eq!(line["target"], "quorate::report::logging::target::tests");
        assert_eq!(line["text"], text);
    }
}
