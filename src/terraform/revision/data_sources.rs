//! Detects whether a module has a data source that queries a server, so that its plan can change even if no input did.
//!
//! An unreadable module is assumed to have one, because a redundant apply is better than a missed change.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_core::revision::RevisionContent;
use serde_json::Value;

use super::manifest::Manifest;
use super::pack::ModuleArchive;
use super::tree::Kind;
use super::{TerraformCli, scan};
use crate::hcl::reader;
use crate::initialized::is_configuration;

/// The common data sources that only compute a result from their arguments or from local files.
const LOCAL_DATA_SOURCES: [&str; 11] = [
    "archive_file",
    "aws_arn",
    "aws_iam_policy_document",
    "cloudinit_config",
    "google_iam_policy",
    "local_file",
    "local_sensitive_file",
    "null_data_source",
    "template_cloudinit_config",
    "template_file",
    "tls_public_key",
];

/// Whether a called module in these stored files may query a server. `None` if some files are not stored.
pub fn stored_modules_query_server(content: &RevisionContent) -> Option<bool> {
    let manifest = Manifest::parse(content.manifest.as_deref()?)?;
    let mut archives = BTreeMap::new();
    for (key, archive_bytes) in &content.packages {
        archives.insert(key.as_str(), ModuleArchive::read(archive_bytes).ok()?);
    }
    let mut has_remote_source = false;
    for module in manifest.modules.iter().filter(|module| !module.key.is_empty()) {
        let (package, dir) = manifest.locate(module)?;
        let is_in_module = |path: &str| is_configuration(path) && Path::new(path).parent() == Some(Path::new(&dir));
        let items = archives.get(package)?.items.iter();
        let files: Vec<_> = items.filter(|item| is_in_module(&String::from_utf8_lossy(&item.path))).collect();
        if files.is_empty() || files.iter().any(|file| matches!(file.kind, Kind::Link)) {
            return None;
        }
        has_remote_source |= files.iter().any(|file| queries_server(&file.path, &file.content));
    }
    Some(has_remote_source)
}

/// Whether a module installed in a task directory may query a server. Blocks on disk I/O.
pub fn installed_modules_query_server(dir: &Path) -> bool {
    scan::may_match(dir, &TerraformCli::default(), queries_server)
}

/// Whether one configuration file has a data source that is not known to be local.
fn queries_server(name: &[u8], content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    if !text.contains("data") {
        return false;
    }
    let types = if name.ends_with(b".json") { types_in_json(&text) } else { types_in_hcl(&text) };
    types.is_none_or(|types| types.iter().any(|it| !LOCAL_DATA_SOURCES.contains(&it.as_str())))
}

/// Returns the types of the `data` blocks, except those in a `check` block, which change no resource.
fn types_in_hcl(text: &str) -> Option<Vec<String>> {
    let blocks = reader::parse_file(text).ok()?.into_iter().filter(|item| item.name == "data");
    blocks
        .map(|item| match item.content {
            reader::Content::Block(labels, _) => labels.into_iter().next(),
            reader::Content::Attribute(_) => None,
        })
        .collect()
}

/// Returns the types of the `data` blocks in JSON, where blocks may be in a list and the key `//` is a comment.
fn types_in_json(text: &str) -> Option<Vec<String>> {
    let file: Value = serde_json::from_str(text).ok()?;
    let Some(data) = file.as_object()?.get("data") else { return Some(Vec::new()) };
    let objects = data.as_array().map_or(std::slice::from_ref(data), Vec::as_slice).iter().filter_map(Value::as_object);
    Some(objects.flat_map(|types| types.keys()).filter(|key| *key != "//").cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nonlocal_data_sources_are_treated_as_querying_a_server() {
        for (name, text, queries) in [
            ("a.tf", r#"data "consul_keys" "it" {}"#, true),
            ("a.tf", "data http it {}", true),
            ("a.tf", r#"data "archive_file" "it" {}"#, false),
            ("a.tf", "# data \"http\" \"it\" {}\nresource \"terraform_data\" \"it\" {}", false),
            ("a.tf", "data \"unclosed", true),
            ("a.tf.json", r#"{"data": [{"local_file": {}}, {"external": {}}]}"#, true),
            ("a.tf.json", r#"{"data": {"//": "note", "local_file": {}}}"#, false),
            ("a.tf.json", r#"{"resource": {"terraform_data": {}}}"#, false),
        ] {
            assert_eq!(queries_server(name.as_bytes(), text.as_bytes()), queries, "{text}");
        }
    }
}
