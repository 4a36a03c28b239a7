//! The client and leader sides of multipart transfers (`state::parts`) for large states and plans.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_base::runtime::spawn_blocking;
use quorate_core::records::STAGED;
use quorate_core::state::parts::{Manifest, PART_SIZE, PLAIN_MAX, PartError, PartSet, Reassembler, compress};
use quorate_core::state::{
    CONTENT_MAX, ContentError, StateCall, StateCaller, StateRequest, StateResponse, StateResponseFuture, StateService,
};
use quorate_core::task::TaskName;
use quorate_proto::Epoch;
use quorate_proto::message::Entry;
use tokio::sync::{RwLock, RwLockReadGuard};

use super::{Registers, write_error_response};

/// Age at which staged parts are considered abandoned.
const STAGED_TIMEOUT: Duration = Duration::from_mins(10);

/// Makes a call of any size through a service that only accepts small ones. Content larger than `download_max` is
/// returned as its manifest.
pub async fn call(service: &dyn StateService, call: &StateCall, download_max: usize) -> StateResponse {
    let request = match call.request.content().filter(|content| content.len() > PLAIN_MAX) {
        None => call.request.clone(),
        Some(content) => match upload(service, content).await {
            Ok(manifest) => call.request.with_content(manifest.encode()),
            Err(rejection) => return rejection,
        },
    };
    let response = service.handle(StateCall { task: call.task.clone(), caller: call.caller.clone(), request }).await;
    let StateResponse::Content { md5, content } = &response else { return response };
    let Some(manifest) = Manifest::decode(content).filter(|it| it.size <= download_max as u64) else { return response };
    download(service, manifest)
        .await
        .map_or_else(|rejection| rejection, |content| StateResponse::Content { md5: *md5, content })
}

/// Uploads a large value in parts, without committing it. The next part is compressed while one is being stored.
pub(super) async fn upload(service: &dyn StateService, value: &[u8]) -> Result<Manifest, StateResponse> {
    if value.len() > CONTENT_MAX {
        return Err(StateResponse::Invalid(ContentError::TooLarge(value.len()).to_string()));
    }
    let manifest = Manifest::for_value(value, uuid::Uuid::new_v4().into_bytes());
    let compress_part = |number: u16| {
        let chunk = value.chunks(PART_SIZE).nth(number.into())?.to_vec();
        Some(spawn_blocking(move || compress(&chunk)))
    };
    let (mut next_part, mut number) = (compress_part(0), 0);
    while let Some(compression) = next_part {
        let bytes = compression.await;
        next_part = compress_part(number + 1);
        match service.handle(part_call(StateRequest::PutPart { parts: manifest.parts, number, bytes })).await {
            StateResponse::Done => number += 1,
            rejection => return Err(rejection),
        }
    }
    Ok(manifest)
}

/// Downloads and assembles the value that a manifest describes.
pub(super) async fn download(service: &dyn StateService, manifest: Manifest) -> Result<Vec<u8>, StateResponse> {
    let read_error =
        |error: PartError| StateResponse::Broken(format!("the stored state or plan cannot be read: {error}"));
    let mut assembly = Reassembler::new(manifest);
    for number in 0..manifest.parts.count {
        let part = match service.handle(part_call(StateRequest::GetPart { parts: manifest.parts, number })).await {
            StateResponse::Content { content, .. } => content,
            StateResponse::Nothing => return Err(read_error(PartError::Missing(number))),
            rejection => return Err(rejection),
        };
        assembly = spawn_blocking(move || assembly.with_part(&part)).await.map_err(read_error)?;
    }
    spawn_blocking(move || assembly.finish()).await.map_err(read_error)
}

/// Builds a part request. Parts belong to no task, and the call that carries their manifest identifies the caller.
fn part_call(request: StateRequest) -> StateCall {
    StateCall { task: TaskName::default(), caller: StateCaller::Operator, request }
}

/// The leader's tracking of multipart uploads that are not committed yet.
#[derive(Debug, Default)]
pub(super) struct Staging {
    /// When this process first saw each part set, on the monotonic clock.
    first_seen: Mutex<BTreeMap<[u8; 16], Duration>>,
    /// Blocks garbage collection while a request may commit a manifest.
    gc_lock: RwLock<()>,
}

/// The leader's access to multipart values in the replicated store.
#[derive(Debug)]
pub(super) struct PartStore<'a, R> {
    pub(super) registers: &'a R,
    pub(super) staging: &'a Staging,
    pub(super) epoch: Epoch,
}

impl<R: Registers> PartStore<'_, R> {
    async fn put(&self, parts: PartSet, number: u16, bytes: Vec<u8>) -> Result<StateResponse, StateResponse> {
        if number == 0 {
            self.delete_abandoned().await?;
        }
        self.write(parts.stage(number, bytes)).await.map(|()| StateResponse::Done)
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, StateResponse> {
        self.registers.get(key).await.map_err(|error| StateResponse::Broken(error.to_string()))
    }

    async fn write(&self, entries: Vec<Entry>) -> Result<(), StateResponse> {
        self.registers.propose(self.epoch, entries).await.map_err(write_error_response)
    }

    /// Checks that this multipart upload is pending, and protects it from garbage collection until the guard is
    /// dropped.
    pub(super) async fn pin(&self, parts: PartSet) -> Result<RwLockReadGuard<'_, ()>, StateResponse> {
        let guard = self.staging.gc_lock.read().await;
        let staged_parts = self.get(&parts.staged_key()).await?.and_then(|value| STAGED.decode(&value));
        let rejection =
            || StateResponse::Invalid("this is not a Terraform state, or its transfer took too long".to_owned());
        if staged_parts == Some(parts) { Ok(guard) } else { Err(rejection()) }
    }

    /// Deletes the parts of abandoned transfers.
    async fn delete_abandoned(&self) -> Result<(), StateResponse> {
        let Ok(_gc_guard) = self.staging.gc_lock.try_write() else { return Ok(()) };
        let entries = self.registers.list(STAGED.register.name).await;
        let entries = entries.map_err(|error| StateResponse::Broken(error.to_string()))?;
        let mut staged_parts: Vec<PartSet> = entries.iter().filter_map(|(_, value)| STAGED.decode(value)).collect();
        {
            let (mut first_seen, now) = (self.staging.first_seen.lock(), clock::now().mono);
            first_seen.retain(|id, _| staged_parts.iter().any(|parts| parts.id == *id));
            staged_parts
                .retain(|parts| now.saturating_sub(*first_seen.entry(parts.id).or_insert(now)) >= STAGED_TIMEOUT);
        }
        for parts in staged_parts {
            self.write(parts.delete().chain([parts.commit()]).collect()).await?;
        }
        Ok(())
    }

    /// Prepares a batch of state writes: replaces large content with its multipart manifest, and deletes parts that
    /// will no longer be referenced. `staged_manifest` holds the parts uploaded with the request.
    pub(super) async fn prepare_writes(
        &self,
        writes: &mut Vec<Entry>,
        is_content_key: fn(&str) -> bool,
        staged_manifest: Option<Manifest>,
    ) -> Result<(), StateResponse> {
        let mut gc_candidates: Vec<PartSet> = staged_manifest.iter().map(|manifest| manifest.parts).collect();
        let mut commit_entries: Vec<Entry> = gc_candidates.iter().map(PartSet::commit).collect();
        let mut referenced_parts = Vec::new();
        for entry in &mut *writes {
            if !is_content_key(&entry.key) {
                continue;
            }
            // An old version with a missing encryption key must not block new versions.
            let old_value = self.get(&entry.key).await.unwrap_or_default();
            gc_candidates.extend(old_value.as_deref().and_then(Manifest::decode).map(|manifest| manifest.parts));
            let Some(value) = &mut entry.value else { continue };
            if value.len() > PLAIN_MAX {
                let manifest =
                    if let Some(existing) = staged_manifest.filter(|it| it.hash == *blake3::hash(value).as_bytes()) {
                        existing
                    } else {
                        let manifest = upload(self, value).await?;
                        commit_entries.push(manifest.parts.commit());
                        manifest
                    };
                *value = manifest.encode();
            }
            referenced_parts.extend(Manifest::decode(value).map(|manifest| manifest.parts));
        }
        writes.extend(commit_entries);
        for parts in gc_candidates.into_iter().filter(|parts| !referenced_parts.contains(parts)) {
            writes.extend(parts.delete());
        }
        Ok(())
    }
}

impl<R: Registers> StateService for PartStore<'_, R> {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(async move {
            let response = match call.request {
                StateRequest::PutPart { parts, number, bytes } => self.put(parts, number, bytes).await,
                StateRequest::GetPart { parts, number } => self.get(&parts.key(number)).await.map(|part| {
                    part.map_or(StateResponse::Nothing, |content| StateResponse::Content { md5: [0; 16], content })
                }),
                other => Err(StateResponse::Invalid(format!("{other:?} is not a part request"))),
            };
            response.unwrap_or_else(|rejection| rejection)
        })
    }
}
