//! A streaming filter for `terraform show -json`. The output lists each resource four times, but a review needs only
//! the changes.

/// Sections that a review does not read.
const UNUSED_SECTIONS: [&[u8]; 4] =
    [b"\"variables\":", b"\"planned_values\":", b"\"prior_state\":", b"\"configuration\":"];
/// The fields of a change that contain resource values.
const VALUE_FIELDS: [&[u8]; 5] =
    [b"\"before\":", b"\"after\":", b"\"after_unknown\":", b"\"before_sensitive\":", b"\"after_sensitive\":"];
/// Maximum string length. Longer strings are replaced by their length and hash.
const MAX_STRING_LEN: usize = 256 << 10;
/// The output size, in bytes, after which resource values are omitted.
const MAX_VALUES_BYTES: usize = 8 << 20;
/// The nesting depths of the resource list and of a change's fields.
const DEPTH: (usize, usize) = (2, 4);

/// Shrinks plan JSON as it is streamed. Expects compact JSON, as Terraform prints it; other formatting shrinks less.
#[derive(Default)]
pub struct PlanFilter {
    output: Vec<u8>,
    depth: usize,
    string: Option<OpenString>,
    skipped: Option<SkippedValue>,
    in_changes: bool,
    /// The offset of the current resource in `output`.
    resource_start: usize,
    is_unchanged: bool,
    /// A hash of the omitted change values, so that plans that differ only in those values do not match.
    omitted_hash: Option<blake3::Hasher>,
}

/// A value that is being omitted.
#[derive(Debug, Clone, Copy)]
struct SkippedValue {
    /// The nesting depth of the value's field.
    depth: usize,
    /// Whether the value belongs to a change, and is therefore included in the hash of omitted values.
    belongs_to_change: bool,
}

struct OpenString {
    /// The string's offset in `output`, after the opening quote.
    start: usize,
    after_backslash: bool,
    /// Length and hash of a string that is too long.
    overflow: Option<Box<(usize, blake3::Hasher)>>,
}

impl PlanFilter {
    /// Processes the next chunk of input.
    pub fn push(&mut self, mut bytes: &[u8]) {
        while let Some((first, rest)) = bytes.split_first() {
            if self.string.is_some() {
                bytes = self.push_string(bytes);
            } else {
                self.push_byte(*first);
                bytes = rest;
            }
        }
    }

    /// Returns the filtered plan, with the hash of any omitted values in its `left_out` field.
    pub fn finish(mut self) -> Vec<u8> {
        if let Some((hash, end)) = self.omitted_hash.zip(self.output.iter().rposition(|byte| *byte == b'}')) {
            self.output.truncate(end);
            self.output.extend(format!(",\"left_out\":\"{}\"}}", hash.finalize()).bytes());
        }
        self.output
    }

    /// Appends bytes to the output, unless they belong to an omitted value.
    fn emit(&mut self, bytes: &[u8]) {
        match self.skipped {
            None => self.output.extend_from_slice(bytes),
            Some(SkippedValue { belongs_to_change: true, .. }) => {
                self.omitted_hash.get_or_insert_default().update(bytes);
            }
            Some(_) => {}
        }
    }

    /// Processes a byte outside a string.
    fn push_byte(&mut self, byte: u8) {
        if matches!(byte, b',' | b'}') {
            self.skipped.take_if(|skipped| skipped.depth == self.depth);
        }
        if self.in_changes && self.depth == DEPTH.0 {
            // Resources may be dropped, so the commas between them are regenerated.
            match byte {
                b',' => return,
                b'{' => {
                    self.resource_start = self.output.len();
                    self.is_unchanged = false;
                    self.output.extend((self.output.last() != Some(&b'[')).then_some(b','));
                }
                _ => {}
            }
        }
        self.emit(&[byte]);
        match byte {
            b'"' => self.string = Some(OpenString { start: self.output.len(), after_backslash: false, overflow: None }),
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                if self.in_changes && self.depth == DEPTH.0 && self.is_unchanged {
                    self.drop_resource();
                }
                self.is_unchanged |= self.depth == DEPTH.1 && self.output.ends_with(b"\"actions\":[\"no-op\"]");
            }
            b':' if self.skipped.is_none() => self.begin_value(),
            _ => {}
        }
    }

    /// Decides whether to omit the field value that starts next, and if so writes a placeholder.
    fn begin_value(&mut self) {
        let find_field = |names: &[&[u8]]| names.iter().position(|name| self.output.ends_with(name));
        if self.depth == 1 {
            self.in_changes = self.output.ends_with(b"\"resource_changes\":");
            if find_field(&UNUSED_SECTIONS).is_some() {
                self.output.extend(b"null");
                self.skipped = Some(SkippedValue { depth: self.depth, belongs_to_change: false });
            }
        } else if self.in_changes
            && self.depth == DEPTH.1
            && self.resource_start > MAX_VALUES_BYTES
            && find_field(&VALUE_FIELDS).is_some()
        {
            self.output.extend(b"\"(left out)\"");
            self.skipped = Some(SkippedValue { depth: self.depth, belongs_to_change: !self.is_unchanged });
        }
    }

    /// Drops the unchanged resource that was just read, unless it is moved or imported.
    fn drop_resource(&mut self) {
        let text = std::str::from_utf8(&self.output[self.resource_start..]).unwrap_or_default();
        if !text.contains("\"previous_address\":") && !text.contains("\"importing\":") {
            self.output.truncate(self.resource_start);
        }
    }

    /// Consumes bytes of the current string. Returns the input after its closing quote.
    fn push_string<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let Some(mut string) = self.string.take() else { return bytes };
        let end = bytes.iter().position(|byte| {
            let is_escaped = std::mem::take(&mut string.after_backslash);
            string.after_backslash = !is_escaped && *byte == b'\\';
            !is_escaped && *byte == b'"'
        });
        self.emit(&bytes[..end.unwrap_or(bytes.len())]);
        if string.overflow.is_some() || self.output.len() - string.start > MAX_STRING_LEN {
            let (length, hash) = &mut **string.overflow.get_or_insert_default();
            *length += self.output.len() - string.start;
            hash.update(&self.output[string.start..]);
            self.output.truncate(string.start);
        }
        let Some(end) = end else {
            self.string = Some(string);
            return &[];
        };
        if let Some((length, hash)) = string.overflow.as_deref() {
            self.output.extend(format!("({length} bytes with the hash {})", hash.finalize()).bytes());
        }
        self.emit(b"\"");
        &bytes[end + 1..]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn filtered(plan: &Value, piece: usize) -> Value {
        let mut filter = PlanFilter::default();
        plan.to_string().as_bytes().chunks(piece).for_each(|piece| filter.push(piece));
        serde_json::from_slice(&filter.finish()).unwrap()
    }

    fn resource(action: &str, value: &str) -> Value {
        json!({"address": "a.b", "change": {"actions": [action], "before": null, "after": {"v": value, "n": [1, {}]}}})
    }

    #[test]
    fn the_filter_keeps_only_changes_regardless_of_chunk_size() {
        let (same, changed) = (resource("no-op", "x"), resource("update", r#"\"},"actions":["no-op"]\"#));
        let mut moved = same.clone();
        moved["previous_address"] = "a.old".into();
        let plan = json!({
            "variables": {"a": "}\""}, "resource_changes": [same, changed, same, moved, same], "output_changes": {"o": 1},
            "prior_state": [{"b": 2}],
        });
        let expected = json!({"variables": null, "resource_changes": [changed, moved], "output_changes": {"o": 1}, "prior_state": null});
        for piece in [1, 2, 7, 4096] {
            assert_eq!(filtered(&plan, piece), expected);
        }
    }

    #[test]
    fn omitted_values_still_distinguish_two_plans() {
        let long =
            |end: &str| json!({"resource_changes": [resource("create", &("x".repeat(MAX_STRING_LEN * 2) + end))]});
        let many = |end: &str| {
            let mut resources =
                vec![resource("create", &"x".repeat(MAX_STRING_LEN)); MAX_VALUES_BYTES / MAX_STRING_LEN];
            resources.push(resource("delete", end));
            json!({"resource_changes": resources})
        };
        assert!(filtered(&long("a"), 8192).to_string().len() < 300);
        assert_eq!(filtered(&long("a"), 8192), filtered(&long("a"), 1000));
        assert_ne!(filtered(&long("a"), 8192), filtered(&long("b"), 8192));
        let one = filtered(&many("a"), 8192);
        let other = filtered(&many("b"), 8192);
        let last = &one["resource_changes"][MAX_VALUES_BYTES / MAX_STRING_LEN]["change"];
        assert_eq!(*last, json!({"actions": ["delete"], "before": "(left out)", "after": "(left out)"}));
        assert_ne!(one["left_out"], other["left_out"]);
    }
}
