//! The keys of a task that the module `rollout` acts on.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::duration;
use crate::extensible::is_default;
use crate::ids::TaskName;

/// The keys of a task that say how its changes are rolled out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// Terraform's `-parallelism`; `None`: 10.
    #[serde(skip_serializing_if = "is_default")]
    pub parallelism: Option<u16>,
    /// The devices that its runs touch.
    #[serde(skip_serializing_if = "is_default")]
    pub targets: BTreeSet<String>,
    /// It applies only while one of these windows is open. Empty: at any time.
    #[serde(skip_serializing_if = "is_default")]
    pub only_in: BTreeSet<String>,
    /// It does not apply while one of these windows is open.
    #[serde(skip_serializing_if = "is_default")]
    pub never_in: BTreeSet<String>,
    /// The tasks that come before it.
    #[serde(skip_serializing_if = "is_default")]
    pub after: BTreeSet<TaskName>,
    /// Its outputs are stored even if no task takes them.
    #[serde(skip_serializing_if = "is_default")]
    pub outputs: bool,
    /// After this time, the tasks behind it hold no removal back, from it or from those before it. `None`: without limit.
    #[serde(skip_serializing_if = "is_default", with = "duration_text")]
    pub remove_within: Option<Duration>,
}

impl Rollout {
    /// Whether no key is set.
    pub fn is_default(&self) -> bool {
        is_default(self)
    }

    /// The names of its windows.
    pub fn windows(&self) -> impl Iterator<Item = &String> {
        self.only_in.union(&self.never_in)
    }
}

impl fmt::Display for Rollout {
    /// The keys that are set, in one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn listed(key: &str, names: impl IntoIterator<Item = impl ToString>) -> Option<String> {
            let names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
            (!names.is_empty()).then(|| format!("{key} {}", names.join(", ")))
        }
        let keys = [
            listed("after", &self.after),
            listed("removes within", self.remove_within.map(duration::show)),
            listed("targets", &self.targets),
            listed("only in", &self.only_in),
            listed("never in", &self.never_in),
            listed("parallelism", self.parallelism),
            self.outputs.then(|| "stores its outputs".to_owned()),
        ];
        f.write_str(&keys.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }
}

/// An optional duration as the configuration writes it.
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
