//! Cluster members as a task input: a map from ID to object, like `services`.
//!
//! The map contains only fields that a task can use: ID, address and software version. It omits everything that changes
//! with leadership (`leader`, `voter`, epochs), gossip (`suspect`, incarnations) or a restart, because each such change
//! would trigger every task that watches members.

use quorate_cluster::collections::Sort as _;
use serde_json::{Map, Value};

/// A live member. The fields are plain strings, so that this module does not depend on gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberInput {
    /// The member ID, which is the map key.
    pub id: String,
    /// The ID of the member's data directory.
    pub instance: String,
    /// The member's configured host name, or else its gossip address.
    pub address: String,
    /// The member's API address, as `ip:port`.
    pub api_address: String,
    /// The member's gossip address, as `ip:port`.
    pub gossip_address: String,
    /// The member's software version, as `major.minor.patch`.
    pub version: String,
}

/// Renders the member map with sorted keys at both levels. For duplicate IDs, the member that sorts last takes
/// precedence.
pub fn render(members: &[MemberInput]) -> Value {
    let mut sorted: Vec<_> = members.iter().collect();
    sorted.stable_sort();
    let object = |member: &MemberInput| {
        let fields = [
            ("address", &member.address),
            ("api_address", &member.api_address),
            ("gossip_address", &member.gossip_address),
            ("id", &member.id),
            ("instance", &member.instance),
            ("version", &member.version),
        ];
        Value::Object(fields.into_iter().map(|(key, text)| (key.to_owned(), Value::String(text.clone()))).collect())
    };
    Value::Object(sorted.into_iter().map(|member| (member.id.clone(), object(member))).collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_map_is_sorted_regardless_of_the_order_of_arrival() {
        let a = member("a");
        let b = member("b");
        let rendered = render(&[b.clone(), a.clone()]).to_string();
        assert_eq!(rendered, render(&[a, b]).to_string());
        assert_eq!(
            rendered,
            concat!(
                r#"{"a":{"address":"a.example","api_address":"10.0.0.1:8558","gossip_address":"10.0.0.1:8559","#,
                r#""id":"a","instance":"0011","version":"0.1.0"},"#,
                r#""b":{"address":"b.example","api_address":"10.0.0.1:8558","gossip_address":"10.0.0.1:8559","#,
                r#""id":"b","instance":"0011","version":"0.1.0"}}"#
            )
        );
    }

    fn member(id: &str) -> MemberInput {
        MemberInput {
            id: id.to_owned(),
            instance: "0011".to_owned(),
            address: format!("{id}.example"),
            api_address: "10.0.0.1:8558".to_owned(),
            gossip_address: "10.0.0.1:8559".to_owned(),
            version: "0.1.0".to_owned(),
        }
    }
}
