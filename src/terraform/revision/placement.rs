//! Where each of a task's modules is located, and what depends on that location.
//!
//! A package's `path.module` is `.terraform/modules/<key>` on every agent. For a module that a local package calls by
//! relative path, Terraform resolves the symlink, so that module has its real path when it runs in place and a
//! different one in a copy. Existing Terraform states, including those from CTS, contain the real paths, so the two
//! cannot be unified.

use std::path::{Component, Path, PathBuf};

use quorate_cluster::collections::Sort as _;
use quorate_core::revision::RevisionContent;

use super::installed::InstalledModules;
use super::manifest::{Manifest, Module};
use super::path_uses::{self, Access, PathUse};
use crate::directory::{Directory, DirectoryError};
use crate::initialised::configuration;

/// The modules in a task directory. Every method blocks on disk I/O.
pub struct Placement {
    pub(super) dir: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) modules: InstalledModules,
}

/// A module passes its path to a resource, and the path differs from the one where the revision was created.
#[derive(Debug, thiserror::Error)]
#[error(
    "module {key:?} passes its path to a resource. The path is {here} on this agent and {there} in the \
     revision, so the first run on this agent would wait for approval. Copy the revision's files to the same \
     path on this agent"
)]
pub struct MovedModule {
    key: String,
    here: String,
    there: String,
}

impl Placement {
    /// Returns the module source directories that are symlinked into the task directory.
    pub fn linked_directories(&self) -> Vec<String> {
        self.manifest.packages().filter_map(|module| self.modules.link_target(&module.key)).collect()
    }

    /// Returns the keys of the packages that were downloaded or unpacked, rather than symlinked.
    pub fn copied_packages(&self) -> impl Iterator<Item = &str> {
        self.manifest.packages().map(|it| it.key.as_str()).filter(|key| self.modules.directory_id(key).is_some())
    }

    /// Returns the ID of the last run that applied the packages as currently installed.
    pub fn applied_by(&self) -> Option<String> {
        self.modules.applied_by()
    }

    /// Records that this run applied the installed packages.
    pub fn record_applied(&self, run: &str) -> Result<(), DirectoryError> {
        self.modules.record_applied(run)
    }

    /// Whether a module uses files outside its package, which may differ between agents.
    pub fn uses_outside(&self) -> bool {
        self.manifest.packages().any(|package| find_outside_path(&self.dir, &self.manifest, &package.key).is_some())
    }

    /// Returns the values of `path.module` that may differ between agents and may reach a resource. Each is paired with
    /// the module's directory within its package, which is the path's suffix on every agent.
    pub fn exposed_paths(&self) -> Vec<(String, String)> {
        let exposed =
            self.manifest.modules.iter().filter(|it| it.is_relative() && exposes_path(&self.dir.join(&it.dir)));
        exposed.filter_map(|module| Some((module.dir.clone(), self.manifest.locate(module)?.1))).collect()
    }

    /// Checks that paths used as resource arguments match those where the revision was created. `data_dir` is the
    /// directory that runs use instead of `.terraform`.
    pub fn check_paths(&self, content: &RevisionContent, data_dir: &Path) -> Result<(), MovedModule> {
        let data_dir = data_dir.strip_prefix(".").unwrap_or(data_dir);
        let stored = content.manifest.as_deref().and_then(Manifest::parse).unwrap_or_default();
        for here in self.manifest.modules.iter().filter(|module| module.is_relative()) {
            let dir =
                here.dir.strip_prefix(".terraform/").map_or_else(|| here.dir.clone().into(), |it| data_dir.join(it));
            if let Some(there) = stored.modules.iter().find(|it| it.key == here.key && Path::new(&it.dir) != dir)
                && uses(&self.dir.join(&here.dir), "").iter().any(|it| it.access == Access::Argument)
            {
                return Err(MovedModule { key: here.key.clone(), here: here.dir.clone(), there: there.dir.clone() });
            }
        }
        Ok(())
    }
}

/// Assigns each module the directory that `init` would give it in the task directory `dir`. Without an entry, Terraform
/// would download the modules that it calls. A module whose path may be recorded in the state keeps that path, if it
/// resolves to the same files.
pub(super) fn assign_directories(list: &mut Manifest, dir: &Path, data_dir: &Path, is_link: impl Fn(&str) -> bool) {
    list.modules.order_by(|a, b| a.key.cmp(&b.key));
    let place = |module: &Module| {
        let (package, inner) = list.locate(module)?;
        let whole = data_dir.join("modules").join(package).join(&inner);
        let plain: PathBuf = whole.components().filter(|part| *part != Component::CurDir).collect();
        let real = (module.is_relative() && is_link(package)).then(|| dir.join(&plain).canonicalize().ok()).flatten();
        let stays = |real: &PathBuf| {
            plain == Path::new(&module.dir) && exposes_path(real) && !uses(real, &inner).iter().any(PathUse::is_outside)
        };
        let real = real.filter(|real| !stays(real));
        Some(real.unwrap_or(plain).to_string_lossy().into_owned())
    };
    let places: Vec<Option<String>> = list.modules.iter().map(place).collect();
    for (module, place) in list.modules.iter_mut().zip(places) {
        if let Some(place) = place {
            module.dir = place;
        }
    }
}

/// Returns a path outside this package that one of its modules can reach only from the original source directory.
pub(super) fn find_outside_path(dir: &Path, list: &Manifest, package: &str) -> Option<String> {
    list.modules.iter().find_map(|module| {
        let (_, inner) = list.locate(module).filter(|(key, _)| *key == package)?;
        let found = uses(&dir.join(&module.dir), &inner).into_iter().find(|it| leaves_package(module, it));
        found.map(|it| it.fixed_part().to_owned())
    })
}

/// Whether a package must run directly from its source directory `root`, because it uses outside files or passes a path
/// under `root` to a resource.
pub(super) fn depends_on_location(root: &Path, list: &Manifest, package: &str) -> bool {
    list.modules.iter().any(|module| {
        let Some((_, inner)) = list.locate(module).filter(|(key, _)| *key == package) else { return false };
        let dir = root.join(&inner);
        let has_run_here = dir.canonicalize().is_ok_and(|real| real == Path::new(&module.dir));
        uses(&dir, &inner).iter().any(|it| leaves_package(module, it) || has_run_here && it.access == Access::Argument)
    })
}

fn leaves_package(module: &Module, path: &PathUse) -> bool {
    // Terraform's functions resolve `..` without following the package's symlink.
    path.is_outside() && (module.is_relative() || path.access != Access::Read)
}

fn exposes_path(module: &Path) -> bool {
    uses(module, "").iter().any(|it| it.access != Access::Read)
}

/// Scans a module on disk for path uses. `subdir` is the module's directory within its package.
fn uses(module: &Path, inner: &str) -> Vec<PathUse> {
    let files = Directory::open_following_symlink(module).and_then(|module| configuration(&module)).unwrap_or_default();
    let texts: Vec<String> = files.iter().map(|(_, text)| String::from_utf8_lossy(text).into_owned()).collect();
    path_uses::find(inner, &texts)
}
