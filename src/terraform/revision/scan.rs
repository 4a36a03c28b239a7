//! Searches the configuration files of the modules that are installed in a task directory. Blocks on disk I/O.

use std::path::Path;

use super::TerraformCli;
use super::installed::InstalledModules;
use crate::directory::Directory;
use crate::initialized::configuration_files;

/// Whether a resource in an installed module may trigger a Terraform action.
pub fn installed_modules_trigger_actions(dir: &Path, program: &TerraformCli) -> bool {
    may_match(dir, program, |_, content| String::from_utf8_lossy(content).contains("action_trigger"))
}

/// Whether `matches` accepts the name and content of any file, or a module cannot be read.
pub(super) fn may_match(dir: &Path, program: &TerraformCli, matches: fn(&[u8], &[u8]) -> bool) -> bool {
    let modules = Directory::open_existing(&dir.join(&program.data_dir).join("modules")).ok();
    let Some(manifest) = modules.and_then(|modules| InstalledModules::new(modules).manifest().ok()) else {
        return true;
    };
    manifest.modules.iter().any(|module| {
        let files = Directory::open_following_symlink(&dir.join(&module.dir))
            .ok()
            .and_then(|module| configuration_files(&module).ok());
        files.is_none_or(|files| files.iter().any(|(name, content)| matches(name, content)))
    })
}
