//! Finds an agent's admin socket in configuration files that the caller may be unable to load, for example because it
//! cannot read the keys that they reference.

use std::path::{Path, PathBuf};

use super::diagnostic::Diagnostics;
use super::raw::RawRoot;
use super::read::Read as _;
use super::{ADMIN_SOCKET, DATA_DIR, parse, source};

/// What a configuration directory says about its agent's admin socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminSocket {
    /// Where the socket is.
    pub path: PathBuf,
    /// Whether the agent uses access control. `None` if an unreadable or malformed file may contain the `access` block.
    pub has_access_control: Option<bool>,
}

impl AdminSocket {
    /// Reads the files in `directory` without validating them. `cwd` is the agent's working directory.
    pub fn read(directory: &Path, cwd: &Path) -> Self {
        let mut problems = Diagnostics::default();
        let mut raw = RawRoot::default();
        for file in source::collect(&[directory.to_owned()], cwd, &mut problems) {
            match parse(&file) {
                Ok(object) => raw.merge_from(RawRoot::from_object(&object, "", &mut Diagnostics::default())),
                Err(problem) => problems.add(problem),
            }
        }
        let has_access_control = match &raw.access {
            Some(access) => Some(access.value.enabled.as_ref().is_none_or(|enabled| enabled.value)),
            None if problems.has_errors() && directory.exists() => None,
            None => Some(false),
        };
        let data_dir = raw.data_dir.as_ref().map_or(DATA_DIR, |dir| &dir.value);
        Self { path: cwd.join(data_dir).join(ADMIN_SOCKET), has_access_control }
    }
}
