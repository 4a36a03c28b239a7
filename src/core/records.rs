//! The catalog of everything that the cluster stores. Each kind of register has a name, a type, an encoding and
//! an encryption flag. docs/internals/storage.md lists the current ones.
//!
//! To add a record, define a constant here, list it in `CURRENT` or [`ALL`], and make it [`extensible`]. If a suitable
//! extensible record exists, add a field to it instead. Stored names and encodings never change.

pub mod applied;
pub mod history;
mod input_hashes;
pub mod journal;
mod json;
mod last_apply;
mod legacy;
mod pause;
pub mod plans;
mod rename;
mod requests;
mod resignation;
mod restore_point;
mod staged;
mod sync;
pub mod tasks;
mod terraform_runs;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quorate_cluster::collections::Collect as _;
use quorate_proto::codec::{self, Wire};
use quorate_proto::message::{Entry, VOTERS_KEY};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::input_hashes::StoredInputHashes;
pub use self::last_apply::LastApply;
pub use self::pause::Pause;
pub use self::rename::{RemovedTask, Rename};
pub use self::requests::{Cancellation, RunRequest, StepDownRecord};
pub use self::resignation::Resignations;
pub use self::restore_point::RestorePoint;
pub use self::sync::SyncRecord;
pub use self::terraform_runs::TerraformRuns;
use crate::cluster::leadership::registers::{CONSUL_WITNESS_KEY, INELIGIBLE_PREFIX, RECOVERED_KEY};
use crate::cluster::leadership::restore;
pub use crate::extensible::{self, UnknownFields};
use crate::health::HealthRecord;
use crate::hold::Hold;
use crate::journal::{JournalEntry, RunInputs};
use crate::parts::{PART_PREFIX, PartSet};
use crate::registry::{self, TaskRecord};
use crate::revision::RevisionContent;
use crate::rollout::DependencyProgress;
use crate::task::report::RunEvent;
use crate::task::{AcceptedLoss, SeenNamesByQuery, TaskName};
use crate::workspace::Workspace;

/// A task's identity, current revision, runtime changes, and the configuration files that agents have for it.
pub const TASK: Record<TaskRecord> = Record::json("task/");
/// A task's latest run, which also fences the task. Unencrypted, so it must not contain user data. Written by
/// `journal`.
pub const RUN: Record<JournalEntry> =
    Record::with_legacy_decoder("run/", |it| json::decode(it).or_else(|| legacy::journal::decode(it)))
        .unencrypted()
        .owned_by(Owner::Run);
/// The encrypted inputs of a task's latest run.
pub const RUN_INPUTS: Record<RunInputs> =
    Record::with_legacy_decoder("inputs/", |it| json::decode(it).or_else(|| legacy::journal::decode_inputs(it)))
        .owned_by(Owner::Run);
/// A task's history, with its latest events. Read and written by [`history`].
pub const HISTORY: Register = Register { owner: Owner::Task, ..Register::new("history/", Encoding::Json) };
/// A task's older run events.
pub const OLDER_EVENTS: Record<Vec<RunEvent>> = Record::compressed_json("events/").owned_by(Owner::Task);
/// Hashed names of the last applied instances.
const APPLIED_INSTANCES: Record<Vec<u64>> = Record::binary("applied/").owned_by(Owner::Task);
/// Names and hashes of the latest run's inputs.
const INPUT_HASHES: Record<StoredInputHashes> = Record::binary("fed/").owned_by(Owner::Task);
/// The desired state of a task's last successful run, and when the task went out of sync.
pub(crate) const SYNC: Record<SyncRecord> = Record::json("sync/").owned_by(Owner::Task);
/// The latest manually run Terraform commands.
pub const TERRAFORM_RUNS: Record<TerraformRuns> = Record::with_legacy_decoder("terraform-runs/", |it| {
    json::decode(it).or_else(|| legacy::history::decode_terraform_runs(it))
})
.owned_by(Owner::Task);
/// The tasks that a new task may have been renamed from.
pub const RENAME: Record<Rename> = Record::json("renamed/").owned_by(Owner::Task);
/// A requested run that has not finished.
pub const RUN_REQUEST: Record<RunRequest> =
    Record::new("asked/", Encoding::Custom, |it| Some(RunRequest::encode(it)), |it| Some(RunRequest::decode(it)))
        .owned_by(Owner::Task);
/// The ID of the last run request, and the instance loss that it accepts.
pub const ACCEPTED_LOSS: Record<(u64, AcceptedLoss)> = Record::json("accepted/").owned_by(Owner::Task);
/// The last canceled run.
pub const CANCELLATION: Record<Cancellation> = Record::json("cancelled/").owned_by(Owner::Task);
/// A plan that needs approval.
pub const PLAN: Record<plans::PlanRecord> = Record::binary("plan/").owned_by(Owner::Task);
/// The approval or rejection of a pending plan.
pub const APPROVAL: Record<plans::ApprovalDecision> = Record::json("approval/").owned_by(Owner::Task);
/// What a pending plan was generated from, as known to the leader.
pub const PLAN_BASIS: Record<plans::PlanBasis> = Record::json("plan-basis/").owned_by(Owner::Task);
/// A task revision, keyed by task name, task identity and revision number.
pub const TASK_REVISION: Record<registry::TaskRevision> = Record::json("task-revision/");
/// What leaders have learned from the agents' configuration files.
pub const REPORTERS: Record<registry::Reporters> = Record::json("file-reports");
/// The latest commit of a task directory, keyed by the directory's hash.
pub const DIRECTORY_COMMIT: Record<registry::DirectoryCommit> = Record::json("directory-commit/");
/// One layer of a module's files. Not loaded when an agent becomes the leader.
pub const REVISION_CONTENT: Record<RevisionContent> = Record::binary("revision-content/").owned_by(Owner::Task);
/// The revision and inputs of a module's last successful apply. Not loaded when an agent becomes the leader.
pub const LAST_APPLY: Record<LastApply> = Record::compressed_json("last-apply/").owned_by(Owner::Task);
/// A task's holds and warnings. State-related holds outlive the task, as the Terraform state
/// does.
pub const HOLDS: Record<Vec<Hold>> = Record::json("hold/");
/// Hashed names of the instances that a removed module last applied.
const BASELINE: Record<BTreeSet<u64>> = Record::binary("baseline/");
/// The location of the Terraform state for a task name. Outlives the task.
pub const WORKSPACE: Record<Workspace> = Record::json("workspace/");
/// When an operator accepted that Consul denies the search for Terraform states, in Unix seconds.
pub const DENIED_SEARCH_DISMISSED: Record<i64> = Record::json("denied-search-dismissed");
/// Information about a restore for subsequent leaders.
pub const RESTORE_POINT: Record<RestorePoint> = Record::json("restore-point");
/// The instances and outputs of a chained task's last apply and of its later attempts.
const PROGRESS: Record<DependencyProgress> = Record::compressed_json("progress/").owned_by(Owner::Task);
/// A drained member, and who drained it.
pub const DRAINED: Record<String> = Record::new(
    "drained/",
    Encoding::Custom,
    |caller| Some(String::as_bytes(caller).to_vec()),
    |bytes| Some(String::from_utf8_lossy(bytes).into_owned()),
);
/// The last request for a leader to step down.
pub const STEPPED_DOWN: Record<StepDownRecord> = Record::json("stepped-down");
/// The cluster-wide pause, if one is active.
pub const PAUSE: Record<Pause> = Record::json("pause");
/// When the cluster was last resumed, in Unix seconds.
pub const RESUMED: Record<i64> = Record::json("resumed");
/// The Consul names that a task's latest run saw.
pub const SEEN_NAMES: Record<SeenNamesByQuery> = Record::json("seen/").owned_by(Owner::Task);
/// When a voter became ineligible, in Unix seconds.
pub const INELIGIBLE: Record<i64> = Record::json(INELIGIBLE_PREFIX);
/// How often and why a voter transferred leadership because it was ineligible.
pub const RESIGNATIONS: Record<Resignations> = Record::json("resigned/");
/// The members' health reports. Unencrypted, because an agent without the key needs them too.
pub const HEALTH: Record<HealthRecord> = Record::compressed_json("health").unencrypted();

// The following registers are encoded by the modules that own them.

/// The index of a task's Terraform state: `state::StateIndex`.
pub const STATE: Register = Register::new("state/", Encoding::Binary);
/// One version of a Terraform state.
pub const STATE_CONTENT: Register = Register::new("state-content/", Encoding::Custom);
/// One compressed part of a large state or plan.
pub const PART: Register = Register::new(PART_PREFIX, Encoding::Custom);
/// Parts that no state or plan references yet.
pub const STAGED: Record<PartSet> = Record::binary("staged/");
/// The index of a task's logs.
pub const LOG_INDEX: Register = Register::new("logs/", Encoding::Binary);
/// The log of one run.
pub const LOG: Register = Register::new("log/", Encoding::Binary);
/// A previous leader.
pub const PAST_LEADER: Register = Register::new("epochs/", Encoding::Json);
/// The last event that a `notify` block has delivered.
pub const NOTIFIED: Register = Register::new("notified/", Encoding::Json);
/// A hashed token. Unencrypted, so that an agent without the key can still authorize troubleshooting requests.
pub const TOKEN: Register = Register::new("token/", Encoding::Json).unencrypted();
/// The access control bootstrap and its resets, the cluster version, and voter changes.
pub const ACCESS: Register = Register::new("access/", Encoding::Json).unencrypted();
/// The cluster keyring, which decrypts the other registers.
pub const KEYRING: Register = Register::new(crate::keyring::REGISTER, Encoding::Custom).unencrypted();
/// The voter set.
pub const VOTERS: Register = Register::new(VOTERS_KEY, Encoding::Binary).unencrypted();
/// When the Consul witness took effect.
pub const CONSUL_WITNESS: Register = Register::new(CONSUL_WITNESS_KEY, Encoding::Binary).unencrypted();
/// The epoch of the last complete recovery.
pub const RECOVERED: Register = Register::new(RECOVERED_KEY, Encoding::Binary).unencrypted();
/// A restore that is committed but not yet complete.
pub const RESTORE: Register = Register::new(restore::PENDING_KEY, Encoding::Binary).unencrypted();
/// The last complete restore.
pub const RESTORED: Register = Register::new(restore::DONE_KEY, Encoding::Binary).unencrypted();
/// A staged register from a snapshot that is being restored. The value is encrypted for its final register key.
pub const RESTORING: Register = Register::new(restore::STAGED_PREFIX, Encoding::Custom).unencrypted();
/// Marks a data directory whose cluster was replaced.
pub const REPLACED: Register = Register::new(restore::REPLACED_KEY, Encoding::Custom).unencrypted();

/// The registers that the coordinator writes, and loads when its agent becomes the leader.
pub const COORDINATOR_REGISTERS: &[Register] =
    &concat_registers::<{ CURRENT.len() + legacy::ALL.len() }>(CURRENT, legacy::ALL);

/// The coordinator registers that are still written.
const CURRENT: &[Register] = &[
    TASK.register,
    RUN.register,
    RUN_INPUTS.register,
    HISTORY,
    OLDER_EVENTS.register,
    APPLIED_INSTANCES.register,
    INPUT_HASHES.register,
    SYNC.register,
    RENAME.register,
    TERRAFORM_RUNS.register,
    RUN_REQUEST.register,
    ACCEPTED_LOSS.register,
    CANCELLATION.register,
    PLAN.register,
    APPROVAL.register,
    PLAN_BASIS.register,
    TASK_REVISION.register,
    REPORTERS.register,
    DIRECTORY_COMMIT.register,
    HOLDS.register,
    BASELINE.register,
    WORKSPACE.register,
    DENIED_SEARCH_DISMISSED.register,
    RESTORE_POINT.register,
    PROGRESS.register,
    DRAINED.register,
    STEPPED_DOWN.register,
    PAUSE.register,
    RESUMED.register,
    SEEN_NAMES.register,
    INELIGIBLE.register,
    RESIGNATIONS.register,
];

/// Every kind of register.
pub const ALL: &[&[Register]] = &[
    COORDINATOR_REGISTERS,
    &[RECOVERED, RESTORE, RESTORED, RESTORING, REPLACED],
    &[REVISION_CONTENT.register],
    &[LAST_APPLY.register, HEALTH.register],
    &[PART, STAGED.register],
    &[STATE, STATE_CONTENT, LOG_INDEX, LOG, PAST_LEADER, NOTIFIED, TOKEN, ACCESS, KEYRING, VOTERS, CONSUL_WITNESS],
];

/// Decrypted values, by key.
pub type Values = BTreeMap<String, Vec<u8>>;

/// Tasks with a record that cannot be decoded, and the key of that record.
pub type Undecodable = BTreeMap<TaskName, String>;

/// Concatenates two lists whose total length is `N`.
const fn concat_registers<const N: usize>(first: &[Register], second: &[Register]) -> [Register; N] {
    let mut all = [first[0]; N];
    let (start, end) = all.split_at_mut(first.len());
    start.copy_from_slice(first);
    end.copy_from_slice(second);
    all
}

/// Whether this key's value is encrypted when `at_rest` is enabled. Returns `true` for unknown keys.
pub fn is_encrypted(key: &str) -> bool {
    ALL.iter()
        .copied()
        .flatten()
        .find(|register| register.matches_key(key))
        .is_none_or(|register| register.is_encrypted)
}

/// Returns the writes that delete all of a task's records whose lifetime is tied to `owner`.
pub fn delete_owned(owner: Owner, task: &str) -> Vec<Entry> {
    let owned = COORDINATOR_REGISTERS.iter().chain([&LAST_APPLY.register]).filter(|register| register.owner == owner);
    owned.map(|register| Entry::new(register.key(task), None)).collect()
}

/// Returns the write that stores a task's holds and warnings, or deletes the register if there are none.
pub fn holds_entry(task: &str, holds: &[Hold]) -> Entry {
    if holds.is_empty() { HOLDS.delete(task) } else { HOLDS.put(task, &holds.to_vec()) }
}

/// A kind of register (replicated key-value entry).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Register {
    /// The key, or a key prefix if it ends with a slash.
    pub name: &'static str,
    /// How values are encoded.
    pub encoding: Encoding,
    /// Whether `at_rest` encryption applies.
    pub is_encrypted: bool,
    /// Determines when the register is deleted.
    pub owner: Owner,
}

/// The encoding of a register value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// The wire format's binary codec.
    Binary,
    /// JSON.
    Json,
    /// A custom encoding, documented on the value's type.
    Custom,
}

/// What a register belongs to, which determines its lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Retained until explicitly deleted.
    Cluster,
    /// Deleted with the task.
    Task,
    /// Deleted once the task is gone and its last run is guaranteed to have exited.
    Run,
}

impl Register {
    const fn new(name: &'static str, encoding: Encoding) -> Self {
        Self { name, encoding, is_encrypted: true, owner: Owner::Cluster }
    }

    const fn unencrypted(self) -> Self {
        Self { is_encrypted: false, ..self }
    }

    /// Returns the key for a task or member.
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.name)
    }

    /// Whether the key is of this kind.
    pub fn matches_key(&self, key: &str) -> bool {
        if self.name.ends_with('/') { key.starts_with(self.name) } else { key == self.name }
    }

    /// Iterates over the names and raw values of this kind.
    pub fn scan<'a>(&self, values: &'a Values) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        let prefix = self.name;
        let range = values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        range.map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, value.as_slice())))
    }
}

/// A kind of register with typed values.
#[derive(Debug)]
pub struct Record<T> {
    /// The untyped register description.
    pub register: Register,
    encode: fn(&T) -> Option<Vec<u8>>,
    decode: fn(&[u8]) -> Option<T>,
}

impl<T: Wire> Record<T> {
    const fn binary(name: &'static str) -> Self {
        Self::new(name, Encoding::Binary, |it| codec::encode(it).ok(), |it| codec::decode_frame(it).ok())
    }
}

impl<T: Serialize + DeserializeOwned> Record<T> {
    const fn json(name: &'static str) -> Self {
        Self::new(name, Encoding::Json, |it| serde_json::to_vec(it).ok(), |it| serde_json::from_slice(it).ok())
    }

    /// Declares a JSON record that is compressed when large.
    const fn compressed_json(name: &'static str) -> Self {
        Self::with_legacy_decoder(name, json::decode)
    }

    /// Declares a compressed JSON record that also has a legacy encoding. `decode` must read both.
    const fn with_legacy_decoder(name: &'static str, decode: fn(&[u8]) -> Option<T>) -> Self {
        Self::new(name, Encoding::Json, |it| Some(json::encode(it)), decode)
    }
}

impl<T> Record<T> {
    const fn new(
        name: &'static str,
        encoding: Encoding,
        encode: fn(&T) -> Option<Vec<u8>>,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Self {
        Self { register: Register::new(name, encoding), encode, decode }
    }

    const fn unencrypted(self) -> Self {
        Self { register: self.register.unencrypted(), ..self }
    }

    const fn owned_by(self, owner: Owner) -> Self {
        Self { register: Register { owner, ..self.register }, ..self }
    }

    /// Returns the write that stores `value` under `name`.
    pub fn put(&self, name: &str, value: &T) -> Entry {
        // A missing value would delete the register.
        let value = (self.encode)(value).expect("plain data can be encoded");
        Entry::new(self.register.key(name), Some(value))
    }

    /// Returns the write that deletes the value under `name`.
    pub fn delete(&self, name: &str) -> Entry {
        Entry::new(self.register.key(name), None)
    }

    /// Decodes a value. Returns `None` if it is corrupted or was written by a newer version.
    pub fn decode(&self, bytes: &[u8]) -> Option<T> {
        (self.decode)(bytes)
    }

    /// Returns the value for `name`, if it exists and can be decoded.
    pub fn get(&self, values: &Values, name: &str) -> Option<T> {
        self.decode(values.get(&self.register.key(name))?)
    }

    /// Iterates over the names and values of this kind, yielding `None` for a value that cannot be decoded.
    pub fn scan<'a>(&self, values: &'a Values) -> impl Iterator<Item = (&'a str, Option<T>)> + use<'a, T> {
        let decode = self.decode;
        self.register.scan(values).map(move |(name, value)| (name, decode(value)))
    }

    /// Returns all decodable values of this kind, by name.
    pub fn all(&self, values: &Values) -> BTreeMap<TaskName, T> {
        self.scan(values).filter_map(|(name, value)| Some((name.into(), value?))).collect_map()
    }

    /// Returns all decodable values of this kind, and adds the keys of the others to `undecodable`.
    pub fn decode_all(&self, values: &Values, undecodable: &mut Undecodable) -> BTreeMap<TaskName, T> {
        let mut decoded = BTreeMap::new();
        for (task, value) in self.scan(values) {
            match value {
                Some(value) => drop(decoded.insert(task.into(), value)),
                None => drop(undecodable.insert(task.into(), self.register.key(task))),
            }
        }
        decoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_of_one_kind() {
        for register in ALL.iter().copied().flatten() {
            let key = register.key(if register.name.ends_with('/') { "web" } else { "" });
            assert_eq!(ALL.iter().copied().flatten().filter(|other| other.matches_key(&key)).count(), 1, "{key}");
        }
    }

    #[test]
    fn only_records_needed_without_an_encryption_key_are_unencrypted() {
        let plain = ["run/a", "placed/a", "begun/a", "token/a", "access/bootstrap", "keyring", "voters", "tiebreaker"];
        assert!(!plain.into_iter().any(is_encrypted));
        assert!(["task/a", "inputs/a", "state-content/a/1", "voters2", "new/a"].into_iter().all(is_encrypted));
    }

    #[test]
    fn a_value_that_cannot_be_decoded_is_not_absent() {
        let entry = APPLIED_INSTANCES.put("a", &vec![7]);
        let odd = [("applied/b", vec![9]), ("approval/a", vec![])].map(|(key, value)| (key.to_owned(), value));
        let values: Values = odd.into_iter().chain([(entry.key, entry.value.unwrap())]).collect();
        assert_eq!(APPLIED_INSTANCES.scan(&values).collect::<Vec<_>>(), [("a", Some(vec![7])), ("b", None)]);
    }
}
