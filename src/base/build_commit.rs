//! The commit that this binary was built from. `main.rs` sets it, so that a new commit does not recompile this library.

use std::sync::OnceLock;

/// An abbreviated commit ID.
pub type Commit = [u8; 8];

static BUILD_COMMIT: OnceLock<String> = OnceLock::new();

/// Returns the commit in the last line of a Git reflog. Each line starts with the old ID, a space and the new ID.
pub const fn last_in_reflog(log: &[u8]) -> Option<Commit> {
    let mut offset = log.len().saturating_sub(1);
    while offset > 0 && log[offset - 1] != b'\n' {
        offset -= 1;
    }
    while offset < log.len() && log[offset] != b' ' {
        offset += 1;
    }
    match log.split_at(offset).1 {
        [b' ', id @ ..] => id.first_chunk().copied(),
        _ => None,
    }
}

/// Sets the build commit. Only the first call has an effect.
pub fn set(commit: Commit) {
    BUILD_COMMIT.get_or_init(|| String::from_utf8_lossy(&commit).trim().to_owned());
}

/// Returns the build commit, or `None` if the sources had no commit information.
pub fn current() -> Option<&'static str> {
    BUILD_COMMIT.get().map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_commit_in_the_reflog_is_used() {
        let log = b"0000000000 1111111111 A <a@b> 1 +0000\tclone\n1111111111 2345abcdef A <a@b> 2 +0000\tcommit: a b\n";
        assert_eq!(last_in_reflog(log), Some(*b"2345abcd"));
        assert_eq!(last_in_reflog(b"0 b0012e1c\n"), Some(*b"b0012e1c"));
        assert_eq!([last_in_reflog(b"0 \n"), last_in_reflog(b"")], [None, None]);
    }
}
