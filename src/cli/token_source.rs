//! Finds the token for a command: `-token-file`, QUORATE_TOKEN or QUORATE_TOKEN_FILE, in this order.
//!
//! CONSUL_HTTP_TOKEN is never used, because it is a secret for Consul only.

use std::path::Path;

use quorate_base::secret::SecretString;
use quorate_base::text_file::{self, SECRET_BYTES_MAX};
use quorate_core::access::Secret;

/// A token to send, and where it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token {
    secret: SecretString,
    /// The source, for messages.
    pub(super) origin: String,
}

/// An error loading the token. Messages never include the token.
#[derive(Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("cannot read the token: {0} {1}")]
    Unreadable(String, text_file::ReadError),
    #[error("the token from {from} is invalid and was not sent: {why}")]
    Invalid { from: String, why: String },
}

impl Token {
    /// Loads the token from `file` or the environment, if either provides one.
    pub(super) fn find(file: Option<&Path>, env: &dyn Fn(&str) -> Option<String>) -> Result<Option<Self>, TokenError> {
        let (secret, origin) = match (file, env("QUORATE_TOKEN"), env("QUORATE_TOKEN_FILE")) {
            (Some(path), ..) => (read(path)?, format!("-token-file {}", path.display())),
            // `QUORATE_TOKEN=$(cat FILE)` includes the byte order mark of the file.
            (None, Some(text), _) => {
                (text_file::decode_lossy(text.as_bytes()).trim().into(), "QUORATE_TOKEN".to_owned())
            }
            (None, None, Some(path)) => (read(Path::new(&path))?, format!("QUORATE_TOKEN_FILE, which is {path}")),
            (None, None, None) => return Ok(None),
        };
        match Secret::parse(secret.expose()) {
            Ok(_) => Ok(Some(Self { secret, origin })),
            Err(error) => Err(TokenError::Invalid { from: origin, why: error.to_string() }),
        }
    }

    /// Returns the `Authorization` header value.
    pub(super) fn bearer(&self) -> String {
        format!("Bearer {}", self.secret.expose())
    }
}

fn read(path: &Path) -> Result<SecretString, TokenError> {
    let text = text_file::read_argument(path, SECRET_BYTES_MAX);
    Ok(text.map_err(|error| TokenError::Unreadable(text_file::name(path), error))?.trim().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_overrides_the_environment_and_secrets_are_redacted() {
        let dir = tempfile::tempdir().unwrap();
        let token = |byte: u8| Secret::new([byte; 32]).reveal();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        };
        let one = file("one", &format!("{}\n", token(1)));
        let two = file("two", &token(2));
        let both = |name: &str| match name {
            "QUORATE_TOKEN" => Some(format!("\u{feff}{}\r", token(3))),
            _ => Some(two.display().to_string()),
        };
        let of_file = Token::find(Some(&one), &both).unwrap().unwrap();
        assert_eq!(of_file.bearer(), format!("Bearer {}", token(1)));
        assert!(!format!("{of_file:?}").contains("0101"), "{of_file:?}");
        assert_eq!(Token::find(None, &both).unwrap().unwrap().origin, "QUORATE_TOKEN");
        let only = |name: &str| (name == "QUORATE_TOKEN_FILE").then(|| two.display().to_string());
        assert_eq!(Token::find(None, &only).unwrap().unwrap().bearer(), format!("Bearer {}", token(2)));
        assert_eq!(Token::find(None, &|_| None).unwrap(), None);
        let wrong = file("wrong", "hunter2");
        let text = Token::find(Some(&wrong), &|_| None).unwrap_err().to_string();
        assert!(text.contains("it does not start with qrt_") && !text.contains("hunter2"), "{text}");
        assert!(
            Token::find(Some(&dir.path().join("none")), &|_| None)
                .unwrap_err()
                .to_string()
                .contains("cannot read the token")
        );
    }
}
