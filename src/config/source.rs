//! Finds the configuration text: files, directories, the command line.
//!
//! A path is a file or a directory. The files of a directory are read in the order of their names, without
//! subdirectories. Empty files and files that do not end in `.hcl` or `.json` are ignored, as in CTS.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::diagnostic::{Diagnostic, Problems};
use super::span::{Format, SourceFile};
use crate::text_file::{self, ReadError};

/// Maximum size of a file. A configuration has some kilobytes, so a larger file is probably the wrong one.
const FILE_MAX: u64 = 4 << 20;

/// Reads all sources in order. A source that cannot be read adds a problem; the others are still returned.
pub(super) fn collect(paths: &[PathBuf], cwd: &Path, problems: &mut Problems) -> Vec<Arc<SourceFile>> {
    let mut files = Vec::new();
    for path in paths {
        let place = cwd.join(path);
        match fs::metadata(&place) {
            Err(error) => problems.add(unreadable(path, &error)),
            Ok(meta) if meta.is_dir() => directory(path, &place, &mut files, problems),
            Ok(meta) if meta.is_file() => files.extend(file(path, &place, problems)),
            Ok(_) => problems.add(unknown_file_type(path)),
        }
    }
    files
}

fn directory(path: &Path, place: &Path, files: &mut Vec<Arc<SourceFile>>, problems: &mut Problems) {
    let names: Result<Vec<_>, _> =
        fs::read_dir(place).and_then(|entries| entries.map(|entry| entry.map(|entry| entry.file_name())).collect());
    match names {
        Err(error) => problems.add(unreadable(path, &error)),
        Ok(mut names) => {
            names.sort();
            for name in names {
                let (path, place) = (path.join(&name), place.join(&name));
                match fs::metadata(&place) {
                    Ok(meta) if meta.is_dir() => {}
                    Ok(meta) if meta.is_file() => files.extend(file(&path, &place, problems)),
                    // Files with other extensions are ignored, whatever their type.
                    _ if format(&path).is_none() => {}
                    Ok(_) => problems.add(unknown_file_type(&path)),
                    Err(error) => problems.add(unreadable(&path, &error)),
                }
            }
        }
    }
}

fn file(path: &Path, place: &Path, problems: &mut Problems) -> Option<Arc<SourceFile>> {
    let format = format(path)?;
    let text = text(path, place, problems)?;
    let blank = text.trim().is_empty();
    (!blank).then(|| SourceFile::new(path.display().to_string(), text, format))
}

/// The format, from the extension.
fn format(path: &Path) -> Option<Format> {
    match path.extension()?.to_str()? {
        "hcl" => Some(Format::Hcl),
        "json" => Some(Format::Json),
        _ => None,
    }
}

/// Reads a text file of limited size. `None`: a problem was added.
pub(super) fn text(path: &Path, place: &Path, problems: &mut Problems) -> Option<String> {
    match text_file::read(place, FILE_MAX) {
        // Lines that end in a carriage return alone would be one line, and the first comment would hide all others.
        Ok(text) if text.contains('\r') && !text.trim_end().contains('\n') => {
            Some(text.replace("\r\n", "\n").replace('\r', "\n"))
        }
        Ok(text) => Some(text),
        Err(error) => {
            problems.add(refused(path, error));
            None
        }
    }
}

fn refused(path: &Path, error: ReadError) -> Diagnostic {
    match error {
        ReadError::Io(error) => unreadable(path, &error),
        ReadError::TooLarge(bytes) => unreadable(path, &format!("larger than {} MiB", bytes >> 20)),
        ReadError::NotUtf8 { line, byte } => {
            Diagnostic::error(format!("{} is not a text file: byte {byte} is not UTF-8", text_file::name(path)))
                .help(format!("see line {line}; if it is text in Latin-1, Windows-1252 or the like, save it as UTF-8"))
        }
        error => Diagnostic::error(format!("{} {error}", text_file::name(path))),
    }
}

fn unknown_file_type(path: &Path) -> Diagnostic {
    Diagnostic::error(format!("unknown filetype: {} is neither a file nor a directory", path.display()))
        .help("give a regular file that ends in .hcl or .json, or a directory of such files")
}

fn unreadable(path: &Path, error: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::error(format!("failed to read {}: {error}", text_file::name(path)))
}
