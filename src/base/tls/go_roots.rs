//! Finds the CAs that a Go program, such as a Terraform provider, trusts in a given environment.

use std::path::Path;

use rustls::ClientConfig;
use rustls_native_certs::load_certs_from_paths;

use super::verify::TrustedCertificates;
use super::{Client, ClientFiles, FileError};

/// The distributions' bundles, of which the first that exists is used without `SSL_CERT_FILE`.
const DEFAULT_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The directories that are used without `SSL_CERT_DIR`.
const DEFAULT_DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// Builds a client configuration that trusts what a Go program with this environment and working directory would. Each
/// of `SSL_CERT_FILE` and `SSL_CERT_DIR` replaces only its own default. Blocks on disk I/O.
pub fn config_for_environment(env: &[(String, String)], dir: &Path) -> Result<ClientConfig, FileError> {
    let variable = |name: &str| {
        env.iter().rfind(|(key, _)| key == name).map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    };
    let file = variable("SSL_CERT_FILE").or_else(|| DEFAULT_FILES.into_iter().find(|file| Path::new(file).exists()));
    let mut results = vec![load_certs_from_paths(file.map(|file| dir.join(file)).as_deref(), None)];
    let directories =
        variable("SSL_CERT_DIR").unwrap_or(DEFAULT_DIRECTORIES).split(':').filter(|path| !path.is_empty());
    results.extend(directories.map(|path| load_certs_from_paths(None, Some(&dir.join(path)))));
    let trusted = TrustedCertificates::from_readable(results);
    if trusted.pinned_hashes.is_empty() {
        let reason = "no CA certificate was found there or in SSL_CERT_DIR".to_owned();
        return Err(FileError::new("SSL_CERT_FILE", Path::new(file.unwrap_or(DEFAULT_FILES[0])), reason));
    }
    Client::default().build(&ClientFiles { trusted: Some(trusted.into()), key_pair: None }, None)
}
