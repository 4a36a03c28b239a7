//! Checks a revision's first apply in a new location: from a stored copy, or on another agent if the module depends on
//! its path.
//!
//! A module may read files that are not part of the revision, so such a run plans before it applies. If the plan
//! deletes a resource of the last successful apply, a second plan with that apply's inputs shows whether the inputs are
//! the cause. If they are not, an operator must approve the plan.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::plan::first_run::{changed_by_module_path, deleted_resources};
use quorate_core::records::{LAST_APPLY, LastApply};
use quorate_core::task::Inputs;
use quorate_guardian::Exit;
use quorate_terraform::revision::ModuleLayout;
use quorate_terraform::{StepKind, steps, workspace};
use tracing::{debug, warn};

use super::attempt_error::{AttemptError, blocking};
use super::fingerprint::module_inputs;
use super::review::read_plan;
use super::working_dir::WorkingDir;

/// Maximum number of resources listed in a message. The plan lists them all.
const LISTED_RESOURCES_MAX: usize = 3;

/// The result of checking a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Continue with the task's normal review.
    Pass,
    /// The plan needs approval for this reason.
    NeedsApproval(String),
    /// The second plan overwrote this one, and its data sources may have written files. Plan and check again.
    Replan,
}

/// Checks the plan for a revision's first apply in a new location.
pub(super) struct FirstRunCheck<'a> {
    workspace: &'a WorkingDir<'a>,
    last_apply: LastApply,
    /// See [`ModuleLayout::exposed_paths`].
    paths: Vec<(String, String)>,
    /// The resources deleted by the plan with the last applied inputs, once known.
    baseline_deletions: OnceLock<BTreeSet<String>>,
}

impl<'a> FirstRunCheck<'a> {
    /// Creates the safety check for a revision's first apply in this directory, or returns `None` if this run needs
    /// none.
    pub(super) async fn if_needed(workspace: &'a WorkingDir<'a>) -> Result<Option<Self>, AttemptError> {
        let run = workspace.run;
        let Some(revision) = run.revision.as_ref().filter(|it| run.start.kind.applies() && it.id().is_some()) else {
            return Ok(None);
        };
        let inspect = |placement: &ModuleLayout| {
            let (applied_by, paths) = (placement.last_applied_run(), placement.exposed_paths());
            let is_new_copy = applied_by.is_none() && placement.copied_packages().next().is_some();
            (is_new_copy || !paths.is_empty() || placement.uses_external_paths()).then_some((applied_by, paths))
        };
        let Some((applied_by, paths)) = revision.with_placement(&workspace.program, inspect).await? else {
            return Ok(None);
        };
        let key = LAST_APPLY.register.key(&run.start.task);
        let stored_bytes =
            run.wait_for(workspace.terraform.revisions.replica.get(&key)).await?.map_err(AttemptError::failed)?;
        let last_apply =
            runtime::spawn_blocking(move || LAST_APPLY.decode(&stored_bytes?)).await.map_err(AttemptError::failed)?;
        let last_apply = last_apply.filter(|last_apply| {
            Some(last_apply.revision) == revision.id() && applied_by != Some(last_apply.run.to_string())
        });
        Ok(last_apply.map(|last_apply| Self { workspace, last_apply, paths, baseline_deletions: OnceLock::new() }))
    }

    /// Checks whether a JSON plan changes or deletes resources only because the module now runs in a different
    /// location.
    pub(super) async fn check_plan(&self, json: &[u8]) -> Result<Verdict, AttemptError> {
        let run = self.workspace.run;
        let plan = read_plan(json)?;
        let moved_resources = changed_by_module_path(&plan, &self.paths);
        let mut deletions = deleted_resources(&plan, self.last_apply.resources.as_ref());
        if !moved_resources.is_empty() {
            return Ok(self.require_approval(
                "change",
                &moved_resources,
                "because a nested module has a different path there",
            ));
        }
        if !deletions.is_empty() && self.last_apply.inputs() != run.start.inputs {
            let Some(baseline_deletions) = self.baseline_deletions.get() else {
                let baseline_deletions = self.plan_last_inputs().await?;
                self.baseline_deletions.get_or_init(|| baseline_deletions);
                return Ok(Verdict::Replan);
            };
            deletions.retain(|address| baseline_deletions.contains(*address));
        }
        let reason = "even with the last applied inputs: the module may read files that are missing on this agent";
        Ok(if deletions.is_empty() { Verdict::Pass } else { self.require_approval("delete", &deletions, reason) })
    }

    fn require_approval(&self, verb: &str, resources: &BTreeSet<&str>, reason: &str) -> Verdict {
        let run = self.workspace.run;
        let mut resource_list = resources.iter().take(LISTED_RESOURCES_MAX).copied().collect::<Vec<_>>().join(", ");
        if resources.len() > LISTED_RESOURCES_MAX {
            resource_list = format!("{resource_list} and {} more", resources.len() - LISTED_RESOURCES_MAX);
        }
        let text =
            run.mask().redact_text(&format!("the first run on {} would {verb} {resource_list} {reason}", run.me));
        warn!(task = run.start.task.as_str(), "{text}");
        run.log_message(&text);
        Verdict::NeedsApproval(text)
    }

    /// Returns the resources that a plan with the last applied inputs deletes. Empty if that plan fails, because it may
    /// look up an instance that no longer exists.
    async fn plan_last_inputs(&self) -> Result<BTreeSet<String>, AttemptError> {
        let run = self.workspace.run;
        run.log_message(
            "the first run on this agent would delete resources: checking with the last applied inputs; that \
             plan is not applied",
        );
        let result = self.plan_with(&self.last_apply.inputs()).await;
        self.write_inputs(&run.start.inputs).await?;
        match result {
            Err(AttemptError::Failed(reason)) => {
                warn!(task = run.start.task.as_str(), reason = reason, "failed to check the deletions of a first run");
                run.log_message("failed to plan with the last applied inputs; continuing without that check");
                Ok(BTreeSet::new())
            }
            result => result,
        }
    }

    async fn plan_with(&self, inputs: &Inputs) -> Result<BTreeSet<String>, AttemptError> {
        let (workspace, mut json) = (self.workspace, Vec::new());
        self.write_inputs(inputs).await?;
        for kind in [StepKind::SavePlan, StepKind::ShowPlan] {
            let step = steps::step(&workspace.binary, &workspace.run.start.task, kind);
            let result = workspace.step(step, &workspace.env, &mut json).await?;
            match (kind, result.exit) {
                (StepKind::SavePlan, Exit::Code(0)) => return Ok(BTreeSet::new()),
                (_, Exit::Code(0 | 2)) => {}
                _ => return Err(AttemptError::Failed(result.with_tail(kind.as_str()))),
            }
        }
        let plan = read_plan(&json)?;
        Ok(deleted_resources(&plan, None).into_iter().map(str::to_owned).collect_set())
    }

    async fn write_inputs(&self, inputs: &Inputs) -> Result<(), AttemptError> {
        let (run, inputs) = (self.workspace.run, module_inputs(inputs));
        let secrets = run.secrets.clone();
        blocking(move || workspace::write_inputs(&secrets.spec.working_dir, &secrets.spec, &inputs)).await?;
        run.chown_directory().await
    }
}

/// Records that this run applied the revision, so that later runs in this directory skip the check for unexpected
/// deletions.
pub(super) async fn record_applied(workspace: &WorkingDir<'_>) {
    let (Some(revision), run) = (&workspace.run.revision, workspace.run.start.run) else { return };
    let result = revision.with_placement(&workspace.program, move |it| it.record_applied(&run.to_string())).await;
    if !matches!(result, Ok(Ok(()))) {
        debug!(
            task = workspace.run.start.task.as_str(),
            noted = ?result,
            "failed to record the apply: the next run is checked as a first run"
        );
    }
}
