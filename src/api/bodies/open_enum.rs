//! Enum fields that preserve the values of later releases.
//!
//! A response can come from a newer agent than the one that reads it. The reader must still print and forward a value
//! that it does not know, so a body has an [`OpenEnum`] wherever the JSON has one of several names.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An enum whose variants have stable names in the API.
pub trait ApiEnum: Copy + PartialEq + 'static {
    /// Every variant, in the order of the API reference.
    const VARIANTS: &'static [Self];

    /// Returns the variant's name in JSON.
    fn api_name(self) -> &'static str;
}

/// A variant of `T`, or a name that this release does not know. It is a string in JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenEnum<T>(Repr<T>);

/// Private, so that a known name is never stored as text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Repr<T> {
    Known(T),
    Unknown(String),
}

impl<T: ApiEnum> OpenEnum<T> {
    /// Looks up a name, and keeps it as text if it is unknown.
    pub fn parse(name: &str) -> Self {
        let known = T::VARIANTS.iter().find(|variant| variant.api_name() == name);
        Self(known.map_or_else(|| Repr::Unknown(name.to_owned()), |variant| Repr::Known(*variant)))
    }

    /// Returns the variant, or `None` if this release does not know the name.
    pub fn known(&self) -> Option<T> {
        match self.0 {
            Repr::Known(variant) => Some(variant),
            Repr::Unknown(_) => None,
        }
    }

    /// Whether the value is one of these variants.
    pub fn is_any(&self, variants: &[T]) -> bool {
        self.known().is_some_and(|variant| variants.contains(&variant))
    }

    /// Returns the name, as the agent sent it.
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Repr::Known(variant) => variant.api_name(),
            Repr::Unknown(name) => name,
        }
    }
}

/// The empty name, for a body whose constructor sets the field later.
impl<T> Default for OpenEnum<T> {
    fn default() -> Self {
        Self(Repr::Unknown(String::new()))
    }
}

impl<T: ApiEnum> From<T> for OpenEnum<T> {
    fn from(variant: T) -> Self {
        Self(Repr::Known(variant))
    }
}

impl<T: ApiEnum> PartialEq<T> for OpenEnum<T> {
    fn eq(&self, variant: &T) -> bool {
        self.known() == Some(*variant)
    }
}

impl<T: ApiEnum> AsRef<str> for OpenEnum<T> {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl<T: ApiEnum> fmt::Display for OpenEnum<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl<T: ApiEnum> Serialize for OpenEnum<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de, T: ApiEnum> Deserialize<'de> for OpenEnum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::parse(&name))
    }
}

/// Lists the variants. A field whose list is expected to grow uses `schemars(with = "String")` instead.
#[cfg(test)]
impl<T: ApiEnum> schemars::JsonSchema for OpenEnum<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        std::any::type_name::<T>().into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let names: Vec<_> = T::VARIANTS.iter().map(|variant| variant.api_name()).collect();
        schemars::json_schema!({"type": "string", "enum": names})
    }
}

/// Implements [`ApiEnum`]. The `match` in each form fails to compile if a variant is missing.
macro_rules! api_enum {
    // Defines an enum that only the API has.
    ($(#[$attribute:meta])* pub enum $type:ident { $($variant:ident = $name:literal,)* }) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $type {
            $(#[doc = concat!("`", $name, "` in JSON.")] $variant,)*
        }

        api_enum!($type: $($variant = $name),*);
    };
    // Names the variants of an existing enum.
    ($type:ident: $($variant:ident = $name:expr),*) => {
        impl $crate::bodies::ApiEnum for $type {
            const VARIANTS: &'static [Self] = &[$(Self::$variant),*];

            fn api_name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
    // Uses the names from an existing enum's `as_str`.
    ($type:ident: $($variant:ident),*) => {
        api_enum!($type: $($variant = $type::$variant.as_str()),*);
    };
}
pub(super) use api_enum;

#[cfg(test)]
mod tests {
    use quorate_core::task::report::RunResult;
    use serde_json::json;

    use super::*;

    #[test]
    fn known_and_later_names_are_printed_and_forwarded_unchanged() {
        for (name, known) in
            [("timed-out", Some(RunResult::TimedOut)), ("Timed-Out", None), ("later", None), ("", None)]
        {
            let value: OpenEnum<RunResult> = serde_json::from_value(json!(name)).unwrap();
            assert_eq!((value.known(), value.to_string(), json!(value)), (known, name.to_owned(), json!(name)));
            assert_eq!(value.is_any(RunResult::VARIANTS), known.is_some());
        }
    }
}
