//! Differences from CTS that affect a configuration, each with its location, the reason, and how to get the CTS
//! behavior. Only `quorate config check` prints them.
//!
//! The full list is in `docs/cts-differences.md`.

use quorate_core::definition::cron::weekdays_that_cts_misreads;
use quorate_core::definition::spec::{Condition, ModuleInput, Services, Work};

use super::check::Finding;
use super::diagnostic::Diagnostic;
use super::raw::RawRoot;
use super::read::Spanned;
use super::resolve::ConfigContext;
use super::settings::{HTTP_ADDR, Settings};
use super::span::Span;

/// Returns a note for each difference from CTS that affects this configuration, grouped by topic.
pub(super) fn find_all(raw: &RawRoot, settings: &Settings, config_context: &ConfigContext<'_>) -> Vec<Finding> {
    let mut notes = Vec::new();
    check_api(raw, settings, &mut notes);
    check_paths(raw, settings, config_context, &mut notes);
    check_buffer_period(raw, &mut notes);
    check_state_storage(raw, settings, &mut notes);
    check_consul(raw, settings, &mut notes);
    check_tasks(raw, settings, &mut notes);
    notes
}

/// Creates a note that explains a difference from CTS and how to get the CTS behavior.
fn difference_note(location: Option<&Span>, message: impl Into<String>, help: impl Into<String>) -> Finding {
    let note = Diagnostic::note(message).help(help);
    Finding::from(&match location {
        Some(span) => note.at(span, ""),
        None => note,
    })
}

/// Whether a task runs Terraform. Configurations without one do not come from CTS.
fn has_module_tasks(settings: &Settings) -> bool {
    settings.tasks.iter().any(|task| matches!(task.work, Work::Terraform(_)))
}

fn check_api(raw: &RawRoot, settings: &Settings, notes: &mut Vec<Finding>) {
    let Some(addr) = settings.api.addr.tcp() else { return };
    if raw.http_addr.is_none() && addr.ip() == HTTP_ADDR.ip() {
        let message = format!(
            "the API listens on {addr} only: CTS listens on all interfaces, where any client can control every task"
        );
        let help = format!(
            "to match CTS, set http_addr = \"0.0.0.0:{}\" with insecure = true; prefer `tls` with \
             verify_incoming, or `access`",
            addr.port()
        );
        let location = raw.port.as_ref().map(|port| &port.key);
        notes.push(Finding { is_default: true, ..difference_note(location, message, help) });
    }
}

fn check_paths(raw: &RawRoot, settings: &Settings, config_context: &ConfigContext<'_>, notes: &mut Vec<Finding>) {
    if raw.data_dir.is_none() {
        let message = format!(
            "tasks, events and votes are stored in {}: CTS does not persist events or runtime changes",
            settings.data_dir.display()
        );
        notes
            .push(Finding { is_default: true, ..difference_note(None, message, "put data_dir on persistent storage") });
    }
    if settings.terraform.path.is_none() && has_module_tasks(settings) && config_context.cwd.join("terraform").is_file()
    {
        let message = "Terraform is looked up in PATH: CTS uses the binary in its working directory";
        let help = format!("to match CTS, set path = \"{}\" in driver \"terraform\"", config_context.cwd.display());
        notes.push(difference_note(raw.driver.as_ref().map(|driver| &driver.key), message, help));
    }
}

fn check_buffer_period(raw: &RawRoot, notes: &mut Vec<Finding>) {
    let Some(Spanned { value: buffer, .. }) = &raw.buffer_period else { return };
    if let (Some(min), None) = (&buffer.min, &buffer.max) {
        let message = "`max` is four times `min`, as CTS documents it: CTS itself uses 20 s";
        notes.push(difference_note(Some(&min.key), message, "to match CTS, set max = \"20s\""));
    }
}

fn check_state_storage(raw: &RawRoot, settings: &Settings, notes: &mut Vec<Finding>) {
    if settings.terraform.backend.is_some() || !has_module_tasks(settings) {
        return;
    }
    let driver = raw.driver.as_ref().map(|driver| &driver.key);
    // In a cluster, another diagnostic says where the state is.
    if settings.cluster.is_none() && settings.sources.consul.is_none() {
        let message = "neither a backend nor Consul is configured, so Terraform state is stored in the task directory: \
                       CTS stores it in Consul at localhost:8500";
        notes.push(difference_note(driver, message, "to match CTS, add consul {} at the top level"));
    }
}

fn check_consul(raw: &RawRoot, settings: &Settings, notes: &mut Vec<Finding>) {
    let location = raw.consul.as_ref().map(|consul| &consul.key);
    if settings.sources.consul.is_none() && !has_module_tasks(settings) {
        return;
    }
    if settings.sources.consul.is_none() {
        let message = "nothing queries Consul, so the agent does not connect to it or register there: CTS requires \
                       Consul to start";
        notes.push(difference_note(None, message, "to match CTS, add consul {} at the top level"));
        return;
    }
    let message = "the agent keeps retrying while Consul is unavailable, at startup or later: CTS exits, or stops \
                   watching after about ten minutes";
    let help = "monitor /v1/attention or `quorate status` instead of the process";
    notes.push(Finding { is_default: true, ..difference_note(location, message, help) });
}

fn check_tasks(raw: &RawRoot, settings: &Settings, notes: &mut Vec<Finding>) {
    let task_spans: Vec<&Span> = raw.task.iter().flat_map(|tasks| &tasks.value.0).map(|block| &block.key).collect();
    for (i, task) in settings.tasks.iter().enumerate() {
        let location = task_spans.get(i).copied();
        let name = &task.name;
        let mut add_note = |message: String, help: &str| notes.push(difference_note(location, message, help));
        if task.condition.services().any(|services| matches!(services, Services::Regexp { .. })) {
            let message = format!(
                "task {name} runs on every health change of a service that matches its regexp, immediately: \
                 CTS checks ten seconds later, and only if the list of services changed"
            );
            add_note(message, "expect more runs; min_instances and max_change_percent block suspicious changes");
        }
        let reads_kv = task.condition.blocks().iter().any(|block| matches!(block, Condition::ConsulKv { .. }))
            || task.inputs.iter().any(|input| matches!(input, ModuleInput::ConsulKv(_)));
        if reads_kv && matches!(task.work, Work::Terraform(_)) {
            let message = format!(
                "KV values are passed verbatim to the module of task {name}: in CTS, quotes, newlines and \
                 ${{ in a value break the variables file or are evaluated"
            );
            add_note(message, "remove the escapes that you added in Consul for CTS");
        }
        if let Condition::Schedule { cron, .. } = &task.condition {
            for days in weekdays_that_cts_misreads(cron) {
                let message = format!(
                    "task {name} reads the weekdays {days:?} as cron does: CTS stops on Saturday if a range \
                     ends on Sunday, and treats a number with a leading zero as Sunday"
                );
                add_note(message, "a list of names, such as FRI,SAT,SUN, means the same to both");
            }
        }
        if !task.enabled && task.buffer.is_some() {
            add_note(
                format!("task {name} uses its buffer period as soon as you enable it; CTS needs a restart for that"),
                "nothing to do",
            );
        }
    }
}
