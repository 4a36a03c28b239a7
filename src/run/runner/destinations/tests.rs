use std::os::unix::fs::symlink;

use super::*;

struct Task {
    dir: tempfile::TempDir,
    templates: Vec<FileTemplate>,
}

impl Task {
    fn new(names: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let template = |name: &&str| FileTemplate {
            contents: "".into(),
            destination: dir.path().join(name).display().to_string(),
            perms: None,
            has_command: true,
        };
        Self { templates: names.iter().map(template).collect(), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn destinations(&self) -> Destinations<'_> {
        Destinations::new(&self.templates)
    }

    /// Replaces the files, and returns how many differed.
    fn write(&self, texts: &[&str]) -> Result<usize, DestinationError> {
        let files: Vec<_> =
            texts.iter().map(|text| RenderedFile { text: (*text).to_owned(), is_secret: false }).collect();
        let destinations = self.destinations();
        let changes = destinations.compare(&files)?;
        destinations.replace(&changes).map(|()| changes.len())
    }

    fn succeed(&self, texts: &[&str]) -> usize {
        let count = self.write(texts).unwrap();
        self.destinations().confirm().unwrap();
        count
    }

    /// Puts the files back, and returns their texts, with `-` for a missing one.
    fn fail(&self) -> Vec<String> {
        assert!(self.destinations().put_back().iter().all(Result::is_ok));
        self.templates.iter().map(|it| fs::read_to_string(&it.destination).unwrap_or("-".into())).collect()
    }

    fn mode(&self, name: &str) -> u32 {
        self.path(name).metadata().unwrap().mode() & 0o777
    }
}

#[test]
fn only_a_file_that_differs_is_replaced_and_a_success_leaves_nothing_else() {
    let task = Task::new(&["a", "b"]);
    assert_eq!(task.succeed(&["a1", "b1"]), 2);
    let inode = task.path("b").metadata().unwrap().ino();
    assert_eq!([task.succeed(&["a2", "b1"]), task.succeed(&["a2", "b1"])], [1, 0]);
    assert_eq!(task.path("b").metadata().unwrap().ino(), inode);
    assert_eq!(fs::read_dir(task.path("")).unwrap().count(), 2);
    assert_eq!(task.fail(), ["a2", "b1"]);
}

#[test]
fn a_failure_puts_back_the_last_success_even_after_interrupted_attempts() {
    let task = Task::new(&["a", "b", "new/c"]);
    fs::write(task.path("a"), "a1").unwrap();
    fs::write(task.path("b"), "b1").unwrap();
    task.write(&["a2", "b1", "c2"]).unwrap();
    task.write(&["a3", "b3", "c3"]).unwrap();
    assert_eq!(task.fail(), ["a1", "b1", "-"]);
    assert!(task.destinations().is_pending(), "the device may have loaded the other files");
    task.succeed(&["a1", "b1", "c1"]);
    assert!(!task.destinations().is_pending());
}

#[test]
fn a_repair_by_hand_after_a_failure_survives_the_next_failure() {
    let task = Task::new(&["a"]);
    task.write(&["rejected"]).unwrap();
    task.fail();
    fs::write(task.path("a"), "by hand").unwrap();
    task.write(&["rejected"]).unwrap();
    assert_eq!(task.fail(), ["by hand"]);
}

#[test]
fn an_interrupted_confirmation_puts_back_all_files_or_none() {
    for (removed, expected) in [
        (&[".a.quorate-pending"][..], ["a1", "b1"]),
        (&[".a.quorate-pending", ".b.quorate-pending", ".a.quorate-old"], ["a2", "b2"]),
    ] {
        let task = Task::new(&["a", "b"]);
        task.succeed(&["a1", "b1"]);
        task.write(&["a2", "b2"]).unwrap();
        for name in removed {
            fs::remove_file(task.path(name)).unwrap();
        }
        task.write(&["a3", "b3"]).unwrap();
        assert_eq!(task.fail(), expected);
    }
}

#[test]
fn a_file_that_cannot_be_written_does_not_leave_the_others_changed() {
    let task = Task::new(&["a", "b"]);
    task.succeed(&["a1", "b1"]);
    fs::create_dir(task.path(".b.quorate-new")).unwrap();
    let error = task.write(&["a2", "b2"]).unwrap_err().to_string();
    assert!(error.starts_with("failed to write /") && error.contains("/b: "), "{error}");
    assert_eq!(task.fail(), ["a1", "b1"]);
}

#[test]
fn a_file_keeps_its_mode_unless_the_block_has_one() {
    let mut task = Task::new(&["old", "sub/new"]);
    fs::write(task.path("old"), "secret").unwrap();
    fs::set_permissions(task.path("old"), Permissions::from_mode(0o660)).unwrap();
    task.succeed(&["1", "1"]);
    assert_eq!(["old", "sub/new", "sub"].map(|name| task.mode(name)), [0o660, 0o644, 0o755]);
    task.templates[0].perms = Some(0o400);
    assert_eq!(task.write(&["1", "1"]).unwrap(), 1);
    assert_eq!(["old", ".old.quorate-old"].map(|name| task.mode(name)), [0o400, 0o660]);
    task.fail();
    assert_eq!(task.mode("old"), 0o660);
}

#[test]
fn a_link_stays_and_only_a_regular_file_is_replaced() {
    let task = Task::new(&["enabled"]);
    symlink("available", task.path("enabled")).unwrap();
    task.write(&["rejected"]).unwrap();
    task.fail();
    task.succeed(&["old"]);
    task.succeed(&["new"]);
    assert!(task.path("enabled").is_symlink());
    assert_eq!(fs::read_to_string(task.path("available")).unwrap(), "new");

    let task = Task::new(&["directory"]);
    fs::create_dir(task.path("directory")).unwrap();
    assert!(task.write(&["new"]).unwrap_err().to_string().ends_with("it is not a regular file"));
}
