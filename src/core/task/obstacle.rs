//! What is in the way of a task, and what ends the wait.
//!
//! A new obstacle is one row of the table below, and the line that finds it in `gate.rs`. Scheduler, requests,
//! reports, metrics and notices follow from the row.

use std::fmt;

use chrono::{DateTime, Local};

use super::RunKind;

const ALL: &[RunKind] = RunKind::ALL;
const CHANGES: &[RunKind] = &[RunKind::Apply, RunKind::FirstApply, RunKind::DriftCheck, RunKind::Destroy];
const OWN: &[RunKind] = &[RunKind::Apply, RunKind::DriftCheck];
const APPLIES: &[RunKind] = &[RunKind::Apply, RunKind::FirstApply];
const WRITES: &[RunKind] = &[RunKind::Apply, RunKind::FirstApply, RunKind::Destroy];
/// All that may reach a device.
const PLANS: &[RunKind] =
    &[RunKind::Apply, RunKind::FirstApply, RunKind::DriftCheck, RunKind::Inspect, RunKind::Terraform, RunKind::Destroy];
const NONE: &[RunKind] = &[];

macro_rules! obstacles {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, stops $stops:expr, $waiver:expr, $wait:expr;)*) => {
        /// The kinds of obstacles. Of several, the earliest that needs a decision is shown as the reason why a task is
        /// behind, or else the earliest of all.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ObstacleKind {
            $($(#[$doc])* $kind,)*
        }

        impl ObstacleKind {
            /// All of them, in order.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            fn row(self) -> Row {
                match self {
                    $(Self::$kind => Row { name: $name, stops: $stops, waiver: $waiver, wait: $wait },)*
                }
            }
        }
    };
}

obstacles! {
    /// A person has disabled the task.
    Disabled = "disabled", stops OWN, Waiver::None, WaitKind::Chosen;
    /// The leader cannot decode a stored record of the task.
    Unreadable = "unreadable", stops ALL, Waiver::None, WaitKind::Behind;
    /// The leader lacks a secret or a provider block that the revision names, or the revision is too large.
    RevisionUnusable = "revision-unusable", stops CHANGES, Waiver::None, WaitKind::Behind;
    /// The task has a [`Hold`](crate::hold::Hold).
    Held = "held", stops CHANGES, Waiver::None, WaitKind::Behind;
    /// The task uses a feature that an agent of the cluster lacks.
    ClusterVersion = "cluster-version", stops OWN, Waiver::None, WaitKind::Delay;
    /// A person has paused the cluster.
    Paused = "paused", stops CHANGES, Waiver::Force, WaitKind::Chosen;
    /// The task names a target, a window or a task that the leader does not know.
    Undefined = "undefined", stops PLANS, Waiver::None, WaitKind::Delay;
    /// The windows of the task do not let it apply now.
    Window = "window", stops WRITES, Waiver::Force, WaitKind::Chosen;
    /// The leader reads states to find out whether the task is a renamed one.
    RenameCheck = "rename-check", stops ALL, Waiver::None, WaitKind::Delay;
    /// A run of a former leader may still be alive.
    FormerRun = "former-run", stops ALL, Waiver::None, WaitKind::Delay;
    /// A source has not given its first answer.
    NoInputs = "no-inputs", stops ALL, Waiver::None, WaitKind::Delay;
    /// A task whose outputs it takes has stored none.
    NoOutputs = "no-outputs", stops PLANS, Waiver::None, WaitKind::Delay;
    /// Its first apply waits for the first success of a task before it.
    EarlierTask = "earlier-task", stops APPLIES, Waiver::None, WaitKind::Delay;
    /// `min_instances` or `max_change_percent` refuses the present inputs.
    Guard = "guard", stops OWN, Waiver::Loss, WaitKind::Delay;
    /// The task has failed too often in a row.
    Parked = "parked", stops OWN, Waiver::Request, WaitKind::Delay;
    /// This leader leaves the task to the next one.
    HandOver = "hand-over", stops ALL, Waiver::None, WaitKind::Delay;
    /// One of its targets is in use, or was used a short time ago.
    Target = "target", stops PLANS, Waiver::None, WaitKind::Delay;
    /// The newest revision has failed its validation. Runs use the one before.
    RevisionRejected = "revision-rejected", stops NONE, Waiver::None, WaitKind::Behind;
    /// An agent has changed files that do not count yet.
    FilesWait = "files-wait", stops NONE, Waiver::None, WaitKind::Behind;
    /// A query fails, so changes go unnoticed. Runs get its last answer.
    SourceFailing = "source-failing", stops NONE, Waiver::None, WaitKind::Behind;

    // The rest stops no run. It says how far the next run has come, or why none is due.

    /// A plan waits for a person.
    Approval = "approval", stops NONE, Waiver::None, WaitKind::Delay;
    /// No member takes the run. The scheduler keeps asking.
    NoExecutor = "no-executor", stops NONE, Waiver::None, WaitKind::Delay;
    /// The task has a process.
    Running = "running", stops NONE, Waiver::None, WaitKind::Delay;
    /// The last apply has met a lock of the state that is not that of a lost run, or could not be released.
    StateLocked = "state-locked", stops NONE, Waiver::None, WaitKind::Delay;
    /// An attempt has failed, and the next one follows.
    Retry = "retry", stops NONE, Waiver::None, WaitKind::Delay;
    /// The task gathers more triggers.
    BufferPeriod = "buffer-period", stops NONE, Waiver::None, WaitKind::Delay;
    /// Other runs use all capacity.
    Queued = "queued", stops NONE, Waiver::None, WaitKind::Delay;
    /// A person has rejected the plan.
    Rejected = "rejected", stops NONE, Waiver::None, WaitKind::Delay;
    /// A person has cancelled the last run.
    Cancelled = "cancelled", stops NONE, Waiver::None, WaitKind::Delay;
    /// The last run has failed with all its attempts.
    Failed = "failed", stops NONE, Waiver::None, WaitKind::Delay;
    /// A run on a paused machine outlived a later run, and may have undone it.
    StaleRun = "stale-run", stops NONE, Waiver::None, WaitKind::Delay;
    /// Another task of its chain must add or remove an instance first. Its runs make all other changes.
    Order = "order", stops NONE, Waiver::None, WaitKind::Behind;
    /// The task was created or enabled without a run.
    NotRun = "not-run", stops NONE, Waiver::None, WaitKind::Chosen;
}

struct Row {
    name: &'static str,
    stops: &'static [RunKind],
    waiver: Waiver,
    wait: WaitKind,
}

/// What lets one requested run pass an obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiver {
    /// Nothing.
    None,
    /// The request itself.
    Request,
    /// The request, for the loss of instances at its time: see [`Accepted`](super::Accepted).
    Loss,
    /// `-force`, if the obstacle was there at the time of the request.
    Force,
}

/// What an obstacle means for those who watch the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitKind {
    /// It matters only while the task is behind.
    Delay,
    /// The same, and a person has chosen it, so it alarms nobody.
    Chosen,
    /// The task is behind for as long as it lasts.
    Behind,
}

impl ObstacleKind {
    /// The name in the API, in metrics and in the manual. It never changes.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// Whether a run of this kind needs a waiver to start.
    pub fn stops(self, run: RunKind) -> bool {
        self.row().stops.contains(&run)
    }

    /// Whether it keeps the commands from working that other obstacles name.
    pub fn blocks_commands(self) -> bool {
        self.row().stops == ALL || self == Self::ClusterVersion
    }

    /// What lets a run pass.
    pub fn waiver(self) -> Waiver {
        self.row().waiver
    }

    /// What it means for those who watch the task.
    pub fn wait(self) -> WaitKind {
        self.row().wait
    }

    /// An obstacle that ends at this time.
    pub fn until(self, time: DateTime<Local>, text: impl Into<String>) -> Obstacle {
        Obstacle { kind: self, text: text.into(), ends: Ends::At(time) }
    }

    /// An obstacle that ends without a command, at an unknown time.
    pub fn by_itself(self, text: impl Into<String>) -> Obstacle {
        Obstacle { kind: self, text: text.into(), ends: Ends::ByItself }
    }

    /// An obstacle that this command ends.
    pub fn by_person(self, command: impl Into<String>, text: impl Into<String>) -> Obstacle {
        Obstacle { kind: self, text: text.into(), ends: Ends::ByPerson { command: command.into() } }
    }
}

/// One thing that is in the way of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// Its kind.
    pub kind: ObstacleKind,
    /// A sentence for people. The role `read` sees it, so it has no inputs and no output of a run.
    pub text: String,
    /// What ends it.
    pub ends: Ends,
}

/// What ends an obstacle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ends {
    /// This time, at the latest.
    At(DateTime<Local>),
    /// Something that needs no command.
    ByItself,
    /// A person.
    ByPerson {
        /// A whole command line.
        command: String,
    },
}

impl Obstacle {
    /// The time that ends it.
    pub fn until(&self) -> Option<DateTime<Local>> {
        if let Ends::At(time) = self.ends { Some(time) } else { None }
    }

    /// The command that ends it.
    pub fn command(&self) -> Option<&str> {
        if let Ends::ByPerson { command } = &self.ends { Some(command) } else { None }
    }

    /// Whether a person has chosen this wait.
    pub fn is_chosen(&self) -> bool {
        self.kind.wait() == WaitKind::Chosen
    }

    /// Whether it may last for hours. A request for a run that it stops is refused, and does not wait.
    pub fn is_lasting(&self) -> bool {
        self.command().is_some() || self.is_chosen() || self.kind == ObstacleKind::ClusterVersion
    }
}

impl fmt::Display for Obstacle {
    /// One line with the command, and with the name under which the manual explains it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.text.contains(self.kind.name()) {
            write!(f, "{}: ", self.kind.name())?;
        }
        f.write_str(&self.text)?;
        self.command().map_or(Ok(()), |command| write!(f, ". To go on, run: {command}"))
    }
}
