//! The files of a package: hashes, packs, unpacks and removes them.
//!
//! Everything works with open handles. In a task's directory no link is followed, because the user of a run may have
//! made it. Files of Terraform, Git and editors are no part of a package.

use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use crate::revision::{Digest, Listing};

/// The most entries and levels of a package.
const ENTRIES_MAX: usize = 200_000;
const DEPTH_MAX: usize = 64;
/// The most bytes of a stored package before compression.
const UNPACKED_MAX: u64 = 64 << 20;

/// The kinds of entries in a pack.
const DIRECTORY: u8 = b'd';
const LINK: u8 = b'l';
const FILE: u8 = b'f';
const PROGRAM: u8 = b'x';

/// The device and the number of a directory.
pub(super) type Inode = (u64, u64);

/// An open package.
pub(super) struct Tree {
    pub(super) root: OwnedFd,
    /// It is a directory of the operator, whose links stand for what they point to.
    pub(super) follows_links: bool,
    /// Directories that are no part of it.
    pub(super) left_out: Vec<Inode>,
}

/// An entry of a package.
struct Entry<'a> {
    parent: BorrowedFd<'a>,
    name: &'a CStr,
    path: &'a [u8],
    kind: u8,
    about: &'a Stat,
}

/// The result of [`Tree::read`].
pub(super) struct Contents {
    pub(super) digest: Digest,
    pub(super) files: Listing,
    /// `None`: there was no room for it, or a file cannot be read.
    pub(super) packed: Option<Vec<u8>>,
}

impl Tree {
    /// A hash that changes with every write to the package, and the second of the last write. It reads no file.
    pub(super) fn stamp(&self) -> io::Result<(blake3::Hash, i64)> {
        let (mut hash, mut newest) = (blake3::Hasher::new(), 0);
        self.walk(&mut |Entry { path, kind, about, .. }| {
            if kind != DIRECTORY {
                let times = (about.st_mtime, about.st_mtime_nsec, about.st_ctime, about.st_ctime_nsec);
                write!(hash, "{}{kind} {} {} {times:?}", path.escape_ascii(), about.st_ino, about.st_size)?;
                newest = newest.max(about.st_ctime);
            }
            Ok(())
        })?;
        Ok((hash.finalize(), newest))
    }

    /// Hashes the files, and packs them if that takes at most `room` bytes.
    pub(super) fn read(&self, room: usize) -> io::Result<Contents> {
        let (mut hash, mut files, mut size) = (blake3::Hasher::new(), Listing::new(), 0);
        let mut pack = (room > 0).then(|| DeflateEncoder::new(Vec::new(), Compression::default()));
        self.walk(&mut |Entry { parent, name, path, kind, about }| {
            size += path.len() as u64 + u64::try_from(about.st_size).unwrap_or_default();
            pack.take_if(|pack| size > UNPACKED_MAX || pack.get_ref().len() > room);
            let (mut content, mut of_content) = (Vec::new(), blake3::Hasher::new());
            match kind {
                DIRECTORY => {}
                LINK => content = rustix::fs::readlinkat(parent, name, Vec::new())?.into_bytes(),
                _ => match self.open_file(parent, name) {
                    Ok(file) if pack.is_some() => drop(file.take(UNPACKED_MAX).read_to_end(&mut content)?),
                    Ok(file) => drop(of_content.update_reader(file)?),
                    // Terraform may not need it. Its name still counts.
                    Err(_) => pack = None,
                },
            }
            // Git does not keep empty directories, so directories do not count.
            if kind != DIRECTORY {
                let of_content = of_content.update(&content).finalize();
                files.extend([listed(path, of_content)]);
                write_entry(&mut hash, kind, path, of_content.as_bytes())?;
            }
            pack.as_mut().map_or(Ok(()), |pack| write_entry(pack, kind, path, &content))
        })?;
        let packed = pack.map(DeflateEncoder::finish).transpose()?.filter(|packed| packed.len() <= room);
        Ok(Contents { digest: Digest::halves(*hash.finalize().as_bytes()).0, files, packed })
    }

    fn open_file(&self, parent: BorrowedFd<'_>, name: &CStr) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC | self.links();
        let file = File::from(rustix::fs::openat(parent, name, flags, Mode::empty())?);
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
    }

    fn links(&self) -> OFlags {
        if self.follows_links { OFlags::empty() } else { OFlags::NOFOLLOW }
    }

    fn walk(&self, visit: &mut dyn FnMut(Entry<'_>) -> io::Result<()>) -> io::Result<()> {
        let root = rustix::fs::fstat(&self.root)?;
        let mut left = ENTRIES_MAX;
        self.walk_in(self.root.as_fd(), &[], &mut vec![(root.st_dev, root.st_ino)], &mut left, visit)
    }

    /// Visits in the order of the names, a directory before its entries. `above`: the directories on the way here.
    fn walk_in(
        &self,
        parent: BorrowedFd<'_>,
        prefix: &[u8],
        above: &mut Vec<Inode>,
        left: &mut usize,
        visit: &mut dyn FnMut(Entry<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let too_large = || io::Error::other(format!("it has more than {ENTRIES_MAX} files or {DEPTH_MAX} levels"));
        let links = if self.follows_links { AtFlags::empty() } else { AtFlags::SYMLINK_NOFOLLOW };
        for name in names(parent)?.iter().filter(|name| !is_ignored(name.to_bytes())) {
            *left = left.checked_sub(1).filter(|_| above.len() <= DEPTH_MAX).ok_or_else(too_large)?;
            // A link that leads nowhere, or a file that was just removed.
            let Ok(about) = rustix::fs::statat(parent, name, links) else { continue };
            let (path, inode) = ([prefix, name.to_bytes()].concat(), (about.st_dev, about.st_ino));
            let kind = match FileType::from_raw_mode(about.st_mode) {
                FileType::Directory if !above.contains(&inode) && !self.left_out.contains(&inode) => DIRECTORY,
                FileType::Symlink => LINK,
                FileType::RegularFile if about.st_mode & 0o100 == 0 => FILE,
                FileType::RegularFile => PROGRAM,
                _ => continue,
            };
            visit(Entry { parent, name, path: &path, kind, about: &about })?;
            if kind == DIRECTORY {
                let inner = match rustix::fs::openat(parent, name, directory_flags() | self.links(), Mode::empty()) {
                    // Such as `lost+found`.
                    Err(Errno::ACCESS) => continue,
                    inner => inner?,
                };
                above.push(inode);
                self.walk_in(inner.as_fd(), &[&path[..], b"/"].concat(), above, left, visit)?;
                above.pop();
            }
        }
        Ok(())
    }
}

/// Names that begin with two dots are the versions of a volume of Kubernetes.
fn is_ignored(name: &[u8]) -> bool {
    let ends = [&b"~"[..], b".swp", b".swo", b".swx", b".tfstate", b".tfstate.backup"];
    [&b".terraform"[..], b".git", b".DS_Store", b"__pycache__"].contains(&name)
        || [&b".."[..], b".#", b"#"].iter().any(|start| name.starts_with(start))
        || ends.iter().any(|end| name.ends_with(end))
}

fn names(dir: BorrowedFd<'_>) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in rustix::fs::Dir::read_from(dir)?.take(ENTRIES_MAX + 3) {
        let name = entry?.file_name().to_owned();
        if name.as_c_str() != c"." && name.as_c_str() != c".." {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

fn write_entry(to: &mut impl Write, kind: u8, path: &[u8], content: &[u8]) -> io::Result<()> {
    to.write_all(&[kind])?;
    for part in [path, content] {
        to.write_all(&(part.len() as u64).to_le_bytes())?;
        to.write_all(part)?;
    }
    Ok(())
}

fn read_part(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut length, mut part) = ([0; 8], Vec::new());
    from.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if from.take(length).read_to_end(&mut part)? as u64 == length { Ok(part) } else { Err(damaged()) }
}

fn damaged() -> io::Error {
    io::Error::other("the stored files are damaged")
}

pub(super) fn directory_flags() -> OFlags {
    OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY
}

/// Opens a directory in another one, unless it is a link.
pub(super) fn inside(parent: impl AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(parent, name, directory_flags() | OFlags::NOFOLLOW, Mode::empty())?)
}

fn listed(path: &[u8], content: blake3::Hash) -> (String, Digest) {
    (String::from_utf8_lossy(path).into_owned(), Digest::halves(*content.as_bytes()).0)
}

/// The files of a pack.
pub fn list_packed(packed: &[u8]) -> io::Result<Listing> {
    let mut pack = io::BufReader::new(DeflateDecoder::new(packed).take(2 * UNPACKED_MAX));
    let (mut kind, mut files) = ([0], Listing::new());
    while pack.read(&mut kind)? == 1 {
        let (path, content) = (read_part(&mut pack)?, read_part(&mut pack)?);
        files.extend((kind != [DIRECTORY]).then(|| listed(&path, blake3::hash(&content))));
    }
    Ok(files)
}

/// Writes the files of a pack into an empty directory.
pub(super) fn unpack(packed: &[u8], into: BorrowedFd<'_>) -> io::Result<()> {
    let mut pack = io::BufReader::new(DeflateDecoder::new(packed).take(2 * UNPACKED_MAX));
    let mut kind = [0];
    while pack.read(&mut kind)? == 1 {
        let (path, content) = (read_part(&mut pack)?, read_part(&mut pack)?);
        let mut names: Vec<&OsStr> = path.split(|byte| *byte == b'/').map(OsStr::from_bytes).collect();
        if names.iter().any(|name| name.is_empty() || *name == "." || *name == "..") {
            return Err(damaged());
        }
        let name = names.pop().ok_or_else(damaged)?;
        let parent = names.into_iter().try_fold(into.try_clone_to_owned()?, inside)?;
        match kind[0] {
            DIRECTORY => rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o750))?,
            LINK => rustix::fs::symlinkat(OsStr::from_bytes(&content), &parent, name)?,
            kind => {
                let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let mode = Mode::from_raw_mode(if kind == PROGRAM { 0o750 } else { 0o640 });
                File::from(rustix::fs::openat(&parent, name, flags, mode)?).write_all(&content)?;
            }
        }
    }
    Ok(())
}

/// Removes a file, a link, or a directory with everything in it.
pub(super) fn remove(parent: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    remove_at(parent, name, 0)
}

fn remove_at(parent: BorrowedFd<'_>, name: &CStr, depth: usize) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) if depth <= 2 * DEPTH_MAX => {}
        Err(error) => return Err(error.into()),
    }
    let dir = inside(parent, name)?;
    for inner in names(dir.as_fd())? {
        remove_at(dir.as_fd(), &inner, depth + 1)?;
    }
    Ok(rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
}
