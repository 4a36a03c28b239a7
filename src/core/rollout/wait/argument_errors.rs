//! Distinguishes an invalid argument from the ID of a removed instance.
//!
//! An ID can be any string, so these checks apply only to a name that matches no current or recently removed instance.

use std::net::IpAddr;

use crate::definition::Instance;

/// The maximum number of consecutive bytes in which a close match may differ.
const MAX_TYPO_LEN: usize = 2;

/// Why an argument cannot identify an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InstanceArgError {
    /// A list, such as `web-1,web-2`.
    #[error("it looks like a list. Wait for one instance at a time")]
    List,
    /// A malformed address, such as `10.0.0.1/32`, `10.0.0.256` or a URL.
    #[error("it is not a plain address. Use ADDRESS or ADDRESS:PORT, without a prefix length, scheme or path")]
    Address,
    /// A pattern, such as `web-*`.
    #[error("it looks like a pattern. Wait for one instance at a time")]
    Pattern,
    /// An unexpanded variable such as `$(POD_NAME)`, or a JSON string with its quotes.
    #[error("it contains quotes or an unexpanded variable. Check the quoting in your script")]
    Unexpanded,
    /// The name of a service that has instances.
    #[error("it is a service that still has instances. Use an instance ID, a pod name or an allocation ID")]
    Service,
    /// The name of a node that has instances.
    #[error("it is a node that still has instances. Use an instance ID, or an address for all instances there")]
    Node,
    /// A name with a port, such as `web-1:80`, where `web-1` is the ID, service or node of an instance with that port.
    #[error("only an address takes a port. Use an instance ID, or ADDRESS:PORT")]
    NameWithPort,
    /// The name of a task, which takes the instance's place if an unquoted variable is empty.
    #[error("it is a task. Check that the variable for the instance is set")]
    Task,
}

impl InstanceArgError {
    /// Detects an invalid argument from its syntax alone.
    pub fn from_syntax(text: &str) -> Option<Self> {
        if text.contains(['$', '"', '\'', '`']) || text.contains("{{") {
            Some(Self::Unexpanded)
        } else if text.contains([',', ';']) || text.contains(char::is_whitespace) {
            Some(Self::List)
        } else if is_malformed_address(text) {
            Some(Self::Address)
        } else {
            text.contains(['*', '?']).then_some(Self::Pattern)
        }
    }

    /// Detects an argument that refers to a group containing `instance`, such as its service or node.
    pub(super) fn from_group_name(text: &str, instance: &Instance) -> Option<Self> {
        let names = [&instance.id, &instance.name, &instance.node];
        let is_name_with_port =
            |(name, port): (&str, &str)| port.parse() == Ok(instance.port) && names.iter().any(|it| *it == name);
        if instance.name.eq_ignore_ascii_case(text.trim_suffix(".service.consul")) {
            Some(Self::Service)
        } else if text.rsplit_once(':').is_some_and(is_name_with_port) {
            Some(Self::NameWithPort)
        } else {
            instance.node.eq_ignore_ascii_case(text).then_some(Self::Node)
        }
    }
}

fn is_malformed_address(text: &str) -> bool {
    let is_ip = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_numeric = |part: &str| part.bytes().all(|it| it.is_ascii_digit() || b".:".contains(&it));
    let (address, suffix) = text.split_once('/').map_or((text, None), |(address, suffix)| (address, Some(suffix)));
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if is_ip(address) || is_ip(host) {
        suffix.is_some_and(is_numeric)
    } else {
        text.contains("://") || is_numeric(address) && host.matches('.').count() >= 3
    }
}

/// The known name that the caller most likely meant: one with a small typo, or with a missing or extra prefix or
/// suffix.
pub(super) fn close_match<'a>(text: &str, known_names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let candidates = known_names.filter(|name| *name != text);
    candidates.filter_map(|name| Some((distance(text, name)?, name))).min().map(|(_, name)| name)
}

/// How many bytes differ in the shorter and in the longer name, or `None` if the names are not close.
///
/// Unlike an edit distance this takes linear time: the leader compares with every instance in its event loop.
fn distance(a: &str, b: &str) -> Option<(usize, usize)> {
    let (short, long) = if a.len() <= b.len() { (a.as_bytes(), b.as_bytes()) } else { (b.as_bytes(), a.as_bytes()) };
    let is_same = |(a, b): &(&u8, &u8)| a.eq_ignore_ascii_case(b);
    let prefix_len = short.iter().zip(long).take_while(is_same).count();
    let suffix_len = short[prefix_len..].iter().rev().zip(long.iter().rev()).take_while(is_same).count();
    let common = prefix_len + suffix_len;
    let is_close = common > MAX_TYPO_LEN && (common == short.len() || long.len() - common <= MAX_TYPO_LEN);
    is_close.then_some((short.len() - common, long.len() - common))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_ids_and_addresses_are_accepted_and_malformed_ones_are_classified() {
        for (mistake, texts) in [
            (None, "web-1|shop/web/1|host:web:80|10.0.0.1:web:80|10.0.0.1/web|10.0.0.1:80|[fd00::1]:80|::1|17|1.2.3"),
            (Some(InstanceArgError::List), "web-1,web-2|web-1 web-2|web-1\nweb-2|a;b|10.0.0.1:80,10.0.0.2:80"),
            (
                Some(InstanceArgError::Address),
                "10.0.0.1/32|fd00::/64|10.0.0.1:80/|10.0.0.1/32:80|http://web-1:80|10.0.0.256",
            ),
            (Some(InstanceArgError::Pattern), "web-*|10.0.0.?"),
            (Some(InstanceArgError::Unexpanded), "$HOSTNAME|$(POD_NAME)|{{ id }}|\"web-1\""),
        ] {
            for text in texts.split('|') {
                assert_eq!(InstanceArgError::from_syntax(text), mistake, "{text}");
            }
        }
    }

    #[test]
    fn a_close_match_has_a_typo_or_another_prefix_or_suffix() {
        let find = |text| close_match(text, ["db", "web-1", "web-2"].into_iter());
        for text in ["wbe-2", "web2", "WEB-2", "web_2", "web-2.example.com", "shop/web-2", "web-2:80"] {
            assert_eq!(find(text), Some("web-2"), "{text}");
        }
        for text in ["cache-2", "é", "w"] {
            assert_eq!(find(text), None, "{text}");
        }
    }
}
