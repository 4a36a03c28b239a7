//! Terraform plans: what a plan changes, and whether it matches the one that an operator reviewed.
//!
//! All plan parsing goes through [`TerraformPlan`], and all comparison through [`TerraformPlan::matches`].

pub mod actions;
pub mod filter;
pub mod first_run;
mod sensitive;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use quorate_cluster::collections::Sort as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::actions::Invocation;
use crate::resource_changes::{Action, ChangeSummary, ResourceChange};
use crate::revision::Digest;

/// The parts of a plan that Quorate uses, named as in `terraform show -json`.
///
/// Omits the variables, configuration and prior state, because their secrets are not marked as sensitive.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TerraformPlan {
    #[serde(skip_serializing_if = "Option::is_none")]
    format_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    terraform_version: Option<String>,
    /// A placeholder for the values omitted from a very large plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_out: Option<String>,
    /// The hash of the whole plan, if [`Self::to_stored`] has dropped its values.
    #[serde(skip_serializing_if = "Option::is_none")]
    blake3: Option<String>,
    /// Differences between the state and the real infrastructure.
    #[serde(skip_serializing)]
    pub resource_drift: Vec<PlannedResource>,
    /// Changes needed to make the real infrastructure match the configuration.
    pub resource_changes: Vec<PlannedResource>,
    output_changes: BTreeMap<String, PlannedChange>,
    /// The Terraform actions that the plan invokes. The actions of each resource are in invocation order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub action_invocations: Vec<Invocation>,
    /// The lines of the plan text that state each resource's action.
    #[serde(skip)]
    headings: Vec<String>,
}

/// One resource in a plan.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedResource {
    /// The resource address after the apply.
    pub address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_address: Option<String>,
    #[serde(skip_serializing)]
    module_address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider_name: Option<String>,
    /// The key of an object that an earlier replacement has left behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    deposed: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    action_reason: Option<String>,
    /// The planned change to the resource.
    pub change: PlannedChange,
}

/// A planned change to a resource or output.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedChange {
    actions: Vec<String>,
    /// The value before the change.
    pub before: Value,
    /// The value after the change, without attributes that are known only after the apply.
    pub after: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    after_unknown: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replace_paths: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    importing: Option<Import>,
    #[serde(skip_serializing)]
    before_sensitive: Option<Value>,
    #[serde(skip_serializing)]
    after_sensitive: Option<Value>,
}

/// An import, reduced to the ID that the plan text also shows. The identity is omitted because it has no sensitivity
/// markers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Import {
    id: Option<String>,
}

/// What applying a plan does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanEffect {
    /// It only reads data sources, as Terraform does in every apply for those in a `check` block.
    OnlyReads,
    /// It changes, moves, imports or forgets a resource, changes an output, or invokes an action.
    Changes {
        /// The number of resources that it destroys.
        destroy_count: u64,
    },
}

/// What two plans must have in common to match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strictness<'a> {
    /// Compares actions and addresses; values may be newer. Used for deployments, rollbacks and upgrades.
    ///
    /// Requires a plan [parsed from text](TerraformPlan::from_text), which is all that a member sends to the leader.
    Actions,
    /// Compares the actions on one task's objects, by address and ID. Used for destroy runs.
    Objects {
        /// The task that owns the objects.
        task: &'a str,
    },
    /// Compares objects and changed values. Used for approvals.
    Values,
}

impl TerraformPlan {
    /// Parses the output of `terraform show -json` or [`Self::to_stored`].
    pub fn from_json(json: impl AsRef<[u8]>) -> Result<Self, serde_json::Error> {
        let mut plan: Self = serde_json::from_slice(json.as_ref())?;
        actions::sort(&mut plan.action_invocations);
        Ok(plan)
    }

    /// Parses the planned actions from human-readable output, skipping the leading section on changes made outside of
    /// Terraform.
    pub fn from_text(text: &str) -> Self {
        let actions_section = text.split_once("will perform the following actions:").map_or(text, |(_, rest)| rest);
        let headings = actions_section.lines().filter(|line| line.starts_with("  # "));
        Self { headings: headings.map(str::to_owned).collect(), ..Self::default() }
    }

    /// Whether this plan matches the reviewed plan whose [`Self::digest`] is `reviewed`.
    pub fn matches(&self, reviewed: Digest, strictness: Strictness<'_>) -> bool {
        self.digest(strictness) == reviewed
    }

    /// Hashes the parts that `strictness` compares. Agents of different releases exchange these hashes, so they must
    /// remain stable.
    pub fn digest(&self, strictness: Strictness<'_>) -> Digest {
        match strictness {
            Strictness::Actions => Digest::of(&self.headings),
            Strictness::Objects { task } => {
                let object =
                    |it: &PlannedResource| json!([it.address, it.deposed, it.change.actions, it.change.before["id"]]);
                let mut objects: Vec<String> = self.managed_resources().map(|it| object(it).to_string()).collect();
                objects.stable_sort();
                Digest::of(&(task, objects))
            }
            Strictness::Values => {
                let mut plan = self.clone();
                for resource in &mut plan.resource_changes {
                    resource.change.drop_unchanged_attributes();
                }
                let mut json = json!(plan);
                json.sort_all_objects();
                Digest::of(&json)
            }
        }
    }

    /// Returns the managed resources, excluding data sources.
    pub fn managed_resources(&self) -> impl Iterator<Item = &PlannedResource> {
        self.resource_changes.iter().filter(|resource| resource.mode.as_deref() != Some("data"))
    }

    /// Returns the planned resource changes, sorted.
    pub fn changes(&self) -> Vec<ResourceChange> {
        let mut changes: Vec<ResourceChange> =
            self.resource_changes.iter().flat_map(PlannedResource::changes).collect();
        changes.stable_sort();
        changes
    }

    /// Counts the changes.
    pub fn summary(&self) -> ChangeSummary {
        let outputs = self.output_changes.values().filter(|output| !output.has_action("no-op")).count();
        ChangeSummary { outputs: outputs as u64, ..ChangeSummary::from_changes(&self.changes()) }
    }

    /// Returns what applying the plan does.
    pub fn effect(&self) -> PlanEffect {
        let ChangeSummary { destroy: destroy_count, outputs, .. } = self.summary();
        let only_reads = self.resource_changes.iter().all(|it| !it.is_changed() || it.change.actions == ["read"]);
        if only_reads && outputs == 0 && self.action_invocations.is_empty() {
            PlanEffect::OnlyReads
        } else {
            PlanEffect::Changes { destroy_count }
        }
    }

    /// Reduces the plan to the changed resources and outputs, with sensitive values redacted.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        self.resource_drift.clear();
        self.action_invocations.iter_mut().for_each(Invocation::redact);
        self.resource_changes.retain(PlannedResource::is_changed);
        self.output_changes.retain(|_, output| !output.has_action("no-op"));
        let resources = self.resource_changes.iter_mut().map(|resource| &mut resource.change);
        for change in resources.chain(self.output_changes.values_mut()) {
            sensitive::redact(&mut change.before, change.before_sensitive.as_ref());
            sensitive::redact(&mut change.after, change.after_sensitive.as_ref());
        }
        self
    }

    /// Serializes the plan as JSON. If it exceeds `max_bytes`, only addresses, actions and a hash of the rest are
    /// included.
    pub fn to_stored(&self, max_bytes: usize) -> String {
        let full_json = json!(self).to_string();
        if full_json.len() <= max_bytes {
            return full_json;
        }
        let without_values = |PlannedResource { address, previous_address, change, .. }: &PlannedResource| {
            let change = json!({"actions": change.actions, "importing": change.importing});
            json!({"address": address, "previous_address": previous_address, "change": change})
        };
        json!({
            "left_out": format!("{} MiB of changes are left out: read the text of the plan", full_json.len() >> 20),
            "blake3": blake3::hash(full_json.as_bytes()).to_hex().as_str(),
            "resource_changes": self.resource_changes.iter().map(without_values).collect::<Vec<_>>(),
            "action_invocations": self.action_invocations.iter().map(Invocation::without_values).collect::<Vec<_>>(),
        })
        .to_string()
    }
}

impl PlannedResource {
    fn moved_from(&self) -> Option<&str> {
        self.previous_address.as_deref().filter(|from| *from != self.address)
    }

    /// Whether the plan changes, moves or imports the resource, including through an action unknown to this release.
    fn is_changed(&self) -> bool {
        self.change.actions.iter().any(|action| action != "no-op" && action != "read")
            || self.moved_from().is_some()
            || self.change.importing.is_some()
    }

    fn changes(&self) -> impl Iterator<Item = ResourceChange> {
        let has = |action| self.change.has_action(action);
        let actions = [
            (has("delete") && has("create"), Action::Replace),
            (has("delete") && !has("create"), Action::Delete),
            (has("create") && !has("delete"), Action::Create),
            (has("update"), Action::Update),
            (has("forget"), Action::Forget),
            (self.change.importing.is_some(), Action::Import),
        ];
        let planned = actions.into_iter().filter(|(is_planned, _)| *is_planned);
        let moved = self.moved_from().map(|from| ResourceChange::moved(from, &self.address));
        planned.map(|(_, action)| ResourceChange::new(action, &self.address)).chain(moved)
    }
}

impl PlannedChange {
    /// Whether the change includes a Terraform action, such as `delete`.
    pub fn has_action(&self, action: &str) -> bool {
        self.actions.iter().any(|it| it == action)
    }

    /// Removes unchanged attributes other than the ID, because they may differ on each refresh.
    fn drop_unchanged_attributes(&mut self) {
        let (Value::Object(before), Value::Object(after)) = (&mut self.before, &mut self.after) else { return };
        before.retain(|name, value| {
            let is_unchanged = name != "id" && after.get(name) == Some(value);
            if is_unchanged {
                after.remove(name);
            }
            !is_unchanged
        });
    }
}
