//! Warnings about blocks that are accepted but have no effect.

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;

/// Reports each setting that has no effect.
pub(super) fn report(raw: &RawRoot, problems: &mut Diagnostics) {
    if let Some(client) = raw.client_type.as_ref().filter(|client| !client.value.is_empty()) {
        let warning = Diagnostic::warning("`client_type` has no effect");
        problems.add(warning.at(&client.key, "a CTS development option"));
    }
    if let Some(license) = &raw.license {
        problems.add(Diagnostic::note("no license is needed").at(&license.key, "ignored"));
    }
    if let Some(path) = &raw.license_path {
        let mut note = Diagnostic::note("no license is needed");
        note.is_deprecated = true;
        problems.add(note.at(&path.key, "ignored").help("remove it"));
    }
}
