//! Credentials for outside services, which another program may replace in their files at any time.
//!
//! A credential is reread whenever it is used. While its file is unusable, the last good value stays in effect.
//! [`crate::tls`] applies the same rule to certificates.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::secret::SecretString;
use crate::text_file;

/// Whether a reread value has the form that its service expects.
pub type Syntax = fn(&str) -> bool;

type SharedValue = Arc<Mutex<LastGood<SecretString>>>;

/// The last good values by name and definition. They belong to the process, so that a reload keeps them.
static LAST_GOOD: Mutex<BTreeMap<(String, String), SharedValue>> = Mutex::new(BTreeMap::new());

/// A token, password or secret URL that is either fixed or read from files.
#[derive(Clone, Default)]
pub struct Credential {
    configured: SecretString,
    source: Option<Arc<Source>>,
}

struct Source {
    /// The setting or file, for log messages.
    name: String,
    /// The path or template, for comparing configurations.
    definition: String,
    read: Box<dyn Fn() -> Result<String, String> + Send + Sync>,
    syntax: Syntax,
    last_good: SharedValue,
}

impl Credential {
    /// Makes each use call `read`, whose errors must not contain the secret. `name` identifies the credential in the
    /// log. Two credentials with the same `definition` are equal, whatever their values. An empty or malformed
    /// credential takes the last good value, if there is one.
    #[must_use]
    pub fn reread_with<E: fmt::Display>(
        self,
        name: String,
        definition: String,
        syntax: Syntax,
        read: impl Fn() -> Result<String, E> + Send + Sync + 'static,
    ) -> Self {
        let read = move || read().map_err(|error| error.to_string());
        let mut values = LAST_GOOD.lock();
        let first_value = || Arc::new(Mutex::new(LastGood::new(self.configured.clone())));
        let last_good = Arc::clone(values.entry((name.clone(), definition.clone())).or_insert_with(first_value));
        let configured = if self.configured.expose().trim().is_empty() || !syntax(self.configured.expose()) {
            last_good.lock().value.clone()
        } else {
            self.configured
        };
        Self {
            configured,
            source: Some(Arc::new(Source { name, definition, read: Box::new(read), syntax, last_good })),
        }
    }

    /// Makes each use read a file that contains only the credential.
    #[must_use]
    pub fn reread_from(self, path: PathBuf, syntax: Syntax) -> Self {
        let name = text_file::name(&path);
        self.reread_with(name.clone(), name, syntax, move || match text_file::read_secret(&path) {
            Ok(text) if text.is_empty() => Err("the file is empty".to_owned()),
            Ok(text) => Ok(text.expose().to_owned()),
            Err(error) => Err(format!("the file {error}")),
        })
    }

    /// Returns the value to send now. Reads its files.
    pub fn current(&self) -> SecretString {
        let Some(source) = &self.source else { return self.configured.clone() };
        let mut last_good = source.last_good.lock();
        let result = (source.read)().and_then(|text| {
            let is_usable = text == last_good.value.expose() || (source.syntax)(&text);
            if is_usable { Ok(text.into()) } else { Err("the new value is malformed".to_owned()) }
        });
        if result.as_ref().is_ok_and(|text| *text != last_good.value) {
            tracing::info!(credential = source.name, "read a new credential");
        }
        if result.is_ok() || !last_good.value.is_empty() {
            last_good.update(&source.name, result);
        }
        last_good.value.clone()
    }

    /// Returns the value from when the configuration was loaded. Requests use [`Self::current`].
    pub fn expose(&self) -> &str {
        self.configured.expose()
    }

    /// Whether the latest call of [`Self::current`] found its files unusable.
    pub fn is_stale(&self) -> bool {
        let source = self.source.as_ref();
        source.is_some_and(|source| source.last_good.lock().error.is_some())
    }

    /// Whether the value comes from files, and can therefore change.
    pub fn is_from_file(&self) -> bool {
        self.source.is_some()
    }
}

impl<T: Into<SecretString>> From<T> for Credential {
    fn from(value: T) -> Self {
        Self { configured: value.into(), source: None }
    }
}

impl PartialEq for Credential {
    /// A rotation is not a configuration change.
    fn eq(&self, other: &Self) -> bool {
        match (&self.source, &other.source) {
            (Some(source), Some(other)) => source.definition == other.definition,
            (None, None) => self.configured == other.configured,
            _ => false,
        }
    }
}

impl Eq for Credential {}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.configured.fmt(f)
    }
}

/// The [`Syntax`] of a token: one word of printable ASCII.
pub fn is_token(text: &str) -> bool {
    text.trim_matches(' ').bytes().all(|byte| byte.is_ascii_graphic())
}

/// The [`Syntax`] of a password or header value: one line without control characters.
pub fn is_single_line(text: &str) -> bool {
    !text.contains(|character: char| character.is_control() && character != '\t')
}

/// The last value that was read successfully.
#[derive(Debug)]
pub struct LastGood<T> {
    /// The value in effect.
    pub value: T,
    /// Why the latest read failed, if it did.
    pub error: Option<String>,
}

impl<T> LastGood<T> {
    /// Starts with a value that was just read.
    pub fn new(value: T) -> Self {
        Self { value, error: None }
    }

    /// Takes the result of a read. Logs an error once, and again when it changes.
    pub fn update(&mut self, name: &str, result: Result<T, impl fmt::Display>) {
        match result.map_err(|error| error.to_string()) {
            Ok(value) => *self = Self::new(value),
            Err(error) if self.error.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!(credential = name, error, "failed to reread a credential; using its last good value");
                self.error = Some(error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_unusable_file_keeps_the_last_good_value_in_every_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let token = Credential::from("first").reread_from(path.clone(), is_token);
        let copy = token.clone();
        assert_eq!(token.current().expose(), "first");
        fs::write(&path, "\u{feff}second\r\n").unwrap();
        assert_eq!(token.current().expose(), "second");
        for unusable in [&b""[..], b" \n", b"two\nlines", b"\0\0\0", b"\xff\xff", b"<no value>"] {
            fs::write(&path, unusable).unwrap();
            assert_eq!(copy.current().expose(), "second", "{unusable:?}");
        }
        assert_eq!(Credential::from("<no value>").reread_from(path.clone(), is_token).expose(), "second");
        let reloaded = Credential::default().reread_from(path, is_token);
        assert_eq!((reloaded.expose(), reloaded.current().expose(), reloaded.is_stale()), ("second", "second", true));
    }

    #[test]
    fn only_another_file_or_literal_is_a_configuration_change() {
        let from_file = |value: &str, path: &str| Credential::from(value).reread_from(path.into(), is_token);
        assert_eq!(from_file("old", "/a"), from_file("new", "/a"));
        assert_ne!(from_file("old", "/a"), from_file("old", "/b"));
        assert_ne!(from_file("old", "/a"), Credential::from("old"));
        assert_ne!(Credential::from("old"), Credential::from("new"));
    }
}
