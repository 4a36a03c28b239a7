//! `modules.json`, Terraform's list of the installed modules.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The name of the file.
pub(super) const FILE: &str = "modules.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    #[serde(rename = "Modules")]
    modules: Vec<Module>,
}

/// One call of a module.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Module {
    /// The names of the calls from the task's directory to it, joined by dots.
    pub(super) key: String,
    source: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<String>,
    dir: String,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

impl Module {
    /// Whether it is in the package of its caller.
    fn is_relative(&self) -> bool {
        self.source.starts_with("./") || self.source.starts_with("../")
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
        self.modules.iter().filter(|module| is_key(&module.key) && !module.is_relative())
    }

    /// Keeps the modules that are in these packages, and whose callers are.
    pub(super) fn retain(&mut self, has: impl Fn(&str) -> bool) {
        let gone: Vec<String> = self.packages().filter(|it| !has(&it.key)).map(|it| format!("{}.", it.key)).collect();
        self.modules.retain(|module| !gone.iter().any(|gone| format!("{}.", module.key).starts_with(gone)));
    }

    /// The module of the task is local, and has this source on this agent.
    pub(super) fn set_local(&mut self, task: &str, source: &str) {
        let inner = source.trim_start_matches("file://").split_once("//").map_or("", |(_, inner)| inner);
        let dir = joined(Path::new(&format!(".terraform/modules/{task}")), inner).to_string_lossy().into_owned();
        self.modules.retain(|module| module.key != task);
        self.modules.push(Module { key: task.to_owned(), source: source.to_owned(), dir, ..Module::default() });
    }

    /// Gives each relative module the directory that `init` would give it in the task's directory `dir`: Terraform
    /// resolves the link of a local package. Without an entry it would download the modules that such a module calls.
    pub(super) fn place_relative(&mut self, dir: &Path, is_link: impl Fn(&str) -> bool) {
        self.modules.sort_by(|a, b| a.key.cmp(&b.key));
        let mut placed: BTreeMap<String, (PathBuf, bool)> = BTreeMap::new();
        for module in &mut self.modules {
            let caller = module.key.rsplit_once('.').and_then(|(caller, _)| placed.get(caller));
            let (place, is_linked) = match caller.filter(|_| module.is_relative()) {
                Some((of_caller, is_linked)) => (joined(of_caller, &module.source), *is_linked),
                None => (PathBuf::from(&module.dir), is_link(&module.key)),
            };
            let real = (is_linked && module.is_relative()).then(|| dir.join(&place).canonicalize().ok()).flatten();
            module.dir = real.as_ref().unwrap_or(&place).to_string_lossy().into_owned();
            placed.insert(module.key.clone(), (place, is_linked));
        }
    }
}

/// Whether this can be the name of a package's directory.
pub(super) fn is_key(key: &str) -> bool {
    !key.is_empty() && !key.starts_with('.') && !key.contains(['/', '\0'])
}

/// Joins paths without looking at the disk.
fn joined(base: &Path, relative: &str) -> PathBuf {
    let mut path = base.to_owned();
    for part in Path::new(relative).components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            Component::Normal(name) => path.push(name),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    path
}
