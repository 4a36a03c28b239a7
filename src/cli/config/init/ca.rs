//! The certificate authority of a cluster, and the certificates that it issues for the API.

use std::net::IpAddr;
use std::time::SystemTime;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::DnsName;
use x509_parser::extensions::GeneralName;

use super::machine::Machine;

const CA_LIFETIME: SignedDuration = SignedDuration::from_hours(20 * 365 * 24);
/// Apple platforms reject server certificates that are valid for more than 825 days.
const CERTIFICATE_LIFETIME: SignedDuration = SignedDuration::from_hours(2 * 365 * 24);
/// How far certificates are backdated to tolerate clock skew.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_hours(24);

/// The cluster CA. The name is derived from the key, so the key is enough to load it.
pub(super) struct CertificateAuthority {
    key: KeyPair,
    name: String,
}

impl CertificateAuthority {
    /// Loads the CA from its PEM-encoded private key.
    pub(super) fn load(key: &str) -> Result<Self, String> {
        let key = parse_key(key)?;
        let name = format!("Quorate CA {}", &blake3::hash(key.public_key_raw()).to_hex()[..16]);
        Ok(Self { key, name })
    }

    /// Returns the PEM-encoded CA certificate.
    pub(super) fn ca_certificate(&self, now: Timestamp) -> Result<String, String> {
        Ok(self.ca_parameters(now).self_signed(&self.key).map_err(|error| error.to_string())?.pem())
    }

    /// Issues a PEM-encoded server certificate for `key`. The first SAN is the machine's address.
    pub(super) fn issue(&self, machine: &Machine, key: &str, now: Timestamp) -> Result<String, String> {
        let mut names = vec![machine.host.clone()];
        if DnsName::try_from(machine.id.as_str()).is_ok() {
            names.push(machine.id.clone());
        }
        names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        let mut params = parameters(&machine.id, now, CERTIFICATE_LIFETIME);
        params.subject_alt_names = CertificateParams::new(names).map_err(|error| error.to_string())?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(self.ca_parameters(now), &self.key);
        Ok(params.signed_by(&parse_key(key)?, &issuer).map_err(|error| error.to_string())?.pem())
    }

    pub(super) fn has_issued(&self, certificate: &Certificate) -> bool {
        certificate.issuer == format!("CN={}", self.name)
    }

    fn ca_parameters(&self, now: Timestamp) -> CertificateParams {
        let mut params = parameters(&self.name, now, CA_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }
}

fn parameters(name: &str, now: Timestamp, lifetime: SignedDuration) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = (SystemTime::UNIX_EPOCH + (now - CLOCK_TOLERANCE).as_duration().unsigned_abs()).into();
    parameters.not_after = (SystemTime::UNIX_EPOCH + (now + lifetime).as_duration().unsigned_abs()).into();
    // The default serial number is derived from the key. Renewals reuse the key, and browsers reject duplicate serials.
    parameters.serial_number = Some(uuid::Uuid::new_v4().as_bytes().to_vec().into());
    parameters
}

/// Generates a PEM-encoded P-256 private key.
pub(super) fn new_key() -> Result<String, String> {
    // rcgen's default is P-384, which makes every handshake slower.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
    Ok(key.map_err(|error| format!("failed to generate a key: {error}"))?.serialize_pem())
}

fn parse_key(pem: &str) -> Result<KeyPair, String> {
    KeyPair::from_pem(pem).map_err(|_| "not an unencrypted PEM private key: restore the original file".to_owned())
}

/// The certificate fields needed for renewal.
pub(super) struct Certificate {
    issuer: String,
    /// The first subject alternative name, or an empty string.
    pub(super) host: String,
    pub(super) expires: Timestamp,
}

impl Certificate {
    pub(super) fn parse(pem: &str) -> Option<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let host = match names.and_then(|names| names.value.general_names.first()) {
            Some(GeneralName::DNSName(name)) => (*name).to_owned(),
            Some(GeneralName::IPAddress(bytes)) => match <[u8; 4]>::try_from(*bytes) {
                Ok(v4) => IpAddr::from(v4).to_string(),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(*bytes).ok()?).to_string(),
            },
            _ => String::new(),
        };
        let expires = Timestamp::from_second(certificate.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX);
        Some(Self { issuer: certificate.issuer().to_string(), host, expires })
    }
}
