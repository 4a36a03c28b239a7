//! Searches the configuration files of the modules that are installed in a task directory. Blocks on disk I/O.

use std::path::Path;

use super::TerraformCli;
use super::installed::InstalledModules;
use super::manifest::{Manifest, Module};
use crate::directory::Directory;
use crate::initialized::configuration_files;
use crate::module_syntax::ModuleFiles;

/// Whether a resource in an installed module may trigger a Terraform action.
pub fn installed_modules_trigger_actions(dir: &Path, program: &TerraformCli) -> bool {
    may_match(dir, program, |_, content| String::from_utf8_lossy(content).contains("action_trigger"))
}

/// Returns the configuration files of the readable installed modules, without the generated root module.
pub(crate) fn installed_configuration(dir: &Path, program: &TerraformCli) -> Vec<ModuleFiles> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let modules = read_manifest(dir, program).unwrap_or_default().modules;
    let called = modules.iter().filter(|module| !module.key.is_empty()).filter_map(|module| read_files(dir, module));
    called.map(|files| files.iter().map(|(name, content)| (text(name).into(), text(content))).collect()).collect()
}

/// Whether `matches` accepts the name and content of any file, or a module cannot be read.
pub(super) fn may_match(dir: &Path, program: &TerraformCli, matches: fn(&[u8], &[u8]) -> bool) -> bool {
    let Some(manifest) = read_manifest(dir, program) else { return true };
    manifest.modules.iter().any(|module| {
        read_files(dir, module).is_none_or(|files| files.iter().any(|(name, content)| matches(name, content)))
    })
}

fn read_manifest(dir: &Path, program: &TerraformCli) -> Option<Manifest> {
    InstalledModules::new(Directory::open_existing(&dir.join(&program.data_dir).join("modules")).ok()?).manifest().ok()
}

fn read_files(dir: &Path, module: &Module) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    configuration_files(&Directory::open_following_symlink(&dir.join(&module.dir)).ok()?).ok()
}
