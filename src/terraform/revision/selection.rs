//! Decides which files of a module package are stored in the cluster, and which are tracked for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_cluster::collections::Collect as _;

use super::path_uses::{self, Access, PathUse};
use super::tree::{Entry, Inode, Kind, Tree};
use crate::initialized::is_configuration;

/// An entry's role in its package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A stored file whose changes are edits.
    Source,
    /// A file left by an editor or interpreter. Stored, because an archive of its directory would include it, but
    /// changes to it are not edits.
    Incidental,
    /// A file that never leaves its agent: an ignored file, a variable file or a Terraform state.
    Private,
    /// A file that runs write.
    Output,
}

/// How a package's modules use `path.module`, by module directory.
#[derive(Debug, Clone, Default)]
pub(super) struct PathUses(BTreeMap<String, Vec<PathUse>>);

impl PathUses {
    pub(super) fn read(tree: &Tree, entries: &[Entry]) -> Self {
        let configuration = entries.iter().filter(|entry| is_configuration(&entry.name()));
        Self::from_configuration(
            configuration.map(|entry| (entry.name().into_owned(), tree.read_text(&entry.path).ok())),
        )
    }

    /// Scans configuration files, each given by its path and its text.
    pub(super) fn from_configuration(files: impl Iterator<Item = (String, Option<String>)>) -> Self {
        let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (path, text) in files {
            texts.entry(split(&path).0.to_owned()).or_default().extend(text);
        }
        Self(texts.into_iter().map(|(dir, texts)| (dir.clone(), path_uses::find(&dir, &texts))).collect_map())
    }

    pub(super) fn for_module(&self, dir: &str) -> &[PathUse] {
        self.0.get(dir).map_or(&[], Vec::as_slice)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &PathUse> {
        self.0.values().flatten()
    }

    /// Whether a Terraform function may read this file.
    pub(super) fn reads(&self, path: &str) -> bool {
        self.all().any(|it| it.access == Access::Read && it.covers(path))
    }

    /// Whether a module references this file or its directory, other than as a write destination.
    pub(super) fn references(&self, path: &str) -> bool {
        let refers_to = |dir: &str, it: &PathUse| {
            it.access != Access::Write && it.pattern != dir && it.is_specific() && it.covers(path)
        };
        self.0.iter().any(|(dir, uses)| uses.iter().any(|it| refers_to(dir, it)))
    }

    /// Whether this file is documentation, such as a README, that no module reads or references.
    pub(super) fn is_unread_document(&self, path: &str) -> bool {
        const NAMES: [&str; 8] =
            ["readme", "changelog", "changes", "license", "notice", "authors", "contributing", "codeowners"];
        let name = split(path).1.to_ascii_lowercase();
        let is_document = match name.rsplit_once('.') {
            Some((_, "md" | "markdown" | "rst" | "adoc")) => true,
            Some((stem, "txt")) => NAMES.contains(&stem),
            _ => NAMES.contains(&name.as_str()),
        };
        is_document && !self.reads(path) && !self.references(path)
    }

    /// Whether a module's source shows that runs write this file.
    fn writes(&self, path: &str) -> bool {
        let writes = |dir: &str, it: &PathUse| {
            let is_any_file = it.pattern.trim_end_matches(['*', '/', '.']) == dir;
            it.access == Access::Write
                && (it.pattern == path
                    || !is_any_file && it.matches(path) && !self.references(path) && !self.reads(path))
        };
        !is_configuration(path) && self.0.iter().any(|(dir, uses)| uses.iter().any(|it| writes(dir, it)))
    }

    /// Returns the role of a file in a local package, judging only by its path.
    pub(super) fn role(&self, path: &str) -> Role {
        let original = editor_backup_source(path);
        let is_vars_or_state = |path: &str| {
            [".tfvars", ".tfvars.json"].iter().any(|suffix| path.ends_with(suffix)) && !self.references(path)
                || [".tfstate", ".tfstate.backup"].iter().any(|suffix| path.ends_with(suffix))
        };
        // `terraform state rm` leaves `terraform.tfstate.TIME.backup`.
        let is_copy =
            strip_backup_suffix(path).is_some_and(|it| is_vars_or_state(it) || split(it).1.contains(".tfstate."));
        if is_copy || is_vars_or_state(original.as_deref().unwrap_or(path)) {
            Role::Private
        } else if self.writes(path) {
            Role::Output
        } else if original.is_some() || path.split('/').any(|name| ["__pycache__", ".DS_Store"].contains(&name)) {
            Role::Incidental
        } else {
            Role::Source
        }
    }
}

/// Returns the role of each entry. `variable_files` identifies the variable files of this agent's tasks.
pub(super) fn roles(entries: &[Entry], uses: &PathUses, is_local: bool, variable_files: &[Inode]) -> Vec<Role> {
    let is_private = |entry: &&Entry| entry.is_ignored || variable_files.contains(&entry.inode);
    let private_paths: BTreeSet<String> =
        entries.iter().filter(is_private).map(|it| it.name().into_owned()).collect_set();
    // A symlink can expose a private file or directory under another name.
    let private_inodes: BTreeSet<Inode> =
        entries.iter().filter(is_private).filter(|it| it.target.is_none()).map(|it| it.inode).collect_set();
    let is_alias = |entry: &&Entry| {
        let target = entry.target.as_ref().filter(|_| is_local).map(|target| link_target(&entry.name(), target));
        let is_in_private_dir =
            |target: &str| !entries.iter().any(|it| it.name() == target) && is_under_any(target, &private_paths);
        target.is_some_and(|target| private_inodes.contains(&entry.inode) || is_in_private_dir(&target))
    };
    let aliases: BTreeSet<String> = if private_paths.is_empty() {
        BTreeSet::new()
    } else {
        entries.iter().filter(is_alias).map(|it| it.name().into_owned()).collect_set()
    };
    let role = |entry: &Entry| {
        let path = entry.name();
        let is_backup = editor_backup_source(&path)
            .is_some_and(|it| private_paths.contains(&it) || private_paths.contains(&as_dotfile(&it)));
        let is_copy = strip_backup_suffix(&path).is_some_and(|it| private_paths.contains(it));
        if private_paths.contains(&*path) || is_backup || is_copy || is_under_any(&path, &aliases) {
            Role::Private
        } else if is_local && entry.kind != Kind::Directory {
            uses.role(&path)
        } else {
            Role::Source
        }
    };
    let mut roles: Vec<Role> = entries.iter().map(role).collect();
    // An ignored directory is stored if a file in it is.
    let mut stored_dirs = BTreeSet::new();
    for (entry, role) in entries.iter().zip(&mut roles).rev() {
        if stored_dirs.contains(&*entry.name()) {
            *role = Role::Source;
        }
        stored_dirs.extend((*role != Role::Private).then(|| split(&entry.name()).0.to_owned()));
    }
    roles
}

/// Whether a file with this path and mode is a script or other executable.
pub(super) fn is_executable(path: &str, mode: u32) -> bool {
    mode & 0o100 != 0 || Path::new(path).extension().is_some_and(|it| it == "sh" || it == "py")
}

/// Splits a path into its directory and file name.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// The path in the package to which a relative link points.
pub(super) fn link_target(path: &str, target: &[u8]) -> String {
    path_uses::join(split(path).0, &String::from_utf8_lossy(target))
}

/// Whether the set contains this path or one of its ancestors.
fn is_under_any(path: &str, set: &BTreeSet<String>) -> bool {
    set.contains(path) || path.match_indices('/').any(|(end, _)| set.contains(&path[..end]))
}

/// Returns the original file's path, if this is an editor's backup, swap or lock file.
fn editor_backup_source(path: &str) -> Option<String> {
    let (dir, name) = split(path);
    let vim_swap_source = || [".swp", ".swo", ".swx"].iter().find_map(|suffix| name.strip_circumfix('.', suffix));
    let emacs_source = || name.strip_prefix(".#").or_else(|| name.strip_circumfix('#', '#'));
    name.strip_suffix('~').or_else(vim_swap_source).or_else(emacs_source).map(|name| path_uses::join(dir, name))
}

/// Returns the original file's path, if this one has a common backup suffix.
fn strip_backup_suffix(path: &str) -> Option<&str> {
    [".bak", ".backup", ".old", ".orig", ".save"].iter().find_map(|suffix| path.strip_suffix(*suffix))
}

/// Prefixes the file name with a dot. `.env` and `env` have the same swap file.
fn as_dotfile(path: &str) -> String {
    let (dir, name) = split(path);
    path_uses::join(dir, &format!(".{name}"))
}

/// Whether release 0.2 left this path out of a package.
pub(super) fn is_legacy_excluded(path: &str) -> bool {
    path.split('/').any(|name| {
        [".DS_Store", "__pycache__"].contains(&name)
            || ["..", ".#", "#"].iter().any(|prefix| name.starts_with(prefix))
            || ["~", ".swp", ".swo", ".swx", ".tfstate", ".tfstate.backup"].iter().any(|suffix| name.ends_with(suffix))
    })
}
