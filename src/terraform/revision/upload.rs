//! Packs a local module for a deployment, together with the modules that it calls by relative path.
//!
//! Terraform does not let such calls escape their package, so the package root is the nearest common ancestor of these
//! modules, and the package contains nothing else. The root's name and location are not hashed, so every checkout of a
//! repository sends the same package.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use quorate_base::text_file;
use quorate_cluster::collections::Collect as _;
use quorate_core::revision::{Digest, FILES_SIZE_MAX};
use serde_json::Value;

use super::files::{Files, PackError, check_size};
use super::ignore;
use super::pack::{self, ModuleArchive};
use super::sources::inodes;
use super::tree::{Entry, Kind, Tree};
use crate::directory::Directory;
use crate::hcl::reader::{self, Content, Item};
use crate::initialized::{configuration_files, is_configuration};

/// The maximum number of called modules to follow, because symlinks can create infinitely many paths.
const MODULES_MAX: usize = 1000;

/// A module packed for upload, which need not exist on any agent.
#[derive(Debug)]
pub struct ModuleUpload {
    /// The `module` value that refers to the module within its package.
    pub source: String,
    /// The package's root directory.
    pub root: PathBuf,
    /// The packed files, relative to `root`.
    pub files: Vec<String>,
    /// The hash of the packed files.
    pub digest: Digest,
    /// A hash that changes only with the module's code, not with a README or the umask.
    pub code_digest: Digest,
    /// The compressed archive.
    pub archive: Vec<u8>,
    /// Warnings for the user who is deploying the module.
    pub warnings: Vec<String>,
}

impl ModuleUpload {
    /// Packs the module `source`, whose package is `directory`, without `private_files`.
    pub fn pack(source: &str, directory: &Path, private_files: &[PathBuf]) -> Result<Self, PackError> {
        let directory = normalize_path(directory);
        // A source with `//` specifies its package explicitly, and the whole package is sent.
        let has_explicit_package = source.trim_start_matches("file://").contains("//");
        let modules = if has_explicit_package { [directory.clone()].into() } else { called_modules(&directory) };
        let root =
            directory.ancestors().find(|it| modules.iter().all(|module| module.starts_with(it))).unwrap_or(&directory);
        let modules: Vec<&Path> = modules.iter().filter_map(|module| module.strip_prefix(root).ok()).collect();

        let tree = Tree::open_local(root, Vec::new())?;
        let is_needed = |path: &Path| modules.iter().any(|module| path.starts_with(module) || module.starts_with(path));
        let mut entries = tree.list_where(false, &is_needed)?;
        check_ignore_files(root, &entries)?;
        let private_inodes = inodes(private_files.iter());
        check_size(&tree, &entries, &private_inodes)?;
        let mut normalized_entries = entries.clone();
        normalized_entries.iter_mut().for_each(normalize_mode);
        // Stored revisions have this hash, so it still covers backups and dotfiles.
        let files_digest = Files::read(&tree, normalized_entries.clone(), &private_inodes).legacy_code_digest();
        let source = match directory.strip_prefix(root) {
            Ok(subdir) if root != directory => {
                // A standalone module keeps its modes, because release 0.3 included them in revision hashes.
                entries = normalized_entries;
                format!("file://{}//{}", root.display(), subdir.display())
            }
            _ => source.to_owned(),
        };
        let files = Files::read(&tree, entries, &private_inodes);
        let code_digest = Digest::of(&(files_digest, source.replacen(&*root.to_string_lossy(), "", 1)));
        let mut warnings = missing_inputs(&files, &modules, is_needed)?;
        warnings.extend(files.secret_warnings(root));
        let archive = files.pack(&tree, FILES_SIZE_MAX)?;
        let archived_files =
            ModuleArchive::read(&archive)?.items.into_iter().filter(|item| item.kind != Kind::Directory);
        let names = archived_files.map(|item| String::from_utf8_lossy(&item.path).into_owned()).collect();
        Ok(Self { source, root: root.to_owned(), files: names, digest: files.digest(), code_digest, archive, warnings })
    }
}

/// The text of each Terraform file and template in a packed module, by its path.
pub fn packed_configuration(archive_bytes: &[u8]) -> io::Result<BTreeMap<String, String>> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let items = ModuleArchive::read(archive_bytes)?.items;
    let is_shown = |name: &str| is_configuration(name) || [".tftpl", ".tpl"].iter().any(|it| name.ends_with(it));
    let files = items.iter().filter(|item| item.kind == Kind::File && is_shown(&text(&item.path)));
    Ok(files.map(|item| (text(&item.path), text(&item.content))).collect_map())
}

/// Normalizes an entry's mode to what Git records, so that a checkout's umask does not create a revision. An owner-only
/// file such as a key keeps its mode, because programs such as `ssh` check it.
fn normalize_mode(entry: &mut Entry) {
    if entry.mode & 0o044 != 0 || is_configuration(&entry.name()) {
        entry.mode = pack::default_mode(pack::type_tag(entry.kind, entry.mode));
    }
}

/// Rejects a `.terraformignore` whose rules would be misread, because the files that it excludes would be sent.
fn check_ignore_files(root: &Path, entries: &[Entry]) -> Result<(), PackError> {
    let directories = entries.iter().filter(|it| it.kind == Kind::Directory && !it.is_ignored);
    for directory in directories.map(|it| it.name() + "/").chain(["".into()]) {
        let name = format!("{directory}{}", ignore::FILE);
        let Ok(bytes) = text_file::read_bytes(&root.join(&name), FILES_SIZE_MAX as u64) else { continue };
        let is_misread =
            |line: &str| line.contains('\0') || !line.trim_start().starts_with('#') && line.contains('\u{fffd}');
        if text_file::decode_lossy(&bytes).lines().any(is_misread)
            && let Err(error) = text_file::decode(&bytes)
        {
            return Err(PackError::Unreadable(name, io::Error::other(format!("it {error}"))));
        }
    }
    Ok(())
}

/// Returns a warning for each path that the modules use but that is not sent. Fails if configuration would be omitted.
fn missing_inputs(files: &Files, modules: &[&Path], is_sent: impl Fn(&Path) -> bool) -> Result<Vec<String>, PackError> {
    let mut missing = BTreeSet::new();
    for module in modules.iter().map(|module| module.to_string_lossy()) {
        if let Some(path) = files.private_configuration(&module) {
            return Err(PackError::Incomplete(path));
        }
        missing.extend(files.private_inputs(&module));
    }
    let external_uses = files.uses.all().filter(|it| it.is_outside() || !is_sent(Path::new(it.literal_prefix())));
    missing.extend(external_uses.map(|it| it.literal_prefix().to_owned()));
    Ok(missing.iter().map(|path| format!("the module uses {path:?}, which is not sent with it")).collect())
}

/// Returns the directories of a module and of all modules that it transitively calls by relative path.
fn called_modules(module: &Path) -> BTreeSet<PathBuf> {
    let mut modules = BTreeSet::from([module.to_owned()]);
    let mut pending = vec![module.to_owned()];
    while let Some(caller) = pending.pop() {
        // Terraform reports a better error for an unreadable module.
        let files =
            Directory::open_following_symlink(&caller).and_then(|it| configuration_files(&it)).unwrap_or_default();
        for (name, content) in files.iter().filter(|(name, _)| !name.starts_with(b".")) {
            let text = &text_file::decode_lossy(content);
            let sources = if name.ends_with(b".json") { sources_in_json(text) } else { sources_in_hcl(text) };
            for source in sources.iter().filter(|source| source.starts_with("./") || source.starts_with("../")) {
                let callee = normalize_path(&caller.join(source));
                if modules.len() < MODULES_MAX && modules.insert(callee.clone()) {
                    pending.push(callee);
                }
            }
        }
    }
    modules
}

/// The `source` of each `module` block in a file.
fn sources_in_hcl(text: &str) -> Vec<String> {
    let source = |block: &Item| {
        let Content::Block(_, body) = &block.content else { return None };
        let Content::Attribute(source) = &body.iter().find(|item| item.name == "source")?.content else { return None };
        source.value.as_ref()?.as_str().map(str::to_owned)
    };
    reader::parse_file(text)
        .unwrap_or_default()
        .iter()
        .filter(|item| item.name == "module")
        .filter_map(source)
        .collect()
}

/// The `source` of each `module` block in a JSON file, where each level is an object or a list of objects.
fn sources_in_json(text: &str) -> Vec<String> {
    fn objects(value: &Value) -> impl Iterator<Item = &serde_json::Map<String, Value>> {
        value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().filter_map(Value::as_object)
    }
    let file: Value = serde_json::from_str(text).unwrap_or_default();
    let blocks = objects(&file["module"]).flat_map(serde_json::Map::values).flat_map(objects);
    blocks.filter_map(|block| block.get("source")?.as_str().map(str::to_owned)).collect()
}

/// Resolves `..` in an absolute path without following links, as Terraform does.
fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(part);
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn pack(files: &[(&str, &[u8])], mode: u32) -> Result<ModuleUpload, PackError> {
        let checkout = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = checkout.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let module = checkout.path().join("modules/edge");
        ModuleUpload::pack(module.to_str().unwrap(), &module, &[])
    }

    #[test]
    fn only_the_called_modules_are_sent_and_every_checkout_sends_the_same() {
        let files: [(&str, &[u8]); 5] = [
            ("lib/names/main.tf", b""),
            ("modules/common/main.tf.json", br#"{"module": {"names": {"source": "../../lib/names"}}}"#),
            (
                "modules/edge/main.tf",
                b"module \"a\" { source = \"../common\" }\n# module \"b\" { source = \"../other\" }",
            ),
            ("modules/other/main.tf", b""),
            ("password", b""),
        ];
        let sent = pack(&files, 0o644).unwrap();
        assert_eq!(sent.files, files.map(|(name, _)| name)[..3]);
        assert!(sent.source.ends_with("//modules/edge"), "{}", sent.source);
        assert_eq!(sent.digest, pack(&files, 0o664).unwrap().digest);
    }

    #[test]
    fn an_ignore_file_is_read_in_the_encodings_of_windows_or_refused() {
        let with = |rules: &[u8]| pack(&[("modules/edge/.terraformignore", rules), ("modules/edge/key", b"")], 0o644);
        for rules in
            [&b"\xff\xfek\0e\0y\0\r\0\n\0"[..], b"\xef\xbb\xbfkey", b"# Schl\xfcssel\nkey", b"\xef\xbb\xbfkey\n# \xfc"]
        {
            assert_eq!(with(rules).unwrap().files, [".terraformignore"]);
        }
        for rules in [&b"k\0e\0y\0"[..], b"Schl\xfcssel"] {
            assert!(with(rules).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }
}
