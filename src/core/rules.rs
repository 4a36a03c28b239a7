//! Agent rules that the simulator can disable, one at a time, to prove that its checkers catch the violation.

/// A rule from docs/internals/protocol.md, "Write ordering".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The coordinator's writes take effect in the order of its decisions (O1).
    OrderedWrites,
    /// Responses and published task status wait until all preceding writes are committed (O2).
    RespondAfterCommit,
    /// Reads and writes wait for earlier writes to the same register (O3).
    WaitForEarlierWrites,
    /// An agent reports tasks as current only after loading them from the store (O4).
    ReportAfterRecovery,
    /// A deleted task's journal entry is retained until its run is guaranteed to have exited (O5).
    FenceOutlivesTask,
    /// A change during a new task's first run triggers another run (O6).
    FirstRunSeesChanges,
    /// A new schedule starts from the current time (O7).
    ScheduleFromNow,
    /// A scheduled command that exits with status 0 within its grace period has succeeded (O8).
    SuccessWithinGrace,
    /// A new leader loads the pause before starting any run (O9).
    PauseOutlivesLeader,
    /// A new leader loads the holds before starting any run (O10).
    HoldOutlivesLeader,
    /// An event is published only after the corresponding writes are committed (O11).
    PublishAfterCommit,
    /// A cancellation is persisted, so that no later leader continues or repeats the run (O12).
    CancelOutlivesLeader,
    /// Only the latest plan can be approved or rejected, and only once (O13).
    DecideOnce,
    /// A task is disabled before its resources are destroyed (O14).
    DisableBeforeDestroy,
    /// A drain is persisted, so that no later leader assigns a run to the member (O15).
    DrainOutlivesLeader,
    /// A scheduled command's success is recorded even if its agent died or lost its lease (O16).
    LateSuccess,
    /// A plan is not applied if the review settings changed or an operator replaced the state (O17).
    StalePlanIsRejected,
    /// An exit report ends the wait for an interrupted run (X1).
    ExitEndsWait,
    /// A run that was presumed dead is killed when its agent reports it (X2).
    StaleRunIsKilled,
    /// A task runs again if a run that was presumed dead outlived the start of a later apply (X3).
    StaleRunIsRepaired,
    /// The hold for an unsaved state becomes a `lost-apply` warning once a later apply succeeds or stores its state (X4).
    LaterApplyEndsHold,
    /// A run receives the location where the previous run stored the Terraform state (W1).
    StateLocation,
    /// Holds for unsaved states and lost applies survive a restore (W2).
    RestoreKeepsHolds,
    /// Scheduled runs that were due before a restore are treated as done (W3).
    RestoreSkipsMissedTicks,
    /// No run is skipped because of a success before a restore (W4).
    NoSkipAfterRestore,
    /// A new task is held if it would do the same work as a removed task that has resources (W5).
    RenamedTaskIsHeld,
    /// A new task whose condition or variables differ from the removed task's is not held (W5).
    UnrelatedTaskIsNotHeld,
    /// A run takes no task settings from the leader's configuration files (T1).
    RunUsesOnlyRevision,
    /// Configuration files take effect when they change, not merely because they differ (T2).
    AdoptOnlyChangedFiles,
    /// Configuration files that all agents have take effect, even if they match an earlier revision (T3).
    AdoptRevertedFiles,
    /// A new, unvalidated revision is persisted before the reload request returns (T4).
    CandidateIsStored,
    /// A Terraform command that writes state stores the revision that it uses (T5).
    StoreBeforeWrite,
    /// A new task inherits no revision from a previous task with the same name (T6).
    NewTaskInheritsNothing,
    /// A task that inherits another task's state also inherits its pinned module and provider versions (T7).
    PinsFollowState,
    /// A planned revision is rejected if the task's revision has changed since (T8).
    OneDeploymentWins,
    /// After a restore, a task whose configuration files differ from the snapshot waits for an operator (T9).
    RestoreComparesFiles,
    /// A deployment applies the plan that it showed (T10).
    DeploymentAppliesPlan,
    /// Files do not undo a deployment, rollback or deletion (T11).
    OperatorOwnsTask,
    /// Reading a module also checks the configuration on disk (T12).
    FilesAreReadTogether,
    /// Files that were replaced do not take effect just because the remaining voters have them (T13).
    OutdatedFilesAreIgnored,
    /// Files stay outdated until every voter, even one that is down, has had the newer ones (T14).
    AllVotersSettle,
    /// A voter that fails during a change is still needed for it (T15).
    DeathIsNoAgreement,
    /// A voter that was down before a change is needed once it has returned (T16).
    ReturningVoterIsNeeded,
    /// The files own a task again only when those of every voter match the revision (T17).
    AllVotersEndOwnership,
    /// A plan is applied only with the inputs that it was generated for, even if its fingerprint is unknown.
    PlanIsBoundToInputs,
    /// A task is out of sync if its condition's data changed since its last successful run.
    CompareInputs,
    /// A task is out of sync if its revision changed since its last successful run.
    CompareRevision,
    /// A pause or closed window never rejects a command that an obstacle suggests.
    SuggestedCommandsAreAllowed,
    /// A task receives a new instance only once its upstream tasks are guaranteed to have it.
    AdditionsForward,
    /// A task keeps a removed instance while a downstream task may still have it.
    RemovalsBackward,
    /// A guard counts an instance as missing even while a chain retains it until its replacement arrives.
    PlaceholdersAreMissing,
    /// A new leader reads what the tasks of a chain have applied and attempted.
    ProgressOutlivesLeader,
    /// A previous leader's run holds its targets until it is guaranteed to have exited.
    TargetOutlivesLeader,
    /// A pool uses the last applied instances of a source that does not respond to a new leader.
    StaleSourceKeepsInstances,
}

/// The set of enabled rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rules {
    #[cfg(any(test, feature = "testing"))]
    disabled: Option<Rule>,
}

impl Rules {
    /// Enables all rules except `rule`. Only available in test builds.
    #[cfg(any(test, feature = "testing"))]
    pub fn without(rule: Rule) -> Self {
        Self { disabled: Some(rule) }
    }

    /// Whether `rule` is enabled. Always `true` in production builds.
    pub fn is_enabled(self, rule: Rule) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.disabled != Some(rule);
        #[cfg(not(any(test, feature = "testing")))]
        {
            let _: (Self, Rule) = (self, rule);
            true
        }
    }
}
