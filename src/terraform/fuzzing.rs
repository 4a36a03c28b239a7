//! Feeds arbitrary bytes to the readers of variable files and templates, for `fuzz/` and `tests/fuzz_brief.rs`.
//!
//! Nothing may panic. Each function returns whether the input was accepted.

use std::collections::BTreeMap;

use quorate_base::text_file;

use super::hcl::Body;
use super::hcl::reader::{self, Content};
use super::{literal, template};

/// Parses a variable file in any encoding, and checks that each constant round-trips through a generated file.
pub fn variable_file(bytes: &[u8]) -> bool {
    let Ok(text) = text_file::decode(bytes) else { return false };
    let Ok(items) = reader::parse_file(&text) else { return false };
    for item in items {
        let Content::Attribute(expression) = item.content else { continue };
        let Ok(constant) = literal::from_text(&text[expression.range]) else { continue };
        let generated = Body::default().attribute("it", constant.to_expr()).to_text();
        let reparsed = reader::parse_file(&generated).unwrap_or_else(|error| panic!("{error:?} in {generated:?}"));
        let [reader::Item { content: Content::Attribute(reparsed), .. }] = reparsed.as_slice() else {
            panic!("variable does not round-trip: {generated:?}");
        };
        assert_eq!(reparsed.value.as_ref(), constant.value(), "{generated:?}");
    }
    true
}

/// Parses a template, and evaluates it if it reads only the environment.
pub fn template(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let Ok(lookups) = template::template_lookups(text) else { return false };
    if lookups.is_empty() {
        let location = template::TextLocation { block: "fuzz".to_owned(), key: "it".to_owned() };
        let env = BTreeMap::from([("A".to_owned(), r#"{"list": [1, "ü", null]}"#.to_owned())]);
        drop(template::render_local(&(location, text.to_owned()), &env));
    }
    true
}
