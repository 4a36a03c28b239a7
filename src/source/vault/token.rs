//! Finds the Vault token in the same order as CTS: the Vault Agent token file, the configuration, the environment, the
//! home directory.

use std::path::Path;

use quorate_base::credential::{Credential, is_token};
use quorate_base::secret::SecretString;
use quorate_base::text_file;

/// The token from the first source that has one; may be empty.
///
/// `configured` is `token`, `env` is `VAULT_TOKEN`, `home` the user's directory with `.vault-token`.
pub fn token(agent_file: Option<&Path>, configured: Credential, env: Option<&str>, home: Option<&Path>) -> Credential {
    let from_file = |file: &Path| {
        Credential::from(text_file::read_secret(file).unwrap_or_default()).reread_from(file.to_owned(), is_well_formed)
    };
    let is_set = |token: &Credential| !token.expose().trim().is_empty();
    match agent_file {
        Some(file) => from_file(file),
        None if is_set(&configured) || configured.is_from_file() => configured,
        None => {
            let home_token = home.map(|home| from_file(&home.join(".vault-token")));
            env.map(Credential::from).into_iter().chain(home_token).find(is_set).unwrap_or_default()
        }
    }
}

/// Extracts the token from the contents of a token file. Vault Agent writes a wrapping token as JSON.
pub(super) fn parse(text: &str) -> SecretString {
    let wrapped = serde_json::from_str::<serde_json::Value>(text).unwrap_or_default();
    wrapped["token"].as_str().unwrap_or(text.trim()).into()
}

/// Whether the contents of a token file are a token, or complete JSON with one.
pub fn is_well_formed(text: &str) -> bool {
    let token = parse(text);
    !token.is_empty() && !token.expose().starts_with('{') && is_token(token.expose())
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
        let found = |file, configured: &str, env, home| token(file, configured.into(), env, home).current();
        assert_eq!(found(Some(&*file), "own", Some("env"), at).expose(), "agent");
        assert_eq!(found(None, "own", Some("env"), at).expose(), "own");
        assert_eq!(found(None, "", Some("env"), at).expose(), "env");
        assert_eq!(found(None, "", None, at).expose(), "home");
        assert_eq!(found(None, "", None, None).expose(), "");
        assert_eq!(found(Some(Path::new("/no/such")), "own", None, None).expose(), "");
    }

    #[test]
    fn a_partly_written_wrapping_token_is_malformed() {
        let texts = ["hvs.a\n", "{\n \"token\": \"hvs.a\"}", r#"{"token":"hv"#, "{}"];
        assert_eq!(texts.map(is_well_formed), [true, true, false, false]);
    }
}
