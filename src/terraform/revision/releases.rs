//! Lists and removes the provider releases in a directory. Terraform itself never removes one.
//!
//! Symlinks are never followed, so a release that links to a plugin cache or a mirror loses only its link. Every
//! function blocks on disk I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use quorate_cluster::collections::Collect as _;

use super::install::TerraformCli;
use super::{lock, tree};
use crate::binary::Kind;
use crate::directory::Directory;

/// Provider releases, each as `<host>/<namespace>/<type>/<version>`.
pub type Releases = BTreeSet<String>;

/// Returns the releases that Terraform or OpenTofu would install for a revision's pinned versions.
pub fn pinned(pins: &BTreeMap<String, String>) -> Releases {
    let mut releases = Releases::new();
    for (address, version) in pins {
        let aliases = [Kind::Terraform, Kind::OpenTofu].map(|cli| lock::translate_address(address, cli));
        releases.extend(aliases.iter().flatten().chain([address]).map(|address| format!("{address}/{version}")));
    }
    releases
}

/// Returns the releases in the lock file of a task directory. A process or a saved plan there uses no others.
pub fn locked(dir: &Path) -> io::Result<Releases> {
    match Directory::open_existing(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Releases::new()),
        directory => Ok(pinned(&lock::versions(&lock::read(&directory?)?))),
    }
}

/// Returns the releases that are installed for a task directory.
pub fn installed(dir: &Path, cli: &TerraformCli) -> Releases {
    open(dir, cli).map_or_default(|providers| list(&providers))
}

/// Removes one of the [`installed`] releases.
pub fn remove(dir: &Path, cli: &TerraformCli, release: &str) -> io::Result<()> {
    remove_path(&open(dir, cli)?, release)
}

/// Removes a release or one of its packages from a directory that has the layout of an unpacked mirror.
pub(crate) fn remove_path(mirror: &Directory, path: &str) -> io::Result<()> {
    let (parent, name) = tree::open_parent(mirror.as_fd(), path.as_bytes())?;
    tree::remove(parent, &name.to_string_lossy())
}

/// Opens the directory that `init` installs providers in.
pub(super) fn open(dir: &Path, cli: &TerraformCli) -> io::Result<Directory> {
    // Opening a missing data directory would create it.
    dir.join(&cli.data_dir).metadata()?;
    cli.open_data_dir(dir)?.subdir("providers")
}

/// Lists the releases in a directory that has the layout of an unpacked mirror.
pub(super) fn list(mirror: &Directory) -> Releases {
    fn paths(dir: &Directory, depth: usize) -> Vec<String> {
        let names = dir.names().into_iter().flatten().filter_map(|name| name.ok()?.into_string().ok());
        let names = names.filter(|name| !name.starts_with('.'));
        let below = |name: String| {
            let paths = dir.subdir(&name).map_or_default(|subdir| paths(&subdir, depth - 1));
            paths.into_iter().map(move |path| format!("{name}/{path}"))
        };
        if depth == 1 { names.collect() } else { names.flat_map(below).collect() }
    }
    paths(mirror, 4).into_iter().collect_set()
}
