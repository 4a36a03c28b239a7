//! Asks Git about the files of a deployment. Without the program, or outside of a repository, it knows nothing.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The commit that is checked out at `dir`. It ends in `-dirty` if anything at or below these paths differs from it.
pub(super) fn commit(dir: &Path, paths: &BTreeSet<PathBuf>) -> Option<String> {
    let found = git(dir, &["rev-parse", "--show-toplevel", "--verify", "--quiet", "HEAD"], "")?;
    let (top, commit) = found.trim_end().rsplit_once('\n')?;
    let paths: BTreeSet<PathBuf> = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    let status = git(dir, &["status", "--porcelain", "-z", "--no-renames", "--untracked-files=all"], "")?;
    // Each entry has two letters and a blank before its path.
    let mut changed = status.split('\0').filter_map(|entry| entry.get(3..)).map(|path| Path::new(top).join(path));
    let is_dirty = changed.any(|file| file.ancestors().any(|path| paths.contains(path)));
    Some(if is_dirty { format!("{commit}-dirty") } else { commit.to_owned() })
}

/// Those of these files below `dir` that Git ignores.
pub(super) fn ignored(dir: &Path, files: &[String]) -> Vec<String> {
    // Git gives up at the first path that leads through a link.
    let is_plain = |file: &&String| !Path::new(file).ancestors().skip(1).any(|above| dir.join(above).is_symlink());
    let input: String = files.iter().filter(is_plain).flat_map(|file| [file.as_str(), "\0"]).collect();
    let found = git(dir, &["check-ignore", "--stdin", "-z"], &input).unwrap_or_default();
    found.split_terminator('\0').map(str::to_owned).collect()
}

/// Runs Git with this input. Returns its output if it has succeeded.
fn git(dir: &Path, arguments: &[&str], input: &str) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("--no-optional-locks").args(arguments).current_dir(dir);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let mut stdin = child.stdin.take()?;
    let output = std::thread::scope(|scope| {
        scope.spawn(move || drop(stdin.write_all(input.as_bytes())));
        child.wait_with_output().ok()
    })?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
