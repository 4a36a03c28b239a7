//! An overlay that keeps writes to a file in memory and discards them later.
//!
//! redb writes to a file to recover from a crash. With the overlay it can do so, and we can check the result, without
//! changing the file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::error::DbError;

const PAGE_SIZE: u64 = 4096;
const MAGIC: &[u8] = b"redb\x1A\x0A\xA9\x0D\x0A";

#[derive(Debug)]
pub(super) struct Overlay {
    file: File,
    /// The length of the underlying file. Reads beyond it return zeros, up to `length`.
    file_length: u64,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    length: u64,
    /// The underlying file is ignored beyond this offset, because the overlay was truncated there.
    visible_length: u64,
    pages: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    pub(super) fn new(file: File) -> io::Result<Self> {
        let file_length = file.metadata()?.len();
        let changes = Changes { length: file_length, visible_length: file_length, pages: BTreeMap::new() };
        Ok(Self { file, file_length, changes: Mutex::new(changes) })
    }

    /// Checks the magic number, because redb would treat an empty file as a new database.
    pub(super) fn check_magic(&self) -> Result<(), DbError> {
        let mut magic = vec![0; MAGIC.len()];
        match self.file.read_exact_at(&mut magic, 0) {
            Ok(()) if magic == MAGIC => Ok(()),
            Ok(()) => Err(DbError::unrecognized_format("unrecognized file header")),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                Err(DbError::Damaged(format!("it has only {} bytes", self.file_length)))
            }
            Err(e) => Err(e.into()),
        }
    }

    /// Reads one page from disk, padded with zeros.
    fn read_page(&self, page: u64, visible_length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(PAGE_SIZE).map_err(io::Error::other)?];
        let start = page * PAGE_SIZE;
        let read_length = visible_length.saturating_sub(start).min(PAGE_SIZE);
        let read_length = usize::try_from(read_length).map_err(io::Error::other)?;
        self.file.read_exact_at(&mut bytes[..read_length], start)?;
        Ok(bytes)
    }
}

/// Splits `offset..offset + length` at page boundaries into (page number, offset in page, length).
fn page_ranges(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let mut consumed = 0;
    std::iter::from_fn(move || {
        let remaining = length - consumed;
        let position = offset + consumed as u64;
        let page_offset = usize::try_from(position % PAGE_SIZE).ok()?;
        let size = remaining.min(usize::try_from(PAGE_SIZE).ok()? - page_offset);
        consumed += size;
        (size > 0).then_some((position / PAGE_SIZE, page_offset, size))
    })
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let changes = self.changes.lock();
        let end = offset.checked_add(out.len() as u64).filter(|&end| end <= changes.length);
        end.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        let mut remaining = out;
        for (page, page_offset, size) in page_ranges(offset, remaining.len()) {
            let (chunk, tail) = remaining.split_at_mut(size);
            match changes.pages.get(&page) {
                Some(bytes) => chunk.copy_from_slice(&bytes[page_offset..page_offset + size]),
                None => chunk
                    .copy_from_slice(&self.read_page(page, changes.visible_length)?[page_offset..page_offset + size]),
            }
            remaining = tail;
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        if length < changes.length {
            changes.visible_length = changes.visible_length.min(length);
            changes.pages.retain(|&page, _| page * PAGE_SIZE < length);
            if let Some(last_page) = changes.pages.get_mut(&(length / PAGE_SIZE)) {
                last_page[usize::try_from(length % PAGE_SIZE).map_err(io::Error::other)?..].fill(0);
            }
        }
        changes.length = length;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        let mut remaining = data;
        for (page, page_offset, size) in page_ranges(offset, data.len()) {
            let (chunk, tail) = remaining.split_at(size);
            if !changes.pages.contains_key(&page) {
                let original = self.read_page(page, changes.visible_length)?;
                changes.pages.insert(page, original);
            }
            if let Some(bytes) = changes.pages.get_mut(&page) {
                bytes[page_offset..page_offset + size].copy_from_slice(chunk);
            }
            remaining = tail;
        }
        changes.length = changes.length.max(offset + data.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_acts_like_a_file_without_modifying_the_original() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let original: Vec<u8> = (0..10_000_u32).map(|i| u8::try_from(i % 251).unwrap()).collect();
        std::fs::write(&path, &original).unwrap();
        let overlay = Overlay::new(File::open(&path).unwrap()).unwrap();
        let mut model = original.clone();

        let write = |model: &mut Vec<u8>, at: usize, data: &[u8]| {
            overlay.write(at as u64, data).unwrap();
            model.resize(model.len().max(at + data.len()), 0);
            model[at..at + data.len()].copy_from_slice(data);
        };
        let cut = |model: &mut Vec<u8>, length: usize| {
            overlay.set_len(length as u64).unwrap();
            model.resize(length, 0);
        };
        write(&mut model, 4_000, &[1; 5_000]);
        cut(&mut model, 9_500);
        cut(&mut model, 6_000);
        cut(&mut model, 20_000);
        write(&mut model, 19_999, &[2; 10]);
        write(&mut model, 0, &[3]);

        let mut all = vec![0; model.len()];
        overlay.read(0, &mut all).unwrap();
        assert_eq!(overlay.len().unwrap(), model.len() as u64);
        assert!(all == model);
        assert!(overlay.read(20_000, &mut [0; 10]).is_err());
        assert!(std::fs::read(&path).unwrap() == original);
    }
}
