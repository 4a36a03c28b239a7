//! Git metadata for a deployment. None is available if Git is not installed or the files are outside a repository.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_api::bodies::{CommitBody, TaskDirectoryBody};
use quorate_core::definition::address::AddressParts;

use crate::cli::output::print_stderr;

const UNREADABLE_WARNING: &str = "==> Warning: `git` cannot read this checkout, so renamed or deleted tasks may not be listed\n    \
                          Install Git. If another user owns the checkout, add it to Git's `safe.directory`";

/// The state of the checkouts that contain task files. Git runs once per directory, however many tasks it has.
#[derive(Default)]
pub(super) struct Checkouts(BTreeMap<PathBuf, Option<Checkout>>);

struct Checkout {
    commit: String,
    /// The files with uncommitted changes, and the directories above them.
    dirty_paths: BTreeSet<PathBuf>,
}

impl Checkouts {
    /// Returns the commit checked out at `dir`, with a `-dirty` suffix if anything under `paths` has uncommitted changes.
    pub(super) fn commit(&mut self, dir: &Path, paths: &BTreeSet<PathBuf>) -> Option<String> {
        let Checkout { commit, dirty_paths } =
            self.0.entry(dir.to_owned()).or_insert_with(|| Checkout::read(dir)).as_ref()?;
        let is_dirty = paths.iter().filter_map(|path| path.canonicalize().ok()).any(|path| dirty_paths.contains(&path));
        Some(if is_dirty { format!("{commit}-dirty") } else { commit.clone() })
    }
}

impl Checkout {
    fn read(dir: &Path) -> Option<Self> {
        let output = git(dir, &["rev-parse", "--show-toplevel", "--verify", "--quiet", "HEAD"], "")?;
        let (repo_root, commit) = output.trim_end().rsplit_once('\n')?;
        let status = git(dir, &["status", "--porcelain", "-z", "--no-renames", "--untracked-files=all"], "")?;
        let mut dirty_paths = BTreeSet::new();
        // Each entry is two status letters, a space and the path.
        for file in status.split('\0').filter_map(|entry| entry.get(3..)) {
            dirty_paths.extend(Path::new(repo_root).join(file).ancestors().map(Path::to_owned));
        }
        Some(Self { commit: commit.to_owned(), dirty_paths })
    }
}

/// Returns the commit checked out at `dir`. Unlike `git log`, the commit object has its parents in a shallow clone too.
pub(super) fn head(dir: &Path) -> Option<CommitBody> {
    let id = git(dir, &["rev-parse", "--verify", "--quiet", "HEAD"], "")?.trim_end().to_owned();
    let object = git(dir, &["cat-file", "commit", &id], "")?;
    let headers = |name| object.lines().take_while(|line| !line.is_empty()).filter_map(move |it| it.strip_prefix(name));
    // The line ends with the time and its UTC offset.
    let time = headers("committer ").next()?.rsplit(' ').nth(1)?.parse().ok()?;
    Some(CommitBody { id, parents: headers("parent ").map(str::to_owned).collect(), time })
}

/// Whether the clone at `dir` shows that `commit` descends from `ancestor`.
pub(super) fn descends_from(dir: &Path, commit: &str, ancestor: &str) -> bool {
    git(dir, &["merge-base", "--is-ancestor", "--end-of-options", ancestor, commit], "").is_some()
}

/// Returns the `files` under `dir` that Git ignores.
pub(super) fn ignored_files(dir: &Path, files: &[String]) -> Vec<String> {
    // Git aborts at a path that goes through a symlink, so the link stands for the files behind it.
    let known_path = |file: &str| {
        let link =
            Path::new(file).ancestors().skip(1).filter(|it| it.file_name().is_some() && dir.join(it).is_symlink());
        link.last().map_or_else(|| file.to_owned(), |link| link.display().to_string())
    };
    let paths: Vec<String> = files.iter().map(|file| known_path(file)).collect();
    let output = git(dir, &["check-ignore", "--stdin", "-z"], &paths.join("\0")).unwrap_or_default();
    let ignored: BTreeSet<&str> = output.split_terminator('\0').collect();
    files.iter().zip(paths).filter(|(_, path)| ignored.contains(path.as_str())).map(|(file, _)| file.clone()).collect()
}

/// Identifies the task directory at this absolute path. It may not exist, because Git removes empty directories.
pub(super) fn task_directory(dir: &Path) -> TaskDirectoryBody {
    let existing_dir = dir.ancestors().find(|it| it.is_dir()).unwrap_or(dir);
    let (mut path, remote) = if let Some(prefix) = git(existing_dir, &["rev-parse", "--show-prefix"], "") {
        (PathBuf::from(prefix.trim_end_matches(['\n', '/'])), remote(existing_dir))
    } else {
        if is_in_checkout(existing_dir) {
            print_stderr(UNREADABLE_WARNING);
        }
        (existing_dir.canonicalize().unwrap_or_else(|_| existing_dir.to_owned()), None)
    };
    path.extend(dir.components().skip(existing_dir.components().count()));
    let path = if path.as_os_str().is_empty() { ".".to_owned() } else { path.display().to_string() };
    TaskDirectoryBody { path, remote }
}

fn is_in_checkout(dir: &Path) -> bool {
    dir.ancestors().any(|it| it.join(".git").exists())
}

/// The normalized URL of the remote `origin`, or else of the first remote.
fn remote(dir: &Path) -> Option<String> {
    let names = git(dir, &["remote"], "")?;
    let name = names.lines().min_by_key(|name| *name != "origin")?;
    let urls = git(dir, &["config", "--get-all", &format!("remote.{name}.url")], "")?;
    urls.lines().next().map(normalize_url)
}

/// Reduces a Git URL to its host and path. This drops credentials, and makes SSH and HTTPS clones equal.
fn normalize_url(url: &str) -> String {
    let after_scheme = url.split_once("://").map(|(_, rest)| rest);
    let rest = after_scheme.unwrap_or(url);
    let location = if rest.starts_with(['/', '.']) {
        rest.to_owned()
    } else {
        // A password may contain unescaped delimiters, which a strict URL parser would take for the path.
        let query =
            rest.match_indices(['?', '#']).map(|(offset, _)| offset).find(|offset| rest[..*offset].contains('/'));
        let rest = AddressParts::split(&rest[..query.unwrap_or(rest.len())]).location;
        let (host, path) = rest.split_once(if after_scheme.is_some() { '/' } else { ':' }).unwrap_or((rest, ""));
        let host = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host, |(host, _)| host);
        format!("{host}/{}", path.trim_start_matches('/')).to_ascii_lowercase()
    };
    location.trim_end_matches("/.").trim_end_matches('/').trim_end_matches(".git").trim_end_matches('/').to_owned()
}

/// Runs Git with `input` on standard input, and returns its output on success.
fn git(dir: &Path, arguments: &[&str], input: &str) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("--no-optional-locks").args(arguments).current_dir(dir);
    // Git hooks set this, and Git would then take `dir` for the top of the repository.
    if is_in_checkout(dir) && std::env::var_os("GIT_WORK_TREE").is_none() {
        command.env_remove("GIT_DIR");
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let mut stdin = child.stdin.take()?;
    let output = std::thread::scope(|scope| {
        scope.spawn(move || drop(stdin.write_all(input.as_bytes())));
        child.wait_with_output().ok()
    })?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_url_of_a_repository_gives_the_same_remote_without_credentials() {
        for url in [
            "https://git.example.com/net/edge",
            "https://ci:secret@Git.Example.com:8443/Net/Edge.git/",
            "https://me@example.com:se#c/ret@git.example.com/net/edge.git",
            "https://git.example.com/net/edge.git?token=sec@ret",
            "ssh://git@git.example.com:2222/net/edge.git",
            "git@git.example.com:net/edge.git",
            "git.example.com:/net/edge",
        ] {
            assert_eq!(normalize_url(url), "git.example.com/net/edge", "{url}");
        }
        for url in ["/srv/job@2/edge/.", "file:///srv/job@2/edge/.git"] {
            assert_eq!(normalize_url(url), "/srv/job@2/edge", "{url}");
        }
    }
}
