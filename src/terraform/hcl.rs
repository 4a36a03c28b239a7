//! Generates HCL 2 from a small tree. The layout must match that of CTS and `terraform fmt`.
//!
//! Service names, tags, metadata and member names come from the network and can be hostile. Terraform must read a value
//! with `${`, `%{`, a quote or a newline as the same value, never as an expression. So this module never joins pieces
//! of HCL text: it builds a [`Body`], and [`Body::to_text`] escapes every string.
//!
//! [`reader`] reads HCL 2. The tests check the writer with hcl-edit, which shares no code with it.

pub mod reader;
mod writer;

use serde_json::{Map, Value};
pub use writer::quote as quoted;

/// The maximum nesting depth that is written or accepted. Deeper values are rejected on input.
pub const DEPTH_MAX: usize = 32;

/// Whether `text` is a valid argument, block or variable name: `[A-Za-z_][A-Za-z0-9_-]*`.
pub fn is_identifier(text: &str) -> bool {
    let mut chars = text.chars();
    chars.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && chars.all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-')
}

/// Whether an object key can be written unquoted. `for` would start a loop, and the other keywords are values.
fn is_bare_key(key: &str) -> bool {
    is_identifier(key) && !matches!(key, "for" | "null" | "true" | "false")
}

/// An HCL expression to write.
#[derive(Debug, Clone, PartialEq)]
pub enum Expr {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, formatted as in JSON.
    Number(serde_json::Number),
    /// A string literal with arbitrary content.
    String(String),
    /// `[a, b]`, on one line.
    List(Vec<Expr>),
    /// `{ .. }`, one line per key; `{}` when empty.
    Object(Vec<(String, Expr)>),
    /// Like [`Expr::Object`], but with quoted keys, a comma after every value, and two lines when empty. CTS writes the
    /// maps in `terraform.tfvars` this way, and its users read and compare them as text.
    Map(Vec<(String, Expr)>),
    /// Like [`Expr::Map`], but each entry is a single `"key" = value` line, without commas or alignment. CTS writes
    /// `catalog_services` and `consul_kv` this way.
    Entries(Vec<(String, Expr)>),
    /// A reference such as `var.a.b[0]`, built from validated parts.
    Reference(Reference),
    /// A user's expression, verbatim, as validated by [`reader`]. Only valid as the entire value of an attribute.
    Verbatim(String),
    /// A type: `string`, `map(..)`.
    Type(Type),
}

/// A reference to `var.<name>` or a value nested in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    name: String,
    path: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Key(String),
    Index(usize),
}

impl Reference {
    /// `var.<name>`. The name must be an identifier, which every caller has checked.
    pub fn variable(name: &str) -> Self {
        debug_assert!(is_identifier(name), "{name:?}");
        Self { name: name.to_owned(), path: Vec::new() }
    }

    /// `<self>.<key>`.
    #[must_use]
    pub fn key(mut self, key: &str) -> Self {
        self.path.push(Part::Key(key.to_owned()));
        self
    }

    /// `<self>[<index>]`.
    #[must_use]
    pub fn index(mut self, index: usize) -> Self {
        self.path.push(Part::Index(index));
        self
    }
}

/// A variable's type constraint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Type {
    /// A type keyword: `string`, `number`, `bool` or `any`.
    Keyword(&'static str),
    /// `list(t)`, `map(t)`.
    Collection(&'static str, Box<Type>),
    /// `tuple([a, b])`.
    Tuple(Vec<Type>),
    /// `object({ .. })`.
    Object(Vec<(String, Type)>),
}

impl Type {
    /// `map(t)`.
    pub fn map(element: Self) -> Self {
        Self::Collection("map", Box::new(element))
    }

    /// `list(t)`.
    pub fn list(element: Self) -> Self {
        Self::Collection("list", Box::new(element))
    }

    /// Infers the type of a literal. Non-literals are `any`, as is an object with a key such as `b.c`, because
    /// Terraform accepts only identifiers in `object({..})`.
    pub fn infer(value: &Expr) -> Self {
        match value {
            Expr::Bool(_) => Self::Keyword("bool"),
            Expr::Number(_) => Self::Keyword("number"),
            Expr::String(_) => Self::Keyword("string"),
            Expr::List(items) => Self::Tuple(items.iter().map(Self::infer).collect()),
            Expr::Object(items) | Expr::Map(items) | Expr::Entries(items)
                if items.iter().all(|(key, _)| is_bare_key(key)) =>
            {
                Self::Object(items.iter().map(|(key, value)| (key.clone(), Self::infer(value))).collect())
            }
            Expr::Object(_)
            | Expr::Map(_)
            | Expr::Entries(_)
            | Expr::Null
            | Expr::Reference(_)
            | Expr::Verbatim(_)
            | Expr::Type(_) => Self::Keyword("any"),
        }
    }
}

impl From<&Value> for Expr {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(value) => Self::Number(value.clone()),
            Value::String(value) => Self::String(value.clone()),
            Value::Array(items) => Self::List(items.iter().map(Self::from).collect()),
            Value::Object(items) => Self::Object(object(items)),
        }
    }
}

fn object(items: &Map<String, Value>) -> Vec<(String, Expr)> {
    items.iter().map(|(key, value)| (key.clone(), Expr::from(value))).collect()
}

impl Expr {
    /// A literal string.
    pub fn string(text: impl Into<String>) -> Self {
        Self::String(text.into())
    }
}

/// An element of a file or a block.
#[derive(Debug, Clone, PartialEq)]
enum Item {
    Attribute(String, Expr),
    Block(String, Vec<String>, Body),
    Comment(String),
    Blank,
}

/// The body of a file or block.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Body {
    items: Vec<Item>,
}

impl Body {
    /// Adds `name = value`. The name must be an identifier.
    pub fn attribute(&mut self, name: &str, value: Expr) -> &mut Self {
        debug_assert!(is_identifier(name), "{name:?}");
        self.items.push(Item::Attribute(name.to_owned(), value));
        self
    }

    /// Adds `name "label" .. { body }`. The name must be an identifier.
    pub fn block(&mut self, name: &str, labels: &[&str], body: Body) -> &mut Self {
        debug_assert!(is_identifier(name), "{name:?}");
        self.items.push(Item::Block(name.to_owned(), labels.iter().map(ToString::to_string).collect(), body));
        self
    }

    /// Adds a `# text` comment for each line of `text`. Characters that could end the comment early become spaces.
    pub fn comment(&mut self, text: &str) -> &mut Self {
        self.items.push(Item::Comment(text.to_owned()));
        self
    }

    /// Adds an empty line.
    pub fn blank(&mut self) -> &mut Self {
        self.items.push(Item::Blank);
        self
    }

    /// Renders the body in canonical format.
    pub fn to_text(&self) -> String {
        writer::text(self)
    }
}

#[cfg(test)]
mod tests;
