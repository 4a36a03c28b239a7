//! Bytes as hexadecimal text.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// Encodes bytes as lowercase hex, two digits per byte.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Decodes exactly `N` bytes from hex digits of either case.
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_has_two_digits() {
        assert_eq!(hex(&[0, 1, 0x7f, 0xff]), "00017fff");
        assert_eq!(hex(&[]), "");
    }

    #[test]
    fn only_the_exact_number_of_digits_is_decoded() {
        assert_eq!(from_hex("0aFf"), Some([10, 255]));
        for text in ["", "0a", "aff", "0aff00", "+aff", "0a f", "0aé"] {
            assert_eq!(from_hex::<2>(text), None, "{text}");
        }
    }
}
