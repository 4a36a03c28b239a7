//! Finds the real cause of a refused certificate. `webpki` reports a key that is too short as a bad signature.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, alg_id};
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::TlsProblem;
use super::issued::{bits, value};
use super::pinned;

/// The length of the shortest RSA modulus in DER: 2048 bits, after the zero that makes it positive.
const MODULUS_MIN: usize = 2048 / 8 + 1;

/// The cause of an error about a certificate and those that came with it.
pub(super) fn of_chain(
    error: Error,
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
) -> Error {
    match &error {
        Error::InvalidCertificate(CertificateError::BadSignature | CertificateError::UnknownIssuer) => {}
        // Of a self-signed certificate, `webpki` reports first that it is an authority.
        Error::InvalidCertificate(CertificateError::Other(_)) if pinned::is_self_issued(certificate) => {}
        _ => return error,
    }
    let has_short_root = |certificate: &CertificateDer<'_>| {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
        let issuer = value(parsed.issuer().as_raw()).map(|(name, _)| name);
        roots.roots.iter().any(|root| Some(root.subject.as_ref()) == issuer && is_short(&root.subject_public_key_info))
    };
    let mut chain = intermediates.iter().chain([certificate]);
    // A bad signature otherwise comes from an authority with the right name and another key.
    if chain.any(|it| has_short_key(it) || has_short_root(it)) {
        short_key()
    } else {
        CertificateError::UnknownIssuer.into()
    }
}

/// Refuses the certificate of a handshake if its key is too short.
pub(super) fn check_key(certificate: &CertificateDer<'_>) -> Result<(), Error> {
    if has_short_key(certificate) { Err(short_key()) } else { Ok(()) }
}

fn short_key() -> Error {
    CertificateError::Other(OtherError(Arc::new(TlsProblem::ShortKey))).into()
}

fn has_short_key(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate)
        .is_ok_and(|(_, it)| value(it.public_key().raw).is_some_and(|(key, _)| is_short(key)))
}

/// `key`: the inside of a `SubjectPublicKeyInfo`.
fn is_short(key: &[u8]) -> bool {
    let modulus = || {
        let (_, rest) = value(key).filter(|(kind, _)| *kind == alg_id::RSA_ENCRYPTION.as_ref())?;
        Some(value(value(bits(rest)?)?.0)?.0)
    };
    modulus().is_some_and(|modulus| modulus.len() < MODULUS_MIN)
}
