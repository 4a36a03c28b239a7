//! Finds and reads the configuration sources.
//!
//! A path is a file or a directory. A directory's files are read in name order, without recursion. As in CTS, files in
//! it that are empty or do not end in `.hcl` or `.json` are ignored. A path that the user specifies is either read or
//! produces a warning with the reason.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::text_file::{self, ReadError};
use quorate_cluster::collections::Sort as _;

use super::diagnostic::{Diagnostic, Diagnostics};
use super::read::Spanned;
use super::span::{Format, SourceFile};

/// The maximum file size. A configuration is a few kilobytes, so a larger file is probably the wrong one.
pub(super) const FILE_SIZE_MAX: u64 = 4 << 20;

/// Reads all sources in order. A source that cannot be read adds a problem; the others are still returned.
pub(super) fn collect(paths: &[PathBuf], cwd: &Path, problems: &mut Diagnostics) -> Vec<Arc<SourceFile>> {
    collect_where(paths, cwd, |_| true, problems)
}

/// Like [`collect`], but silently skips the directory entries that the predicate rejects.
pub(super) fn collect_where(
    paths: &[PathBuf],
    cwd: &Path,
    should_include: fn(&Path) -> bool,
    problems: &mut Diagnostics,
) -> Vec<Arc<SourceFile>> {
    let mut files = Vec::new();
    for path in paths {
        let full_path = cwd.join(path);
        match fs::metadata(&full_path) {
            Err(error) => problems.add(read_diagnostic(path, ReadError::from_open_error(path, error))),
            Ok(meta) if meta.is_dir() => {
                let initial_len = files.len();
                read_directory(path, &full_path, should_include, &mut files, problems);
                if files.len() == initial_len && !problems.has_errors() {
                    problems.add(skipped_warning(path, "it has no non-empty .hcl or .json file"));
                }
            }
            Ok(meta) if meta.is_file() => files.extend(read_explicit_file(path, &full_path, problems)),
            Ok(_) => problems.add(unknown_file_type(path)),
        }
    }
    files
}

/// Reads standard input, as JSON if it starts with a brace and as HCL otherwise.
pub(super) fn standard_input(problems: &mut Diagnostics) -> Vec<Arc<SourceFile>> {
    const NAME: &str = "standard input";
    match text_file::read_stream(std::io::stdin().lock(), FILE_SIZE_MAX) {
        Ok(text) => {
            let format = if text.trim_start().starts_with('{') { Format::Json } else { Format::Hcl };
            vec![SourceFile::new(NAME.to_owned(), text, format)]
        }
        Err(error) => {
            problems.add(read_diagnostic(Path::new(NAME), error));
            Vec::new()
        }
    }
}

fn read_directory(
    path: &Path,
    full_path: &Path,
    should_include: fn(&Path) -> bool,
    files: &mut Vec<Arc<SourceFile>>,
    problems: &mut Diagnostics,
) {
    let names: Result<Vec<_>, _> =
        fs::read_dir(full_path).and_then(|entries| entries.map(|entry| entry.map(|entry| entry.file_name())).collect());
    match names {
        Err(error) => problems.add(read_error(path, &error)),
        Ok(mut names) => {
            names.retain(|name| should_include(&full_path.join(name)));
            names.stable_sort();
            for name in names {
                let (path, full_path) = (path.join(&name), full_path.join(&name));
                let name = name.to_string_lossy();
                match (fs::metadata(&full_path), format(&name)) {
                    (Ok(meta), _) if meta.is_dir() => {}
                    (Ok(meta), Some(format)) if meta.is_file() => {
                        let text = read_text(&path, &full_path, problems).filter(|text| !text.trim().is_empty());
                        files.extend(text.map(|text| SourceFile::new(path.display().to_string(), text, format)));
                    }
                    // An uppercase extension, or the `.txt` that a Windows editor appends.
                    (_, None) if format(name.to_ascii_lowercase().trim_end_matches(".txt")).is_some() => {
                        let reason = "in a directory, only names that end in lowercase .hcl or .json are read";
                        problems.add(skipped_warning(&path, reason).help("rename it"));
                    }
                    // Files with other extensions are ignored, whatever their type.
                    (_, None) => {}
                    (Ok(_), Some(_)) => problems.add(unknown_file_type(&path)),
                    (Err(error), Some(_)) => problems.add(read_error(&path, &error)),
                }
            }
        }
    }
}

fn read_explicit_file(path: &Path, full_path: &Path, problems: &mut Diagnostics) -> Option<Arc<SourceFile>> {
    let Some(format) = format(&path.to_string_lossy().to_ascii_lowercase()) else {
        problems
            .add(skipped_warning(path, "its name ends in neither .hcl nor .json").help("rename it, or do not pass it"));
        return None;
    };
    let text = read_text(path, full_path, problems)?;
    if text.trim().is_empty() {
        problems.add(skipped_warning(path, "it is empty"));
        return None;
    }
    Some(SourceFile::new(path.display().to_string(), text, format))
}

/// The format, from the extension of a name.
fn format(name: &str) -> Option<Format> {
    match Path::new(name).extension()?.to_str()? {
        "hcl" => Some(Format::Hcl),
        "json" => Some(Format::Json),
        _ => None,
    }
}

fn skipped_warning(path: &Path, reason: &str) -> Diagnostic {
    Diagnostic::warning(format!("{} is skipped: {reason}", path.display()))
}

/// Reads a file that a key references. On failure, reports an error at that key with `help` and returns `None`.
pub(super) fn read_referenced_file(
    file: &Spanned<String>,
    full_path: &Path,
    help: &str,
    problems: &mut Diagnostics,
) -> Option<String> {
    read_referenced_verbatim(file, full_path, help, problems).map(with_line_feeds)
}

/// Like [`read_referenced_file`], but keeps the line endings.
pub(super) fn read_referenced_verbatim(
    file: &Spanned<String>,
    full_path: &Path,
    help: &str,
    problems: &mut Diagnostics,
) -> Option<String> {
    let report = |error| {
        let problem = read_diagnostic(Path::new(&file.value), error);
        let help = problem.help.clone().unwrap_or_else(|| help.to_owned());
        problems.add(problem.at(&file.span, "referenced here").help(help));
    };
    text_file::read(full_path, FILE_SIZE_MAX).map_err(report).ok()
}

/// Reads a text file of limited size. Returns `None` after reporting an error.
pub(super) fn read_text(path: &Path, full_path: &Path, problems: &mut Diagnostics) -> Option<String> {
    let text = text_file::read(full_path, FILE_SIZE_MAX);
    text.map(with_line_feeds).map_err(|error| problems.add(read_diagnostic(path, error))).ok()
}

/// Lines that end in a carriage return alone would be one line, and the first comment would hide all others.
fn with_line_feeds(text: String) -> String {
    if text.contains('\r') && !text.trim_end().contains('\n') {
        text.replace("\r\n", "\n").replace('\r', "\n")
    } else {
        text
    }
}

fn read_diagnostic(path: &Path, error: ReadError) -> Diagnostic {
    match error {
        ReadError::Io(error) => read_error(path, &error),
        ReadError::TooLarge(bytes) => read_error(path, &format!("larger than {} MiB", bytes >> 20)),
        error => Diagnostic::error(format!("{} {error}", text_file::name(path))),
    }
}

fn unknown_file_type(path: &Path) -> Diagnostic {
    Diagnostic::error(format!("unknown filetype: {} is neither a file nor a directory", path.display()))
        .help("specify a regular file that ends in .hcl or .json, or a directory of such files")
}

fn read_error(path: &Path, error: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::error(format!("failed to read {}: {error}", text_file::name(path)))
}
