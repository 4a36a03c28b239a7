//! Tests of handshakes between our client and our server.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use rcgen::SigningKey as _;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConfig, ServerConnection, StreamOwned};
use tempfile::TempDir;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::*;

/// A self-signed certificate, as `openssl req -x509` makes it.
struct Own {
    names: &'static [&'static str],
    usages: Vec<KeyUsagePurpose>,
    purposes: Vec<ExtendedKeyUsagePurpose>,
    years: (i32, i32),
}

impl Default for Own {
    fn default() -> Self {
        Self { names: &["localhost"], usages: Vec::new(), purposes: Vec::new(), years: (2000, 4000) }
    }
}

impl Own {
    /// Writes `<name>.pem` and `<name>.key`.
    fn write(self, dir: &Path, name: &str) {
        let names: Vec<String> = self.names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, "own");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = self.usages;
        params.extended_key_usages = self.purposes;
        params.not_before = rcgen::date_time_ymd(self.years.0, 1, 1);
        params.not_after = rcgen::date_time_ymd(self.years.1, 1, 1);
        let own = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        std::fs::write(dir.join(format!("{name}.pem")), own.pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), own.key().serialize_pem()).unwrap();
    }
}

/// Connects a client to a server and returns the client's error, if there is one.
fn try_handshake(dir: &Path, client: &Client, server: &str, clients: Option<&str>) -> Result<(), std::io::Error> {
    try_handshake_with(rustls::ALL_VERSIONS, dir, client, server, clients)
}

fn try_handshake_with(
    versions: &[&'static rustls::SupportedProtocolVersion],
    dir: &Path,
    client: &Client,
    server: &str,
    clients: Option<&str>,
) -> Result<(), std::io::Error> {
    let chain = certificates("cert", &dir.join(format!("{server}.pem"))).unwrap();
    let key = private_key(&dir.join(format!("{server}.key"))).unwrap();
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions).unwrap();
    let builder = match clients {
        Some(file) => builder
            .with_client_cert_verifier(Authorities::File(dir.join(format!("{file}.pem"))).client_verifier().unwrap()),
        None => builder.with_no_client_auth(),
    };
    let config = Arc::new(builder.with_single_cert(chain, key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let serving = std::thread::spawn(move || {
        let (socket, _) = listener.accept().unwrap();
        let mut stream = StreamOwned::new(ServerConnection::new(config).unwrap(), socket);
        let mut byte = [0];
        if stream.read_exact(&mut byte).is_ok() {
            drop(stream.write_all(&byte));
        }
        // The alert may still have to be sent.
        drop(stream.flush());
    });
    let name = ServerName::try_from("localhost").unwrap();
    let connection = ClientConnection::new(Arc::new(client.config().unwrap()), name).unwrap();
    let mut stream = StreamOwned::new(connection, TcpStream::connect(address).unwrap());
    let outcome = stream.write_all(b"x").and_then(|()| stream.read_exact(&mut [0]));
    drop(stream);
    serving.join().unwrap();
    outcome
}

fn trusting(dir: &Path, authority: &str) -> Client {
    Client { authorities: Some(Authorities::File(dir.join(format!("{authority}.pem")))), ..Client::default() }
}

fn showing(dir: &Path, client: Client, identity: &str) -> Client {
    let file = |end: &str| dir.join(format!("{identity}.{end}"));
    Client { identity: Some((file("pem"), file("key"))), ..client }
}

#[test]
fn a_certificate_that_is_trusted_by_itself_may_be_an_authority() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    Own::default().write(dir, "server");
    Own::default().write(dir, "client");
    Own::default().write(dir, "stranger");
    try_handshake(dir, &trusting(dir, "server"), "server", None).unwrap();
    let directory = Client { authorities: Some(Authorities::Directory(dir.to_owned())), ..Client::default() };
    std::fs::remove_file(dir.join("stranger.pem")).unwrap();
    try_handshake(dir, &directory, "server", None).unwrap();
    try_handshake(dir, &showing(dir, trusting(dir, "server"), "client"), "server", Some("client")).unwrap();

    // The same name and another key.
    Own::default().write(dir, "stranger");
    let error = try_handshake(dir, &trusting(dir, "stranger"), "server", None).unwrap_err();
    assert_eq!(tls_problem(&error, false), Some(TlsProblem::UnknownAuthority), "{error}");
    assert_eq!(causes(&error), "certificate signed by unknown authority");
    let client = showing(dir, trusting(dir, "server"), "stranger");
    let error = try_handshake(dir, &client, "server", Some("client")).unwrap_err();
    assert_eq!(tls_problem(&error, true), Some(TlsProblem::Refused), "{error}");
    try_handshake(dir, &Client { verify: false, ..Client::default() }, "server", None).unwrap();
}

#[test]
fn a_pinned_certificate_is_still_checked_for_name_validity_and_usage() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    let refused = |own: Own, words: &str| {
        own.write(dir, "server");
        let error = try_handshake(dir, &trusting(dir, "server"), "server", None).unwrap_err();
        let error = format!("{error}: {:?}", super::explain(&error));
        assert!(error.contains(words), "{words}: {error}");
    };
    refused(Own { names: &["elsewhere.example"], ..Own::default() }, "not valid for name \"localhost\"");
    refused(Own { years: (2000, 2001), ..Own::default() }, "has expired");
    refused(Own { years: (3000, 3001), ..Own::default() }, "is not yet valid");
    refused(Own { usages: vec![KeyUsagePurpose::KeyCertSign], ..Own::default() }, "InvalidPurpose");
    refused(Own { purposes: vec![ExtendedKeyUsagePurpose::ClientAuth], ..Own::default() }, "InvalidPurpose");
    let both = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    let purposes = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Own { usages: both, purposes, ..Own::default() }.write(dir, "server");
    try_handshake(dir, &trusting(dir, "server"), "server", None).unwrap();

    // The same for the certificate of a client.
    Own { purposes: vec![ExtendedKeyUsagePurpose::ServerAuth], ..Own::default() }.write(dir, "client");
    let client = showing(dir, trusting(dir, "server"), "client");
    assert!(try_handshake(dir, &client, "server", Some("client")).is_err());
    Own { purposes: vec![ExtendedKeyUsagePurpose::ClientAuth], ..Own::default() }.write(dir, "client");
    try_handshake(dir, &client, "server", Some("client")).unwrap();
}

type Authority = CertifiedIssuer<'static, KeyPair>;

fn params(name: &str, own: Own) -> CertificateParams {
    let names: Vec<String> = own.names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = own.usages;
    params.extended_key_usages = own.purposes;
    params.not_before = rcgen::date_time_ymd(own.years.0, 1, 1);
    params.not_after = rcgen::date_time_ymd(own.years.1, 1, 1);
    params
}

fn authority(dir: &Path, name: &str) -> Authority {
    let own = Own { names: &[], ..Own::default() };
    let authority = CertifiedIssuer::self_signed(params("authority", own), KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.join(format!("{name}.pem")), authority.pem()).unwrap();
    authority
}

/// Writes `<name>.pem` and `<name>.key` of a certificate with `CA:TRUE`, and the other certificates for the other side.
fn issue(dir: &Path, name: &str, own: Own, by: &Authority, between: &str) {
    let issued = CertifiedIssuer::signed_by(params(name, own), KeyPair::generate().unwrap(), by).unwrap();
    std::fs::write(dir.join(format!("{name}.pem")), issued.pem() + between).unwrap();
    std::fs::write(dir.join(format!("{name}.key")), issued.key().serialize_pem()).unwrap();
}

#[test]
fn a_certificate_from_a_trusted_authority_may_be_an_authority_itself() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    let known = authority(dir, "known");
    let trusting = trusting(dir, "known");
    issue(dir, "server", Own::default(), &known, "");
    issue(dir, "client", Own::default(), &known, "");
    try_handshake(dir, &trusting, "server", None).unwrap();
    try_handshake(dir, &showing(dir, trusting.clone(), "client"), "server", Some("known")).unwrap();
    // With one intermediate certificate.
    let own = Own { names: &[], ..Own::default() };
    let between = CertifiedIssuer::signed_by(params("between", own), KeyPair::generate().unwrap(), &known).unwrap();
    issue(dir, "server", Own::default(), &between, &between.pem());
    try_handshake(dir, &trusting, "server", None).unwrap();
    issue(dir, "server", Own::default(), &between, "");
    assert_eq!(
        tls_problem(&try_handshake(dir, &trusting, "server", None).unwrap_err(), false),
        Some(TlsProblem::UnknownAuthority)
    );

    let refused = |own: Own, by: &Authority, words: &str| {
        issue(dir, "server", own, by, "");
        let error = try_handshake(dir, &trusting, "server", None).unwrap_err();
        let error = format!("{error}: {:?}", super::explain(&error));
        assert!(error.contains(words), "{words}: {error}");
    };
    refused(Own { names: &["elsewhere.example"], ..Own::default() }, &known, "not valid for name \"localhost\"");
    refused(Own { years: (2000, 2001), ..Own::default() }, &known, "has expired");
    refused(Own { purposes: vec![ExtendedKeyUsagePurpose::ClientAuth], ..Own::default() }, &known, "InvalidPurpose");
    // The same name, but another key.
    refused(Own::default(), &authority(dir, "other"), "UnknownIssuer");
}

/// Encodes one DER value.
fn der(tag: u8, content: &[&[u8]]) -> Vec<u8> {
    let content = content.concat();
    let long = u16::try_from(content.len()).unwrap().to_be_bytes();
    [&[tag, 0x82], long.as_slice(), &content].concat()
}

/// A certificate from before extensions existed, as `openssl x509 -req` creates without an extension file.
fn issue_old(dir: &Path, name: &str, by: &Authority) {
    let key = KeyPair::generate().unwrap();
    let modern = params(name, Own::default()).signed_by(&key, by).unwrap();
    let (_, modern) = X509Certificate::from_der(modern.der()).unwrap();
    // ecdsa-with-SHA256
    let algorithm = der(0x30, &[&[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]]);
    let time = |year: &str| der(0x18, &[format!("{year}0101000000Z").as_bytes()]);
    let times = der(0x30, &[&time("2000"), &time("4000")]);
    let parts = [&[2, 1, 7], algorithm.as_slice(), modern.issuer().as_raw(), &times, modern.subject().as_raw()];
    let inner = der(0x30, &[&parts.concat(), modern.public_key().raw]);
    let signature = by.key().sign(&inner).unwrap();
    let whole = der(0x30, &[&inner, &algorithm, &der(3, &[&[0], &signature])]);
    let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, whole);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    std::fs::write(dir.join(format!("{name}.pem")), pem).unwrap();
    std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
}

#[test]
fn clients_may_show_a_certificate_without_extensions() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    Own::default().write(dir, "server");
    let known = authority(dir, "known");
    let client = showing(dir, trusting(dir, "server"), "client");
    for version in rustls::ALL_VERSIONS {
        issue_old(dir, "client", &known);
        try_handshake_with(&[*version], dir, &client, "server", Some("known")).unwrap();
        // Another authority with the same name.
        issue_old(dir, "client", &authority(dir, "other"));
        let error = try_handshake_with(&[*version], dir, &client, "server", Some("known")).unwrap_err();
        assert_eq!(tls_problem(&error, true), Some(TlsProblem::Refused), "{error}");
    }
    // A key that does not belong to the certificate.
    Own::default().write(dir, "other");
    std::fs::copy(dir.join("other.key"), dir.join("client.key")).unwrap();
    assert!(client.config().is_err());
}

#[test]
fn a_server_that_hung_up_is_asked_why() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    Own::default().write(dir, "server");
    Own::default().write(dir, "client");
    let chain = certificates("cert", &dir.join("server.pem")).unwrap();
    let key = private_key(&dir.join("server.key")).unwrap();
    let verifier = Authorities::File(dir.join("client.pem")).client_verifier().unwrap();
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(builder.with_client_cert_verifier(verifier).with_single_cert(chain, key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        while let Ok((socket, _)) = listener.accept() {
            let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), socket);
            drop(stream.read(&mut [0]));
        }
    });
    let probe = |client: &Client, shown| Probe::new("127.0.0.1", port, "localhost", shown, &client.config().unwrap());
    let nobody = trusting(dir, "server");
    assert_eq!(probe(&nobody, false).reason(), Some(TlsProblem::ClientCertificateRequired));
    assert!(Probe::for_anybody("localhost", port).unwrap().speaks_tls());

    // A server with plain HTTP.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        while let Ok((mut socket, _)) = listener.accept() {
            drop(socket.read(&mut [0; 16]));
            drop(socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n"));
        }
    });
    assert!(!Probe::for_anybody("localhost", port).unwrap().speaks_tls());
    let probe = Probe::new("127.0.0.1", port, "localhost", false, &nobody.config().unwrap());
    assert_eq!(probe.reason(), Some(TlsProblem::ServerIsPlain));
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    std::fs::write(dir.join("empty.pem"), "no certificate\n").unwrap();
    let error = trusting(dir, "none").config().unwrap_err().to_string();
    assert!(error.starts_with("`ca_cert` ") && error.contains("none.pem: No such file"), "{error}");
    let error = trusting(dir, "empty").config().unwrap_err().to_string();
    assert!(error.contains("there is no certificate in PEM form in it"), "{error}");
    let directory = Client { authorities: Some(Authorities::Directory(dir.to_owned())), ..Client::default() };
    assert!(directory.config().unwrap_err().to_string().starts_with("`ca_path` "));
    let error = showing(dir, Client::default(), "none").config().unwrap_err().to_string();
    assert!(error.starts_with("`cert` "), "{error}");
}

#[test]
fn the_names_of_a_certificate_are_read_in_their_order() {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, "ops");
    params.subject_alt_names = vec![
        rcgen::SanType::DnsName("ops.example".try_into().unwrap()),
        rcgen::SanType::URI("spiffe://edge/ops".try_into().unwrap()),
        rcgen::SanType::IpAddress("10.0.0.1".parse().unwrap()),
        rcgen::SanType::DnsName("ops".try_into().unwrap()),
    ];
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    assert_eq!(super::names(certificate.der()), ["ops", "ops.example", "spiffe://edge/ops", "10.0.0.1"]);
    assert!(super::names(b"no certificate").is_empty());
}

#[test]
fn an_unsupported_key_is_refused_with_the_supported_kinds() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("p521.key");
    // Says that it is for P-521, and has no content.
    let text = "-----BEGIN PRIVATE KEY-----\nMBkCAQAwEAYHKoZIzj0CAQYFK4EEACMEAjAA\n-----END PRIVATE KEY-----\n";
    std::fs::write(&path, text).unwrap();
    let error = private_key(&path).unwrap_err().to_string();
    assert!(error.contains("ECDSA with P-256, P-384 or P-521") && error.contains("damaged"), "{error}");
}

#[test]
fn pem_files_are_read_as_people_save_them() {
    let dir = TempDir::new().unwrap();
    Own::default().write(dir.path(), "own");
    let (cert, key) = (dir.path().join("own.pem"), dir.path().join("own.key"));
    let expected = (super::certificates("cert", &cert).unwrap(), super::private_key(&key).unwrap());
    let texts = [&cert, &key].map(|path| std::fs::read_to_string(path).unwrap());
    let forms: [fn(&str) -> Vec<u8>; 5] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("  {}", text.replace('\n', " \n  ")).into_bytes(),
        |text| [b"friendlyName: caf\xe9\n", text.as_bytes()].concat(),
        |text| text.trim_end().into(),
    ];
    for (number, form) in forms.into_iter().enumerate() {
        std::fs::write(&cert, form(&texts[0]).repeat(2)).unwrap();
        std::fs::write(&key, form(&texts[1])).unwrap();
        assert_eq!(
            super::certificates("cert", &cert).unwrap(),
            [expected.0.clone(), expected.0.clone()].concat(),
            "{number}"
        );
        assert_eq!(super::private_key(&key).unwrap(), expected.1, "{number}");
    }
}

#[test]
fn the_error_about_a_damaged_key_has_nothing_of_the_key() {
    let dir = TempDir::new().unwrap();
    let (text, path) = (KeyPair::generate().unwrap().serialize_pem(), dir.path().join("key"));
    for (damaged, why) in [
        (text.replace('\n', " "), "its line ends are lost"),
        (text.replace('\n', "\\n"), "its line ends are lost"),
        (text.replace('\n', ""), "its line ends are lost"),
        (text.replacen("-----\n", "-----", 1), "a line -----BEGIN does not end"),
        (text[..100].to_owned(), "a line -----END is missing"),
        (text.replacen("-----\n", "-----\n!", 1), "the text between"),
    ] {
        std::fs::write(&path, damaged).unwrap();
        for error in [super::private_key(&path).unwrap_err(), super::certificates("cert", &path).unwrap_err()] {
            assert!(error.why.starts_with(why) && error.why.len() < 160, "{error}");
        }
    }
    let inline = super::private_key(Path::new(&text)).unwrap_err().to_string();
    assert!(!inline.contains(text.lines().nth(1).unwrap()), "{inline}");
}
