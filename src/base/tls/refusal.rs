//! Finds the real reason why a certificate was rejected. `webpki` reports a key that is too short as a bad signature.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, alg_id};
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::TlsProblem;
use super::issued::{der_bit_string, der_value};
use super::pinned;

/// The length of the shortest RSA modulus in DER: 2048 bits, after the zero that makes it positive.
const MODULUS_MIN: usize = 2048 / 8 + 1;

/// Replaces a chain verification error with its root cause.
pub(super) fn root_cause(
    error: Error,
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
) -> Error {
    match &error {
        Error::InvalidCertificate(CertificateError::BadSignature | CertificateError::UnknownIssuer) => {}
        // For a self-signed certificate, `webpki` first reports that it is a CA.
        Error::InvalidCertificate(CertificateError::Other(_)) if pinned::is_self_issued(certificate) => {}
        _ => return error,
    }
    let has_short_root_key = |certificate: &CertificateDer<'_>| {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
        let issuer = der_value(parsed.issuer().as_raw()).map(|(name, _)| name);
        roots.roots.iter().any(|root| Some(root.subject.as_ref()) == issuer && is_short(&root.subject_public_key_info))
    };
    let mut chain = intermediates.iter().chain([certificate]);
    // If no key is too short, a bad signature means a CA with the same name but a different key.
    if chain.any(|it| has_short_key(it) || has_short_root_key(it)) {
        short_key_error()
    } else {
        CertificateError::UnknownIssuer.into()
    }
}

/// Rejects a handshake certificate whose key is too short.
pub(super) fn check_key(certificate: &CertificateDer<'_>) -> Result<(), Error> {
    if has_short_key(certificate) { Err(short_key_error()) } else { Ok(()) }
}

fn short_key_error() -> Error {
    CertificateError::Other(OtherError(Arc::new(TlsProblem::ShortKey))).into()
}

fn has_short_key(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate)
        .is_ok_and(|(_, it)| der_value(it.public_key().raw).is_some_and(|(key, _)| is_short(key)))
}

/// Whether `key`, the contents of a `SubjectPublicKeyInfo`, is an RSA key of less than 2048 bits.
fn is_short(key: &[u8]) -> bool {
    let modulus = || {
        let (_, key_bits) = der_value(key).filter(|(kind, _)| *kind == alg_id::RSA_ENCRYPTION.as_ref())?;
        Some(der_value(der_value(der_bit_string(key_bits)?)?.0)?.0)
    };
    modulus().is_some_and(|modulus| modulus.len() < MODULUS_MIN)
}
