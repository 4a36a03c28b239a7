use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::revision::{Digest, FILES_SIZE_MAX, ModuleDefinition, ModuleSnapshot, RevisionContent};
use rand::{Rng as _, SeedableRng as _};

use super::*;

const LOCK: &str = "# A comment.\n\nprovider \"r.io/a/one\" {\n  version     = \"1.0.0\"\n  constraints = \"1.0.0\"\n}\n\n\
                    provider \"r.io/a/two\" {\n  version = \"2.0.0\"\n  hashes = [\n    \"h1:x\",\n  ]\n}\n";

#[test]
fn a_local_package_is_symlinked_if_unchanged_and_copied_otherwise() {
    let site = Site::new();
    fs::write(site.module.join("run.sh"), "program").unwrap();
    fs::set_permissions(site.module.join("run.sh"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(site.root.path().join("shared.tf"), "shared").unwrap();
    symlink("../shared.tf", site.module.join("shared.tf")).unwrap();
    symlink(".", site.module.join("loop")).unwrap();
    let (revision, content) = site.draft();
    assert!(matches!(site.installation().install(&revision, None), Err(InstallError::NeedsContent)));
    site.installation().install(&revision, Some(&content)).unwrap();
    fs::write(site.module.join(".main.tf.swp"), "of an editor").unwrap();
    site.installation().install(&revision, None).unwrap();
    assert_eq!(fs::read_link(site.installed()).unwrap(), site.module);

    fs::write(site.module.join("main.tf"), "stale").unwrap();
    site.installation().install(&revision, Some(&content)).unwrap();
    let read = |name| fs::read_to_string(site.installed().join(name)).unwrap();
    assert_eq!([read("main.tf"), read("shared.tf")], ["first", "shared"]);
    assert_ne!(site.installed().join("run.sh").metadata().unwrap().permissions().mode() & 0o100, 0);
    assert_eq!(fs::read_to_string(site.module.join("main.tf")).unwrap(), "stale", "the operator's files stay");
    fs::write(site.installed().join("output"), "of a run").unwrap();
    site.installation().install(&revision, None).unwrap();
    site.installation().verify(&revision).unwrap();
}

#[test]
fn unreferenced_docs_and_files_created_by_runs_do_not_change_the_code_digest() {
    let site = Site::new();
    let sources = Arc::new(LocalModules::default());
    let path = site.module.to_str().unwrap();
    let write = |name: &str, text: &str| {
        fs::write(site.module.join(name), text).unwrap();
        sources.digests(path).unwrap()
    };
    let without_run_files = || sources.pack("edge", path, &mut RevisionContent::default()).unwrap().without_run_files;
    let first = write("main.tf", r#"locals { a = [file("${path.module}/motd.md"), file("${path.module}/answer")] }"#);
    let documented = write("README.md", "text");
    assert!(documented.all_files != first.all_files && documented.code == first.code);
    let edited = write("motd.md", "text");
    assert_ne!(edited.code, first.code, "the module reads this document");

    let run = sources.begin_writing(path);
    let answered = write("answer", "of a run");
    drop(run);
    assert!(answered.all_files != edited.all_files && answered.code == edited.code);
    assert_eq!(without_run_files(), Some(edited.all_files));
    assert_ne!(write("answer", "of a person").code, edited.code);
    assert_eq!(without_run_files(), None);
}

#[test]
fn a_module_above_the_size_limit_requires_identical_local_files() {
    let site = Site::new();
    let mut noise = vec![0; FILES_SIZE_MAX + 1024];
    rand::rngs::StdRng::from_seed([1; 32]).fill_bytes(&mut noise);
    fs::write(site.module.join("large"), noise).unwrap();
    let (revision, content, warnings) = site.captured();
    assert!(!revision.is_stored() && content.packages.is_empty());
    assert!(warnings[0].contains("the limit is 8 MiB"), "{warnings:?}");
    site.installation().install(&revision, Some(&content)).unwrap();
    fs::write(site.module.join("main.tf"), "other").unwrap();
    let refusal = site.installation().install(&revision, Some(&content)).unwrap_err().to_string();
    assert!(refusal.contains("Copy the same files to this agent"), "{refusal}");
}

#[test]
fn a_download_is_captured_with_its_commit_and_its_links_are_not_followed() {
    let (from, to) = (Site::new(), Site::new());
    let (clone, commit) = (from.dir.join(".terraform/modules/edge.net"), "c".repeat(40));
    fs::create_dir_all(clone.join(".git")).unwrap();
    fs::write(clone.join(".git/HEAD"), &commit).unwrap();
    fs::write(clone.join("main.tf"), "nested").unwrap();
    symlink(from.module.join("main.tf"), clone.join("link")).unwrap();
    symlink(&from.module, from.installed()).unwrap();
    let list = r#"{"Modules":[{"Key":"edge","Source":"file:///m","Dir":".terraform/modules/edge"},
        {"Key":"edge.in","Source":"./in","Dir":"/m/in"},
        {"Key":"edge.net","Source":"git::x","Dir":".terraform/modules/edge.net"}]}"#;
    fs::write(from.dir.join(".terraform/modules/modules.json"), list).unwrap();
    fs::write(from.dir.join(lock::FILE), LOCK).unwrap();
    let (mut revision, mut content) = Default::default();
    from.installation().capture(&mut revision, &mut content).unwrap();
    assert_eq!((revision.packages["edge.net"].commit.as_ref(), revision.providers.len()), (Some(&commit), 2));

    fs::remove_dir_all(&to.module).unwrap();
    to.installation().install(&revision, Some(&content)).unwrap();
    to.installation().verify(&revision).unwrap();
    assert!(to.dir.join(".terraform/modules/edge.net/link").is_symlink());
    assert_eq!(fs::read_to_string(to.dir.join(lock::FILE)).unwrap(), LOCK);
    let list = fs::read_to_string(to.dir.join(".terraform/modules/modules.json")).unwrap();
    assert!(list.contains(r#""Dir":".terraform/modules/edge/in""#), "{list}");
    fs::write(to.dir.join(lock::FILE), LOCK.replace("2.0.0", "2.1.0")).unwrap();
    assert!(matches!(to.installation().verify(&revision), Err(InstallError::Replaced(_))));
}

#[test]
fn an_unstored_download_is_restored_from_backup_after_a_draft() {
    let site = Site::new();
    let definition = ModuleDefinition { module: "git::x".to_owned(), ..ModuleDefinition::default() };
    let installation = Installation { definition: &definition, ..site.installation() };
    let download = |text: &str| {
        fs::create_dir_all(site.installed()).unwrap();
        fs::write(site.installed().join("main.tf"), text).unwrap();
        let list = r#"{"Modules":[{"Key":"edge","Source":"git::x","Dir":".terraform/modules/edge"}]}"#;
        fs::write(site.dir.join(".terraform/modules/modules.json"), list).unwrap();
    };
    download("old");
    let (mut stored, mut content) = Default::default();
    installation.capture(&mut stored, &mut content).unwrap();
    content.packages.clear();
    stored.packages.get_mut("edge").unwrap().is_stored = false;
    installation.back_up_downloads(&stored, &ModuleSnapshot::default()).unwrap();
    download("new");
    assert!(matches!(installation.verify(&stored), Err(InstallError::NotStored(_))));
    installation.install(&stored, Some(&content)).unwrap();
    assert_eq!(fs::read_to_string(site.installed().join("main.tf")).unwrap(), "old");
}

#[test]
fn files_with_different_modes_run_in_place_only_if_a_copy_cannot_be_used() {
    let outside = r#"resource "a" "b" { command = "sh ${path.module}/../push.sh" }"#;
    for (text, is_stored, is_in_place) in [("first", true, false), (outside, true, true), ("first", false, true)] {
        let site = Site::new();
        site.put("main.tf", text, 0o644);
        let (mut revision, content, _) = site.captured();
        revision.packages.get_mut("edge").unwrap().is_stored = is_stored;
        site.put("main.tf", text, 0o664);
        site.installation().install(&revision, Some(&content)).unwrap();
        site.installation().verify(&revision).unwrap();
        assert_eq!(site.installed().is_symlink(), is_in_place, "{text}");
        site.put("main.tf", &format!("{text}\n# edited"), 0o664);
        assert_eq!(site.installation().install(&revision, Some(&content)).is_err(), is_in_place, "{text}");
    }
}

#[test]
fn a_copy_that_has_lost_a_file_is_unpacked_again() {
    let site = Site::new();
    site.put("rules.tf", "rules", 0o644);
    let (revision, content) = site.draft();
    fs::remove_dir_all(&site.module).unwrap();
    for _ in 0..3 {
        assert!(matches!(site.installation().install(&revision, None), Err(InstallError::NeedsContent)));
        site.installation().install(&revision, Some(&content)).unwrap();
        site.installation().install(&revision, None).unwrap();
        fs::remove_file(site.installed().join("rules.tf")).unwrap();
    }
}

#[test]
fn a_damaged_provider_is_noticed_and_replaced_by_the_next_download() {
    const PROGRAM: &str = "r.io/a/one/1.0.0/linux_amd64/terraform-provider-one";
    let site = Site::new();
    site.put(lock::FILE, LOCK, 0o644);
    site.put(&format!("downloads/{PROGRAM}"), "program", 0o755);
    let store = ProviderStore::new(site.root.path(), None);
    let linked = site.dir.join(".terraform/providers").join(PROGRAM);
    let damages: [fn(&Path) -> std::io::Result<()>; 3] = [
        |file| fs::remove_file(file),
        |file| fs::write(file, "pro"),
        |file| fs::set_permissions(file, fs::Permissions::from_mode(0o644)),
    ];
    for damage in damages {
        let providers = store.import(&site.module, "downloads").unwrap();
        providers.link(&site.dir, &TerraformCli::default()).unwrap();
        assert!(providers.are_intact());
        damage(&linked).unwrap();
        assert!(!providers.are_intact());
        store.import(&site.module, "downloads").unwrap();
        assert_eq!(fs::read_to_string(&linked).unwrap(), "program");
        assert_ne!(linked.metadata().unwrap().permissions().mode() & 0o100, 0);
    }
}

#[test]
fn only_the_provider_that_does_not_match_is_unlocked() {
    let site = Site::new();
    fs::write(site.dir.join(lock::FILE), LOCK).unwrap();
    assert!(unlock_outdated(&site.dir, "no network").unwrap().is_empty());
    let said = "for provider a/one: locked\nprovider r.io/a/one 1.0.0 does not\nmatch configured version constraint";
    assert_eq!(unlock_outdated(&site.dir, said).unwrap(), ["r.io/a/one"]);
    let left = lock::versions(&fs::read_to_string(site.dir.join(lock::FILE)).unwrap());
    assert_eq!(left, [("r.io/a/two".to_owned(), "2.0.0".to_owned())].into());
}

#[test]
fn a_module_that_is_too_deep_is_compared_although_it_is_not_stored() {
    let (from, to) = (Site::new(), Site::new());
    from.put(&format!("{}file", "d/".repeat(70)), "deep", 0o644);
    let (revision, content, warnings) = from.captured();
    assert!(warnings[0].contains("only agents with identical files"), "{warnings:?}");
    assert!(matches!(to.installation().install(&revision, Some(&content)), Err(InstallError::NotStored(_))));
}

#[test]
fn private_files_are_not_stored_and_a_copy_uses_the_local_ones() {
    let (from, to) = (Site::new(), Site::new());
    from.put("main.tf", r#"locals { key = file("${path.module}/keys/id") }"#, 0o644);
    from.put(".terraformignore", ".env\nkeys/\n", 0o644);
    let before = from.digest();
    for path in [".env", ".env.swp", "keys/id", "prod.values", "prod.values~", "other.tfvars", "terraform.tfstate"] {
        from.put(path, "secret", 0o600);
    }
    for path in [".env.old", "prod.values.bak", "other.tfvars.orig", "terraform.tfstate.1700000000.backup"] {
        from.put(path, "secret", 0o644);
    }
    for (target, link) in [(".env", "settings"), ("keys/id", "id"), ("prod.values", "values")] {
        symlink(target, from.module.join(link)).unwrap();
    }
    assert_eq!(from.digest(), before);
    from.put("token", "forgotten", 0o600);
    from.put("../certificates/ca.pem", "outside", 0o644);
    symlink("../certificates", from.module.join("tls")).unwrap();
    let (revision, content, warnings) = from.captured();
    assert!(
        pack::ModuleArchive::read(&content.packages["edge"])
            .unwrap()
            .items
            .iter()
            .all(|item| item.content != b"secret")
    );
    let named: Vec<_> = warnings.iter().map(|text| text.split('"').nth(1).unwrap()).collect();
    assert_eq!(named, ["tls/ca.pem", "token"]);
    assert_eq!(from.sources.warnings(&from.definition.module), warnings);

    assert!(matches!(to.installation().install(&revision, Some(&content)), Err(InstallError::MissingFile(_))));
    to.put("keys/id", "its own", 0o600);
    to.installation().install(&revision, Some(&content)).unwrap();
    assert_eq!(fs::read_to_string(to.installed().join("keys/id")).unwrap(), "its own");
}

#[test]
fn a_module_whose_configuration_is_ignored_is_not_stored_in_part() {
    let site = Site::new();
    site.put("part/rules.tf", "", 0o644);
    site.put(".terraformignore", "rules.*", 0o644);
    let (revision, _, warnings) = site.captured();
    assert!(!revision.is_stored() && warnings[0].contains("part/rules.tf"), "{warnings:?}");
}

#[test]
fn run_output_does_not_change_the_digest_but_concurrent_operator_edits_do() {
    let mut site = Site::new();
    let module = r#"resource "a" "b" {
      provisioner "local-exec" { command = "cd ${path.module} && render ${path.module}/rules > ${path.module}/log" }
      text = file("${path.module}/banner")
    }"#;
    for (path, text) in [("main.tf", module), ("rules", ""), ("banner", ""), ("placeholder", "")] {
        site.put(path, text, 0o644);
    }
    let mut before = site.digest();
    site.put("log", "of a run before this agent", 0o644);
    let run = site.sources.begin_writing(&site.definition.module);
    site.put("out/backends", "1", 0o644);
    assert_eq!(site.digest(), before, "during the run");
    site.put("placeholder", "1", 0o644);
    std::mem::forget(run);
    site.restart();
    assert_eq!(site.digest(), before, "after the agent was killed");
    site.put("placeholder", "of a person", 0o644);
    assert_ne!(site.digest(), before);
    for path in ["rules", "banner", "more.tf"] {
        before = site.digest();
        let run = site.sources.begin_writing(&site.definition.module);
        site.put(path, "edited", 0o644);
        drop(run);
        assert_ne!(site.digest(), before, "{path}");
    }
}

#[test]
fn a_copy_uses_the_local_version_of_a_file_that_the_module_reads_and_writes() {
    let (from, to) = (Site::new(), Site::new());
    let module = r#"resource "a" "b" {
      provisioner "local-exec" { command = "echo x >> ${path.module}/hosts" }
      text = file("${path.module}/hosts")
    }"#;
    from.put("hosts.tf", module, 0o644);
    from.put("hosts", "of the leader", 0o644);
    to.put("hosts.tf", module, 0o644);
    to.put("hosts", "its own", 0o644);
    to.put("main.tf", "stale", 0o644);
    let (revision, content, _) = from.captured();
    to.installation().install(&revision, Some(&content)).unwrap();
    assert!(!to.installed().is_symlink());
    assert_eq!(fs::read_to_string(to.installed().join("hosts")).unwrap(), "its own");
}

#[test]
fn a_stored_file_that_a_run_rewrites_in_a_copy_is_treated_as_output() {
    let (from, to) = (Site::new(), Site::new());
    from.put("backends", "of a run under CTS", 0o644);
    let (revision, content) = from.draft();
    to.installation().install(&revision, Some(&content)).unwrap();
    assert!(!to.installed().is_symlink());
    fs::write(to.installed().join("backends"), "of the first run here").unwrap();
    to.installation().layout().unwrap().record_applied("1").unwrap();
    to.installation().install(&revision, Some(&content)).unwrap();
    to.installation().install(&revision, None).unwrap();
    assert_eq!(fs::read_link(to.installed()).unwrap(), to.module);
}

#[test]
fn a_module_that_reads_outside_its_directory_runs_only_in_place() {
    let (from, to) = (Site::new(), Site::new());
    for site in [&from, &to] {
        site.put("part/main.tf", r#"locals { all = fileset(path.module, "../../acl/*") }"#, 0o644);
    }
    from.put("../acl/ssh", "22", 0o644);
    let (revision, content, _) = from.captured();
    let install = || to.installation().install(&revision, Some(&content));
    assert!(matches!(install(), Err(InstallError::MissingFile(_))));
    to.put("../acl/ssh", "22", 0o644);
    install().unwrap();
    to.put("main.tf", "stale", 0o644);
    assert!(
        matches!(install(), Err(InstallError::UsesExternalPath { external_path, .. }) if external_path == "../acl")
    );
    assert!(to.installation().install(&revision, None).is_err(), "nor does the next attempt use the copy");
}

#[test]
fn a_directory_that_is_called_twice_is_local_in_both_calls() {
    let site = Site::new();
    let second = site.dir.join(".terraform/modules/edge.second");
    fs::create_dir_all(&second).unwrap();
    symlink(&site.module, site.dir.join(".terraform/modules/edge.first")).unwrap();
    let list = r#"{"Modules":[{"Key":"edge.first","Source":"file:///m","Dir":".terraform/modules/edge.first"},
        {"Key":"edge.second","Source":"file:///m//b","Dir":".terraform/modules/edge.second/b"}]}"#;
    fs::write(site.dir.join(".terraform/modules/modules.json"), list).unwrap();
    let (mut revision, mut content) = Default::default();
    site.installation().capture(&mut revision, &mut content).unwrap();
    assert_eq!(revision.packages["edge.first"], revision.packages["edge.second"]);
    assert_eq!(fs::read_link(second).unwrap(), site.module);
}

#[test]
fn a_package_from_the_previous_release_still_runs_in_place() {
    let site = Site::new();
    site.put("main.tf", "first", 0o644);
    let (mut revision, content) = site.draft();
    site.put("main.tf", "first", 0o600);
    site.put("#alerts.json", "", 0o644);
    let package = revision.packages.get_mut("edge").unwrap();
    assert!(!site.sources.matches(&site.definition.module, package));
    package.has_modes = false;
    site.installation().install(&revision, Some(&content)).unwrap();
    assert_eq!(fs::read_link(site.installed()).unwrap(), site.module);

    // Read the pack as that release does.
    let mut entries = Vec::new();
    std::io::copy(&mut flate2::read::DeflateDecoder::new(&content.packages["edge"][..]), &mut entries).unwrap();
    assert_eq!(entries, b"f\x07\0\0\0\0\0\0\0main.tf\x05\0\0\0\0\0\0\0first");
}

#[test]
fn provider_versions_stay_locked_when_switching_to_opentofu() {
    let mut site = Site::new();
    let text = LOCK.replace("r.io", "registry.terraform.io");
    fs::write(site.dir.join(lock::FILE), &text).unwrap();
    let (revision, content, _) = site.captured();
    site.installation().record_installed(&revision).unwrap();
    site.program.kind = crate::binary::Kind::OpenTofu;
    site.installation().install(&revision, Some(&content)).unwrap();
    let locked = lock::versions(&fs::read_to_string(site.dir.join(lock::FILE)).unwrap());
    assert_eq!(locked["registry.opentofu.org/a/two"], "2.0.0");
    fs::write(site.dir.join(lock::FILE), LOCK.replace("r.io", "registry.opentofu.org").replace("2.0", "3.0")).unwrap();
    assert!(matches!(site.installation().verify(&revision), Err(InstallError::Replaced(_))));
}

/// An agent with a local module, and the directory of the task `edge`.
struct Site {
    root: tempfile::TempDir,
    dir: PathBuf,
    module: PathBuf,
    definition: ModuleDefinition,
    sources: Arc<LocalModules>,
    program: TerraformCli,
}

impl Site {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let (dir, module) = (root.path().join("edge"), root.path().join("module"));
        fs::create_dir(&dir).unwrap();
        fs::create_dir(&module).unwrap();
        fs::write(module.join("main.tf"), "first").unwrap();
        let definition = ModuleDefinition { module: module.display().to_string(), ..ModuleDefinition::default() };
        let mut site =
            Self { root, dir, module, definition, sources: Arc::default(), program: TerraformCli::default() };
        site.restart();
        site
    }

    fn restart(&mut self) {
        let variable_files = VariableFiles::from_paths(&[self.module.join("prod.values")]);
        self.sources = Arc::new(LocalModules::new(&self.root.path().join("data"), &self.dir, variable_files));
    }

    fn put(&self, path: &str, text: &str, mode: u32) {
        let path = self.module.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn digest(&self) -> Digest {
        self.sources.digest(&self.definition.module).unwrap()
    }

    /// The revision and the warnings after an `init` that has installed the module with its nested module `part`.
    fn captured(&self) -> (ModuleSnapshot, RevisionContent, Vec<String>) {
        let (mut revision, mut content) = self.draft();
        self.installation().install(&revision, Some(&content)).unwrap();
        let list = serde_json::json!({"Modules": [
            {"Key": "edge", "Source": self.definition.module, "Dir": ".terraform/modules/edge"},
            {"Key": "edge.part", "Source": "./part", "Dir": self.module.join("part")},
        ]});
        fs::write(self.dir.join(".terraform/modules/modules.json"), list.to_string()).unwrap();
        let warnings = self.installation().capture(&mut revision, &mut content).unwrap();
        (revision, content, warnings)
    }

    fn installation(&self) -> Installation<'_> {
        Installation {
            dir: &self.dir,
            task: "edge",
            definition: &self.definition,
            sources: &self.sources,
            runs_as_other_user: false,
            cli: &self.program,
        }
    }

    fn installed(&self) -> PathBuf {
        self.dir.join(Path::new(".terraform/modules/edge"))
    }

    fn draft(&self) -> (ModuleSnapshot, RevisionContent) {
        let mut content = RevisionContent::default();
        let package = self.sources.pack("edge", &self.definition.module, &mut content).unwrap();
        (ModuleSnapshot { packages: [("edge".to_owned(), package)].into(), ..ModuleSnapshot::default() }, content)
    }
}
