//! Random modules whose resources depend on the bytes, the modes and the paths of their files.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use test_support::Site;

use super::{ARCHIVE, commit, put};

const NAMES: [&str; 10] =
    ["#alerts.json", "#draft#", ".hidden", "..odd", "a b.txt", "old~", "règle", "start", "__pycache__/x.pyc", "a/b/c"];
const MODES: [u32; 7] = [0o644, 0o664, 0o600, 0o444, 0o755, 0o700, 0o775];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Directory,
    /// `file:///dir//sub`
    Subdirectory,
    Git,
}

/// What the next leader has of a local module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Follower {
    Nothing,
    OtherModes,
    OlderFiles,
    EqualFiles,
}

/// What the nested module does besides packing its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Habit {
    None,
    WritesOwnDirectory,
    ReadsBesideModule,
    PassesPath,
}

#[derive(Debug)]
pub(super) struct Module {
    pub(super) task: String,
    source: Source,
    follower: Follower,
    habit: Habit,
    /// The directory of the nested module.
    part: &'static str,
    files: Vec<(&'static str, u32, u64)>,
    has_data_dir: bool,
}

impl Module {
    /// Any twelve seeds in a row have each pair of a source and a follower.
    pub(super) fn new(seed: u64) -> Self {
        use Follower::{EqualFiles, Nothing, OlderFiles, OtherModes};
        let (rng, turn) = (&mut StdRng::seed_from_u64(seed), usize::try_from(seed % 12).unwrap());
        let file = |name| rng.random_bool(0.6).then(|| (name, *MODES.choose(rng).unwrap(), rng.random()));
        let files = NAMES.into_iter().filter_map(file).collect();
        let habits = [Habit::None, Habit::WritesOwnDirectory, Habit::ReadsBesideModule, Habit::PassesPath];
        Self {
            task: format!("seed{seed}"),
            source: [Source::Directory, Source::Subdirectory, Source::Git][turn % 3],
            follower: [Nothing, OtherModes, OlderFiles, EqualFiles][turn % 4],
            habit: *habits.choose(rng).unwrap(),
            part: ["part", "modules/deep part"].choose(rng).unwrap(),
            files,
            has_data_dir: rng.random_bool(0.2),
        }
    }

    /// Whether the next leader can give Terraform the same module. Each agent has its files at another path.
    pub(super) fn can_move(&self) -> bool {
        match self.habit {
            Habit::None | Habit::WritesOwnDirectory => true,
            Habit::ReadsBesideModule => {
                self.source != Source::Directory || matches!(self.follower, Follower::EqualFiles | Follower::OtherModes)
            }
            Habit::PassesPath => self.source == Source::Git,
        }
    }

    /// The block of its task for the agent in `home`.
    pub(super) fn block(&self, site: &Site, home: &Path) -> String {
        let source = match self.source {
            Source::Directory => format!("./{}/edge", self.task),
            Source::Subdirectory => format!("file://{}//edge", home.join(&self.task).display()),
            Source::Git => format!("git::file://{}//edge", site[0].dir.join(&self.task).display()),
        };
        let env = if self.has_data_dir { "run_env { set { TF_DATA_DIR = \"own/data\" } }" } else { "" };
        format!("task {{\n name = {:?}\n module = {source:?}\n policy {{ retries = 0 }}\n {env}\n}}\n", self.task)
    }

    /// Gives the first two agents their files.
    pub(super) fn write(&self, site: &Site) {
        let (first, second) = (site[0].dir.join(&self.task), site[1].dir.join(&self.task));
        self.write_to(&first);
        if self.source == Source::Git {
            return commit(&first);
        }
        self.write_to(&second);
        let part = second.join("edge").join(self.part);
        let file = part.join("files/handler");
        match self.follower {
            Follower::Nothing => fs::remove_dir_all(second).unwrap(),
            // This module runs from the follower's own files, so its archive would record another mode (docs/revisions.md).
            Follower::OtherModes if self.habit == Habit::ReadsBesideModule && self.source == Source::Directory => {
                fs::set_permissions(part.join("main.tf"), Permissions::from_mode(0o604)).unwrap();
            }
            Follower::OtherModes => fs::set_permissions(file, Permissions::from_mode(0o604)).unwrap(),
            Follower::OlderFiles => put(&file, "older"),
            Follower::EqualFiles => {}
        }
    }

    fn write_to(&self, root: &Path) {
        let part = root.join("edge").join(self.part);
        let call = format!("variable \"services\" {{}}\nmodule \"part\" {{ source = \"./{}\" }}\n", self.part);
        put(&root.join("edge/main.tf"), &call);
        put(&root.join("acl/ssh"), "22");
        put(&part.join("files/handler"), "newest");
        symlink("handler", part.join("files/link")).unwrap();
        for (name, mode, content) in &self.files {
            let path = part.join("files").join(name);
            put(&path, &content.to_string());
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
        let up = "/..".repeat(self.part.split('/').count() + 1);
        let habit = match self.habit {
            Habit::None => "",
            Habit::WritesOwnDirectory => r#"provisioner "local-exec" { command = "cd '${path.module}' && touch out" }"#,
            Habit::ReadsBesideModule => &format!(r#"for_each = fileset("${{path.module}}{up}/acl", "*")"#),
            Habit::PassesPath => r#"triggers_replace = "${path.module}/files/handler""#,
        };
        let resources = r#"
            data "archive_file" "files" {
              type        = "zip"
              source_dir  = "${path.module}/files"
              output_path = "${path.module}/files.zip"
            }
            resource "terraform_data" "archive" { triggers_replace = data.archive_file.files.output_sha256 }
            resource "terraform_data" "file" { for_each = fileset(path.module, "files/**") }
            resource "terraform_data" "habit" {"#;
        put(&part.join("main.tf"), &format!("{ARCHIVE}{resources}\n{habit}\n}}\n"));
    }
}
