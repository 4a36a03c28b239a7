//! Checks certificates that the user trusts directly, without a CA.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The purpose of the certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// Checks a certificate's validity period and key usage. `CA:TRUE` is allowed.
pub(super) fn check(certificate: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    let encoding_error = |_| Error::InvalidCertificate(CertificateError::BadEncoding);
    let (_, certificate) = X509Certificate::from_der(certificate.as_ref()).map_err(encoding_error)?;
    check_validity(&certificate, now)?;
    // A certificate without key usage may be used for everything. Otherwise it needs a usage for handshakes, as in
    // OpenSSL.
    let usage = certificate.key_usage().map_err(|_| Error::from(CertificateError::BadEncoding))?;
    let is_usage_allowed = usage.is_none_or(|it| match purpose {
        Purpose::Server => it.value.digital_signature() || it.value.key_encipherment() || it.value.key_agreement(),
        Purpose::Client => it.value.digital_signature() || it.value.key_agreement(),
    });
    if is_usage_allowed && allows_purpose(&certificate, purpose) {
        Ok(())
    } else {
        Err(CertificateError::InvalidPurpose.into())
    }
}

/// Checks the validity period.
pub(super) fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// Checks the extended key usage.
pub(super) fn allows_purpose(certificate: &X509Certificate<'_>, purpose: Purpose) -> bool {
    let extended_usage = certificate.extended_key_usage();
    extended_usage.is_ok_and(|usage| {
        usage.is_none_or(|it| match purpose {
            Purpose::Server => it.value.any || it.value.server_auth,
            Purpose::Client => it.value.any || it.value.client_auth,
        })
    })
}

/// Whether the certificate is its own issuer.
pub(super) fn is_self_issued(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate.as_ref())
        .is_ok_and(|(_, certificate)| certificate.issuer().as_raw() == certificate.subject().as_raw())
}
