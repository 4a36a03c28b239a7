//! The last steps before the program of a run starts. The run's own process enters the directory and the cgroups, drops
//! the rights of the agent, and becomes the program.
//!
//! Each step can hang, for example on a network file system that does not answer, while the guardian must continue. So
//! the guardian starts itself again as `guardian --launch .. -- program ..`, which needs only data that is already in
//! memory. This process follows the flags in their order and becomes the program. The guardian knows the process from
//! the beginning and can stop it like any run. If a step fails, the process writes the reason to a pipe and ends. When
//! the program starts, the pipe closes without a message.
//!
//! This process begins with the agent's rights, so the variables of the run must not affect it: its loader would load
//! libraries that they name (`LD_PRELOAD`). So each variable is passed under another name, and gets its own name back
//! in the program of the run.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use rustix::process::{Gid, Pid, Signal, Uid, getppid, getsid, set_parent_process_death_signal};
use rustix::thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::core_dumps;
use super::environment::{EPOCH, RUN_ID, TASK};
use super::message::{Launch, User};
use super::stderr::print_stderr;

/// The option of `guardian` that does this.
pub(super) const LAUNCH: &str = "--launch";
const REPORT: &str = "--report";
const DIRECTORY: &str = "--directory";
const CORE_LIMIT: &str = "--core-limit";
const CGROUP: &str = "--cgroup";
const USER: &str = "--user";
const INPUT: &str = "--input";
const NO_NEW_PRIVS: &str = "--no-new-privs";
const ENDS_WITH_GUARDIAN: &str = "--ends-with-guardian";
/// Stands before the name of each variable of the run. No program uses such names.
const VARIABLE_PREFIX: &[u8] = b"RUN:";
/// The exit code of a shell for a program that it cannot run.
const FAILED: u8 = 126;

/// The arguments before the program of a run. `report`: the descriptor for error messages.
pub(super) fn words(launch: &Launch, directory: &Path, cgroups: &[PathBuf], report: RawFd) -> Vec<OsString> {
    let mut words: Vec<OsString> = vec!["guardian".into(), LAUNCH.into(), REPORT.into(), report.to_string().into()];
    words.extend([DIRECTORY.into(), directory.into()]);
    if let Some(limit) = core_dumps::word() {
        words.extend([CORE_LIMIT.into(), limit.into()]);
    }
    for path in cgroups {
        words.extend([CGROUP.into(), path.into()]);
    }
    if let Some(User { uid, gid, groups }) = &launch.user {
        let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
        words.extend([USER.into(), format!("{uid}:{gid}:{}", groups.join(",")).into()]);
    }
    if let Some(path) = &launch.input {
        words.extend([INPUT.into(), OsString::from_vec(path.clone())]);
    }
    if launch.no_new_privs {
        words.push(NO_NEW_PRIVS.into());
    }
    // This comes after the change of the user, which would undo it.
    words.extend([ENDS_WITH_GUARDIAN.into(), "--".into()]);
    words
}

/// The name under which a variable of the run is passed to this process.
pub(super) fn carried(name: &[u8]) -> OsString {
    OsString::from_vec([VARIABLE_PREFIX, name].concat())
}

/// The variables of the run, from the environment of this process. The guardian's three variables keep their names, and
/// replace others of the same name.
fn environment(given: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<(OsString, OsString)> {
    let (run_variables, others): (Vec<_>, Vec<_>) =
        given.into_iter().partition(|(name, _)| [RUN_ID, TASK, EPOCH].iter().any(|ours| name == ours));
    let own = |(name, value): (OsString, OsString)| {
        let name = name.as_bytes().strip_prefix(VARIABLE_PREFIX)?;
        Some((OsStr::from_bytes(name).to_owned(), value))
    };
    others.into_iter().filter_map(own).chain(run_variables).collect()
}

/// Carries out the options after `--launch`. Returns only when one of them failed.
pub(super) fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    let mut words = words.peekable();
    let report = words.next_if(|word| word == REPORT).and_then(|_| words.next());
    let why = match become_program(words) {
        Ok(never) => match never {},
        Err(why) => why,
    };
    if report.is_none_or(|report| write_report(&report, &why).is_err()) {
        print_stderr(&why);
    }
    ExitCode::from(FAILED)
}

/// The descriptor was inherited, so it is opened anew to be written to.
fn write_report(report: &OsStr, why: &str) -> io::Result<()> {
    let path = Path::new("/proc/self/fd").join(report);
    std::fs::OpenOptions::new().write(true).open(path)?.write_all(why.as_bytes())
}

fn become_program(mut words: impl Iterator<Item = OsString>) -> Result<std::convert::Infallible, String> {
    loop {
        let word = words.next().unwrap_or_default();
        match word.to_str() {
            Some(DIRECTORY) => {
                let path = PathBuf::from(words.next().unwrap_or_default());
                std::env::set_current_dir(&path).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => format!("there is no such directory: {}", path.display()),
                    _ => format!("enter {}: {error}", path.display()),
                })?;
            }
            Some(CORE_LIMIT) => {
                let limit =
                    words.next().and_then(|word| core_dumps::parse(word.to_str()?)).ok_or("this is not a limit")?;
                core_dumps::set(limit).map_err(|error| format!("cannot set the limit for core dumps: {error}"))?;
            }
            Some(CGROUP) => {
                let path = PathBuf::from(words.next().unwrap_or_default());
                let entered = std::fs::write(path.join("cgroup.procs"), "0");
                entered.map_err(|error| format!("the run cannot enter its cgroup {}: {error}", path.display()))?;
            }
            Some(USER) => {
                let user = words.next().as_deref().and_then(user).ok_or("this is not a user")?;
                change_user(&user).map_err(|error| format!("the run cannot become user {}: {error}", user.uid))?;
            }
            Some(INPUT) => {
                let path = PathBuf::from(words.next().unwrap_or_default());
                let opened = std::fs::File::open(&path).and_then(|file| Ok(rustix::stdio::dup2_stdin(file)?));
                opened.map_err(|error| format!("the run cannot read its input {}: {error}", path.display()))?;
            }
            Some(NO_NEW_PRIVS) => {
                set_no_new_privs(true).map_err(|error| format!("cannot set no_new_privs for the run: {error}"))?;
            }
            Some(ENDS_WITH_GUARDIAN) => end_with_guardian()?,
            Some("--") => break,
            _ => return Err(format!("--launch does not know {}", word.display())),
        }
    }
    let program = words.next().unwrap_or_default();
    let mut command = Command::new(&program);
    command.args(words).env_clear().envs(environment(std::env::vars_os()));
    let error = command.exec();
    Err(format!("start {}: {error}", program.display()))
}

/// Lets the kernel interrupt this process when the guardian dies. Its children do not inherit that.
fn end_with_guardian() -> Result<(), String> {
    set_parent_process_death_signal(Some(Signal::INT))
        .map_err(|error| format!("cannot tie the run to its guardian: {error}"))?;
    // The guardian leads the session. If it has died already, this process has another parent.
    let guardian: Option<Pid> = getsid(None).ok();
    if getppid() == guardian { Ok(()) } else { Err("the guardian has died".to_owned()) }
}

/// Sets the groups first, then all three user ids, so that no right of the agent is left. This process has only one
/// thread, so the change is complete.
fn change_user(user: &User) -> rustix::io::Result<()> {
    let groups: Vec<Gid> = user.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    set_thread_groups(&groups)?;
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)
}

fn user(text: &OsStr) -> Option<User> {
    let mut parts = text.to_str()?.split(':');
    let (uid, gid) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let groups = parts.next()?.split(',').filter(|gid| !gid.is_empty()).map(|gid| gid.parse().ok());
    Some(User { uid, gid, groups: groups.collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use super::super::message::Bounds;
    use super::*;

    #[test]
    fn a_plain_run_needs_its_directory_only_and_a_user_comes_through_the_words() {
        let plain = words(&Launch::default(), Path::new("/d"), &[], 7);
        assert_eq!(plain, ["guardian", "--launch", "--report", "7", "--directory", "/d", "--ends-with-guardian", "--"]);
        let given = User { uid: 1000, gid: 100, groups: vec![100, 27] };
        let launch = Launch { user: Some(given.clone()), no_new_privs: true, bounds: Bounds::default(), input: None };
        let words = words(&launch, Path::new("/d"), &[PathBuf::from("/c")], 7);
        assert_eq!(
            words[6..],
            ["--cgroup", "/c", "--user", "1000:100:100,27", "--no-new-privs", "--ends-with-guardian", "--"]
        );
        assert_eq!(user(&words[9]), Some(given));
        assert_eq!(user(OsStr::new("1:2:")), Some(User { uid: 1, gid: 2, groups: Vec::new() }));
        for bad in ["", "1:2", "x:1:", "1:2:a", "-1:1:"] {
            assert_eq!(user(OsStr::new(bad)), None, "{bad:?}");
        }
    }

    #[test]
    fn the_program_has_the_variables_of_the_run_under_their_own_names_and_no_others() {
        let pair = |name: &str, value: &str| (OsString::from(name), OsString::from(value));
        let given = [
            pair(RUN_ID, "7"),
            (carried(b"PATH"), "/bin".into()),
            (carried(RUN_ID.as_bytes()), "forged".into()),
            (carried(b"RUN:X"), "x".into()),
            pair("HOME", "/root"),
        ];
        let expected = [pair("PATH", "/bin"), pair(RUN_ID, "forged"), pair("RUN:X", "x"), pair(RUN_ID, "7")];
        assert_eq!(environment(given), expected, "the last of a name counts");
    }

    #[test]
    fn a_launch_error_is_reported_and_nothing_starts() {
        let run = |words: &[&str]| become_program(words.iter().map(OsString::from)).unwrap_err();
        assert!(run(&["--cgroup", "/no/such", "--", "true"]).starts_with("the run cannot enter its cgroup /no/such"));
        assert!(run(&["--user", "x", "--", "true"]).contains("not a user"));
        assert_eq!(run(&["--directory", "/no/such", "--", "true"]), "there is no such directory: /no/such");
        assert!(run(&["--what"]).contains("does not know --what"));
        assert!(run(&["--", "/no/such/program"]).starts_with("start /no/such/program: No such file"));
    }
}
