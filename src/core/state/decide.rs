//! Evaluates a state request against a task's registers, producing a response and one batch of writes.
//!
//! Only the leader calls this code, after recovery and while it holds a lease. It proposes the batch in its epoch, and
//! responds only once a majority has stored it, because the outcome is undecided until then.

use quorate_cluster::text;
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};
use serde::Deserialize;
use serde_json::Value;

use super::call::{Fence, Leadership, StateCall, StateCaller, StateRequest, StateResponse};
use super::content::{ContentKind, StateMetadata, derive_lineage, with_lineage};
use super::document::{Lock, StateIndex, UnsavedStateRecord, content_key};
use super::file::StateFile;
use super::list::{StateSummary, summary};
use super::orphans::Orphans;
use super::parts::Manifest;
use super::token::Token;
use super::{LOCK_INFO_MAX, forgotten};
use crate::extensible::Unencoded;
use crate::ids::RunId;

/// Maximum lock ID length. Terraform uses a UUID.
const LOCK_ID_MAX: usize = 128;
/// Maximum path length of an unsaved state file (Linux's `PATH_MAX`).
const PATH_MAX: usize = 4096;
/// How many forgotten resources an error lists.
const LISTED_MAX: usize = 50;
/// An extra lock info field, holding the number of a state version that the lock holder must not read back.
const PROVISIONAL_VERSION_FIELD: &str = "QuorateProvisionalVersion";

/// A response to send once `writes` are durable on a majority, or immediately if there are none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateDecision {
    /// The response for the caller.
    pub response: StateResponse,
    /// The writes, as one batch.
    pub writes: Vec<Entry>,
}

impl From<StateResponse> for StateDecision {
    fn from(response: StateResponse) -> Self {
        Self { response, writes: Vec::new() }
    }
}

/// Something for each of the stored versions that a request needs.
#[derive(Debug, Clone, Default)]
pub struct Contents<T> {
    /// For the version that the request reads or restores.
    pub requested: Option<T>,
    /// For the current version, if an operator replaces it without `force`.
    pub replaced: Option<T>,
}

impl<T> Contents<T> {
    /// Converts both, as from a key to its value.
    pub fn and_then<U>(self, convert: impl Fn(T) -> Option<U>) -> Contents<U> {
        Contents { requested: self.requested.and_then(&convert), replaced: self.replaced.and_then(&convert) }
    }
}

/// Returns the keys of the registers that [`decide`] needs as `contents`.
pub fn required_content_keys(call: &StateCall, index: &StateIndex) -> Contents<String> {
    let key = |number| index.version(number).map(|version| content_key(&call.task, version.number));
    let (requested, replaced) = match call.request {
        StateRequest::Get { version } => (key(version), None),
        StateRequest::UploadUnsaved { .. } => (key(None), None),
        StateRequest::Restore { version, force: Unencoded(true) } => (key(Some(version)), None),
        StateRequest::Restore { version, .. } => (key(Some(version)), key(None)),
        StateRequest::Push { force: false, .. } => (None, key(None)),
        _ => (None, None),
    };
    Contents { requested, replaced }
}

/// Evaluates one request. `fence` is the task's latest run in the journal, and `contents` are the values of the registers
/// that [`required_content_keys`] returned. The version `last_applied` stays in the history. `now_ms` is in Unix
/// milliseconds and is used only for display.
pub fn decide(
    call: StateCall,
    index: StateIndex,
    contents: Contents<Vec<u8>>,
    fence: Option<Fence>,
    last_applied: Option<u64>,
    leadership: &Leadership,
    now_ms: u64,
) -> StateDecision {
    let StateCall { task, caller, request } = call;
    if !is_task_name(&task) {
        return StateResponse::Invalid(format!("{task:?} is not a valid task name")).into();
    }
    let Contents { requested: content, replaced } = contents;
    let next_version = index.next_version(last_applied);
    let context = RequestContext { task: &task, index, next_version, fence, leadership, now_ms };
    let caller = context.with_current_token(caller);
    let outcome = match (caller, request) {
        (StateCaller::Run { token, .. }, StateRequest::Get { version: None }) => {
            context.check_fencing_token(token).and_then(|()| context.read_for_run(token, content))
        }
        (StateCaller::Operator, StateRequest::Get { version }) => context.read(version, content),
        (StateCaller::Run { token, agent }, StateRequest::Put { lock_id, content }) => {
            context.put(token, agent, lock_id.as_deref(), content)
        }
        (StateCaller::Run { token, .. }, StateRequest::Delete { lock_id }) => context.delete(token, lock_id.as_deref()),
        (StateCaller::Run { token, agent }, StateRequest::Lock { info }) => context.lock(token, agent, info),
        (StateCaller::Run { token, .. }, StateRequest::Unlock { info }) => context.unlock(token, &info),
        (StateCaller::Operator, StateRequest::Push { content, force }) => context.push(content, force, replaced),
        (StateCaller::Operator, StateRequest::Restore { version, force }) => {
            context.restore(version, content, force.0, replaced)
        }
        (StateCaller::Operator, StateRequest::DismissUnsaved) => context.dismiss(),
        (StateCaller::Operator, StateRequest::Remove { latest_version }) => context.remove(latest_version),
        (StateCaller::Operator, StateRequest::CheckNoRun) => {
            context.check_no_active_run().map(|()| StateResponse::Done.into())
        }
        (StateCaller::Agent(_), StateRequest::ReportUnsaved(unsaved_record)) => context.record_unsaved(unsaved_record),
        (StateCaller::Agent(_), StateRequest::UploadUnsaved { record, content: unsaved }) => {
            context.recover_unsaved(&record, unsaved, content)
        }
        (StateCaller::Run { token, .. }, StateRequest::RunExited) => context.release_stale_lock(token),
        (StateCaller::Run { token, agent }, StateRequest::NothingLost(_)) => context.release_lock_of(token.run, &agent),
        // The lock may belong to the run's next attempt.
        (StateCaller::Agent(_), StateRequest::NothingLost(run)) if context.is_active(run) => {
            Ok(StateResponse::Done.into())
        }
        (StateCaller::Agent(agent), StateRequest::NothingLost(run)) => context.release_lock_of(run, &agent),
        (_, StateRequest::Show) => {
            let summary = StateSummary { last_applied: Unencoded(last_applied), ..summary(&task, &context.index) };
            Ok(StateResponse::Shown(Box::new(summary)).into())
        }
        (caller, request) => Err(StateResponse::Invalid(format!("{caller:?} may not request {request:?}"))),
    };
    outcome.unwrap_or_else(StateDecision::from)
}

/// `Err` rejects the request without writing anything.
type DecisionResult = Result<StateDecision, StateResponse>;

/// The data needed to evaluate one request.
struct RequestContext<'a> {
    task: &'a str,
    index: StateIndex,
    next_version: u64,
    fence: Option<Fence>,
    leadership: &'a Leadership,
    now_ms: u64,
}

impl RequestContext<'_> {
    /// Updates a calling run's fencing token, which changes when a new leader takes over the run.
    fn with_current_token(&self, caller: StateCaller) -> StateCaller {
        match (caller, self.fence) {
            (StateCaller::Run { token, agent }, Some(Fence { token: latest_token, .. }))
                if latest_token.run == token.run && latest_token.epoch > token.epoch =>
            {
                StateCaller::Run { token: latest_token, agent }
            }
            (caller, _) => caller,
        }
    }

    /// Rejects requests from a run that is not the latest, has finished, or was superseded by a newer run's write.
    ///
    /// Reads are rejected too. Terraform checks for an existing state before its first write. It would mistake another
    /// run's state for its own and lose track of the resources it created. If the read is rejected, it saves them to
    /// `errored.tfstate`.
    fn check_fencing_token(&self, token: Token) -> Result<(), StateResponse> {
        let reason = match (self.fence, self.index.fence) {
            _ if token.epoch < self.leadership.restore_epoch => {
                "a snapshot was restored after the run started".to_owned()
            }
            (None, _) => "the journal has no run for the task".to_owned(),
            (Some(fence), _) if fence.token != token => {
                format!("the task's latest run started in epoch {}", fence.token.epoch)
            }
            (Some(fence), _) if fence.finished => "the run has already finished".to_owned(),
            (Some(_), Some(highest)) if highest.epoch > token.epoch => {
                format!("a run from epoch {} has since written to it", highest.epoch)
            }
            (Some(_), _) => return Ok(()),
        };
        let Leadership { leader, epoch, .. } = self.leadership;
        let reason = format!(
            "this run from epoch {} can no longer access the state of task {:?}: {reason}; {leader} is the \
             leader in epoch {epoch}",
            token.epoch, self.task
        );
        Err(StateResponse::Fenced { leader: leader.clone(), epoch: *epoch, reason })
    }

    /// Checks that a run holds the lock. With `allow_missing_id`, the request may omit the lock ID.
    fn check_lock(&self, token: Token, id: Option<&str>, allow_missing_id: bool) -> Result<(), StateResponse> {
        match &self.index.lock {
            Some(lock) if lock.token.run != token.run => Err(lock_required_error()),
            Some(lock) if id.is_some_and(|id| id == lock.id) || (id.is_none() && allow_missing_id) => Ok(()),
            Some(lock) => Err(StateResponse::Locked { info: lock.info.clone() }),
            None => Err(lock_required_error()),
        }
    }

    fn read(&self, number: Option<u64>, content: Option<Vec<u8>>) -> DecisionResult {
        let Some(version) = self.index.version(number) else {
            return Ok(StateResponse::Nothing.into());
        };
        let content = verify_content(version.number, version.hash, content)?;
        Ok(StateResponse::Content { md5: version.md5, content }.into())
    }

    fn read_for_run(&self, token: Token, content: Option<Vec<u8>>) -> DecisionResult {
        let is_holder = self.index.lock.as_ref().is_some_and(|lock| lock.token.run == token.run);
        if is_holder && self.is_provisional() { Ok(StateResponse::Nothing.into()) } else { self.read(None, content) }
    }

    /// Whether the apply that holds the lock started with no state and has written only a possibly empty one.
    ///
    /// An interrupted first apply writes an empty state. Before its next write, it checks for an existing state again,
    /// and would replace its known resources with the empty state (`PersistState` in `states/remote`). The read
    /// therefore returns no state, and Terraform starts a new lineage. No other apply reads after writing under the
    /// same lock.
    fn is_provisional(&self) -> bool {
        let info = self.index.lock.as_ref().and_then(|lock| serde_json::from_slice::<Value>(&lock.info).ok());
        info.zip(self.index.current).is_some_and(|(info, current)| info[PROVISIONAL_VERSION_FIELD] == current)
    }

    /// Hides the next state version from the apply that holds the lock, until the lock is released.
    fn mark_provisional(&mut self) {
        let Some(lock) = &mut self.index.lock else { return };
        if let Ok(mut info) = serde_json::from_slice::<Value>(&lock.info)
            && info["Operation"] == "OperationTypeApply"
        {
            info[PROVISIONAL_VERSION_FIELD] = self.next_version.into();
            lock.info = info.to_string().into_bytes();
        }
    }

    fn put(mut self, token: Token, agent: MemberId, lock_id: Option<&str>, bytes: Vec<u8>) -> DecisionResult {
        self.check_fencing_token(token)?;
        self.check_lock(token, lock_id, false)?;
        let metadata = parse_metadata(&bytes)?;
        if metadata.lineage.is_empty() && metadata.kind != ContentKind::Encrypted {
            return Err(StateResponse::Invalid("this state has no lineage".to_owned()));
        }
        if self.is_current_content(&metadata) {
            return Ok(StateResponse::Done.into());
        }
        let is_first = self.index.current.is_none() || self.is_provisional();
        if !is_first && !self.is_reencrypted(&metadata) {
            self.check_lineage_and_serial(&metadata)?;
        }
        if is_first && metadata.kind != ContentKind::Plain {
            self.mark_provisional();
        }
        self.index.fence = Some(token);
        self.store(metadata, bytes, Some(token), agent)
    }

    fn delete(mut self, token: Token, lock_id: Option<&str>) -> DecisionResult {
        self.check_fencing_token(token)?;
        self.check_lock(token, lock_id, true)?;
        if self.index.current.take().is_none() {
            return Ok(StateResponse::Done.into());
        }
        self.index.fence = Some(token);
        self.write_index()
    }

    fn lock(mut self, token: Token, agent: MemberId, info: Vec<u8>) -> DecisionResult {
        self.check_fencing_token(token)?;
        let id = lock_id(&info)?;
        if let Some(lock) = &self.index.lock
            && lock.token.run == token.run
        {
            return if lock.id == id {
                Ok(StateResponse::Done.into())
            } else {
                Err(StateResponse::Locked { info: lock.info.clone() })
            };
        }
        self.index.lock = Some(Lock { id, info, token, agent, at_ms: self.now_ms });
        self.index.fence = Some(token);
        self.write_index()
    }

    fn unlock(mut self, token: Token, info: &[u8]) -> DecisionResult {
        self.check_fencing_token(token)?;
        let id = lock_id(info)?;
        match self.index.lock.take() {
            None => Ok(StateResponse::Done.into()),
            Some(lock) if lock.token.run == token.run && lock.id == id => self.write_index(),
            Some(lock) => Err(StateResponse::Locked { info: lock.info }),
        }
    }

    fn push(mut self, bytes: Vec<u8>, force: bool, replaced: Option<Vec<u8>>) -> DecisionResult {
        self.check_no_active_run()?;
        super::content::check_encoding(&bytes).map_err(|error| StateResponse::Invalid(error.to_string()))?;
        let original_hash = parse_metadata(&bytes)?.hash;
        let (metadata, bytes) = self.ensure_lineage(bytes, force)?;
        // Remove any stale lock, and any unsaved state record that this push resolves.
        let old_index = self.index.clone();
        self.index.lock = None;
        self.index.unsaved_states.retain(|unsaved_record| unsaved_record.hash != original_hash);
        if self.is_current_content(&metadata) {
            return if self.index == old_index { Ok(StateResponse::Done.into()) } else { self.write_index() };
        }
        if !force {
            self.check_lineage_and_serial(&metadata)?;
            self.check_nothing_is_forgotten(replaced, &bytes)?;
        }
        let leader = self.leadership.leader.clone();
        self.store_between_runs(metadata, bytes, None, leader)
    }

    /// Assigns a lineage to a state that has none because its first run failed to check for an existing state.
    /// Generates a new lineage or, with `force`, reuses that of the current state.
    fn ensure_lineage(&self, bytes: Vec<u8>, force: bool) -> Result<(StateMetadata, Vec<u8>), StateResponse> {
        let metadata = parse_metadata(&bytes)?;
        if !metadata.lineage.is_empty() || metadata.kind == ContentKind::Encrypted {
            return Ok((metadata, bytes));
        }
        let invalid = |error: super::content::ContentError| StateResponse::Invalid(error.to_string());
        let with_new_lineage = with_lineage(&bytes, &derive_lineage(metadata.hash), 1).map_err(invalid)?;
        let rewritten = match self.index.version(None) {
            Some(current)
                if force
                    && !current.lineage.is_empty()
                    && current.hash != *blake3::hash(&with_new_lineage).as_bytes() =>
            {
                with_lineage(&bytes, &current.lineage, current.serial + 1).map_err(invalid)?
            }
            _ => with_new_lineage,
        };
        Ok((parse_metadata(&rewritten)?, rewritten))
    }

    fn restore(
        mut self,
        number: u64,
        bytes: Option<Vec<u8>>,
        force: bool,
        replaced: Option<Vec<u8>>,
    ) -> DecisionResult {
        self.check_no_active_run()?;
        let Some(version) = self.index.version(Some(number)) else {
            let available_versions: Vec<_> =
                self.index.versions.iter().map(|version| version.number.to_string()).collect();
            let available_versions =
                if available_versions.is_empty() { "none".to_owned() } else { available_versions.join(", ") };
            return Err(StateResponse::Invalid(format!(
                "version {number} is not stored; available versions: {available_versions}"
            )));
        };
        if self.index.current.is_some_and(|current| self.have_same_content(current, number)) {
            return Ok(StateResponse::Done.into());
        }
        let bytes = verify_content(number, version.hash, bytes)?;
        let metadata = parse_metadata(&bytes)?;
        if !force {
            self.check_nothing_is_forgotten(replaced, &bytes)?;
        }
        self.index.lock = None;
        let leader = self.leadership.leader.clone();
        self.store_between_runs(metadata, bytes, None, leader)
    }

    /// Rejects a replacement for the `current` content that is missing some of its resources.
    fn check_nothing_is_forgotten(&self, current: Option<Vec<u8>>, replacement: &[u8]) -> Result<(), StateResponse> {
        let Some(version) = self.index.version(None) else { return Ok(()) };
        let reason = match verify_content(version.number, version.hash, current)
            .map(|it| forgotten::find(&it, replacement))
        {
            Ok(addresses) if addresses.is_empty() => return Ok(()),
            Ok(addresses) => format!(
                "the new state is missing these resources of the current one, which would stay on the device, or be \
                 created again: {}",
                text::list(&addresses, LISTED_MAX)
            ),
            Err(_) => "the current state cannot be read, and may have resources that the new one is missing".to_owned(),
        };
        Err(StateResponse::Conflict(format!("{reason}. To forget them, use -force")))
    }

    fn dismiss(mut self) -> DecisionResult {
        if self.index.unsaved_states.is_empty() {
            return Ok(StateResponse::Done.into());
        }
        self.index.unsaved_states.clear();
        self.index.orphans.0.clear();
        self.write_index()
    }

    /// Records a state that a run failed to write, unless it is already stored or recorded.
    fn record_unsaved(mut self, unsaved_record: UnsavedStateRecord) -> DecisionResult {
        if unsaved_record.path.len() > PATH_MAX || unsaved_record.lineage.len() > LOCK_ID_MAX {
            return Err(StateResponse::Invalid("the path or the lineage of the unsaved state is too long".to_owned()));
        }
        // The write succeeded, and only the response was lost.
        if self.index.versions.iter().any(|version| version.hash == unsaved_record.hash) {
            return Ok(StateResponse::Done.into());
        }
        if self
            .index
            .unsaved_states
            .iter()
            .any(|record| record.hash == unsaved_record.hash && record.path == unsaved_record.path)
        {
            return Ok(StateResponse::Done.into());
        }
        self.index.record_unsaved(unsaved_record);
        self.write_index()
    }

    /// Releases any lock that remains after a run's processes have exited.
    fn release_stale_lock(mut self, token: Token) -> DecisionResult {
        self.check_fencing_token(token)?;
        if self.index.lock.take().is_some() { self.write_index() } else { Ok(StateResponse::Done.into()) }
    }

    fn release_lock_of(mut self, run: RunId, agent: &MemberId) -> DecisionResult {
        let lock = self.index.lock.take_if(|lock| lock.token.run == run && lock.agent == *agent);
        if lock.is_some() { self.write_index() } else { Ok(StateResponse::Done.into()) }
    }

    fn is_active(&self, run: RunId) -> bool {
        self.fence.is_some_and(|fence| !fence.finished && fence.token.run == run)
    }

    /// Stores a state that a run failed to write. `current` is the content of the current version.
    fn recover_unsaved(
        mut self,
        unsaved_record: &UnsavedStateRecord,
        bytes: Vec<u8>,
        current: Option<Vec<u8>>,
    ) -> DecisionResult {
        let (metadata, bytes) = self.ensure_lineage(bytes, false)?;
        if self.index.versions.iter().any(|version| version.hash == metadata.hash) {
            return Ok(StateResponse::Done.into());
        }
        if let Some(lock) = &self.index.lock {
            if unsaved_record.belongs_to(lock.token, &lock.agent) {
                self.index.lock = None;
            } else if self.is_active(lock.token.run) {
                return Err(StateResponse::Locked { info: lock.info.clone() });
            }
        }
        let version = self.index.version(None);
        let current = version.map(|it| verify_content(it.number, it.hash, current)).transpose()?.unwrap_or_default();
        if let Err(response) = self.check_no_data_loss(unsaved_record, &metadata, &bytes, &current) {
            let Some(orphans) = Orphans::find(&bytes, &current) else { return Err(response) };
            self.index.record_orphans(unsaved_record, orphans);
            return Ok(StateDecision { response, ..self.write_index()? });
        }
        self.index.unsaved_states.retain(|record| record.hash != unsaved_record.hash);
        // Runs in the intervening epochs have not read this version.
        let token = (unsaved_record.token.epoch != Epoch(0))
            .then_some(Token { epoch: self.leadership.epoch, ..unsaved_record.token });
        self.store_between_runs(metadata, bytes, token, unsaved_record.agent.clone())
    }

    /// Checks that an unsaved state can replace the current one without data loss. Comparing serials is not enough:
    /// Terraform increments the serial on each failed write, and a later run starts from the stored serial.
    fn check_no_data_loss(
        &self,
        unsaved_record: &UnsavedStateRecord,
        metadata: &StateMetadata,
        bytes: &[u8],
        current: &[u8],
    ) -> Result<(), StateResponse> {
        let conflict = |reason: &str| Err(StateResponse::Conflict(reason.to_owned()));
        if unsaved_record.token.epoch != Epoch(0) && unsaved_record.token.epoch < self.leadership.restore_epoch {
            return conflict("a snapshot was restored after that run had read the state");
        }
        let Some(version) = self.index.version(None) else {
            let is_first = self.index.latest_version == 0 && self.index.fence.is_some();
            return if is_first { Ok(()) } else { conflict("the state of this task is not in the cluster") };
        };
        // An interrupted first apply writes an empty state, and then starts a new lineage.
        if version.number == 1 && version.token.is_some() && parse_metadata(current)?.kind == ContentKind::Blank {
            return Ok(());
        }
        self.check_lineage_and_serial(metadata)?;
        let later_writers = self.index.later_writers(unsaved_record);
        if later_writers.is_empty() {
            Ok(())
        } else if later_writers.contains(&None) {
            // The operator may have removed a resource from the state to keep runs from destroying it.
            conflict("an operator changed the state, possibly after that run had read it")
        } else if StateFile::read(bytes).covers(&StateFile::read(current)) {
            Ok(())
        } else {
            conflict("a later version has resources that are missing from the unsaved state")
        }
    }

    fn remove(&self, latest_version: u64) -> DecisionResult {
        self.check_no_active_run()?;
        if self.index.latest_version != latest_version {
            return Err(StateResponse::Conflict(format!(
                "the state of task {:?} has changed in the meantime",
                self.task
            )));
        }
        let content_keys = self.index.versions.iter().map(|version| content_key(self.task, version.number));
        let writes = content_keys.chain([super::index_key(self.task)]).map(|key| Entry::new(key, None)).collect();
        Ok(StateDecision { response: StateResponse::Done, writes })
    }

    /// Checks that no run is active, which is required before an operator changes the state.
    fn check_no_active_run(&self) -> Result<(), StateResponse> {
        match self.fence {
            Some(fence) if !fence.finished => Err(StateResponse::Conflict(format!(
                "a run of task {:?} (epoch {}) is in flight; wait for it to finish, or disable the task first",
                self.task, fence.token.epoch
            ))),
            _ => Ok(()),
        }
    }

    fn is_current_content(&self, metadata: &StateMetadata) -> bool {
        self.index.version(None).is_some_and(|version| version.hash == metadata.hash)
    }

    fn have_same_content(&self, one: u64, other: u64) -> bool {
        let hash = |number| self.index.version(Some(number)).map(|version| version.hash);
        hash(one) == hash(other)
    }

    /// Whether a run may write this state even though it does not appear newer. Encrypting the same state yields
    /// different bytes each time, and may hide the lineage and serial.
    fn is_reencrypted(&self, metadata: &StateMetadata) -> bool {
        self.index.version(None).is_some_and(|current| {
            let is_same = current.lineage == metadata.lineage && current.serial == metadata.serial;
            current.lineage.is_empty()
                || metadata.kind == ContentKind::Encrypted && (is_same || metadata.lineage.is_empty())
        })
    }

    /// Enforces Terraform's push rules: the lineage must match and the serial must increase.
    fn check_lineage_and_serial(&self, metadata: &StateMetadata) -> Result<(), StateResponse> {
        let Some(current) = self.index.version(None) else { return Ok(()) };
        let reason = if current.lineage.is_empty() && metadata.lineage.is_empty() {
            format!(
                "task {:?} already has a state, and the encrypted states have no lineage or serial to compare",
                self.task
            )
        } else if current.lineage != metadata.lineage {
            format!(
                "lineage mismatch: the stored state of task {:?} has lineage {}, but this state has {}; they \
                 are unrelated states",
                self.task, current.lineage, metadata.lineage
            )
        } else if metadata.serial < current.serial {
            format!(
                "older serial: the stored state of task {:?} has serial {}, but this state has {}",
                self.task, current.serial, metadata.serial
            )
        } else if metadata.serial == current.serial {
            format!("the state of task {:?} has serial {} already, with different content", self.task, current.serial)
        } else {
            return Ok(());
        };
        Err(StateResponse::Conflict(reason))
    }

    fn store(
        mut self,
        metadata: StateMetadata,
        bytes: Vec<u8>,
        token: Option<Token>,
        agent: MemberId,
    ) -> DecisionResult {
        let number = self.next_version;
        self.index.push(number, metadata, self.now_ms, token, agent);
        let mut decision = self.write_index()?;
        decision.writes.push(Entry { key: content_key(self.task, number), value: Some(bytes) });
        Ok(decision)
    }

    /// Stores a state version that the last run has not read, and therefore clears the run ID in the index's fencing
    /// token.
    fn store_between_runs(
        mut self,
        metadata: StateMetadata,
        bytes: Vec<u8>,
        token: Option<Token>,
        agent: MemberId,
    ) -> DecisionResult {
        self.index.fence = self.index.fence.map(|fence| Token { run: RunId::from_u128(0), ..fence });
        self.store(metadata, bytes, token, agent)
    }

    fn write_index(&self) -> DecisionResult {
        let entry = self.index.entry(self.task).map_err(|error| StateResponse::Broken(error.to_string()))?;
        Ok(StateDecision { response: StateResponse::Done, writes: vec![entry] })
    }
}

/// Whether `name` is safe to use in register keys: `[A-Za-z_][A-Za-z0-9_-]*`, at most 64 characters.
pub fn is_task_name(name: &str) -> bool {
    let has_valid_start = name.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_');
    has_valid_start && name.len() <= 64 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
}

fn parse_metadata(bytes: &[u8]) -> Result<StateMetadata, StateResponse> {
    StateMetadata::parse(bytes).map_err(|error| StateResponse::Invalid(error.to_string()))
}

fn lock_required_error() -> StateResponse {
    StateResponse::Conflict("this run must hold the state lock to write: run Terraform with -lock=true".to_owned())
}

/// Verifies stored content against its hash. For a manifest, the reader verifies the parts.
fn verify_content(number: u64, hash: [u8; 32], content: Option<Vec<u8>>) -> Result<Vec<u8>, StateResponse> {
    match content {
        Some(content) if *blake3::hash(&content).as_bytes() == hash => Ok(content),
        Some(content) if Manifest::decode(&content).is_some_and(|manifest| manifest.hash == hash) => Ok(content),
        Some(_) => Err(StateResponse::Broken(format!("the content of version {number} does not match its checksum"))),
        None => Err(StateResponse::Broken(format!("the content of version {number} is missing"))),
    }
}

#[derive(Deserialize)]
struct LockInfo {
    #[serde(rename = "ID")]
    id: String,
}

/// Extracts the `ID` from lock info.
fn lock_id(info: &[u8]) -> Result<String, StateResponse> {
    let invalid = |reason: String| StateResponse::Invalid(format!("invalid Terraform lock info: {reason}"));
    if info.len() > LOCK_INFO_MAX {
        return Err(invalid(format!("it has {} bytes, the limit is {LOCK_INFO_MAX}", info.len())));
    }
    let LockInfo { id } = serde_json::from_slice(info).map_err(|error| invalid(error.to_string()))?;
    if id.is_empty() || id.len() > LOCK_ID_MAX {
        return Err(invalid(format!("its ID has {} characters", id.len())));
    }
    Ok(id)
}

#[cfg(test)]
mod tests;
