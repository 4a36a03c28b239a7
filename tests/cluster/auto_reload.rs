//! `start -auto-reload-config`, with files that change as those of a ConfigMap do.

use std::fs;
use std::os::unix::fs::symlink;

use test_support::{Site, Task, eventually};

/// Writes the file of the agent into a new directory, and lets the link `..data` point there.
fn publish(site: &Site, version: &str, text: &str) {
    let dir = &site[0].dir;
    fs::create_dir(dir.join(version)).unwrap();
    fs::write(dir.join(version).join("quorate.hcl"), text).unwrap();
    symlink(version, dir.join("..next")).unwrap();
    fs::rename(dir.join("..next"), dir.join("..data")).unwrap();
}

#[test]
fn a_changed_file_is_reloaded_and_an_invalid_one_changes_nothing() {
    let mut site = Site::new(1, "calm", "10s", vec![Task::once("first")]);
    site.configure(0);
    let text = fs::read_to_string(site[0].config()).unwrap();
    publish(&site, "..1", &text);
    fs::remove_file(site[0].config()).unwrap();
    symlink("..data/quorate.hcl", site[0].config()).unwrap();
    site[0].launcher = ["sh", "-c", "exec \"$@\" -auto-reload-config", "sh"].map(str::to_owned).to_vec();
    site[0].start();
    site[0].wait_up();
    let has_only = |task: &str| site[0].tasks().is_some_and(|tasks| tasks.keys().eq([task]));
    eventually("it has its task", || has_only("first"));
    publish(&site, "..2", "task {");
    site[0].wait_log("failed to reload the configuration, nothing changed");
    eventually("it still has its task", || has_only("first"));
    publish(&site, "..3", &text.replace("\"first\"", "\"other\""));
    eventually("it has the new task", || has_only("other"));
    site.end();
}
