//! The instances on standard input, and the servers that they become.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::de::IgnoredAny;
use serde_json::Value;

use super::document::{Document, Fields, Object};
use super::text::quoted;

const WEIGHT_MAX: u128 = 256;

/// The weight of each server, by its name. `None` keeps the weight that the server has.
pub(crate) type Pool = BTreeMap<String, Option<u64>>;

/// The input of a task's command.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) instances: Vec<Instance>,
    /// Empty unless a task's command is the caller.
    pub(crate) task: String,
    /// Whether the instances' weights apply.
    pub(crate) has_weights: bool,
    /// Whether an operator requested the run.
    pub(crate) is_requested: bool,
}

#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) key: String,
    pub(crate) service: Option<String>,
    /// The name of its server, or why it cannot be one.
    pub(crate) server: Result<String, String>,
    pub(crate) template: String,
    weight: u128,
}

impl Input {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let advice = "Send the inputs of a task that has a services condition";
        let text = encoding_rs::UTF_8.decode(bytes).0;
        let Object(document): Object<Document> =
            serde_json::from_str(&text).map_err(|_| match serde_json::from_str::<IgnoredAny>(&text) {
                Ok(_) => {
                    format!("standard input has no \"services\" object with an object for each instance. {advice}")
                }
                Err(error) => format!("standard input is not valid JSON: {error}. {advice}"),
            })?;
        Ok(Self {
            instances: document
                .services
                .0
                .into_iter()
                .map(|(key, Object(fields))| Instance::new(key, &fields))
                .collect(),
            task: document.task.as_str().unwrap_or_default().to_owned(),
            has_weights: document.weights == true,
            is_requested: document.trigger == "request",
        })
    }

    /// Rejects an instance whose service `--service` does not allow.
    pub(crate) fn check_services(&self, allowed: &[String], backend: &str) -> Result<(), String> {
        for instance in &self.instances {
            let key = || quoted(&instance.key);
            let Some(service) = &instance.service else {
                let key = key();
                return Err(format!(
                    "instance {key} has no \"name\", which --service needs. Send it, or omit the option"
                ));
            };
            // Consul ignores the case of a service name.
            if !allowed.iter().any(|name| name.to_lowercase() == service.to_lowercase()) {
                return Err(format!(
                    "instance {} belongs to service {}, so backend {backend} was not changed. Check the backend's name \
                     in the command first, and then --service, which allows {}",
                    key(),
                    quoted(service),
                    quoted(&allowed.join(", "))
                ));
            }
        }
        Ok(())
    }
}

impl Instance {
    fn new(key: String, Fields { name, address, port, meta }: &Fields) -> Self {
        let server = address.as_str().zip(port.as_u64()).and_then(|(address, port)| endpoint(address, port));
        let show = |value: &Value| value.as_str().map_or_else(|| value.to_string(), quoted);
        let problem = || {
            format!(
                "instance {} needs an IP address and a port, but has {} and {}. Correct its registration, or exclude \
                 it with a `filter` in the task",
                quoted(&key),
                show(address),
                show(port)
            )
        };
        let meta_text = |key: &str| match &meta[key] {
            Value::Null => None,
            Value::String(text) => Some(text.clone()).filter(|text| !text.is_empty()),
            other => Some(other.to_string()),
        };
        Self {
            service: name.as_str().map(str::to_owned),
            server: server.map(|(ip, port)| format!("{ip}:{port}")).ok_or_else(problem),
            template: meta_text("haproxy-template").unwrap_or_else(|| "default".to_owned()),
            weight: meta_text("weight").and_then(|text| number(&text)).unwrap_or(1),
            key,
        }
    }
}

/// Returns an error for each instance that cannot be a server.
pub(crate) fn problems<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> Vec<String> {
    instances.into_iter().filter_map(|instance| instance.server.as_ref().err().cloned()).collect()
}

/// Returns the servers of these instances, with weights in HAProxy's range if the input has some. Of several instances at
/// one address, the largest weight counts.
pub(crate) fn pool<'a>(instances: impl IntoIterator<Item = &'a Instance>, input: &Input) -> Pool {
    let mut weights = BTreeMap::<&String, u128>::new();
    for instance in instances {
        if let Ok(server) = &instance.server {
            let weight = weights.entry(server).or_default();
            *weight = instance.weight.max(*weight);
        }
    }
    let largest = weights.values().copied().max().unwrap_or_default();
    let scale = |weight: u128| if largest == 0 { 1 } else { (weight * WEIGHT_MAX).div_ceil(largest.max(WEIGHT_MAX)) };
    let weight_of = |weight| if input.has_weights { u64::try_from(scale(weight)).ok() } else { None };
    weights.into_iter().map(|(server, weight)| (server.clone(), weight_of(weight))).collect()
}

/// Whether a server is named ADDRESS:PORT, and therefore belongs to this program.
pub(crate) fn is_managed(server: &str) -> bool {
    server.rsplit_once(':').and_then(|(address, port)| endpoint(address, number(port)?)).is_some()
}

/// Parses up to 20 digits, without a sign.
pub(crate) fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    if text.len() <= 20 && text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

fn endpoint(address: &str, port: u64) -> Option<(IpAddr, u16)> {
    let ip = address.parse::<IpAddr>().ok()?.to_canonical();
    let port = u16::try_from(port).ok()?;
    // For an unspecified address, HAProxy would connect to the address that the client used, which is its own.
    (port > 0 && !ip.is_unspecified() && !ip.is_multicast()).then_some((ip, port))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the input of the task `lb`. The keys are `i0`, `i1` and so on.
    pub(crate) fn input_of(instances: impl IntoIterator<Item = Value>) -> Input {
        let keyed = instances.into_iter().enumerate().map(|(index, instance)| (format!("i{index}"), instance));
        let input = json!({"task": "lb", "services": keyed.collect::<serde_json::Map<_, _>>()});
        Input::parse(input.to_string().as_bytes()).unwrap()
    }

    fn server_of(address: impl Into<Value>, port: impl Into<Value>) -> Option<String> {
        input_of([json!({"address": address.into(), "port": port.into()})]).instances.remove(0).server.ok()
    }

    #[test]
    fn malformed_input_is_rejected() {
        let error = |text: &str| Input::parse(text.as_bytes()).unwrap_err();
        for text in ["", "{\"services\": {", "{\"services\": {}}}", &"[".repeat(100_000)] {
            assert!(error(text).contains("not valid JSON"));
        }
        for text in ["{}", "[]", "null", r#"{"services": null}"#, r#"{"services": []}"#, r#"{"services": {"a": []}}"#] {
            assert!(error(text).contains("no \"services\" object"), "{text}");
        }
        assert!(Input::parse("\u{feff}{\"services\": {}}\r\n".as_bytes()).is_ok());
    }

    #[test]
    fn only_a_plain_ip_address_and_a_port_make_a_server() {
        let special = ["", "app.example.com", "0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1", "[::1]", "127.1"];
        let hostile = ["127.0.1.010", "127.0.1.9\n", "fe80::1%lo", "::1%\n    server extra 127.0.1.9"];
        for address in special.into_iter().chain(hostile).map(Value::from).chain([json!(null), json!(1)]) {
            assert_eq!(server_of(address.clone(), 8080), None, "{address}");
        }
        for port in [json!(0), json!(-1), json!(65536), json!(true), json!("8080"), json!(80.5), json!(null)] {
            assert_eq!(server_of("127.0.1.9", port.clone()), None, "{port}");
        }
    }

    #[test]
    fn an_address_has_one_spelling() {
        for (address, server) in
            [("::ffff:127.0.1.1", "127.0.1.1:80"), ("0:0:0:0:0:0:0:1", "::1:80"), ("2001:DB8:0::", "2001:db8:::80")]
        {
            assert_eq!(server_of(address, 80).unwrap(), server);
            assert!(is_managed(server));
        }
        assert!(!["sorry", "web:80", "10.0.0.1", "10.0.0.1:+80", "10.0.0.1:0"].into_iter().any(is_managed));
    }

    #[test]
    fn weights_are_scaled_to_the_range_of_haproxy() {
        for (given, expected) in [
            (json!(["19", 1, "0"]), vec![19, 1, 0]),
            (json!(["65535", "1", "0", "32768"]), vec![256, 1, 0, 129]),
            (json!(["99999999999999999999", "1"]), vec![256, 1]),
            (json!(["0", "0"]), vec![1, 1]),
            (json!(["5", null, "", "-3", "2.5", "5; help", true, "\u{663}", []]), vec![5, 1, 1, 1, 1, 1, 1, 1, 1]),
        ] {
            let instance = |(port, weight)| json!({"address": "::1", "port": port, "meta": {"weight": weight}});
            let mut input = input_of((1..).zip(given.as_array().unwrap()).map(instance));
            assert!(pool(&input.instances, &input).values().all(Option::is_none));
            input.has_weights = true;
            assert_eq!(pool(&input.instances, &input).into_values().flatten().collect::<Vec<_>>(), expected);
        }
    }
}
