//! The thread that stores and deletes blobs (large values), one job at a time.
//!
//! This is separate from the store thread, so that a 16 MiB write does not delay a promise. Blobs from a peer are
//! written by the receiver ([`super::fetch`]); this thread only performs the last step.
//!
//! Deleting a blob can race with storing it again, because the core may request the deletion before it learns of the
//! new copy. So each notification of a stored blob has a sequence number. A deletion carries the latest number that the
//! core has seen, and newer copies are retained.

use std::collections::BTreeMap;
use std::sync::mpsc;

use quorate_core::commit::{ProposeError, QueuePosition};
use quorate_proto::BlobHash;
use quorate_proto::message::{Entry, INLINE_MAX, Put, VALUE_MAX, Value};
use quorate_store::{StagedBlob, StoreError};

use super::gossip::command::Command;
use super::persist;

/// Maximum size of a proposal's keys and inline values, in bytes. A proposal must fit in one message, with room to
/// spare.
const BATCH_MAX: usize = 8 * 1024 * 1024;

/// Sends jobs to the thread. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Blobs {
    jobs: mpsc::Sender<Job>,
    /// The files, for reading.
    pub files: quorate_store::Blobs,
}

#[derive(Debug)]
enum Job {
    Put(QueuePosition, Vec<Entry>),
    Install(StagedBlob),
    Remove { hash: BlobHash, last_sequence: u64 },
}

impl Blobs {
    /// Queues a write's large values to be stored on disk. The thread replies with `Command::Prepared`.
    pub fn put(&self, position: QueuePosition, entries: Vec<Entry>) {
        drop(self.jobs.send(Job::Put(position, entries)));
    }

    /// Queues a downloaded blob to be moved to its final file name. The thread replies with `Command::BlobStored`.
    pub fn install(&self, staged: StagedBlob) {
        drop(self.jobs.send(Job::Install(staged)));
    }

    /// Removes a blob, unless it was stored again after sequence number `last_sequence`.
    pub fn remove(&self, hash: BlobHash, last_sequence: u64) {
        drop(self.jobs.send(Job::Remove { hash, last_sequence }));
    }
}

/// Whether blobs must be stored before the entries are proposed. Fails if the entries exceed a size limit.
pub(crate) fn needs_disk(entries: &[Entry]) -> Result<bool, String> {
    let sizes = || entries.iter().map(|e| (&e.key, e.value.as_ref().map_or(0, Vec::len)));
    if let Some((key, size)) = sizes().find(|(_, size)| *size > VALUE_MAX) {
        return Err(format!("{key} would have {size} bytes, but the maximum value size is {VALUE_MAX}"));
    }
    let inline_bytes: usize = sizes().map(|(key, size)| key.len() + if size > INLINE_MAX { 0 } else { size }).sum();
    if inline_bytes > BATCH_MAX {
        return Err(format!("{inline_bytes} bytes in one write of {} keys, the limit is {BATCH_MAX}", entries.len()));
    }
    Ok(sizes().any(|(_, size)| size > INLINE_MAX))
}

/// Starts the thread. `fatal_errors` receives disk errors other than a full disk.
pub fn start(
    files: quorate_store::Blobs,
    disk: persist::Store,
    commands: tokio::sync::mpsc::Sender<Command>,
    fatal_errors: tokio::sync::mpsc::UnboundedSender<String>,
) -> std::io::Result<Blobs> {
    let (sender, jobs) = mpsc::channel();
    let mut worker = BlobWorker { files: files.clone(), disk, install_sequence: 0, recent_installs: BTreeMap::new() };
    let run = move || {
        while let Ok(job) = jobs.recv() {
            match worker.handle_job(job) {
                Ok(Some(command)) => {
                    if commands.blocking_send(command).is_err() {
                        return;
                    }
                }
                Ok(None) => {}
                Err(error) => {
                    drop(fatal_errors.send(format!("failed to write to the data directory: {error}")));
                    return;
                }
            }
        }
    };
    std::thread::Builder::new().name("blobs".to_owned()).stack_size(1 << 20).spawn(run)?;
    Ok(Blobs { jobs: sender, files })
}

struct BlobWorker {
    files: quorate_store::Blobs,
    disk: persist::Store,
    install_sequence: u64,
    /// New blobs that the gossip thread may not know about yet, with their sequence numbers.
    recent_installs: BTreeMap<BlobHash, u64>,
}

impl BlobWorker {
    fn handle_job(&mut self, job: Job) -> Result<Option<Command>, StoreError> {
        match job {
            Job::Put(position, entries) => {
                let (puts, blobs) = match self.prepare(entries) {
                    Ok((puts, blobs)) => (Ok(puts), blobs),
                    Err(error) if error.is_disk_full() => {
                        self.report_disk_full(&error);
                        (Err(ProposeError::DiskFull(error.to_string())), Vec::new())
                    }
                    Err(error) => return Err(error),
                };
                Ok(Some(Command::Prepared { position, puts, blobs, sequence: self.install_sequence }))
            }
            Job::Install(staged) => match self.files.persist(staged) {
                Ok(hash) => {
                    self.record_installed(&[hash]);
                    Ok(Some(Command::BlobStored { hash, sequence: self.install_sequence }))
                }
                Err(error) if error.is_disk_full() => {
                    self.report_disk_full(&error);
                    Ok(None)
                }
                Err(error) => Err(error),
            },
            Job::Remove { hash, last_sequence } => {
                self.recent_installs.retain(|_, sequence| *sequence > last_sequence);
                if !self.recent_installs.contains_key(&hash) {
                    self.files.remove(hash)?;
                }
                Ok(None)
            }
        }
    }

    fn prepare(&mut self, entries: Vec<Entry>) -> Result<(Vec<Put>, Vec<BlobHash>), StoreError> {
        let (mut puts, mut blobs) = (Vec::new(), Vec::new());
        for Entry { key, value } in entries {
            let value = match value {
                Some(contents) if contents.len() > INLINE_MAX => {
                    let hash = self.files.put(&contents)?;
                    blobs.push(hash);
                    Some(Value::Blob { hash, len: u32::try_from(contents.len()).unwrap_or(u32::MAX) })
                }
                small => small.map(Value::from),
            };
            puts.push(Put { key, value });
        }
        self.record_installed(&blobs);
        Ok((puts, blobs))
    }

    fn record_installed(&mut self, blobs: &[BlobHash]) {
        self.install_sequence += 1;
        self.recent_installs.extend(blobs.iter().map(|hash| (*hash, self.install_sequence)));
    }

    /// Reports a full disk to the store thread, which monitors free space.
    fn report_disk_full(&self, error: &StoreError) {
        let needed_bytes =
            if let StoreError::Full { needed: needed_bytes, .. } = error { *needed_bytes / 2 } else { 0 };
        self.disk.wait_for_space(usize::try_from(needed_bytes).unwrap_or(usize::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_or_a_batch_above_the_limit_is_refused_with_its_name() {
        let entry = |size: usize| Entry::new("state/net/1", Some(vec![0; size]));
        assert_eq!(needs_disk(&[entry(INLINE_MAX), Entry::new("gone", None)]), Ok(false));
        assert_eq!(needs_disk(&[entry(1), entry(INLINE_MAX + 1)]), Ok(true));
        assert_eq!(needs_disk(&[entry(VALUE_MAX)]), Ok(true));
        let refused = needs_disk(&[entry(VALUE_MAX + 1)]).unwrap_err();
        assert!(refused.contains("state/net/1") && refused.contains("16777217"), "{refused}");
        assert!(needs_disk(&vec![entry(INLINE_MAX); 5_000]).is_err());
    }
}
