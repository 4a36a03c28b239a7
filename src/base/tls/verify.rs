//! Verifies client and server certificates. Directly trusted certificates are checked first. The rest go to `webpki`,
//! except for the kinds that it always rejects but Go accepts, which have their own check.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_native_certs::CertificateResult;

use super::issued::{self, Issuers};
use super::pinned::{self, Purpose};
use super::{ExpectedAddress, refusal};

/// Trusted certificates, both as CAs and for exact matches.
#[derive(Debug, Clone)]
pub(super) struct TrustedCertificates {
    pub(super) roots: RootCertStore,
    /// The BLAKE3 hashes of the certificates.
    pub(super) pinned_hashes: BTreeSet<[u8; 32]>,
}

impl TrustedCertificates {
    /// Collects system CAs. Unreadable ones are ignored, as in other programs.
    pub(super) fn from_readable(results: Vec<CertificateResult>) -> Self {
        let mut trusted = Self { roots: RootCertStore::empty(), pinned_hashes: BTreeSet::new() };
        for CertificateResult { certs, errors, .. } in results {
            for error in errors {
                tracing::debug!(%error, "failed to read a system CA certificate");
            }
            for error in certs.into_iter().filter_map(|certificate| trusted.add(certificate).err()) {
                tracing::debug!(%error, "ignoring an invalid system CA certificate");
            }
        }
        trusted
    }

    pub(super) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let hash = *blake3::hash(&certificate).as_bytes();
        self.roots.add(certificate)?;
        self.pinned_hashes.insert(hash);
        Ok(())
    }
}

fn is_pinned(pinned_hashes: &BTreeSet<[u8; 32]>, certificate: &CertificateDer<'_>) -> bool {
    pinned_hashes.contains(blake3::hash(certificate).as_bytes())
}

/// Verifies server certificates.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    provider: Arc<CryptoProvider>,
    trust: ServerTrust,
    expected: Option<ExpectedAddress>,
}

/// The servers that a client trusts.
#[derive(Debug)]
enum ServerTrust {
    /// Verification is disabled.
    Any,
    /// The system CAs, loaded on first use because most agents never need them, and again after a rejection.
    System(Mutex<Option<TrustStore>>),
    /// The configured CAs.
    Configured(TrustStore),
}

#[derive(Debug)]
struct TrustStore {
    pinned_hashes: BTreeSet<[u8; 32]>,
    roots: Arc<RootCertStore>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl TrustStore {
    fn new(trusted: TrustedCertificates, provider: &Arc<CryptoProvider>) -> Result<Self, Error> {
        let roots = Arc::new(trusted.roots);
        let builder = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let webpki = builder.build().map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { pinned_hashes: trusted.pinned_hashes, roots, webpki })
    }

    fn load_system(provider: &Arc<CryptoProvider>) -> Option<Self> {
        Self::new(TrustedCertificates::from_readable(vec![rustls_native_certs::load_native_certs()]), provider).ok()
    }
}

impl ServerVerifier {
    pub(super) fn insecure(provider: &Arc<CryptoProvider>) -> Self {
        Self { provider: Arc::clone(provider), trust: ServerTrust::Any, expected: None }
    }

    pub(super) fn with_system_roots(provider: &Arc<CryptoProvider>) -> Self {
        Self { provider: Arc::clone(provider), trust: ServerTrust::System(Mutex::default()), expected: None }
    }

    pub(super) fn with_roots(trusted: TrustedCertificates, provider: &Arc<CryptoProvider>) -> Result<Self, Error> {
        let trust_store = TrustStore::new(trusted, provider)?;
        Ok(Self { provider: Arc::clone(provider), trust: ServerTrust::Configured(trust_store), expected: None })
    }

    pub(super) fn with_expected_address(self, expected: Option<ExpectedAddress>) -> Self {
        Self { expected, ..self }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // A proxy or the target of a redirect is verified by its own name.
        let expected = self.expected.as_ref().filter(|expected| expected.host == *server_name);
        let server_name = expected.map_or(server_name, |expected| &expected.address);
        let verify = |TrustStore { pinned_hashes, roots, webpki }: &TrustStore| {
            if is_pinned(pinned_hashes, end_entity) {
                pinned::check(end_entity, Purpose::Server, now)?;
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                return Ok(ServerCertVerified::assertion());
            }
            let refine_error = |error| refusal::root_cause(error, end_entity, intermediates, roots);
            if issued::is_unsupported_by_webpki(end_entity) {
                let algorithms = &self.provider.signature_verification_algorithms;
                let issuers = Issuers { roots, intermediates, algorithms };
                issuers.check(end_entity, Purpose::Server, now).map_err(refine_error)?;
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                return Ok(ServerCertVerified::assertion());
            }
            let outcome = webpki.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
            outcome.map_err(refine_error)
        };
        match &self.trust {
            ServerTrust::Any => Ok(ServerCertVerified::assertion()),
            ServerTrust::Configured(trust_store) => verify(trust_store),
            ServerTrust::System(trust_store) => {
                let mut trust_store = trust_store.lock();
                if let Some(Ok(verified)) = trust_store.as_ref().map(verify) {
                    return Ok(verified);
                }
                *trust_store = TrustStore::load_system(&self.provider).or(trust_store.take());
                verify(trust_store.as_ref().ok_or(CertificateError::UnknownIssuer)?)
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refusal::check_key(cert)?;
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refusal::check_key(cert)?;
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies client certificates.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pinned_hashes: BTreeSet<[u8; 32]>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    webpki: Arc<dyn ClientCertVerifier>,
}

impl ClientVerifier {
    pub(super) fn with_roots(trusted: TrustedCertificates, provider: &Arc<CryptoProvider>) -> Result<Self, Error> {
        let roots = Arc::new(trusted.roots);
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let webpki = builder.build().map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { pinned_hashes: trusted.pinned_hashes, roots, provider: Arc::clone(provider), webpki })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.webpki.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.webpki.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if is_pinned(&self.pinned_hashes, end_entity) {
            pinned::check(end_entity, Purpose::Client, now)?;
            return Ok(ClientCertVerified::assertion());
        }
        let refine_error = |error| refusal::root_cause(error, end_entity, intermediates, &self.roots);
        if issued::is_unsupported_by_webpki(end_entity) {
            let algorithms = &self.provider.signature_verification_algorithms;
            let issuers = Issuers { roots: &self.roots, intermediates, algorithms };
            issuers.check(end_entity, Purpose::Client, now).map_err(refine_error)?;
            return Ok(ClientCertVerified::assertion());
        }
        self.webpki.verify_client_cert(end_entity, intermediates, now).map_err(refine_error)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refusal::check_key(cert)?;
        match issued::legacy_public_key(cert) {
            Some(key) => issued::verify_handshake(&key, message, dss, &self.provider.signature_verification_algorithms),
            None => self.webpki.verify_tls12_signature(message, cert, dss),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        refusal::check_key(cert)?;
        let algorithms = &self.provider.signature_verification_algorithms;
        match issued::legacy_public_key(cert) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, dss, algorithms),
            None => self.webpki.verify_tls13_signature(message, cert, dss),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
