//! The cluster version, and the features that it allows.
//!
//! Each agent announces the latest version that it supports. The cluster stores one version, which every potential
//! leader supports (docs/internals/protocol.md, "Cluster version"). A record or message that an older agent would
//! misread, ignore or destroy needs a [`Feature`]. Only writing and sending are gated: an agent reads everything that
//! its binary understands.
//!
//! `leadership::version` stores and raises the version, and rejects older claimants.

use std::fmt;

use quorate_proto::MemberId;
use quorate_proto::identity::Versions;

use super::member::MemberState;
use super::view::MemberView;

/// The lowest version that this binary leads a cluster at. It reads the data of all earlier versions.
pub const OLDEST: u8 = Versions::SUPPORTED.min;
/// The highest version that this binary supports.
pub const NEWEST: u8 = Versions::SUPPORTED.max;

/// Something that agents below a version would misread, ignore or destroy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The successes of a task's upstream tasks do not trigger it.
    OrderOnly,
    /// A task keeps the failing instances of a service, and its command can fail for some services only.
    PerService,
    /// Messages between agents have a field for each cause that the receiver decides by.
    TypedCauses,
    /// The cluster records the latest commit of each task directory.
    DirectoryCommits,
    /// An agent does not run a task with a provider address that the task has left.
    RetiredAddresses,
    /// An executor reports that an unsuccessful attempt began no change.
    NothingChanged,
    /// Instance changes run early, and a revision tells a written buffer period from the default.
    EarlyRuns,
    /// A task renders files.
    Templates,
}

impl Feature {
    /// Returns the first cluster version that supports this feature.
    pub const fn since(self) -> u8 {
        match self {
            Self::OrderOnly => 12,
            Self::PerService => 13,
            Self::TypedCauses
            | Self::DirectoryCommits
            | Self::RetiredAddresses
            | Self::NothingChanged
            | Self::EarlyRuns
            | Self::Templates => 14,
        }
    }

    /// Returns the feature's name for messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OrderOnly => "`order_only = true`",
            Self::PerService => "`per_service = true`",
            Self::TypedCauses => "a message with a typed cause",
            Self::DirectoryCommits => "recording a directory's commit",
            Self::RetiredAddresses => "retiring a provider address",
            Self::NothingChanged => "reporting an attempt without changes",
            Self::EarlyRuns => "an early run",
            Self::Templates => "a `template` block",
        }
    }
}

/// The cluster version as one agent knows it. On the leader it is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterVersion {
    /// The version, which never decreases. An older agent cannot become the leader or a voter, or execute runs.
    pub number: u8,
    /// The voters and live members that support a lower version than this binary, sorted by ID. `None` is an absent
    /// voter whose version is unknown.
    pub older_agents: Vec<(MemberId, Option<u8>)>,
}

impl Default for ClusterVersion {
    /// Returns the version of a cluster in which every agent runs this binary.
    fn default() -> Self {
        Self { number: NEWEST, older_agents: Vec::new() }
    }
}

impl ClusterVersion {
    pub(super) fn new(number: u8, members: &[MemberView]) -> Self {
        let is_older = |member: &&MemberView| match member.version {
            Some(version) => {
                let is_live = matches!(member.state, MemberState::Alive | MemberState::Suspect);
                (member.voter || is_live) && version < NEWEST.max(number)
            }
            None => number < NEWEST,
        };
        let older_agents = members.iter().filter(is_older).map(|member| (member.id.clone(), member.version)).collect();
        Self { number, older_agents }
    }

    /// Whether the feature may be used now.
    pub fn allows(&self, feature: Feature) -> bool {
        self.number >= feature.since()
    }

    /// Checks that the feature may be used now. The error lists the agents to upgrade.
    pub fn require(&self, feature: Feature) -> Result<(), VersionTooOld> {
        if self.allows(feature) {
            return Ok(());
        }
        Err(VersionTooOld {
            feature,
            version: self.number,
            agents: self.agents_below(feature.since()).cloned().collect(),
        })
    }

    /// Whether the leader may give runs to this member.
    pub fn may_execute(&self, member: &MemberId) -> bool {
        self.outdated_agents().all(|old| old != member)
    }

    /// The agents that keep the version from rising.
    pub fn blocking_agents(&self) -> impl Iterator<Item = &MemberId> {
        self.agents_below(self.number.saturating_add(1).min(NEWEST))
    }

    /// The agents that are older than the stored version.
    pub fn outdated_agents(&self) -> impl Iterator<Item = &MemberId> {
        self.older_agents.iter().filter(|(_, version)| version.is_some_and(|it| it < self.number)).map(|(id, _)| id)
    }

    /// Returns the alarm about agents that are too old, if there are any.
    pub(super) fn alarm(&self) -> Option<String> {
        let agents = names(self.outdated_agents());
        (!agents.is_empty()).then(|| {
            format!(
                "too old for cluster version {}: {agents}; such an agent may not lead, become a voter or execute runs: \
                 {UPGRADE_ADVICE}",
                self.number
            )
        })
    }

    fn agents_below(&self, required: u8) -> impl Iterator<Item = &MemberId> {
        let is_below = move |version: Option<u8>| version.unwrap_or(self.number) < required;
        self.older_agents.iter().filter(move |(_, version)| is_below(*version)).map(|(id, _)| id)
    }
}

const UPGRADE_ADVICE: &str = "upgrade it, or remove `version` from its `cluster` block and restart it";

/// The cluster version does not allow a feature. Nothing changed, and a retry succeeds once the listed agents are
/// upgraded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionTooOld {
    /// The requested feature.
    pub feature: Feature,
    /// The cluster version.
    pub version: u8,
    /// The agents that lack the feature. Empty for a moment before the leader raises the version.
    pub agents: Vec<MemberId>,
}

impl fmt::Display for VersionTooOld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { feature, version, agents } = self;
        write!(f, "{} needs cluster version {}, and the cluster has {version}", feature.as_str(), feature.since())?;
        match agents.len() {
            0 => f.write_str("; the leader raises the version once all agents are known to support a higher one"),
            1 => write!(f, " because of {}: {UPGRADE_ADVICE}", names(agents.iter())),
            _ => write!(f, " because of {}; for each: {UPGRADE_ADVICE}", names(agents.iter())),
        }
    }
}

impl std::error::Error for VersionTooOld {}

fn names<'a>(agents: impl Iterator<Item = &'a MemberId>) -> String {
    agents.map(MemberId::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use quorate_proto::message::Voter;

    use super::super::leadership::fixtures::process;
    use super::*;

    fn member(number: u8, version: Option<u8>, state: MemberState, voter: bool) -> MemberView {
        let of = Voter { id: process(number).id, instance: process(number).instance };
        MemberView { state, version, voter, ..MemberView::missing(&of, None) }
    }

    #[test]
    fn a_feature_error_lists_the_voters_and_live_members_that_are_too_old() {
        let members = [
            member(1, Some(NEWEST), MemberState::Alive, true),
            member(2, Some(OLDEST), MemberState::Down, true),
            member(3, None, MemberState::Down, true),
            member(4, Some(NEWEST), MemberState::Alive, false),
            member(5, Some(OLDEST), MemberState::Suspect, false),
            member(6, Some(OLDEST), MemberState::Left, false),
        ];
        let version = ClusterVersion::new(OLDEST, &members);
        let refusal = version.require(Feature::OrderOnly).unwrap_err().to_string();
        assert!(
            refusal.contains("needs cluster version 12, and the cluster has 11 because of a2, a3, a5;"),
            "{refusal}"
        );
        assert_eq!(names(version.blocking_agents()), "a2, a3, a5");
        assert_eq!(version.alarm(), None);

        let version = ClusterVersion::new(NEWEST, &members);
        assert_eq!(version.require(Feature::OrderOnly), Ok(()));
        assert!(version.alarm().unwrap().starts_with(&format!("too old for cluster version {NEWEST}: a2, a5;")));
    }
}
