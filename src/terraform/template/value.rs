//! The values in a template. They borrow or share their data, so a copy costs the same at any size.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Deref;
use std::rc::Rc;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Instance;
use serde_json::{Number, Value as Json};

/// The fields of an instance, for error messages.
const INSTANCE_FIELDS: &str = ".Address, .Port, .Endpoint, .ID, .Name, .Tags, .Status, .ServiceMeta, .Node, .NodeID, \
                               .NodeAddress, .NodeMeta, .NodeTaggedAddresses";

/// A string of the template or its inputs, or one that the template computed.
#[derive(Debug, Clone)]
pub(super) enum Text<'a> {
    Borrowed(&'a str),
    Shared(Rc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl Default for Text<'_> {
    fn default() -> Self {
        Self::Borrowed("")
    }
}

impl From<String> for Text<'_> {
    fn from(text: String) -> Self {
        Self::Shared(text.into())
    }
}

/// What an expression evaluates to.
#[derive(Debug, Clone, Default)]
pub(super) enum Value<'a> {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    /// Go's `float64`, which large numbers print as `1e+06`. Only file templates have it.
    Float(f64),
    Text(Text<'a>),
    List(Rc<[Self]>),
    Map(Rc<BTreeMap<String, Self>>),
    /// A map of lists, in which a missing key is an empty list.
    Groups(Rc<BTreeMap<String, Self>>),
    /// Metadata, in which a missing key is an empty string.
    Meta(&'a BTreeMap<String, String>),
    Instance(&'a Instance),
    /// A service or a key, with its fields.
    Record(Rc<[(&'static str, Self)]>),
}

impl<'a> Value<'a> {
    /// Copies JSON. `number` converts its numbers.
    pub(super) fn from_json(json: &Json, number: fn(&Number) -> Self) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(*flag),
            Json::Number(value) => number(value),
            Json::String(text) => Self::Text(Text::Shared(text.as_str().into())),
            Json::Array(items) => items.iter().map(|item| Self::from_json(item, number)).collect(),
            Json::Object(entries) => Self::Map(Rc::new(
                entries.iter().map(|(key, value)| (key.clone(), Self::from_json(value, number))).collect_map(),
            )),
        }
    }

    /// Keeps a number as it is written.
    pub(super) fn exact(number: &Number) -> Self {
        Self::Number(number.clone())
    }

    /// Converts a number as Go's JSON decoder does.
    pub(super) fn float(number: &Number) -> Self {
        Self::Float(number.as_f64().unwrap_or_default())
    }

    /// Converts to JSON with sorted keys, or returns `None` where Go's output would differ.
    pub(super) fn to_json(&self) -> Option<Json> {
        Some(match self {
            Self::Null => Json::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Number(number) => number.clone().into(),
            Self::Float(number) if *number == 0.0 || (1e-4..1e15).contains(&number.abs()) => {
                number.to_string().parse().ok()?
            }
            Self::Text(text) => (**text).into(),
            Self::List(items) => items.iter().map(Self::to_json).collect::<Option<_>>()?,
            Self::Map(entries) | Self::Groups(entries) => {
                Json::Object(entries.iter().map(|(key, it)| Some((key.clone(), it.to_json()?))).collect::<Option<_>>()?)
            }
            Self::Meta(entries) => entries.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            Self::Float(_) | Self::Instance(_) | Self::Record(_) => return None,
        })
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(super) fn as_u64(&self) -> Option<u64> {
        if let Self::Number(number) = self { number.as_u64() } else { None }
    }

    /// Returns a string, number or boolean as it is printed.
    pub(super) fn text(&self) -> Option<Text<'a>> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string().into()),
            Self::Number(number) => Some(number.to_string().into()),
            Self::Float(number) => Some(go_float(*number).into()),
            Self::Bool(flag) => Some(Text::Borrowed(if *flag { "true" } else { "false" })),
            _ => None,
        }
    }

    /// Returns the length of a string, list or map.
    pub(super) fn len(&self) -> Option<usize> {
        match self {
            Self::Text(text) => Some(text.len()),
            Self::List(items) => Some(items.len()),
            Self::Map(entries) | Self::Groups(entries) => Some(entries.len()),
            Self::Meta(entries) => Some(entries.len()),
            _ => None,
        }
    }

    /// Whether the value is true as in Go: anything but `false`, zero or an empty value.
    pub(super) fn is_truthy(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Bool(flag) => *flag,
            Self::Number(number) => number.as_f64().is_some_and(|number| number != 0.0),
            Self::Float(number) => *number != 0.0,
            other => other.len() != Some(0),
        }
    }

    /// Returns the entry of a map, which is `Null` if it is missing, or the field of a record. `None` if a value of this
    /// kind cannot have it.
    pub(super) fn get(&self, name: &str) -> Option<Self> {
        match self {
            Self::Null => Some(Self::Null),
            Self::Map(entries) => Some(entries.get(name).cloned().unwrap_or_default()),
            Self::Groups(entries) => Some(entries.get(name).cloned().unwrap_or_else(|| Self::List(Rc::default()))),
            Self::Meta(entries) => Some(entries.get(name).map_or("", String::as_str).into()),
            Self::Instance(instance) => instance_field(instance, name),
            Self::Record(fields) => fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value.clone()),
            Self::Bool(_) | Self::Number(_) | Self::Float(_) | Self::Text(_) | Self::List(_) => None,
        }
    }

    /// Returns the error for a field that [`Self::get`] does not know.
    pub(super) fn unsupported_field(&self, name: &str) -> String {
        let advice = match self {
            Self::Instance(_) if name == "Weights" => {
                "set `weights = true` in the `services` block, and use `.ServiceMeta.weight`".to_owned()
            }
            Self::Instance(_) => format!("an instance has {INSTANCE_FIELDS}"),
            Self::Record(fields) => {
                let names: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
                format!("this value has .{}", names.join(", ."))
            }
            Self::List(_) => "a list has no fields; use `range`".to_owned(),
            _ => "a string, number or boolean has no fields".to_owned(),
        };
        format!("`.{name}` is not supported: {advice}")
    }

    /// Returns the keys and values that `range` visits, or `None` if it cannot iterate over this value.
    pub(super) fn entries(&self) -> Option<Box<dyn Iterator<Item = (Self, Self)> + '_>> {
        Some(match self {
            Self::Null => Box::new(std::iter::empty()),
            Self::List(items) => Box::new((0_u64..).map(Self::from).zip(items.iter().cloned())),
            Self::Map(entries) | Self::Groups(entries) => {
                Box::new(entries.iter().map(|(key, value)| (key.clone().into(), value.clone())))
            }
            &Self::Meta(entries) => Box::new(entries.iter().map(|(key, it)| (key.as_str().into(), it.as_str().into()))),
            Self::Number(count) => Box::new((0..count.as_u64().unwrap_or(0)).map(|i| (i.into(), i.into()))),
            Self::Bool(_) | Self::Float(_) | Self::Text(_) | Self::Instance(_) | Self::Record(_) => return None,
        })
    }

    /// Estimates the bytes that the value keeps in memory, apart from what it borrows.
    pub(super) fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(Text::Shared(text)) => size_of::<Self>() + text.len(),
                Self::List(items) => items.iter().map(Self::size).sum(),
                Self::Map(entries) | Self::Groups(entries) => {
                    // A node has room for eleven entries.
                    let entry_size = size_of::<(String, Self)>();
                    12 * entry_size
                        + entries.iter().map(|(key, value)| 2 * entry_size + key.len() + value.size()).sum::<usize>()
                }
                Self::Record(fields) => fields.iter().map(|(_, value)| value.size()).sum(),
                _ => 0,
            }
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(Text::Borrowed(text))
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<bool> for Value<'_> {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

impl From<u64> for Value<'_> {
    fn from(number: u64) -> Self {
        Self::Number(number.into())
    }
}

impl<T: Into<Self>> FromIterator<T> for Value<'_> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}

/// Returns a field by its name in consul-template.
fn instance_field<'a>(instance: &'a Instance, name: &str) -> Option<Value<'a>> {
    Some(match name {
        "Address" => instance.address.as_str().into(),
        "Port" => u64::from(instance.port).into(),
        "Endpoint" => endpoint(instance).into(),
        "ID" => instance.id.as_str().into(),
        "Name" => instance.name.as_str().into(),
        "Tags" => instance.tags.iter().map(String::as_str).collect(),
        "Status" => instance.status.as_str().into(),
        "ServiceMeta" => Value::Meta(&instance.meta),
        "Node" => instance.node.as_str().into(),
        "NodeID" => instance.node_id.as_str().into(),
        "NodeAddress" => instance.node_address.as_str().into(),
        "NodeMeta" => Value::Meta(&instance.node_meta),
        "NodeTaggedAddresses" => Value::Meta(&instance.node_tagged_addresses),
        _ => return None,
    })
}

/// Returns an instance's IP address and port, or an empty string if it has none that a proxy could connect to.
fn endpoint(Instance { address, port, .. }: &Instance) -> String {
    match address.parse::<IpAddr>() {
        Ok(ip) if *port == 0 || ip.to_canonical() == Ipv4Addr::BROADCAST => String::new(),
        Ok(IpAddr::V4(_)) => [address, ":", &port.to_string()].concat(),
        Ok(IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
        Err(_) => String::new(),
    }
}

/// Formats a number like Go's `%v`.
fn go_float(number: f64) -> String {
    if number == 0.0 || (1e-4..1e6).contains(&number.abs()) {
        return number.to_string();
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or_default())
}
