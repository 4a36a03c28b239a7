//! The commit from which this program was built. `main.rs` sets it, so that a commit does not compile this library again.

use std::sync::OnceLock;

/// The first digits of a commit's id.
pub type Commit = [u8; 8];

static OURS: OnceLock<String> = OnceLock::new();

/// The commit in the last line of a log of Git. A line has the id before, a space, the id afterwards, and more.
pub const fn last_in(log: &[u8]) -> Option<Commit> {
    let mut at = log.len().saturating_sub(1);
    while at > 0 && log[at - 1] != b'\n' {
        at -= 1;
    }
    while at < log.len() && log[at] != b' ' {
        at += 1;
    }
    match log.split_at(at).1 {
        [b' ', id @ ..] => id.first_chunk().copied(),
        _ => None,
    }
}

/// Sets the commit of this program. Only the first call counts.
pub fn set(commit: Commit) {
    OURS.get_or_init(|| String::from_utf8_lossy(&commit).trim().to_owned());
}

/// The commit of this program; `None`: it was built from sources without one.
pub fn ours() -> Option<&'static str> {
    OURS.get().map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_commit_of_a_log_counts() {
        let log = b"0000000000 1111111111 A <a@b> 1 +0000\tclone\n1111111111 2345abcdef A <a@b> 2 +0000\tcommit: a b\n";
        assert_eq!(last_in(log), Some(*b"2345abcd"));
        assert_eq!(last_in(b"0 b0012e1c\n"), Some(*b"b0012e1c"));
        assert_eq!([last_in(b"0 \n"), last_in(b"")], [None, None]);
    }
}
