//! The unit's sandbox and cgroup, without a running systemd. `scripts/suites/production` uses a real one.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use test_support::files::text_of;
use test_support::stdout;

fn setting(name: &str) -> String {
    let unit = text_of("deploy/quorate.service").replace("\\\n", " ");
    unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap().to_owned()
}

#[test]
fn the_unit_creates_the_documented_directories_and_makes_them_writable() {
    for (page, before) in
        [("docs/monitoring.md", "audit {\n  file     = \""), ("docs/access.md", "http_addr = \"unix://")]
    {
        let text = text_of(page);
        let path = text.split_once(before).unwrap().1.split_once('"').unwrap().0;
        let dir = path.rsplit_once('/').unwrap().0;
        for name in ["ExecStartPre", "ReadWritePaths"] {
            assert!(setting(name).split([' ', '-', ';']).any(|word| word == dir), "{name} is missing {dir}");
        }
    }
}

#[test]
fn a_stop_disables_controllers_only_in_the_delegated_cgroup() {
    for (own, expected) in [(".control", "-cpu -memory -pids\n"), ("undelegated.service", "unchanged")] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("parent/cgroup.subtree_control");
        fs::create_dir_all(dir.path().join("parent").join(own)).unwrap();
        fs::write(&file, "unchanged").unwrap();
        fs::write(dir.path().join("own"), format!("0::/parent/{own}\n")).unwrap();
        let line = setting("ExecStopPost")
            .replace("$$", "$")
            .replace("/proc/self/cgroup", "own")
            .replace("/sys/fs/cgroup", ".");
        let status = Command::new("sh").args(["-c", line.trim_start_matches('-')]).current_dir(&dir).status().unwrap();
        assert!(status.success());
        assert_eq!(fs::read_to_string(file).unwrap(), expected);
    }
}

#[test]
fn config_check_warns_about_paths_that_a_stopped_service_could_not_write() {
    let temporary = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (dir, root) = (temporary.path(), temporary.path().display());
    for name in ["etc", "state", "my logs"] {
        fs::create_dir(dir.join(name)).unwrap();
    }
    symlink("state", dir.join("link")).unwrap();
    fs::write(dir.join("systemctl"), "#!/bin/sh\necho \"$PROPERTIES\"\n").unwrap();
    fs::set_permissions(dir.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let unit = format!(
        "ExecStart={{ path=/usr/bin/quorate ; argv[]=/usr/bin/quorate start -config-dir {root}/etc $QUORATE_FLAGS ; pid=0 }}\n\
         MainPID=0\nWorkingDirectory={root}/state\nProtectSystem=strict\nPrivateTmp=no\nReadWritePaths=-{root}/state"
    );
    let audit = format!("audit {{ file = \"{root}/my logs/audit\" }}");
    for (config, overrides, warnings) in [
        (&*audit, "", 1),
        (&format!("data_dir = \"{root}/data\"\nworking_dir = \"{root}/tasks\""), "", 2),
        (&audit, &format!("ReadWritePaths=\"{root}/my logs\" {root}/link"), 0),
        (&audit, "ProtectSystem=full", 0),
        (&audit, "ExecStart=", 0),
        (&format!("audit {{ file = \"{root}/link/audit\" }}"), "", 0),
        ("audit { file = \"relative\" }", "", 0),
        ("audit { file = \"/dev/null\" }", "", 0),
    ] {
        fs::write(dir.join("etc/quorate.hcl"), config).unwrap();
        let mut check = Command::new(env!("CARGO_BIN_EXE_quorate"));
        check.args(["config", "check", "-json", "-config-dir", "etc"]).current_dir(dir);
        let output = check.env("PATH", dir).env("PROPERTIES", format!("{overrides}\n{unit}")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(stdout(&output).matches("quorate.service cannot write").count(), warnings, "{config}: {output:?}");
    }
}
