//! Records the Git commit for `quorate version`, and selects the linker options of release builds.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// Merges functions with identical machine code, such as the copies of a generic function in several crates. LLD, gold
/// and mold support it, but GNU ld does not.
const FOLD_IDENTICAL_CODE: &str = "-Wl,--icf=all";

fn main() -> io::Result<()> {
    if build_variable("PROFILE") == "release" && linker_accepts(FOLD_IDENTICAL_CODE)? {
        println!("cargo::rustc-link-arg-bins={FOLD_IDENTICAL_CODE}");
    }
    record_commit()
}

/// Returns an environment variable that Cargo sets, or an empty string.
fn build_variable(name: &str) -> String {
    env::var_os(name).unwrap_or_default().to_string_lossy().into_owned()
}

/// Links an empty program with this argument, using the build's target, linker and flags.
fn linker_accepts(argument: &str) -> io::Result<bool> {
    let source = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default()).join("linker_probe.rs");
    fs::write(&source, "fn main() {}")?;
    let mut rustc = Command::new(build_variable("RUSTC"));
    rustc.arg(&source).arg("-o").arg(source.with_extension(""));
    rustc.args(["--target", &build_variable("TARGET"), &format!("-Clink-arg={argument}")]);
    rustc.args(env::var_os("RUSTC_LINKER").map(|linker| format!("-Clinker={}", linker.display())));
    rustc.args(build_variable("CARGO_ENCODED_RUSTFLAGS").split_terminator('\x1f'));
    Ok(rustc.output().is_ok_and(|output| output.status.success()))
}

/// Passes the path of a file that records the current Git commit to `main.rs`.
///
/// Cargo recompiles the whole library whenever a build script reruns, so this script does not watch the commit.
/// Instead, `main.rs` includes the reflog of `HEAD`, and only that file is recompiled after a commit.
///
/// `QUORATE_COMMIT` sets the commit for builds outside a repository.
fn record_commit() -> io::Result<()> {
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
