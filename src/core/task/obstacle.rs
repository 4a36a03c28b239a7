//! Obstacles: what is blocking a task, and how each one clears.
//!
//! To add an obstacle, add a row to the table below and the check that detects it to `gate.rs`. The behavior of the
//! scheduler, requests, reports, metrics and notifications is derived from the row.

use std::fmt;

use jiff::Timestamp;

use super::RunKind;

const ALL: &[RunKind] = RunKind::ALL;
const APPLY_DRIFT_DESTROY: &[RunKind] = &[RunKind::Apply, RunKind::FirstApply, RunKind::DriftCheck, RunKind::Destroy];
const REGULAR_RUNS: &[RunKind] = &[RunKind::Apply, RunKind::DriftCheck];
const APPLIES: &[RunKind] = &[RunKind::Apply, RunKind::FirstApply];
const WRITES: &[RunKind] = &[RunKind::Apply, RunKind::FirstApply, RunKind::Destroy];
/// The run kinds that may contact a device.
const DEVICE_RUNS: &[RunKind] =
    &[RunKind::Apply, RunKind::FirstApply, RunKind::DriftCheck, RunKind::Inspect, RunKind::Terraform, RunKind::Destroy];
const NONE: &[RunKind] = &[];

macro_rules! obstacles {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, stops $stops:expr, waiver $waiver:ident, $wait:ident,
       [$($tag:ident),*];)*) => {
        /// The kinds of obstacle, in priority order. The reason shown for an out-of-sync task is its first obstacle
        /// that needs an operator's decision, or else its first obstacle.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ObstacleKind {
            $($(#[$doc])* $kind,)*
        }

        impl ObstacleKind {
            /// All obstacle kinds, in priority order.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            fn row(self) -> Row {
                match self {
                    $(Self::$kind => Row {
                        name: $name, stops: $stops, waiver: Waiver::$waiver, wait: WaitKind::$wait, tags: &[$(Tag::$tag),*],
                    },)*
                }
            }
        }
    };
}

obstacles! {
    /// An operator disabled the task.
    Disabled = "disabled", stops REGULAR_RUNS, waiver None, Intentional, [RefusesRuns];
    /// The leader cannot decode a stored record of the task.
    Unreadable = "unreadable", stops ALL, waiver None, OutOfSync, [RefusesRuns, AlwaysShown];
    /// The leader is missing a secret or provider block that the revision references, or the revision is too large.
    RevisionUnusable = "revision-unusable", stops APPLY_DRIFT_DESTROY, waiver None, OutOfSync, [RefusesRuns];
    /// The task has a [`Hold`](crate::hold::Hold).
    Held = "held", stops APPLY_DRIFT_DESTROY, waiver None, OutOfSync, [EndsWait, RefusesRuns, AlwaysShown];
    /// The task uses a feature that an agent in the cluster does not support.
    ClusterVersion = "cluster-version", stops REGULAR_RUNS, waiver None, Delay, [NeedsChange, RefusesRuns];
    /// An operator paused the cluster.
    Paused = "paused", stops APPLY_DRIFT_DESTROY, waiver Force, Intentional, [];
    /// The task references a target, window or task that is not defined on the leader.
    Undefined = "undefined", stops DEVICE_RUNS, waiver None, Delay, [RefusesRuns];
    /// The task's windows do not allow it to apply now.
    Window = "window", stops WRITES, waiver Force, Intentional, [];
    /// The leader is reading Terraform states to determine whether the task was renamed.
    RenameCheck = "rename-check", stops ALL, waiver None, Delay, [];
    /// A previous leader's run may still be in progress.
    FormerRun = "former-run", stops ALL, waiver None, Delay, [];
    /// A source has not sent its first response.
    NoInputs = "no-inputs", stops ALL, waiver None, Delay, [];
    /// The task needs the outputs of a task that has not stored any.
    NoOutputs = "no-outputs", stops DEVICE_RUNS, waiver None, Delay, [EndsWait];
    /// The task's first apply is waiting for an earlier task's first successful run.
    EarlierTask = "earlier-task", stops APPLIES, waiver None, Delay, [EndsWait, MayStall];
    /// `min_instances`, `max_change_percent` or the default guard rejects the current inputs.
    Guard = "guard", stops REGULAR_RUNS, waiver AcceptLoss, Delay, [AsksForRun, RefusesRuns];
    /// The task failed too many times in a row.
    Parked = "parked", stops REGULAR_RUNS, waiver Request, Delay, [BeforeOverride, Retried, AlwaysShown];
    /// The task is deferred to the next leader because of a leadership transfer.
    HandOver = "hand-over", stops ALL, waiver None, Delay, [];
    /// One of the task's targets is in use, or was used too recently.
    Target = "target", stops DEVICE_RUNS, waiver None, Delay, [];
    /// The latest revision failed validation. Runs use the previous revision.
    RevisionRejected = "revision-rejected", stops NONE, waiver None, OutOfSync, [AboutEdit, Partial];
    /// The leader's files wait for a reload, a provider block or a cluster version.
    FilesWait = "files-wait", stops NONE, waiver None, OutOfSync, [NeedsChange, AboutEdit, Partial];
    /// A query is failing, so changes go undetected. Runs use its last response.
    SourceFailing = "source-failing", stops NONE, waiver None, OutOfSync, [Partial];
    /// Two blocks give one key different addresses or ports. Runs get the instance of the first block.
    KeyConflict = "key-conflict", stops NONE, waiver None, OutOfSync, [NeedsChange, Partial];
    /// The command of a task with `per_service` failed for some services. It applied all others.
    FailedServices = "failed-services", stops NONE, waiver None, OutOfSync, [Partial, Reported];
    /// The command applied some instances that the device cannot use yet.
    UnreadyInstances = "unready-instances", stops NONE, waiver None, OutOfSync, [Partial, Reported];

    // The remaining kinds block no run. They describe the progress of the next run, or why none is due.

    /// A plan is awaiting approval.
    Approval = "approval", stops NONE, waiver None, Delay, [Decision];
    /// No member can execute the run. The scheduler keeps retrying.
    NoExecutor = "no-executor", stops NONE, waiver None, Delay, [MayStall];
    /// The task has templates, and is not bound to one member. This one does block runs, but clients read its name as the
    /// kind above.
    UnboundTemplates = "no-executor", stops REGULAR_RUNS, waiver None, OutOfSync, [NeedsChange, RefusesRuns, AlwaysShown];
    /// The task has a running process.
    Running = "running", stops NONE, waiver None, Delay, [];
    /// The last apply hit a state lock that does not belong to a lost run, or that could not be released.
    StateLocked = "state-locked", stops NONE, waiver None, Delay, [BeforeOverride, AsksForRun];
    /// An attempt failed and will be retried.
    Retry = "retry", stops NONE, waiver None, Delay, [BeforeOverride, Retried];
    /// The task is buffering triggers.
    BufferPeriod = "buffer-period", stops NONE, waiver None, Delay, [];
    /// Other runs use all capacity.
    Queued = "queued", stops NONE, waiver None, Delay, [];
    /// An operator rejected the plan.
    Rejected = "rejected", stops NONE, waiver None, Delay, [AsksForRun, Decision];
    /// An operator canceled the last run.
    Cancelled = "cancelled", stops NONE, waiver None, Delay, [BeforeOverride, AsksForRun, Decision];
    /// All attempts of the last run failed.
    Failed = "failed", stops NONE, waiver None, Delay, [BeforeOverride, AsksForRun, Retried];
    /// A run on a paused machine outlived a later run, and may have undone it.
    StaleRun = "stale-run", stops NONE, waiver None, Delay, [BeforeOverride, AsksForRun];
    /// Another task in the chain must add or remove an instance first. Runs still apply all other changes.
    Order = "order", stops NONE, waiver None, OutOfSync, [BeforeOverride, Partial];
    /// A task without `per_service` has only failing instances, which it keeps. Operators see this as a guard, because the
    /// same override removes them.
    OnlyKept = "guard", stops NONE, waiver None, OutOfSync, [AsksForRun, Partial];
    /// The task was created or enabled without a run.
    NotRun = "not-run", stops NONE, waiver None, Intentional, [AsksForRun];
}

struct Row {
    name: &'static str,
    stops: &'static [RunKind],
    waiver: Waiver,
    wait: WaitKind,
    tags: &'static [Tag],
}

/// A property of some kinds of obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tag {
    /// The obstacle concerns only a change to the task, so the current revision keeps running.
    AboutEdit,
    /// The obstacle is shown as the task's activity even if no run is due.
    AlwaysShown,
    /// The obstacle's command, if it has one, requests a run.
    AsksForRun,
    /// The obstacle's next step replaces the advice to override a guard, because an override does not resolve it.
    BeforeOverride,
    /// The obstacle results from, or waits for, an operator's decision, so it is not a fault.
    Decision,
    /// A caller stops waiting for its run if an operator must act. Other kinds are intended, or tend to clear.
    EndsWait,
    /// The obstacle refuses no request, but may never clear by itself.
    MayStall,
    /// An operator must upgrade an agent or change its files, even if the obstacle has no command.
    NeedsChange,
    /// The obstacle keeps the task out of sync while its runs continue.
    Partial,
    /// The leader refuses the run that another obstacle asks for.
    RefusesRuns,
    /// The command of a successful run reported the obstacle, and the run is retried like a failed one.
    Reported,
    /// The obstacle's time is that of the next retry.
    Retried,
}

/// What allows a requested run to bypass an obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiver {
    /// The obstacle cannot be bypassed.
    None,
    /// Any run request bypasses the obstacle.
    Request,
    /// An override accepts the instances that were lost up to that time: see [`AcceptedLoss`](super::AcceptedLoss).
    AcceptLoss,
    /// `-force` bypasses the obstacle, if it existed at the time of the request.
    Force,
}

/// How an obstacle affects sync status and alerting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitKind {
    /// The obstacle matters only while the task is out of sync.
    Delay,
    /// Like `Delay`, but intended by an operator, so it raises no alert.
    Intentional,
    /// The task is out of sync for as long as the obstacle lasts.
    OutOfSync,
}

impl ObstacleKind {
    /// Returns the stable name used in the API, metrics and documentation.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// Whether this obstacle blocks runs of this kind, unless a request bypasses it.
    pub fn blocks(self, run: RunKind) -> bool {
        self.row().stops.contains(&run)
    }

    /// Whether this obstacle also blocks the commands that other obstacles suggest.
    pub fn blocks_commands(self) -> bool {
        self.row().stops == ALL || matches!(self, Self::ClusterVersion | Self::UnboundTemplates)
    }

    /// Whether `-override-guard` clears this obstacle by applying a loss.
    pub fn is_guard(self) -> bool {
        matches!(self, Self::Guard | Self::OnlyKept)
    }

    /// Whether the table gives this kind the tag.
    pub fn has(self, tag: Tag) -> bool {
        self.row().tags.contains(&tag)
    }

    /// Returns what allows a run to bypass this obstacle.
    pub fn waiver(self) -> Waiver {
        self.row().waiver
    }

    /// Returns how this obstacle affects sync status and alerting.
    pub fn wait_kind(self) -> WaitKind {
        self.row().wait
    }

    /// Whether such an obstacle may last for hours. A request for a run that it blocks is rejected instead of queued.
    pub fn is_long_lived(self, needs_operator: bool) -> bool {
        needs_operator
            || self.wait_kind() == WaitKind::Intentional
            || matches!(self, Self::ClusterVersion | Self::UnboundTemplates)
    }

    /// Creates an obstacle that clears at `time`.
    pub fn until(self, time: Timestamp, text: impl Into<String>) -> Obstacle {
        Obstacle { clears_when: ClearsWhen::At(time), ..self.self_clearing(text) }
    }

    /// Creates an obstacle that clears automatically, at an unknown time.
    pub fn self_clearing(self, text: impl Into<String>) -> Obstacle {
        Obstacle {
            kind: self,
            text: text.into(),
            clears_when: ClearsWhen::Automatic,
            suggests_rollback: false,
            alerts_when_overdue: false,
            failure: None,
        }
    }

    /// Creates an obstacle that an operator clears by running `command`.
    pub fn cleared_by(self, command: impl Into<String>, text: impl Into<String>) -> Obstacle {
        Obstacle { clears_when: ClearsWhen::OperatorAction { command: command.into() }, ..self.self_clearing(text) }
    }
}

/// A condition that is blocking or delaying a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// The kind of obstacle.
    pub kind: ObstacleKind,
    /// A human-readable message. It is visible to the `read` role, so it must not contain inputs or run output.
    pub text: String,
    /// How the obstacle clears.
    pub clears_when: ClearsWhen,
    /// Whether the task's latest revision is the likely cause, so that a rollback may help.
    pub suggests_rollback: bool,
    /// Whether the obstacle needs attention only after `warn_behind`, because it often clears without its command.
    pub alerts_when_overdue: bool,
    /// Set for [`ObstacleKind::Failed`].
    pub failure: Option<FailureNotes>,
}

/// What is known about a failed run, for screens that already show that it failed or when it is retried.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FailureNotes {
    /// What the text says besides that the run failed.
    pub detail: String,
    /// Whether a retry is pending, although the obstacle has a command. The text leaves that out.
    pub is_retried: bool,
}

/// Completes a text for a reader who is not shown the time of the retry.
pub(super) fn with_outlook(text: &str, failure: Option<&FailureNotes>) -> String {
    let is_retried = failure.is_some_and(|failure| failure.is_retried);
    if is_retried { format!("{text}. It is retried automatically") } else { text.to_owned() }
}

/// How an obstacle clears.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClearsWhen {
    /// Clears no later than this time.
    At(Timestamp),
    /// Clears automatically.
    Automatic,
    /// Clears when the task's inputs or definition change. That may take long, and no command helps.
    TaskChanges,
    /// Requires operator action.
    OperatorAction {
        /// The complete command line to run.
        command: String,
    },
}

impl Obstacle {
    /// Returns when the obstacle clears, if known.
    pub fn until(&self) -> Option<Timestamp> {
        if let ClearsWhen::At(time) = self.clears_when { Some(time) } else { None }
    }

    /// Returns the command that clears the obstacle, if one is needed.
    pub fn command(&self) -> Option<&str> {
        if let ClearsWhen::OperatorAction { command } = &self.clears_when { Some(command) } else { None }
    }

    /// Whether an operator intended this wait.
    pub fn is_intentional(&self) -> bool {
        self.kind.wait_kind() == WaitKind::Intentional
    }

    /// Whether the obstacle [may last for hours](ObstacleKind::is_long_lived).
    pub fn is_long_lived(&self) -> bool {
        self.kind.is_long_lived(matches!(self.clears_when, ClearsWhen::OperatorAction { .. } | ClearsWhen::TaskChanges))
    }

    /// Returns the text, and whether a retry is pending.
    pub fn full_text(&self) -> String {
        with_outlook(&self.text, self.failure.as_ref())
    }
}

/// The command that makes an agent read its configuration files again.
pub const RELOAD_COMMAND: &str = "quorate reload";

/// Returns the command that runs a task again.
pub fn retry_command(task: &str) -> String {
    format!("quorate task retry {task}")
}

impl fmt::Display for Obstacle {
    /// Formats one line that includes the obstacle's documented name and the command that clears it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A guard's text has the name only in its advice.
        if self.kind.is_guard() || !self.text.contains(self.kind.name()) {
            write!(f, "{}: ", self.kind.name())?;
        }
        f.write_str(&self.full_text())?;
        self.command().map_or(Ok(()), |command| write!(f, ". To continue, run: {command}"))
    }
}
