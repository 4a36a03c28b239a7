//! Tells an edit of a task's block, variables or module from other changes of its files, such as a global default or a
//! README. Only an edit undoes a roll-back, a deployment or a deletion.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Files;
use crate::extensible::is_default;
use crate::revision::Digest;

/// Two hashes of one definition or package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Hashes {
    /// Of everything, as agents report it. It shows whether `code` is still that of the files that last counted,
    /// because a leader of release 0.3 does not update these hashes.
    whole: Digest,
    /// Of what only an edit changes.
    code: Digest,
}

impl Hashes {
    fn new(whole: Option<&Digest>, code: Option<&Digest>) -> Option<Self> {
        Some(Self { whole: *whole?, code: *code? })
    }
}

/// The hashes of the code in the files that last counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CountedCode {
    #[serde(skip_serializing_if = "is_default")]
    definition: Option<Hashes>,
    #[serde(skip_serializing_if = "is_default")]
    packages: BTreeMap<String, Hashes>,
}

impl CountedCode {
    /// Records the `code` hashes of an agent whose files are the `counted` ones. It may lack some of the packages.
    pub(super) fn record(&mut self, counted: &Files, code: &Files) {
        self.definition = Hashes::new(counted.definition.as_ref(), code.definition.as_ref());
        for (key, digest) in &code.parts {
            if let Some(hashes) = Hashes::new(counted.parts.get(key), Some(digest)) {
                self.packages.insert(key.clone(), hashes);
            }
        }
    }

    /// Forgets the hashes that do not belong to these files.
    pub(super) fn retain(&mut self, counted: &Files) {
        self.definition.take_if(|hashes| Some(hashes.whole) != counted.definition);
        self.packages.retain(|key, hashes| counted.parts.get(key) == Some(&hashes.whole));
    }

    /// Whether the hash of the block in the `counted` files is recorded.
    pub(super) fn knows_block(&self, counted: &Files) -> bool {
        self.definition.is_some_and(|hashes| Some(hashes.whole) == counted.definition)
    }

    /// Whether files with these `code` hashes are known to have the same block and variables as the `counted` ones.
    pub(super) fn has_same_block(&self, counted: &Files, code: &Files) -> bool {
        self.definition.is_some()
            && self.definition == Hashes::new(counted.definition.as_ref(), code.definition.as_ref())
    }

    /// Whether they are known to have the same code in the package with this key.
    pub(super) fn has_same_package(&self, key: &str, counted: &Files, code: &Files) -> bool {
        let expected = Hashes::new(counted.parts.get(key), code.parts.get(key));
        expected.is_some() && self.packages.get(key) == expected.as_ref()
    }
}
