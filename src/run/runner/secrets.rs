//! A run's secrets from files, the environment and Vault. They are read when the run starts and held in memory until it
//! finishes.
//!
//! The workspace and the input fingerprint use the same values, so each secret is read only once, because Vault may
//! generate a new one per request. The leases of such secrets are revoked when the run finishes, except for secrets
//! that it may have passed on ([`RunSecrets::share_leases`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use quorate_base::runtime;
use quorate_base::secret::{credential_patterns, is_secret_name, is_secret_variable};
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{Inherit, Limits, RunEnv, TaskSpec, TerraformWork, Work};
use quorate_core::task::StartAttempt;
use quorate_guardian::{LaunchOptions, ResourceLimits, run_env};
use quorate_source::vault::Lease;
use quorate_terraform::literal;
use quorate_terraform::template::RunTemplates;
use quorate_terraform::template::files::{FileInputs, RenderedFiles};

use super::attempt_error::{AttemptError, blocking};
use super::inherited_secrets::{self, SecretVariables};
use super::interruption::Interruption;
use super::mask::Mask;
use super::revision::RunRevision;
use super::run_user::RunUser;
use crate::{RunLeases, RunValues, Secrets};

/// The secrets of one run.
#[derive(Debug)]
pub(super) struct RunSecrets {
    /// The driver settings, with the task's provider and backend values resolved.
    pub(super) settings: quorate_terraform::Settings,
    /// The task, with all variables resolved.
    pub(super) spec: TaskSpec,
    /// The environment variables to set.
    pub(super) env_vars: BTreeMap<String, String>,
    /// The task's rendered templates.
    pub(super) files: RenderedFiles,
    /// Redacts all of these secrets, but no guesses. For outputs and plans, which must be the same on every agent.
    pub(super) data_mask: Mask,
    /// Also redacts what looks like a secret in the run's environment, once that is final.
    log_mask: OnceLock<Mask>,
    secret_variables: SecretVariables,
    /// The user to run as, or `None` for the agent's user.
    pub(super) account: Option<RunUser>,
    /// A copy with placeholders for dynamic secrets, or `None` if the run has none.
    comparable: Option<Arc<Self>>,
    leases: RunLeases,
}

impl RunSecrets {
    /// Creates secrets that redact nothing, hold no lease, and run as the agent's user.
    fn new(settings: quorate_terraform::Settings, spec: TaskSpec, env_vars: BTreeMap<String, String>) -> Self {
        Self {
            settings,
            spec,
            env_vars,
            files: RenderedFiles::default(),
            data_mask: Mask::default(),
            log_mask: OnceLock::new(),
            secret_variables: SecretVariables::default(),
            account: None,
            comparable: None,
            leases: RunLeases::default(),
        }
    }

    /// Returns the mask for logs, errors and notifications.
    pub(super) fn mask(&self) -> &Mask {
        self.log_mask.get().unwrap_or(&self.data_mask)
    }

    /// Adds what looks like a secret in the run's final environment to [`Self::mask`]. The run starts in `dir`.
    pub(super) async fn redact_environment(
        &self,
        env: Vec<(OsString, OsString)>,
        dir: &Path,
    ) -> Result<(), AttemptError> {
        let names = self.secret_variables.names();
        let data_mask = self.data_mask.clone();
        let dir = dir.to_owned();
        let mask = blocking(move || data_mask.with(&inherited_secrets::guess(&env, &names, &dir))).await?;
        self.log_mask.get_or_init(|| mask);
        Ok(())
    }

    /// Whether some values are new for each run.
    pub(super) fn is_dynamic(&self) -> bool {
        self.comparable.is_some()
    }

    /// Lets the secrets in variables outlive the run. Called when an apply or command starts, because it may pass them
    /// to an application.
    pub(super) fn share_leases(&self) {
        if !self.spec.run.revokes_secrets {
            self.leases.variable_leases.iter().for_each(Lease::mark_shared);
        }
    }

    /// Returns the values with placeholders for dynamic secrets. They are for comparing runs and cannot be used to
    /// execute one.
    pub(super) fn for_comparison(self: Arc<Self>) -> Arc<Self> {
        self.comparable.clone().unwrap_or(self)
    }

    /// Builds the values used to compare runs. `templates` are the unrendered strings.
    fn with_placeholders(spec: &TaskSpec, templates: &RunTemplates, mut rendered: RunTemplates) -> Self {
        let (variables, providers) = (templates.templated_variables(), templates.templated_providers());
        rendered.quote(&variables);
        let mut spec = spec.clone();
        spec.run.sensitive.extend(variables);
        if let Work::Terraform(work) = &mut spec.work {
            work.variables = rendered.variables;
        }
        for provider in &mut rendered.settings.providers {
            provider.passes_args_in_env |= providers.contains(&provider.name);
        }
        Self::new(rendered.settings, spec, rendered.run_env)
    }

    /// Returns the launch settings for the run's processes.
    pub(super) fn launch(&self) -> LaunchOptions {
        let options = &self.spec.run;
        let Limits { memory, cpu_percent, pids } = options.limits;
        LaunchOptions {
            input: None,
            user: self.account.as_ref().map(|account| account.user.clone()),
            no_new_privs: options.no_new_privs,
            limits: ResourceLimits { memory, cpu_percent, pids },
        }
    }

    /// Changes the owner of the task directory to the run's user. Blocks on disk I/O.
    pub(super) fn chown_directory(&self) -> Result<(), String> {
        self.account.as_ref().map_or(Ok(()), |account| account.chown_directory(&self.spec.working_dir))
    }

    /// Returns the module with all values resolved. Only for module tasks.
    pub(super) fn work<'a>(&'a self, fallback: &'a TerraformWork) -> &'a TerraformWork {
        match &self.spec.work {
            Work::Terraform(work) => work,
            Work::Command { .. } => fallback,
        }
    }
}

impl quorate_terraform::run::Redact for RunSecrets {
    fn redacted(&self, text: &str) -> String {
        self.mask().redact_text(text)
    }

    fn redacted_plan(&self, text: &str) -> String {
        self.data_mask.redact_text(text)
    }
}

/// The agent's environment and secrets, from which each run's are derived.
#[derive(Clone)]
pub struct Environment {
    /// The agent's environment variables, which runs inherit where allowed.
    pub agent_env: Vec<(OsString, OsString)>,
    /// The variables that hold the agent's own secrets. A run inherits them only if its configuration lists them.
    pub agent_secrets: BTreeSet<String>,
    /// The variables that no run may show, although runs inherit them.
    pub secret_variables: SecretVariables,
    /// The variables that the operator sets for all runs.
    pub run_env: RunEnv,
    /// Resolves run secrets from files, the environment and Vault.
    pub resolver: Arc<dyn Secrets>,
}

impl Environment {
    fn env_of(&self, spec: &TaskSpec) -> RunEnv {
        spec.run.env.clone().unwrap_or_default().merged_over(&self.run_env)
    }

    /// Builds a run's environment.
    pub(super) fn for_run(&self, spec: &TaskSpec, secrets: &RunSecrets) -> Vec<(OsString, OsString)> {
        let env = self.env_of(spec);
        let default_inherit = match &spec.work {
            Work::Command { .. } => Inherit::Listed,
            Work::Terraform(_) => Inherit::All,
        };
        let inherits_all = env.inherit.unwrap_or(default_inherit) == Inherit::All;
        let mut variables = run_env(&self.agent_env, inherits_all, &env.names, &self.agent_secrets);
        if let Some(RunUser { name, home, .. }) = &secrets.account {
            if env.inherit.is_none() {
                let listed = run_env(&self.agent_env, false, &env.names, &self.agent_secrets);
                variables
                    .retain(|variable| !is_secret_variable(&variable.0.to_string_lossy()) || listed.contains(variable));
            }
            variables.retain(|(variable, _)| !["HOME", "USER", "LOGNAME"].iter().any(|key| variable == key));
            variables.extend(
                [("HOME", home), ("USER", name), ("LOGNAME", name)].map(|(key, value)| (key.into(), value.into())),
            );
        }
        variables.retain(|(name, _)| name.to_str().is_none_or(|name| !secrets.env_vars.contains_key(name)));
        variables.extend(secrets.env_vars.iter().map(|(name, value)| (name.into(), value.into())));
        variables
    }

    /// Builds Terraform's environment. `backend_env` holds the backend's variables.
    pub(super) fn for_terraform(
        &self,
        secrets: &RunSecrets,
        work: &TerraformWork,
        backend_env: &BTreeMap<String, String>,
    ) -> Vec<(String, String)> {
        // As in CTS, providers read credentials from the agent's environment. Variables that would alter the run are
        // filtered out.
        let variables = self.for_run(&secrets.spec, secrets).into_iter();
        let variables = variables.filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
        let mut env =
            quorate_terraform::env::env_for(&secrets.settings, work, &secrets.spec.working_dir, backend_env, variables);
        // Variables that the operator sets for runs are never filtered out, and take precedence.
        env.retain(|(name, _)| !secrets.env_vars.contains_key(name));
        env.extend(secrets.env_vars.clone());
        quorate_terraform::location::substitute_task_in_env(&mut env, &secrets.spec.name);
        env
    }

    /// Reads only what `init` needs to reach registries and repositories, and no device or backend secrets.
    pub(super) async fn read_for_init(
        &self,
        spec: &TaskSpec,
        settings: &quorate_terraform::Settings,
    ) -> Result<Arc<RunSecrets>, AttemptError> {
        let RunTemplates { task, settings, run_env: env_vars, .. } = self.templates(spec, settings);
        let is_needed = |(name, text): &(String, String)| {
            ["TF_TOKEN_", "TF_CLI_", "GIT_", "SSH_", "SSL_"].iter().any(|prefix| name.starts_with(prefix))
                || name.to_ascii_uppercase().ends_with("_PROXY")
                || !quorate_terraform::template::is_template_variable(text)
        };
        let env_vars =
            settings.providers.into_iter().flat_map(|it| it.task_env).chain(env_vars).filter(is_needed).collect_map();
        let values = self.resolver.render(&RunTemplates { task, run_env: env_vars, ..RunTemplates::default() }).await;
        let RunValues { rendered, leases, .. } = values.map_err(AttemptError::failed)?;
        let required_providers = settings.required_providers;
        let (spec, settings) =
            without_resolving_secrets(spec, &quorate_terraform::Settings { required_providers, ..Default::default() });
        let (env_vars, mut secrets) = (rendered.texts.run_env, rendered.secrets);
        secrets.extend(named_secrets(&settings, &env_vars));
        let data_mask = Mask::new(&secrets).map_err(AttemptError::failed)?;
        let account = account_of(&spec).await?;
        let secret_variables = self.secret_variables.clone();
        Ok(Arc::new(RunSecrets {
            data_mask,
            secret_variables,
            account,
            leases,
            ..RunSecrets::new(settings, spec, env_vars)
        }))
    }

    /// Reads the secrets of a run. Do this once for each attempt.
    pub(super) async fn read_secrets(
        &self,
        start: &StartAttempt,
        settings: &quorate_terraform::Settings,
        revision: Option<&RunRevision>,
        interruption: &Interruption,
    ) -> Result<Arc<RunSecrets>, AttemptError> {
        self.secret_variables.add_task(&start.spec);
        let account = account_of(&start.spec).await?;
        let mut templates = self.templates(&start.spec, settings);
        if let Some(revision) = revision {
            revision.apply_provider_constraints(&mut templates.settings);
        }
        let (variables, providers) = (templates.templated_variables(), templates.templated_providers());
        let values = interruption.run_interruptible(self.resolver.render(&templates)).await?;
        let RunValues { rendered, with_placeholders: comparable, leases } = values.map_err(AttemptError::failed)?;
        let comparable =
            comparable.map(|comparable| Arc::new(RunSecrets::with_placeholders(&start.spec, &templates, comparable)));
        let mut resolved = rendered.texts;
        resolved.quote(&variables);
        let mut spec = TaskSpec::clone(&start.spec);
        spec.run.sensitive.extend(variables);
        let mut files = RenderedFiles::default();
        if spec.has_templates() {
            let inputs = FileInputs { spec: start.spec.clone(), responses: start.inputs.data.clone() };
            files = interruption
                .run_interruptible(self.resolver.render_files(inputs))
                .await?
                .map_err(AttemptError::failed)?;
        }
        let mut secrets = rendered.secrets;
        secrets.append(&mut files.secrets);
        if let Work::Terraform(work) = &mut spec.work {
            work.variables = resolved.variables;
            secrets.extend(credential_patterns(&work.module, |_| true));
            let sensitive_variables = work.variables.iter().filter(|(name, _)| spec.run.sensitive.contains(*name));
            secrets.extend(scalar_values(sensitive_variables.map(|(_, text)| text.clone()).collect()).await);
        }
        for provider in resolved.settings.providers.iter_mut().filter(|provider| providers.contains(&provider.name)) {
            provider.passes_args_in_env = true;
        }
        let outputs = start.inputs.outputs.values().chain(&start.inputs.own_outputs);
        secrets.extend(outputs.flat_map(|outputs| outputs.secret_strings()));
        secrets.extend(named_secrets(&resolved.settings, &resolved.run_env));
        let data_mask = Mask::new(&secrets)
            .map_err(|cause| AttemptError::Failed(format!("task {:?} cannot run: {cause}", start.task)))?;
        Ok(Arc::new(RunSecrets {
            data_mask,
            secret_variables: self.secret_variables.clone(),
            account,
            files,
            comparable,
            leases,
            ..RunSecrets::new(resolved.settings, spec, resolved.run_env)
        }))
    }

    /// Reads the secrets for one inventory poll. Dropping the second value revokes their leases.
    pub(super) async fn read_for_inventory(
        &self,
        spec: &TaskSpec,
    ) -> Result<(RunSecrets, impl Send + Sync + use<>), AttemptError> {
        let run_as = spec.run.run_as.clone();
        let account = blocking(move || run_as.as_ref().map(RunUser::find).transpose()).await?;
        let templates =
            RunTemplates { is_inventory: true, ..self.templates(spec, &quorate_terraform::Settings::default()) };
        let values = self.resolver.render(&templates).await.map_err(AttemptError::failed)?;
        let RunValues { mut rendered, leases, .. } = values;
        rendered.secrets.extend(named_secrets(&rendered.texts.settings, &rendered.texts.run_env));
        let data_mask = Mask::new(&rendered.secrets).map_err(AttemptError::failed)?;
        Ok((
            RunSecrets {
                data_mask,
                secret_variables: self.secret_variables.clone(),
                account,
                ..RunSecrets::with_placeholders(spec, &templates, rendered.texts)
            },
            leases,
        ))
    }

    /// Returns all of a run's strings that may contain templates.
    pub(super) fn templates(&self, spec: &TaskSpec, settings: &quorate_terraform::Settings) -> RunTemplates {
        let (settings, variables) = match &spec.work {
            Work::Command { .. } => (quorate_terraform::Settings::default(), BTreeMap::new()),
            Work::Terraform(work) => {
                let mut settings = settings.clone();
                settings.providers.retain(|provider| work.providers.contains(&provider.id()));
                if let Some(backend) = &mut settings.backend {
                    quorate_terraform::location::substitute_task_in_backend(backend, &spec.name);
                }
                (settings, work.variables.clone())
            }
        };
        RunTemplates {
            task: spec.name.to_string(),
            is_inventory: false,
            settings,
            variables,
            run_env: self.env_of(spec).set,
            vault_reads: Vec::new(),
        }
    }
}

/// Returns the user that a task runs as, or `None` for the agent's user.
pub(super) async fn account_of(spec: &TaskSpec) -> Result<Option<RunUser>, AttemptError> {
    let Some(run_as) = spec.run.run_as.clone() else { return Ok(None) };
    // A user lookup may wait for a directory service, so use a blocking thread.
    let lookup = runtime::spawn_blocking(move || RunUser::find(&run_as)).await;
    lookup.map(Some).map_err(|cause| AttemptError::Failed(format!("task {:?} cannot run: {cause}", spec.name)))
}

/// Returns the task and settings without reading secrets. Templates are left unresolved.
pub(super) fn without_resolving_secrets(
    spec: &TaskSpec,
    settings: &quorate_terraform::Settings,
) -> (TaskSpec, quorate_terraform::Settings) {
    let mut spec = spec.clone();
    let mut templates = RunTemplates { settings: settings.clone(), ..RunTemplates::default() };
    if let Work::Terraform(work) = &mut spec.work {
        templates.variables.clone_from(&work.variables);
        let (variables, providers): (BTreeSet<_>, _) =
            (templates.templated_variables(), templates.templated_providers());
        templates.quote(&variables);
        work.variables = templates.variables;
        spec.run.sensitive.extend(variables);
        for provider in templates.settings.providers.iter_mut().filter(|provider| providers.contains(&provider.name)) {
            provider.passes_args_in_env = true;
        }
    }
    (spec, templates.settings)
}

/// Returns the strings and numbers in these constants. Uses a blocking thread, because large constants are slow to
/// parse.
async fn scalar_values(texts: Vec<String>) -> Vec<String> {
    if texts.is_empty() {
        return texts;
    }
    let parse = move || {
        let constants = texts.iter().filter_map(|text| literal::from_text(text).ok());
        constants.flat_map(literal::Constant::into_scalars).collect()
    };
    runtime::spawn_blocking(parse).await
}

/// Returns the configuration values with names such as `password` or `AWS_SECRET_ACCESS_KEY`, and any credentials in
/// URLs.
fn named_secrets(settings: &quorate_terraform::Settings, env_vars: &BTreeMap<String, String>) -> Vec<String> {
    let variables = settings.providers.iter().flat_map(|provider| &provider.task_env).chain(env_vars);
    let extract_secrets = |name: &str, text: &String| {
        let url_credentials = if text.contains("://") && !text.contains(' ') {
            credential_patterns(text, is_secret_name)
        } else {
            Vec::new()
        };
        url_credentials.into_iter().chain(is_secret_name(name).then(|| text.clone()))
    };
    let mut values: Vec<String> = variables.flat_map(|(name, text)| extract_secrets(name, text)).collect();
    let blocks =
        settings.providers.iter().map(|provider| &provider.args).chain(settings.backend.iter().map(|it| &it.body));
    let mut stack: Vec<(&String, &serde_json::Value)> = blocks.flatten().collect();
    while let Some((name, value)) = stack.pop() {
        match value {
            serde_json::Value::String(text) => values.extend(extract_secrets(name, text)),
            serde_json::Value::Array(items) => stack.extend(items.iter().map(|item| (name, item))),
            serde_json::Value::Object(fields) => stack.extend(fields),
            _ => {}
        }
    }
    values
}
