//! TLS errors of the client, with the flags that fix them.

use std::path::PathBuf;

use quorate_base::tls::{CaSource, Client, TlsProblem};

/// The trusted CAs and the client certificate.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TlsOptions {
    /// A PEM file or a directory of PEM files. `None` uses the system CAs.
    pub(super) ca_path: Option<PathBuf>,
    /// The client certificate and its private key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    /// Whether to verify the agent's certificate.
    pub(super) verify: bool,
}

impl TlsOptions {
    /// Converts these settings to a TLS client configuration.
    pub(super) fn to_client(&self) -> Client {
        let to_ca_source = |path: &PathBuf| {
            let path = path.clone();
            if path.is_dir() { CaSource::Directory(path) } else { CaSource::File(path) }
        };
        Client {
            verify: self.verify,
            ca_source: self.ca_path.as_ref().map(to_ca_source),
            identity: self.identity.clone(),
        }
    }
}

/// Describes a TLS error and the flag that fixes it.
pub(super) fn explain(tls_problem: TlsProblem) -> String {
    let help = match tls_problem {
        TlsProblem::ServerIsPlain => "\nuse http:// in the address (-http-addr), or give the agent a `tls` block",
        TlsProblem::ServerNeedsTls => "\nuse https:// in the address (-http-addr)",
        TlsProblem::UnknownCa => "\nspecify the CA with -ca-cert or -ca-path",
        TlsProblem::ClientCertificateRequired => "\nprovide one with -client-cert and -client-key",
        TlsProblem::ClientCertificateRejected => "\nsee the agent's log for the reason",
        _ => "",
    };
    format!("{tls_problem}{help}")
}
