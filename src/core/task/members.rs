//! The members of the cluster as an input of tasks: a map from id to object, like `services`.
//!
//! It has only fields that a task can use: id, address, software version. It has nothing that changes with the
//! leadership (`leader`, `voter`, epochs), with gossip (`suspect`, incarnations) or with a restart, because each such
//! change would run all these tasks.

use quorate_cluster::collections::Sort as _;
use serde_json::{Map, Value};

/// One member that is here. Plain text, so that this module needs to know nothing of gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberInput {
    /// Its name, the key of the map.
    pub id: String,
    /// Its data directory.
    pub instance: String,
    /// Its configured host name, otherwise its gossip address.
    pub address: String,
    /// `ip:port` of its API.
    pub api_address: String,
    /// `ip:port` of its gossip.
    pub gossip_address: String,
    /// Its software, `major.minor.patch`.
    pub version: String,
}

/// The map, keys sorted at both levels. Of two members with one id the last in order counts.
pub fn render(members: &[MemberInput]) -> Value {
    let mut sorted: Vec<_> = members.iter().collect();
    sorted.order();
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
