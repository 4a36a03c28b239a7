//! Lists, opens and removes the entries of a package directory.
//!
//! All operations use open handles. Symlinks in a task directory are never followed, because a run's user may have
//! created them.

use std::borrow::Cow;
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use quorate_base::text_file;
use quorate_cluster::collections::Sort as _;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::ignore::{self, IgnoreRules};
use crate::initialized::is_configuration;

/// The maximum entry count and depth of a listing. Beyond the entry limit, only configuration files are listed.
const ENTRIES_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 256;
/// The maximum number of bytes read from a text file.
const TEXT_MAX: u64 = 16 << 20;

/// A file's device and inode number.
pub(super) type Inode = (u64, u64);
/// A file's size and its ctime, in seconds and nanoseconds.
pub(super) type FileStamp = (u64, i64, u64);

/// An open package.
pub(super) struct Tree {
    pub(super) root: OwnedFd,
    /// Whether this is an operator's directory, in which symlinks are followed.
    pub(super) is_local: bool,
    /// Directories to exclude from the package.
    pub(super) excluded: Vec<Inode>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    Link,
    File,
}

/// An entry of a package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) path: Vec<u8>,
    /// In a local package, a link has the kind, the mode and the inode of its target.
    pub(super) kind: Kind,
    pub(super) mode: u32,
    pub(super) inode: Inode,
    pub(super) stamp: FileStamp,
    /// The target, if the entry is a symlink.
    pub(super) target: Option<Vec<u8>>,
    /// Whether a `.terraformignore` excludes the entry.
    pub(super) is_ignored: bool,
}

impl Entry {
    /// Returns the entry's path as a string.
    pub(super) fn name(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.path)
    }
}

impl Tree {
    /// Opens an operator's module directory.
    pub(super) fn open_local(path: &Path, excluded: Vec<Inode>) -> io::Result<Self> {
        Ok(Self { root: rustix::fs::open(path, directory_flags(), Mode::empty())?, is_local: true, excluded })
    }

    /// Opens a module package that was downloaded or unpacked into a task directory.
    pub(super) fn open_installed(modules: impl AsFd, key: &str) -> io::Result<Self> {
        Ok(Self { root: open_subdir(modules, key)?, is_local: false, excluded: Vec::new() })
    }

    /// Lists the entries by name, with each directory before its contents. `include_ignored` also lists the contents of
    /// ignored directories.
    pub(super) fn list(&self, include_ignored: bool) -> io::Result<Vec<Entry>> {
        self.list_where(include_ignored, &|_| true)
    }

    /// Lists the entries, skipping the paths that `path_filter` rejects and everything under them.
    pub(super) fn list_where(
        &self,
        include_ignored: bool,
        path_filter: &dyn Fn(&Path) -> bool,
    ) -> io::Result<Vec<Entry>> {
        let root = rustix::fs::fstat(&self.root)?;
        let (ancestors, rules) = (vec![(root.st_dev, root.st_ino)], IgnoreRules::default());
        let mut walk = Walk { tree: self, include_ignored, path_filter, ancestors, rules, entries: Vec::new() };
        walk.enter(self.root.as_fd(), &[])?;
        Ok(walk.entries)
    }

    pub(super) fn mode(&self) -> io::Result<u32> {
        Ok(rustix::fs::fstat(&self.root)?.st_mode & 0o777)
    }

    /// Opens a regular file.
    pub(super) fn open(&self, path: &[u8]) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(if self.is_local {
            rustix::fs::openat(&self.root, path, flags, Mode::empty())?
        } else {
            let (parent, name) = open_parent(self.root.as_fd(), path)?;
            rustix::fs::openat(parent, name, flags | OFlags::NOFOLLOW, Mode::empty())?
        });
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
    }

    /// Reads a text file. Bytes of an unknown encoding are replaced, because they may be only in a comment.
    pub(super) fn read_text(&self, path: &[u8]) -> io::Result<String> {
        let mut bytes = Vec::new();
        self.open(path)?.take(TEXT_MAX).read_to_end(&mut bytes)?;
        Ok(text_file::decode_lossy(&bytes).into_owned())
    }
}

struct Walk<'a> {
    tree: &'a Tree,
    include_ignored: bool,
    path_filter: &'a dyn Fn(&Path) -> bool,
    /// The directories from the root to the current one.
    ancestors: Vec<Inode>,
    rules: IgnoreRules,
    entries: Vec<Entry>,
}

impl Walk<'_> {
    fn enter(&mut self, dir: BorrowedFd<'_>, prefix: &[u8]) -> io::Result<()> {
        let names = names(dir)?;
        if names.iter().any(|name| name.to_bytes() == ignore::FILE.as_bytes()) {
            // If the file cannot be read, the package is not stored at all.
            let text = self.tree.read_text(&[prefix, ignore::FILE.as_bytes()].concat()).unwrap_or_default();
            self.rules.add(&String::from_utf8_lossy(prefix), &text);
        }
        for name in names.iter().filter(|name| !is_tool_metadata(name.to_bytes())) {
            let Some(entry) = self.entry(dir, prefix, name) else { continue };
            if !(self.path_filter)(Path::new(OsStr::from_bytes(&entry.path))) {
                continue;
            }
            let is_included = !entry.is_ignored || self.include_ignored || self.rules.has_exceptions();
            let should_descend = entry.kind == Kind::Directory && is_included && self.ancestors.len() <= DEPTH_MAX;
            let (inode, prefix) = (entry.inode, [&entry.path[..], b"/"].concat());
            if self.entries.len() < ENTRIES_MAX || is_configuration(&entry.name()) {
                self.entries.push(entry);
            }
            if should_descend {
                let symlink_flags = if self.tree.is_local { OFlags::empty() } else { OFlags::NOFOLLOW };
                let subdir = match rustix::fs::openat(dir, name, directory_flags() | symlink_flags, Mode::empty()) {
                    // Such as `lost+found`, or one that a run has just removed.
                    Err(Errno::ACCESS | Errno::NOENT) => continue,
                    subdir => subdir?,
                };
                self.ancestors.push(inode);
                self.enter(subdir.as_fd(), &prefix)?;
                self.ancestors.pop();
            }
        }
        Ok(())
    }

    /// Describes an entry. Returns `None` for a dangling or cyclic symlink, a special file, or a just-removed file.
    fn entry(&self, dir: BorrowedFd<'_>, prefix: &[u8], name: &CStr) -> Option<Entry> {
        let (mut stat, mut target) = (rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?, None);
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            target = Some(rustix::fs::readlinkat(dir, name, Vec::new()).ok()?.into_bytes());
            if self.tree.is_local {
                stat = rustix::fs::statat(dir, name, AtFlags::empty()).ok()?;
            }
        }
        let (path, inode) = ([prefix, name.to_bytes()].concat(), (stat.st_dev, stat.st_ino));
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory if !self.ancestors.contains(&inode) && !self.tree.excluded.contains(&inode) => {
                Kind::Directory
            }
            FileType::Symlink => Kind::Link,
            FileType::RegularFile => Kind::File,
            _ => return None,
        };
        let (slash, stamp) = match kind {
            Kind::Directory => ("/", FileStamp::default()),
            Kind::Link | Kind::File => ("", (stat.st_size.unsigned_abs(), stat.st_ctime, stat.st_ctime_nsec)),
        };
        let is_ignored = self.rules.ignores(&format!("{}{slash}", String::from_utf8_lossy(&path)));
        Some(Entry { path, kind, mode: stat.st_mode & 0o777, inode, stamp, target, is_ignored })
    }
}

/// Whether this is Terraform or Git metadata, or a Kubernetes volume version such as `..2026_01_31_12_00_00.1`.
fn is_tool_metadata(name: &[u8]) -> bool {
    matches!(name, b".terraform" | b".git" | b"..data" | b"..data_tmp" | [b'.', b'.', b'0'..=b'9', ..])
}

fn names(dir: BorrowedFd<'_>) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in rustix::fs::Dir::read_from(dir)? {
        let name = entry?.file_name().to_owned();
        if name.as_c_str() != c"." && name.as_c_str() != c".." {
            names.push(name);
        }
    }
    names.stable_sort();
    Ok(names)
}

fn directory_flags() -> OFlags {
    OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY
}

/// Opens a subdirectory. Fails if it is a symlink.
pub(super) fn open_subdir(parent: impl AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(parent, name, directory_flags() | OFlags::NOFOLLOW, Mode::empty())?)
}

/// Opens the parent of a path under `root` without following symlinks, and returns it with the last path component.
pub(super) fn open_parent<'p>(root: BorrowedFd<'_>, path: &'p [u8]) -> io::Result<(OwnedFd, &'p OsStr)> {
    let mut names: Vec<&OsStr> = path.split(|byte| *byte == b'/').map(OsStr::from_bytes).collect();
    let is_valid = names.iter().all(|name| !name.is_empty() && *name != "." && *name != "..");
    let name = names.pop().filter(|_| is_valid);
    let name =
        name.ok_or_else(|| io::Error::other(format!("\"{}\" is not a valid path in a module", path.escape_ascii())))?;
    Ok((names.into_iter().try_fold(root.try_clone_to_owned()?, open_subdir)?, name))
}

/// Removes a file, a link, or a directory with everything in it.
pub(super) fn remove(parent: impl AsFd, name: &str) -> io::Result<()> {
    remove_at(parent.as_fd(), &CString::new(name)?, 0)
}

fn remove_at(parent: BorrowedFd<'_>, name: &CStr, depth: usize) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) if depth <= DEPTH_MAX => {}
        Err(error) => return Err(error.into()),
    }
    let dir = open_subdir(parent, name)?;
    // The copy of a read-only directory is read-only too.
    if rustix::fs::fstat(&dir)?.st_mode & 0o200 == 0 {
        rustix::fs::fchmod(&dir, Mode::RWXU)?;
    }
    for child in names(dir.as_fd())? {
        remove_at(dir.as_fd(), &child, depth + 1)?;
    }
    Ok(rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
}
