//! A listing of a module package's files, which can be hashed, archived, and compared with a stored archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use quorate_core::revision::{Digest, FILES_SIZE_MAX, FileHashes};

use super::pack::{self, ArchiveBuilder, Item, ModuleArchive, UNPACKED_MAX};
use super::path_uses::{Access, PathUse};
use super::selection::{self, PathUses, Role, is_executable, is_legacy_excluded, split};
use super::tree::{Entry, Inode, Kind, Tree};
use super::{GuardScope, unused};
use crate::initialized::is_configuration;

/// The maximum entry count and directory depth of a stored package.
const ENTRIES_MAX: usize = 200_000;
const DEPTH_MAX: usize = 64;

/// Common umasks.
const UMASKS: [u32; 6] = [0o022, 0o002, 0o027, 0o007, 0o077, 0];

/// Whether file modes are part of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ModeComparison {
    Compared,
    Ignored,
}

/// Why the files of a package cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    /// The package exceeds a limit.
    #[error(
        "it is too large: the limit is {} MiB compressed, {} MiB before compression, {ENTRIES_MAX} files and \
         {DEPTH_MAX} levels. Add unneeded files to .terraformignore",
        FILES_SIZE_MAX >> 20,
        UNPACKED_MAX >> 20
    )]
    TooLarge,
    /// This file cannot be read.
    #[error("{0:?} cannot be read: {1}")]
    Unreadable(String, io::Error),
    /// The module needs this file, but it is ignored.
    #[error("the module needs {0:?}, which .terraformignore excludes")]
    Incomplete(String),
    /// The `run_as` user may have chosen the directory.
    #[error("a task with `run_as` calls it by an absolute path")]
    Untrusted,
    /// The directory cannot be read.
    #[error("its directory cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// The hashes of a local package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackageDigests {
    /// The hash of all files that are tracked for changes. A change creates a new revision.
    pub all_files: Digest,
    /// The hash excluding unused documents, backups and dotfiles, and files that appeared during a run.
    pub code: Digest,
}

/// The hash of a file's content, and its mode.
pub(super) type FileVersion = ([u8; 32], u32);

#[derive(Debug, Clone)]
pub(super) struct File {
    pub(super) entry: Entry,
    pub(super) role: Role,
    /// The file's contribution to the package hash, or `None` if changes to the file are ignored.
    pub(super) version: Option<FileVersion>,
}

impl File {
    fn is_stored(&self) -> bool {
        match self.role {
            Role::Source | Role::Incidental => true,
            Role::Private => false,
            // The module came with this file, and runs have changed it.
            Role::Output => self.version.is_some(),
        }
    }
}

/// The entries of a package, and what its modules do with them.
#[derive(Debug, Clone)]
pub(super) struct Files {
    pub(super) items: Vec<File>,
    pub(super) uses: PathUses,
    /// The tracked files that appeared during a run. The run probably created them, but an operator may have.
    pub(super) run_generated: BTreeSet<String>,
    /// The documents, backups and dotfiles of a local package that its modules do not use.
    pub(super) unused: BTreeSet<String>,
}

impl Files {
    /// Reads a module package that was downloaded or unpacked into a task directory.
    pub(super) fn read_installed(tree: &Tree) -> io::Result<Self> {
        Ok(Self::read(tree, tree.list(true)?, &[]))
    }

    pub(super) fn read(tree: &Tree, entries: Vec<Entry>, variable_files: &[Inode]) -> Self {
        let uses = PathUses::read(tree, &entries);
        let roles = selection::roles(&entries, &uses, tree.is_local, variable_files);
        let file = |(entry, role): (Entry, Role)| {
            // Terraform reads a configuration file even if it is ignored. Git does not track directories.
            let is_tracked =
                role == Role::Source || !tree.is_local || entry.is_ignored && is_configuration(&entry.name());
            // The modes of a download depend on the umask of the agent.
            let mode =
                if tree.is_local { entry.mode } else { pack::default_mode(pack::type_tag(entry.kind, entry.mode)) };
            let version = (is_tracked && entry.kind != Kind::Directory).then(|| (hash(tree, &entry), mode));
            File { entry, role, version }
        };
        let items = entries.into_iter().zip(roles).map(file).collect();
        let mut files = Self { items, uses, run_generated: BTreeSet::new(), unused: BTreeSet::new() };
        if tree.is_local {
            files.unused = files.find_unused(tree);
        }
        files
    }

    /// Returns the hash and mode of each file that is tracked for changes.
    pub(super) fn versions(&self) -> impl Iterator<Item = (&Entry, FileVersion)> {
        self.items.iter().filter_map(|file| Some((&file.entry, file.version?)))
    }

    pub(super) fn digest(&self) -> Digest {
        digest(self.versions())
    }

    /// Returns the package hash excluding [`Self::run_generated`], or `None` if there are no such files.
    pub(super) fn digest_without_run_files(&self) -> Option<Digest> {
        let user_files = self.versions().filter(|(entry, _)| !self.run_generated.contains(&*entry.name()));
        (!self.run_generated.is_empty()).then(|| digest(user_files))
    }

    /// Hashes the module's code, excluding unused files and files that appeared during a run.
    pub(super) fn code_digest(&self) -> Digest {
        let is_code = |path: &str| !self.run_generated.contains(path) && !self.unused.contains(path);
        digest(self.versions().filter(|(entry, _)| is_code(&entry.name())))
    }

    /// Hashes the module's code as release 0.4 did, including backups and dotfiles.
    pub(super) fn legacy_code_digest(&self) -> Digest {
        let is_code = |path: &str| !self.run_generated.contains(path) && !self.uses.is_unread_document(path);
        digest(self.versions().filter(|(entry, _)| is_code(&entry.name())))
    }

    /// Hashes the files that must not change during a run. Others, such as a log, may change at any time.
    pub(super) fn guarded_digest(&self, scope: GuardScope) -> Digest {
        let is_guarded = |path: &str, mode| {
            let is_code = is_executable(path, mode) || self.uses.all().any(|it| it.reads_by_name(path));
            is_configuration(path) || scope == GuardScope::AllCode && is_code
        };
        let user_files = self.versions().filter(|(entry, _)| !self.run_generated.contains(&*entry.name()));
        digest(user_files.filter(|(entry, (_, mode))| is_guarded(&entry.name(), *mode)))
    }

    /// Finds the unused files among the tracked files.
    fn find_unused(&self, tree: &Tree) -> BTreeSet<String> {
        let paths = self.versions().map(|(entry, _)| entry.name().into_owned()).collect_set();
        unused::find(&paths, &BTreeSet::new(), &self.uses, |path| tree.read_text(path.as_bytes()).ok())
    }

    pub(super) fn listing(&self) -> FileHashes {
        self.versions()
            .map(|(entry, version)| (entry.name().into_owned(), file_digest(entry.kind, version)))
            .collect_map()
    }

    /// Returns the paths that never leave this agent.
    pub(super) fn private_paths(&self) -> impl Iterator<Item = String> {
        self.items.iter().filter(|file| file.role == Role::Private).map(|file| file.entry.name().into_owned())
    }

    /// Returns the local paths to symlink into an unpacked module: files that are never stored in the cluster, and
    /// run-generated files that the module reads by name.
    pub(super) fn paths_to_link(&self) -> Vec<String> {
        let outputs =
            self.items.iter().filter(|file| file.role == Role::Output).map(|file| file.entry.name().into_owned());
        let read_outputs =
            outputs.filter(|path| self.uses.all().any(|it| it.access == Access::Read && it.pattern == *path));
        self.private_paths().chain(read_outputs).collect()
    }

    /// Builds a compressed archive of the files. Fails if it exceeds the specified size.
    pub(super) fn pack(&self, tree: &Tree, max_size: usize) -> Result<Vec<u8>, PackError> {
        let stored_files: Vec<&File> = self.items.iter().filter(|file| file.is_stored()).collect();
        check_limits(&stored_files.iter().map(|file| &file.entry).collect::<Vec<_>>())?;
        let non_links = stored_files.iter().map(|file| &file.entry).filter(|entry| entry.target.is_none());
        let inodes = non_links.map(|entry| (entry.name(), entry.inode)).collect_map();
        let mut builder = ArchiveBuilder::new(tree.mode()?);
        for File { entry, role, .. } in stored_files {
            let mut content = entry.target.clone().filter(|_| entry.kind == Kind::Link).unwrap_or_default();
            if entry.kind == Kind::File {
                match tree.open(&entry.path).and_then(|file| file.take(UNPACKED_MAX).read_to_end(&mut content)) {
                    Ok(_) => {}
                    Err(_) if *role == Role::Incidental => continue,
                    Err(error) => return Err(PackError::Unreadable(entry.name().into_owned(), error)),
                }
            }
            // A link to another stored entry stays a link.
            let is_internal_link = |target: &Vec<u8>| {
                let path = selection::link_target(&entry.name(), target);
                !target.starts_with(b"/") && inodes.get(path.as_str()) == Some(&entry.inode)
            };
            let link = entry.target.clone().filter(is_internal_link).unwrap_or_default();
            if builder.add(&Item { path: entry.path.clone(), kind: entry.kind, mode: entry.mode, content, link })?
                > max_size
            {
                return Err(PackError::TooLarge);
            }
        }
        Some(builder.finish()?).filter(|archive_bytes| archive_bytes.len() <= max_size).ok_or(PackError::TooLarge)
    }

    /// Whether an archive has the same files, ignoring those that this agent does not track. The agent that created the
    /// archive may have included files that runs generate. These are recognized by their changes in `unpacked_copy`,
    /// the unpacked archive that runs have used.
    pub(super) fn matches_archive(
        &self,
        archive: &ModuleArchive,
        unpacked_copy: Option<&Self>,
        modes: ModeComparison,
    ) -> bool {
        let generated_paths = unpacked_copy.map_or_default(|copy| copy.changed_since(archive));
        let files = self.items.iter().filter(|file| file.entry.kind != Kind::Directory);
        let mut local_files: BTreeMap<&[u8], &File> = files.map(|file| (&file.entry.path[..], file)).collect_map();
        local_files.retain(|path, _| !generated_paths.contains(path));
        let has_modes = archive.mode.is_some();
        let is_equal = |item: &Item| match local_files.remove(&item.path[..]) {
            Some(File { role: Role::Source | Role::Private, version: Some((hash, mode)), .. }) => {
                let mode_mask = if has_modes { 0o777 } else { 0o100 };
                blake3::hash(&item.content) == *hash
                    && (modes == ModeComparison::Ignored || item.mode & mode_mask == mode & mode_mask)
            }
            Some(_) => true,
            None if generated_paths.contains(&item.path[..]) => true,
            None => self.uses.role(&String::from_utf8_lossy(&item.path)) != Role::Source,
        };
        let is_extra = |file: &&File| {
            file.role != Role::Output
                && file.version.is_some()
                && (has_modes || !is_legacy_excluded(&file.entry.name()))
        };
        archive.items.iter().filter(|item| item.kind != Kind::Directory).all(is_equal)
            && !local_files.values().any(is_extra)
    }

    /// Whether these files would have the expected hash if they had been created with another umask. Needed for
    /// packages that are not stored, for which only the hash is known.
    pub(super) fn has_digest_with_another_umask(&self, expected: Digest) -> bool {
        let creation_mode = |mode: u32, umask: u32| (if mode & 0o100 == 0 { 0o666 } else { 0o777 }) & !umask;
        let match_count =
            |umask: &u32| self.versions().filter(|(_, (_, mode))| *mode == creation_mode(*mode, *umask)).count();
        let local_umask = UMASKS.into_iter().max_by_key(match_count).unwrap_or_default();
        UMASKS.into_iter().any(|other_umask| {
            // An explicitly set mode, such as a private key's, is the same on both machines.
            let translate_mode =
                |mode| if mode == creation_mode(mode, local_umask) { creation_mode(mode, other_umask) } else { mode };
            digest(self.versions().map(|(entry, (hash, mode))| (entry, (hash, translate_mode(mode))))) == expected
        })
    }

    /// Returns the non-configuration files that were added or modified since the archive was unpacked.
    fn changed_since(&self, archive: &ModuleArchive) -> BTreeSet<&[u8]> {
        let archived_hashes: BTreeMap<&[u8], [u8; 32]> =
            archive.items.iter().map(|item| (&item.path[..], blake3::hash(&item.content).into())).collect_map();
        let files = self.versions().filter(|(entry, _)| entry.kind == Kind::File && !is_configuration(&entry.name()));
        let changed = files.filter(|(entry, (hash, _))| archived_hashes.get(&entry.path[..]) != Some(hash));
        changed.map(|(entry, _)| &entry.path[..]).collect_set()
    }

    /// Returns a path that is excluded from cluster storage but contains configuration of the module in `dir`, if any.
    pub(super) fn private_configuration(&self, dir: &str) -> Option<String> {
        self.private_paths()
            .find(|path| Path::new(dir).starts_with(path) || split(path).0 == dir && is_configuration(path))
    }

    /// Returns the paths that are excluded from cluster storage but that the module in `dir` reads or passes to a
    /// resource.
    pub(super) fn private_inputs(&self, dir: &str) -> BTreeSet<String> {
        let is_under = |it: &PathUse, path: &str| Path::new(it.literal_prefix()).starts_with(path);
        let reads_path = |it: &PathUse, path: &str| {
            matches!(it.access, Access::Read | Access::Argument)
                && (is_under(it, path) || it.is_specific() && it.matches(path))
        };
        let uses = self.uses.for_module(dir);
        let is_written = |path: &str| uses.iter().any(|it| it.access == Access::Write && is_under(it, path));
        let is_input = |path: &String| uses.iter().any(|it| reads_path(it, path)) && !is_written(path);
        self.private_paths().filter(is_input).collect_set()
    }

    /// A warning for each stored file of the local package at `root` that may be a secret.
    pub(super) fn secret_warnings(&self, root: &Path) -> Vec<String> {
        let canonical_root = root.canonicalize().unwrap_or_else(|_| root.to_owned());
        let (mut warnings, mut owner_only_dirs) = (Vec::new(), BTreeSet::new());
        for File { entry, .. } in self.items.iter().filter(|file| file.is_stored()) {
            let (name, path) = (entry.name(), root.join(&*entry.name()));
            let is_owner_only = entry.mode & 0o044 == 0 || owner_only_dirs.contains(split(&name).0);
            let reason = if entry.kind == Kind::Directory {
                owner_only_dirs.extend(is_owner_only.then(|| name.to_string()));
                continue;
            } else if path.canonicalize().is_ok_and(|path| !path.starts_with(&canonical_root)) {
                "it is outside the module"
            } else if is_owner_only {
                "only its owner may read it"
            } else {
                continue;
            };
            warnings.push(format!(
                "{name:?} is stored with the module {}, although {reason}. It is copied to all agents and \
                 snapshots: add it to .terraformignore to keep it local",
                root.display()
            ));
        }
        warnings
    }
}

/// Fails if a local package is too large to pack, without hashing its files.
pub(super) fn check_size(tree: &Tree, entries: &[Entry], variable_files: &[Inode]) -> Result<(), PackError> {
    let roles = selection::roles(entries, &PathUses::read(tree, entries), tree.is_local, variable_files);
    let stored = entries.iter().zip(roles).filter(|(_, role)| matches!(role, Role::Source | Role::Incidental));
    check_limits(&stored.map(|(entry, _)| entry).collect::<Vec<_>>())
}

fn check_limits(stored: &[&Entry]) -> Result<(), PackError> {
    let size = stored.iter().map(|entry| entry.path.len() as u64 + entry.stamp.0).fold(0, u64::saturating_add);
    let is_too_deep = |entry: &&Entry| entry.name().matches('/').count() >= DEPTH_MAX;
    if size > UNPACKED_MAX || stored.len() > ENTRIES_MAX || stored.iter().any(is_too_deep) {
        return Err(PackError::TooLarge);
    }
    Ok(())
}

/// Computes the package hash as release 0.2 did: without modes, and with that release's file selection.
pub(super) fn legacy_digest(tree: &Tree) -> io::Result<Digest> {
    let entries = tree.list(true)?;
    let files = entries.iter().filter(|entry| entry.kind != Kind::Directory && !is_legacy_excluded(&entry.name()));
    Ok(digest(files.map(|it| (it, (hash(tree, it), pack::default_mode(pack::type_tag(it.kind, it.mode)))))))
}

/// Returns the hashes of an archive's files, excluding editor and interpreter leftovers.
pub fn list_archive(archive_bytes: &[u8]) -> io::Result<FileHashes> {
    let hash_entry = |item: Item| {
        let version = (*blake3::hash(&item.content).as_bytes(), item.mode);
        (String::from_utf8_lossy(&item.path).into_owned(), file_digest(item.kind, version))
    };
    let files = ModuleArchive::read(archive_bytes)?
        .items
        .into_iter()
        .filter(|item| item.kind != Kind::Directory)
        .map(hash_entry);
    Ok(files.filter(|(path, _)| PathUses::default().role(path) != Role::Incidental).collect_map())
}

/// Hashes a file. An unreadable file is treated as empty, because Terraform may not need it.
fn hash(tree: &Tree, entry: &Entry) -> [u8; 32] {
    let hash_file = || Some(blake3::Hasher::new().update_reader(tree.open(&entry.path).ok()?).ok()?.finalize());
    let hash = if entry.kind == Kind::Link { entry.target.as_deref().map(blake3::hash) } else { hash_file() };
    hash.unwrap_or_else(|| blake3::hash(&[])).into()
}

/// Mixes a non-default mode into the hash. Default modes are skipped, so most packages hash the same in all releases.
fn with_mode(kind: Kind, (hash, mode): FileVersion) -> [u8; 32] {
    let is_default_mode = mode == pack::default_mode(pack::type_tag(kind, mode));
    if is_default_mode { hash } else { blake3::keyed_hash(&hash, &mode.to_le_bytes()).into() }
}

fn file_digest(kind: Kind, version: FileVersion) -> Digest {
    Digest::halves(with_mode(kind, version)).0
}

fn digest<'a>(files: impl Iterator<Item = (&'a Entry, FileVersion)>) -> Digest {
    let mut hash = blake3::Hasher::new();
    for (entry, version) in files {
        let tag = pack::type_tag(entry.kind, version.1);
        // Writing to a hasher cannot fail.
        pack::write_entry(&mut hash, tag, &entry.path, &with_mode(entry.kind, version)).unwrap_or_default();
    }
    Digest::halves(hash.finalize().into()).0
}
