//! Accepts CA-issued certificates that `webpki` always rejects: those with `CA:TRUE`, and X.509 version 1 certificates,
//! which old CAs still issue to clients. Go accepts both.
//!
//! The chain is verified as in `webpki`: each issuer must be allowed to sign, be currently valid, and have signed the
//! certificate below it. CAs with name constraints are not accepted here.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::X509Certificate;
use x509_parser::x509::X509Version;

use super::pinned::{self, Purpose};

/// The maximum number of intermediate certificates, as in `webpki`.
const INTERMEDIATES_MAX: usize = 6;

/// The certificates and algorithms available for building a certificate chain.
pub(super) struct Issuers<'a> {
    pub(super) roots: &'a RootCertStore,
    /// The intermediate certificates that the peer sent.
    pub(super) intermediates: &'a [CertificateDer<'a>],
    pub(super) algorithms: &'a WebPkiSupportedAlgorithms,
}

/// Whether `webpki` rejects this kind of certificate regardless of its signature.
pub(super) fn is_unsupported_by_webpki(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, it)| it.is_ca() || it.version() != X509Version::V3)
}

impl Issuers<'_> {
    /// Verifies a certificate and its chain, but not its name.
    pub(super) fn check(&self, certificate: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> Result<(), Error> {
        pinned::check(certificate, purpose, now)?;
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        if !has_only_known_critical_extensions(&parsed) {
            return Err(CertificateError::UnhandledCriticalExtension.into());
        }
        let algorithm = der_value(certificate).and_then(|(body, _)| Some(der_value(der_value(body)?.1)?.0));
        if !self.algorithms.all.iter().any(|it| Some(it.signature_alg_id().as_ref()) == algorithm) {
            let signature_algorithm_id = algorithm.unwrap_or_default().to_vec();
            let supported_algorithms = Vec::new();
            return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id,
                supported_algorithms,
            }
            .into());
        }
        if self.verify_issued(certificate, &parsed, purpose, now, 0) {
            Ok(())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    /// Whether the certificate chains to a trusted root, directly or through the intermediates that the peer sent.
    fn verify_issued(
        &self,
        certificate: &[u8],
        parsed: &X509Certificate<'_>,
        purpose: Purpose,
        now: UnixTime,
        depth: usize,
    ) -> bool {
        let Some((issuer, _)) = der_value(parsed.issuer().as_raw()) else { return false };
        let matching_roots = self.roots.roots.iter().filter(|root| root.subject.as_ref() == issuer);
        let mut unconstrained = matching_roots.filter(|root| root.name_constraints.is_none());
        if unconstrained.any(|root| self.has_signed(&root.subject_public_key_info, certificate)) {
            return true;
        }
        depth < INTERMEDIATES_MAX
            && self.intermediates.iter().any(|intermediate| {
                let Ok((_, issuer_cert)) = X509Certificate::from_der(intermediate) else { return false };
                issuer_cert.subject().as_raw() == parsed.issuer().as_raw()
                    && may_sign(&issuer_cert, depth)
                    && pinned::check_validity(&issuer_cert, now).is_ok()
                    && pinned::allows_purpose(&issuer_cert, purpose)
                    && der_value(issuer_cert.public_key().raw).is_some_and(|(key, _)| self.has_signed(key, certificate))
                    && self.verify_issued(intermediate, &issuer_cert, purpose, now, depth + 1)
            })
    }

    /// Whether the holder of this key (the inside of a `SubjectPublicKeyInfo`) has signed a certificate.
    fn has_signed(&self, key: &[u8], certificate: &[u8]) -> bool {
        let split_certificate = || {
            let (body, _) = der_value(certificate)?;
            let (_, after_tbs) = der_value(body)?;
            let (algorithm, signature_der) = der_value(after_tbs)?;
            Some((&body[..body.len() - after_tbs.len()], algorithm, der_bit_string(signature_der)?))
        };
        split_certificate().is_some_and(|(message, algorithm, signature)| {
            let mut candidates = self.algorithms.all.iter().filter(|it| it.signature_alg_id().as_ref() == algorithm);
            candidates.any(|it| is_valid_signature(*it, key, message, signature))
        })
    }
}

/// Whether the holder of this key made a signature with this algorithm.
fn is_valid_signature(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let parts = der_value(key).and_then(|(key_algorithm, rest)| Some((key_algorithm, der_bit_string(rest)?)));
    parts.is_some_and(|(key_algorithm, key)| {
        algorithm.public_key_alg_id().as_ref() == key_algorithm
            && algorithm.verify_signature(key, message, signature).is_ok()
    })
}

/// Returns the public key of an X.509 version 1 or 2 certificate, which `webpki` cannot parse.
pub(super) fn legacy_public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let is_legacy = parsed.version() != X509Version::V3;
    is_legacy.then(|| SubjectPublicKeyInfoDer::from(parsed.public_key().raw.to_vec()))
}

/// Verifies a TLS 1.2 handshake signature with a raw public key.
pub(super) fn verify_handshake(
    key: &SubjectPublicKeyInfoDer<'_>,
    message: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let scheme_entries = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let mut candidates = scheme_entries.flat_map(|(_, algorithms)| algorithms.iter());
    let (key, _) = der_value(key).ok_or(CertificateError::BadEncoding)?;
    if candidates.any(|algorithm| is_valid_signature(*algorithm, key, message, signed.signature())) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Whether a certificate may act as a CA. `depth` is the number of intermediates between it and the leaf.
fn may_sign(ca: &X509Certificate<'_>, depth: usize) -> bool {
    let is_unconstrained = |extension: &ParsedExtension<'_>| !matches!(extension, ParsedExtension::NameConstraints(_));
    let constraints = ca.basic_constraints().ok().flatten();
    let allows_depth = |max_depth: Option<u32>| {
        max_depth.is_none_or(|max_depth| usize::try_from(max_depth).is_ok_and(|max_depth| depth <= max_depth))
    };
    ca.version() == X509Version::V3
        && constraints.is_some_and(|it| it.value.ca && allows_depth(it.value.path_len_constraint))
        && ca.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()))
        && ca.extensions().iter().all(|extension| is_unconstrained(extension.parsed_extension()))
        && has_only_known_critical_extensions(ca)
}

/// Whether there are no unknown critical extensions.
fn has_only_known_critical_extensions(certificate: &X509Certificate<'_>) -> bool {
    let is_unknown = |extension: &ParsedExtension<'_>| {
        matches!(extension, ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. })
    };
    !certificate.extensions().iter().any(|it| it.critical && is_unknown(it.parsed_extension()))
}

/// The first DER value in these bytes, and the bytes after it.
pub(super) fn der_value(der: &[u8]) -> Option<(&[u8], &[u8])> {
    Any::from_der(der).ok().map(|(rest, any)| (any.data, rest))
}

/// The contents of a DER bit string without unused bits.
pub(super) fn der_bit_string(der: &[u8]) -> Option<&[u8]> {
    der_value(der)?.0.strip_prefix(&[0])
}
