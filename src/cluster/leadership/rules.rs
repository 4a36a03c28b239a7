//! The safety rules. All are always enforced, except that the simulator can disable individual rules to prove that its
//! checkers detect the violation (docs/internals/protocol.md, "Tests").

/// A rule of docs/internals/protocol.md that the simulator can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// An agent accepts a register, or becomes the leader, only once it has the referenced blobs (R2, R8).
    BlobsFirst,
    /// A voter promises each epoch to only one claimant (R1).
    OneClaimantPerEpoch,
    /// A promise is made to a process, so a restarted agent waits for its previous process's lease (R1).
    BootNonce,
    /// A promise is on disk before the response is sent (R2).
    PromiseIsDurable,
    /// A write is on disk before it is acknowledged (R2).
    WriteIsDurable,
    /// A voter rejects writes from an older epoch (R3).
    RejectStaleEpoch,
    /// The claimant's own promise is on disk before it claims (R4).
    OwnPromiseFirst,
    /// An epoch is claimed only if a majority would grant it (R5).
    PreClaimFirst,
    /// An abandoned claim is never acted on (docs/internals/protocol.md, "Giving up a claim").
    DropAbandonedClaim,
    /// A new leader merges the registers of the granting quorum (R8).
    MergeOverQuorum,
    /// A new leader writes the merged registers back before it acts (R8).
    WriteBack,
    /// A quorum is a strict majority, not half of the voters.
    Majority,
    /// A restarted voter waits for the leases that it granted to expire (R12).
    QuietPeriod,
    /// A holder measures its lease from before it sent the request (R13).
    LeaseFromSendTime,
    /// A holder shortens its lease to allow for clock rate differences (R13).
    RateMargin,
    /// The latest voter set seen decides a claim (R7, R17).
    HighestVoterSet,
    /// The voter set changes by one voter at a time (R18).
    OneVoterAtATime,
    /// Members must have the data before a voter change relies on them (R19).
    CatchUpBeforeVoterChange,
    /// Majorities of both voter sets have granted the entire remaining lease before the voters change (R13, R18).
    LeaseBeforeVoterChange,
    /// An agent accepts only a bootstrap proposal that includes all of its seeds (F3).
    SeedsInProposal,
    /// Bootstrap requires all initial voters, not just a majority (F4).
    UnanimousBootstrap,
    /// Stale copies of a data directory, and duplicate processes on one, are rejected (docs/internals/protocol.md,
    /// "Special cases").
    RejectStaleCopies,
    /// Candidates do not wait for a leader that stopped renewing, regardless of its gossip state. This is for speed,
    /// not safety.
    SkipSilentLeader,
    /// Registers at or below the tombstone watermark are treated as deleted, even if an agent still has them (R22).
    DeleteBelowWatermark,
    /// All live registers are rewritten above a watermark before it is written (R22).
    RewriteFirst,
    /// Tombstones are collected only once a majority stores the watermark (R22).
    WatermarkFirst,
    /// Numbers that no correct member can reach are rejected (R5).
    RejectImplausibleNumbers,
    /// A witness never becomes the leader, and no agent waits for it to claim.
    WitnessNeverLeads,
    /// A witness persists what it acknowledges, like any other voter.
    WitnessPersists,
    /// Changing the Consul witness to list only one voter does not override a lease granted to the other (K2).
    SoloWaitsForLease,
    /// Only a voter that the Consul witness lists may remove the other voter from it (K3).
    SoloRequiresListing,
    /// A voter stops acting as a quorum of one when the witness lists both voters, or when it follows another leader
    /// (K4).
    ExitSoloMode,
    /// The Consul witness lists both voters only after the other voter has all data (K5).
    CatchUpBeforeListing,
    /// The other voter must have responded after the read whose index the change uses (K5).
    ResponseAfterRead,
    /// A change with an unknown outcome is not treated as successful (K1).
    OutcomeIsKnown,
    /// A record is recreated only under a new generation (K8).
    RecreateWithNewGeneration,
    /// The cluster stores a version, and an older agent cannot become the leader (V1 to V3).
    ClusterVersion,
    /// Registers from before the last complete recovery are treated as deleted (R23).
    NoLeftovers,
    /// A member stores all parts of a recovery in one transaction (R24).
    AtomicRecovery,
}

/// The number of tombstones that triggers garbage collection: about 400 KB.
const TOMBSTONE_GC_THRESHOLD: usize = 4_096;
/// The batch size, in bytes of keys and values, for a recovery or the rewrite before a tombstone watermark.
const BATCH_BYTES: usize = 256 * 1024;
/// Learners that the leader serves itself: enough for all relays and for a whole new set of voters.
const NEAR_LEARNERS: usize = 8;

/// The set of enforced rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Rules {
    /// One bit for each rule.
    #[cfg(feature = "testing")]
    disabled: u64,
    /// Whether to use small limits: few tombstones are retained, and batches have one key each.
    #[cfg(feature = "testing")]
    small_limits: bool,
    /// Whether the leader serves only two learners directly, so that a small cluster has relays.
    #[cfg(feature = "testing")]
    force_relays: bool,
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
        Self { disabled: self.disabled | (1 << rule as u32), ..self }
    }

    /// Uses small limits, so that tombstones are collected early, a recovery takes many batches, and catching up takes
    /// many responses.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_small_limits(self) -> Self {
        Self { small_limits: true, ..self }
    }

    /// Enables relays in a small cluster.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_relays(self) -> Self {
        Self { force_relays: true, ..self }
    }

    /// Returns the number of tombstones that triggers garbage collection.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn tombstone_gc_threshold(self) -> usize {
        #[cfg(feature = "testing")]
        if self.small_limits {
            return 3;
        }
        TOMBSTONE_GC_THRESHOLD
    }

    /// Returns the maximum batch size in bytes. A larger register gets its own batch.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn batch_bytes(self) -> usize {
        #[cfg(feature = "testing")]
        if self.small_limits {
            return 1;
        }
        BATCH_BYTES
    }

    /// How many learners the leader serves itself.
    #[cfg_attr(not(feature = "testing"), expect(clippy::unused_self, reason = "the rules of the simulator differ"))]
    pub(crate) fn near_learners(self) -> usize {
        #[cfg(feature = "testing")]
        if self.force_relays {
            return 2;
        }
        NEAR_LEARNERS
    }

    /// Whether the rule is enforced. Always `true` in production builds.
    pub(crate) fn enforces(self, rule: Rule) -> bool {
        #[cfg(feature = "testing")]
        return self.disabled & (1 << rule as u32) == 0;
        #[cfg(not(feature = "testing"))]
        {
            let _: (Self, Rule) = (self, rule);
            true
        }
    }
}

#[cfg(test)]
mod tests;
