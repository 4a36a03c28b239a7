//! Explains TLS connection failures, using CTS's wording.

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
    /// The server's certificate is not signed by a trusted CA.
    UnknownCa,
    /// The key usage of the server's certificate does not allow server authentication.
    InvalidKeyUsage,
    /// The server's certificate is not valid at this time.
    Expired,
    /// The server requires a client certificate.
    ClientCertificateRequired,
    /// The server does not trust the client's certificate.
    ClientCertificateRejected,
    /// The server rejected the client's certificate as expired.
    ClientExpired,
    /// The peer's certificate or its CA has an RSA key that is too short.
    ShortKey,
    /// The peer's certificate uses an unsupported signature algorithm.
    UnsupportedSignature,
    /// The server supports neither TLS 1.2 nor 1.3.
    OldProtocol,
    /// The server aborted the handshake without a specific reason. A [`super::Probe`] may find one.
    HandshakeFailure,
}

impl Error for TlsProblem {}

impl fmt::Display for TlsProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ServerIsPlain => "the server gave HTTP response to HTTPS client",
            Self::ServerNeedsTls => "the client sent an HTTP request to an HTTPS server",
            Self::UnknownCa => "certificate signed by unknown authority",
            Self::InvalidKeyUsage => "the key usage of the server's certificate does not allow server authentication",
            Self::Expired => {
                "certificate has expired or is not yet valid: check its dates and the clock of this machine"
            }
            Self::ClientCertificateRequired => "the server refuses the connection: certificate required",
            Self::ClientCertificateRejected => {
                "the server does not trust the client's certificate: bad certificate (check its dates and its CA)"
            }
            Self::ClientExpired => "the server rejected the client's certificate: it has expired or is not yet valid",
            Self::ShortKey => "the certificate or its CA has an RSA key of less than 2048 bits: replace that key",
            Self::UnsupportedSignature => {
                "the certificate is signed with an unsupported algorithm, such as SHA-1 or the curve P-224: \
                 sign it with SHA-256, SHA-384 or SHA-512, using an RSA, P-256, P-384, P-521 or Ed25519 key"
            }
            Self::OldProtocol => "the server supports neither TLS 1.2 nor TLS 1.3",
            Self::HandshakeFailure => {
                "the server reports a handshake failure: it needs an RSA (2048 bits or more), P-256, P-384, \
                 P-521 or Ed25519 key, and a cipher with ECDHE and AES-GCM or ChaCha20"
            }
        })
    }
}

/// Returns the TLS problem behind an error, if any. The diagnosis depends on whether the client presented a
/// certificate.
pub fn tls_problem(error: &(dyn Error + 'static), has_client_cert: bool) -> Option<TlsProblem> {
    match find_tls_error(error)? {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(TlsProblem::ServerIsPlain),
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => Some(TlsProblem::UnknownCa),
        rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => Some(TlsProblem::InvalidKeyUsage),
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
            AlertDescription::BadCertificate if !has_client_cert => Some(TlsProblem::ClientCertificateRequired),
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError => Some(TlsProblem::ClientCertificateRejected),
            _ => None,
        },
        _ => None,
    }
}

/// Explains a TLS error. Returns `None` for other errors, and for those whose message is already clear.
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    tls_problem(error, true).map(|tls_problem| tls_problem.to_string())
}

/// Explains why our server rejected a client certificate. Returns `None` for other handshake failures.
pub fn client_rejection_reason(error: &(dyn Error + 'static)) -> Option<String> {
    let rustls::Error::InvalidCertificate(cert_error) = find_tls_error(error)? else { return None };
    Some(match tls_problem(error, true) {
        Some(TlsProblem::InvalidKeyUsage) => {
            "the key usage of the certificate does not allow client authentication".to_owned()
        }
        Some(problem) => problem.to_string(),
        None => cert_error.to_string(),
    })
}

/// Formats an error's causes. Omits the top-level message, which contains the request URL, whose path may be secret.
pub fn format_causes(error: &(dyn Error + 'static)) -> String {
    if let Some(explanation) = explain(error) {
        return explanation;
    }
    let mut text = String::new();
    let mut cause = error.source();
    while let Some(error) = cause {
        let separator = if text.is_empty() { "" } else { ": " };
        text = format!("{text}{separator}{error}");
        cause = error.source();
    }
    if text.is_empty() { "the request failed".to_owned() } else { text }
}

/// The TLS error inside another error, at any depth.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(tls_error) = error.downcast_ref() {
            return Some(tls_error);
        }
        // The `source` of an I/O error leaves out the error that it contains.
        if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            return self::find_tls_error(inner);
        }
        next = error.source();
    }
    None
}
