//! TLS errors of the client, with the flags that fix them.

use std::path::PathBuf;

use quorate_base::tls::{Authorities, Client, TlsProblem};

/// The trusted authorities and the client certificate.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Trust {
    /// A PEM file or a directory with PEM files; `None`: the authorities of the system.
    pub(super) authorities: Option<PathBuf>,
    /// Certificate and key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    /// Whether the certificate of the agent is checked.
    pub(super) verify: bool,
}

impl Trust {
    /// The same settings for the module `tls`.
    pub(super) fn client(&self) -> Client {
        let authorities = |path: &PathBuf| {
            let path = path.clone();
            if path.is_dir() { Authorities::Directory(path) } else { Authorities::File(path) }
        };
        Client {
            verify: self.verify,
            authorities: self.authorities.as_ref().map(authorities),
            identity: self.identity.clone(),
        }
    }
}

/// The reason of a TLS error, and the flag that fixes it.
pub(super) fn explain(tls_problem: TlsProblem) -> String {
    let help = match tls_problem {
        TlsProblem::ServerIsPlain => "\nwrite http:// in the address (-http-addr), or give the agent a `tls` block",
        TlsProblem::ServerNeedsTls => "\nwrite https:// in the address (-http-addr)",
        TlsProblem::UnknownAuthority => "\nname the authority with -ca-cert or -ca-path",
        TlsProblem::ClientCertificateRequired => "\nshow one with -client-cert and -client-key",
        TlsProblem::Refused => "\nthe log of the agent has the reason",
        _ => "",
    };
    format!("{tls_problem}{help}")
}
