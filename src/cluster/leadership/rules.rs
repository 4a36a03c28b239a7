//! The safety rules in force. All are always in force, except that the simulator can switch off single ones to prove
//! that its checkers notice (docs/protocol.md, "Tests").

/// A rule of docs/protocol.md that the simulator can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// R2, R8: an agent accepts a register, or becomes leader, only when it has the contents that are named.
    ContentsFirst,
    /// R1: one claimant per epoch.
    OneClaimantPerEpoch,
    /// R1: a promise is for a process, not for an agent. A restarted agent waits for the lease of its former process.
    BootNonce,
    /// R2 for promises: answered only when durable.
    PromiseIsDurable,
    /// R2 for writes: acknowledged only when durable.
    WriteIsDurable,
    /// R3: an older epoch is refused.
    StaleEpochIsRefused,
    /// R4: the claimant's own promise is durable before it claims.
    OwnPromiseFirst,
    /// R5: an epoch is claimed only after a majority would grant it.
    PreClaimFirst,
    /// A claim that was given up is never acted on (docs/protocol.md, "Giving up a claim").
    GivenUpIsOver,
    /// R8: merge over the granting quorum.
    MergeOverQuorum,
    /// R8: write back before acting.
    WriteBack,
    /// A majority, not half.
    Majority,
    /// R12: quiet period after a restart.
    QuietPeriod,
    /// R13: count from before sending.
    CountFromSending,
    /// R13: the margin for clock rates.
    RateMargin,
    /// R7, R17: the highest voter set seen.
    HighestVoterSet,
    /// R18: one voter at a time.
    OneVoterAtATime,
    /// R19: state first.
    StateFirst,
    /// R13 with R18: the window in hand is covered by majorities of both sets before they change.
    WindowFirst,
    /// F3: every own seed is in the proposal.
    SeedsInProposal,
    /// F4: all founders, not a majority.
    AllFounders,
    /// An old copy of a data directory is refused, and so are two processes of one (docs/protocol.md, "Special cases").
    OldCopies,
    /// Nobody waits for a leader that stopped renewing, whatever gossip says of it. This is for speed, not for safety.
    SkipSilentLeader,
    /// R22: registers with stamps up to the horizon count as deleted, even if an agent still has them.
    BelowIsDeleted,
    /// R22: all registers with values are written again above a horizon before the horizon is written.
    RewriteFirst,
    /// R22: deletions are forgotten when the horizon is on a majority, not before.
    HorizonFirst,
    /// R5: numbers that no correct member can reach are refused.
    NumbersAreChecked,
    /// R22: an agent that knows no horizon cannot read a register of voters with one, and does not lead.
    HorizonWithVoters,
    /// A witness never leads, and no agent waits for it to do so.
    WitnessNeverLeads,
    /// A witness keeps what it acknowledges, like any other voter.
    WitnessKeeps,
    /// K2: the register in Consul says who may decide alone, not when. A lease granted to the other voter still counts.
    TakeWaits,
    /// K3: only a voter that the register names may take it.
    NamedTakes,
    /// K4: a voter stops deciding alone when the register names both, or when it follows another leader.
    AloneEnds,
    /// K5: the register names both only after the other voter has every register.
    CopyFirst,
    /// K5: the other voter has answered after the read on whose index the change is made.
    ReadFirst,
    /// K1: a change whose outcome is unknown does not count.
    OutcomeIsKnown,
    /// K8: a record is created again only for a generation of its own.
    OneRegister,
    /// V1 to V3: the cluster stores a version, and an older agent does not lead.
    ClusterVersion,
    /// R23: registers from before the last complete recovery count as deleted.
    NoLeftovers,
    /// R24: a member stores all parts of a recovery in one transaction.
    WholeRecovery,
}

/// Deletions that are kept before they are forgotten together: some 400 KB.
const FORGET_ABOVE: usize = 4_096;
/// Bytes of keys and values in one batch of a recovery, or of the rewrite before a horizon.
const BATCH_BYTES: usize = 256 * 1024;
/// Learners that the leader serves itself: enough for all relays and for a whole new set of voters.
const NEAR_LEARNERS: usize = 8;

/// The rules in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Rules {
    /// One bit for each rule.
    #[cfg(feature = "testing")]
    removed: u64,
    /// Small numbers in place of the usual ones: few deletions are kept, and batches have one key each.
    #[cfg(feature = "testing")]
    small: bool,
    /// Only two learners are near, so that a small cluster has relays.
    #[cfg(feature = "testing")]
    crowded: bool,
    /// The agent behaves like older versions, which knew no horizon.
    #[cfg(feature = "testing")]
    older: bool,
}

impl Rules {
    /// All rules except one. Only in builds for the simulator.
    #[cfg(feature = "testing")]
    pub fn without(rule: Rule) -> Self {
        Self::default().and_without(rule)
    }

    /// Removes one more rule. The model checker leaves out rules that only multiply its states.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn and_without(self, rule: Rule) -> Self {
        Self { removed: self.removed | (1 << rule as u32), ..self }
    }

    /// Deletions are forgotten after a few, a recovery takes many batches, and a pull many answers.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn small(self) -> Self {
        Self { small: true, ..self }
    }

    /// A small cluster has relays.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn crowded(self) -> Self {
        Self { crowded: true, ..self }
    }

    /// Behaves like the previous version, which knows no horizon.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn older(self) -> Self {
        Self { older: true, ..self }
    }

    /// Whether this agent knows what a horizon is: `true` in every build that users get.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn knows_horizon(self) -> bool {
        #[cfg(feature = "testing")]
        return !self.older;
        #[cfg(not(feature = "testing"))]
        true
    }

    /// How many deletions are kept before they are forgotten.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn forget_above(self) -> usize {
        #[cfg(feature = "testing")]
        if self.small {
            return 3;
        }
        FORGET_ABOVE
    }

    /// How many bytes of registers go into one batch; a register that is larger goes alone.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn batch_bytes(self) -> usize {
        #[cfg(feature = "testing")]
        if self.small {
            return 1;
        }
        BATCH_BYTES
    }

    /// How many learners the leader serves itself.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn near_learners(self) -> usize {
        #[cfg(feature = "testing")]
        if self.crowded {
            return 2;
        }
        NEAR_LEARNERS
    }

    /// Whether the rule is in force: `true` in every build that users get.
    pub(crate) fn keep(self, rule: Rule) -> bool {
        #[cfg(feature = "testing")]
        return self.removed & (1 << rule as u32) == 0;
        #[cfg(not(feature = "testing"))]
        {
            let _: (Self, Rule) = (self, rule);
            true
        }
    }
}
