//! Evaluates the Consul policy rules that control read access to services and nodes. Does no I/O.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::Permission;

/// A comment, a string, a word, or any other character.
static TOKEN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"#.*|//.*|/\*(?s:.*?)\*/|"[^"\\]*"|[a-z_]+|\S"#).expect("the expression is valid"));

/// The rules of all policies of a token.
#[derive(Debug, Default)]
pub(super) struct Rules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    /// `service`, `node_prefix` and so on.
    resource: String,
    name: String,
    denies: bool,
}

impl Rules {
    /// Adds the rules that let a token read all services and nodes.
    pub(super) fn allow_all(&mut self) {
        self.push("service_prefix", "", "read");
        self.push("node_prefix", "", "read");
    }

    /// Adds an HCL or JSON policy. Returns `None` if it contains more than plain rules, for example namespaces.
    pub(super) fn add(&mut self, text: &str) -> Option<()> {
        if let Ok(Value::Object(resources)) = serde_json::from_str(text) {
            for (resource, names) in resources.iter().filter(|(_, names)| !names.is_string()) {
                for (name, rule) in names.as_object().filter(|_| !resource.starts_with("namespace"))? {
                    self.push(resource, name, rule["policy"].as_str()?);
                }
            }
            return Some(());
        }
        let is_noise = |token: &&str| *token == "," || token.starts_with(['#', '/']);
        let tokens: Vec<&str> = TOKEN.find_iter(text).map(|it| it.as_str()).filter(|it| !is_noise(it)).collect();
        let mut rest = tokens.as_slice();
        loop {
            rest = match rest {
                [] => return Some(()),
                [_, "=", value, rest @ ..] if value.starts_with('"') => rest,
                [resource, name, "{", "policy", "=", policy, "}", rest @ ..]
                | [resource, name, "{", "policy", "=", policy, "intentions", "=", _, "}", rest @ ..] => {
                    self.push(resource, name, policy);
                    rest
                }
                _ => return None,
            };
        }
    }

    /// Whether the rules grant a permission, or `None` if no rule applies. An exact match takes precedence, then the
    /// longest prefix, then "deny".
    pub(super) fn allows(&self, permission: &Permission) -> Option<bool> {
        let (resource, name) = permission.parts();
        let matching_rules = self.0.iter().filter_map(|rule| match rule.resource.strip_prefix(resource)? {
            "" if rule.name == name => Some((usize::MAX, rule.denies)),
            "_prefix" if name.starts_with(&rule.name) => Some((rule.name.len(), rule.denies)),
            _ => None,
        });
        matching_rules.max().map(|(_, denies)| !denies)
    }

    fn push(&mut self, resource: &str, name: &str, policy: &str) {
        let [resource, name, policy] = [resource, name, policy].map(|text| text.trim_matches('"').to_owned());
        self.0.push(Rule { resource, name, denies: policy.eq_ignore_ascii_case("deny") });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_rule_decides() {
        let mut rules = Rules::default();
        let hcl = r#"acl = "read" service_prefix "w" { policy = "read" } service_prefix "web-" { policy = "deny" }
            # service "db" { policy = "read" }
            service "web-a" { policy = "write", intentions = "deny" } service "www" { policy = "read" }"#;
        rules.add(hcl).unwrap();
        rules.add(r#"{"acl": "read", "service": {"www": {"policy": "deny"}}}"#).unwrap();
        let found = ["web", "web-a", "web-b", "www", "db"].map(|name| rules.allows(&Permission::Service(name.into())));
        assert_eq!(found, [Some(true), Some(true), Some(false), Some(false), None]);
        assert_eq!(rules.allows(&Permission::Node("web".into())), None);
        assert_eq!(rules.add(r#"namespace "a" { service "web" { policy = "deny" } }"#), None);
    }
}
