//! The list of everything that the cluster stores: the name of each kind of register, its type, its encoding, the
//! cluster version that brought it, and whether it is encrypted. docs/storage.md has the same list for operators.
//!
//! A new record needs one constant here and its place in `CURRENT` or [`ALL`], and it is [`extensible`]. A new fact about something
//! that has such a record is a new field of it. Stored names and bytes never change.

pub(crate) mod applied;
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
pub use self::rename::{FormerTask, Rename};
pub use self::requests::{Cancellation, RunRequest, SteppedDown};
pub use self::resignation::Resignations;
pub use self::restore_point::RestorePoint;
pub use self::sync::SyncRecord;
pub use self::terraform_runs::TerraformRuns;
use crate::cluster::leadership::registers::{RECOVERED_KEY, TIEBREAKER_KEY, UNABLE_PREFIX};
use crate::cluster::leadership::restore;
pub use crate::extensible::{self, UnknownFields};
use crate::hold::Hold;
use crate::journal::{JournalEntry, RunInputs};
use crate::parts::{PART_PREFIX, PartSet};
use crate::revision::RevisionContent;
use crate::rollout::ChainProgress;
use crate::roster::{self, TaskRecord};
use crate::task::report::RunEvent;
use crate::task::{Accepted, SeenByQuery, TaskName};
use crate::workspace::Workspace;

/// The identity of a task, its current revision, its changes at run time, and the files that agents have for it.
pub const TASK: Record<TaskRecord> = Record::json("task/", 1);
/// The newest run of a task, which is its fence. It is unencrypted, so it has no data of users. `journal` writes it.
pub const RUN: Record<JournalEntry> =
    Record::upgraded("run/", 1, |it| json::decode(it).or_else(|| legacy::journal::decode(it)))
        .unencrypted()
        .owned_by(Owner::Run);
/// The inputs of that run, which are encrypted.
pub const RUN_INPUTS: Record<RunInputs> =
    Record::upgraded("inputs/", 5, |it| json::decode(it).or_else(|| legacy::journal::decode_inputs(it)))
        .owned_by(Owner::Run);
/// The history of a task, with its newest events. [`history`] reads and writes it.
pub const HISTORY: Register = Register { owner: Owner::Task, ..Register::new("history/", 1, Encoding::Json) };
/// Its older events.
pub const OLDER_EVENTS: Record<Vec<RunEvent>> = Record::compressed_json("events/", 7).owned_by(Owner::Task);
/// Hashed names of the instances that were applied last.
const APPLIED: Record<Vec<u64>> = Record::binary("applied/", 1).owned_by(Owner::Task);
/// Names and hashes of the inputs of the newest run.
const INPUT_HASHES: Record<StoredInputHashes> = Record::binary("fed/", 5).owned_by(Owner::Task);
/// The desired state of the last success of a task, and since when the task is behind.
pub(crate) const SYNC: Record<SyncRecord> = Record::json("sync/", 7).owned_by(Owner::Task);
/// The newest runs of Terraform's own commands. Older agents ignore it.
pub const TERRAFORM_RUNS: Record<TerraformRuns> = Record::upgraded("terraform-runs/", 6, |it| {
    json::decode(it).or_else(|| legacy::history::decode_terraform_runs(it))
})
.owned_by(Owner::Task);
/// The tasks that a new one may continue. Older agents ignore it.
pub const RENAME: Record<Rename> = Record::json("renamed/", 6).owned_by(Owner::Task);
/// A requested run that is not over.
pub const RUN_REQUEST: Record<RunRequest> =
    Record::new("asked/", 1, Encoding::Own, |it| Some(RunRequest::encode(it)), |it| Some(RunRequest::decode(it)))
        .owned_by(Owner::Task);
/// The ticket of the last request to run a task with guards, and the loss that it accepts. Older agents ignore it, so it is
/// written for them too.
pub const ACCEPTED: Record<(u64, Accepted)> = Record::json("accepted/", 6).owned_by(Owner::Task);
/// The last cancelled run.
pub const CANCELLATION: Record<Cancellation> = Record::json("cancelled/", 5).owned_by(Owner::Task);
/// A plan that needs approval.
pub const PLAN: Record<plans::PlanRecord> = Record::binary("plan/", 5).owned_by(Owner::Task);
/// The decision about that plan.
pub const APPROVAL: Record<plans::ApprovalDecision> = Record::json("approval/", 5).owned_by(Owner::Task);
/// What the leader knows about the making of that plan. Older agents ignore it, so it is written for them too.
pub const PLAN_BASIS: Record<plans::PlanBasis> = Record::json("plan-basis/", 6).owned_by(Owner::Task);
/// One revision of a task, by the name and the identity of the task and its number.
pub const TASK_REVISION: Record<roster::TaskRevision> = Record::json("task-revision/", 7);
/// The agents that have reported their files.
pub const REPORTERS: Record<roster::Reporters> = Record::json("file-reports", 7);
/// One layer of the files of a module. A new leader does not read it.
pub const REVISION_CONTENT: Record<RevisionContent> = Record::binary("revision-content/", 6).owned_by(Owner::Task);
/// The revision and the inputs of the last successful apply of a module. A new leader does not read them.
pub const LAST_APPLY: Record<LastApply> = Record::compressed_json("last-apply/", 7).owned_by(Owner::Task);
/// The holds and marks of a task. Older agents ignore them. Those about its state outlive the task, as the state does.
pub const HOLDS: Record<Vec<Hold>> = Record::json("hold/", 6);
/// Hashed names of the instances that a removed module has applied last. Older agents ignore it.
const BASELINE: Record<BTreeSet<u64>> = Record::binary("baseline/", 6);
/// Where the state under a task's name lives. It outlives the task.
pub const WORKSPACE: Record<Workspace> = Record::json("workspace/", 7);
/// What the leaders after a restore must know about it. Older agents ignore it, so it is written for them too.
pub const RESTORE_POINT: Record<RestorePoint> = Record::json("restore-point", 7);
/// The instances and outputs that a task of a chain has applied, and those of its attempts since.
const PROGRESS: Record<ChainProgress> = Record::compressed_json("progress/", 7).owned_by(Owner::Task);
/// A drained member, and who drained it.
pub const DRAINED: Record<String> = Record::new(
    "drained/",
    5,
    Encoding::Own,
    |by| Some(String::as_bytes(by).to_vec()),
    |by| Some(String::from_utf8_lossy(by).into_owned()),
);
/// The last request to a leader to step down.
pub const STEPPED_DOWN: Record<SteppedDown> = Record::json("stepped-down", 5);
/// The pause of the cluster, while there is one.
pub const PAUSE: Record<Pause> = Record::json("pause", 6);
/// When the last pause ended, in seconds since 1970.
pub const RESUMED: Record<i64> = Record::json("resumed", 6);
/// The names in Consul that the newest run of a task has seen. Older agents ignore it, so it is written for them too.
pub const SEEN: Record<SeenByQuery> = Record::json("seen/", 6).owned_by(Owner::Task);
/// A voter that cannot do the work, and since when, in seconds since 1970.
pub const UNABLE: Record<i64> = Record::json(UNABLE_PREFIX, 6);
/// How often and why a voter transferred leadership because it could not do the work.
pub const RESIGNATIONS: Record<Resignations> = Record::json("resigned/", 8);

// The modules that own the following registers encode them.

/// The index of a task's Terraform state: `state::StateIndex`.
pub const STATE: Register = Register::new("state/", 1, Encoding::Binary);
/// One version of a Terraform state.
pub const STATE_CONTENT: Register = Register::new("state-content/", 1, Encoding::Own);
/// One compressed part of a large state or plan.
pub const PART: Register = Register::new(PART_PREFIX, 6, Encoding::Own);
/// Parts that no state or plan names yet.
pub const STAGED: Record<PartSet> = Record::binary("staged/", 6);
/// The index of a task's logs.
pub const LOG_INDEX: Register = Register::new("logs/", 5, Encoding::Binary);
/// The log of one run.
pub const LOG: Register = Register::new("log/", 5, Encoding::Binary);
/// A past leader.
pub const PAST_LEADER: Register = Register::new("epochs/", 5, Encoding::Json);
/// The last event that a `notify` block has delivered.
pub const NOTIFIED: Register = Register::new("notified/", 5, Encoding::Json);
/// A token, as a hash. An agent without the key must still know who may ask it what is wrong.
pub const TOKEN: Register = Register::new("token/", 5, Encoding::Json).unencrypted();
/// The bootstrap of access control, its resets, the cluster version and voter changes, which older agents must find unencrypted.
pub const ACCESS: Register = Register::new("access/", 5, Encoding::Json).unencrypted();
/// The keys of the cluster, which decrypt the rest.
pub const KEYRING: Register = Register::new(crate::keyring::REGISTER, 5, Encoding::Own).unencrypted();
/// The voters.
pub const VOTERS: Register = Register::new(VOTERS_KEY, 1, Encoding::Binary).unencrypted();
/// Since when the witness in Consul counts.
pub const TIEBREAKER: Register = Register::new(TIEBREAKER_KEY, 4, Encoding::Binary).unencrypted();
/// The epoch of the last complete recovery.
pub const RECOVERED: Register = Register::new(RECOVERED_KEY, 7, Encoding::Binary).unencrypted();
/// A restore that is decided and not complete.
pub const RESTORE: Register = Register::new(restore::PENDING_KEY, 6, Encoding::Binary).unencrypted();
/// The last complete restore.
pub const RESTORED: Register = Register::new(restore::DONE_KEY, 6, Encoding::Binary).unencrypted();
/// A register of a snapshot that is being restored. Its value is encrypted for the key that it will have.
pub const RESTORING: Register = Register::new(restore::STAGED_PREFIX, 6, Encoding::Own).unencrypted();
/// The mark of a data directory whose cluster was replaced.
pub const REPLACED: Register = Register::new(restore::REPLACED_KEY, 6, Encoding::Own).unencrypted();

/// The registers that the coordinator writes, and reads when it begins to lead.
pub const OF_COORDINATOR: &[Register] = &joined::<{ CURRENT.len() + legacy::ALL.len() }>(CURRENT, legacy::ALL);

/// Those of them that the newest cluster version writes.
const CURRENT: &[Register] = &[
    TASK.register,
    RUN.register,
    RUN_INPUTS.register,
    HISTORY,
    OLDER_EVENTS.register,
    APPLIED.register,
    INPUT_HASHES.register,
    SYNC.register,
    RENAME.register,
    TERRAFORM_RUNS.register,
    RUN_REQUEST.register,
    ACCEPTED.register,
    CANCELLATION.register,
    PLAN.register,
    APPROVAL.register,
    PLAN_BASIS.register,
    TASK_REVISION.register,
    REPORTERS.register,
    HOLDS.register,
    BASELINE.register,
    WORKSPACE.register,
    RESTORE_POINT.register,
    PROGRESS.register,
    DRAINED.register,
    STEPPED_DOWN.register,
    PAUSE.register,
    RESUMED.register,
    SEEN.register,
    UNABLE.register,
    RESIGNATIONS.register,
];

/// Every kind of register.
pub const ALL: &[&[Register]] = &[
    OF_COORDINATOR,
    &[RECOVERED, RESTORE, RESTORED, RESTORING, REPLACED],
    &[REVISION_CONTENT.register],
    &[LAST_APPLY.register],
    &[PART, STAGED.register],
    &[STATE, STATE_CONTENT, LOG_INDEX, LOG, PAST_LEADER, NOTIFIED, TOKEN, ACCESS, KEYRING, VOTERS, TIEBREAKER],
];

/// Decrypted values, by key.
pub type Values = BTreeMap<String, Vec<u8>>;

/// Tasks with a record that cannot be decoded, and the key of that record.
pub type Undecodable = BTreeMap<TaskName, String>;

/// Two lists as one, of length `N`.
const fn joined<const N: usize>(first: &[Register], second: &[Register]) -> [Register; N] {
    let mut all = [first[0]; N];
    let (start, end) = all.split_at_mut(first.len());
    start.copy_from_slice(first);
    end.copy_from_slice(second);
    all
}

/// Whether the value of this key is encrypted when `at_rest` is on. Unknown keys are.
pub fn is_encrypted(key: &str) -> bool {
    ALL.iter().copied().flatten().find(|register| register.has(key)).is_none_or(|register| register.is_encrypted)
}

/// The deletions of all registers of a task that have this owner.
pub fn forget(owner: Owner, task: &str) -> Vec<Entry> {
    let owned = OF_COORDINATOR.iter().chain([&LAST_APPLY.register]).filter(|register| register.owner == owner);
    owned.map(|register| Entry::new(register.key(task), None)).collect()
}

/// The write of a task's holds and marks. Without any, the register is deleted.
pub fn holds(task: &str, holds: &[Hold]) -> Entry {
    if holds.is_empty() { HOLDS.delete(task) } else { HOLDS.put(task, &holds.to_vec()) }
}

/// A kind of register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Register {
    /// The key, or the prefix of the keys if it ends with a slash.
    pub name: &'static str,
    /// The cluster version that brought it.
    pub version: u8,
    /// The form of its values.
    pub encoding: Encoding,
    /// Whether `at_rest` applies to it.
    pub is_encrypted: bool,
    /// When it is deleted.
    pub owner: Owner,
}

/// The form of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// The codec of the wire format.
    Binary,
    /// JSON.
    Json,
    /// Its type describes it.
    Own,
}

/// What a register belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// It stays until it is deleted by name.
    Cluster,
    /// It is deleted with its task.
    Task,
    /// It is deleted when its task is gone and the last run is certainly over.
    Run,
}

impl Register {
    const fn new(name: &'static str, version: u8, encoding: Encoding) -> Self {
        Self { name, version, encoding, is_encrypted: true, owner: Owner::Cluster }
    }

    const fn unencrypted(self) -> Self {
        Self { is_encrypted: false, ..self }
    }

    /// The key for a task or member.
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.name)
    }

    /// Whether the key is of this kind.
    pub fn has(&self, key: &str) -> bool {
        if self.name.ends_with('/') { key.starts_with(self.name) } else { key == self.name }
    }

    /// All values of this kind by name.
    pub fn each<'a>(&self, values: &'a Values) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        let prefix = self.name;
        let from = values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, value.as_slice())))
    }
}

/// A kind of register with the type of its values.
#[derive(Debug)]
pub struct Record<T> {
    /// The registers.
    pub register: Register,
    encode: fn(&T) -> Option<Vec<u8>>,
    decode: fn(&[u8]) -> Option<T>,
}

impl<T: Wire> Record<T> {
    const fn binary(name: &'static str, version: u8) -> Self {
        Self::new(name, version, Encoding::Binary, |it| codec::encode(it).ok(), |it| codec::decode_frame(it).ok())
    }
}

impl<T: Serialize + DeserializeOwned> Record<T> {
    const fn json(name: &'static str, version: u8) -> Self {
        Self::new(name, version, Encoding::Json, |it| serde_json::to_vec(it).ok(), |it| serde_json::from_slice(it).ok())
    }

    /// JSON that is compressed when it is large.
    const fn compressed_json(name: &'static str, version: u8) -> Self {
        Self::upgraded(name, version, json::decode)
    }

    /// The same for a record that had another form before: `decode` reads both.
    const fn upgraded(name: &'static str, version: u8, decode: fn(&[u8]) -> Option<T>) -> Self {
        Self::new(name, version, Encoding::Json, |it| Some(json::encode(it)), decode)
    }
}

impl<T> Record<T> {
    const fn new(
        name: &'static str,
        version: u8,
        encoding: Encoding,
        encode: fn(&T) -> Option<Vec<u8>>,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Self {
        Self { register: Register::new(name, version, encoding), encode, decode }
    }

    const fn unencrypted(self) -> Self {
        Self { register: self.register.unencrypted(), ..self }
    }

    const fn owned_by(self, owner: Owner) -> Self {
        Self { register: Register { owner, ..self.register }, ..self }
    }

    /// The write of a value.
    pub fn put(&self, name: &str, value: &T) -> Entry {
        // A missing value would delete the register.
        let value = (self.encode)(value).expect("plain data can be encoded");
        Entry::new(self.register.key(name), Some(value))
    }

    /// The deletion of a value.
    pub fn delete(&self, name: &str) -> Entry {
        Entry::new(self.register.key(name), None)
    }

    /// Decodes a value. `None`: it is damaged, or a newer version wrote it.
    pub fn decode(&self, bytes: &[u8]) -> Option<T> {
        (self.decode)(bytes)
    }

    /// The value for one name, if there is one that can be decoded.
    pub fn get(&self, values: &Values, name: &str) -> Option<T> {
        self.decode(values.get(&self.register.key(name))?)
    }

    /// All values of this kind by name. `None`: it cannot be decoded.
    pub fn each<'a>(&self, values: &'a Values) -> impl Iterator<Item = (&'a str, Option<T>)> + use<'a, T> {
        let decode = self.decode;
        self.register.each(values).map(move |(name, value)| (name, decode(value)))
    }

    /// The values of this kind that can be decoded, by name.
    pub fn all(&self, values: &Values) -> BTreeMap<TaskName, T> {
        self.each(values).filter_map(|(name, value)| Some((name.into(), value?))).collect_map()
    }

    /// The same, and the keys of the other values are added to `undecodable`.
    pub fn decode_all(&self, values: &Values, undecodable: &mut Undecodable) -> BTreeMap<TaskName, T> {
        let mut decoded = BTreeMap::new();
        for (task, value) in self.each(values) {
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
            assert_eq!(ALL.iter().copied().flatten().filter(|other| other.has(&key)).count(), 1, "{key}");
        }
    }

    #[test]
    fn only_what_is_needed_without_a_key_is_unencrypted() {
        let plain = ["run/a", "placed/a", "begun/a", "token/a", "access/bootstrap", "keyring", "voters", "tiebreaker"];
        assert!(!plain.into_iter().any(is_encrypted));
        assert!(["task/a", "inputs/a", "state-content/a/1", "voters2", "new/a"].into_iter().all(is_encrypted));
    }

    #[test]
    fn a_value_that_cannot_be_decoded_is_not_absent() {
        let entry = APPLIED.put("a", &vec![7]);
        let odd = [("applied/b", vec![9]), ("approval/a", vec![])].map(|(key, value)| (key.to_owned(), value));
        let values: Values = odd.into_iter().chain([(entry.key, entry.value.unwrap())]).collect();
        assert_eq!(APPLIED.each(&values).collect::<Vec<_>>(), [("a", Some(vec![7])), ("b", None)]);
    }
}
