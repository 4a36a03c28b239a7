use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rand::{Rng as _, SeedableRng as _};

use super::*;
use crate::revision::{Content, Definition, FILES_SIZE_MAX, Revision};

const LOCK: &str = "# A comment.\n\nprovider \"r.io/a/one\" {\n  version     = \"1.0.0\"\n  constraints = \"1.0.0\"\n}\n\n\
                    provider \"r.io/a/two\" {\n  version = \"2.0.0\"\n  hashes = [\n    \"h1:x\",\n  ]\n}\n";

#[test]
fn a_local_package_is_a_link_while_the_files_are_the_same_and_else_a_copy() {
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
fn above_the_limit_only_the_same_files_are_used() {
    let site = Site::new();
    let mut noise = vec![0; FILES_SIZE_MAX + 1024];
    rand::rngs::StdRng::from_seed([1; 32]).fill_bytes(&mut noise);
    fs::write(site.module.join("large"), noise).unwrap();
    let (revision, content) = site.draft();
    assert!(!revision.is_stored() && content.packages.is_empty());
    site.installation().install(&revision, Some(&content)).unwrap();
    fs::write(site.module.join("main.tf"), "other").unwrap();
    let refusal = site.installation().install(&revision, Some(&content)).unwrap_err().to_string();
    assert!(refusal.contains("the limit is 8 MiB"), "{refusal}");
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
fn a_download_that_is_not_stored_comes_back_after_a_draft() {
    let site = Site::new();
    let definition = Definition { module: "git::x".to_owned(), ..Definition::default() };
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
    installation.set_aside(&stored, &Revision::default()).unwrap();
    download("new");
    assert!(matches!(installation.verify(&stored), Err(InstallError::NotStored(_))));
    installation.install(&stored, Some(&content)).unwrap();
    assert_eq!(fs::read_to_string(site.installed().join("main.tf")).unwrap(), "old");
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

/// An agent with a local module, and the directory of the task `edge`.
struct Site {
    root: tempfile::TempDir,
    dir: PathBuf,
    module: PathBuf,
    definition: Definition,
    sources: Sources,
}

impl Site {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let (dir, module) = (root.path().join("edge"), root.path().join("module"));
        fs::create_dir(&dir).unwrap();
        fs::create_dir(&module).unwrap();
        fs::write(module.join("main.tf"), "first").unwrap();
        let definition = Definition { module: module.display().to_string(), ..Definition::default() };
        Self { root, dir, module, definition, sources: Sources::default() }
    }

    fn installation(&self) -> Installation<'_> {
        Installation {
            dir: &self.dir,
            task: "edge",
            definition: &self.definition,
            sources: &self.sources,
            is_shared: false,
        }
    }

    fn installed(&self) -> PathBuf {
        self.dir.join(Path::new(".terraform/modules/edge"))
    }

    fn draft(&self) -> (Revision, Content) {
        let mut content = Content::default();
        let package = self.sources.pack("edge", &self.definition.module, &mut content).unwrap();
        (Revision { packages: [("edge".to_owned(), package)].into(), ..Revision::default() }, content)
    }
}
