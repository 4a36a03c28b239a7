//! Shrinks the output of `terraform show -json` while it arrives. That output has each resource four times, and a review
//! needs only the changes.

/// Sections that a review does not read.
const UNREAD: [&[u8]; 4] = [b"\"variables\":", b"\"planned_values\":", b"\"prior_state\":", b"\"configuration\":"];
/// The fields of a change that have the values of its resource.
const VALUES: [&[u8]; 5] =
    [b"\"before\":", b"\"after\":", b"\"after_unknown\":", b"\"before_sensitive\":", b"\"after_sensitive\":"];
/// A longer string is replaced by its length and hash.
const STRING_MAX: usize = 256 << 10;
/// Resources after so many bytes of changes lose their values.
const VALUES_MAX: usize = 8 << 20;
/// The depth of the list of resources, and that of the fields of one change.
const DEPTH: (usize, usize) = (2, 4);

/// Shrinks the JSON of a plan while it is read.
/// It expects JSON without blanks, as Terraform prints it; anything else shrinks less.
#[derive(Default)]
pub struct PlanFilter {
    kept: Vec<u8>,
    depth: usize,
    string: Option<OpenString>,
    skipped: Option<Skipped>,
    in_changes: bool,
    /// Where the present resource begins in `kept`.
    resource: usize,
    is_unchanged: bool,
    /// The values of changes that are left out. Two plans that differ in them must not look the same.
    left_out: Option<blake3::Hasher>,
}

/// A value that is being left out.
#[derive(Debug, Clone, Copy)]
struct Skipped {
    /// The depth of its field.
    depth: usize,
    /// It belongs to a change, so it counts for the hash of what is left out.
    is_of_change: bool,
}

struct OpenString {
    /// Where it begins in `kept`, after its quote.
    start: usize,
    after_backslash: bool,
    /// Length and hash of a string that is too long.
    long: Option<Box<(usize, blake3::Hasher)>>,
}

impl PlanFilter {
    /// Takes the next bytes.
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

    /// The smaller plan. The field `left_out` has the hash of the values that it lacks.
    pub fn finish(mut self) -> Vec<u8> {
        if let Some((hash, end)) = self.left_out.zip(self.kept.iter().rposition(|byte| *byte == b'}')) {
            self.kept.truncate(end);
            self.kept.extend(format!(",\"left_out\":\"{}\"}}", hash.finalize()).bytes());
        }
        self.kept
    }

    /// Adds bytes to the smaller plan, unless they belong to a value that is left out.
    fn keep(&mut self, bytes: &[u8]) {
        match self.skipped {
            None => self.kept.extend_from_slice(bytes),
            Some(Skipped { is_of_change: true, .. }) => {
                self.left_out.get_or_insert_default().update(bytes);
            }
            Some(_) => {}
        }
    }

    /// Takes a byte outside of a string.
    fn push_byte(&mut self, byte: u8) {
        if matches!(byte, b',' | b'}') {
            self.skipped.take_if(|skipped| skipped.depth == self.depth);
        }
        if self.in_changes && self.depth == DEPTH.0 {
            // Resources are dropped, so their commas are written here.
            match byte {
                b',' => return,
                b'{' => {
                    self.resource = self.kept.len();
                    self.is_unchanged = false;
                    self.kept.extend((self.kept.last() != Some(&b'[')).then_some(b','));
                }
                _ => {}
            }
        }
        self.keep(&[byte]);
        match byte {
            b'"' => self.string = Some(OpenString { start: self.kept.len(), after_backslash: false, long: None }),
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                if self.in_changes && self.depth == DEPTH.0 && self.is_unchanged {
                    self.drop_resource();
                }
                self.is_unchanged |= self.depth == DEPTH.1 && self.kept.ends_with(b"\"actions\":[\"no-op\"]");
            }
            b':' if self.skipped.is_none() => self.begin_value(),
            _ => {}
        }
    }

    /// Decides at the start of a field's value whether it is left out, and writes what stands in for it.
    fn begin_value(&mut self) {
        let field = |names: &[&[u8]]| names.iter().position(|name| self.kept.ends_with(name));
        if self.depth == 1 {
            self.in_changes = self.kept.ends_with(b"\"resource_changes\":");
            if field(&UNREAD).is_some() {
                self.kept.extend(b"null");
                self.skipped = Some(Skipped { depth: self.depth, is_of_change: false });
            }
        } else if self.in_changes && self.depth == DEPTH.1 && self.resource > VALUES_MAX && field(&VALUES).is_some() {
            self.kept.extend(b"\"(left out)\"");
            self.skipped = Some(Skipped { depth: self.depth, is_of_change: !self.is_unchanged });
        }
    }

    /// Drops the resource that has just ended without a change, unless it is moved or imported.
    fn drop_resource(&mut self) {
        let text = std::str::from_utf8(&self.kept[self.resource..]).unwrap_or_default();
        if !text.contains("\"previous_address\":") && !text.contains("\"importing\":") {
            self.kept.truncate(self.resource);
        }
    }

    /// Takes the bytes of the open string. Returns those after its end.
    fn push_string<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let Some(mut string) = self.string.take() else { return bytes };
        let end = bytes.iter().position(|byte| {
            let is_escaped = std::mem::take(&mut string.after_backslash);
            string.after_backslash = !is_escaped && *byte == b'\\';
            !is_escaped && *byte == b'"'
        });
        self.keep(&bytes[..end.unwrap_or(bytes.len())]);
        if string.long.is_some() || self.kept.len() - string.start > STRING_MAX {
            let (length, hash) = &mut **string.long.get_or_insert_default();
            *length += self.kept.len() - string.start;
            hash.update(&self.kept[string.start..]);
            self.kept.truncate(string.start);
        }
        let Some(end) = end else {
            self.string = Some(string);
            return &[];
        };
        if let Some((length, hash)) = string.long.as_deref() {
            self.kept.extend(format!("({length} bytes with the hash {})", hash.finalize()).bytes());
        }
        self.keep(b"\"");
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
    fn only_the_changes_stay_however_the_output_is_cut() {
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
    fn what_is_left_out_still_tells_two_plans_apart() {
        let long = |end: &str| json!({"resource_changes": [resource("create", &("x".repeat(STRING_MAX * 2) + end))]});
        let many = |end: &str| {
            let mut resources = vec![resource("create", &"x".repeat(STRING_MAX)); VALUES_MAX / STRING_MAX];
            resources.push(resource("delete", end));
            json!({"resource_changes": resources})
        };
        assert!(filtered(&long("a"), 8192).to_string().len() < 300);
        assert_eq!(filtered(&long("a"), 8192), filtered(&long("a"), 1000));
        assert_ne!(filtered(&long("a"), 8192), filtered(&long("b"), 8192));
        let one = filtered(&many("a"), 8192);
        let other = filtered(&many("b"), 8192);
        let last = &one["resource_changes"][VALUES_MAX / STRING_MAX]["change"];
        assert_eq!(*last, json!({"actions": ["delete"], "before": "(left out)", "after": "(left out)"}));
        assert_ne!(one["left_out"], other["left_out"]);
    }
}
