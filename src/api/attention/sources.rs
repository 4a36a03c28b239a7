//! Consul and inventory problems.

use crate::bodies::{AttentionKind, ClusterTasksBody, ProblemBody, SourceBody, Subject};

pub(super) fn problems(tasks: &ClusterTasksBody) -> Vec<ProblemBody> {
    tasks.sources.iter().flat_map(source_problems).collect()
}

fn source_problems(source: &SourceBody) -> Vec<ProblemBody> {
    let subject = || Subject::source(&source.name);
    let source_label = match source.name.as_str() {
        "" => format!("Consul at {}", source.address),
        name => format!("{} {name:?}", source.kind),
    };
    let mut problems = Vec::new();
    for warning in &source.warnings {
        problems.push(ProblemBody::warning(
            AttentionKind::SourceWarning,
            subject(),
            format!("{source_label}: {warning}"),
        ));
    }
    for fault in &source.faults {
        let queries = match &fault.queries[..] {
            [query] => query.clone(),
            failed_queries => format!("{} of {} queries", failed_queries.len(), source.watched),
        };
        let text = format!(
            "{source_label}: {queries} failed, retrying: {}",
            super::with_limit_advice(&fault.error, fault.limit_advice.as_ref())
        );
        let since = Some(fault.since.clone());
        problems.push(ProblemBody { since, ..ProblemBody::critical(AttentionKind::SourceFailing, subject(), text) });
    }
    if source.faults.is_empty() && source.waiting > 0 {
        let text = format!(
            "{source_label}: {} of {} queries are waiting for their first response",
            source.waiting, source.watched
        );
        problems.push(ProblemBody::warning(AttentionKind::SourceWaiting, subject(), text));
    }
    problems
}
