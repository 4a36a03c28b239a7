//! The storage format of a package: two concatenated deflate streams.
//!
//! The first holds each entry's kind, path and content. The second holds each entry's mode and, for a symlink that the
//! first stream dereferences, its target. Release 0.2 writes and reads only the first.

use std::fs::File;
use std::io::{self, BufRead as _, Read, Write};
use std::os::fd::BorrowedFd;

use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;
use rustix::fs::{Mode, OFlags};

use super::tree::{self, Kind};

/// The maximum uncompressed size of a stored package, in bytes.
pub(super) const UNPACKED_MAX: u64 = 64 << 20;

/// An entry in a module archive.
pub(super) struct Item {
    pub(super) path: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) mode: u32,
    /// A file's contents, or a symlink's target.
    pub(super) content: Vec<u8>,
    /// If not empty, the entry is unpacked as a symlink with this target.
    pub(super) link: Vec<u8>,
}

/// Returns the type tag of an entry, as used in archives and package hashes.
pub(super) fn type_tag(kind: Kind, mode: u32) -> u8 {
    match kind {
        Kind::Directory => b'd',
        Kind::Link => b'l',
        Kind::File if mode & 0o100 == 0 => b'f',
        Kind::File => b'x',
    }
}

/// Returns the mode that Git gives this entry type under the default umask.
pub(super) fn default_mode(tag: u8) -> u32 {
    if tag == b'f' { 0o644 } else { 0o755 }
}

pub(super) fn write_entry(writer: &mut impl Write, tag: u8, path: &[u8], content: &[u8]) -> io::Result<()> {
    writer.write_all(&[tag])?;
    write_part(writer, path)?;
    write_part(writer, content)
}

fn write_part(writer: &mut impl Write, part: &[u8]) -> io::Result<()> {
    writer.write_all(&(part.len() as u64).to_le_bytes())?;
    writer.write_all(part)
}

/// Builds a module archive.
pub(super) struct ArchiveBuilder {
    contents: DeflateEncoder<Vec<u8>>,
    metadata: Vec<u8>,
}

impl ArchiveBuilder {
    /// Starts an archive whose root directory has this mode.
    pub(super) fn new(mode: u32) -> Self {
        Self { contents: DeflateEncoder::new(Vec::new(), Compression::default()), metadata: mode.to_le_bytes().into() }
    }

    /// Adds an entry, and returns a lower bound on the archive's size.
    pub(super) fn add(&mut self, item: &Item) -> io::Result<usize> {
        write_entry(&mut self.contents, type_tag(item.kind, item.mode), &item.path, &item.content)?;
        self.metadata.extend(item.mode.to_le_bytes());
        write_part(&mut self.metadata, &item.link)?;
        Ok(self.contents.get_ref().len())
    }

    pub(super) fn finish(self) -> io::Result<Vec<u8>> {
        let mut encoder = DeflateEncoder::new(self.contents.finish()?, Compression::default());
        encoder.write_all(&self.metadata)?;
        encoder.finish()
    }
}

/// A decoded module archive.
pub(super) struct ModuleArchive {
    pub(super) items: Vec<Item>,
    /// The mode of the root directory. `None` if the archive stores no modes, in which case its items have the
    /// defaults.
    pub(super) mode: Option<u32>,
}

impl ModuleArchive {
    pub(super) fn read(mut bytes: &[u8]) -> io::Result<Self> {
        let mut items = Vec::new();
        let mut contents = io::BufReader::new(DeflateDecoder::new(&mut bytes).take(2 * UNPACKED_MAX));
        while let Some(&tag) = contents.fill_buf()?.first() {
            contents.consume(1);
            let kind = match tag {
                b'd' => Kind::Directory,
                b'l' => Kind::Link,
                _ => Kind::File,
            };
            let (path, content) = (read_part(&mut contents)?, read_part(&mut contents)?);
            items.push(Item { path, kind, mode: default_mode(tag), content, link: Vec::new() });
        }
        if bytes.is_empty() {
            return Ok(Self { items, mode: None });
        }
        let mut metadata = io::BufReader::new(DeflateDecoder::new(bytes).take(UNPACKED_MAX));
        let mode = Some(read_mode(&mut metadata)?);
        for item in &mut items {
            (item.mode, item.link) = (read_mode(&mut metadata)?, read_part(&mut metadata)?);
        }
        Ok(Self { items, mode })
    }

    /// Writes the entries into an empty directory.
    pub(super) fn unpack(&self, target_dir: BorrowedFd<'_>) -> io::Result<()> {
        let (mut directories, mut items) = (Vec::new(), self.items.iter().peekable());
        while let Some(item) = items.next() {
            let (parent, name) = tree::open_parent(target_dir, &item.path)?;
            match item.kind {
                _ if !item.link.is_empty() => {
                    rustix::fs::symlinkat(&item.link[..], &parent, name)?;
                    let child_prefix = [&item.path[..], b"/"].concat();
                    while items.next_if(|next| next.path.starts_with(&child_prefix)).is_some() {}
                }
                Kind::Link => rustix::fs::symlinkat(&item.content[..], &parent, name)?,
                Kind::Directory => {
                    rustix::fs::mkdirat(&parent, name, Mode::RWXU)?;
                    directories.push(item);
                }
                Kind::File => {
                    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                    let mut file = File::from(rustix::fs::openat(&parent, name, flags, Mode::RUSR)?);
                    file.write_all(&item.content)?;
                    rustix::fs::fchmod(file, Mode::from_raw_mode(item.mode))?;
                }
            }
        }
        // Set directory modes last, because they may be read-only. The agent must still be able to enter each
        // directory.
        let directory_mode = |mode: u32| Mode::from_raw_mode(mode | 0o500);
        for item in directories {
            let (parent, name) = tree::open_parent(target_dir, &item.path)?;
            rustix::fs::fchmod(tree::open_subdir(parent, name)?, directory_mode(item.mode))?;
        }
        Ok(rustix::fs::fchmod(target_dir, directory_mode(self.mode.unwrap_or(default_mode(b'd'))))?)
    }
}

fn read_mode(reader: &mut impl Read) -> io::Result<u32> {
    let mut mode = [0; 4];
    reader.read_exact(&mut mode)?;
    Ok(u32::from_le_bytes(mode) & 0o777)
}

fn read_part(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut length, mut part) = ([0; 8], Vec::new());
    reader.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    let is_complete = reader.take(length).read_to_end(&mut part)? as u64 == length;
    if is_complete { Ok(part) } else { Err(io::Error::other("the stored files are damaged")) }
}
