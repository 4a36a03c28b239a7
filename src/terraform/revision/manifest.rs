//! `modules.json`, Terraform's list of the installed modules.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::path_uses::join;

/// The name of the manifest file.
pub(super) const FILE: &str = "modules.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    #[serde(rename = "Modules")]
    pub(super) modules: Vec<Module>,
}

/// One module call.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Module {
    /// The dot-separated path of module calls from the root module to this one.
    pub(super) key: String,
    source: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<String>,
    /// The value of `path.module`.
    pub(super) dir: String,
    #[serde(flatten)]
    extra_fields: Map<String, Value>,
}

impl Module {
    /// Whether the module is in its caller's package.
    pub(super) fn is_relative(&self) -> bool {
        self.source.starts_with("./") || self.source.starts_with("../")
    }

    /// Returns the module's source without the subdirectory.
    pub(super) fn package_source(&self) -> &str {
        let source = self.source.trim_prefix("file://");
        source.split("//").next().unwrap_or_default()
    }
}

impl Manifest {
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The modules that have a package of their own.
    pub(super) fn packages(&self) -> impl Iterator<Item = &Module> {
        self.modules.iter().filter(|module| is_valid_key(&module.key) && !module.is_relative())
    }

    /// Retains a module only if `has_package` accepts its package and those of all its callers.
    pub(super) fn retain(&mut self, has_package: impl Fn(&str) -> bool) {
        let removed_prefixes: Vec<String> =
            self.packages().filter(|it| !has_package(&it.key)).map(|it| format!("{}.", it.key)).collect();
        self.modules
            .retain(|module| !removed_prefixes.iter().any(|prefix| format!("{}.", module.key).starts_with(prefix)));
    }

    /// Records that the task's module is local, with this source on this agent.
    pub(super) fn set_local(&mut self, task: &str, source: &str) {
        let subdir = source.trim_start_matches("file://").split_once("//").map_or("", |(_, subdir)| subdir);
        let dir = join(&format!(".terraform/modules/{task}"), subdir);
        self.modules.retain(|module| module.key != task);
        self.modules.push(Module { key: task.to_owned(), source: source.to_owned(), dir, ..Module::default() });
    }

    /// Returns a module's package key and its directory within that package.
    pub(super) fn locate<'a>(&'a self, module: &'a Module) -> Option<(&'a str, String)> {
        if !module.is_relative() {
            let dir = format!("{}/", module.dir);
            let (_, subdir) = dir.split_once(&format!("modules/{}/", module.key))?;
            return Some((&module.key, join(subdir, "")));
        }
        let (caller, _) = module.key.rsplit_once('.')?;
        let (package, caller_dir) = self.locate(self.modules.iter().find(|it| it.key == caller)?)?;
        Some((package, join(&caller_dir, &module.source)))
    }

    /// The directories of a package that are called as modules.
    pub(super) fn directories(&self, package: &str) -> Vec<String> {
        let locations = self.modules.iter().filter_map(|module| self.locate(module));
        locations.filter(|(key, _)| *key == package).map(|(_, dir)| dir).collect()
    }
}

/// Whether `key` is a valid name for a package directory.
pub(super) fn is_valid_key(key: &str) -> bool {
    !key.is_empty() && !key.starts_with('.') && !key.contains(['/', '\0'])
}
