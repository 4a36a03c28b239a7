//! Finds the Terraform or OpenTofu binary and queries its version.
//!
//! If `path` is configured, only that location is used. Otherwise the first `terraform` on the PATH is used, falling
//! back to the first `tofu`. If the PATH has neither, the current directory is searched, because CTS and
//! [`find_or_install`] download the binary there.
//!
//! Every version from 0.13 on is accepted. With an upper bound, a host update could break the agent.
//!
//! If no binary is found, [`find_or_install`] downloads one.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use quorate_base::process::output_at_exit;
use tokio::process::Command;

use super::Settings;
use super::env::WITHHELD_VARIABLES;
use super::install::{RELEASES_URL, RELEASES_VARIABLE};
use super::version::{VERSION_MIN, Version};

/// The timeout for `version`. The command takes tens of milliseconds, or seconds on a cold disk under load.
pub const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// The `errno` for a file that was built for another architecture or is not an executable.
const ENOEXEC: i32 = 8;

/// Whether a binary is Terraform or OpenTofu.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// HashiCorp's Terraform.
    Terraform,
    /// The Linux Foundation's OpenTofu.
    OpenTofu,
}

impl Kind {
    /// Returns the name of the executable.
    pub fn program(self) -> &'static str {
        match self {
            Self::Terraform => "terraform",
            Self::OpenTofu => "tofu",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Terraform => "Terraform",
            Self::OpenTofu => "OpenTofu",
        })
    }
}

/// A Terraform or OpenTofu binary on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binary {
    /// The absolute path of the binary.
    pub path: PathBuf,
    /// Terraform or OpenTofu.
    pub kind: Kind,
    /// The version that the binary reports.
    pub version: Version,
}

/// Why there is no usable binary. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum BinaryError {
    /// No binary was found in these directories.
    #[error(
        "no terraform or tofu found (searched {}): install one of them, or set `path` in driver \
         \"terraform\" to the directory that contains it",
        list(.0)
    )]
    NotFound(Vec<PathBuf>),
    /// The file has no execute permission.
    #[error(
        "{} is not executable: `chmod +x` it, or set `path` in driver \"terraform\" to another binary",
        .0.display()
    )]
    NotExecutable(PathBuf),
    /// The file is not an executable for this platform.
    #[error(
        "{} was built for another system or is not an executable: install the build for {} {}",
        .0.display(), std::env::consts::OS, std::env::consts::ARCH
    )]
    WrongArchitecture(PathBuf),
    /// The binary failed to start for another reason.
    #[error("failed to start {}", .path.display())]
    Start {
        /// The path of the binary.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// `version` timed out, possibly because the machine is overloaded. Retryable.
    #[error("{} did not respond to `version` within {VERSION_TIMEOUT:?}", .0.display())]
    TimedOut(PathBuf),
    /// The binary reported no version, so it is broken or is a different program.
    #[error("{} did not report its version: {output}", .path.display())]
    NoVersion {
        /// The path of the binary.
        path: PathBuf,
        /// An excerpt of the binary's output.
        output: String,
    },
    /// The binary is missing and could not be downloaded. Retryable.
    #[error("{lookup_error}; {install_error}")]
    Install {
        /// The lookup error, which lists the searched directories.
        lookup_error: Box<BinaryError>,
        /// Why the download failed.
        install_error: Box<super::install::InstallError>,
    },
    /// The binary is older than the minimum supported version.
    #[error(
        "{} is version {version}, but at least {}.{} is needed: install a newer one",
        .path.display(), VERSION_MIN.0, VERSION_MIN.1
    )]
    TooOld {
        /// The path of the binary.
        path: PathBuf,
        /// The installed version.
        version: Version,
    },
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// Finds the binary and queries its version. `path_env` is the value of `PATH`.
pub async fn find(settings: &Settings, path_env: &str) -> Result<Binary, BinaryError> {
    let path = locate(settings.path.as_deref(), path_env)?;
    let output = run_version(&path, &["version", "-json"]).await?;
    let version = match parse_version(&output.stdout) {
        Some(version) => version,
        // 0.12 and older do not support -json. The second call only gets the version for the error message.
        None => parse_version(&run_version(&path, &["version"]).await?.stdout)
            .ok_or_else(|| BinaryError::NoVersion { path: path.clone(), output: output_excerpt(&output) })?,
    };
    if !version.at_least(VERSION_MIN.0, VERSION_MIN.1) {
        return Err(BinaryError::TooOld { path, version });
    }
    Ok(Binary { kind: kind(&path), path, version })
}

/// Like [`find_or_install`], but reads the PATH and the release URL from `environment`.
pub async fn find_or_install_in(
    environment: &[(OsString, OsString)],
    settings: &Settings,
) -> Result<Binary, BinaryError> {
    let env_var = |name: &str| environment.iter().find(|(key, _)| key == name).map(|(_, env_var)| env_var);
    let path = env_var("PATH").map_or_else(String::new, |path| path.to_string_lossy().into_owned());
    let releases_url = env_var(RELEASES_VARIABLE).and_then(|value| value.to_str()).unwrap_or(RELEASES_URL);
    find_or_install(settings, &path, releases_url).await
}

/// Downloads the same version again if the binary has disappeared from the download directory.
pub async fn restore(
    binary: &Binary,
    environment: &[(OsString, OsString)],
    settings: &Settings,
) -> Result<(), BinaryError> {
    let download_dir = std::path::absolute(settings.path.as_deref().unwrap_or(Path::new("."))).unwrap_or_default();
    if binary.kind != Kind::Terraform || binary.path != download_dir.join(binary.kind.program()) || binary.path.exists()
    {
        return Ok(());
    }
    let pinned_settings =
        Settings { path: Some(download_dir), version: Some(binary.version.to_string()), ..settings.clone() };
    find_or_install_in(environment, &pinned_settings).await.map(drop)
}

/// Like [`find`], but downloads a missing binary, as CTS does, into `path` or else the current directory.
/// `releases_url` is the download URL ([`RELEASES_URL`] or a mirror).
pub async fn find_or_install(settings: &Settings, path_env: &str, releases_url: &str) -> Result<Binary, BinaryError> {
    match find(settings, path_env).await {
        Err(lookup_error @ BinaryError::NotFound(_)) => {
            let install_dir = settings.path.clone().unwrap_or_else(|| ".".into());
            let install_result =
                super::install::install(releases_url, settings.version.as_deref(), &settings.checksums, &install_dir)
                    .await;
            let path = install_result.map_err(|error| BinaryError::Install {
                lookup_error: Box::new(lookup_error),
                install_error: Box::new(error),
            })?;
            find(&Settings { path: Some(path), ..settings.clone() }, path_env).await
        }
        result => result,
    }
}

fn locate(configured: Option<&Path>, path_env: &str) -> Result<PathBuf, BinaryError> {
    let [primary_dirs, fallback_dirs] = match configured {
        Some(path) if path.is_file() => return executable(path.to_owned()),
        Some(path) => [vec![path.to_owned()], Vec::new()],
        None => {
            let current_dir = std::path::absolute(".").unwrap_or_else(|_| ".".into());
            [std::env::split_paths(path_env).filter(|path| !path.as_os_str().is_empty()).collect(), vec![current_dir]]
        }
    };
    // A non-executable file on the PATH is skipped, as in a shell, and reported only if there is no other binary.
    let mut first_error = None;
    let kinds = [Kind::Terraform, Kind::OpenTofu];
    for (directories, kind) in
        [&primary_dirs, &fallback_dirs].into_iter().flat_map(|dirs| kinds.map(|kind| (dirs, kind)))
    {
        for directory in directories {
            let path = directory.join(kind.program());
            if path.is_file() {
                match executable(path) {
                    Ok(path) => return Ok(path),
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
        }
    }
    Err(first_error.unwrap_or_else(|| BinaryError::NotFound([primary_dirs, fallback_dirs].concat())))
}

/// Checks that the file is executable and returns its absolute path, because steps run in the task directory.
fn executable(path: PathBuf) -> Result<PathBuf, BinaryError> {
    let mode = path.metadata().map_or(0, |metadata| metadata.permissions().mode());
    if mode & 0o111 == 0 {
        return Err(BinaryError::NotExecutable(path));
    }
    std::path::absolute(&path).map_err(|source| BinaryError::Start { path, source })
}

/// Infers the kind from the name of the file or its symlink target.
fn kind(path: &Path) -> Kind {
    let is_tofu = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().contains("tofu"));
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if is_tofu(path) || is_tofu(&target) { Kind::OpenTofu } else { Kind::Terraform }
}

async fn run_version(path: &Path, arguments: &[&str]) -> Result<Output, BinaryError> {
    let mut command = Command::new(path);
    // Disable the online update check, which would stall an agent without internet access.
    command.args(arguments).current_dir("/").env("CHECKPOINT_DISABLE", "1");
    for name in WITHHELD_VARIABLES.iter().chain(&["TF_CLI_ARGS", "TF_CLI_ARGS_version"]) {
        command.env_remove(name);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    match tokio::time::timeout(VERSION_TIMEOUT, async { output_at_exit(command.spawn()?).await }).await {
        Err(_) => Err(BinaryError::TimedOut(path.to_owned())),
        Ok(Err(error)) if error.raw_os_error() == Some(ENOEXEC) => Err(BinaryError::WrongArchitecture(path.to_owned())),
        Ok(Err(source)) => Err(BinaryError::Start { path: path.to_owned(), source }),
        Ok(Ok(output)) => Ok(output),
    }
}

/// Parses the version from JSON output, or else from the first line of plain output (`Terraform v0.12.31`).
fn parse_version(stdout: &[u8]) -> Option<Version> {
    let text = std::str::from_utf8(stdout).ok()?;
    let json = serde_json::from_str::<serde_json::Value>(text).ok();
    if let Some(version) = json.as_ref().and_then(|json| json.get("terraform_version")?.as_str()) {
        return version.parse().ok();
    }
    let (name, version) = text.lines().next()?.split_once(' ')?;
    matches!(name, "Terraform" | "OpenTofu").then(|| version.trim().parse().ok()).flatten()
}

fn output_excerpt(output: &Output) -> String {
    let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
    let text: String = String::from_utf8_lossy(text).chars().take(200).collect();
    format!("{} ({})", text.trim().escape_debug(), output.status)
}

/// Returns a warning if the binary's version differs from the configured `version`.
pub fn version_warning(settings: &Settings, binary: &Binary) -> Option<String> {
    let configured = settings.version.as_ref()?;
    let is_match = configured.trim_start_matches('v') == binary.version.to_string();
    (!is_match).then(|| {
        format!(
            "{} at {} is version {}, but {configured} is configured",
            binary.kind,
            binary.path.display(),
            binary.version
        )
    })
}

#[cfg(test)]
mod tests;
