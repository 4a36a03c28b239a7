//! Guesses which values in a run's environment are secrets, although the task's configuration does not say so.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::secret::{credential_patterns, is_secret_name, is_secret_variable};
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::registry::TaskRegistry;
use quorate_terraform::template;

/// Minimum length of a guess, in characters. Shorter values are often words such as `true` or `admin`.
const LENGTH_MIN: usize = 8;
/// The line length of Terraform's messages.
const WRAP_WIDTH: usize = 78;

/// The agent's environment variables that a task or block has read with `env(..)`. Clones share the names.
///
/// A name stays after its task is gone, because the variable still has the secret.
#[derive(Debug, Clone, Default)]
pub struct SecretVariables {
    /// The names in the agent's environment, which bound the set.
    defined: Arc<BTreeSet<OsString>>,
    names: Arc<Mutex<BTreeSet<String>>>,
}

impl SecretVariables {
    /// Starts with the variables that the configuration files read.
    pub fn new(agent_env: &[(OsString, OsString)], names: BTreeSet<String>) -> Self {
        let defined = Arc::new(agent_env.iter().map(|(name, _)| name.clone()).collect());
        Self { defined, names: Arc::new(Mutex::new(names)) }
    }

    /// Adds variables by name.
    pub fn add(&self, names: impl IntoIterator<Item = String>) {
        let defined: Vec<String> = names.into_iter().filter(|name| self.defined.contains(OsStr::new(name))).collect();
        self.names.lock().extend(defined);
    }

    /// Adds the variables that the stored tasks read. These tasks need not be in any file.
    pub fn add_tasks(&self, registry: &TaskRegistry) {
        let revisions = registry.stored_tasks().values().flat_map(|task| &task.revisions);
        revisions.for_each(|revision| self.add_task(&revision.spec));
    }

    pub(super) fn add_task(&self, spec: &TaskSpec) {
        if let Work::Terraform(work) = &spec.work {
            let templates = work.variables.values().filter(|text| template::is_template_variable(text));
            self.add(templates.flat_map(|text| template::variables(text)));
        }
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.names.lock().clone()
    }
}

/// Returns the values of the variables that have secret names or are among `names`, and the credentials in URLs.
/// Relative paths start at `dir`. Blocks on disk I/O.
pub(super) fn guess(env: &[(OsString, OsString)], names: &BTreeSet<String>, dir: &Path) -> Vec<String> {
    let mut guesses = Vec::new();
    for (name, value) in env.iter().filter_map(|(name, value)| name.to_str().zip(OsStr::to_str(value))) {
        // A key can start with a slash too, so only the file system can tell.
        if (is_secret_variable(name) || names.contains(name)) && !dir.join(value).exists() {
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
        let guesses = guess(&env.map(|(name, value)| (name.into(), value.into())), &BTreeSet::new(), Path::new("/"));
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
            ("NS1_APIKEY", "12345678", Some("12345678")),
            ("MYSQL_PWD", "12345678", Some("12345678")),
            ("SSHPASS", "12345678", Some("12345678")),
            ("FW_LOGIN", "read-with-env", Some("read-with-env")),
            ("FW_LOGIN", "account.json", None),
            ("GIT_ASKPASS", "ask-the-keyring", None),
            ("OLDPWD", "/no/such/directory", None),
            ("PANOS_PASSWORD", "1234567", None),
            ("PANOS_PASSWORD", "äöüäöüä", None),
            ("HTTPS_PROXY", "http://me:short@proxy:3128", None),
            ("GOOGLE_APPLICATION_CREDENTIALS", account.to_str().unwrap(), None),
            ("GOOGLE_APPLICATION_CREDENTIALS", "account.json", None),
            ("WEBHOOK_SERVICE_HOST", "10.96.100.100", None),
            ("VAULT_ADDR", "https://vault.example.com:8200", None),
        ] {
            let mut guesses = guess(&[(name.into(), value.into())], &["FW_LOGIN".to_owned()].into(), dir.path());
            guesses.dedup();
            assert_eq!(guesses, Vec::from_iter(expected), "{name}={value}");
        }
    }
}
