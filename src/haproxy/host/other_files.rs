//! Finds and reads the files that a reload reads beside the generated backends.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::files;
use crate::error::Error;
use crate::options::Options;
use crate::plan::backend::Origin;
use crate::plan::other_files::{OtherFiles, Record};

/// Reads the files. `loaded` has those of the running HAProxy, if it names them. `generated` has the generated backends.
pub(crate) fn read(
    options: &Options,
    loaded: &[PathBuf],
    generated: &BTreeSet<String>,
    record: &Record,
) -> Result<OtherFiles, Error> {
    let directory = &options.directory;
    let is_generated =
        |path: &Path| path.file_stem().and_then(|name| name.to_str()).is_some_and(|name| generated.contains(name));
    let mut paths: Vec<_> = loaded.iter().filter(|path| !is_generated(path)).cloned().collect();
    if paths.is_empty() {
        paths.extend(record.configuration_paths().map(PathBuf::from).filter(|path| !path.starts_with(directory)));
    }
    if paths.is_empty() {
        paths.extend(directory.parent().map(|parent| parent.join("haproxy.cfg")));
    }
    let mut other_files = OtherFiles::default();
    other_files.is_main_unknown = !paths.iter().any(|path| !path.starts_with(directory) && path.exists());
    // HAProxy names only the files that its directory had at the last reload.
    paths.extend(visible(directory, "cfg").map_err(Error::File)?.filter(|path| !is_generated(path)));

    let mut seen = BTreeSet::new();
    for path in paths.into_iter().filter(|path| path.canonicalize().is_ok_and(|real| seen.insert(real))) {
        match files::read(&path) {
            Ok(text) if Origin::of(&text) == Origin::Template => {}
            Ok(text) => other_files.add_configuration(path.display().to_string(), text),
            Err(_) => other_files.add_unreadable(path.display().to_string(), &version_of(&path)),
        }
    }
    for path in visible(&options.templates, "map").into_iter().flatten() {
        other_files.add_map(path.display().to_string(), &files::read(&path).unwrap_or_else(|_| version_of(&path)));
    }
    Ok(other_files)
}

/// Returns the files with this extension. HAProxy skips dot files, and a `template` block keeps its old files in them.
fn visible(directory: &Path, extension: &str) -> io::Result<impl Iterator<Item = PathBuf>> {
    let names = files::names_in(directory)?.into_iter().filter(|name| !name.starts_with('.'));
    Ok(names.map(|name| directory.join(name)).filter(move |path| path.extension().is_some_and(|own| own == extension)))
}

/// Stands for the text of a file that this user cannot read.
fn version_of(path: &Path) -> String {
    path.metadata().map_or_default(|file| format!("{} {} {}", file.len(), file.mtime(), file.mtime_nsec()))
}
