//! Downloads the configured Terraform version, using the release index and the checksum file.
//!
//! Before anything is written, the archive is verified against a checksum pinned by the operator, or else against
//! `SHA256SUMS` and HashiCorp's [`signature`], so a mirror need not be trusted. The binary is renamed into place only
//! when it is complete.

mod signature;

use std::io::{Cursor, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::atomic_file;
use quorate_base::http_client;
use quorate_base::runtime;
use quorate_base::secret::without_credentials;
use quorate_base::tls;
use quorate_proto::hex;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use super::version::{VERSION_MIN, Version};

/// The release URL, unless a mirror is configured.
pub const RELEASES_URL: &str = "https://releases.hashicorp.com";
/// The environment variable that specifies a mirror with the same layout.
pub const RELEASES_VARIABLE: &str = "QUORATE_RELEASES_URL";

/// Download timeouts and size limits. The archive is about 30 MB, the binary 100 MB, and the index a few MB.
const TIMEOUT: Duration = Duration::from_mins(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const DOWNLOAD_MAX: usize = 256 * 1024 * 1024;
const BINARY_MAX: u64 = 1024 * 1024 * 1024;

/// Why Terraform could not be installed. Any existing installation is left intact.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The file was not found, or the connection failed.
    #[error(
        "cannot download {}: {reason}; put a terraform or tofu on the PATH, or set `path` in driver \"terraform\" to \
         the directory that holds one",
        without_credentials(.url)
    )]
    Download {
        /// The file's URL.
        url: String,
        /// The reason.
        reason: String,
    },
    /// The file has the wrong content.
    #[error("the download from {} is not valid: {reason}", without_credentials(.url))]
    Content {
        /// The file's URL.
        url: String,
        /// A description of the problem.
        reason: String,
    },
    /// The checksum file has no valid HashiCorp signature.
    #[error(
        "{} has no valid HashiCorp signature: {reason}; copy HashiCorp's .sig file to the mirror, or pin the \
         SHA-256 of the archive with `checksums = [\"..\"]` in driver \"terraform\", or put a terraform or \
         tofu on the PATH",
        without_credentials(.url)
    )]
    Signature {
        /// The checksum file's URL.
        url: String,
        /// The reason.
        reason: String,
    },
    /// No release is built for this machine.
    #[error("there is no Terraform release for {0}; build it, and set `path` in driver \"terraform\" to its directory")]
    Platform(String),
    /// The binary could not be written.
    #[error("cannot write {}: {reason}", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: std::io::Error,
    },
}

/// Installs `version`, or the latest release, into a directory (created if needed), and returns the binary's path.
/// `pinned_checksums` lists the allowed archive checksums. If it is empty, the checksum must be signed by HashiCorp.
pub async fn install(
    base_url: &str,
    version: Option<&str>,
    pinned_checksums: &[String],
    install_dir: &Path,
) -> Result<PathBuf, InstallError> {
    install_with_verifier(base_url, version, pinned_checksums, install_dir, signature::verify).await
}

/// Verifies a file (first argument) against a signature (second). The error is human-readable.
type Verify = fn(&[u8], &[u8]) -> Result<(), &'static str>;

async fn install_with_verifier(
    base_url: &str,
    version: Option<&str>,
    pinned_checksums: &[String],
    install_dir: &Path,
    verify: Verify,
) -> Result<PathBuf, InstallError> {
    let base_url = base_url.trim_end_matches('/');
    let platform = platform()?;
    let http = client(base_url)?;
    let version = match version {
        Some(version) => version.trim_start_matches('v').to_owned(),
        None => latest_release(&http, base_url).await?.to_string(),
    };
    let name = format!("terraform_{version}_{platform}.zip");
    let (expected, origin) = if pinned_checksums.is_empty() {
        let sums_url = format!("{base_url}/terraform/{version}/terraform_{version}_SHA256SUMS");
        let sums = get(&http, &sums_url).await?;
        check_signature(&http, &sums_url, &sums, verify).await?;
        let expected = checksum(&sums, &name)
            .ok_or_else(|| InstallError::Content { url: sums_url, reason: format!("it does not list {name}") })?;
        (vec![expected], "published")
    } else {
        (pinned_checksums.to_vec(), "pinned in `checksums`")
    };
    let url = format!("{base_url}/terraform/{version}/{name}");
    let archive = get(&http, &url).await?;
    let actual = hex(&Sha256::digest(&archive));
    if !expected.contains(&actual) {
        let expected = expected.join(" or ");
        return Err(InstallError::Content {
            url,
            reason: format!("its SHA-256 is {actual}, but {expected} is {origin}"),
        });
    }
    let install_dir = install_dir.to_owned();
    runtime::spawn_blocking(move || unpack(&url, archive, &install_dir)).await
}

/// Tries both signature files. For releases before April 2021, the current key's signature is only in the file named
/// after the key ID, while some mirrors have only the plain `.sig` file.
async fn check_signature(http: &reqwest::Client, url: &str, sums: &[u8], verify: Verify) -> Result<(), InstallError> {
    let mut reasons = Vec::new();
    for suffix in [format!(".{}.sig", signature::KEY_ID), ".sig".to_owned()] {
        let reason = match get(http, &format!("{url}{suffix}")).await {
            Ok(signature) => match verify(sums, &signature) {
                Ok(()) => return Ok(()),
                Err(reason) => reason.to_owned(),
            },
            Err(InstallError::Download { reason, .. } | InstallError::Content { reason, .. }) => reason,
            Err(error) => return Err(error),
        };
        reasons.push(format!("{suffix}: {reason}"));
    }
    Err(InstallError::Signature { url: url.to_owned(), reason: reasons.join("; ") })
}

fn platform() -> Result<String, InstallError> {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "arm" => "arm",
        other => return Err(InstallError::Platform(other.to_owned())),
    };
    let os = if std::env::consts::OS == "macos" { "darwin" } else { std::env::consts::OS };
    Ok(format!("{os}_{arch}"))
}

fn client(base_url: &str) -> Result<reqwest::Client, InstallError> {
    let download_error = |reason: String| InstallError::Download { url: base_url.to_owned(), reason };
    let tls = tls::Client::default().config().map_err(|error| download_error(error.to_string()))?;
    let builder = http_client::builder(tls).connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT);
    builder.build().map_err(|error| download_error(error.to_string()))
}

async fn get(http: &reqwest::Client, url: &str) -> Result<Vec<u8>, InstallError> {
    let download_error = |error: reqwest::Error| {
        let proxy_suffix = error.url().map_or_default(http_client::proxy_hint);
        let reason = if error.is_status() { error.without_url().to_string() } else { tls::format_causes(&error) }
            + &proxy_suffix;
        InstallError::Download { url: url.to_owned(), reason }
    };
    let mut response = match http.get(url).send().await.and_then(reqwest::Response::error_for_status) {
        Ok(response) => response,
        Err(error) if needs_tls(&error).await => {
            return Err(InstallError::Download {
                url: url.to_owned(),
                reason: tls::TlsProblem::ServerNeedsTls.to_string(),
            });
        }
        Err(error) => return Err(download_error(error)),
    };
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(download_error)? {
        if body.len() + chunk.len() > DOWNLOAD_MAX {
            let reason = format!("it is larger than {DOWNLOAD_MAX} bytes");
            return Err(InstallError::Content { url: url.to_owned(), reason });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Whether a request failed because it sent plain HTTP to a TLS port. Servers respond with 400 or with non-HTTP data.
async fn needs_tls(error: &reqwest::Error) -> bool {
    let is_likely = !error.is_connect() && error.status().is_none_or(|status| status == 400);
    let url = error.url().filter(|url| is_likely && url.scheme() == "http" && http_client::proxy_hint(url).is_empty());
    let probe = url.and_then(|url| tls::Probe::without_verification(url.host_str()?, url.port_or_known_default()?));
    let Some(probe) = probe else { return false };
    runtime::spawn_blocking(move || probe.speaks_tls()).await
}

#[derive(Deserialize)]
struct Index {
    versions: serde_json::Map<String, serde_json::Value>,
}

/// Returns the latest release, ignoring prereleases.
async fn latest_release(http: &reqwest::Client, base_url: &str) -> Result<Version, InstallError> {
    let url = format!("{base_url}/terraform/index.json");
    let index = get(http, &url).await?;
    let content_error = |reason: String| InstallError::Content { url: url.clone(), reason };
    let index: Index = serde_json::from_slice(&index).map_err(|error| content_error(error.to_string()))?;
    let releases = index.versions.keys().filter(|name| !name.contains(['-', '+'])).filter_map(|name| name.parse().ok());
    let newest = releases.filter(|version: &Version| version.at_least(VERSION_MIN.0, VERSION_MIN.1)).max();
    newest.ok_or_else(|| content_error("it lists no release".to_owned()))
}

/// The checksum of a file in the text of `SHA256SUMS`: lines of `<hex>  <name>`.
fn checksum(sums: &[u8], name: &str) -> Option<String> {
    let line = |line: &str| {
        let (sum, file) = line.split_once(char::is_whitespace)?;
        let is_sum = sum.len() == 64 && sum.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_sum && file.trim() == name).then(|| sum.to_ascii_lowercase())
    };
    std::str::from_utf8(sums).ok()?.lines().find_map(line)
}

fn unpack(url: &str, archive: Vec<u8>, install_dir: &Path) -> Result<PathBuf, InstallError> {
    let content_error = |reason: String| InstallError::Content { url: url.to_owned(), reason };
    let mut archive = zip::ZipArchive::new(Cursor::new(archive)).map_err(|error| content_error(error.to_string()))?;
    let entry = archive.by_name("terraform").map_err(|error| content_error(error.to_string()))?;
    let mut binary = Vec::new();
    entry.take(BINARY_MAX + 1).read_to_end(&mut binary).map_err(|error| content_error(error.to_string()))?;
    if binary.len() as u64 > BINARY_MAX {
        return Err(content_error(format!("the binary in it is larger than {BINARY_MAX} bytes")));
    }
    let path = install_dir.join("terraform");
    let write_error = |reason| InstallError::Write { path: path.clone(), reason };
    std::fs::create_dir_all(install_dir).map_err(write_error)?;
    atomic_file::write(&path, &binary, 0o755).map_err(write_error)?;
    Ok(path)
}

#[cfg(test)]
mod tests;
