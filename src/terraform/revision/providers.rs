//! One copy of each provider for all tasks of an agent.
//!
//! Each provider has a directory that is named by the hash of its files, and is a mirror with this one provider. It is
//! replaced only if something has damaged it.
//!
//! The directory of a task has links to them. Terraform compares each provider with the lock file before it
//! starts it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Collect as _;

use super::files::Files;
use super::install::Program;
use super::lock;
use super::tree::{self, Entry, Kind, Tree};
use crate::directory::Directory;

/// The name of the directory with the stores of all users.
const STORES: &str = ".quorate-providers";

/// The providers for the runs of one user. Every method blocks on the disk.
#[derive(Debug, Clone)]
pub struct ProviderStore {
    dir: PathBuf,
    /// The user is not the agent's, so links in the directory of a task are not followed.
    is_shared: bool,
}

/// Providers in a store, for one lock file.
#[derive(Debug, Clone, Default)]
pub struct Providers {
    /// By `<address>/<version>/<platform>`: the mirror that has it.
    mirrors: BTreeMap<String, PathBuf>,
    /// The files of each of them when it was found.
    entries: Vec<Vec<Entry>>,
    lock: String,
}

impl ProviderStore {
    /// The store below `base`. `user`: that of the runs, if it is not the agent's.
    pub fn new(base: &Path, user: Option<u32>) -> Self {
        let name = user.map_or_else(|| "agent".to_owned(), |user| user.to_string());
        Self { dir: base.join(STORES).join(name), is_shared: user.is_some() }
    }

    /// The providers of the lock file in `dir` that the store has. `installed`: it takes missing ones from there.
    pub fn find(&self, dir: &Path, installed: &Path) -> io::Result<Providers> {
        let known: Vec<PathBuf> = children(&self.dir).collect();
        Providers::of_lock(dir, |release| {
            let found = known.iter().find_map(|mirror| Some((with_platform(mirror, release)?, mirror.clone())));
            // A run may be replacing what is installed. Then `init` downloads it.
            Ok(found.or_else(|| self.add(installed, ".terraform/providers", release).ok().flatten()))
        })
    }

    /// Takes the providers that `init` has downloaded to the directory `cache` in `dir`.
    pub fn take(&self, dir: &Path, cache: &str) -> io::Result<Providers> {
        Providers::of_lock(dir, |release| self.add(dir, cache, release))
    }

    /// Copies a provider from a mirror in `dir`. `None`: it is not there, or only behind a link of another user.
    fn add(&self, dir: &Path, mirror: &str, release: &str) -> io::Result<Option<(String, PathBuf)>> {
        let Some(package) = with_platform(&dir.join(mirror), release) else { return Ok(None) };
        let path = format!("{mirror}/{package}");
        let (parent, name) = tree::parent_of(Directory::existing(dir)?.as_fd(), path.as_bytes())?;
        let source = if self.is_shared {
            let Ok(source) = Tree::installed(parent, &name.to_string_lossy()) else { return Ok(None) };
            source
        } else {
            Tree::local(&dir.join(&path), Vec::new())?
        };
        let files = Files::installed(&source)?;
        let name = quorate_core::revision::Digest::of(&(&package, files.digest()));
        let (kept, draft) = (self.dir.join(String::from(name)), self.dir.with_extension("new"));
        if !has_files(&kept.join(&package), &files) {
            create_public(&self.dir)?;
            remove_all(&draft)?;
            copy(&source, &files, &draft.join(&package))?;
            remove_all(&kept)?;
            fs::rename(draft, &kept)?;
        }
        Ok(Some((package, kept)))
    }

    /// Removes the providers below `base` to which none of these directories of tasks has a link.
    pub fn remove_unused(base: &Path, dirs: &[PathBuf]) -> io::Result<()> {
        let links = dirs.iter().filter_map(|dir| Directory::existing(dir).ok()?.inside(".terraform").ok());
        let used: BTreeSet<PathBuf> =
            links.flat_map(|data| links_to_stores(&data)).map(|(_, target)| target).collect_set();
        let mirrors = children(&base.join(STORES)).flat_map(|store| children(&store));
        mirrors.filter(|mirror| !used.iter().any(|it| it.starts_with(mirror))).try_for_each(|it| remove_all(&it))
    }
}

impl Providers {
    /// `find` gets `<address>/<version>`.
    fn of_lock(dir: &Path, find: impl Fn(&str) -> io::Result<Option<(String, PathBuf)>>) -> io::Result<Self> {
        let lock = lock::read(&Directory::existing(dir)?)?;
        let found = lock::versions(&lock).into_iter().map(|(address, version)| find(&format!("{address}/{version}")));
        let mirrors = found.filter_map(Result::transpose).collect::<io::Result<_>>()?;
        Ok(Self { entries: list_all(&mirrors), mirrors, lock })
    }

    /// Whether these are all providers of their lock file.
    pub fn is_complete(&self) -> bool {
        self.mirrors.len() == lock::versions(&self.lock).len()
    }

    /// Whether nobody has removed or changed one of their files.
    pub fn are_intact(&self) -> bool {
        list_all(&self.mirrors) == self.entries
    }

    /// The arguments with which `init` takes these providers and asks no registry.
    pub fn arguments(&self) -> Vec<OsString> {
        let argument = |mirror: &PathBuf| [OsStr::new("-plugin-dir="), mirror.as_os_str()].into_iter().collect();
        self.mirrors.values().map(argument).collect()
    }

    /// Makes the directory of a task use these providers in place of its own copies.
    pub fn link(&self, dir: &Path, program: &Program) -> io::Result<()> {
        let mut is_changed = false;
        for (package, mirror) in &self.mirrors {
            let (above, name) = package.rsplit_once('/').unwrap_or_default();
            let providers = program.open_data(dir)?.open_inside("providers")?;
            let parent = above.split('/').try_fold(providers, |dir, name| dir.open_inside(name))?;
            if parent.path().join(name).read_link().ok() != Some(mirror.join(package)) {
                tree::remove(&parent, name)?;
                rustix::fs::symlinkat(mirror.join(package), &parent, name)?;
                is_changed = true;
            }
        }
        if is_changed {
            // It has the checksums for this platform.
            Directory::existing(dir)?.replace(lock::FILE, self.lock.as_bytes()).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Call this before an `init` that may download: it would write through the links into the store.
    pub fn unlink(dir: &Path, program: &Program) -> io::Result<()> {
        // Without such a directory there are no links.
        let Ok(data) = program.open_data(dir) else { return Ok(()) };
        for (path, _) in links_to_stores(&data) {
            let (parent, name) = tree::parent_of(data.inside("providers")?.as_fd(), &path)?;
            tree::remove(parent, &name.to_string_lossy())?;
        }
        // `init` notes its `-plugin-dir` there.
        tree::remove(data, "plugin_path")
    }
}

/// The path below `providers` and the target of each such link.
fn links_to_stores(data: &Directory) -> Vec<(Vec<u8>, PathBuf)> {
    let entries = Tree::installed(data, "providers").and_then(|tree| tree.list(true)).unwrap_or_default();
    let links = entries.into_iter().filter_map(|it| Some((it.path, PathBuf::from(OsStr::from_bytes(&it.target?)))));
    links.filter(|(_, target)| target.iter().any(|name| name == STORES)).collect()
}

/// Adds the platform that a mirror has to `<address>/<version>`.
fn with_platform(mirror: &Path, release: &str) -> Option<String> {
    let platform =
        children(&mirror.join(release)).find(|path| has_program(path)).filter(|_| !release.contains(".."))?;
    Some(format!("{release}/{}", platform.file_name()?.to_str()?))
}

/// Whether the directory of a provider still has its program. A clean-up job may leave only the directories.
fn has_program(dir: &Path) -> bool {
    children(dir).any(|file| {
        file.file_name().is_some_and(|name| name.as_bytes().starts_with(b"terraform-provider-"))
            && file.metadata().is_ok_and(|about| about.len() > 0 && about.permissions().mode() & 0o100 != 0)
    })
}

/// Whether the directory of a provider has its program, and exactly the contents of these files.
fn has_files(dir: &Path, files: &Files) -> bool {
    let contents = |files: &Files| files.versions().map(|(it, (hash, _))| (it.path.clone(), hash)).collect::<Vec<_>>();
    let found = Tree::local(dir, Vec::new()).and_then(|tree| Files::installed(&tree));
    has_program(dir) && found.is_ok_and(|found| contents(&found) == contents(files))
}

/// The names, sizes and times of the files of these providers.
fn list_all(mirrors: &BTreeMap<String, PathBuf>) -> Vec<Vec<Entry>> {
    let list = |dir: PathBuf| Tree::local(&dir, Vec::new()).and_then(|tree| tree.list(true)).unwrap_or_default();
    mirrors.iter().map(|(package, mirror)| list(mirror.join(package))).collect()
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn copy(source: &Tree, files: &Files, to: &Path) -> io::Result<()> {
    create_public(to)?;
    for entry in files.all.iter().map(|file| &file.entry) {
        let path = to.join(OsStr::from_bytes(&entry.path));
        if entry.kind == Kind::Directory {
            create_public(&path)?;
            continue;
        }
        let mut file = fs::File::create_new(path)?;
        io::copy(&mut source.open(&entry.path)?, &mut file)?;
        file.set_permissions(Permissions::from_mode(if entry.mode & 0o100 == 0 { 0o644 } else { 0o755 }))?;
        file.sync_all()?;
    }
    Ok(())
}

/// Makes a directory and those above it so that the user of a run can read them, whatever the umask is.
fn create_public(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o755)))
}

/// Removes a file, a link or a directory, if it exists. Follows no link in it.
pub fn remove_all(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    tree::remove(Directory::followed(parent)?, &name.to_string_lossy())
}
