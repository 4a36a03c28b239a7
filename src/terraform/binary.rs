//! Finds Terraform or OpenTofu and asks it for its version.
//!
//! With a configured `path`, only that program is used. Otherwise the first `terraform` on the PATH is used, and if
//! there is none, the first `tofu`. If the PATH has neither, the process directory is searched: CTS and
//! [`find_or_install`] download the program to it.
//!
//! Every version from 0.13 is accepted. With an upper limit, an update of the host could break the agent.
//!
//! If there is no program, [`find_or_install`] downloads one.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

use super::Settings;
use super::env::WITHHELD;
use super::install::{RELEASES, RELEASES_VARIABLE};
use super::version::{VERSION_MIN, Version};

/// How long `version` may take. It takes tens of milliseconds; a cold disk under load takes seconds.
pub const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// `errno` of a file that this machine cannot run: built for another architecture, or no program at all.
const ENOEXEC: i32 = 8;

/// Which of the two programs it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// HashiCorp's.
    Terraform,
    /// The Linux Foundation's.
    OpenTofu,
}

impl Kind {
    /// The name of its program.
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

/// A program that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binary {
    /// Its absolute path.
    pub path: PathBuf,
    /// Terraform or OpenTofu.
    pub kind: Kind,
    /// The version that it reports.
    pub version: Version,
}

/// Why there is no usable program. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum BinaryError {
    /// Install it, or say where it is.
    #[error(
        "no terraform or tofu found (looked at {}): install one of them, or set `path` in driver \"terraform\" to the \
         directory that holds it",
        list(.0)
    )]
    NotFound(Vec<PathBuf>),
    /// Make it executable.
    #[error("{} is not executable: `chmod +x` it, or set `path` in driver \"terraform\" to another", .0.display())]
    NotExecutable(PathBuf),
    /// Install the one for this machine.
    #[error(
        "{} was built for another system or is not a program: install the one for {} {}",
        .0.display(), std::env::consts::OS, std::env::consts::ARCH
    )]
    WrongArchitecture(PathBuf),
    /// Starting it failed for another reason.
    #[error("start {}", .path.display())]
    Start {
        /// The program.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// Perhaps an overloaded machine: trying again is sensible.
    #[error("{} did not answer `version` within {VERSION_TIMEOUT:?}", .0.display())]
    TimedOut(PathBuf),
    /// It is another program, or broken.
    #[error("{} did not report its version: {said}", .path.display())]
    NoVersion {
        /// The program.
        path: PathBuf,
        /// Its output.
        said: String,
    },
    /// It is not here and could not be downloaded. Retrying is sensible.
    #[error("{missing}; {why}")]
    Install {
        /// Where it was searched.
        missing: Box<BinaryError>,
        /// Why the download failed.
        why: Box<super::install::InstallError>,
    },
    /// Install a newer one.
    #[error(
        "{} is version {version}, but at least {}.{} is needed: install a newer one",
        .path.display(), VERSION_MIN.0, VERSION_MIN.1
    )]
    TooOld {
        /// The program.
        path: PathBuf,
        /// Its version.
        version: Version,
    },
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// Finds the program and asks for its version. `path_env` is the value of `PATH`.
pub async fn find(settings: &Settings, path_env: &str) -> Result<Binary, BinaryError> {
    let path = locate(settings.path.as_deref(), path_env)?;
    let output = run_version(&path, &["version", "-json"]).await?;
    let version = match parse_version(&output.stdout) {
        Some(version) => version,
        // 0.12 and older do not know -json. The second call is only for the version in the error.
        None => parse_version(&run_version(&path, &["version"]).await?.stdout)
            .ok_or_else(|| BinaryError::NoVersion { path: path.clone(), said: output_excerpt(&output) })?,
    };
    if !version.at_least(VERSION_MIN.0, VERSION_MIN.1) {
        return Err(BinaryError::TooOld { path, version });
    }
    Ok(Binary { kind: kind(&path), path, version })
}

/// As [`find_or_install`], with the PATH and the source of releases of this environment.
pub async fn find_or_install_in(
    environment: &[(OsString, OsString)],
    settings: &Settings,
) -> Result<Binary, BinaryError> {
    let value = |name: &str| environment.iter().find(|(found, _)| found == name).map(|(_, value)| value);
    let path = value("PATH").map_or_else(String::new, |path| path.to_string_lossy().into_owned());
    let releases = value(RELEASES_VARIABLE).and_then(|value| value.to_str()).unwrap_or(RELEASES);
    find_or_install(settings, &path, releases).await
}

/// Downloads the same version again if this program has vanished from the directory for downloads.
pub async fn restore(
    known: &Binary,
    environment: &[(OsString, OsString)],
    settings: &Settings,
) -> Result<(), BinaryError> {
    let downloads = std::path::absolute(settings.path.as_deref().unwrap_or(Path::new("."))).unwrap_or_default();
    if known.kind != Kind::Terraform || known.path != downloads.join(known.kind.program()) || known.path.exists() {
        return Ok(());
    }
    let same = Settings { path: Some(downloads), version: Some(known.version.to_string()), ..settings.clone() };
    find_or_install_in(environment, &same).await.map(drop)
}

/// As [`find`], but downloads a missing program, as CTS does: into `path`, or else into the working directory of this
/// process. `releases` is the source ([`RELEASES`] or a mirror).
pub async fn find_or_install(settings: &Settings, path_env: &str, releases: &str) -> Result<Binary, BinaryError> {
    match find(settings, path_env).await {
        Err(missing @ BinaryError::NotFound(_)) => {
            let into = settings.path.clone().unwrap_or_else(|| ".".into());
            let installed =
                super::install::install(releases, settings.version.as_deref(), &settings.checksums, &into).await;
            let path =
                installed.map_err(|why| BinaryError::Install { missing: Box::new(missing), why: Box::new(why) })?;
            find(&Settings { path: Some(path), ..settings.clone() }, path_env).await
        }
        found => found,
    }
}

fn locate(configured: Option<&Path>, path_env: &str) -> Result<PathBuf, BinaryError> {
    let [first, last] = match configured {
        Some(path) if path.is_file() => return executable(path.to_owned()),
        Some(path) => [vec![path.to_owned()], Vec::new()],
        None => {
            let here = std::path::absolute(".").unwrap_or_else(|_| ".".into());
            [std::env::split_paths(path_env).filter(|path| !path.as_os_str().is_empty()).collect(), vec![here]]
        }
    };
    // A file on the PATH that is not executable is skipped, as in a shell. It is the error if there is no other
    // program.
    let mut refused = None;
    let kinds = [Kind::Terraform, Kind::OpenTofu];
    for (directories, kind) in [&first, &last].into_iter().flat_map(|all| kinds.map(|kind| (all, kind))) {
        for directory in directories {
            let path = directory.join(kind.program());
            if path.is_file() {
                match executable(path) {
                    Ok(path) => return Ok(path),
                    Err(error) => refused = refused.or(Some(error)),
                }
            }
        }
    }
    Err(refused.unwrap_or_else(|| BinaryError::NotFound([first, last].concat())))
}

/// Makes the path absolute, because the steps run in the task's directory.
fn executable(path: PathBuf) -> Result<PathBuf, BinaryError> {
    let mode = path.metadata().map_or(0, |metadata| metadata.permissions().mode());
    if mode & 0o111 == 0 {
        return Err(BinaryError::NotExecutable(path));
    }
    std::path::absolute(&path).map_err(|source| BinaryError::Start { path, source })
}

/// Finds the kind by the name of the file, or of the file that a link leads to.
fn kind(path: &Path) -> Kind {
    let named_tofu = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().contains("tofu"));
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if named_tofu(path) || named_tofu(&target) { Kind::OpenTofu } else { Kind::Terraform }
}

async fn run_version(path: &Path, arguments: &[&str]) -> Result<Output, BinaryError> {
    let mut command = Command::new(path);
    // Otherwise it asks the internet for a newer version, and an agent without internet access waits for the answer.
    command.args(arguments).current_dir("/").env("CHECKPOINT_DISABLE", "1");
    for name in WITHHELD.iter().chain(&["TF_CLI_ARGS", "TF_CLI_ARGS_version"]) {
        command.env_remove(name);
    }
    command.stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(VERSION_TIMEOUT, command.output()).await {
        Err(_) => Err(BinaryError::TimedOut(path.to_owned())),
        Ok(Err(error)) if error.raw_os_error() == Some(ENOEXEC) => Err(BinaryError::WrongArchitecture(path.to_owned())),
        Ok(Err(source)) => Err(BinaryError::Start { path: path.to_owned(), source }),
        Ok(Ok(output)) => Ok(output),
    }
}

/// From the JSON answer, else from the first line of the plain one (`Terraform v0.12.31`).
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

/// A warning for the operator if `version` in the configuration is another one.
pub fn version_warning(settings: &Settings, binary: &Binary) -> Option<String> {
    let wanted = settings.version.as_ref()?;
    let same = wanted.trim_start_matches('v') == binary.version.to_string();
    (!same).then(|| {
        format!(
            "{} at {} is version {}, but {wanted} is configured",
            binary.kind,
            binary.path.display(),
            binary.version
        )
    })
}

#[cfg(test)]
mod tests;
