//! Finds the files that a module does not use. Changing such a document, backup or dotfile does not override a rollback,
//! and such a private key is not uploaded.

use quorate_base::text_file;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::LazyLock;

use quorate_cluster::collections::Collect as _;
use regex::Regex;

use super::ignore;
use super::pack::{self, Item, ModuleArchive};
use super::selection::{PathUses, Role, split};
use super::tree::Kind;
use crate::initialized::is_configuration;

/// Returns the unused files among the `paths` of a package. `read_text` reads a file.
///
/// A backup, a dotfile or one of the `suspects` is used if a used file contains its name, as when a script loads `.env`.
pub(super) fn find(
    paths: &BTreeSet<String>,
    suspects: &BTreeSet<String>,
    uses: &PathUses,
    read_text: impl Fn(&str) -> Option<String>,
) -> BTreeSet<String> {
    let modules: BTreeSet<&str> =
        paths.iter().filter(|path| is_configuration(path)).map(|it| split(it).0).collect_set();
    // If the package root is not the module, the module may be in a directory such as `.infra`.
    let may_hold_module =
        |name: &str| !modules.contains("") && modules.iter().any(|dir| dir.split('/').any(|it| it == name));
    let mut documents = BTreeSet::new();
    let mut candidates: BTreeMap<Vec<String>, Vec<&String>> = BTreeMap::new();
    let mut pending = Vec::new();
    for path in paths {
        let names = if suspects.contains(path) {
            Some(names_of(path))
        } else {
            path.split('/')
                .find(|name| is_auxiliary_file(name) && !may_hold_module(name))
                .map(|name| vec![name.to_owned()])
        };
        match names {
            _ if uses.is_unread_document(path) => drop(documents.insert(path)),
            Some(names) if !uses.reads(path) && !uses.references(path) => {
                candidates.entry(names).or_default().push(path);
            }
            _ => pending.push(path),
        }
    }
    while !candidates.is_empty()
        && let Some(path) = pending.pop()
    {
        let text = read_text(path).unwrap_or_default();
        let mentioned = candidates.extract_if(.., |names, paths| {
            let may_have_suffix = !paths.iter().any(|path| suspects.contains(*path));
            names.iter().any(|name| mentions(&text, name, may_have_suffix))
        });
        pending.extend(mentioned.flat_map(|(_, paths)| paths));
    }
    documents.into_iter().chain(candidates.into_values().flatten()).cloned().collect_set()
}

/// Returns how a script can name a file: `keys/a.pem` as `a.pem`, as `*.pem`, or with all others in `keys/`.
fn names_of(path: &str) -> Vec<String> {
    let (dir, name) = split(path);
    let dirs = dir.split_terminator('/').map(|dir| format!("{dir}/"));
    dirs.chain([name.to_owned()]).chain(name.rfind('.').map(|dot| format!("*{}", &name[dot..]))).collect()
}

/// Returns those of the `suspects` in a packed module that look private, and that the module neither uses nor names: only
/// their owner can read them, they are named `.env*`, or they contain a private key. Terraform's own files are exempt.
pub fn unused_private_files(archive_bytes: &[u8], suspects: &[String]) -> io::Result<Vec<String>> {
    let mut items = archive_items(archive_bytes)?;
    let is_owner_only = |path: &Path| items.get(&*path.to_string_lossy()).is_some_and(|item| item.mode & 0o044 == 0);
    let is_terraform_file =
        |path: &str| is_configuration(path) || [".terraform.lock.hcl", ignore::FILE].contains(&split(path).1);
    let is_private = |path: &&String| {
        Path::new(path).ancestors().any(is_owner_only)
            || split(path).1.starts_with(".env")
            || items.get(*path).is_some_and(|item| has_private_key(&item.content))
    };
    let private = suspects.iter().filter(|path| !is_terraform_file(path)).filter(is_private).cloned().collect_set();
    items.retain(|_, item| item.kind != Kind::Directory);
    Ok(find_in_archive(&items, &private).intersection(&private).cloned().collect())
}

/// Whether a file contains a whole PEM private key, also as a JSON string. Source code may only mention its header.
fn has_private_key(content: &[u8]) -> bool {
    static KEY: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let body = r"[[:alnum:][:space:]+/=\\:,.-]*";
        Regex::new(&format!("-----BEGIN [A-Z0-9 ]*PRIVATE KEY[A-Z ]*-----{body}[[:alnum:]+/]{{40}}{body}-----END "))
            .ok()
    });
    KEY.as_ref().is_some_and(|key| key.is_match(&text_file::decode_lossy(content)))
}

fn archive_items(archive_bytes: &[u8]) -> io::Result<BTreeMap<String, Item>> {
    let items = ModuleArchive::read(archive_bytes)?.items.into_iter();
    Ok(items.map(|item| (String::from_utf8_lossy(&item.path).into_owned(), item)).collect_map())
}

/// Like [`find`], for the files of a packed module.
fn find_in_archive(files: &BTreeMap<String, Item>, suspects: &BTreeSet<String>) -> BTreeSet<String> {
    let read_text = |path: &str| Some(String::from_utf8_lossy(&files.get(path)?.content).into_owned());
    let configuration = files.keys().filter(|path| is_configuration(path));
    let uses = PathUses::from_configuration(configuration.map(|path| (path.clone(), read_text(path))));
    find(&files.keys().cloned().collect_set(), suspects, &uses, read_text)
}

/// Whether two packed modules differ only in unused files, or in the umask of their checkouts.
pub fn have_same_code(first: &[u8], second: &[u8]) -> io::Result<bool> {
    Ok(archive_code_hashes(first)? == archive_code_hashes(second)?)
}

/// The type and the content hash of each file that a packed module uses, by path.
fn archive_code_hashes(archive_bytes: &[u8]) -> io::Result<BTreeMap<String, (u8, bool, blake3::Hash)>> {
    let mut files = archive_items(archive_bytes)?;
    files.retain(|path, item| item.kind != Kind::Directory && PathUses::default().role(path) != Role::Incidental);
    let unused = find_in_archive(&files, &BTreeSet::new());
    let describe = |(path, item): (String, Item)| {
        // Programs such as `ssh` check that only the owner can read a key.
        let is_private = item.mode & 0o044 == 0 && !is_configuration(&path);
        (path, (pack::type_tag(item.kind, item.mode), is_private, blake3::hash(&item.content)))
    };
    Ok(files.into_iter().filter(|(path, _)| !unused.contains(path)).map(describe).collect_map())
}

/// Whether this is the name of a dotfile, a saved plan or a backup, such as `main.tf.bak`, `push.sh-old2` or
/// `main.tf.2026-01-31`.
fn is_auxiliary_file(name: &str) -> bool {
    static BACKUP: LazyLock<Option<Regex>> = LazyLock::new(|| {
        let suffixes = "bak|bk|bkp|backup|copy|old|orig|rej|save|tmp|rpmnew|rpmsave|dpkg-dist";
        Regex::new(&format!(r"(?i-u)\.((\w+[_-])?({suffixes})|(tf|tofu|sh|py)[._-]\d)[\d._-]*$")).ok()
    });
    name.starts_with('.') || name.ends_with("tfplan") || BACKUP.as_ref().is_some_and(|backup| backup.is_match(name))
}

/// Whether `text` contains this file name as a word. `var.env` does not mention `.env`, but `.env.$STAGE` mentions
/// `.env.prod`. `key.pub` mentions `key` only with `may_have_suffix`.
fn mentions(text: &str, name: &str, may_have_suffix: bool) -> bool {
    let is_word_char = |c: char| c.is_alphanumeric() || c == '_';
    let starts_word = |offset: usize| !text[..offset].ends_with(|c| is_word_char(c) || matches!(c, ')' | ']'));
    let occurs_followed_by = |prefix: &str, predicate: &dyn Fn(&str) -> bool| {
        text.match_indices(prefix).any(|(offset, _)| starts_word(offset) && predicate(&text[offset + prefix.len()..]))
    };
    let stem = name.rfind('.').filter(|dot| *dot > 0).map(|dot| &name[..=dot]);
    let has_suffix = |tail: &str| tail.strip_prefix('.').is_some_and(|suffix| suffix.starts_with(is_word_char));
    occurs_followed_by(name, &|tail| !tail.starts_with(is_word_char) && (may_have_suffix || !has_suffix(tail)))
        || stem.is_some_and(|stem| occurs_followed_by(stem, &|tail| tail.starts_with(['$', '{'])))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{LocalModules, ModuleUpload};
    use super::*;

    const MAIN: &str = r#"
        resource "terraform_data" "it" {
          input = [var.tool-versions, file("${path.module}/.banner"), fileset(path.module, "acl/*")]
          provisioner "local-exec" { command = "cd ${path.module} && sh push.sh" }
        }"#;

    /// Whether adding a file changes the code of a module in the directory `dir` of its package. Agents and deployments
    /// must agree on that.
    fn is_code(dir: &str, file: &str) -> bool {
        let package = tempfile::tempdir().unwrap();
        let root = package.path().to_str().unwrap();
        let write = |name: &str, text: &str| {
            let path = package.path().join(dir).join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let read = || {
            let sent = ModuleUpload::pack(root, package.path(), &[]).unwrap();
            (LocalModules::default().digests(root).unwrap(), sent)
        };
        write("main.tf", MAIN);
        write("push.sh", ". ./.env; . .site.$STAGE; sh .hooks/after");
        write(".hooks/after", "cat .token");
        write(".gitignore", ".terraform.lock.hcl");
        write("README.md", "See .gitlab-ci.yml");
        let (before, sent_before) = read();
        write(file, "# new");
        let (after, sent) = read();
        assert!(sent_before.code_digest != sent.code_digest, "as in 0.4");
        assert_eq!(have_same_code(&sent_before.archive, &sent.archive).unwrap(), before.code == after.code, "{file}");
        before.code != after.code
    }

    #[test]
    fn backups_and_dotfiles_are_code_only_if_the_module_mentions_them() {
        let unused = "tfplan main.tf.bak main.tf.ORIG main.tf.2026-01-31 push.sh-old2 .gitlab-ci.yml .terraform.lock.hcl \
                      .github/workflows/ci.yml .tool-versions .gitignore";
        let used = "push.sh lib/helper.py run-backup old.tf .banner acl/.extra .env .site.prod .hooks/after .token";
        for dir in ["", ".infra/edge"] {
            for (files, expected) in [(unused, false), (used, true)] {
                for file in files.split(' ') {
                    assert_eq!(is_code(dir, file), expected, "{file} in {dir:?}");
                }
            }
        }
        assert!(!is_code("", ".history/main.tf"));
    }

    #[test]
    fn an_owner_only_suspect_is_reported_unless_the_module_uses_or_names_it() {
        use std::os::unix::fs::PermissionsExt as _;
        let package = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str, mode| {
            let path = package.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        write("main.tf", MAIN, 0o644);
        write("push.sh", "ssh -i deploy_key; cat id_ed25519.pub hosts/* *.crt files/motd; . ./.env", 0o600);
        write("README.md", "Create id_ed25519 first", 0o644);
        write(".gitignore", "id_ed25519\n*.pem", 0o644);
        let unused = [".netrc", "closed/key", "files/tls.pem", "id_ed25519"];
        let used = [".banner", ".env", "acl/key", "deploy_key", "hosts/a/key", "tls.crt"];
        let exempt = [".terraform.lock.hcl", "local_override.tf", "readable.key"];
        let suspects: Vec<String> = unused.iter().chain(&used).chain(&exempt).map(ToString::to_string).collect();
        for name in suspects.iter().map(String::as_str).chain(["tracked.key"]) {
            write(name, "", if ["readable.key", "closed/key"].contains(&name) { 0o644 } else { 0o600 });
        }
        fs::set_permissions(package.path().join("closed"), fs::Permissions::from_mode(0o700)).unwrap();
        let sent = ModuleUpload::pack(package.path().to_str().unwrap(), package.path(), &[]).unwrap();
        assert_eq!(unused_private_files(&sent.archive, &suspects).unwrap(), unused);
    }

    #[test]
    fn only_a_whole_private_key_counts() {
        let pem = |label: &str| format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", "Ab1+".repeat(16));
        let key = pem("PRIVATE KEY");
        let in_json = serde_json::json!({"private_key": key}).to_string();
        for text in [&key, &key.replace('\n', "\r\n"), &in_json, &pem("OPENSSH PRIVATE KEY")] {
            assert!(has_private_key(text.as_bytes()), "{text}");
        }
        let library = "HEADER = \"-----BEGIN PRIVATE KEY-----\"\nFOOTER = \"-----END PRIVATE KEY-----\"\n";
        assert!(!has_private_key(library.as_bytes()) && !has_private_key(pem("CERTIFICATE").as_bytes()));
    }
}
