//! Tells `main.rs` where Git notes the current commit.
//!
//! A build script that runs again makes Cargo compile the whole library again. So this one does not watch the commit:
//! `main.rs` includes Git's log of `HEAD`, and only that file is compiled again after a commit.
//!
//! `QUORATE_COMMIT` names the commit of sources that are not in a repository.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    // This notices a repository that is removed or replaced.
    let repository = [".git/config", ".git"].into_iter().find(|file| Path::new(file).is_file());
    println!("cargo::rerun-if-changed={}", repository.unwrap_or("src/build.rs"));
    let given = env::var_os("QUORATE_COMMIT").and_then(|commit| commit.into_string().ok()).filter(|it| !it.is_empty());
    let git = |words: &[&str]| repository.and_then(|_| output_of_git(words));
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| given.is_none() && Path::new(log).is_file());
    let file = if let Some(log) = log {
        // A relative path begins at `main.rs`, so it survives a move of the repository.
        Path::new("..").join(log)
    } else {
        let commit = given.or_else(|| git(&["rev-parse", "HEAD"])).unwrap_or_default();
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

fn output_of_git(words: &[&str]) -> Option<String> {
    let output = Command::new("git").args(words).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
