//! Flushes the files that later runs rely on, so that a power loss cannot leave them empty.
//!
//! Terraform flushes nothing that `init` installs, and trusts `modules.json` even if the files that it lists are empty.
//! A marker therefore covers each `init` until its results are on disk. Every function blocks on disk I/O.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::Backend;
use super::directory::Directory;
use super::revision::TerraformCli;

/// The marker in the task directory for an `init` whose results may not be on disk.
const INIT_MARKER: &str = ".init-unflushed";

/// Above this many files and directories, flushing the whole file system once is faster than flushing each.
const ENTRIES_MAX: usize = 64;

/// How many of the directories above a local state may be new: its workspace, the workspaces, the task directory and
/// `working_dir`. The fifth has the name of the last one.
const STATE_PARENTS: usize = 5;

/// Flushes an open file or directory. Some file systems cannot flush a directory, and need not.
pub(super) fn flush(file: impl AsFd) -> io::Result<()> {
    match rustix::fs::fsync(file) {
        Ok(()) | Err(Errno::INVAL | Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Flushes a file in a directory, if there is one, and its name. Follows no symlink.
pub(super) fn flush_file(dir: &Directory, name: &str) -> io::Result<()> {
    open(dir, Path::new(name))?.map_or(Ok(()), |file| flush(file).and_then(|()| flush(dir)))
}

/// Flushes a directory and everything under it. Follows no symlink.
pub(super) fn flush_tree(dir: impl AsFd) -> io::Result<()> {
    let mut entries = Vec::new();
    if !open_entries(&dir, &mut entries)? {
        return Ok(rustix::fs::syncfs(dir)?);
    }
    entries.into_iter().try_for_each(flush).and_then(|()| flush(dir))
}

/// Opens the files and directories under `dir`. Returns `false` if there are too many.
fn open_entries(dir: &impl AsFd, entries: &mut Vec<OwnedFd>) -> io::Result<bool> {
    for entry in rustix::fs::Dir::read_from(dir)? {
        let entry = entry?;
        let Some(name) = entry.file_name().to_str().ok().filter(|name| ![".", ".."].contains(name)) else { continue };
        let Some(file) = open(dir, Path::new(name))? else { continue };
        entries.push(file.try_clone()?);
        let is_dir = FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) == FileType::Directory;
        if entries.len() > ENTRIES_MAX || is_dir && !open_entries(&file, entries)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Opens a regular file or directory. Returns `None` for anything else, or if this user cannot have written it.
pub(super) fn open(dir: impl AsFd, name: &Path) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = rustix::fs::statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).and_then(|stat| {
        let has_content = matches!(FileType::from_raw_mode(stat.st_mode), FileType::RegularFile | FileType::Directory);
        has_content.then(|| rustix::fs::openat(&dir, name, flags, Mode::empty())).transpose()
    });
    match file {
        Err(Errno::NOENT | Errno::ACCESS | Errno::LOOP) => Ok(None),
        file => Ok(file?),
    }
}

/// Records that `init` is about to write to a task directory.
pub fn begin_init(dir: &Path) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    directory.create(INIT_MARKER)?;
    flush_file(&directory, INIT_MARKER)
}

/// Flushes what `init` wrote, whether or not it succeeded.
pub fn finish_init(dir: &Path, cli: &TerraformCli) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    flush_tree(cli.open_data_dir(dir)?)?;
    flush_file(&directory, ".terraform.lock.hcl")?;
    directory.remove(INIT_MARKER).map_err(io::Error::other)?;
    flush(&directory)
}

/// Discards the records of an `init` that was never flushed, so that nothing vouches for its files.
pub fn discard_unfinished_init(dir: &Path, cli: &TerraformCli) -> io::Result<()> {
    let Some(directory) = Directory::open_existing(dir).ok().filter(|it| it.read(INIT_MARKER, 0).is_ok()) else {
        return Ok(());
    };
    let data_dir = cli.open_data_dir(dir)?;
    let modules = data_dir.ensure_subdir("modules")?;
    modules.remove("modules.json").and_then(|_| data_dir.remove(super::initialized::FILE)).map_err(io::Error::other)?;
    // An intact backend record may be all that points to the state.
    if data_dir.read("terraform.tfstate", 0).is_ok() {
        data_dir.remove("terraform.tfstate").map_err(io::Error::other)?;
    }
    flush(modules).and_then(|()| flush(data_dir))?;
    directory.remove(INIT_MARKER).map(drop).map_err(io::Error::other)
}

/// Returns the file in which a `local` backend has this task's state, or `None` for any other backend.
pub fn local_state_path(dir: &Path, backend: &Backend, task: &str) -> Option<PathBuf> {
    let argument = |name: &str| backend.body.get(name)?.as_str().filter(|path| !path.is_empty());
    (backend.kind == "local").then(|| match task {
        "default" => dir.join(argument("path").unwrap_or("terraform.tfstate")),
        _ => dir.join(argument("workspace_dir").unwrap_or("terraform.tfstate.d")).join(task).join("terraform.tfstate"),
    })
}

/// Flushes a local state, if it exists, and the directories that lead to it.
pub fn flush_local_state(path: &Path) -> io::Result<()> {
    let paths = path.ancestors().take(1 + STATE_PARENTS).filter(|path| !path.as_os_str().is_empty());
    paths.filter_map(|path| open(rustix::fs::CWD, path).transpose()).try_for_each(|file| flush(file?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn write(dir: &Path, path: &str, text: &str) {
        fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
        fs::write(dir.join(path), text).unwrap();
    }

    #[test]
    fn only_the_records_of_an_unfinished_init_are_discarded() {
        for (is_finished, backend_record, remaining) in
            [(true, "{}", [true; 3]), (false, "{}", [false, true, true]), (false, "", [false, false, true])]
        {
            let (dir, cli) = (tempfile::tempdir().unwrap(), TerraformCli::default());
            let files =
                [".terraform/modules/modules.json", ".terraform/terraform.tfstate", ".terraform/modules/m/made"];
            begin_init(dir.path()).unwrap();
            files.iter().zip(["{}", backend_record, "by a run"]).for_each(|(path, text)| write(dir.path(), path, text));
            if is_finished {
                finish_init(dir.path(), &cli).unwrap();
            }
            discard_unfinished_init(dir.path(), &cli).unwrap();
            assert_eq!(files.map(|path| dir.path().join(path).exists()), remaining);
            assert!(!dir.path().join(INIT_MARKER).exists());
        }
    }

    #[test]
    fn a_pipe_or_symlink_is_not_opened_and_a_large_tree_is_not_listed() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "a/b", "");
        std::os::unix::fs::symlink("/", dir.path().join("link")).unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, dir.path().join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        let (directory, mut entries) = (Directory::open_existing(dir.path()).unwrap(), Vec::new());
        assert_eq!((open_entries(&directory, &mut entries).unwrap(), entries.len()), (true, 2));
        (0..ENTRIES_MAX).for_each(|number| write(dir.path(), &format!("a/{number}"), ""));
        assert!(!open_entries(&directory, &mut Vec::new()).unwrap());
    }
}
