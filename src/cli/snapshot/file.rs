//! Reads the file of a snapshot, and writes one so that its name only ever has a whole snapshot.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::progress::Progress;
use crate::store::snapshot::{Header, Item, ReadError, Reader};

/// Bytes that are read or written at a time.
pub(super) const PIECE: usize = 1 << 20;

/// The next bytes of a file; none at its end.
pub(super) fn piece(file: &File) -> io::Result<Vec<u8>> {
    let mut piece = Vec::with_capacity(PIECE);
    file.take(PIECE as u64).read_to_end(&mut piece)?;
    Ok(piece)
}

/// Verifies a whole file, and returns its header and size. `take` gets its registers, which count only after a success.
pub(super) fn verify(path: &Path, mut take: impl FnMut(String, Vec<u8>)) -> Result<(Header, u64), String> {
    // A pipe cannot be read twice, and may never end.
    if !fs::metadata(path).map_err(|error| error.to_string())?.is_file() {
        return Err("it is not a regular file".to_owned());
    }
    let file = File::open(path).map_err(|error| error.to_string())?;
    let (mut reader, mut progress, mut header) = (Reader::default(), Progress::new("verifying"), None);
    loop {
        let piece = piece(&file).map_err(|error| error.to_string())?;
        if piece.is_empty() {
            reader.finish().map_err(|why| why.to_string())?;
            return header.zip(reader.size()).ok_or_else(|| ReadError::Foreign.to_string());
        }
        for item in reader.push(&piece).map_err(|why| why.to_string())? {
            match item {
                Item::Header(read) => header = Some(*read),
                Item::Register(key, value) => take(key, value),
            }
        }
        progress.advance(piece.len(), reader.size());
    }
}

/// A snapshot that is being written, under another name. Removed when dropped.
#[derive(Debug)]
pub(super) struct Unverified {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl Unverified {
    pub(super) fn create(target: &Path) -> Result<Self, String> {
        let name = target.file_name().filter(|_| !fs::metadata(target).is_ok_and(|existing| !existing.is_file()));
        let name = name.filter(|name| *name != "-" && !target.as_os_str().as_encoded_bytes().ends_with(b"/"));
        let mut name = name.ok_or("it is not a regular file: give the name of the file to write")?.to_owned();
        name.push(format!(".{}.unverified", uuid::Uuid::new_v4().as_fields().0));
        let path = target.with_file_name(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(|error| format!("cannot create a file in {}: {error}", directory(target).display()))?;
        Ok(Self { file, path, target: target.to_owned() })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Reads it back from the disk, and gives it its name. Returns its header and size.
    pub(super) fn keep(self) -> Result<(Header, u64), String> {
        self.file.sync_all().map_err(|error| error.to_string())?;
        // Without this, only the system's cache would be verified.
        rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed).ok();
        let verified = verify(&self.path, |_, _| {}).map_err(|why| format!("what was written is not usable: {why}"))?;
        let named = fs::rename(&self.path, &self.target).and_then(|()| File::open(directory(&self.target))?.sync_all());
        named.map(|()| verified).map_err(|error| error.to_string())
    }
}

impl Drop for Unverified {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
    }
}

fn directory(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
