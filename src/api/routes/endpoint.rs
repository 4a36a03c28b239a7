//! A route as a client calls it.

use std::fmt::{Display, Write as _};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A route's method and path, with the path parameter and query string of one request.
#[derive(Debug, Clone)]
pub struct Endpoint {
    method: &'static str,
    path: &'static str,
    path_param: String,
    query: String,
}

impl Endpoint {
    pub(super) const fn new(method: &'static str, path: &'static str) -> Self {
        Self { method, path, path_param: String::new(), query: String::new() }
    }

    /// Sets the parameter in the path: the task, run or token.
    #[must_use]
    pub fn with_path_param(self, parameter: &str) -> Self {
        Self { path_param: utf8_percent_encode(parameter, ESCAPED).to_string(), ..self }
    }

    /// Adds a parameter to the query.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Display) -> Self {
        let separator = if self.query.is_empty() { '?' } else { '&' };
        write!(self.query, "{separator}{name}={}", utf8_percent_encode(&format!("{value}"), ESCAPED))
            .expect("writing to a String cannot fail");
        self
    }

    /// Adds a parameter if it has a value.
    #[must_use]
    pub fn with_optional(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds `name=true` if the flag is set.
    #[must_use]
    pub fn flag(self, name: &str, is_set: bool) -> Self {
        self.with_optional(name, is_set.then_some(true))
    }

    /// Removes a parameter from the query.
    #[must_use]
    pub fn without(self, name: &str) -> Self {
        let pairs =
            self.query.split(['?', '&']).filter(|pair| pair.split_once('=').is_some_and(|(key, _)| key != name));
        let query = pairs.collect::<Vec<_>>().join("&");
        Self { query: if query.is_empty() { query } else { format!("?{query}") }, ..self }
    }

    /// The HTTP method.
    pub fn method(&self) -> &'static str {
        self.method
    }

    /// The method, and the path with its query.
    pub fn into_parts(self) -> (&'static str, String) {
        let part = |part: &'static str| if part.starts_with('{') { self.path_param.as_str() } else { part };
        (self.method, self.path.split('/').map(part).collect::<Vec<_>>().join("/") + &self.query)
    }
}

#[cfg(test)]
mod tests {
    use crate::endpoints::RUN_TASK;

    #[test]
    fn names_and_values_are_encoded() {
        assert_eq!(
            RUN_TASK.with_path_param("web-1_a").flag("force", false).into_parts(),
            ("POST", "/v1/tasks/web-1_a/run".into())
        );
        let (_, target) = RUN_TASK.with_path_param("a/b?c d").with("to", "x&y").flag("force", true).into_parts();
        assert_eq!(target, "/v1/tasks/a%2Fb%3Fc%20d/run?to=x%26y&force=true");
    }
}
