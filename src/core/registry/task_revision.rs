//! A task revision: the complete definition, including module files and provider versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Files;
use super::local_settings::{Providers, Secrets, plain_variables, portable_spec, set_source};
use crate::definition::TaskSpec;
use crate::definition::spec::{Condition, Guards, Retry, RetryLater, RunOptions};
use crate::extensible::{UnknownFields, is_default};
use crate::revision::{
    Digest, FileHashes, Layer, ModuleSnapshot, PackedModule, RevisionCause, RevisionContent, RevisionId, RevisionOrigin,
};

/// The [`Files::parts`] key for the provider settings. Never collides with a package key.
pub(super) const PROVIDERS_PART: &str = "/providers";
/// A revision lists a module's files only if there are at most this many.
const LISTING_MAX: usize = 200;
/// The nested objects in a definition's JSON whose keys are task-level keys in the configuration.
const FLATTENED_KEYS: [&str; 6] = ["work", "terraform", "command", "run", "guards", "review"];
/// Maps JSON keys to their configuration names, where the two differ.
const CONFIG_KEY_NAMES: [(&str, &str); 12] = [
    ("argv", "command"),
    ("env", "run_env"),
    ("inputs", "module_input"),
    ("buffer", "buffer_period"),
    ("sensitive", "sensitive_variables"),
    ("holds_lost_apply", "lost_apply"),
    ("revokes_secrets", "policy.revoke_secrets"),
    ("applies_unchanged", "skip_unchanged"),
    ("ignores_data_sources", "ignore_data_sources"),
    ("lists_changes", "changes"),
    ("skips_refresh", "refresh"),
    ("keeps_instances", "guard_mode"),
];

/// A task's complete definition at one point in time. Immutable, except that its first run adds what `terraform init`
/// fetched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRevision {
    /// The revision number, starting at 1 for each task.
    pub number: u64,
    /// The revision's author: an API caller, or an agent's configuration files.
    #[serde(rename = "by")]
    pub author: String,
    /// When the revision was created, in Unix seconds.
    #[serde(rename = "at")]
    pub created_at: i64,
    /// Why the revision was created.
    pub cause: RevisionCause,
    /// The author's description of the change.
    #[serde(default, skip_serializing_if = "is_default")]
    pub message: Option<String>,
    /// The Git commit that the files were uploaded from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub commit: Option<String>,
    /// An ID that its submitter chose, to recognize the revision if the response is lost.
    #[serde(default, skip_serializing_if = "is_default")]
    pub change_id: Option<String>,
    /// The hash of the uploaded task block, variables and module code. Global defaults and READMEs do not affect it.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "sent_code")]
    pub uploaded_code_digest: Option<Digest>,
    /// The definition, with secret values left empty.
    pub spec: TaskSpec,
    /// The command's program, if a deployment changed it. Agents then do not substitute their own directory.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "sent_program")]
    pub uploaded_program: Option<String>,
    /// The providers that the task uses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub providers: Providers,
    /// The module's packages and pins. `None` for a command task, or if the cluster has not stored the module.
    #[serde(default, skip_serializing_if = "is_default")]
    pub module: Option<Arc<ModuleSnapshot>>,
    /// The module's contents.
    #[serde(default, skip_serializing_if = "is_default")]
    pub layers: Vec<Layer>,
    /// The files of a local module, if they are known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub listing: FileHashes,
    /// Why this revision did not become the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rejection: Option<Rejection>,
    /// The previous rejection while a retry is pending. Retained for operators, because the retry may be delayed for a
    /// long time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retried_rejection: Option<Rejection>,
    /// Fields added by later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The failed validation of a new revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// The human-readable error.
    #[serde(rename = "why")]
    pub reason: String,
    /// When the revision is retried automatically, in Unix seconds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry_at: Option<i64>,
}

impl TaskRevision {
    /// Creates a first revision with this definition, without an author or module files.
    pub fn new(spec: &TaskSpec, providers: &Providers) -> Self {
        Self {
            number: 1,
            author: String::new(),
            created_at: 0,
            cause: RevisionCause::First,
            message: None,
            commit: None,
            change_id: None,
            uploaded_code_digest: None,
            spec: Secrets::split(spec).0,
            uploaded_program: None,
            providers: providers.used_by(spec),
            module: None,
            layers: Vec::new(),
            listing: FileHashes::new(),
            rejection: None,
            retried_rejection: None,
            unknown: UnknownFields::default(),
        }
    }

    /// Adds the module: the packages of `local_module`, and each package and pin of `base` whose source is unchanged.
    #[must_use]
    pub fn with_module(mut self, base: Option<&Self>, local_module: Option<&PackedModule>) -> Self {
        let Some(definition) = self.providers.definition(&self.spec) else { return self };
        let base = base.and_then(|base| Some((base, base.module.as_deref()?)));
        let mut module = base.map_or_default(|(_, module)| module.clone());
        self.layers = base.map_or_default(|(it, _)| it.layers.clone());
        self.listing = base.map_or_default(|(it, _)| it.listing.clone());
        if !module.definition.has_same_source(&definition) {
            module.packages.clear();
            self.listing.clear();
            module.module_hash = (!definition.is_local()).then(|| Digest::halves(*blake3::hash(&[]).as_bytes()));
        }
        module.definition = definition;
        module.variables = Digest::of(&plain_variables(&self.spec));
        if let Some(local_module) = local_module {
            if module.local_packages().all(|(key, _)| local_module.packages.contains_key(key)) {
                self.layers.retain(|layer| !layer.is_local);
            }
            if local_module.packages.contains_key(self.spec.name.as_str()) {
                module.module_hash = local_module.module_hash;
                self.listing = if local_module.file_hashes.len() <= LISTING_MAX {
                    local_module.file_hashes.clone()
                } else {
                    FileHashes::new()
                };
            }
            module.packages.extend(local_module.packages.clone());
            self.layers.push(Layer { is_local: true, ..Layer::new(local_module.content.clone()) });
        }
        module.is_validated &=
            base.is_some_and(|(base, it)| it.id() == module.id() && base.arguments_digest() == self.arguments_digest());
        Self { module: Some(module.into()), ..self }
    }

    /// Adds the source, constraints and variables that an earlier release stored separately.
    #[must_use]
    pub fn with_source_of(mut self, module: &ModuleSnapshot, variables: Option<&BTreeMap<String, String>>) -> Self {
        set_source(&mut self.spec, &module.definition, variables);
        self.providers.required.clone_from(&module.definition.providers);
        Self { spec: Secrets::split(&self.spec).0, ..self }
    }

    /// Records in the module which leader created this revision.
    pub(super) fn set_origin(&mut self, origin: &RevisionOrigin) {
        if let Some(module) = self.module.as_mut().map(Arc::make_mut) {
            module.number = self.number;
            module.origin = RevisionOrigin { cause: self.cause, ..origin.clone() };
        }
    }

    /// Hashes everything other than variables that determines the module's arguments.
    fn arguments_digest(&self) -> Digest {
        let condition = Some(&self.spec.condition).filter(|it| !matches!(it, Condition::Schedule { .. }));
        Digest::of(&(condition, &self.spec.inputs, &self.spec.run.sensitive, &self.providers))
    }

    /// Drops the pinned versions, so that the next run fetches the latest modules and providers that the constraints
    /// allow.
    pub(super) fn clear_pins(&mut self) {
        let Some(module) = self.module.as_mut().map(Arc::make_mut) else { return };
        let task = &self.spec.name;
        let is_local = module.definition.is_local();
        module.packages.retain(|key, package| package.path.is_some() || is_local && task == key);
        module.providers.clear();
        module.is_validated = false;
        self.layers.push(Layer::new(RevisionContent { lock: Some(String::new()), ..RevisionContent::default() }));
    }

    /// Returns this revision with the provider versions and downloaded modules of a differently named task, or `None`
    /// if that task has no applicable pins.
    pub(super) fn with_pins_of(&self, previous: &Self) -> Option<Self> {
        let mut module = self.module.as_deref()?.clone();
        let previous_module = previous.module.as_deref()?;
        let from = &previous.spec.name;
        let to = &self.spec.name;
        let has_same_source = previous_module.definition.has_same_source(&module.definition);
        let fetched_packages =
            previous_module.packages.iter().filter(|(key, _)| has_same_source && previous_module.is_fetched(key, from));
        let fetched_packages: Vec<_> =
            fetched_packages.map(|(key, it)| (key.replacen(from.as_str(), to, 1), it.clone())).collect();
        if previous.layers.is_empty() || fetched_packages.is_empty() && previous_module.providers.is_empty() {
            return None;
        }
        if !has_same_source {
            module.packages.retain(|_, package| package.path.is_some());
        }
        module.packages.extend(fetched_packages);
        module.providers.clone_from(&previous_module.providers);
        module.is_validated = false;
        let moved_layers = previous.layers.iter().filter(|layer| !layer.is_local);
        let moved_layers =
            moved_layers.map(|it| Layer { moved_from: it.moved_from.clone().or(Some(from.clone())), ..it.clone() });
        let layers = self.layers.iter().cloned().chain(moved_layers).collect();
        Some(Self { module: Some(module.into()), layers, ..self.clone() })
    }

    /// Returns this revision with the module that a run fetched and validated.
    #[must_use]
    pub fn with_validated_module(&self, module: ModuleSnapshot, content: RevisionContent) -> Self {
        let origin = self.module.as_ref().map_or(&module.origin, |draft| &draft.origin).clone();
        let module = Some(Arc::new(ModuleSnapshot { number: self.number, origin, ..module }));
        Self { module, layers: vec![Layer::new(content)], rejection: None, retried_rejection: None, ..self.clone() }
    }

    /// Assembles the module files from the contents of [`Self::layers`].
    pub fn content(&self, contents: impl IntoIterator<Item = RevisionContent>) -> RevisionContent {
        let Some(module) = &self.module else { return RevisionContent::default() };
        let content = Layer::merge(self.layers.iter().zip(contents), &self.spec.name, module);
        RevisionContent { id: module.id(), variables: plain_variables(&self.spec), ..content }
    }

    /// Whether a run must still fetch and validate its module.
    pub fn needs_validation(&self) -> bool {
        self.module.as_ref().is_some_and(|module| !module.is_validated)
    }

    /// Returns the last rejection, even during a retry, unless a run has since validated the revision.
    pub fn last_rejection(&self) -> Option<&Rejection> {
        if self.is_valid() { None } else { self.rejection.as_ref().or(self.retried_rejection.as_ref()) }
    }

    /// Whether the revision is ready to run: it needs no validation and was not rejected.
    pub(super) fn is_valid(&self) -> bool {
        !self.needs_validation() && self.rejection.is_none()
    }

    /// Whether this revision was created only because files appeared in its module during a run.
    pub(super) fn differs_only_in_run_files(&self, before: &Self) -> bool {
        self.cause == RevisionCause::Edit
            && self.id() != before.id()
            && self.digest_without_run_files() == before.digest_without_run_files()
    }

    fn digest_without_run_files(&self) -> Digest {
        let mut revision = self.clone();
        for package in revision.module.iter_mut().flat_map(|module| Arc::make_mut(module).packages.values_mut()) {
            package.digest = package.without_run_files.unwrap_or(package.digest);
        }
        revision.digest()
    }

    /// Whether the local module was uploaded with a request, and so corresponds to no agent's files.
    pub(crate) fn has_uploaded_module(&self) -> bool {
        let local_module = self.module.as_ref().filter(|module| module.definition.is_local());
        local_module.and_then(|module| module.packages.get(self.spec.name.as_str())).is_some_and(|it| it.path.is_none())
    }

    /// Returns the ID of the module, providers and variables, as shown on runs.
    pub fn id(&self) -> Option<RevisionId> {
        self.module.as_ref().map(|module| module.id())
    }

    /// Whether two revisions have the same module, providers and variables, or the same command and templates.
    pub(crate) fn is_equivalent_to(&self, other: &Self) -> bool {
        self.id() == other.id()
            && self.spec.run.templates == other.spec.run.templates
            && (self.id().is_some() || portable_spec(&self.spec).work == portable_spec(&other.spec).work)
    }

    /// Whether two revisions define the same, including `has_written_buffer`.
    pub fn defines_same_as(&self, other: &Self) -> bool {
        self.spec.run.has_written_buffer == other.spec.run.has_written_buffer && self.digest() == other.digest()
    }

    /// Whether the files created this revision only to change `has_written_buffer`.
    pub(crate) fn differs_only_in_written_buffer(&self, before: &Self) -> bool {
        self.cause == RevisionCause::Edit
            && self.spec.run.has_written_buffer != before.spec.run.has_written_buffer
            && self.digest() == before.digest()
    }

    /// Hashes everything that the revision defines, apart from `has_written_buffer`.
    pub fn digest(&self) -> Digest {
        self.digest_with(&self.spec)
    }

    /// Hashes everything that can change what a run writes. It omits the settings that only describe the task, or decide
    /// when it runs and for how long. A new setting is included until it is listed here.
    pub(super) fn effect_digest(&self) -> Digest {
        self.digest_with(&TaskSpec {
            description: String::new(),
            timeout: None,
            grace: Duration::ZERO,
            buffer: None,
            retry: Retry::default(),
            park: None,
            guards: Guards::default(),
            run: RunOptions {
                retry_later: RetryLater::default(),
                drift: None,
                warn_behind: None,
                ..self.spec.run.clone()
            },
            ..self.spec.clone()
        })
    }

    /// Hashes the revision with `spec` in place of its definition.
    fn digest_with(&self, spec: &TaskSpec) -> Digest {
        let mut spec = TaskSpec { enabled: true, ..portable_spec(spec) };
        self.restore_uploaded_program(&mut spec);
        Digest::of(&(spec, &self.providers, self.id()))
    }

    /// Puts [`Self::uploaded_program`] back into a copy of its definition.
    pub(super) fn restore_uploaded_program(&self, spec: &mut TaskSpec) {
        if self.uploaded_program.is_some() {
            spec.work.clone_from(&self.spec.work);
        }
    }

    /// Returns the hashes that an agent reports if its files match this revision.
    pub fn files(&self) -> Files {
        let local_packages = self.module.iter().flat_map(|module| module.local_packages());
        let providers = self.spec.module().map(|_| (PROVIDERS_PART.to_owned(), Digest::of(&self.providers)));
        let parts = local_packages.map(|(key, package)| (key.clone(), package.digest)).chain(providers).collect_map();
        Files {
            definition: Some(Digest::of(&portable_spec(&self.spec))),
            settings: Some(super::SettingDigests::from_spec(&self.spec)),
            parts,
        }
    }

    /// Returns the names of the keys, variables, files and providers that differ from an earlier revision.
    pub fn changes_from(&self, before: &Self) -> Vec<String> {
        let mut names = self.differences(before);
        if self.spec.run.has_written_buffer != before.spec.run.has_written_buffer {
            names.insert("buffer_period".to_owned());
        }
        let mut names = Vec::from_iter(names);
        if self.uploaded_program != before.uploaded_program && !names.iter().any(|name| name == "command") {
            names.push("command".to_owned());
        }
        if let Some((new_module, old_module)) = self.module.as_ref().zip(before.module.as_ref()) {
            let fetched_packages =
                new_module.packages.iter().filter(|(key, _)| new_module.is_fetched(key, &self.spec.name));
            let changed_packages = fetched_packages
                .filter(|(key, it)| old_module.packages.get(*key).is_some_and(|old| old.digest != it.digest));
            names.extend(changed_packages.map(|(key, _)| format!("module {key}")));
            let providers =
                new_module.providers.iter().filter(|(name, version)| old_module.providers.get(*name) != Some(version));
            names.extend(providers.map(|(name, _)| format!("provider {name}")));
        }
        names
    }

    /// Whether two revisions have the same task block, variables and local module, ignoring pinned versions.
    pub fn has_same_files(&self, other: &Self) -> bool {
        // Only the package hash covers the executable bits.
        let package = |it: &Self| {
            let module = it.module.as_ref().filter(|module| module.definition.is_local())?;
            Some(module.packages.get(it.spec.name.as_str())?.digest)
        };
        package(self) == package(other) && self.differences(other).is_empty()
    }

    /// Whether this revision has the task block and variables of `spec`, apart from the global defaults that `spec`
    /// inherits.
    pub(crate) fn has_same_block(&self, spec: &TaskSpec) -> bool {
        let mut revision_spec = TaskSpec { enabled: spec.enabled, ..portable_spec(&self.spec) };
        revision_spec.run.inherited.clone_from(&spec.run.inherited);
        revision_spec.block_digest() == portable_spec(spec).block_digest()
    }

    /// Returns the items that differ between two revisions, ignoring pinned versions.
    fn differences(&self, other: &Self) -> BTreeSet<String> {
        let per_file = !self.listing.is_empty() && !other.listing.is_empty();
        let [this, other] = [self, other].map(|it| it.item_hashes(per_file));
        this.keys().chain(other.keys()).filter(|name| this.get(*name) != other.get(*name)).cloned().collect_set()
    }

    /// Hashes each key, variable and local package under the name that users know. With `per_file`, each file of the
    /// task's own package has its own hash.
    fn item_hashes(&self, per_file: bool) -> FileHashes {
        let mut items = FileHashes::from([("required_providers".to_owned(), Digest::of(&self.providers))]);
        add_items(&serde_json::to_value(portable_spec(&self.spec)).unwrap_or_default(), &mut items);
        let Some(module) = &self.module else { return items };
        for (key, package) in module.packages.iter().filter(|(key, _)| !module.is_fetched(key, &self.spec.name)) {
            if per_file && self.spec.name == *key {
                items.extend(self.listing.iter().map(|(file, digest)| (format!("module/{file}"), *digest)));
            } else {
                items.insert(format!("module {key}"), package.digest);
            }
        }
        items
    }
}

/// Adds the hash of each key and variable in the JSON of a definition, under its name in the configuration.
fn add_items(object: &Value, items: &mut FileHashes) {
    for (key, value) in object.as_object().into_iter().flatten() {
        match value {
            Value::Object(_) if FLATTENED_KEYS.contains(&key.as_str()) => add_items(value, items),
            Value::Array(templates) if key == "templates" => {
                let name =
                    |template: &Value| format!("template {}", template["destination"].as_str().unwrap_or_default());
                items.extend(templates.iter().map(|template| (name(template), Digest::of(template))));
            }
            Value::Object(variables) if key == "variables" => {
                items.extend(variables.iter().map(|(name, value)| (format!("variables.{name}"), Digest::of(value))));
            }
            _ => {
                let name = CONFIG_KEY_NAMES
                    .iter()
                    .find(|(json_key, _)| json_key == key)
                    .map_or(key.as_str(), |(_, name)| name);
                items.insert(name.to_owned(), Digest::of(value));
            }
        }
    }
}
