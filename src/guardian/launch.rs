//! The launcher, which performs the last steps before a run's program starts. It enters the working directory and the
//! cgroups, drops the agent's privileges, and executes the program.
//!
//! Any of these steps can hang, for example on an unresponsive network file system, and the guardian must not block.
//! The guardian therefore re-executes itself as `guardian --launch .. -- program ..`, which only needs data that is
//! already in memory. The launcher applies its flags in order and calls `exec`. The guardian tracks it from the start
//! and can stop it like any run. If a step fails, the launcher writes the error to a pipe and exits. If the program
//! starts, the pipe closes without a message.
//!
//! The launcher starts with the agent's privileges, so the run's environment must not affect it: the dynamic loader
//! would honor variables such as `LD_PRELOAD`. Each variable is passed under a prefixed name, and the prefix is removed
//! for the run's program.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use quorate_base::journal::Priority;
use rustix::process::{Gid, Pid, Signal, Uid, getppid, getsid, set_parent_process_death_signal};
use rustix::thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::core_dumps;
use super::environment::{EPOCH, RUN_ID, TASK};
use super::message::{LaunchOptions, User};
use super::stderr::print_stderr;

/// The `guardian` flag that selects the launcher.
pub(super) const LAUNCH: &str = "--launch";
const REPORT: &str = "--report";
const DIRECTORY: &str = "--directory";
const CORE_LIMIT: &str = "--core-limit";
const CGROUP: &str = "--cgroup";
const USER: &str = "--user";
const INPUT: &str = "--input";
const NO_NEW_PRIVS: &str = "--no-new-privs";
const EXIT_WITH_GUARDIAN: &str = "--ends-with-guardian";
/// Prefix for the run's environment variables. No program uses such names.
const VARIABLE_PREFIX: &[u8] = b"RUN:";
/// The exit code that shells use when a program cannot be executed.
const EXEC_FAILED_CODE: u8 = 126;

/// Returns the launcher arguments that precede the run's program. `report_fd` is the descriptor for error messages.
pub(super) fn launcher_args(
    launch: &LaunchOptions,
    directory: &Path,
    cgroups: &[PathBuf],
    report_fd: RawFd,
) -> Vec<OsString> {
    let mut args: Vec<OsString> = vec!["guardian".into(), LAUNCH.into(), REPORT.into(), report_fd.to_string().into()];
    args.extend([DIRECTORY.into(), directory.into()]);
    if let Some(limit) = core_dumps::limit_arg() {
        args.extend([CORE_LIMIT.into(), limit.into()]);
    }
    for path in cgroups {
        args.extend([CGROUP.into(), path.into()]);
    }
    if let Some(User { uid, gid, groups }) = &launch.user {
        let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
        args.extend([USER.into(), format!("{uid}:{gid}:{}", groups.join(",")).into()]);
    }
    if let Some(path) = &launch.input {
        args.extend([INPUT.into(), OsString::from_vec(path.clone())]);
    }
    if launch.no_new_privs {
        args.push(NO_NEW_PRIVS.into());
    }
    // Must come after the user change, which would reset the parent death signal.
    args.extend([EXIT_WITH_GUARDIAN.into(), "--".into()]);
    args
}

/// Returns the prefixed name under which a run's variable is passed to the launcher.
pub(super) fn prefixed_name(name: &[u8]) -> OsString {
    OsString::from_vec([VARIABLE_PREFIX, name].concat())
}

/// Extracts the run's environment from the launcher's. The guardian's three variables have no prefix and take
/// precedence.
fn environment(launcher_env: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<(OsString, OsString)> {
    let (guardian_variables, others): (Vec<_>, Vec<_>) =
        launcher_env.into_iter().partition(|(name, _)| [RUN_ID, TASK, EPOCH].iter().any(|reserved| name == reserved));
    let strip_prefix = |(name, value): (OsString, OsString)| {
        let name = name.as_bytes().strip_prefix(VARIABLE_PREFIX)?;
        Some((OsStr::from_bytes(name).to_owned(), value))
    };
    others.into_iter().filter_map(strip_prefix).chain(guardian_variables).collect()
}

/// Applies the flags after `--launch` and executes the program. Returns only on failure.
pub(super) fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let mut args = args.peekable();
    let report_fd = args.next_if(|arg| arg == REPORT).and_then(|_| args.next());
    let message = match exec_program(args) {
        Ok(never) => match never {},
        Err(message) => message,
    };
    if report_fd.is_none_or(|report_fd| write_report(&report_fd, &message).is_err()) {
        print_stderr(Priority::Error, &message);
    }
    ExitCode::from(EXEC_FAILED_CODE)
}

/// Writes an error to the inherited report descriptor, which has to be reopened first.
fn write_report(report_fd: &OsStr, message: &str) -> io::Result<()> {
    let path = Path::new("/proc/self/fd").join(report_fd);
    std::fs::OpenOptions::new().write(true).open(path)?.write_all(message.as_bytes())
}

fn exec_program(mut args: impl Iterator<Item = OsString>) -> Result<std::convert::Infallible, String> {
    loop {
        let arg = args.next().unwrap_or_default();
        match arg.to_str() {
            Some(DIRECTORY) => {
                let path = PathBuf::from(args.next().unwrap_or_default());
                std::env::set_current_dir(&path).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => format!("no such directory: {}", path.display()),
                    _ => format!("failed to change directory to {}: {error}", path.display()),
                })?;
            }
            Some(CORE_LIMIT) => {
                let limit =
                    args.next().and_then(|arg| core_dumps::parse(arg.to_str()?)).ok_or("invalid core dump limit")?;
                core_dumps::set(limit).map_err(|error| format!("failed to set the core dump limit: {error}"))?;
            }
            Some(CGROUP) => {
                let path = PathBuf::from(args.next().unwrap_or_default());
                let result = std::fs::write(path.join("cgroup.procs"), "0");
                result.map_err(|error| format!("failed to enter cgroup {}: {error}", path.display()))?;
            }
            Some(USER) => {
                let user = args.next().as_deref().and_then(parse_user).ok_or("invalid user")?;
                change_user(&user).map_err(|error| format!("failed to switch to user {}: {error}", user.uid))?;
            }
            Some(INPUT) => {
                let path = PathBuf::from(args.next().unwrap_or_default());
                let result = std::fs::File::open(&path).and_then(|file| Ok(rustix::stdio::dup2_stdin(file)?));
                result.map_err(|error| format!("failed to read input file {}: {error}", path.display()))?;
            }
            Some(NO_NEW_PRIVS) => {
                set_no_new_privs(true).map_err(|error| format!("cannot set no_new_privs for the run: {error}"))?;
            }
            Some(EXIT_WITH_GUARDIAN) => exit_with_guardian()?,
            Some("--") => break,
            _ => return Err(format!("unknown --launch option {}", arg.display())),
        }
    }
    let program = args.next().unwrap_or_default();
    let mut command = Command::new(&program);
    command.args(args).env_clear().envs(environment(std::env::vars_os()));
    let error = command.exec();
    Err(format!("cannot start {}: {error}", program.display()))
}

/// Makes the kernel send SIGINT to this process when the guardian dies. Child processes do not inherit the setting.
fn exit_with_guardian() -> Result<(), String> {
    set_parent_process_death_signal(Some(Signal::INT))
        .map_err(|error| format!("failed to set the parent death signal: {error}"))?;
    // The guardian is the session leader. If it already died, this process has been reparented.
    let guardian: Option<Pid> = getsid(None).ok();
    if getppid() == guardian { Ok(()) } else { Err("the guardian has died".to_owned()) }
}

/// Sets the groups, then all three user IDs, so that none of the agent's privileges remain. The launcher is
/// single-threaded, so the change covers the whole process.
fn change_user(user: &User) -> rustix::io::Result<()> {
    let groups: Vec<Gid> = user.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    set_thread_groups(&groups)?;
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)
}

fn parse_user(text: &OsStr) -> Option<User> {
    let mut parts = text.to_str()?.split(':');
    let (uid, gid) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let groups = parts.next()?.split(',').filter(|gid| !gid.is_empty()).map(|gid| gid.parse().ok());
    Some(User { uid, gid, groups: groups.collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use super::super::message::ResourceLimits;
    use super::*;

    #[test]
    fn launcher_arguments_encode_the_directory_cgroup_and_user() {
        let plain = launcher_args(&LaunchOptions::default(), Path::new("/d"), &[], 7);
        assert_eq!(plain, ["guardian", "--launch", "--report", "7", "--directory", "/d", "--ends-with-guardian", "--"]);
        let launcher_env = User { uid: 1000, gid: 100, groups: vec![100, 27] };
        let launch = LaunchOptions {
            user: Some(launcher_env.clone()),
            no_new_privs: true,
            limits: ResourceLimits::default(),
            input: None,
        };
        let args = launcher_args(&launch, Path::new("/d"), &[PathBuf::from("/c")], 7);
        assert_eq!(
            args[6..],
            ["--cgroup", "/c", "--user", "1000:100:100,27", "--no-new-privs", "--ends-with-guardian", "--"]
        );
        assert_eq!(parse_user(&args[9]), Some(launcher_env));
        assert_eq!(parse_user(OsStr::new("1:2:")), Some(User { uid: 1, gid: 2, groups: Vec::new() }));
        for bad in ["", "1:2", "x:1:", "1:2:a", "-1:1:"] {
            assert_eq!(parse_user(OsStr::new(bad)), None, "{bad:?}");
        }
    }

    #[test]
    fn the_child_gets_only_the_run_variables_with_their_prefix_removed() {
        let pair = |name: &str, value: &str| (OsString::from(name), OsString::from(value));
        let launcher_env = [
            pair(RUN_ID, "7"),
            (prefixed_name(b"PATH"), "/bin".into()),
            (prefixed_name(RUN_ID.as_bytes()), "forged".into()),
            (prefixed_name(b"RUN:X"), "x".into()),
            pair("HOME", "/root"),
        ];
        let expected = [pair("PATH", "/bin"), pair(RUN_ID, "forged"), pair("RUN:X", "x"), pair(RUN_ID, "7")];
        assert_eq!(environment(launcher_env), expected, "the last of a name counts");
    }

    #[test]
    fn a_launch_error_is_reported_and_nothing_starts() {
        let run = |args: &[&str]| exec_program(args.iter().map(OsString::from)).unwrap_err();
        assert!(run(&["--cgroup", "/no/such", "--", "true"]).starts_with("failed to enter cgroup /no/such"));
        assert!(run(&["--user", "x", "--", "true"]).contains("invalid user"));
        assert_eq!(run(&["--directory", "/no/such", "--", "true"]), "no such directory: /no/such");
        assert!(run(&["--what"]).contains("unknown --launch option --what"));
        assert!(run(&["--", "/no/such/program"]).starts_with("cannot start /no/such/program: No such file"));
    }
}
