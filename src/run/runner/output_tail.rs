//! The last output of a process, for the report about its end.

use super::mask::Mask;

/// Limit of the output of one step in memory. Terraform's JSON diagnostics fit.
const OUTPUT_MAX: usize = 1024 * 1024;

/// The last output of one stream.
#[derive(Debug, Default)]
pub(super) struct OutputTail {
    bytes: Vec<u8>,
    /// The output before these bytes is missing.
    cut: bool,
}

impl OutputTail {
    /// Adds output. `lost` bytes before it are missing. In that case the earlier output is removed, so that the rest
    /// has no gap.
    pub(super) fn push(&mut self, bytes: &[u8], lost: u64) {
        if lost > 0 {
            self.bytes.clear();
            self.cut = true;
        }
        self.bytes.extend_from_slice(bytes);
        if self.bytes.len() > OUTPUT_MAX {
            self.bytes.drain(..self.bytes.len() - OUTPUT_MAX);
            self.cut = true;
        }
    }

    pub(super) fn is_cut(&self) -> bool {
        self.cut
    }

    /// The output as it was printed. It has whole secrets, which the mask finds, but no part of one.
    pub(super) fn printed(&self, mask: &Mask) -> &[u8] {
        if self.cut { mask.after_cut(&self.bytes) } else { &self.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_not_shown_when_the_output_is_cut_in_it() {
        let mask = Mask::of(&["hunter2".to_owned()]).unwrap();
        let shown = |kept: &OutputTail| mask.hide(kept.printed(&mask)).into_owned();
        let mut kept = OutputTail::default();
        kept.push(b"pw=hunter2", 0);
        assert_eq!(shown(&kept), b"pw=(sensitive value)");
        // The last two bytes of the secret stay in the buffer. Six bytes are removed, because a cut secret can have so
        // many.
        kept.push(&vec![b'x'; OUTPUT_MAX - 2], 0);
        let hidden = shown(&kept);
        assert!(hidden.iter().all(|byte| *byte == b'x') && hidden.len() == OUTPUT_MAX - 6, "{}", hidden.len());

        let mut kept = OutputTail::default();
        kept.push(b"pw=hun", 0);
        kept.push(b"er2, and hunter2", 1);
        assert_eq!(shown(&kept), b"nd (sensitive value)");
        kept.push(b"", 1);
        assert!(shown(&kept).is_empty());
    }
}
