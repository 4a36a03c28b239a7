//! The only module that reads the environment.
//!
//! `/proc/PID/environ` shows a process's initial environment to every process of the same user, regardless of later
//! changes. `quorate start` therefore re-executes itself without its secret variables. It passes them in an anonymous
//! memory file on standard input, which the new image reads and closes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::sync::OnceLock;

use quorate_base::journal::{self, Priority};
use quorate_base::secret::is_secret_variable;
use quorate_cluster::collections::Collect as _;
use quorate_guardian::core_dumps;
use rustix::fs::{MemfdFlags, memfd_create};

/// The name of the memory file that holds the secret variables, and its link prefix in `/proc/self/fd`.
const MEMFD_NAME: &str = "quorate-environment";
const MEMFD_LINK: &str = "/memfd:quorate-environment";

/// The variables that were removed from the environment of this process.
static HIDDEN_VARIABLES: OnceLock<Vec<(OsString, OsString)>> = OnceLock::new();

/// Returns a variable's value, or `None` if it is unset, empty or not UTF-8.
pub fn read(name: &str) -> Option<String> {
    let variables = all();
    let found = variables.into_iter().find(|(found, _)| found == name);
    found.and_then(|(_, value)| value.into_string().ok()).filter(|value| !value.is_empty())
}

/// All variables, including those that were removed from the environment.
pub(crate) fn all() -> Vec<(OsString, OsString)> {
    let hidden = HIDDEN_VARIABLES.get().into_iter().flatten();
    std::env::vars_os().chain(hidden.cloned()).collect()
}

/// Returns all variables that are valid UTF-8.
pub(crate) fn utf8_vars() -> BTreeMap<String, String> {
    let to_utf8 = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
    all().into_iter().filter_map(to_utf8).collect_map()
}

/// The environment in which a configuration is read.
#[derive(Debug)]
pub struct Environment {
    /// The environment variables that are valid UTF-8.
    pub env: BTreeMap<String, String>,
    /// Host name of this machine; `localhost` if it has none.
    pub hostname: String,
    /// The current directory, against which relative paths are resolved.
    pub cwd: std::path::PathBuf,
}

impl Environment {
    /// The current environment.
    pub fn read() -> Self {
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self {
            env: utf8_vars(),
            hostname: if hostname.is_empty() { "localhost".to_owned() } else { hostname },
            cwd: std::env::current_dir().unwrap_or_default(),
        }
    }
}

/// Reads the variables that [`reexec_without_secrets`] removed from the environment. Call it first.
pub(crate) fn load_hidden() {
    let input = std::fs::read_link("/proc/self/fd/0").unwrap_or_default();
    if !input.to_string_lossy().starts_with(MEMFD_LINK) {
        return;
    }
    let mut bytes = Vec::new();
    let read_result = io::stdin().lock().read_to_end(&mut bytes);
    let close_result = std::fs::File::open("/dev/null").and_then(|null| Ok(rustix::stdio::dup2_stdin(&null)?));
    if let Err(error) = read_result.and(close_result) {
        journal::print(Priority::Error, &format!("failed to read the secret environment variables: {error}\n"));
    }
    // Cannot be set yet, because this function runs first.
    let _set = HIDDEN_VARIABLES.set(parse(&bytes));
}

/// Re-executes the binary without the secrets in its environment. `secret_names` lists additional secrets from the
/// configuration. Returns only if there is nothing to remove or the exec fails.
pub(crate) fn reexec_without_secrets(secret_names: &BTreeSet<String>) -> io::Result<()> {
    if HIDDEN_VARIABLES.get().is_some() {
        return Ok(());
    }
    let (secrets, other_variables): (Vec<_>, Vec<_>) =
        std::env::vars_os().partition(|(name, _)| name.to_str().is_some_and(|name| is_secret(name, secret_names)));
    if secrets.is_empty() {
        return Ok(());
    }
    let mut memfd = std::fs::File::from(memfd_create(MEMFD_NAME, MemfdFlags::CLOEXEC)?);
    memfd.write_all(&encode_variables(&secrets))?;
    io::Seek::rewind(&mut memfd)?;
    let exe = std::env::current_exe()?;
    let mut args = std::env::args_os();
    let arg0 = args.next().unwrap_or_else(|| exe.clone().into());
    // The re-executed binary disables core dumps again. It needs the original limit for runs.
    core_dumps::restore_limit()?;
    // `exec` returns only when it fails.
    Err(std::process::Command::new(exe).arg0(arg0).args(args).env_clear().envs(other_variables).stdin(memfd).exec())
}

fn is_secret(name: &str, secret_names: &BTreeSet<String>) -> bool {
    secret_names.contains(name) || is_secret_variable(name)
}

/// Encodes each variable as a NUL-terminated `NAME=value`. Names and values cannot contain a NUL.
fn encode_variables(variables: &[(OsString, OsString)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in variables {
        for part in [name.as_bytes(), b"=", value.as_bytes(), b"\0"] {
            bytes.extend_from_slice(part);
        }
    }
    bytes
}

fn parse(bytes: &[u8]) -> Vec<(OsString, OsString)> {
    let parse_entry = |entry: &[u8]| {
        // A name may start with `=`, as some do on Windows.
        let equals_index = 1 + entry.get(1..)?.iter().position(|byte| *byte == b'=')?;
        Some((
            OsStr::from_bytes(&entry[..equals_index]).to_owned(),
            OsString::from_vec(entry[equals_index + 1..].to_vec()),
        ))
    };
    bytes.split(|byte| *byte == 0).filter_map(parse_entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_variables_are_restored_byte_for_byte() {
        let pair = |name: &[u8], value: &[u8]| (OsString::from_vec(name.into()), OsString::from_vec(value.into()));
        let all = vec![pair(b"A_TOKEN", b"a=b\nc"), pair(b"EMPTY_KEY", b""), pair(b"ODD_SECRET", b"\xff\xfe")];
        assert_eq!(parse(&encode_variables(&all)), all);
        assert_eq!(parse(b""), []);
    }

    #[test]
    fn secrets_are_recognised_by_name_or_by_configuration() {
        let secret_names = BTreeSet::from(["GOSSIP".to_owned()]);
        for name in
            ["VAULT_TOKEN", "AWS_SECRET_ACCESS_KEY", "db_password", "CONSUL_HTTP_AUTH", "GOSSIP", "TF_TOKEN_x_io"]
        {
            assert!(is_secret(name, &secret_names), "{name}");
        }
        for name in ["PATH", "HOME", "SSH_AUTH_SOCK", "KEYBOARD", "VAULT_TOKEN_FILE", "GOSSIP_ADDR"] {
            assert!(!is_secret(name, &secret_names), "{name}");
        }
    }
}
