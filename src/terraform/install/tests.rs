use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use test_support::server::{self, Response};
use zip::write::SimpleFileOptions;

use super::*;

const PROGRAM: &[u8] = b"#!/bin/sh\necho '{\"terraform_version\": \"1.9.8\"}'\n";

#[tokio::test]
async fn the_newest_release_is_installed_ready_to_run() {
    let base = serve("1.9.8", &archive("terraform"), None);
    let root = tempfile::tempdir().unwrap();
    let into = root.path().join("bin");
    let path = install(&base, None, &into).await.unwrap();
    assert_eq!((path.clone(), std::fs::read(&path).unwrap()), (into.join("terraform"), PROGRAM.to_vec()));
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o100, 0o100);
    assert_eq!(std::fs::read_dir(&into).unwrap().count(), 1, "no draft stays");
}

#[tokio::test]
async fn a_configured_version_replaces_the_existing_binary() {
    let base = serve("1.2.3", &archive("terraform"), None);
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("terraform"), "old").unwrap();
    install(&format!("{base}/"), Some("1.2.3"), root.path()).await.unwrap();
    assert_eq!(std::fs::read(root.path().join("terraform")).unwrap(), PROGRAM);
}

#[tokio::test]
async fn an_archive_with_a_wrong_checksum_or_no_binary_is_not_installed() {
    let root = tempfile::tempdir().unwrap();
    refuse(&serve("1.9.8", &archive("terraform"), Some("0".repeat(64))), root.path(), "but 0000").await;
    refuse(&serve("1.9.8", &archive("../terraform"), None), root.path(), "is not valid").await;
    refuse(&serve("1.9.8", b"no archive", None), root.path(), "is not valid").await;
    refuse(&serve("1.9.8", b"", Some("short".to_owned())), root.path(), "does not list").await;
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn checksums_require_a_valid_hashicorp_signature() {
    let root = tempfile::tempdir().unwrap();
    let (sums, signature) = (signature::tests::SUMS, signature::tests::SIGNATURE);
    let changed = [sums, b"\n"].concat();
    for (sums, ending, why) in [
        // This release is not Terraform, so the step after the signature fails.
        (sums, "SUMS.72D7468F.sig", "it does not list terraform_1.9.8"),
        (sums, "SUMS.sig", "it does not list terraform_1.9.8"),
        (sums, "none", "no valid HashiCorp signature: .72D7468F.sig: HTTP status client error (404"),
        (&changed, "SUMS.sig", ".sig: it is for another file, or from another key"),
    ] {
        let sums = sums.to_vec();
        let addr = server::serve(move |request| match &request.path {
            path if path.ends_with("SUMS") => Response::new(200, sums.clone()),
            path if path.ends_with(ending) => Response::new(200, signature),
            _ => Response::new(404, ""),
        });
        let base = format!("http://{addr}");
        let error = super::install(&base, Some("1.9.8"), &[], root.path()).await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    let base = serve("1.9.8", &archive("terraform"), None);
    let error = super::install(&base, None, &[], root.path()).await.unwrap_err();
    assert!(matches!(error, InstallError::Signature { .. }), "{error}");
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_pinned_checksum_replaces_the_signature() {
    let (root, archive) = (tempfile::tempdir().unwrap(), archive("terraform"));
    let base = serve("1.9.8", &archive, None).replace("//", "//me:hunter2@");
    let pinned = ["0".repeat(64), hex(&Sha256::digest(&archive))];
    for (pinned, advice) in [(&pinned[..0], "pin the SHA-256"), (&pinned[..1], "0000 is pinned")] {
        let error = super::install(&base, None, pinned, root.path()).await.unwrap_err().to_string();
        assert!(error.contains(advice) && !error.contains("hunter2"), "{error}");
    }
    let path = super::install(&base, None, &pinned, root.path()).await.unwrap();
    assert_eq!(std::fs::read(path).unwrap(), PROGRAM);
}

#[tokio::test]
async fn an_offline_error_says_what_to_do() {
    let root = tempfile::tempdir().unwrap();
    refuse("http://127.0.0.1:9", root.path(), "put a terraform or tofu on the PATH").await;
    let base = format!("http://{}", server::serve(|_| Response::new(404, "")));
    refuse(&base, root.path(), "404").await;
}

#[tokio::test]
async fn plain_http_to_a_tls_port_is_diagnosed() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(tls::provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![made.cert.der().clone()], key.into()).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    drop(tokio::task::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            drop(acceptor.accept(stream).await);
        }
    }));
    refuse(&base, tempfile::tempdir().unwrap().path(), "an HTTP request to an HTTPS server").await;
}

/// Installs with a fake signature check, because only HashiCorp can sign releases.
async fn install(base: &str, version: Option<&str>, into: &Path) -> Result<PathBuf, InstallError> {
    install_with_verifier(
        base,
        version,
        &[],
        into,
        |_, signature| if signature == b"signed" { Ok(()) } else { Err("no") },
    )
    .await
}

async fn refuse(base: &str, into: &Path, why: &str) {
    let error = install(base, None, into).await.unwrap_err().to_string();
    assert!(error.contains(why), "{error}");
}

fn archive(name: &str) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    archive.start_file("LICENSE.txt", SimpleFileOptions::default()).unwrap();
    archive.write_all(b"text").unwrap();
    archive.start_file(name, SimpleFileOptions::default()).unwrap();
    archive.write_all(PROGRAM).unwrap();
    archive.finish().unwrap().into_inner()
}

fn serve(version: &str, archive: &[u8], sum: Option<String>) -> String {
    let name = format!("terraform_{version}_{}.zip", platform().unwrap());
    let sum = sum.unwrap_or_else(|| hex(&Sha256::digest(archive)));
    let index = r#"{"name": "terraform", "versions": {"0.12.31": {}, "1.9.8": {}, "1.10.0-beta1": {}, "1.2.30": {}}}"#;
    let files = BTreeMap::from([
        ("/terraform/index.json".to_owned(), index.as_bytes().to_vec()),
        (format!("/terraform/{version}/terraform_{version}_SHA256SUMS"), format!("{sum}  {name}\n").into_bytes()),
        (format!("/terraform/{version}/terraform_{version}_SHA256SUMS.sig"), b"signed".to_vec()),
        (format!("/terraform/{version}/{name}"), archive.to_vec()),
    ]);
    let addr = server::serve(move |request| match files.get(&request.path) {
        Some(body) => Response::new(200, body.clone()),
        None => Response::new(404, ""),
    });
    format!("http://{addr}")
}
