//! The tail of a process's output, for reporting its result.

use super::mask::Mask;

/// Maximum output buffered per step. Large enough for Terraform's JSON diagnostics.
const OUTPUT_MAX: usize = 1024 * 1024;

/// The most recent output of one stream.
#[derive(Debug, Default)]
pub(super) struct OutputTail {
    bytes: Vec<u8>,
    /// Whether earlier output was dropped.
    is_truncated: bool,
}

impl OutputTail {
    /// Appends output. If `lost_bytes` bytes were dropped before it, discards the earlier output so that the tail has
    /// no gap.
    pub(super) fn push(&mut self, bytes: &[u8], lost_bytes: u64) {
        if lost_bytes > 0 {
            self.bytes.clear();
            self.is_truncated = true;
        }
        self.bytes.extend_from_slice(bytes);
        if self.bytes.len() > OUTPUT_MAX {
            self.bytes.drain(..self.bytes.len() - OUTPUT_MAX);
            self.is_truncated = true;
        }
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Returns the unredacted output. It may contain whole secrets, which the mask can find, but never partial ones.
    pub(super) fn unredacted(&self, mask: &Mask) -> &[u8] {
        if self.is_truncated { mask.skip_partial_secret(&self.bytes) } else { &self.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncating_output_does_not_expose_part_of_a_secret() {
        let mask = Mask::new(&["hunter2".to_owned()]).unwrap();
        let shown = |kept: &OutputTail| mask.redact(kept.unredacted(&mask)).into_owned();
        let mut kept = OutputTail::default();
        kept.push(b"pw=hunter2", 0);
        assert_eq!(shown(&kept), b"pw=(sensitive value)");
        // The secret's last two bytes stay in the buffer. The maximum length of a partial secret is skipped: six
        // bytes, and eleven for a partial escape.
        kept.push(&vec![b'x'; OUTPUT_MAX - 2], 0);
        let hidden = shown(&kept);
        assert!(hidden.iter().all(|byte| *byte == b'x') && hidden.len() == OUTPUT_MAX - 17, "{}", hidden.len());

        let mut kept = OutputTail::default();
        kept.push(b"pw=hun", 0);
        kept.push(b"er2, some more, and hunter2", 1);
        assert_eq!(shown(&kept), b"nd (sensitive value)");
        kept.push(b"", 1);
        assert!(shown(&kept).is_empty());
    }
}
