//! Reads files: those of the repository, and those that agents leave behind.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The root of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/support")
}

/// The text of a file of the repository.
pub fn text_of(path: &str) -> String {
    let path = repository().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Searches all files under a directory for a string, like an attacker with disk access. Does not follow symlinks.
pub fn files_with(dir: &Path, text: &str) -> Vec<PathBuf> {
    let (mut found, mut pending) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(path) = pending.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        if metadata.is_dir() {
            match fs::read_dir(&path) {
                // A running agent removed the directory.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                entries => pending.extend(entries.unwrap().map(|entry| entry.unwrap().path())),
            }
        } else if metadata.is_file() {
            let bytes = fs::read(&path).unwrap_or_default();
            if bytes.windows(text.len()).any(|part| part == text.as_bytes()) {
                found.push(path);
            }
        }
    }
    found
}
