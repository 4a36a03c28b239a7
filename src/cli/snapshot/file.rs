//! Reads and writes snapshot files. Writes are atomic, so the destination never holds a partial snapshot.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use quorate_base::atomic_file;
use quorate_core::records::{REVISION_CONTENT, RUN, STATE};
use quorate_store::snapshot::{Header, Item, ReadError, Reader};
use tempfile::{NamedTempFile, TempPath};

use super::progress::Progress;
use crate::cli::file_argument::{self, Destination};

/// The chunk size for reads and writes.
pub(super) const CHUNK_SIZE: usize = 1 << 20;

/// Reads the next chunk of a file. The chunk is empty at the end of the file.
pub(super) fn read_chunk(file: &File) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(CHUNK_SIZE);
    file.take(CHUNK_SIZE as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}

/// Reads a file from its beginning. The iterator has its own offset, because an abandoned upload may still be reading.
pub(super) fn chunks(file: Arc<File>) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut offset = 0;
    let next_chunk = move || {
        let mut chunk = vec![0; CHUNK_SIZE];
        let length = file.read_at(&mut chunk, offset)?;
        chunk.truncate(length);
        offset += length as u64;
        Ok(chunk)
    };
    std::iter::repeat_with(next_chunk).take_while(|chunk| !chunk.as_ref().is_ok_and(Vec::is_empty))
}

/// Metadata of a snapshot that passed verification.
#[derive(Debug)]
pub(super) struct VerifiedSnapshot {
    pub(super) header: Header,
    pub(super) size: u64,
    /// Warnings about task data that would be missing after a restore.
    pub(super) warnings: Vec<String>,
}

/// Task information that can be read from a snapshot without an encryption key.
#[derive(Debug, Default)]
struct TaskScan {
    running: BTreeSet<String>,
    /// The tasks whose module has run.
    modules: BTreeSet<String>,
    states: BTreeSet<String>,
}

impl TaskScan {
    fn record_entry(&mut self, key: &str, value: &[u8]) {
        let task = |prefix| key.strip_prefix(prefix).map(str::to_owned);
        self.running.extend(task(RUN.register.name).filter(|_| RUN.decode(value).is_some_and(|run| !run.finished)));
        self.modules
            .extend(task(REVISION_CONTENT.register.name).and_then(|key| Some(key.split('/').next()?.to_owned())));
        self.states.extend(task(STATE.name));
    }

    fn warnings(&self) -> Vec<String> {
        let warning = |text: &str, tasks: Vec<&String>| {
            let names: Vec<&str> = tasks.into_iter().map(String::as_str).collect();
            (!names.is_empty()).then(|| format!("{text}: {}", names.join(", ")))
        };
        let running_text = "runs were in progress, so their Terraform states may be missing resources";
        let no_state_text =
            "the snapshot has no Terraform state for these tasks; if another backend stores it, back that up too";
        let warnings = [
            warning(
                running_text,
                self.running
                    .iter()
                    .filter(|task| self.modules.contains(*task) || self.states.contains(*task))
                    .collect(),
            ),
            warning(no_state_text, self.modules.difference(&self.states).collect()),
        ];
        warnings.into_iter().flatten().collect()
    }
}

/// Opens a snapshot as a seekable file. Input from a pipe is copied to a temporary file.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let source = file_argument::open(path)?;
    if source.metadata()?.is_file() {
        return Ok(source);
    }
    reject_terminal(&source)?;
    let (mut copy, mut reader) = (file_argument::create_temp_file()?, Reader::default());
    loop {
        let chunk = read_chunk(&source)?;
        copy.write_all(&chunk)?;
        // Stop on invalid input, which may be endless. `verify` reports the error.
        if chunk.is_empty() || reader.push(&chunk).is_err() {
            return Ok(copy);
        }
    }
}

fn reject_terminal(stream: &File) -> io::Result<()> {
    if stream.is_terminal() { Err(io::Error::other("it is a terminal: use a file or a pipe")) } else { Ok(()) }
}

/// Verifies the entire file and rewinds it. Entries passed to the callback are valid only if verification succeeds.
pub(super) fn verify(mut file: &File, mut on_entry: impl FnMut(String, Vec<u8>)) -> Result<VerifiedSnapshot, String> {
    file.rewind().map_err(|error| error.to_string())?;
    let (mut reader, mut progress, mut header) = (Reader::default(), Progress::new("verifying"), None);
    let mut scan = TaskScan::default();
    loop {
        let chunk = read_chunk(file).map_err(|error| error.to_string())?;
        if chunk.is_empty() {
            reader.finish().map_err(|error| error.to_string())?;
            let (header, size) = header.zip(reader.size()).ok_or_else(|| ReadError::NotSnapshot.to_string())?;
            file.rewind().map_err(|error| error.to_string())?;
            return Ok(VerifiedSnapshot { header, size, warnings: scan.warnings() });
        }
        for item in reader.push(&chunk).map_err(|error| error.to_string())? {
            match item {
                Item::Header(parsed) => header = Some(*parsed),
                Item::Register(key, value) => {
                    scan.record_entry(&key, &value);
                    on_entry(key, value);
                }
            }
        }
        progress.advance(chunk.len(), reader.size());
    }
}

/// A snapshot being written to a temporary file, which is removed on drop.
#[derive(Debug)]
pub(super) struct TempSnapshot {
    file: File,
    /// The temporary path next to the destination, or `None` if the destination is a stream.
    path: Option<TempPath>,
    destination: Destination,
}

impl TempSnapshot {
    pub(super) fn create(destination: Destination) -> io::Result<Self> {
        let (file, path) = match &destination {
            Destination::File(target) => {
                if target.file_name().is_none() || target.as_os_str().as_encoded_bytes().ends_with(b"/") {
                    return Err(io::Error::other("the path must include a file name"));
                }
                let (file, path) = atomic_file::create(target, 0o600)?.into_parts();
                (file, Some(path))
            }
            Destination::Stream(stream) | Destination::Stdout(stream) => {
                reject_terminal(stream)?;
                (file_argument::create_temp_file()?, None)
            }
        };
        Ok(Self { file, path, destination })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Verifies the snapshot from disk, then renames it into place or copies it to the stream.
    pub(super) fn persist(mut self) -> Result<VerifiedSnapshot, String> {
        self.file.sync_all().map_err(|error| error.to_string())?;
        // Without this, only the page cache would be verified.
        rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed).ok();
        let verified = verify(&self.file, |_, _| {})
            .map_err(|error| format!("the saved snapshot failed verification: {error}"))?;
        let result = match &mut self.destination {
            Destination::File(target) => self
                .path
                .map_or(Ok(()), |path| atomic_file::persist(NamedTempFile::from_parts(self.file, path), target)),
            Destination::Stream(stream) | Destination::Stdout(stream) => io::copy(&mut self.file, stream).map(drop),
        };
        result.map(|()| verified).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_task_without_state_in_the_snapshot_gets_a_warning() {
        let mut scan = TaskScan::default();
        let content = |key| format!("{}{key}", REVISION_CONTENT.register.name);
        for key in [content("here/1").as_str(), "state/here", &content("elsewhere"), "task/command"] {
            scan.record_entry(key, b"");
        }
        assert!(matches!(scan.warnings().as_slice(), [warning] if warning.ends_with("back that up too: elsewhere")));
    }
}
