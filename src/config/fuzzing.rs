//! Feeds arbitrary bytes to the readers of configurations and task objects, for `fuzz/` and `tests/fuzz_brief.rs`.
//!
//! Nothing may panic, and an accepted input can be written and read again. Each function returns whether the input was
//! accepted.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::object_context::ObjectContext;
use super::task_object::{from_object, to_object, to_unredacted_object};
use super::{Overrides, load_text};

/// A directory that does not exist, so that no input can read a file.
const MISSING_DIR: &str = "/nonexistent/quorate";

/// Parses a configuration. The first byte selects JSON or HCL.
pub fn configuration(bytes: &[u8]) -> bool {
    let Some((&first, rest)) = bytes.split_first() else { return false };
    let Ok(text) = std::str::from_utf8(rest) else { return false };
    let name = if first == b'j' { "fuzz.json" } else { "fuzz.hcl" };
    let loaded = load_text(name, text, &Overrides::default(), &BTreeMap::new(), "host", Path::new(MISSING_DIR));
    match loaded {
        Ok(_) => true,
        Err(report) => {
            assert!(!report.diagnostics.is_empty(), "a rejected configuration has a diagnostic");
            drop(report.to_string());
            false
        }
    }
}

/// Reads the body of a request that creates a task.
pub fn task_object(bytes: &[u8]) -> bool {
    let context = ObjectContext {
        buffer: None,
        timezone: None,
        working_dir: MISSING_DIR.into(),
        cwd: MISSING_DIR.into(),
        in_cluster: true,
        inventories: None,
    };
    let Ok(object) = serde_json::from_slice::<Value>(bytes) else { return false };
    let Ok(spec) = from_object(&object, &context) else { return false };
    // The redacted object is no definition, so it only must not panic.
    to_object(&spec, &context);
    let serialized = to_unredacted_object(&spec, &context);
    if let Err(error) = from_object(&serialized, &context) {
        panic!("an accepted input does not round-trip: {error}: {serialized}");
    }
    true
}
