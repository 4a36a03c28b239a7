//! Explains failed TLS connections with the texts of CTS.

use std::error::Error;
use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// Why a TLS connection fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsProblem {
    /// The server speaks plain HTTP.
    ServerIsPlain,
    /// The server speaks TLS, we did not.
    ServerNeedsTls,
    /// The server's certificate is not signed by an authority that we trust.
    UnknownAuthority,
    /// The server's certificate is not made for servers.
    Purpose,
    /// The server's certificate is not valid at this time.
    Expired,
    /// The server requires a client certificate.
    ClientCertificateRequired,
    /// The server does not trust the client's certificate.
    Refused,
}

impl fmt::Display for TlsProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ServerIsPlain => "the server gave HTTP response to HTTPS client",
            Self::ServerNeedsTls => "the client sent an HTTP request to an HTTPS server",
            Self::UnknownAuthority => "certificate signed by unknown authority",
            Self::Purpose => "the certificate of the server is not made for a server (its key usage)",
            Self::Expired => {
                "certificate has expired or is not yet valid: check its dates and the clock of this machine"
            }
            Self::ClientCertificateRequired => "the server refuses the connection: certificate required",
            Self::Refused => "the server does not trust the client's certificate: bad certificate",
        })
    }
}

/// The TLS problem behind an error, if there is one. `shown`: the client has sent a certificate.
pub fn tls_problem(error: &(dyn Error + 'static), shown: bool) -> Option<TlsProblem> {
    match cause(error)? {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(TlsProblem::ServerIsPlain),
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => Some(TlsProblem::UnknownAuthority),
        rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => Some(TlsProblem::Purpose),
        rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        ) => Some(TlsProblem::Expired),
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => Some(TlsProblem::ClientCertificateRequired),
            // Older servers have no special alert for this.
            AlertDescription::BadCertificate | AlertDescription::HandshakeFailure if !shown => {
                Some(TlsProblem::ClientCertificateRequired)
            }
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError => Some(TlsProblem::Refused),
            _ => None,
        },
        _ => None,
    }
}

/// A clear text for a TLS error; `None`: it is another error, or its own text is clear.
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    tls_problem(error, true).map(|tls_problem| tls_problem.to_string())
}

/// The causes of an error, without the text of the error itself. That text has the address of the request, and the path
/// in it may be secret.
pub fn causes(error: &(dyn Error + 'static)) -> String {
    if let Some(words) = explain(error) {
        return words;
    }
    let mut text = String::new();
    let mut cause = error.source();
    while let Some(error) = cause {
        let gap = if text.is_empty() { "" } else { ": " };
        text = format!("{text}{gap}{error}");
        cause = error.source();
    }
    if text.is_empty() { "the request failed".to_owned() } else { text }
}

/// The TLS error inside another error, at any depth.
fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // The `source` of an I/O error leaves out the error that it contains.
        if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            return self::cause(inner);
        }
        next = error.source();
    }
    None
}
