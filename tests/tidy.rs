//! Checks the layers of ARCHITECTURE.md: a module uses only modules of lower layers, and the pure modules stay pure.

#![expect(clippy::unwrap_used, reason = "a test that cannot read the sources shall stop")]

use std::fs;
use std::path::{Path, PathBuf};

/// A module of `src/core`, and the others there that it may use.
const CORE: &[(&str, &[&str])] = &[
    ("cluster", &[]),
    ("task", &["cluster"]),       // Only `cluster::Now`, see below.
    ("delegation", &["cluster"]), // Its clock, its lease and its timing.
    ("journal", &["cluster", "task"]),
    ("roster", &["task"]),
    ("state", &[]),
    ("keyring", &[]),
    ("access", &[]),
];

/// A module of the agent, and the others that it may use.
const AGENT: &[(&str, &[&str])] = &[
    ("tls", &[]),
    ("store", &["cluster"]),
    ("guardian", &["cluster"]),
    ("audit", &[]),
    ("notify", &["tls"]),
    ("telemetry", &["tls"]),
    ("terraform", &["task", "tls"]),
    ("source", &["cluster", "task", "tls"]),
    (
        "runtime",
        &[
            "access",
            "cluster",
            "delegation",
            "journal",
            "keyring",
            "state",
            "task",
            "roster",
            "store",
            "guardian",
            "notify",
            "telemetry",
            "terraform",
            "source",
        ],
    ),
    ("http", &["access", "audit", "runtime", "cluster", "keyring", "roster", "state", "task", "tls"]),
    (
        "config",
        &["access", "audit", "cluster", "http", "keyring", "notify", "source", "task", "telemetry", "terraform", "tls"],
    ),
    (
        "cli",
        &[
            "access",
            "audit",
            "cluster",
            "keyring",
            "notify",
            "source",
            "state",
            "task",
            "telemetry",
            "terraform",
            "runtime",
            "http",
            "config",
            "guardian",
            "tls",
        ],
    ),
];

/// Words that pure modules must not have outside comments.
const IMPURE: &[&str] = &[
    "Instant::now",
    "SystemTime",
    "async fn",
    ".await",
    "tokio::",
    "std::fs",
    "std::net::Udp",
    "Mutex<",
    "RwLock<",
    "thread::",
    "HashMap",
    "HashSet",
    "rand::rng(",
    "std::env",
];

/// Files with plain records, and the names of those that may have any number of fields. They mirror an external format
/// or carry data between modules; none holds the state of a component.
const RECORDS: &[(&str, &[&str])] = &[
    ("src/audit/line.rs", &["Line"]),
    ("src/cli/config_args.rs", &["ConfigArgs"]),
    ("src/config/check/summary.rs", &["Summary", "ClusterSummary"]),
    ("src/config/overrides.rs", &["Overrides"]),
    ("src/core/cluster/membership/stats.rs", &["Stats"]),
    ("src/core/cluster/view.rs", &["MemberView", "View"]),
    ("src/core/task/consul_data.rs", &["Instance"]),
    ("src/core/task/output.rs", &["Start"]),
    ("src/core/task/report.rs", &["RunEvent", "TaskReport"]),
    ("src/core/task/spec.rs", &["TaskSpec"]),
    ("src/guardian/message.rs", &["EncodedSpawn"]),
    ("src/http/reply.rs", &["Cluster", "Member", "Details", "ClusterTaskBody", "ActiveRunBody"]),
    ("src/http/reply/runs.rs", &["RunBody", "EventBody"]),
    ("src/notify/body.rs", &["Json"]),
    ("src/runtime/delegation/start.rs", &["StartRecord"]),
];

#[test]
fn modules_use_only_lower_layers() {
    let mut wrong = Vec::new();
    let core = CORE.iter().map(|module| ("src/core", module));
    for (dir, (module, may)) in core.chain(AGENT.iter().map(|module| ("src", module))) {
        for (file, line, text) in lines_of(&format!("{dir}/{module}")) {
            for named in modules_named(&text) {
                let known = CORE.iter().chain(AGENT).any(|(name, _)| *name == named);
                if known && named != *module && !may.contains(&named.as_str()) {
                    wrong.push(format!("{}:{line}: {module} names {named}: {}", file.display(), text.trim()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "a module uses a higher layer:\n{}", wrong.join("\n"));
}

#[test]
fn the_task_module_uses_only_the_clock_of_the_cluster() {
    let named = |text: &str| text.contains("crate::cluster") && !text.contains("crate::cluster::Now");
    let wrong: Vec<_> = lines_of("src/core/task").into_iter().filter(|(_, _, text)| named(text)).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn the_pure_modules_are_pure() {
    let mut wrong = Vec::new();
    for module in ["src/core", "proto/src"] {
        for (file, line, text) in lines_of(module) {
            let code = text.split("//").next().unwrap_or_default();
            if let Some(word) = IMPURE.iter().find(|word| code.contains(**word)) {
                wrong.push(format!("{}:{line}: {word}: {}", file.display(), text.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "impure:\n{}", wrong.join("\n"));
}

#[test]
fn only_the_codec_names_bincode_in_code() {
    let allowed =
        ["proto/src/codec.rs", "proto/src/lib.rs", "proto/src/ids.rs", "proto/src/identity.rs", "proto/src/message.rs"];
    let uses = |text: &str| text.split("//").next().is_some_and(|code| code.contains("bincode::"));
    let wrong: Vec<_> = ["src", "proto/src"]
        .iter()
        .flat_map(|dir| lines_of(dir))
        .filter(|(file, _, text)| uses(text) && !allowed.iter().any(|a| file.ends_with(a)))
        .collect();
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn the_tests_that_may_be_skipped_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let needs = fs::read_to_string(root.join("tests/needs.txt")).unwrap();
    let script = fs::read_to_string(root.join("scripts/test")).unwrap().replace("\\\n", "");
    let tools = script.lines().find_map(|line| line.trim().strip_prefix("tools ")).unwrap();
    let tools: Vec<_> = tools.split_whitespace().filter_map(|tool| tool.split(':').next()).collect();
    let mut wrong = Vec::new();
    for line in needs.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<_> = line.split(' ').collect();
        let [need, binary, pattern] = words[..] else {
            panic!("{line:?} is not: what is needed, the test binary, which tests")
        };
        let known = script.contains(&format!("missing+=({need})")) || tools.contains(&need);
        let dir = root.join("tests").join(binary);
        let (module, test) = pattern.split_once("::").unwrap_or((pattern, pattern));
        let files = [dir.with_extension("rs"), dir.join("main.rs"), dir.join(format!("{module}.rs"))];
        let text: String = files.iter().filter_map(|file| fs::read_to_string(file).ok()).collect();
        let exists = match pattern {
            "*" => !text.is_empty(),
            _ => text.contains(&format!("fn {test}(")) || text.contains(&format!("mod {test};")),
        };
        if !known || !exists {
            wrong.push(line.to_owned());
        }
    }
    assert!(wrong.is_empty(), "tests/needs.txt names what is not there: {wrong:#?}");
}

/// A proof is `binary: test` in backticks. `unit` stands for the tests beside the code and those of the crate `proto`.
#[test]
fn the_proofs_of_the_security_page_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/security.md")).unwrap();
    let proofs: Vec<(&str, &str)> =
        page.split('`').skip(1).step_by(2).filter_map(|quoted| quoted.split_once(": ")).collect();
    let mut wrong = Vec::new();
    for (binary, test) in &proofs {
        let mut files = Vec::new();
        if *binary == "unit" {
            sources(&root.join("src"), &mut files);
            sources(&root.join("proto/src"), &mut files);
        } else {
            let dir = root.join("tests").join(binary);
            files.push(dir.with_extension("rs"));
            if dir.is_dir() {
                sources(&dir, &mut files);
            }
        }
        let function = format!("fn {test}(");
        let is_in = |file: &PathBuf| fs::read_to_string(file).is_ok_and(|text| text.contains(&function));
        if !files.iter().any(is_in) {
            wrong.push(format!("{binary}: {test}"));
        }
    }
    assert!(proofs.len() > 30, "only {} proofs were found: has their form changed?", proofs.len());
    assert!(wrong.is_empty(), "docs/security.md names tests that do not exist: {wrong:#?}");
}

#[test]
fn no_source_has_more_than_500_lines() {
    let mut files = Vec::new();
    for dir in ["src", "proto", "tests", "benches"] {
        sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir), &mut files);
    }
    files.retain(|file| fs::read_to_string(file).unwrap().lines().count() > 500);
    assert!(files.is_empty(), "split these files: {files:#?}");
}

#[test]
fn only_plain_records_have_more_than_10_fields() {
    let mut large = structs_of("src");
    large.retain(|(file, _, fields)| *fields > 10 && !file.iter().any(|part| part == "tests"));
    for (file, names) in RECORDS {
        for name in *names {
            let found = large.iter().position(|(path, other, _)| path == Path::new(file) && other == name);
            large.remove(found.unwrap_or_else(|| panic!("{file} has no large struct {name}: remove it from RECORDS")));
        }
    }
    assert!(large.is_empty(), "group the fields of these structs, or add plain records to RECORDS: {large:?}");
}

/// The top-level structs with named fields below a folder: file, name, number of fields. Relies on rustfmt's layout.
fn structs_of(dir: &str) -> Vec<(PathBuf, String, usize)> {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    let is_field = |text: &str| text.strip_prefix("    ").is_some_and(|rest| rest.starts_with(is_in_name));
    let mut structs = Vec::new();
    let mut lines = lines_of(dir).into_iter();
    while let Some((file, _, text)) = lines.next() {
        let Some((before, rest)) = text.split_once("struct ") else { continue };
        if (before.is_empty() || before.starts_with("pub")) && rest.ends_with('{') {
            let name = rest.chars().take_while(|c| is_in_name(*c)).collect();
            let body = lines.by_ref().take_while(|(_, _, text)| text != "}");
            structs.push((file, name, body.filter(|(_, _, text)| is_field(text)).count()));
        }
    }
    structs
}

/// Every source below a folder, tests included.
fn sources(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, files);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            files.push(path);
        }
    }
}

/// The first segment of each `crate::x` in a line of code.
fn modules_named(text: &str) -> Vec<String> {
    let code = text.split("//").next().unwrap_or_default();
    let after = code.split("crate::").skip(1);
    after.map(|rest| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()).collect()
}

/// Every line of product code below a folder: test modules are left out.
fn lines_of(dir: &str) -> Vec<(PathBuf, usize, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    let file = root.join(dir).with_extension("rs");
    if file.is_file() {
        files.push(file);
    }
    if root.join(dir).is_dir() {
        collect(&root.join(dir), &mut files);
    }
    assert!(!files.is_empty(), "{dir} has no sources");
    let mut lines = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let name = file.strip_prefix(root).unwrap().to_owned();
        lines.extend(product.lines().enumerate().map(|(n, line)| (name.clone(), n + 1, line.to_owned())));
    }
    lines
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            collect(&path, files);
        } else if Path::new(&name).extension().is_some_and(|ending| ending == "rs")
            && name != "tests.rs"
            && name != "testing.rs"
        {
            files.push(path);
        }
    }
}
