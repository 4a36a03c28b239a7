//! Explains failed TLS connections with the texts of CTS.

use std::error::Error;
use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError, InvalidMessage, PeerIncompatible};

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
    /// The server finds the client's certificate expired.
    ClientExpired,
    /// A certificate of the other side, or its authority, has an RSA key that is too short.
    ShortKey,
    /// A certificate of the other side has a signature that cannot be checked.
    UnsupportedSignature,
    /// The server has neither TLS 1.2 nor 1.3.
    OldProtocol,
    /// The server has ended the handshake without a precise reason. A [`super::Probe`] may find one.
    HandshakeFailure,
}

impl Error for TlsProblem {}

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
            Self::ClientExpired => "the server refuses the client's certificate: it has expired or is not yet valid",
            Self::ShortKey => "the certificate or its authority has an RSA key of less than 2048 bits: replace that key",
            Self::UnsupportedSignature => {
                "the certificate is signed with an unsupported algorithm, such as SHA-1 or the curve P-224: sign it with \
                 SHA-256, SHA-384 or SHA-512, and with a key for RSA, P-256, P-384, P-521 or Ed25519"
            }
            Self::OldProtocol => "the server supports neither TLS 1.2 nor TLS 1.3",
            Self::HandshakeFailure => {
                "the server reports a handshake failure: it needs a key for RSA with 2048 bits or more, P-256, P-384, P-521 or \
                 Ed25519, and a cipher with ECDHE and AES-GCM or ChaCha20"
            }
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
        rustls::Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => Some(TlsProblem::UnsupportedSignature),
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref().copied(),
        rustls::Error::PeerIncompatible(PeerIncompatible::ServerDoesNotSupportTls12Or13) => {
            Some(TlsProblem::OldProtocol)
        }
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::ProtocolVersion => Some(TlsProblem::OldProtocol),
            AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity => {
                Some(TlsProblem::HandshakeFailure)
            }
            AlertDescription::CertificateExpired => Some(TlsProblem::ClientExpired),
            AlertDescription::CertificateRequired => Some(TlsProblem::ClientCertificateRequired),
            // Older servers have no special alert for this.
            AlertDescription::BadCertificate if !shown => Some(TlsProblem::ClientCertificateRequired),
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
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

/// Why a server of ours has refused the certificate of a client; `None`: the handshake failed for another reason.
pub fn client_refusal(error: &(dyn Error + 'static)) -> Option<String> {
    let rustls::Error::InvalidCertificate(why) = cause(error)? else { return None };
    Some(match tls_problem(error, true) {
        Some(TlsProblem::Purpose) => "the certificate is not made for a client (its key usage)".to_owned(),
        Some(problem) => problem.to_string(),
        None => why.to_string(),
    })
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
