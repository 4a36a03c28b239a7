//! The task settings used by the `rollout` module.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::duration;
use crate::extensible::is_default;
use crate::ids::TaskName;

/// Task settings that control when and in what order changes are applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// Terraform's `-parallelism`. Defaults to 10.
    #[serde(skip_serializing_if = "is_default")]
    pub parallelism: Option<u16>,
    /// The devices that the task's runs modify.
    #[serde(skip_serializing_if = "is_default")]
    pub targets: BTreeSet<String>,
    /// The task applies only while one of these windows is open. Empty means at any time.
    #[serde(skip_serializing_if = "is_default")]
    pub only_in: BTreeSet<String>,
    /// The task does not apply while any of these windows is open.
    #[serde(skip_serializing_if = "is_default")]
    pub never_in: BTreeSet<String>,
    /// The tasks that run before this one.
    #[serde(skip_serializing_if = "is_default")]
    pub after: BTreeSet<TaskName>,
    /// Whether `after` only orders the instances, so that an upstream success does not trigger the task.
    #[serde(skip_serializing_if = "is_default")]
    pub order_only: bool,
    /// Whether to store the task's outputs even if no task consumes them.
    #[serde(skip_serializing_if = "is_default")]
    pub outputs: bool,
    /// How long downstream tasks may delay a removal from this task or its upstream tasks. `None` means indefinitely.
    #[serde(skip_serializing_if = "is_default", with = "duration_text")]
    pub remove_within: Option<Duration>,
}

impl Rollout {
    /// Whether no key is set.
    pub fn is_default(&self) -> bool {
        is_default(self)
    }

    /// Returns the names of all windows that the task references.
    pub fn windows(&self) -> impl Iterator<Item = &String> {
        self.only_in.union(&self.never_in)
    }
}

impl fmt::Display for Rollout {
    /// Formats the configured keys on one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn format_list(key: &str, names: impl IntoIterator<Item = impl ToString>) -> Option<String> {
            let names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
            (!names.is_empty()).then(|| format!("{key} {}", names.join(", ")))
        }
        let keys = [
            format_list("after", &self.after),
            self.order_only.then(|| "order only".to_owned()),
            format_list("removes within", self.remove_within.map(duration::show)),
            format_list("targets", &self.targets),
            format_list("only in", &self.only_in),
            format_list("never in", &self.never_in),
            format_list("parallelism", self.parallelism),
            self.outputs.then(|| "stores its outputs".to_owned()),
        ];
        f.write_str(&keys.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }
}

/// Serializes an optional duration in configuration syntax.
mod duration_text {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use super::{Duration, duration};

    #[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
    pub(super) fn serialize<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        value.map(duration::show).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        text.map(|text| duration::parse(&text).map_err(D::Error::custom)).transpose()
    }
}
