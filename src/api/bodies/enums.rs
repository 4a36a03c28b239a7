//! The enums in response bodies. Most are the core's own, so that the API cannot miss one of their variants.

use quorate_cluster::member::MemberState;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::access::{AnonymousPolicy, Role};
use quorate_core::health::{HealthStatus, ProblemKind};
use quorate_core::registry::DefinitionDiff;
use quorate_core::resource_changes::Action;
use quorate_core::task::report::{RunResult, Status};
use quorate_core::task::{ChangeAction, ChangedKind, ObstacleKind};

use super::open_enum::{ApiEnum, api_enum};

api_enum!(Action: Create, Update, Replace, Delete, Move, Import, Forget, Changed, Gone);
api_enum!(AnonymousPolicy: Deny, Read, Write);
api_enum!(ChangeAction: Added = "added", Removed = "removed", Changed = "changed");
api_enum!(ChangedKind: Service, CatalogService, Key, Member, Variable, Definition, Module);
api_enum!(DefinitionDiff: Changed = "changed", OnlyHere = "only-here", MissingHere = "missing-here");
api_enum!(HealthStatus: Healthy, Degraded, Unavailable);
api_enum!(LeadershipMode: Quorum = "quorum", Alive = "alive");
api_enum!(MemberState: Alive, Suspect, Down, Left);
api_enum!(ProblemKind: NoLeader, Down, Stopped, MissingVote, CannotReplicate, CannotWork, TooOld, Witness, Certificate);
api_enum!(Role: Read, Operate, Admin);
api_enum!(RunResult: Success, Failure, Cancelled, TimedOut, Planned, Interrupted);
api_enum!(Status: Successful, Errored, Critical, Unknown);

impl ApiEnum for ObstacleKind {
    const VARIANTS: &'static [Self] = Self::ALL;

    fn api_name(self) -> &'static str {
        self.name()
    }
}

api_enum! {
    /// What a task is doing.
    pub enum ActivityState {
        Idle = "idle",
        Buffering = "buffering",
        Running = "running",
        Retrying = "retrying",
        Waiting = "waiting",
    }
}

api_enum! {
    /// Whether a task has applied all changes.
    pub enum SyncState {
        InSync = "in-sync",
        Behind = "behind",
    }
}

api_enum! {
    /// Whether a run has finished.
    pub enum RunState {
        Running = "running",
        Ended = "ended",
    }
}

api_enum! {
    /// The place of a revision in its task's history.
    pub enum RevisionStatus {
        Current = "current",
        Candidate = "candidate",
        Rejected = "rejected",
        Replaced = "replaced",
    }
}
