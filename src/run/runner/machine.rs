//! Finds what this machine lacks for the runs of a task, without starting a process or asking a server.
//!
//! A finding only makes the cluster prefer another agent. It never stops a run that no other agent would take.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_terraform::directory::DirectoryError;
use quorate_terraform::template;
use rustix::fs::Access;

use super::Runner;
use super::run_user::RunUser;

/// The search path of a process without the variable `PATH`.
pub const DEFAULT_PATH: &str = "/bin:/usr/bin";
/// The first argument of these programs is a script, unless it is an option.
const INTERPRETERS: [&str; 7] = ["sh", "bash", "dash", "python", "python3", "perl", "ruby"];

/// One pass over some tasks. It looks each user and program up only once, and blocks on the disk.
pub struct MachineCheck<'a> {
    runner: &'a Runner,
    env: BTreeMap<String, String>,
    users: BTreeMap<String, Result<(), String>>,
    /// By name and search path.
    programs: BTreeMap<(String, String), Result<(), String>>,
}

impl<'a> MachineCheck<'a> {
    /// Creates the checks for this runner's machine.
    pub fn new(runner: &'a Runner) -> Self {
        let env = runner.environment.own.iter();
        let env = env.filter_map(|(name, value)| Some((name.to_str()?.to_owned(), value.to_str()?.to_owned())));
        Self { runner, env: env.collect_map(), users: BTreeMap::new(), programs: BTreeMap::new() }
    }

    /// Checks the user and the programs of a task, and the files and variables that its templates read.
    pub fn task(&mut self, spec: &TaskSpec) -> Result<(), String> {
        if let Some(run_as) = &spec.run.run_as {
            self.users.entry(run_as.to_string()).or_insert_with(|| RunUser::find(run_as).map(drop)).clone()?;
        }
        let texts = self.runner.texts(spec);
        let argv = if let Work::Command { argv } = &spec.work { argv } else { &spec.run.review.policy };
        let of_providers = texts.settings.providers.iter().find_map(|provider| provider.task_env.get("PATH"));
        let path = texts.set.get("PATH").or(of_providers).or(self.env.get("PATH")).map_or(DEFAULT_PATH, String::as_str);
        // The value of a template is not known before the run.
        if let Some(name) = argv.first().filter(|name| name.contains('/') || !template::is_template(path)) {
            self.programs.entry((name.clone(), path.to_owned())).or_insert_with(|| program(name, path)).clone()?;
        }
        script(argv)?;
        template::local_errors(texts, &self.env).into_iter().next().map_or(Ok(()), Err)
    }
}

/// Checks that a run could create this directory and write into it.
pub fn directory(dir: &Path) -> Result<(), String> {
    if dir.is_symlink() {
        return Err(DirectoryError::NotOurs(dir.to_owned()).to_string());
    }
    writable(dir)
}

/// Checks that a directory can be created or written, and that its disk has room.
pub fn writable(dir: &Path) -> Result<(), String> {
    quorate_store::check_directory(dir)
        .map_err(|error| format!("the directory {} cannot be used: {error}", dir.display()))?;
    let Some(disk) = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()) else { return Ok(()) };
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // A small volume may be enough for its tasks. One without a limit reports a size of zero.
    let needed = quorate_store::RESERVE.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 8);
    if free < needed {
        return Err(format!("the disk of {} is full: less than {} KiB are free", dir.display(), needed >> 10));
    }
    if disk.f_files > 0 && disk.f_favail == 0 {
        return Err(format!("the disk of {} is full: it has no free inode", dir.display()));
    }
    Ok(())
}

/// Checks that the script of a command such as `sh /srv/sync.sh` exists.
fn script(argv: &[String]) -> Result<(), String> {
    let [program, first, ..] = argv else { return Ok(()) };
    let is_interpreter = INTERPRETERS.iter().any(|name| Path::new(program).ends_with(name));
    if is_interpreter && !first.starts_with('-') && first.contains('/') && !Path::new(first).exists() {
        return Err(format!("there is no script {first}"));
    }
    Ok(())
}

/// Checks that this program exists, with the search rules of `execvp`.
pub fn program(name: &str, path: &str) -> Result<(), String> {
    let can_run = |file: &Path| file.is_file() && rustix::fs::access(file, Access::EXEC_OK).is_ok();
    if name.contains('/') {
        let file = Path::new(name);
        return match (can_run(file), file.exists()) {
            (true, _) => Ok(()),
            (false, true) => Err(format!("{name} is not a program that this user can start")),
            (false, false) => Err(format!("there is no program {name}")),
        };
    }
    let found = std::env::split_paths(path).any(|dir| can_run(&dir.join(name)));
    if found { Ok(()) } else { Err(format!("there is no program {name:?} on the PATH ({path})")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_as_a_run_would_find_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("plain");
        std::fs::write(&file, "no program").unwrap();
        let plain = file.to_str().unwrap();
        assert_eq!(program("sh", "/none:/bin"), Ok(()));
        assert_eq!(program("/bin/sh", ""), Ok(()));
        assert!(program("sh", "/none").unwrap_err().contains("no program \"sh\" on the PATH (/none)"));
        assert!(program(plain, "/bin").unwrap_err().contains("not a program that this user can start"));
        assert!(program("plain", dir.path().to_str().unwrap()).is_err());
        assert_eq!(program("/none/sh", "/bin"), Err("there is no program /none/sh".to_owned()));
    }

    #[test]
    fn only_the_script_of_an_interpreter_must_exist() {
        let check = |line: &str| script(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(check("/bin/sh /none/sync.sh"), Err("there is no script /none/sync.sh".to_owned()));
        for line in ["sh /bin/sh", "sh -c /none/x", "tee /none/out", "ssh /none/x", "sh"] {
            assert_eq!(check(line), Ok(()), "{line}");
        }
    }
}
