//! The comment that keeps a copied task from changing the original's backend.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::backend::Backend;
use super::input::Input;
use super::text::{quoted, to_json};

/// Starts the comment. The owner follows as JSON.
pub(crate) const PREFIX: &str = "# quorate-haproxy owner: ";

/// The task that last set a backend's servers.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Owner {
    backend: String,
    task: String,
    /// In lower case.
    services: BTreeSet<String>,
}

/// Rejects a copied task that still has the original's backend name.
pub(crate) fn check(backend: &Backend, input: &Input) -> Result<(), String> {
    // A copied file has the comment of another backend.
    let is_other = |old: &Owner| old.backend == backend.name && old.task != input.task && !input.task.is_empty();
    let mut others = backend.owner_comments.iter().filter_map(|comment| Owner::parse(comment)).filter(is_other);
    let conflict = match Owner::of(input, backend) {
        Some(new) => others.find(|old| old.services.is_disjoint(&new.services)).zip(Some(new.list_services())),
        None if input.instances.is_empty() && !backend.previous.is_empty() => {
            others.next().zip(Some("no instances".to_owned()))
        }
        None => None,
    };
    let Some((old, sent)) = conflict else { return Ok(()) };
    Err(format!(
        "backend {} belongs to task {} with services {}, but task {} sent {sent}, so nothing was changed. Check the \
         backend's name in the command. To hand the backend over, delete the old task, and add `--service NAME` to the \
         command",
        backend.name,
        quoted(&old.task),
        old.list_services(),
        quoted(&input.task)
    ))
}

/// Makes the input's task the owner. An input without a task or without service names leaves the comment as it is.
pub(crate) fn record(backend: &mut Backend, input: &Input) {
    if let Some(owner) = Owner::of(input, backend) {
        backend.owner_comments = vec![format!("{PREFIX}{}", to_json(&owner))];
    }
}

impl Owner {
    fn of(input: &Input, backend: &Backend) -> Option<Self> {
        let names = input.instances.iter().filter_map(|instance| instance.service.as_deref());
        let services: BTreeSet<_> = names.filter(|name| !name.is_empty()).map(str::to_lowercase).collect();
        (!input.task.is_empty() && !services.is_empty()).then(|| Self {
            backend: backend.name.clone(),
            task: input.task.clone(),
            services,
        })
    }

    /// Returns `None` if the comment is damaged.
    fn parse(comment: &str) -> Option<Self> {
        let owner: Self = serde_json::from_str(comment.strip_prefix(PREFIX)?).ok()?;
        let services: BTreeSet<_> = owner.services.iter().map(|name| name.to_lowercase()).collect();
        (!services.is_empty()).then_some(Self { services, ..owner })
    }

    fn list_services(&self) -> String {
        format!("[{}]", self.services.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::backend::tests::web;
    use crate::plan::input::tests::input_of;

    const OWNED: &str = r#"# quorate-haproxy owner: {"backend": "web", "task": "old", "services": ["api", "web"]}"#;

    fn sent_by(task: &str, services: &[&str]) -> Input {
        Input { task: task.to_owned(), ..input_of(services.iter().map(|name| json!({"name": name}))) }
    }

    #[test]
    fn the_comment_has_each_service_once_in_lower_case() {
        let mut backend = web("");
        record(&mut backend, &sent_by("old", &["Web", "api", "web", ""]));
        assert_eq!(backend.owner_comments, [OWNED]);
    }

    #[test]
    fn another_task_needs_one_shared_service() {
        let accepts = |task, services: &[&str]| check(&web(OWNED), &sent_by(task, services)).is_ok();
        assert!(accepts("old", &["shop"]) && accepts("new", &["WEB", "shop"]) && accepts("", &["shop"]));
        assert!(!accepts("new", &["shop"]));
    }

    #[test]
    fn only_the_owner_or_a_caller_without_a_task_can_empty_a_backend() {
        let with_server = web(&format!("{OWNED}\nserver ::1:1 ::1:1"));
        assert_eq!(
            ["old", "", "new"].map(|task| check(&with_server, &sent_by(task, &[])).is_ok()),
            [true, true, false]
        );
        assert_eq!(check(&web(OWNED), &sent_by("new", &[])), Ok(()));
    }

    #[test]
    fn a_damaged_or_copied_comment_rejects_nothing() {
        for (part, replacement) in [
            (r#""backend": "web""#, r#""backend": "shop""#),
            (r#""old""#, "null"),
            (r#"["api", "web"]"#, "[]"),
            (r#"["api", "web"]"#, "[1]"),
            (r#"["api", "web"]"#, r#""api""#),
            ("]}", ""),
        ] {
            assert_eq!(check(&web(&OWNED.replace(part, replacement)), &sent_by("new", &["shop"])), Ok(()));
        }
    }
}
