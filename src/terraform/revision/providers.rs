//! Shares one copy of each provider among all of an agent's tasks.
//!
//! Each provider is stored in its own mirror directory, named by the hash of its files. The directory is replaced only
//! if it is damaged.
//!
//! Task directories symlink to the mirrors. Terraform verifies each provider against the lock file before starting it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::files::Files;
use super::install::TerraformCli;
use super::lock;
use super::releases::{self, Releases};
use super::tree::{self, Entry, Kind, Tree};
use crate::directory::Directory;
use crate::durable;

/// The directory that contains the per-user provider stores.
const STORES_DIR: &str = ".quorate-providers";

/// The providers for one user's runs. Every method blocks on disk I/O.
#[derive(Debug, Clone)]
pub struct ProviderStore {
    dir: PathBuf,
    /// Whether runs use a different user than the agent, in which case symlinks in task directories are not followed.
    runs_as_other_user: bool,
}

/// Providers in a store, for one lock file.
#[derive(Debug, Clone, Default)]
pub struct Providers {
    /// The mirror that holds each provider, by `<address>/<version>/<platform>`.
    mirrors: BTreeMap<String, PathBuf>,
    /// Each provider's files at lookup time.
    entries: Vec<Vec<Entry>>,
    lock: String,
}

impl ProviderStore {
    /// Returns the store under `base`. `user` is the UID of runs, if it differs from the agent's.
    pub fn new(base: &Path, user: Option<u32>) -> Self {
        let name = user.map_or_else(|| "agent".to_owned(), |user| user.to_string());
        Self { dir: base.join(STORES_DIR).join(name), runs_as_other_user: user.is_some() }
    }

    /// Looks up the providers in the lock file in `dir`. Providers missing from the store are copied from
    /// `installed_dir`.
    pub fn find(&self, dir: &Path, installed_dir: &Path) -> io::Result<Providers> {
        Providers::from_lock_file(dir, |release| {
            // A run may be replacing the installed provider, in which case `init` downloads it.
            Ok(self.get(release).or_else(|| self.add(installed_dir, ".terraform/providers", release).ok().flatten()))
        })
    }

    /// Looks up the providers in the lock file in `dir`, without changing the store.
    pub fn find_stored(&self, dir: &Path) -> io::Result<Providers> {
        Providers::from_lock_file(dir, |release| Ok(self.get(release)))
    }

    /// Whether the store has a usable copy of this release.
    pub fn has(&self, release: &str) -> bool {
        self.get(release).is_some()
    }

    fn get(&self, release: &str) -> Option<(String, PathBuf)> {
        children(&self.dir).find_map(|mirror| Some((with_platform(&mirror, release)?, mirror)))
    }

    /// Imports the providers that `init` downloaded to the `cache` subdirectory of `dir`.
    pub fn import(&self, dir: &Path, cache: &str) -> io::Result<Providers> {
        Providers::from_lock_file(dir, |release| self.add(dir, cache, release))
    }

    /// Copies a provider from a mirror in `dir`. Returns `None` if it is missing, or reachable only through another
    /// user's symlink.
    fn add(&self, dir: &Path, mirror: &str, release: &str) -> io::Result<Option<(String, PathBuf)>> {
        let Some(package) = with_platform(&dir.join(mirror), release) else { return Ok(None) };
        let path = format!("{mirror}/{package}");
        let (parent, name) = tree::open_parent(Directory::open_existing(dir)?.as_fd(), path.as_bytes())?;
        let source = if self.runs_as_other_user {
            let Ok(source) = Tree::open_installed(parent, &name.to_string_lossy()) else { return Ok(None) };
            source
        } else {
            Tree::open_local(&dir.join(&path), Vec::new())?
        };
        let files = Files::read_installed(&source)?;
        let name = quorate_core::revision::Digest::of(&(&package, files.digest()));
        let (destination, temp_dir) = (self.dir.join(String::from(name)), self.dir.with_extension("new"));
        if !has_files(&destination.join(&package), &files) {
            create_readable_dir(&self.dir)?;
            remove_all(&temp_dir)?;
            copy(&source, &files, &temp_dir.join(&package))?;
            durable::flush_tree(Directory::open_existing(&temp_dir)?)?;
            remove_all(&destination)?;
            fs::rename(temp_dir, &destination)?;
            durable::flush(Directory::open_existing(&self.dir)?)?;
        }
        Ok(Some((package, destination)))
    }

    /// Returns the mirrors of all users under `base` that hold none of the `needed` releases.
    pub fn unneeded_mirrors(base: &Path, needed: &Releases) -> Vec<PathBuf> {
        // A directory with an extension is a copy in progress.
        let stores = children(&base.join(STORES_DIR)).filter(|store| store.extension().is_none());
        let is_unneeded = |mirror: &PathBuf| {
            let held = Directory::open_existing(mirror).map_or_default(|mirror| releases::list(&mirror));
            !held.is_empty() && held.is_disjoint(needed)
        };
        stores.flat_map(|store| children(&store)).filter(is_unneeded).collect()
    }
}

impl Providers {
    /// Resolves each provider in the lock file by calling `find` with `<address>/<version>`.
    fn from_lock_file(dir: &Path, find: impl Fn(&str) -> io::Result<Option<(String, PathBuf)>>) -> io::Result<Self> {
        let lock = lock::read(&Directory::open_existing(dir)?)?;
        let lookups = lock::versions(&lock).into_iter().map(|(address, version)| find(&format!("{address}/{version}")));
        let mirrors = lookups.filter_map(Result::transpose).collect::<io::Result<_>>()?;
        Ok(Self { entries: list_all(&mirrors), mirrors, lock })
    }

    /// Whether every provider in the lock file was found.
    pub fn is_complete(&self) -> bool {
        self.mirrors.len() == lock::versions(&self.lock).len()
    }

    /// Whether all provider files are still present and unchanged.
    pub fn are_intact(&self) -> bool {
        list_all(&self.mirrors) == self.entries
    }

    /// Returns the arguments that make `init` use these providers without querying a registry.
    pub fn arguments(&self) -> Vec<OsString> {
        let argument = |mirror: &PathBuf| [OsStr::new("-plugin-dir="), mirror.as_os_str()].into_iter().collect();
        self.mirrors.values().map(argument).collect()
    }

    /// Makes a task directory use these providers instead of its own copies.
    pub fn link(&self, dir: &Path, cli: &TerraformCli) -> io::Result<()> {
        let mut is_changed = false;
        for (package, mirror) in &self.mirrors {
            let (parent_path, name) = package.rsplit_once('/').unwrap_or_default();
            let providers = cli.open_data_dir(dir)?.ensure_subdir("providers")?;
            let parent = parent_path.split('/').try_fold(providers, |dir, name| dir.ensure_subdir(name))?;
            if parent.path().join(name).read_link().ok() != Some(mirror.join(package)) {
                tree::remove(&parent, name)?;
                rustix::fs::symlinkat(mirror.join(package), &parent, name)?;
                is_changed = true;
            }
        }
        if is_changed {
            // This lock file has the checksums for this platform.
            Directory::open_existing(dir)?
                .replace_durably(lock::FILE, self.lock.as_bytes())
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Returns the providers that a task directory has its own copy of, as `<address>/<version>/<platform>`.
    pub fn duplicates(&self, dir: &Path, cli: &TerraformCli) -> Vec<String> {
        self.mirrors.keys().filter(|package| open_copy(dir, cli, package).is_ok()).cloned().collect()
    }

    /// Replaces one of the [`Self::duplicates`] with a symlink. Unlike [`Self::link`], this keeps the lock file and a
    /// saved plan valid, so it fails if the files differ.
    pub fn deduplicate(&self, dir: &Path, cli: &TerraformCli, package: &str) -> io::Result<()> {
        let stored = self.mirrors.get(package).ok_or(io::ErrorKind::NotFound)?.join(package);
        if !has_files(&stored, &Files::read_installed(&open_copy(dir, cli, package)?)?) {
            return Err(io::Error::other("the stored copy has different files"));
        }
        let (parent, name) = tree::open_parent(releases::open(dir, cli)?.as_fd(), package.as_bytes())?;
        tree::remove(&parent, &name.to_string_lossy())?;
        Ok(rustix::fs::symlinkat(stored, parent, name)?)
    }

    /// Removes a task's symlinks to the store. Call before an `init` that may download, which would write through them.
    pub fn unlink(dir: &Path, cli: &TerraformCli) -> io::Result<()> {
        // Without a data directory there are no symlinks.
        let Ok(data_dir) = cli.open_data_dir(dir) else { return Ok(()) };
        for path in links_to_stores(&data_dir) {
            let (parent, name) = tree::open_parent(data_dir.subdir("providers")?.as_fd(), &path)?;
            tree::remove(parent, &name.to_string_lossy())?;
        }
        // `init` records its `-plugin-dir` in this file.
        tree::remove(data_dir, "plugin_path")
    }
}

/// Opens a task directory's own copy of a provider. Fails if it is a symlink to the store, a plugin cache or a mirror.
fn open_copy(dir: &Path, cli: &TerraformCli, package: &str) -> io::Result<Tree> {
    let (parent, name) = tree::open_parent(releases::open(dir, cli)?.as_fd(), package.as_bytes())?;
    Tree::open_installed(parent, &name.to_string_lossy())
}

/// Returns the path under `providers` of each symlink into a store.
fn links_to_stores(data_dir: &Directory) -> Vec<Vec<u8>> {
    let entries = Tree::open_installed(data_dir, "providers").and_then(|tree| tree.list(true)).unwrap_or_default();
    let links = entries.into_iter().filter_map(|it| Some((it.path, PathBuf::from(OsStr::from_bytes(&it.target?)))));
    links.filter(|(_, target)| target.iter().any(|name| name == STORES_DIR)).map(|(path, _)| path).collect()
}

/// Appends the platform found in a mirror to `<address>/<version>`.
fn with_platform(mirror: &Path, release: &str) -> Option<String> {
    let platform = children(&mirror.join(release)).find(|path| has_binary(path)).filter(|_| !release.contains(".."))?;
    Some(format!("{release}/{}", platform.file_name()?.to_str()?))
}

/// Whether a provider directory still contains its binary. A cleanup job may leave only the directories.
fn has_binary(dir: &Path) -> bool {
    children(dir).any(|file| {
        file.file_name().is_some_and(|name| name.as_bytes().starts_with(b"terraform-provider-"))
            && file.metadata().is_ok_and(|metadata| metadata.len() > 0 && metadata.permissions().mode() & 0o100 != 0)
    })
}

/// Whether a provider directory contains its binary and matches these files exactly.
fn has_files(dir: &Path, files: &Files) -> bool {
    let contents = |files: &Files| files.versions().map(|(it, (hash, _))| (it.path.clone(), hash)).collect::<Vec<_>>();
    let actual = Tree::open_local(dir, Vec::new()).and_then(|tree| Files::read_installed(&tree));
    has_binary(dir) && actual.is_ok_and(|actual| contents(&actual) == contents(files))
}

/// Lists the name, size and timestamp of each of these providers' files.
fn list_all(mirrors: &BTreeMap<String, PathBuf>) -> Vec<Vec<Entry>> {
    let list = |dir: PathBuf| Tree::open_local(&dir, Vec::new()).and_then(|tree| tree.list(true)).unwrap_or_default();
    mirrors.iter().map(|(package, mirror)| list(mirror.join(package))).collect()
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn copy(source: &Tree, files: &Files, destination: &Path) -> io::Result<()> {
    create_readable_dir(destination)?;
    for entry in files.items.iter().map(|file| &file.entry) {
        let path = destination.join(OsStr::from_bytes(&entry.path));
        if entry.kind == Kind::Directory {
            create_readable_dir(&path)?;
            continue;
        }
        let mut file = fs::File::create_new(path)?;
        io::copy(&mut source.open(&entry.path)?, &mut file)?;
        file.set_permissions(Permissions::from_mode(if entry.mode & 0o100 == 0 { 0o644 } else { 0o755 }))?;
    }
    Ok(())
}

/// Creates a directory and its parents so that a run's user can read them, regardless of the umask.
fn create_readable_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o755)))
}

/// Removes a file, symlink or directory, if it exists, without following symlinks inside it.
pub fn remove_all(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    tree::remove(Directory::open_following_symlink(parent)?, &name.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGE: &str = ".terraform/providers/example.com/acme/fw/1.0.0/linux_amd64";

    fn install(dir: &Path, binary: &str) -> PathBuf {
        let file = dir.join(PACKAGE).join("terraform-provider-fw");
        fs::create_dir_all(dir.join(PACKAGE)).unwrap();
        fs::write(&file, binary).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o755)).unwrap();
        fs::write(dir.join(lock::FILE), "provider \"example.com/acme/fw\" {\n  version = \"1.0.0\"\n}\n").unwrap();
        file
    }

    #[test]
    fn only_an_identical_copy_is_replaced_with_a_symlink() {
        let (base, cli) = (tempfile::tempdir().unwrap(), TerraformCli::default());
        let [same, rebuilt, cached] = ["same", "rebuilt", "cached"].map(|name| base.path().join(name));
        let binaries = [install(&same, "one"), install(&rebuilt, "two"), install(&cached, "one")];
        fs::rename(cached.join(PACKAGE), base.path().join("cache")).unwrap();
        std::os::unix::fs::symlink(base.path().join("cache"), cached.join(PACKAGE)).unwrap();
        let providers = ProviderStore::new(base.path(), None).find(&same, &same).unwrap();
        let duplicates = || [&same, &rebuilt, &cached].map(|dir| providers.duplicates(dir, &cli).len());
        assert_eq!(duplicates(), [1, 1, 0]);
        let package = &providers.duplicates(&same, &cli)[0];
        let replaced = [&same, &rebuilt, &cached].map(|dir| providers.deduplicate(dir, &cli, package).is_ok());
        assert_eq!((replaced, duplicates()), ([true, false, false], [0, 1, 0]));
        assert_eq!(binaries.map(|file| fs::read_to_string(file).unwrap()), ["one", "two", "one"]);
    }
}
