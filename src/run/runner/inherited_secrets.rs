//! Guesses which values in a run's environment are secrets, although the configuration does not say so.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use quorate_base::secret::{credential_patterns, is_secret_name, is_secret_variable};

/// Minimum length of a guess, in characters. Shorter values are often words such as `true` or `admin`.
const LENGTH_MIN: usize = 8;
/// The line length of Terraform's messages.
const WRAP_WIDTH: usize = 78;

/// Returns the values of the variables with secret names, and the credentials in URLs. Relative paths start at `dir`.
/// Blocks on disk I/O.
pub(super) fn guess(env: &[(OsString, OsString)], dir: &Path) -> Vec<String> {
    let mut guesses = Vec::new();
    for (name, value) in env.iter().filter_map(|(name, value)| name.to_str().zip(OsStr::to_str(value))) {
        // A key can start with a slash too, so only the file system can tell.
        if is_secret_variable(name) && !dir.join(value).exists() {
            guesses.push(value.to_owned());
            // Terraform may wrap a passphrase in an error message.
            let spaces = value.match_indices(' ').filter(|_| value.len() <= WRAP_WIDTH);
            guesses.extend(spaces.map(|(offset, _)| format!("{}\n{}", &value[..offset], &value[offset + 1..])));
        }
        let urls = value.split_whitespace().chain(value.split([',', ';', ' '])).filter(|word| word.contains("://"));
        guesses.extend(urls.flat_map(|url| credential_patterns(url, is_secret_name)));
    }
    guesses.retain(|guess| guess.trim().chars().count() >= LENGTH_MIN);
    guesses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_passphrase_and_every_url_of_a_list_are_guessed() {
        let env = [("SSH_PASS", "two long words"), ("BROKERS", "amqp://me:first-pass@a,amqp://me:second-pass@b")];
        let guesses = guess(&env.map(|(name, value)| (name.into(), value.into())), Path::new("/"));
        for expected in ["two long words", "two\nlong words", "two long\nwords", "first-pass", "second-pass"] {
            assert!(guesses.iter().any(|it| it == expected), "{expected}: {guesses:?}");
        }
    }

    #[test]
    fn long_values_with_secret_names_and_passwords_in_urls_are_guessed() {
        let dir = tempfile::tempdir().unwrap();
        let account = dir.path().join("account.json");
        std::fs::write(&account, "{}").unwrap();
        for (name, value, expected) in [
            ("CONSUL_HTTP_TOKEN", "12345678", Some("12345678")),
            ("db_password", "long-password", Some("long-password")),
            ("TF_TOKEN_example_com", "registry-1", Some("registry-1")),
            ("AWS_SECRET_ACCESS_KEY", "/k3y/with/slashes", Some("/k3y/with/slashes")),
            ("HTTPS_PROXY", "http://me:proxy-pass@proxy:3128", Some("proxy-pass")),
            ("PG_CONN_STR", "postgres://me:data-pass@db/state?sslmode=disable", Some("data-pass")),
            ("TOOL_OPTS", "-v --url=https://me:tool-pass@host/ -q", Some("tool-pass")),
            ("PANOS_PASSWORD", "1234567", None),
            ("PANOS_PASSWORD", "äöüäöüä", None),
            ("HTTPS_PROXY", "http://me:short@proxy:3128", None),
            ("GOOGLE_APPLICATION_CREDENTIALS", account.to_str().unwrap(), None),
            ("GOOGLE_APPLICATION_CREDENTIALS", "account.json", None),
            ("WEBHOOK_SERVICE_HOST", "10.96.100.100", None),
            ("VAULT_ADDR", "https://vault.example.com:8200", None),
        ] {
            let mut guesses = guess(&[(name.into(), value.into())], dir.path());
            guesses.dedup();
            assert_eq!(guesses, Vec::from_iter(expected), "{name}={value}");
        }
    }
}
