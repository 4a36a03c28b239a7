use std::fs;

use super::*;

const ANSWER: &str = "#!/bin/sh\necho '{\"terraform_version\": \"1.9.2\", \"platform\": \"x\"}'\n";

#[tokio::test]
async fn only_the_configured_directory_is_searched() {
    let here = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    program(elsewhere.path(), "terraform", ANSWER, 0o755);
    let error = find(&at(here.path()), elsewhere.path().to_str().unwrap()).await.unwrap_err();
    assert!(matches!(&error, BinaryError::NotFound(looked) if looked == &[here.path().to_owned()]), "{error}");
    assert!(error.to_string().contains("set `path`"), "{error}");

    program(here.path(), "tofu", ANSWER, 0o755);
    let found = find(&at(here.path()), "").await.unwrap();
    assert_eq!((found.kind, found.version.to_string()), (Kind::OpenTofu, "1.9.2".to_owned()));
    let same = find(&at(&here.path().join("tofu")), "").await.unwrap();
    assert_eq!(same, found, "the file itself may be named");
}

#[tokio::test]
async fn terraform_anywhere_on_the_path_is_preferred_over_tofu() {
    let first = tempfile::tempdir().unwrap();
    let second = tempfile::tempdir().unwrap();
    program(first.path(), "tofu", ANSWER, 0o755);
    let path = format!(":{}:{}", first.path().display(), second.path().display());
    assert_eq!(find(&Settings::default(), &path).await.unwrap().kind, Kind::OpenTofu);
    program(second.path(), "terraform", ANSWER, 0o755);
    assert_eq!(find(&Settings::default(), &path).await.unwrap().path, second.path().join("terraform"));
    let error = find(&Settings::default(), "").await.unwrap_err().to_string();
    let here = std::env::current_dir().unwrap();
    assert!(error.contains(&format!("searched {}", here.display())), "{error}");
}

#[tokio::test]
async fn an_unusable_binary_is_reported_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    program(dir, "terraform", ANSWER, 0o644);
    assert!(matches!(find(&at(dir), "").await, Err(BinaryError::NotExecutable(_))));

    program(dir, "terraform", "\u{7f}ELF of another machine", 0o755);
    let error = find(&at(dir), "").await.unwrap_err();
    assert!(matches!(error, BinaryError::WrongArchitecture(_)), "{error:?}");

    program(dir, "terraform", "#!/bin/sh\necho 'Terraform v0.12.31'\n", 0o755);
    let error = find(&at(dir), "").await.unwrap_err();
    assert!(matches!(error, BinaryError::TooOld { .. }), "{error:?}");

    program(dir, "terraform", "#!/bin/sh\necho hello there; exit 3\n", 0o755);
    let error = find(&at(dir), "").await.unwrap_err().to_string();
    assert!(error.contains("hello there") && error.contains('3'), "{error}");
}

#[tokio::test]
async fn no_version_is_too_new() {
    let directory = tempfile::tempdir().unwrap();
    program(directory.path(), "terraform", "#!/bin/sh\necho '{\"terraform_version\": \"7.1.0-beta1\"}'\n", 0o755);
    let found = find(&at(directory.path()), "").await.unwrap();
    assert_eq!(found.version.to_string(), "7.1.0-beta1");
    let wanted = Settings { version: Some("1.5.0".to_owned()), ..Settings::default() };
    assert!(version_warning(&wanted, &found).unwrap().contains("1.5.0 is configured"));
    assert_eq!(version_warning(&Settings::default(), &found), None);
}

#[tokio::test]
async fn a_wrapper_may_leave_a_child_running() {
    let directory = tempfile::tempdir().unwrap();
    let script = format!("{ANSWER}\nwhile [ -e \"$0\" ]; do sleep 0.1; done &\n");
    program(directory.path(), "terraform", &script, 0o755);
    assert_eq!(find(&at(directory.path()), "").await.unwrap().version.to_string(), "1.9.2");
}

#[tokio::test]
async fn the_binary_is_downloaded_only_when_missing() {
    let root = tempfile::tempdir().unwrap();
    let error = find_or_install(&at(root.path()), "", "http://127.0.0.1:9").await.unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, BinaryError::Install { .. }), "{text}");
    assert!(
        text.contains("no terraform or tofu found") && text.contains("cannot download http://127.0.0.1:9"),
        "{text}"
    );
    program(root.path(), "terraform", ANSWER, 0o755);
    let found = find_or_install(&at(root.path()), "", "http://127.0.0.1:9").await.unwrap();
    assert_eq!(found.version.to_string(), "1.9.2");
}

fn at(path: &Path) -> Settings {
    Settings { path: Some(path.to_owned()), ..Settings::default() }
}

/// Writes the file through another process. If this process had it open for writing while another test forks, it could
/// not be started (ETXTBSY).
fn program(directory: &Path, name: &str, text: &str, mode: u32) {
    let path = directory.join(name);
    let draft = directory.join("draft");
    fs::write(&draft, text).unwrap();
    let copied = std::process::Command::new("cp").arg(&draft).arg(&path).status().unwrap();
    assert!(copied.success());
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
}
