//! Passes the path of a file that records the current Git commit to `main.rs`.
//!
//! Cargo recompiles the whole library whenever a build script reruns, so this script does not watch the commit.
//! Instead, `main.rs` includes the reflog of `HEAD`, and only that file is recompiled after a commit.
//!
//! `QUORATE_COMMIT` sets the commit for builds outside a repository.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    // Detects when the repository is removed or replaced.
    let repository = [".git/config", ".git"].into_iter().find(|file| Path::new(file).is_file());
    println!("cargo::rerun-if-changed={}", repository.unwrap_or("src/build.rs"));
    let commit_override =
        env::var_os("QUORATE_COMMIT").and_then(|commit| commit.into_string().ok()).filter(|it| !it.is_empty());
    let git = |args: &[&str]| repository.and_then(|_| git_output(args));
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"])
        .filter(|reflog| commit_override.is_none() && Path::new(reflog).is_file());
    let file = if let Some(reflog) = reflog {
        // The path is relative to `main.rs`, so it stays valid if the repository moves.
        Path::new("..").join(reflog)
    } else {
        let commit = commit_override.or_else(|| git(&["rev-parse", "HEAD"])).unwrap_or_default();
        if let Some(index) = git(&["rev-parse", "--git-path", "index"]) {
            println!("cargo::rerun-if-changed={index}");
        }
        let file = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default()).join("head");
        fs::write(&file, format!("0 {commit}\n"))?;
        file
    };
    println!("cargo::rustc-env=QUORATE_LOG_OF_HEAD={}", file.display());
    Ok(())
}

fn git_output(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
