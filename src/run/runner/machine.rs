//! Detects a task's missing prerequisites on this machine, without running the task or querying a server.
//!
//! A failed check only makes the cluster prefer another agent. It never blocks a run that no other agent would accept.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;

use parking_lot::RwLock;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::health::{KeyChecks, KeyUser};
use quorate_terraform::directory::DirectoryError;
use quorate_terraform::template;
use rustix::fs::{Access, StatVfsMountFlags};
use rustix::io::Errno;

use super::Runner;
use super::run_user::{RunUser, RunUserError};

/// The search path used when `PATH` is unset.
pub const DEFAULT_PATH: &str = "/bin:/usr/bin";
/// The first argument of these programs is a script, unless it is an option.
const INTERPRETERS: [&str; 7] = ["sh", "bash", "dash", "python", "python3", "perl", "ruby"];

/// What this machine is missing for a run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MachineError {
    /// The user in `run_as` cannot be used.
    #[error(transparent)]
    User(#[from] RunUserError),
    /// This directory is a symbolic link.
    #[error("{}", DirectoryError::NotADirectory(.0.clone()))]
    Symlink(PathBuf),
    /// This directory cannot be created or written.
    #[error("the directory {0} cannot be used: {1}")]
    Directory(PathBuf, String),
    /// The directory's disk has less than this many KiB free.
    #[error("the disk containing {0} is full: less than {1} KiB are free")]
    DiskFull(PathBuf, u64),
    /// A write to a task directory in this one failed. Every token may read this message, so it omits the task.
    #[error("a write to a task directory in {0} failed: {1}")]
    Write(PathBuf, String),
    /// The directory's disk is out of inodes.
    #[error("the disk containing {0} is full: no free inodes")]
    NoInode(PathBuf),
    /// Nothing in this directory can be executed.
    #[error(
        "providers cannot start from {0}, because its file system is mounted with noexec: remount it, or move `working_dir`"
    )]
    NoExec(PathBuf),
    /// No process can be created.
    #[error(
        "cannot start a process: {0}; check the free memory and the process limit (`TasksMax`, `pids.max`, `ulimit -u`)"
    )]
    NoProcess(String),
    /// An interpreter's script is missing.
    #[error("script {0} not found")]
    NoScript(String),
    /// The key of an `ssh` command cannot be read, for this reason.
    #[error("SSH key {0} cannot be read, although another agent reads it: {1}")]
    NoKey(String, String),
    /// This file is not executable.
    #[error("{0} is not executable by this user")]
    NotExecutable(String),
    /// No file has this path.
    #[error("program {0} not found")]
    NoProgram(String),
    /// The program is not on this search path.
    #[error("program {0:?} not found in PATH ({1})")]
    NotOnPath(String, String),
    /// A template cannot be rendered from local files and variables.
    #[error("{0}")]
    Template(String),
}

/// Checks a set of tasks in one pass, looking up each user and program only once. Blocks on disk I/O.
pub struct MachineCheck<'a> {
    runner: &'a Runner,
    env: BTreeMap<String, String>,
    users: BTreeMap<String, Result<(), RunUserError>>,
    /// Cached lookups, by program name and search path.
    programs: BTreeMap<(String, String), Result<(), MachineError>>,
    keys: KeyChecks,
}

impl<'a> MachineCheck<'a> {
    /// Creates the checks for this runner's machine.
    pub fn new(runner: &'a Runner, keys: KeyChecks) -> Self {
        let env = runner.environment.agent_env.iter();
        let env = env.filter_map(|(name, value)| Some((name.to_str()?.to_owned(), value.to_str()?.to_owned())));
        Self { runner, env: env.collect_map(), users: BTreeMap::new(), programs: BTreeMap::new(), keys }
    }

    /// Returns what the pass found out about SSH keys.
    pub fn into_keys(self) -> KeyChecks {
        self.keys
    }

    /// Checks the user, the programs and the SSH key of a task, and the files and variables that its templates read.
    pub fn check_task(&mut self, spec: &TaskSpec) -> Result<(), MachineError> {
        if let Some(run_as) = &spec.run.run_as {
            self.users.entry(run_as.to_string()).or_insert_with(|| RunUser::find(run_as).map(drop)).clone()?;
        }
        let templates = self.runner.templates(spec);
        let argv = if let Work::Command { argv } = &spec.work { argv } else { &spec.run.review.policy };
        let provider_path = templates.settings.providers.iter().find_map(|provider| provider.task_env.get("PATH"));
        let path = templates
            .run_env
            .get("PATH")
            .or(provider_path)
            .or(self.env.get("PATH"))
            .map_or(DEFAULT_PATH, String::as_str);
        // The value of a template is not known before the run.
        if let Some(name) = argv.first().filter(|name| name.contains('/') || !template::is_template(path)) {
            self.programs
                .entry((name.clone(), path.to_owned()))
                .or_insert_with(|| check_program(name, path))
                .clone()?;
        }
        check_script(argv)?;
        let user = if spec.run.run_as.is_some() { KeyUser::RunAs } else { KeyUser::Agent };
        if let Some((path, error)) = self.keys.missing_key(argv, user, |path| check_key(path, user)) {
            return Err(MachineError::NoKey(path.to_owned(), error.to_string()));
        }
        template::local_errors(templates, &self.env)
            .into_iter()
            .next()
            .map_or(Ok(()), |error| Err(MachineError::Template(error.to_string())))
    }
}

/// Checks that a run could create this directory and write into it.
pub fn check_directory(dir: &Path) -> Result<(), MachineError> {
    if dir.is_symlink() {
        return Err(MachineError::Symlink(dir.to_owned()));
    }
    check_writable(dir)
}

/// Checks that a directory can be created or written, and that its disk has room.
pub fn check_writable(dir: &Path) -> Result<(), MachineError> {
    quorate_store::check_directory(dir).map_err(|error| MachineError::Directory(dir.to_owned(), error.to_string()))?;
    let Some(disk) = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()) else { return Ok(()) };
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    // A small volume may be enough for its tasks. One without a limit reports a size of zero.
    let required_bytes = quorate_store::RESERVE.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 8);
    if free_bytes < required_bytes {
        return Err(MachineError::DiskFull(dir.to_owned(), required_bytes >> 10));
    }
    if disk.f_files > 0 && disk.f_favail == 0 {
        return Err(MachineError::NoInode(dir.to_owned()));
    }
    Ok(())
}

/// Syncs a small unnamed file on each file system that has one of these directories, or would have it. Returns the
/// directories for which that failed. Blocks for as long as a file system hangs.
pub fn test_writes<'a>(dirs: impl Iterator<Item = &'a Path>) -> BTreeMap<&'a Path, MachineError> {
    let write = |dir: &Path| {
        let mut file = tempfile::tempfile_in(dir)?;
        file.write_all(b"\n").and_then(|()| file.sync_data())
    };
    let mut by_device = BTreeMap::new();
    let failure = |dir: &'a Path| {
        let (existing, metadata) = dir.ancestors().find_map(|it| Some((it, it.metadata().ok()?)))?;
        // `check_directory` reports missing permissions and space, for only the tasks that they affect.
        if !by_device.contains_key(&metadata.dev()) {
            check_writable(existing).ok()?;
        }
        let error = by_device.entry(metadata.dev()).or_insert_with(|| write(existing)).as_ref().err()?;
        Some((dir, MachineError::Write(dir.parent().unwrap_or(dir).to_owned(), error.to_string())))
    };
    dirs.filter_map(failure).collect_map()
}

/// Checks that this machine can create a process. That happens before the program is looked up, so it may be missing.
/// This needs no blocking thread, which could not be created either.
pub async fn check_process() -> Result<(), MachineError> {
    let mut command = tokio::process::Command::new("/bin/true");
    match command.env_clear().stdin(Stdio::null()).status().await {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::AGAIN | Errno::NOMEM)) => {
            Err(MachineError::NoProcess(error.to_string()))
        }
        _ => Ok(()),
    }
}

/// Checks that there is room for this many more processes or threads, which count toward the same limits.
pub fn check_spare_processes(count: usize) -> Result<(), MachineError> {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let _closed = gate.write();
        let start = |_| thread::Builder::new().stack_size(64 << 10).spawn_scoped(scope, || drop(gate.read())).map(drop);
        (0..count).try_for_each(start).map_err(|error| MachineError::NoProcess(error.to_string()))
    })
}

/// Checks that providers could be started from this directory.
pub fn check_executable(dir: &Path) -> Result<(), MachineError> {
    match dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()) {
        Some(disk) if disk.f_flag.contains(StatVfsMountFlags::NOEXEC) => Err(MachineError::NoExec(dir.to_owned())),
        _ => Ok(()),
    }
}

/// Checks that a command's program and script exist. `path` is the search path, or a template that a run renders.
pub fn check_command(argv: &[String], path: &str) -> Result<(), MachineError> {
    let program = argv.first().filter(|name| name.contains('/') || !template::is_template(path));
    program.map_or(Ok(()), |name| check_program(name, path)).and_then(|()| check_script(argv))
}

/// Checks that the script of a command such as `sh /srv/sync.sh` exists.
fn check_script(argv: &[String]) -> Result<(), MachineError> {
    let [program, first_arg, ..] = argv else { return Ok(()) };
    let is_interpreter = INTERPRETERS.iter().any(|name| Path::new(program).ends_with(name));
    if is_interpreter && !first_arg.starts_with('-') && first_arg.contains('/') && !Path::new(first_arg).exists() {
        return Err(MachineError::NoScript(first_arg.clone()));
    }
    Ok(())
}

/// Checks that `ssh` would load a key, without reading it.
fn check_key(path: &str, user: KeyUser) -> io::Result<()> {
    let metadata = std::fs::metadata(path)?;
    let is_own = user == KeyUser::Agent && metadata.uid() == rustix::process::getuid().as_raw();
    // A public key selects a private one in `ssh-agent`, and needs no protection.
    let is_public = Path::new(path).extension().is_some_and(|extension| extension == "pub");
    // Opening a named pipe could block, and a failed mount leaves a directory.
    let problem = if !metadata.is_file() {
        "not a file"
    } else if metadata.len() == 0 {
        "the file is empty"
    } else if is_own && !is_public && metadata.mode() & 0o077 != 0 {
        "ssh ignores it, because the group or others have access: set its mode to 0600"
    } else {
        return File::open(path).map(drop);
    };
    Err(io::Error::other(problem))
}

/// Checks that this program exists, with the search rules of `execvp`.
pub fn check_program(name: &str, path: &str) -> Result<(), MachineError> {
    let can_run = |file: &Path| file.is_file() && rustix::fs::access(file, Access::EXEC_OK).is_ok();
    if name.contains('/') {
        let file = Path::new(name);
        return match (can_run(file), file.exists()) {
            (true, _) => Ok(()),
            (false, true) => Err(MachineError::NotExecutable(name.to_owned())),
            (false, false) => Err(MachineError::NoProgram(name.to_owned())),
        };
    }
    let found = std::env::split_paths(path).any(|dir| can_run(&dir.join(name)));
    if found { Ok(()) } else { Err(MachineError::NotOnPath(name.to_owned(), path.to_owned())) }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_key_that_ssh_ignores_is_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let key = |name: &str, content: &str, mode: u32| {
            let path = dir.path().join(name);
            std::fs::write(&path, content).unwrap();
            std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let is_usable = |path: &str| [KeyUser::Agent, KeyUser::RunAs].map(|user| check_key(path, user).is_ok());
        assert_eq!(is_usable(&key("private", "key", 0o400)), [true, true]);
        assert_eq!(is_usable(&key("key.pub", "key", 0o644)), [true, true]);
        assert_eq!(is_usable(&key("empty", "", 0o600)), [false, false]);
        assert_eq!(is_usable(dir.path().to_str().unwrap()), [false, false]);
        for mode in [0o640, 0o604, 0o620, 0o601] {
            assert_eq!(is_usable(&key("shared", "key", mode)), [false, true], "{mode:o}");
        }
        // Only root can give a file away, and for any other user this one has another owner.
        let foreign = key("foreign", "key", 0o640);
        let is_root = std::os::unix::fs::chown(&foreign, Some(4243), None).is_ok();
        assert_eq!(is_usable(if is_root { &foreign } else { "/etc/passwd" }), [true, true]);
    }

    #[test]
    fn executables_are_resolved_using_the_run_path() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plain");
        std::fs::write(&file, "no program").unwrap();
        let plain = file.to_str().unwrap();
        assert_eq!(check_program("sh", "/none:/bin"), Ok(()));
        assert_eq!(check_program("/bin/sh", ""), Ok(()));
        assert!(
            check_program("sh", "/none").unwrap_err().to_string().contains("program \"sh\" not found in PATH (/none)")
        );
        assert!(check_program(plain, "/bin").unwrap_err().to_string().contains("not executable by this user"));
        assert!(check_program("plain", dir.path().to_str().unwrap()).is_err());
        assert_eq!(check_program("/none/sh", "/bin").unwrap_err().to_string(), "program /none/sh not found");
    }

    #[test]
    fn only_the_script_of_an_interpreter_must_exist() {
        let check = |line: &str| check_script(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(check("/bin/sh /none/sync.sh").unwrap_err().to_string(), "script /none/sync.sh not found");
        for line in ["sh /bin/sh", "sh -c /none/x", "tee /none/out", "ssh /none/x", "sh"] {
            assert_eq!(check(line), Ok(()), "{line}");
        }
    }
}
