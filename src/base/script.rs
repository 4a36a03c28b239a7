//! Recognizes scripts that were saved with Windows line endings, to explain why a command failed.

use std::ffi::OsStr;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::text_file;

/// What to add to the error of a command for which [`has_crlf`] is true.
pub const CRLF_ADVICE: &str = "the script has CRLF line endings, which cause errors: save it with LF";

/// Shells that treat a carriage return as part of a line's last word.
const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];
/// How much of a script is searched for line endings.
const HEAD_BYTES: u64 = 4096;

/// Whether a command runs a script with CRLF line endings that matter: in its `#!` line, or anywhere in a shell script.
/// `path` is the search path. Blocks on disk I/O.
pub fn has_crlf(argv: &[impl AsRef<OsStr>], path: &OsStr) -> bool {
    let Some((program, arguments)) = argv.split_first() else { return false };
    let program = Path::new(program);
    if is_shell(program) {
        // Other interpreters, such as Python, accept CRLF.
        let script = arguments.iter().find_map(|argument| head(Path::new(argument)));
        return script.is_some_and(|script| script.contains("\r\n"));
    }
    let has_directory = program.as_os_str().as_encoded_bytes().contains(&b'/');
    let directories = if has_directory { vec![PathBuf::new()] } else { std::env::split_paths(path).collect() };
    let Some(script) = directories.iter().find_map(|directory| head(&directory.join(program))) else { return false };
    let Some((interpreter, body)) = script.strip_prefix("#!").and_then(|rest| rest.split_once('\n')) else {
        return false;
    };
    interpreter.ends_with('\r') || body.contains("\r\n") && interpreter.split(' ').map(Path::new).any(is_shell)
}

fn is_shell(program: &Path) -> bool {
    SHELLS.iter().any(|shell| program.ends_with(shell))
}

/// Returns the start of a text file.
fn head(file: &Path) -> Option<String> {
    if !file.is_file() {
        return None;
    }
    let mut head = Vec::new();
    std::fs::File::open(file).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    (!head.contains(&0)).then(|| text_file::decode_lossy(&head).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_line_endings_that_break_a_script_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("data"), "a,b\r\n").unwrap();
        for (command, script, expected) in [
            ("DIR/sync", "#!/bin/sh\r\ntrue\r\n", true),
            ("sync", "#!/usr/bin/env python3\r\npass\r\n", true),
            ("DIR/sync", "#!/usr/bin/env bash\ntrue\r\n", true),
            ("DIR/sync", "\u{feff}#!/bin/sh\r\ntrue\r\n", true),
            ("sh DIR/sync", "true\r\n", true),
            ("/bin/bash -o pipefail DIR/sync", "# Edited on Windows.\ntrue\r\n", true),
            ("DIR/sync", "#!/bin/sh\ntrue\n", false),
            ("DIR/sync", "#!/usr/bin/python3\npass\r\n", false),
            ("python3 DIR/sync", "#!/usr/bin/python3\r\npass\r\n", false),
            ("sh DIR/sync DIR/data", "true\n", false),
            ("sh -c DIR/sync", "\x7fELF\0\r\n", false),
            ("sh DIR", "", false),
            ("DIR/missing", "", false),
        ] {
            std::fs::write(dir.path().join("sync"), script).unwrap();
            let argv: Vec<_> = command.split(' ').map(|it| it.replace("DIR", dir.path().to_str().unwrap())).collect();
            assert_eq!(has_crlf(&argv, dir.path().as_os_str()), expected, "{command} {script:?}");
        }
    }
}
