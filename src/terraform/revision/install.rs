//! The packages and the lock file in the directory of one task.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustix::fs::Mode;
use serde::{Deserialize, Serialize};

use super::manifest::{self, Manifest, is_key};
use super::tree::{self, Tree};
use super::{Sources, lock};
use crate::revision::{Content, Definition, Digest, FILES_SIZE_MAX, Package, Revision};
use crate::terraform::directory::{Directory, DirectoryError};

/// The file in `.terraform/modules` that says what is installed.
const MARKS_FILE: &str = ".quorate-revision";
/// The beginning of the name of a package that is set aside.
const ASIDE_PREFIX: &str = ".quorate-aside-";
/// The largest manifest that is read.
const MANIFEST_MAX: u64 = 4 << 20;

/// Why a revision is not in the directory of its task. The next attempt begins again.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// Call again with the content.
    #[error("the files of the revision are needed")]
    NeedsContent,
    /// The cluster does not have the files of a package, and those of this agent are others.
    #[error(
        "this agent's files of module {0:?} differ from those of the task's revision, and the cluster does not store \
         them: the limit is {limit} MiB compressed. Give this agent the same files, or make the module smaller",
        limit = FILES_SIZE_MAX >> 20
    )]
    NotStored(String),
    /// `init` has replaced a part of the revision. The text names it.
    #[error(
        "`init` has installed another {0} than the task's revision has; `quorate task upgrade` accepts new versions"
    )]
    Replaced(String),
    /// The directory or a file in it.
    #[error("the modules in the task's directory: {0}")]
    Io(#[from] io::Error),
    /// The same.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// What this agent has installed. With it a run need not read the packages, and files that a module writes there stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Marks {
    /// The hash of the packages and of the module's source for which the manifest was written.
    manifest: Digest,
    /// By key: the hash of a package that is no link, and its directory.
    copies: BTreeMap<String, (Digest, DirectoryId)>,
    /// The hash of the versions that `init` has left in the lock file. It adds and removes those that only the state needs.
    lock: Digest,
}

/// The number of a directory and the time of its creation. They change when `init` replaces it.
type DirectoryId = (u64, u64);

/// See the module. Every method blocks on the disk.
#[derive(Debug, Clone, Copy)]
pub struct Installation<'a> {
    /// The directory of the task.
    pub dir: &'a Path,
    /// The name of the task.
    pub task: &'a str,
    /// The definition of the revision, with this agent's place of a local module.
    pub definition: &'a Definition,
    /// This agent's local packages.
    pub sources: &'a Sources,
    /// Runs have another user, who can make links in the directory. So their targets are not stored.
    pub is_shared: bool,
}

impl Installation<'_> {
    /// Makes the directory have this revision. Without `content` it succeeds only if little is to do.
    pub fn install(&self, revision: &Revision, content: Option<&Content>) -> Result<(), InstallError> {
        let directory = Directory::existing(self.dir)?;
        let modules = directory.open_inside(".terraform")?.open_inside("modules")?;
        let before = marks(&modules);
        let mut now = Marks { manifest: self.manifest_digest(revision), ..Marks::default() };
        let present = modules.read(manifest::FILE, MANIFEST_MAX).ok();
        let mut is_current = before.manifest == now.manifest && present.is_some();
        if is_current {
            now.lock = before.lock;
        }
        let locked = lock::versions(&lock::read(&directory)?);
        let has_lock = locked == revision.providers || Digest::of(&locked) == now.lock;
        if content.is_none() && !(is_current && has_lock) {
            return Err(InstallError::NeedsContent);
        }
        for (key, package) in revision.packages.iter().filter(|(key, _)| is_key(key)) {
            let link = self.path_of(key, package).filter(|path| self.sources.digest(path) == Some(package.digest));
            let is_there = match link {
                Some(path) => link_target(&modules, key).as_deref() == Some(path),
                None => copy_digest(&modules, key, &before) == Some(package.digest),
            };
            if !is_there {
                let content = content.ok_or(InstallError::NeedsContent)?;
                // If this is cut short, the next run writes the manifest.
                modules.remove(MARKS_FILE)?;
                is_current = false;
                replace(&modules, key, package, link, content)?;
            }
            now.copies.extend(directory_id(&modules, key).map(|id| (key.clone(), (package.digest, id))));
        }
        if let Some(content) = content {
            if !is_current {
                self.write_manifest(&modules, revision, content, present.as_deref())?;
            }
            match content.lock.as_deref().filter(|_| !has_lock) {
                Some("") => drop(directory.remove(lock::FILE)?),
                Some(text) => drop(directory.replace(lock::FILE, text.as_bytes())?),
                None => {}
            }
        }
        if content.is_some() || now != before {
            write_marks(&modules, &now)?;
        }
        Ok(())
    }

    /// A draft will download these packages again. Those that the cluster does not store are set aside, so that the task
    /// can still run if the draft is not kept.
    pub fn set_aside(&self, stored: &Revision, draft: &Revision) -> Result<(), InstallError> {
        let modules = Directory::existing(self.dir)?.open_inside(".terraform")?.open_inside("modules")?;
        let is_at_risk =
            |(key, it): &(&String, &Package)| !it.is_stored && it.path.is_none() && !draft.packages.contains_key(*key);
        for (key, package) in stored.packages.iter().filter(is_at_risk) {
            if is_key(key) && copy_digest(&modules, key, &marks(&modules)) == Some(package.digest) {
                remove(&modules, &aside(key, package))?;
                modules.rename(key, &aside(key, package))?;
            }
        }
        Ok(())
    }

    /// The directory has the stored revision, so nothing that was set aside is needed.
    pub fn remove_aside(&self) -> Result<(), InstallError> {
        let modules = Directory::existing(self.dir)?.inside(".terraform")?.inside("modules")?;
        for name in modules.names()?.collect::<io::Result<Vec<_>>>()? {
            if let Some(name) = name.to_str().filter(|name| name.starts_with(ASIDE_PREFIX)) {
                remove(&modules, name)?;
            }
        }
        Ok(())
    }

    fn write_manifest(
        &self,
        modules: &Directory,
        revision: &Revision,
        content: &Content,
        present: Option<&[u8]>,
    ) -> Result<(), DirectoryError> {
        let mut list = content.manifest.as_deref().or(present).and_then(Manifest::parse).unwrap_or_default();
        if content.manifest.is_some() {
            list.retain(|key| revision.packages.contains_key(key));
        }
        if self.definition.is_local() && revision.packages.contains_key(self.task) {
            list.set_local(self.task, &self.definition.module);
        }
        list.place_relative(self.dir, |key| link_target(modules, key).is_some());
        modules.replace(manifest::FILE, &list.to_bytes()).map(drop)
    }

    /// Checks that `init` has left the revision as it is.
    pub fn verify(&self, revision: &Revision) -> Result<(), InstallError> {
        let directory = Directory::existing(self.dir)?;
        let modules = directory.inside(".terraform")?.inside("modules")?;
        let marks = marks(&modules);
        for module in read_manifest(&modules)?.packages() {
            let found = match link_target(&modules, &module.key) {
                Some(path) => self.sources.digest(&path),
                None => copy_digest(&modules, &module.key, &marks),
            };
            match revision.packages.get(&module.key) {
                package if found == package.map(|package| package.digest) => {}
                Some(package) if !package.is_stored => return Err(InstallError::NotStored(module.key.clone())),
                _ => return Err(InstallError::Replaced(format!("version of module {:?}", module.key))),
            }
        }
        for (provider, version) in lock::versions(&lock::read(&directory)?) {
            if revision.providers.get(&provider).is_some_and(|wanted| *wanted != version) {
                return Err(InstallError::Replaced(format!("version of provider {provider}")));
            }
        }
        Ok(())
    }

    /// Completes a draft with what is in the directory. The packages that the draft has put there stay as they are.
    pub fn capture(&self, draft: &mut Revision, content: &mut Content) -> Result<(), InstallError> {
        let directory = Directory::existing(self.dir)?;
        let modules = directory.inside(".terraform")?.inside("modules")?;
        let (marks, list) = (marks(&modules), read_manifest(&modules)?);
        let is_kept = |key: &str, package: &Package| match link_target(&modules, key) {
            Some(path) => self.path_of(key, package) == Some(&path),
            None => copy_digest(&modules, key, &marks) == Some(package.digest),
        };
        draft.packages.retain(|key, package| list.packages().any(|it| it.key == *key) && is_kept(key, package));
        content.packages.retain(|key, _| draft.packages.contains_key(key));
        for module in list.packages() {
            let key = &module.key;
            if draft.packages.contains_key(key) {
                continue;
            }
            let package = match link_target(&modules, key) {
                // Terraform keeps the entry of a module that is not called any more.
                Some(path) if self.sources.digest(&path).is_none() => continue,
                Some(path) if self.is_shared && self.definition.directory() != Some(&path) => {
                    let package = self.sources.pack(key, &path, &mut Content::default())?;
                    Package { is_stored: false, ..package }
                }
                Some(path) => self.sources.pack(key, &path, content)?,
                None => {
                    let Ok(copy) = modules.inside(key) else { continue };
                    let read = open_copy(&modules, key)?.read(content.room())?;
                    let is_stored = read.packed.is_some();
                    content.packages.extend(read.packed.map(|packed| (key.clone(), packed)));
                    let (commit, version) = (commit(&copy), module.version.clone());
                    Package { digest: read.digest, is_stored, path: None, commit, version }
                }
            };
            draft.packages.insert(key.clone(), package);
        }
        let text = lock::read(&directory)?;
        draft.providers = lock::versions(&text);
        (content.manifest, content.lock, content.id) = (Some(list.to_bytes()), Some(text), draft.id());
        Ok(())
    }

    /// Notes that the directory has this revision, which was captured or verified there.
    pub fn mark(&self, revision: &Revision) -> Result<(), InstallError> {
        let directory = Directory::existing(self.dir)?;
        let lock = Digest::of(&lock::versions(&lock::read(&directory)?));
        let modules = directory.inside(".terraform")?.inside("modules")?;
        let copy =
            |(key, package): (&String, &Package)| Some((key.clone(), (package.digest, directory_id(&modules, key)?)));
        let copies = revision.packages.iter().filter_map(copy).collect();
        Ok(write_marks(&modules, &Marks { manifest: self.manifest_digest(revision), copies, lock })?)
    }

    /// Whether the task's module is local, and the directory has a copy in place of this agent's files.
    pub fn has_copy(&self) -> bool {
        self.definition.is_local() && self.dir.join(".terraform/modules").join(self.task).read_link().is_err()
    }

    /// Where this agent has a local package.
    fn path_of<'p>(&'p self, key: &str, package: &'p Package) -> Option<&'p str> {
        let path = package.path.as_deref()?;
        Some(self.definition.directory().filter(|_| key == self.task).unwrap_or(path))
    }

    fn manifest_digest(&self, revision: &Revision) -> Digest {
        Digest::of(&(revision.code(), &self.definition.module))
    }
}

/// Puts a link or the stored files in the place of a package. For one that is too large, `init` tries a download.
fn replace(
    modules: &Directory,
    key: &str,
    package: &Package,
    link: Option<&str>,
    content: &Content,
) -> Result<(), InstallError> {
    let packed = content.packages.get(key);
    if link.is_none() && packed.is_none() && package.path.is_some() {
        return Err(InstallError::NotStored(key.to_owned()));
    }
    remove(modules, key)?;
    if let Some(path) = link {
        rustix::fs::symlinkat(path, modules, key).map_err(io::Error::from)?;
    } else if let Some(packed) = packed {
        rustix::fs::mkdirat(modules, key, Mode::from_raw_mode(0o750)).map_err(io::Error::from)?;
        tree::unpack(packed, tree::inside(modules, key)?.as_fd())?;
    } else if directory_id(modules, &aside(key, package)).is_some() {
        modules.rename(&aside(key, package), key)?;
    }
    Ok(())
}

fn aside(key: &str, package: &Package) -> String {
    format!("{ASIDE_PREFIX}{}", Digest::of(&(key, package.digest)).short())
}

fn remove(modules: &Directory, name: &str) -> io::Result<()> {
    tree::remove(modules.as_fd(), &CString::new(name).map_err(io::Error::other)?)
}

fn marks(modules: &Directory) -> Marks {
    serde_json::from_slice(&modules.read(MARKS_FILE, MANIFEST_MAX).unwrap_or_default()).unwrap_or_default()
}

fn write_marks(modules: &Directory, marks: &Marks) -> Result<(), DirectoryError> {
    modules.replace(MARKS_FILE, &serde_json::to_vec(marks).unwrap_or_default()).map(drop)
}

fn read_manifest(modules: &Directory) -> io::Result<Manifest> {
    let list = Manifest::parse(&modules.read(manifest::FILE, MANIFEST_MAX)?);
    list.ok_or_else(|| io::Error::other(format!("{} is not a list of modules", manifest::FILE)))
}

fn link_target(modules: &Directory, key: &str) -> Option<String> {
    rustix::fs::readlinkat(modules, key, Vec::new()).ok()?.into_string().ok()
}

/// `None`: the package is missing, or is a link.
fn directory_id(modules: &Directory, key: &str) -> Option<DirectoryId> {
    let about = File::from(tree::inside(modules, key).ok()?).metadata().ok()?;
    let created =
        about.created().ok().and_then(|at| u64::try_from(at.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok());
    Some((std::os::unix::fs::MetadataExt::ino(&about), created.unwrap_or_default()))
}

fn open_copy(modules: &Directory, key: &str) -> io::Result<Tree> {
    Ok(Tree { root: tree::inside(modules, key)?, follows_links: false, left_out: Vec::new() })
}

/// The hash of a package that is no link, as it was installed.
fn copy_digest(modules: &Directory, key: &str, marks: &Marks) -> Option<Digest> {
    let id = directory_id(modules, key)?;
    let marked = marks.copies.get(key).filter(|(_, then)| *then == id).map(|(digest, _)| *digest);
    marked.or_else(|| Some(open_copy(modules, key).ok()?.read(0).ok()?.digest))
}

/// The commit of a clone.
fn commit(package: &Directory) -> Option<String> {
    let git = package.inside(".git").ok()?;
    let text = |dir: &Directory, name: &str| String::from_utf8(dir.read(name, MANIFEST_MAX).ok()?).ok();
    let head = text(&git, "HEAD")?;
    let found = match head.trim().strip_prefix("ref: ") {
        None => head.clone(),
        Some(branch) => {
            let loose = || {
                let (dirs, name) = branch.rsplit_once('/').filter(|_| !branch.contains(".."))?;
                let dir = dirs.split('/').try_fold(package.inside(".git").ok()?, |dir, name| dir.inside(name).ok())?;
                text(&dir, name)
            };
            let packed =
                || Some(text(&git, "packed-refs")?.lines().find_map(|line| line.strip_suffix(branch))?.to_owned());
            loose().or_else(packed)?
        }
    };
    let found = found.trim();
    (matches!(found.len(), 40 | 64) && found.bytes().all(|digit| digit.is_ascii_hexdigit())).then(|| found.to_owned())
}
