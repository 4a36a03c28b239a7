//! Files that are skipped, paths that are written for a shell or overlap, and input past the limits.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use quorate::config::{self, Check, Overrides, Report, Settings};
use tempfile::TempDir;

use super::{KEY, load, text};

/// A directory with these files.
fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    dir
}

fn load_in(dir: &TempDir, sources: &[&str]) -> Result<Settings, Report> {
    let sources: Vec<PathBuf> = sources.iter().map(PathBuf::from).collect();
    config::load(&sources, &Overrides::default(), &BTreeMap::new(), "host", dir.path())
}

/// Every finding as `severity: message`, without the path of the directory.
fn findings(dir: &TempDir, sources: &[&str]) -> Vec<String> {
    let prefix = format!("{}/", dir.path().canonicalize().unwrap().display());
    let found = Check::new(&load_in(dir, sources)).diagnostics;
    found.iter().map(|it| format!("{}: {}", it.severity, it.message.replace(&prefix, ""))).collect()
}

fn findings_of(dir: &TempDir, config: &str) -> Vec<String> {
    fs::write(dir.path().join("a.hcl"), config).unwrap();
    findings(dir, &["a.hcl"])
}

#[test]
fn a_named_file_is_read_or_gets_a_warning() {
    let files = [
        ("a.hcl", "port = 1"),
        ("access.HCL", "access { default = \"deny\" }"),
        ("b.conf", "port = 2"),
        ("empty.hcl", "\u{feff}\r\n"),
        ("none/README", "text"),
        ("d/a.hcl", "port = 3"),
        ("d/b.JSON", "{\"port\": 4}"),
        ("d/c.hcl.txt", "port = 5"),
        ("d/d.hcl.bak", "port = 6"),
    ];
    let dir = directory(&files);
    assert!(load_in(&dir, &["a.hcl", "access.HCL"]).unwrap().api.access.is_some());
    assert_eq!(load_in(&dir, &["d", "b.conf"]).unwrap().api.addr.tcp().unwrap().port(), 3);
    let only_small = "is skipped: in a directory, only names that end in lowercase .hcl or .json are read";
    assert_eq!(
        findings(&dir, &["a.hcl", "b.conf", "empty.hcl", "none", "d"]),
        [
            "warning: b.conf is skipped: its name ends in neither .hcl nor .json",
            "warning: empty.hcl is skipped: it is empty",
            "warning: none is skipped: it has no non-empty .hcl or .json file",
            &format!("warning: d/b.JSON {only_small}"),
            &format!("warning: d/c.hcl.txt {only_small}"),
        ]
    );
}

#[test]
fn ignored_task_file_content_is_reported() {
    let task = "task { name = \"t\" command = [\"true\"] }";
    let dir = directory(&[("t.HCL", &format!("{task}\nterraform_provider \"fw\" {{}}")), ("t.txt", task)]);
    let config::TaskFile { object, warnings, .. } = config::task_file("t.HCL".as_ref(), dir.path()).unwrap();
    assert_eq!(object["name"], "t");
    assert_eq!(warnings[0].message, "`terraform_provider` is not sent: only the task is");
    let skipped = config::task_file("t.txt".as_ref(), dir.path()).unwrap_err().to_string();
    assert_eq!(skipped, "t.txt is skipped: its name ends in neither .hcl nor .json");
}

#[test]
fn common_file_encodings_are_supported() {
    let config = "# the agent\nport = 7\nhigh_availability { cluster { gossip { encrypt_file = \"k.hcl.key\" } } }\n";
    let keys = format!("# in use\n{KEY}\n");
    let forms: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        |text| text.replace('\n', "\r").into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for form in forms {
        let settings = load(&[("a.hcl", &form(config)), ("k.hcl.key", &form(&keys))], &Overrides::default()).unwrap();
        assert_eq!(settings.api.addr.tcp().unwrap().port(), 7);
        assert_eq!(settings.cluster.unwrap().keys[0].bytes()[31], 31);
    }
    let unmarked: Vec<u8> = config.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let report = load(&[("a.hcl", &unmarked)], &Overrides::default()).unwrap_err();
    assert_eq!(
        report.diagnostics[0].message,
        "a.hcl is not UTF-8 text, or contains a NUL character: save it as UTF-8, or as UTF-16 with a byte order mark"
    );
}

#[test]
fn a_path_with_unexpanded_shell_syntax_gets_a_warning() {
    let dir = directory(&[]);
    for (config, key, path) in [
        ("data_dir = \"P\"", "data_dir", "~/quorate"),
        ("working_dir = \"P\"", "working_dir", "$HOME/tasks"),
        ("audit { file = \"P\" }", "file", "logs/${ENV}/audit.log"),
        (
            "task { name = \"t\" working_dir = \"P\" command = [\"true\"] condition \"schedule\" { cron = \"@daily\" } }",
            "working_dir",
            "%APPDATA%/t",
        ),
    ] {
        let config = config.replace("\"P\"", &format!("\"{path}\""));
        let said = format!("`{key}` is not expanded as in a shell: \"{path}\" means {path}");
        assert_eq!(findings_of(&dir, &config)[0], format!("warning: {said}"));
    }
    assert!(findings(&dir, &["~x/a.hcl"])[0].contains("are not expanded"));
    assert_eq!(findings_of(&dir, "data_dir = \"backup~/a$\""), [""; 0]);
}

#[test]
fn a_task_directory_that_would_overwrite_user_files_is_rejected() {
    let dir =
        directory(&[("fw/main.tf", ""), ("fw/inner/main.tf", ""), ("lb/main.tf", ""), ("t/terraform.tfvars", "a = 1")]);
    std::os::unix::fs::symlink(dir.path(), dir.path().join("link")).unwrap();
    let task = |name: &str, module: &str, more: &str| {
        format!(
            "task {{ name = \"{name}\" module = \"{module}\" condition \"schedule\" {{ cron = \"@daily\" }} {more} }}\n"
        )
    };
    let first = |top: &str, tasks: &[String]| {
        findings_of(&dir, &format!("working_dir = \"{top}\"\n{}", tasks.concat()))
            .into_iter()
            .next()
            .unwrap_or_default()
    };
    let overwrites = "error: task \"fw\" would overwrite the module fw";
    assert_eq!(first(".", &[task("fw", "./fw/", "")]), overwrites);
    assert_eq!(first("link", &[task("fw", "./fw", "")]), overwrites);
    assert_eq!(first(".", &[task("fw", &format!("file://{}/fw", dir.path().display()), "")]), overwrites);
    assert_eq!(first(".", &[task("other", "./fw", ""), task("fw", "./lb", "")]), overwrites);
    assert_eq!(first("tasks", &[task("fw", "./fw", "working_dir = \"lb/../fw\"")]), overwrites);
    assert_eq!(
        first(".", &[task("t", "./fw", "variable_files = [\"t/terraform.tfvars\"]")]),
        "error: task \"t\" would overwrite the variable file t/terraform.tfvars"
    );
    assert_eq!(
        first("tasks", &[task("a", "./fw", ""), task("b", "./fw", "working_dir = \"tasks/a\"")]),
        "warning: the tasks \"a\" and \"b\" run one at a time, because both generate files in tasks/a"
    );
    assert!(first("quorate-data", &[task("blobs", "./fw", "")]).starts_with("error: the directory of task"));
    assert!(first(".", &[task("fw", "./fw/inner", "")]).starts_with("warning: the module fw/inner is inside"));
    assert_eq!(first(".", &[task("edge", "./fw", "")]), "");

    let context = load_in(&dir, &["a.hcl"]).unwrap().api.object_context;
    let object = serde_json::json!({"name": "fw", "module": "./fw", "condition": {"schedule": {"cron": "@daily"}}});
    assert!(
        config::task_object::from_object(&object, &context)
            .unwrap_err()
            .to_string()
            .contains("would overwrite the module")
    );
}

#[test]
fn the_report_about_a_huge_file_is_short() {
    let keys: Vec<String> = (0..5_000).map(|n| format!("\"key{n}\": 1")).collect();
    let long = "x".repeat(100_000);
    for (name, config, said) in [
        ("a.json", format!("{{{}}}", keys.join(",")), "only the first 100 errors are reported"),
        ("a.hcl", format!("id = \"{long}\" prot = 1"), "a.hcl:1:100009: not valid here"),
    ] {
        let shown = text(name, &config).unwrap_err().render(false, 100);
        assert!(shown.contains(said) && shown.len() < 100_000, "{} bytes: {}", shown.len(), &shown[..500]);
    }
}

#[test]
fn a_check_prints_no_control_character_of_a_file() {
    for config in [
        "\"a\\u001b[2J\" = 1",
        "id = \"\u{1b}[2J\" # \u{9b}",
        "task { name = \"t\" command = [\"\\u001b]0;x\\u0007\"] }",
    ] {
        let shown = Check::new(&text("a\u{1b}.hcl", config)).render(false, 100);
        assert!(!shown.contains(|c: char| c.is_control() && c != '\n'), "{shown:?}");
    }
}
