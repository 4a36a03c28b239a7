//! The names in a certificate, and its expiry.

use std::net::IpAddr;

use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// Returns a certificate's common names, then its alternative names (DNS, URI, email and IP), without duplicates. Empty
/// if the certificate cannot be parsed. Trust the names only after a verifier has accepted the certificate.
pub fn names(certificate: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let common_names = certificate.subject().iter_common_name().filter_map(|name| Some(name.as_str().ok()?.to_owned()));
    let alt_names = certificate.subject_alternative_name().ok().flatten();
    let alt_names = alt_names.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| {
        Some(match name {
            GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => (*name).to_owned(),
            GeneralName::IPAddress(bytes) => match (<[u8; 4]>::try_from(*bytes), <[u8; 16]>::try_from(*bytes)) {
                (Ok(v4), _) => IpAddr::from(v4).to_string(),
                (_, Ok(v6)) => IpAddr::from(v6).to_string(),
                _ => return None,
            },
            _ => return None,
        })
    });
    let mut names: Vec<String> = Vec::new();
    for name in common_names.chain(alt_names) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns the start and end of a certificate's validity as Unix timestamps, or `None` if it cannot be parsed.
pub fn validity(certificate: &[u8]) -> Option<(i64, i64)> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some((certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp()))
}
