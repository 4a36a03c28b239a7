//! Finds the device and the credentials as the `panos` provider does, so that the commit goes where the changes went.
//!
//! Each setting comes from the first source that has it: the provider block, the `PANOS_*` variable in Terraform's
//! environment, or the JSON file. An empty string and a zero count as unset.

use std::path::Path;
use std::time::Duration;

use quorate_base::text_file;
use reqwest::Url;
use serde_json::{Map, Value};

use crate::revision::LockFile;

pub(super) const NO_USERNAME: &str = "provider \"panos\" has no username: a commit is limited to the changes of one \
    administrator; set `username`, or PANOS_USERNAME in the agent's environment";
/// The argument with the path of the JSON file, in versions 1 and 2 of the provider.
const FILE_ARGUMENTS: [&str; 2] = ["json_config_file", "auth_file"];
/// The spellings of true that Go accepts.
const TRUE: [&str; 6] = ["true", "True", "TRUE", "t", "T", "1"];
const DEFAULT_TIMEOUT_SECONDS: u64 = 10;

/// A device and the administrator who commits there.
pub(in crate::handler) struct Device {
    pub(in crate::handler) url: Url,
    /// The serial number of a firewall that is reached through Panorama.
    pub(super) target: Option<String>,
    pub(super) username: String,
    pub(super) password: String,
    pub(super) api_key: String,
    pub(in crate::handler) verify: bool,
    pub(super) timeout: Duration,
}

impl Device {
    /// Reads the settings. `env` and `dir` are the environment and the directory in which the provider ran.
    pub(in crate::handler) fn read(
        args: &Map<String, Value>,
        env: &[(String, String)],
        dir: &Path,
        default_username: Option<String>,
    ) -> Result<Self, String> {
        let file = file_path(args).map(|path| read_file(&dir.join(path))).transpose()?.unwrap_or_default();
        let values = |name: &str| {
            let variable = format!("PANOS_{}", name.to_uppercase());
            let from_env = env.iter().rfind(|(key, _)| *key == variable).map(|(_, value)| value.clone());
            // Go matches JSON keys in any case.
            let from_file = file.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).and_then(|(_, it)| text(it));
            [args.get(name).and_then(text), from_env, from_file].into_iter().flatten().filter(|it| !it.is_empty())
        };
        let setting = |name: &str| values(name).next();
        let number = |name: &str| values(name).find(|value| value != "0");
        // Any source can set a flag.
        let is_set = |name: &str| values(name).any(|value| TRUE.contains(&value.as_str()));
        let lock_file = LockFile::read(dir).map_err(|error| format!("cannot read the provider's version: {error}"))?;
        let verifies_by_default = lock_file.major_version("panos") >= Some(2);
        let timeout = number("timeout").and_then(|seconds| seconds.parse().ok());
        Ok(Self {
            url: api_url(setting("protocol"), setting("hostname"), number("port"))?,
            target: setting("target"),
            username: setting("username").or(default_username).ok_or(NO_USERNAME)?,
            password: setting("password").unwrap_or_default(),
            api_key: setting("api_key").unwrap_or_default(),
            verify: if verifies_by_default { !is_set("skip_verify_certificate") } else { is_set("verify_certificate") },
            timeout: Duration::from_secs(timeout.unwrap_or(DEFAULT_TIMEOUT_SECONDS)),
        })
    }
}

/// Whether the provider block has a username, or a file that may contain one.
pub(super) fn may_have_username(args: &Map<String, Value>) -> bool {
    args.get("username").and_then(text).or_else(|| file_path(args)).is_some()
}

fn file_path(args: &Map<String, Value>) -> Option<String> {
    FILE_ARGUMENTS.iter().find_map(|name| text(args.get(*name)?))
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => (!text.is_empty()).then(|| text.clone()),
        other => Some(other.to_string()),
    }
}

/// Errors never quote the contents, which include credentials.
fn read_file(path: &Path) -> Result<Map<String, Value>, String> {
    let name = text_file::name(path);
    let json = text_file::read(path, text_file::SECRET_BYTES_MAX).map_err(|error| format!("{name} {error}"))?;
    serde_json::from_str(&json).map_err(|error| format!("{name} is not a JSON object (line {})", error.line()))
}

/// Rejects settings in which a URL parser would take another part for the host, such as `api` in `https:///api/`.
fn api_url(protocol: Option<String>, hostname: Option<String>, port: Option<String>) -> Result<Url, String> {
    let protocol = protocol.unwrap_or_else(|| "https".to_owned());
    if !["http", "https"].contains(&protocol.as_str()) {
        return Err(format!("`protocol` is {protocol:?}: use \"https\" or \"http\""));
    }
    let port = port.map(|port| port.parse::<u16>().map_err(|_| format!("`port` is {port:?}: use a port number")));
    let port = port.transpose()?.map_or_default(|port| format!(":{port}"));
    let hostname = hostname.ok_or(
        "the provider has no hostname: set `hostname` in its block or its `json_config_file`, or set PANOS_HOSTNAME",
    )?;
    let is_ambiguous = hostname.starts_with('/')
        || hostname.contains(":/")
        || hostname.contains(|c: char| c.is_whitespace() || "\\?#".contains(c));
    let url = Url::parse(&format!("{protocol}://{hostname}{port}/api/")).ok().filter(|_| !is_ambiguous);
    url.ok_or_else(|| "`hostname` is invalid: use a host name or an IP address, without `https://`".to_owned())
}
