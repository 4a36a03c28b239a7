//! Finds the Vault token in the same order as CTS: the Vault Agent token file, the configuration, the environment, the
//! home directory.

use std::path::Path;

use quorate_base::text_file::{self, ReadError};

/// The token from the first source that has one; may be empty. Only a configured agent token file must be readable.
///
/// `configured` is `token`, `env` is `VAULT_TOKEN`, `home` the user's directory with `.vault-token`.
pub fn token(
    agent_file: Option<&Path>,
    configured: &str,
    env: Option<&str>,
    home: Option<&Path>,
) -> Result<String, ReadError> {
    if let Some(file) = agent_file {
        return text_file::read_secret(file).map(|token| token.expose().to_owned());
    }
    let explicit_token =
        [configured, env.unwrap_or_default()].into_iter().map(str::trim).find(|token| !token.is_empty());
    if let Some(token) = explicit_token {
        return Ok(token.to_owned());
    }
    let home_token = home.and_then(|home| text_file::read_secret(&home.join(".vault-token")).ok());
    Ok(home_token.map(|token| token.expose().to_owned()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_sources_are_tried_in_precedence_order() {
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join(".vault-token"), "home\n").unwrap();
        let file = home.path().join("agent");
        std::fs::write(&file, "agent\n").unwrap();
        let at = Some(home.path());
        assert_eq!(token(Some(&file), "own", Some("env"), at).unwrap(), "agent");
        assert_eq!(token(None, "own", Some("env"), at).unwrap(), "own");
        assert_eq!(token(None, "", Some("env"), at).unwrap(), "env");
        assert_eq!(token(None, "", None, at).unwrap(), "home");
        assert_eq!(token(None, "", None, None).unwrap(), "");
        assert!(token(Some(Path::new("/no/such")), "own", None, None).is_err());
    }
}
