//! Measures a YAML document with its aliases expanded, without building it.
//!
//! The parser limits how often aliases are followed, but not how much each of them repeats. It limits nesting too, but
//! only after it has scanned the whole document, which takes time proportional to the square of the depth.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess as _, Visitor};

use super::ParseError;

/// The maximum size of an expanded document.
pub(super) const BYTES_MAX: usize = 64 << 20;
/// The approximate memory that a value needs in addition to its text.
const VALUE_OVERHEAD: usize = 64;

/// The number of opening brackets that the parser scans quickly, however they are nested.
const BRACKETS_STEP: usize = 256;

/// Checks that the first document is well formed and within the limits.
pub(super) fn check(text: &str) -> Result<(), ParseError> {
    if has_deep_prefix(text) { Err(ParseError::TooDeep) } else { measure(text) }
}

/// Parses longer and longer prefixes, to find deep nesting before the parser has scanned much of it. Only the parser
/// knows which brackets are in strings and comments.
fn has_deep_prefix(text: &str) -> bool {
    let mut next_check = BRACKETS_STEP;
    text.match_indices(['[', '{']).enumerate().any(|(count, (offset, _))| {
        if count < next_check {
            return false;
        }
        // The steps grow, so that many shallow brackets take only a few times as long as a single pass.
        next_check += BRACKETS_STEP.max(count / 8);
        matches!(measure(&text[..offset]), Err(ParseError::TooDeep))
    })
}

fn measure(text: &str) -> Result<(), ParseError> {
    let Some(document) = yaml_serde::Deserializer::from_str(text).next() else { return Ok(()) };
    let mut size = Size(0);
    match DeserializeSeed::deserialize(&mut size, document) {
        _ if size.0 > BYTES_MAX => Err(ParseError::TooLarge),
        // The parser's errors have no public kinds.
        Err(error) if error.to_string().starts_with("recursion limit exceeded") => Err(ParseError::TooDeep),
        result => Ok(result?),
    }
}

/// The bytes counted so far.
struct Size(usize);

impl Size {
    fn count<E: Error>(&mut self, bytes: usize) -> Result<(), E> {
        self.0 += bytes;
        if self.0 > BYTES_MAX { Err(E::custom(ParseError::TooLarge)) } else { Ok(()) }
    }
}

impl<'de> DeserializeSeed<'de> for &mut Size {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.count::<D::Error>(VALUE_OVERHEAD)?;
        deserializer.deserialize_any(self)
    }
}

/// Accepts the scalars that need no memory beyond [`VALUE_OVERHEAD`].
macro_rules! accept {
    ($($method:ident($($scalar:ty)?)),*) => {
        $(fn $method<E: Error>(self $(, _: $scalar)?) -> Result<(), E> {
            Ok(())
        })*
    };
}

impl<'de> Visitor<'de> for &mut Size {
    type Value = ();

    accept!(visit_unit(), visit_none(), visit_bool(bool), visit_f64(f64));
    accept!(visit_i64(i64), visit_u64(u64), visit_i128(i128), visit_u128(u128));

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.count(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(&mut *self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_key_seed(&mut *self)?.is_some() {
            entries.next_value_seed(&mut *self)?;
        }
        Ok(())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        let ((), value) = tagged.variant_seed(&mut *self)?;
        value.newtype_variant_seed(self)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::parse;
    use super::*;

    #[test]
    fn aliases_count_with_the_size_of_what_they_repeat() {
        for anchored in ["x".repeat(100_000), format!("[{}]", format!("{},", "x".repeat(1_000)).repeat(100))] {
            let document = |aliases| format!("a: &a {{k: {anchored}}}\nb: [{}]", "*a, {<<: *a},".repeat(aliases));
            assert!(parse::<Value>(&document(2)).is_ok());
            assert!(matches!(parse::<Value>(&document(400)), Err(ParseError::TooLarge)));
        }
    }

    #[test]
    fn deep_nesting_is_found_in_a_prefix() {
        let harmless = format!("# {}\nb: [{}]\n", "[".repeat(3_000), "{},".repeat(500));
        for level in ["[", "{", "{a: ", "[{? ", "[\n", "[\"]\", ", "[ # ]\n"] {
            for before in ["", "a: ", "- - ? ", &format!("{harmless}a: ")] {
                let text = format!("{before}{}", level.repeat(100_000));
                assert!(has_deep_prefix(&text), "{level:?}");
                assert!(matches!(parse::<Value>(&text), Err(ParseError::TooDeep)), "{level:?}");
            }
        }
    }

    #[test]
    fn the_nesting_limit_is_the_same_for_every_style() {
        for (open, close) in [("[", "]"), ("{a: ", "}"), ("- ", ""), ("? ", "")] {
            let nested = |depth| format!("{}x{}", open.repeat(depth), close.repeat(depth));
            check(&nested(128)).unwrap();
            assert!(matches!(check(&nested(129)), Err(ParseError::TooDeep)), "{open:?}");
        }
    }

    #[test]
    fn brackets_that_do_not_nest_are_accepted() {
        let brackets = "[{".repeat(500);
        for text in [
            format!("a: \"\\\"{brackets}\""),
            format!("a: 'b''{brackets}'"),
            format!("a: b # {brackets}"),
            format!("a: |\n  {brackets}\n"),
            format!("a: b{brackets}\n  {brackets}"),
            format!("a: [{}]", "{b: []}, ".repeat(500)),
            format!("a: b\n---\n{brackets}"),
        ] {
            assert!(parse::<Value>(&text).is_ok_and(|value| !value["a"].is_null()), "{text}");
        }
    }

    #[test]
    fn every_kind_of_value_is_accepted() {
        check("{1: [~, true, -1, 1.5, 99999999999999999999, !tag x, !tag {a: b}, !!binary YQ==], 1: 2}\n---\n[")
            .unwrap();
    }
}
