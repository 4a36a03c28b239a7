//! Fills in the agent's own templates at start, and a run's templates before that run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use serde_json::Value;

use crate::config::{Settings, Sources};
use crate::run::Secrets;
use crate::source::{consul, vault};
use crate::terraform::template::{
    DynamicError, Filled, Lookup, RunTexts, TextLocation, Texts, Visit, fill, fill_here, lookups,
};
use crate::terraform::{ConsulAccess, ConsulTls};

/// The clients that fill in templates.
#[derive(Debug, Clone)]
pub(super) struct TemplateClients {
    vault: Option<Result<Arc<vault::Client>, String>>,
    consul: Option<Result<consul::Client, String>>,
    keys: KnownKeys,
}

/// The keys that this agent has read from Consul.
#[derive(Debug, Clone, Default)]
struct KnownKeys(Arc<Mutex<BTreeSet<String>>>);

impl KnownKeys {
    fn note(&self, path: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned());
    }

    /// Handles keys that are missing and would be empty. If this agent has read such a key before, somebody has deleted
    /// it, and a run with an empty password would do harm: that is an error. Others are empty as in CTS, with a warning.
    fn check_missing(&self, missing: &[(TextLocation, String)]) -> Result<(), DynamicError> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (place, path) in missing {
            if known.contains(path) {
                let why = format!(
                    "key {path:?} was deleted from Consul; set it again, or write {{{{ keyOrDefault {path:?} \"\" }}}} if it \
                     may be missing"
                );
                return Err(DynamicError::Template(place.clone(), why));
            }
            tracing::warn!("{place}: there is no key {path:?} in Consul, so its value is empty");
        }
        Ok(())
    }
}

impl TemplateClients {
    /// Connects to the Vault and the Consul of the configuration.
    pub(super) async fn of(sources: &Sources) -> Self {
        let vault = match &sources.vault {
            Some(vault) => Some(vault::Client::connect(vault).await.map(Arc::new).map_err(|error| error.to_string())),
            None => None,
        };
        let consul = match &sources.consul {
            Some(consul) => Some(consul::Client::new(consul).await.map_err(|error| error.to_string())),
            None => None,
        };
        Self { vault, consul, keys: KnownKeys::default() }
    }

    /// Fills in the templates of the texts.
    pub(super) async fn fill<T: Texts>(
        &self,
        texts: &T,
        env: &BTreeMap<String, String>,
    ) -> Result<Filled<T>, DynamicError> {
        let fetch = |lookup: Lookup| {
            let (vault, consul, keys) = (self.vault.clone(), self.consul.clone(), self.keys.clone());
            async move {
                match (lookup, vault) {
                    (Lookup::Key(path), _) => {
                        let value = key(consul, &path).await?;
                        if !value.is_null() {
                            keys.note(&path);
                        }
                        Ok(value)
                    }
                    (Lookup::Secret(path), Some(Ok(vault))) => {
                        vault.read(&path).await.map_err(|error| error.to_string())
                    }
                    (Lookup::SecretWrite(..), _) => Err("`secret` takes no arguments behind its path".to_owned()),
                    (Lookup::Secret(_), Some(Err(why))) => Err(why),
                    (Lookup::Secret(_) | Lookup::File(_), _) => Ok(Value::Null),
                }
            }
        };
        let filled = fill(texts, env, self.vault.is_some(), fetch).await?;
        self.keys.check_missing(&filled.missing)?;
        Ok(filled)
    }
}

/// Fills in the templates of a run when the run starts. Vault and files are read at that moment.
#[derive(Debug)]
pub(super) struct AtRun {
    vault: Option<vault::Settings>,
    env: BTreeMap<String, String>,
    asked: TemplateClients,
}

impl AtRun {
    /// `env` and `asked` are the environment and the clients of the agent's start.
    pub(super) fn new(settings: &Settings, env: BTreeMap<String, String>, asked: TemplateClients) -> Self {
        Self { vault: settings.sources.vault.clone(), env, asked }
    }

    /// The clients of the agent's start. Vault gets a new client if its token is in a file, which may have changed, or
    /// if Vault did not answer at the start.
    async fn clients(&self) -> TemplateClients {
        let Some(vault) = &self.vault else { return self.asked.clone() };
        let renewed = vault.token_file.as_ref().filter(|_| !vault.unwrap_token);
        if renewed.is_none() && self.asked.vault.as_ref().is_some_and(Result::is_ok) {
            return self.asked.clone();
        }
        let token = match renewed {
            Some(file) => tokio::fs::read_to_string(file).await.map(|text| text.trim().to_owned()),
            None => Ok(vault.token.clone()),
        };
        let client = match token {
            Ok(token) => {
                let settings = vault::Settings { token, ..vault.clone() };
                vault::Client::connect(&settings).await.map(Arc::new).map_err(|error| error.to_string())
            }
            Err(error) => Err(format!("the token of Vault cannot be read: {error}")),
        };
        TemplateClients { vault: Some(client), ..self.asked.clone() }
    }
}

impl Secrets for AtRun {
    fn fill<'a>(&'a self, texts: &'a RunTexts) -> BoxFuture<'a, Result<Filled<RunTexts>, String>> {
        Box::pin(async move {
            let asks = lookups(texts, self.vault.is_some()).map_err(|error| error.to_string())?;
            let elsewhere = asks.keys().any(|lookup| !matches!(lookup, Lookup::File(_)));
            let filled =
                if elsewhere { self.clients().await.fill(texts, &self.env).await } else { fill_here(texts, &self.env) };
            filled.map_err(|error| error.to_string())
        })
    }
}

/// Consul's credentials, which may be templates.
#[derive(Clone)]
struct Credentials(consul::Settings);

impl Texts for Credentials {
    fn each(&mut self, visit: &mut Visit<'_>) -> Result<(), DynamicError> {
        let place = |key: &str| TextLocation { block: "consul".to_owned(), key: key.to_owned(), is_strict: true };
        let mut one = |key: &str, text: &mut String| {
            let place = place(key);
            visit(&place, text).map_err(|why| DynamicError::Template(place.clone(), why))
        };
        one("token", &mut self.0.token)?;
        if let Some((user, password)) = &mut self.0.auth {
            one("auth.username", user)?;
            one("auth.password", password)?;
        }
        Ok(())
    }
}

/// Fills in Consul's credentials, whose templates cannot read from Consul. Also fills in the templates of the driver
/// once, so that the start reports their errors, as in CTS. Those values are dropped, because each run reads them
/// again.
pub(super) async fn fetched(
    mut settings: Settings,
    env: &BTreeMap<String, String>,
) -> Result<(Settings, TemplateClients), DynamicError> {
    if let Some(consul) = &settings.sources.consul {
        let credentials = Credentials(consul.clone());
        if !lookups(&credentials, settings.sources.vault.is_some())?.is_empty() {
            let vault_alone = TemplateClients::of(&Sources { consul: None, ..settings.sources.clone() }).await;
            settings.sources.consul = Some(vault_alone.fill(&credentials, env).await?.texts.0);
            // Keep the client of Vault, because a wrapping token can be used only once.
            let mut asked = TemplateClients::of(&Sources { vault: None, ..settings.sources.clone() }).await;
            asked.vault = vault_alone.vault;
            asked.fill(&settings.terraform, env).await?;
            return Ok((settings, asked));
        }
    }
    let asked = TemplateClients::of(&settings.sources).await;
    asked.fill(&settings.terraform, env).await?;
    Ok((settings, asked))
}

/// The value of a key; null when there is none.
async fn key(client: Option<Result<consul::Client, String>>, path: &str) -> Result<Value, String> {
    let client = client.ok_or_else(|| "there is no `consul` block".to_owned())??;
    let value = consul::watcher::kv_get(&client, path).await.map_err(|error| error.to_string())?;
    Ok(value.map_or(Value::Null, Value::String))
}

/// How Terraform reaches the Consul of the configuration.
pub(super) fn consul_access(settings: &Settings) -> Option<ConsulAccess> {
    let consul = settings.sources.consul.as_ref()?;
    let tls = consul.tls.as_ref().map(|tls| ConsulTls {
        insecure: !tls.verify,
        ca_cert: tls.ca_cert.clone(),
        ca_path: tls.ca_path.clone(),
        cert: tls.cert.clone(),
        key: tls.key.clone(),
        server_name: tls.server_name.clone(),
    });
    Some(ConsulAccess {
        address: consul.address.clone(),
        token: consul.token.clone(),
        auth: consul.auth.clone(),
        kv_path: consul.kv_path.clone(),
        tls,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_there_and_is_gone_is_an_error() {
        let place =
            TextLocation { block: "terraform_provider \"fw\"".to_owned(), key: "pass".to_owned(), is_strict: false };
        let (keys, missing) = (KnownKeys::default(), [(place, "fw/pass".to_owned())]);
        assert_eq!(keys.check_missing(&missing), Ok(()), "as in CTS");
        keys.clone().note("fw/pass");
        let error = keys.check_missing(&missing).unwrap_err().to_string();
        assert!(
            error.starts_with("terraform_provider \"fw\", `pass`: key \"fw/pass\" was deleted from Consul"),
            "{error}"
        );
    }
}
