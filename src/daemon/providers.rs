//! Renders the agent's own templates at startup, and each run's templates before that run.

mod failures;
mod stable;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use quorate_base::http_client::with_default_scheme;
use quorate_base::secret::without_credentials;
use quorate_base::{clock, runtime};
use quorate_config::{Settings, Sources};
use quorate_run::{NoVaultClient, RunLeases, RunValues, Secrets};
use quorate_source::consul::settings::Credentials;
use quorate_source::{consul, regexp, vault};
use quorate_terraform::template::files::{FileInputs, RenderedFiles, render_files, vault_reads};
use quorate_terraform::template::{
    FetchError, Lookup, RenderError, RenderedTemplates, RunTemplates, Templated, TextLocation, Visit, lookups, render,
    render_local,
};
use quorate_terraform::{ConsulAccess, ConsulTls};
use serde_json::Value;

use self::failures::FailedTemplates;

/// The retry interval for fetching new Consul credentials from Vault.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for Vault Agent to write its token, at startup and in each run attempt.
const STARTUP_TOKEN_TIMEOUT: Duration = Duration::from_mins(5);
const RUN_TOKEN_TIMEOUT: Duration = Duration::from_secs(15);

/// The Vault and Consul clients used to render templates.
#[derive(Debug, Clone)]
pub(super) struct TemplateClients {
    vault: Option<Result<vault::Client, String>>,
    consul: Option<Result<consul::Client, String>>,
    failed: FailedTemplates,
    /// Runs wait for the Vault token file at least until this `Now::mono` time.
    token_deadline: Duration,
}

/// The Consul and Vault responses for a set of templates.
#[derive(Default)]
struct FetchedSecrets {
    responses: BTreeMap<Lookup, Value>,
    /// The responses with placeholders instead of dynamic secrets.
    stable: BTreeMap<Lookup, Value>,
    has_dynamic: bool,
    leases: BTreeMap<Lookup, vault::Lease>,
}

impl TemplateClients {
    /// Connects to the configured Vault. [`connect_to_consul`] adds the Consul client.
    pub(super) async fn connect(sources: &Sources) -> Self {
        let vault = match &sources.vault {
            Some(vault) => Some(vault::Client::connect(vault).await.map_err(|error| error.to_string())),
            None => None,
        };
        Self { vault, consul: None, failed: FailedTemplates::default(), token_deadline: Duration::ZERO }
    }

    /// Revokes the remaining Vault leases.
    pub(super) async fn close(&self) {
        if let Some(Ok(vault)) = &self.vault {
            vault.close().await;
        }
    }

    /// Waits for the Vault token file, if the templates read from Vault.
    async fn wait_for_token(&self, templates: &impl Templated, timeout: Duration) {
        let needs_vault =
            lookups(templates, true).is_ok_and(|required_lookups| required_lookups.keys().any(Lookup::is_vault));
        if let (true, Ok(vault)) = (needs_vault, self.vault()) {
            vault.wait_for_token_file(timeout).await;
        }
    }

    /// Renders `templates`.
    async fn render_templates<T: Templated>(
        &self,
        templates: &T,
        env: &BTreeMap<String, String>,
    ) -> Result<(RenderedTemplates<T>, FetchedSecrets), RenderError> {
        let fetched = Mutex::new(FetchedSecrets::default());
        let result = render(templates, env, self.vault.is_some(), |lookup| self.fetch(lookup, &fetched)).await;
        self.failed.record(templates, result.as_ref().err());
        Ok((result?, fetched.into_inner()))
    }

    async fn fetch(&self, lookup: Lookup, fetched: &Mutex<FetchedSecrets>) -> Result<Value, FetchError> {
        let static_secret = |response| Ok(vault::Secret { body: response, is_dynamic: false, lease: None });
        let client = || self.vault().map_err(|error| FetchError::from(error.to_string()));
        let secret = match &lookup {
            Lookup::Key(path) => static_secret(read_consul_key(self.consul.clone(), path).await?),
            Lookup::Secret(path) => client()?.read(path).await,
            Lookup::SecretWrite(path, data) => client()?.write(path, &data.0).await,
            Lookup::File(_) => static_secret(Value::Null),
        };
        let vault::Secret { body: response, is_dynamic, lease } =
            secret.map_err(|error| FetchError { message: error.to_string(), limit: error.limit() })?;
        let stable = if is_dynamic { stable::placeholder(&lookup, &response) } else { response.clone() };
        let mut fetched = fetched.lock();
        fetched.responses.insert(lookup.clone(), response.clone());
        fetched.stable.insert(lookup.clone(), stable);
        fetched.has_dynamic |= is_dynamic;
        fetched.leases.extend(lease.map(|lease| (lookup, lease)));
        Ok(response)
    }

    fn vault(&self) -> Result<&vault::Client, NoVaultClient> {
        self.vault
            .as_ref()
            .ok_or(NoVaultClient::NotConfigured)?
            .as_ref()
            .map_err(|reason| NoVaultClient::Failed(reason.clone()))
    }
}

/// Renders a run's templates when the run starts. Vault and files are read at that time.
pub(super) struct RunTemplateRenderer {
    env: Arc<BTreeMap<String, String>>,
    clients: TemplateClients,
}

impl std::fmt::Debug for RunTemplateRenderer {
    /// Omits the environment.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunTemplateRenderer").field("clients", &self.clients).finish_non_exhaustive()
    }
}

impl RunTemplateRenderer {
    /// Creates the renderer with the environment and clients from agent startup.
    pub(super) fn new(env: BTreeMap<String, String>, clients: TemplateClients) -> Self {
        Self { env: Arc::new(env), clients }
    }

    async fn values(&self, templates: &RunTemplates) -> Result<RunValues, RenderError> {
        let required_lookups = lookups(templates, self.clients.vault.is_some())?;
        if required_lookups.keys().all(|lookup| matches!(lookup, Lookup::File(_))) {
            return Ok(RunValues {
                rendered: render_local(templates, &self.env)?,
                with_placeholders: None,
                leases: RunLeases::default(),
            });
        }
        self.wait_for_token(templates).await;
        let (rendered, FetchedSecrets { responses, stable, has_dynamic, leases }) =
            self.clients.render_templates(templates, &self.env).await?;
        let with_placeholders = if has_dynamic {
            Some(stable::render_with_placeholders(templates, &self.env, &stable).await?)
        } else {
            None
        };
        Ok(RunValues {
            rendered,
            with_placeholders,
            leases: self.group_leases_by_use(templates, &responses, leases).await?,
        })
    }

    async fn wait_for_token(&self, templates: &RunTemplates) {
        let timeout = self.clients.token_deadline.saturating_sub(clock::now().mono).max(RUN_TOKEN_TIMEOUT);
        self.clients.wait_for_token(templates, timeout).await;
    }

    async fn files(&self, inputs: FileInputs) -> Result<RenderedFiles, RenderError> {
        let reads = RunTemplates { vault_reads: vault_reads(&inputs.spec), ..RunTemplates::default() };
        self.wait_for_token(&reads).await;
        let result =
            render_files(inputs, self.env.clone(), |text| Ok(regexp::compile(text)?), |it| self.static_secret(it))
                .await;
        let vault_error = result.as_ref().err().filter(|error| !matches!(error, RenderError::Template(..)));
        self.clients.failed.record(&reads, vault_error);
        result
    }

    /// Reads a secret for a file. A dynamic one is revoked at once.
    async fn static_secret(&self, lookup: Lookup) -> Result<Value, FetchError> {
        let fetched = Mutex::default();
        let response = self.clients.fetch(lookup, &fetched).await?;
        if fetched.into_inner().has_dynamic {
            return Err("it is dynamic, so it would expire in the file: render it with Vault Agent".to_owned().into());
        }
        Ok(response)
    }

    /// Groups the leases by where their secrets are used. A template may compute its path, so the variables are
    /// evaluated again.
    async fn group_leases_by_use(
        &self,
        templates: &RunTemplates,
        responses: &BTreeMap<Lookup, Value>,
        mut leases: BTreeMap<Lookup, vault::Lease>,
    ) -> Result<RunLeases, RenderError> {
        if leases.is_empty() {
            return Ok(RunLeases::default());
        }
        let variables = RunTemplates { settings: quorate_terraform::Settings::default(), ..templates.clone() };
        let (sender, used_lookups) = std::sync::mpsc::channel();
        let cached_lookup = |lookup| {
            let response = responses.get(&lookup).cloned().unwrap_or_default();
            sender.send(lookup).ok();
            std::future::ready(Ok(response))
        };
        render(&variables, &self.env, true, cached_lookup).await?;
        let variable_leases = used_lookups.try_iter().filter_map(|lookup| leases.remove(&lookup)).collect();
        Ok(RunLeases { variable_leases, auth_leases: leases.into_values().collect() })
    }
}

impl Secrets for RunTemplateRenderer {
    fn render<'a>(&'a self, templates: &'a RunTemplates) -> BoxFuture<'a, Result<RunValues, RenderError>> {
        Box::pin(self.values(templates))
    }

    fn render_files(&self, inputs: FileInputs) -> BoxFuture<'_, Result<RenderedFiles, RenderError>> {
        Box::pin(self.files(inputs))
    }

    fn has_failed(&self, template: &str) -> bool {
        self.clients.failed.contains(template)
    }

    fn has_vault_error(&self, template: &str) -> bool {
        self.clients.failed.has_vault_error(template)
    }

    fn try_render<'a>(&'a self, template: &'a (TextLocation, String)) -> BoxFuture<'a, Result<(), RenderError>> {
        Box::pin(async { self.clients.render_templates(template, &self.env).await.map(drop) })
    }

    fn consul(&self) -> Option<&consul::Client> {
        self.clients.consul.as_ref()?.as_ref().ok()
    }

    fn vault(&self) -> Result<vault::Client, NoVaultClient> {
        self.clients.vault().cloned()
    }
}

/// The configured Consul credentials, which may contain templates.
#[derive(Clone)]
struct CredentialTemplates(Credentials);

impl Templated for CredentialTemplates {
    fn visit_strings(&mut self, visit: &mut Visit<'_>) -> Result<(), RenderError> {
        let location = |key: &str| TextLocation { block: "consul".to_owned(), key: key.to_owned() };
        let mut visit_field = |key: &str, text: &mut String| {
            let location = location(key);
            visit(&location, text).map_err(|reason| RenderError::Template(location.clone(), reason.to_string()))
        };
        visit_field("token", self.0.token.expose_mut())?;
        if let Some((user, password)) = &mut self.0.auth {
            visit_field("auth.username", user)?;
            visit_field("auth.password", password.expose_mut())?;
        }
        Ok(())
    }
}

/// Prepares the clients for a command that exits after one pass. Renders the driver's templates, so that errors are
/// reported at startup, as in CTS. Those values are discarded, because each run reads them again.
pub(super) async fn render_at_startup(
    settings: Settings,
    env: &BTreeMap<String, String>,
    clients: TemplateClients,
) -> Result<(Settings, TemplateClients), RenderError> {
    let (settings, clients) = Box::pin(connect_to_consul(settings, env, clients)).await?;
    clients.wait_for_token(&settings.terraform, STARTUP_TOKEN_TIMEOUT).await;
    match clients.render_templates(&settings.terraform, env).await {
        // That fails only the tasks that list the block.
        Err(RenderError::MissingValue(..)) => {}
        result => drop(result?),
    }
    Ok((settings, clients))
}

/// Like [`render_at_startup`], for an agent that keeps running. A value of the driver that cannot be read only affects
/// the tasks that use it.
pub(super) async fn render_for_daemon(
    settings: Settings,
    env: &BTreeMap<String, String>,
    clients: TemplateClients,
) -> Result<(Settings, TemplateClients), RenderError> {
    let (settings, mut clients) = Box::pin(connect_to_consul(settings, env, clients)).await?;
    lookups(&settings.terraform, clients.vault.is_some())?;
    let Err(error) = clients.render_templates(&settings.terraform, env).await else { return Ok((settings, clients)) };
    tracing::warn!("{error}; this agent cannot run the tasks that use this value until it can be read");
    // In a cluster, a run that waits this long would keep its task from an agent that has a token.
    if settings.cluster.is_none() {
        clients.token_deadline = clock::now().mono + STARTUP_TOKEN_TIMEOUT;
    }
    Ok((settings, clients))
}

/// Renders the Consul credentials, whose templates cannot read from Consul, and adds the Consul client.
async fn connect_to_consul(
    mut settings: Settings,
    env: &BTreeMap<String, String>,
    mut clients: TemplateClients,
) -> Result<(Settings, TemplateClients), RenderError> {
    if let Some(consul) = &mut settings.sources.consul {
        let templates = CredentialTemplates(consul.configured_credentials());
        if !lookups(&templates, clients.vault.is_some())?.is_empty() {
            clients.wait_for_token(&templates, STARTUP_TOKEN_TIMEOUT).await;
            let (rendered, FetchedSecrets { leases, .. }) = clients.render_templates(&templates, env).await?;
            if !leases.is_empty() {
                consul.leased_credentials.set(rendered.texts.0.clone());
                runtime::spawn(rotate_consul_credentials(
                    clients.clone(),
                    templates,
                    env.clone(),
                    consul.leased_credentials.clone(),
                    leases,
                ));
            }
            consul.set_rendered(rendered.texts.0);
        }
    }
    if let Some(consul) = settings.sources.consul_for_tasks() {
        clients.consul = Some(consul::Client::new(consul).await.map_err(|error| error.to_string()));
    }
    Ok((settings, clients))
}

/// Holds the leases on the agent's Consul credentials, and fetches new credentials when a lease cannot be renewed. The
/// old ones are not revoked, because runs may still use them.
async fn rotate_consul_credentials(
    clients: TemplateClients,
    templates: CredentialTemplates,
    env: BTreeMap<String, String>,
    credentials: consul::settings::LeasedCredentials,
    mut leases: BTreeMap<Lookup, vault::Lease>,
) {
    let mut old_leases = Vec::new();
    while !leases.is_empty() {
        futures_util::future::select_all(leases.values().map(|lease| Box::pin(lease.expiring()))).await;
        let mut last_error = None;
        let (rendered, fetched) = loop {
            match clients.render_templates(&templates, &env).await {
                Ok(result) => break result,
                Err(error) if last_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to replace the expiring Consul credentials from Vault; retrying");
                    last_error = Some(error);
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        tracing::info!("fetched new credentials for Consul from Vault");
        credentials.set(rendered.texts.0);
        old_leases.extend(std::mem::replace(&mut leases, fetched.leases).into_values());
        old_leases.retain(|lease| !lease.is_finished());
    }
}

/// Returns the value of a Consul key, or null if it does not exist.
async fn read_consul_key(client: Option<Result<consul::Client, String>>, path: &str) -> Result<Value, String> {
    let client = client.ok_or_else(|| "this agent does not use Consul".to_owned())??;
    let value = consul::watcher::kv_get(&client, path).await.map_err(|error| error.to_string())?;
    Ok(value.map_or(Value::Null, Value::String))
}

/// Returns the Consul connection settings for Terraform.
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
    let (address, url_credentials) = split_credentials(&consul.address);
    let Credentials { token, auth } = consul.configured_credentials();
    Some(ConsulAccess {
        address,
        token: if token.is_empty() { url_credentials.token } else { token },
        is_token_stale: false,
        auth: auth.or(url_credentials.auth),
        kv_path: consul.kv_path.clone(),
        tls,
    })
}

/// Splits the user, password and `?token=` from an address. Terraform would treat them as part of the host and print
/// them.
fn split_credentials(address: &str) -> (String, Credentials) {
    let url = reqwest::Url::parse(&with_default_scheme(address, "http"));
    let Some(url) = url.ok().filter(|_| without_credentials(address) != address) else {
        return (address.to_owned(), Credentials::default());
    };
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let token = url.query_pairs().find(|(name, _)| name == "token").map(|(_, token)| token.as_ref().into());
    let auth = (!url.username().is_empty())
        .then(|| (decode(url.username()), decode(url.password().unwrap_or_default()).into()));
    let bare_address = without_credentials(address.split(['?', '#']).next().unwrap_or_default());
    (bare_address.trim_end_matches('/').to_owned(), Credentials { token: token.unwrap_or_default(), auth })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_split_from_the_consul_address() {
        let (address, url_credentials) = split_credentials("http://me:p%40ss@consul:8500/?token=a@b");
        assert_eq!((address.as_str(), url_credentials.token.expose()), ("http://consul:8500", "a@b"));
        assert_eq!(url_credentials.auth, Some(("me".to_owned(), "p@ss".into())));
        assert_eq!(split_credentials("me:pw@consul:8500").0, "consul:8500");
        for static_secret in ["consul:8500", "https://consul/", "unix:///run/consul@1.sock"] {
            assert!(
                split_credentials(static_secret) == (static_secret.to_owned(), Credentials::default()),
                "{static_secret}"
            );
        }
    }
}
