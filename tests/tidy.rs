//! Checks the rules of ARCHITECTURE.md that the compiler cannot: the layers within the core, and its purity.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proptest::test_runner::{Config, RngSeed};

/// A module of `src/core`, and the others there that it may use.
const CORE: &[(&str, &[&str])] = &[
    ("rules", &[]),
    ("ids", &[]),
    ("resource_changes", &[]),
    ("hold", &["ids", "resource_changes"]),
    ("revision", &["ids"]),
    ("health", &["cluster", "definition", "ids", "revision"]),
    ("definition", &["ids", "revision"]),
    (
        "task",
        &[
            "access",
            "cluster",
            "definition",
            "health",
            "hold",
            "ids",
            "resource_changes",
            "revision",
            "rollout",
            "rules",
            "workspace",
        ],
    ), // Only its version, see below.
    ("delegation", &["cluster", "definition", "ids", "resource_changes", "revision", "task"]), // Its clock, its lease and its timing.
    ("journal", &["cluster", "definition", "records", "task"]), // One layer with `records`, which names its types.
    ("registry", &["definition", "revision", "rules", "task"]),
    ("rollout", &["access", "definition", "ids", "parts", "revision", "rules"]),
    ("parts", &[]),
    ("plan", &["definition", "ids", "resource_changes", "revision", "task"]),
    ("workspace", &["ids", "resource_changes", "state"]),
    ("extensible", &[]),
    ("time", &[]),
    ("state", &["hold", "ids", "parts", "resource_changes"]),
    ("keyring", &[]),
    ("access", &[]),
    (
        "records",
        &[
            "access",
            "cluster",
            "definition",
            "health",
            "hold",
            "ids",
            "journal",
            "keyring",
            "parts",
            "plan",
            "resource_changes",
            "revision",
            "rollout",
            "registry",
            "task",
            "workspace",
        ],
    ),
    ("restore", &["cluster", "hold", "ids", "journal", "records", "state"]),
    ("attempt", &["definition", "delegation", "plan", "records", "revision", "task"]),
    ("version_13", &["cluster", "definition", "delegation", "state", "task"]),
    ("commit", &["cluster", "records", "rules"]),
    (
        "coordinator",
        &[
            "access",
            "attempt",
            "cluster",
            "commit",
            "definition",
            "delegation",
            "health",
            "hold",
            "ids",
            "journal",
            "parts",
            "plan",
            "records",
            "resource_changes",
            "revision",
            "rollout",
            "registry",
            "rules",
            "state",
            "task",
            "workspace",
        ],
    ),
];

/// The modules of `src/core` that every other one may use.
const SHARED: &[&str] = &["extensible", "time"];

/// The coordinator's lower layers, from the bottom up. Each may use only the modules before it.
const COORDINATOR: &[&str] = &[
    "eligibility",
    "state/events",
    "state/recorder",
    "state/successes",
    "state/pending_requests",
    "state/leader_state",
    "state",
    "runs/applied",
    "workspaces",
    "workspaces/task_removal",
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

#[test]
fn core_modules_use_only_lower_layers() {
    let mut wrong = Vec::new();
    let declared =
        lines_of("src/core/lib").into_iter().filter(|(_, _, text)| text.trim_start_matches("pub ").starts_with("mod "));
    assert_eq!(declared.count(), CORE.len(), "every module of the core needs its row");
    for (module, may) in CORE {
        let is_in_core = |named: &str| {
            named == "cluster" || (!SHARED.contains(&named) && CORE.iter().any(|(name, _)| *name == named))
        };
        wrong.extend(uses_of("src/core", module, |named| is_in_core(named) && !may.contains(&named)));
    }
    assert!(wrong.is_empty(), "a module uses a higher layer:\n{}", wrong.join("\n"));
}

#[test]
fn the_lower_layers_of_the_coordinator_do_not_call_upward() {
    let mut wrong = Vec::new();
    for (layer, module) in COORDINATOR.iter().enumerate() {
        // The other folders are topics, whose modules belong to different layers.
        let is_own = |path: &str| path == *module || *module == "eligibility" && path.starts_with(module);
        let mut sources: BTreeMap<String, String> = BTreeMap::new();
        for (file, _, text) in lines_of(&format!("src/core/coordinator/{module}")) {
            let path = file.strip_prefix("src/core/coordinator").unwrap().with_extension("");
            sources.entry(path.display().to_string()).or_default().extend(text.split("//").next());
        }
        for (path, code) in sources.iter().filter(|(path, _)| is_own(path)) {
            // An import list can span several lines.
            let used = code.split(';').flat_map(|statement| coordinator_modules_used(Path::new(path), statement));
            let above = used.filter(|used| !is_own(used) && !COORDINATOR[..layer].contains(&used.as_str()));
            wrong.extend(above.map(|used| format!("{path} uses {used}")));
        }
    }
    assert!(wrong.is_empty(), "move these calls up to their callers: {wrong:#?}");
}

/// Returns the coordinator's modules that a statement in one of them refers to, such as `runs/applied`.
fn coordinator_modules_used(module: &Path, statement: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/core/coordinator");
    let exists = |module: &Path| root.join(module).with_extension("rs").is_file();
    let mut paths =
        vec![("coordinator".to_owned(), PathBuf::new()), ("super".to_owned(), module.parent().unwrap().to_owned())];
    // A module needs no prefix to name its children.
    let words = statement.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    paths.extend(words.map(|word| (word.to_owned(), module.join(word))).filter(|(_, child)| exists(child)));
    let mut used = Vec::new();
    while let Some((segment, path)) = paths.pop() {
        for name in modules_named(statement, &format!("{segment}::")) {
            let child = path.join(&name);
            if name.is_empty() || !exists(&child) {
                used.push(path.clone());
            } else if statement.contains(&format!("{name}::")) {
                paths.push((name, child));
            } else {
                used.push(child);
            }
        }
    }
    used.iter().map(|path| path.display().to_string()).filter(|path| !path.is_empty()).collect()
}

#[test]
fn the_layer_check_follows_paths_into_the_folders() {
    for (module, statement, expected) in [
        ("state", "use super::runs::{Runs, plans}", "runs runs/plans"),
        ("state/events", "use crate::coordinator::runs::applied", "runs/applied"),
        ("state/events", "use super::State", "state"),
        ("runs/applied", "super::plans::recover(state)", "runs/plans"),
        ("workspaces", "renames::update_advice(task, state)", "workspaces/renames"),
        ("state", "use crate::records::plans::PlanView", ""),
        ("state", "use super::{Mode, Output}", ""),
    ] {
        assert_eq!(coordinator_modules_used(Path::new(module), statement).join(" "), expected, "{statement}");
    }
}

/// Returns the lines in which a module references a forbidden module.
fn uses_of(dir: &str, module: &str, is_forbidden: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for (file, line, text) in lines_of(&format!("{dir}/{module}")) {
        // Like `tests.rs`, the files below it may use higher layers.
        if file.iter().any(|folder| folder == "tests") {
            continue;
        }
        for named in modules_named(&text, "crate::").into_iter().filter(|named| named != module && is_forbidden(named))
        {
            found.push(format!("{}:{line}: {module} names {named}: {}", file.display(), text.trim()));
        }
    }
    found
}

#[test]
fn the_task_module_imports_only_version_types_from_the_cluster_module() {
    const ALLOWED: [&str; 4] = ["ClusterVersion", "Feature", "version", "VersionTooOld"];
    let named = |text: &str| {
        let Some((_, names)) = text.split_once("crate::cluster") else { return false };
        !names.split(|c: char| !c.is_alphanumeric()).all(|name| name.is_empty() || ALLOWED.contains(&name))
    };
    let wrong: Vec<_> = lines_of("src/core/task").into_iter().filter(|(_, _, text)| named(text)).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn no_two_types_of_the_core_share_a_name() {
    let mut definitions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (file, line, text) in lines_of("src/core") {
        if let Some(name) = defined_type(&text)
            && !file.iter().any(|folder| folder == "tests")
        {
            definitions.entry(name.to_owned()).or_default().push(format!("{}:{line}", file.display()));
        }
    }
    assert!(definitions.contains_key("Coordinator"), "type definitions are no longer recognized");
    definitions.retain(|_, places| places.len() > 1);
    assert!(definitions.is_empty(), "give these types distinct names: {definitions:#?}");
}

/// The name of the struct, enum, trait or type alias that a line defines.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub") || word.ends_with(')'));
    let keyword = words.next()?;
    // An indented `type` is an associated type, whose name the trait dictates.
    let is_type = matches!(keyword, "struct" | "enum" | "trait") || keyword == "type" && !line.starts_with(' ');
    words.next().filter(|_| is_type)?.split(|c: char| !c.is_alphanumeric()).next()
}

#[test]
fn the_pure_modules_are_pure() {
    let mut wrong = Vec::new();
    for module in ["src/cluster", "src/core", "src/haproxy/plan", "proto/src"] {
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
fn http_clients_are_built_in_one_place() {
    let builds = |text: &str| {
        ["Client::builder(", "reqwest::Client::new(", "ClientBuilder::new("].iter().any(|it| text.contains(it))
    };
    let found = lines_of("src").into_iter().filter(|(_, _, text)| builds(text));
    let files: Vec<_> = found.map(|(file, ..)| file).collect();
    assert!(matches!(&files[..], [only] if only.ends_with("src/base/http_client.rs")), "{files:?}");
}

/// Every direct call would compile another copy of Tokio's task machinery.
#[test]
fn tokio_tasks_are_spawned_in_one_place() {
    let spawns = |text: &str| ["tokio::spawn(", "tokio::task::spawn"].iter().any(|call| text.contains(call));
    let is_exempt = |file: &Path| file.ends_with("src/base/runtime.rs") || file.iter().any(|folder| folder == "tests");
    let wrong: Vec<_> =
        lines_of("src").into_iter().filter(|(file, _, text)| spawns(text) && !is_exempt(file)).collect();
    assert!(wrong.is_empty(), "use quorate_base::runtime: {wrong:#?}");
}

#[test]
fn public_functions_and_traits_have_typed_errors() {
    let mut wrong = Vec::new();
    let mut signature = String::new();
    let mut is_in_public_trait = false;
    for (file, line, text) in ["src", "proto/src"].into_iter().flat_map(lines_of) {
        is_in_public_trait = text.starts_with("pub trait ") && text.ends_with('{') || is_in_public_trait && text != "}";
        let code = text.split("//").next().unwrap_or_default().trim();
        if !signature.is_empty() || code.contains("fn ") && (code.starts_with("pub ") || is_in_public_trait) {
            signature.push_str(code);
        }
        if code.ends_with(['{', '}', ';']) && has_string_error(&std::mem::take(&mut signature)) {
            wrong.push(format!("{}:{line}: {code}", file.display()));
        }
    }
    assert!(wrong.is_empty(), "use an error type, or `pub(crate)`:\n{}", wrong.join("\n"));
}

#[test]
fn the_lint_distinguishes_string_errors_from_string_values() {
    assert!(has_string_error("fn f() -> BoxFuture<'a, Result<Vec<[u8; 4]>, String>>;"));
    assert!(!has_string_error("fn f() -> io::Result<BTreeMap<String, String>> {"));
    assert!(!has_string_error("fn f(a: Result<String, E>, b: BTreeMap<u8, String>) {"));
}

/// Whether a signature contains `Result<_, String>`.
fn has_string_error(signature: &str) -> bool {
    let signature = signature.replace("->", "");
    let mut are_results = Vec::new();
    for (at, bracket) in signature.match_indices(['<', '>']) {
        let before = &signature[..at];
        if bracket == "<" {
            are_results.push(before.ends_with("Result"));
        } else if are_results.pop() == Some(true) && before.ends_with(", String") {
            return true;
        }
    }
    false
}

/// `scripts/test` has no pass for doctests, so nothing would compile an example in Rust.
#[test]
fn doc_comments_have_no_doctests() {
    let is_fence = |text: &str| ["/// ```", "//! ```"].iter().any(|fence| text.trim_start().starts_with(fence));
    let fences = ["src", "proto/src"].into_iter().flat_map(lines_of).filter(|(_, _, text)| is_fence(text));
    let wrong: Vec<_> = fences.step_by(2).filter(|(_, _, opening)| !opening.ends_with("```text")).collect();
    assert!(wrong.is_empty(), "mark these blocks as `text`, or make them unit tests: {wrong:#?}");
}

#[test]
fn only_the_codec_uses_bincode() {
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

/// A seed from the commit, the clock or the system would let an old bug fail an unrelated change.
#[test]
fn every_run_of_the_tests_has_the_same_seeds() {
    let advice = "only scripts/sim, scripts/chaos and scripts/suites may choose seeds";
    assert_eq!(Config::default().rng_seed, RngSeed::Fixed(1), "{advice}");
    for name in ["SIM_FROM", "SIM_SEED", "MODULE_SEEDS"] {
        assert_eq!(std::env::var_os(name), None, "{name} is set: {advice}");
    }

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for dir in ["src", "proto", "tests"] {
        sources(&root.join(dir), &mut files);
    }
    let is_test = |file: &Path| {
        file.strip_prefix(root).unwrap().iter().any(|part| part == "tests" || part == "tests.rs")
            && !file.ends_with(file!())
    };
    let draws_entropy = |text: String| {
        ["rand::random", "rand::rng(", "rand::fill", "make_rng", "SysRng"].iter().any(|it| text.contains(it))
    };
    files.retain(|file| is_test(file) && draws_entropy(fs::read_to_string(file).unwrap()));
    assert!(files.is_empty(), "use a generator with a fixed seed: {files:#?}");
}

#[test]
fn the_tests_that_may_be_skipped_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let needs = fs::read_to_string(root.join("tests/needs.txt")).unwrap();
    let script = fs::read_to_string(root.join("scripts/lib/needs.sh")).unwrap().replace("\\\n", "");
    let tools = script.lines().filter_map(|line| line.trim().strip_prefix("tools "));
    let tools: Vec<_> = tools.flat_map(str::split_whitespace).filter_map(|tool| tool.split(':').next()).collect();
    let packages = script.split_once("for package in ").and_then(|(_, rest)| rest.split_once(';')).unwrap().0;
    let mut wrong = Vec::new();
    for line in needs.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<_> = line.split(' ').collect();
        let [need, binary, pattern] = words[..] else {
            panic!("{line:?} is not: what is needed, the test binary, which tests")
        };
        let known = script.contains(&format!("missing+=({need})"))
            || tools.contains(&need)
            || packages.split(' ').any(|it| it == need);
        if !known || !test_exists(binary, pattern) {
            wrong.push(line.to_owned());
        }
    }
    assert!(wrong.is_empty(), "tests/needs.txt names what is not there: {wrong:#?}");
}

#[test]
fn the_tests_of_the_long_tier_exist() {
    let is_valid = |line: &&str| line.split_once(' ').is_some_and(|(binary, pattern)| test_exists(binary, pattern));
    let lines = include_str!("long.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let wrong: Vec<_> = lines.filter(|line| !is_valid(line)).collect();
    assert!(wrong.is_empty(), "these lines of tests/long.txt are malformed or match no test: {wrong:#?}");
}

/// Whether a test binary has a test or module with this path. `*` stands for the whole binary.
fn test_exists(binary: &str, pattern: &str) -> bool {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let dir = match binary.strip_prefix("quorate_") {
        Some(library) => root.join("src").join(library),
        None => root.join("tests").join(binary),
    };
    if pattern == "*" {
        return dir.is_dir() || dir.with_extension("rs").is_file();
    }
    let (files, name) = match pattern.rsplit_once("::") {
        Some((module, name)) => (vec![dir.join(module.replace("::", "/")).with_extension("rs")], name),
        None if dir.join(pattern).with_extension("rs").is_file() => return true,
        None => (vec![dir.with_extension("rs"), dir.join("main.rs")], pattern),
    };
    let text: String = files.iter().filter_map(|file| fs::read_to_string(file).ok()).collect();
    text.contains(&format!("fn {name}(")) || text.contains(&format!("mod {name};"))
}

/// A proof is `binary: test` in backticks. `unit` stands for the tests beside the code and those of the crate `proto`.
#[test]
fn tests_cited_in_the_security_docs_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("tests/security-map.md")).unwrap();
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
    assert!(wrong.is_empty(), "tests/security-map.md names tests that do not exist: {wrong:#?}");
}

/// Collects every source file under a directory, including tests.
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

/// The segment after `parent` in each path of a line of code, such as `crate::x` or `crate::{x, y}`.
fn modules_named(text: &str, parent: &str) -> Vec<String> {
    let code = text.split("//").next().unwrap_or_default();
    let paths = code.split(parent).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(',').map(str::trim).collect(),
        None => vec![rest],
    });
    paths.map(|rest| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()).collect()
}

/// Returns every line of code under a directory, excluding test modules.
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
