//! Recognizes Terraform's messages in a step's output.

/// The output of a step.
pub(super) struct StepOutput<'a> {
    pub(super) stdout: &'a str,
    pub(super) stderr: &'a str,
}

impl StepOutput<'_> {
    pub(super) fn contains(&self, text: &str) -> bool {
        self.stderr.contains(text) || self.stdout.contains(text)
    }

    /// Whether `state push` reports that the backend has a newer version of the state.
    pub(super) fn has_newer_state(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        message.contains("over newer state")
    }

    /// Whether `state push` reports a state that is neither newer nor older: a different lineage or the same serial.
    pub(super) fn is_state_conflict(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        message.contains("over unrelated state") || message.contains("cannot overwrite existing state with serial")
    }

    /// Whether another task holds the `pg` backend's workspace creation lock.
    pub(super) fn is_creation_locked(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        message.contains("Already locked for workspace creation")
    }

    /// Whether `init` reports that the selected workspace does not exist in the backend.
    pub(super) fn is_workspace_missing(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        // The text must follow the name of a workspace closely, because other things may be missing too.
        let reports_missing = |tail: &str| {
            let context = tail.char_indices().nth(80).map_or(tail, |(end, _)| &tail[..end]);
            context.contains("does not exist") || context.contains("doesn't exist")
        };
        message.contains("failed to select workspace") || message.split("workspace \"").skip(1).any(reports_missing)
    }

    /// Whether `apply` reports that a saved plan is stale: the state changed, or the plan was created by another
    /// version or with other providers. Nothing was applied in that case.
    pub(super) fn is_plan_stale(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        let markers = ["saved plan", "plan file", "planfile", "inconsistent dependency lock file"];
        markers.iter().any(|marker| message.contains(marker))
    }

    /// Whether `plan -invoke` reports that the module does not define this action, or this instance of it.
    pub(super) fn is_action_missing(&self, address: &str) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_block_missing =
            |line: &str| line.starts_with("Error: action ") && line.ends_with(" does not exist in the configuration");
        self.stderr.lines().any(is_block_missing)
            || message.contains(&format!("action does not exist after expansion: {address}"))
            || ["invoke", "invoked"].iter().any(|it| message.contains(&format!("{it} target {address} not found")))
    }

    /// Whether `init` is required. Every message about missing or outdated initialization mentions the command, except
    /// that `TF_IN_AUTOMATION` removes it from the one about providers.
    pub(super) fn needs_init(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        ["terraform init", "tofu init", "Required plugins are not installed"].iter().any(|it| message.contains(it))
            || self.is_provider_missing()
    }

    /// Whether the state needs a provider that `init` did not install, because it read another workspace's state.
    pub(super) fn is_provider_missing(&self) -> bool {
        let message = self.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        ["This state requires provider", "to obtain schema: unavailable provider"].iter().any(|it| message.contains(it))
    }
}
