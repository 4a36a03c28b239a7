//! Compares our variable file and regular expression parsers with Terraform on random input.
//!
//! `SEED=7 cargo test --test terraform dialects` tries other input.

mod generate;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use quorate::source::regexp;
use quorate::terraform::hcl::quoted;

use generate::Generator;

use super::{Bench, found};

const VALUES: usize = 200;

#[test]
fn tfvars_parsing_matches_terraform() {
    let mut random = Generator::new(seed());
    for (start, line_end) in [("", "\n"), ("\u{feff}", "\r\n")] {
        let values: Vec<String> = (0..VALUES).map(|_| random.value(2).replace('\n', line_end)).collect();
        let lines: Vec<String> = values.iter().enumerate().map(|(i, value)| format!("v{i} = {value}")).collect();
        compare("v.tfvars", &format!("{start}{}{line_end}", lines.join(line_end)), &values);
    }
}

#[test]
fn tfvars_json_parsing_matches_terraform() {
    let mut random = Generator::new(seed());
    let values: Vec<String> = (0..VALUES).map(|_| random.json(2)).collect();
    let lines: Vec<String> = values.iter().enumerate().map(|(i, value)| format!("\"v{i}\": {value}")).collect();
    compare("v.tfvars.json", &format!("{{\"//\": \"a comment\",\r\n{}}}", lines.join(",\r\n")), &values);
}

/// Terraform's `replace` uses Go's library, as CTS does.
#[test]
fn regexp_matching_agrees_with_go() {
    const TEXT: &str = "aab-Ab1 é_K\u{212a}٣\u{b}{,2}[&].*<\n~ab,";
    let mut random = Generator::new(seed());
    let texts: Vec<String> = (0..1000).map(|_| random.regexp()).collect();
    let patterns: Vec<String> = texts.iter().map(|text| quoted(&format!("/{text}/"))).collect();
    // Terraform normalizes strings, so use the normalized text.
    let marked = format!("[for p in [{}] : try(replace({}, p, \"<$0>\"), null)]", patterns.join(", "), quoted(TEXT));
    let dir = tempfile::tempdir().unwrap();
    let answer = evaluate(dir.path(), &format!("[{}, {marked}]", quoted(TEXT)), &BTreeMap::new());
    let (subject, marked): (String, Vec<Option<String>>) = serde_json::from_str(&answer).unwrap();
    assert!(marked.iter().flatten().count() > texts.len() / 3, "most are valid");
    for (text, expected) in texts.iter().zip(marked) {
        let Some(expected) = expected else { continue };
        let ours = regexp::compile(text).unwrap_or_else(|why| panic!("{text}: {why}"));
        assert_eq!(ours.replace_all(&subject, "<$0>"), expected, "{text} with SEED={}", seed());
    }
}

/// Terraform reads the original file, and then the workspace that we generate from it. Every third variable is
/// sensitive, so it is passed through the environment.
fn compare(name: &str, text: &str, values: &[String]) {
    let names: Vec<String> = (0..values.len()).map(|i| format!("v{i}")).collect();
    let declared: Vec<String> = names.iter().map(|name| format!("variable \"{name}\" {{}}\n")).collect();
    let bench = Bench::new(&declared.concat());
    let (root, file) = (bench.root.path(), name.replace("v.", "v.auto."));
    fs::write(bench.module().join(&file), text).unwrap();
    let all = format!("[for v in [var.{}] : jsonencode(v)]", names.join(", var."));
    let read = |dir: &Path, env| serde_json::from_str::<Vec<String>>(&evaluate(dir, &all, env)).unwrap();
    let nothing = BTreeMap::new();
    let expected = read(&bench.module(), &nothing);

    let sensitive: BTreeSet<&String> = names.iter().step_by(3).collect();
    let task = serde_json::json!({
        "name": "t", "module": "./module", "variable_files": [format!("module/{file}")], "sensitive_variables": sensitive,
    });
    fs::write(root.join("c.json"), serde_json::json!({"task": [task]}).to_string()).unwrap();
    let settings =
        quorate::config::load(&["c.json".into()], &quorate::config::Overrides::default(), &nothing, "h", root);
    let settings = settings.unwrap_or_else(|report| panic!("SEED={}: {report}", seed()));
    let task = &settings.tasks[0];
    let super::Work::Terraform(work) = &task.work else { panic!("a module") };
    assert!(!work.variables.values().any(|text| quorate::terraform::template::is_template_variable(text)));
    super::workspace::prepare(&bench.dir(), task, work, &bench.binary, &bench.settings, &bench.state()).unwrap();
    // Without the module call, which forwards each variable, Terraform needs no `init`.
    for name in ["main.tf", "variables.tf"] {
        fs::remove_file(bench.dir().join(name)).unwrap();
    }
    let env = super::workspace::env_values(task, work, &bench.settings).unwrap();
    let ours = read(&bench.dir(), &env);
    assert_eq!(ours.len(), values.len());
    for ((ours, expected), text) in ours.iter().zip(&expected).zip(values) {
        assert_eq!(ours, expected, "{text:?} with SEED={}", seed());
    }
}

/// The value of an expression, as JSON.
fn evaluate(dir: &Path, expression: &str, env: &BTreeMap<String, String>) -> String {
    fs::write(dir.join("asked.tf"), format!("locals {{\n asked = {expression}\n}}\n")).unwrap();
    fs::write(dir.join("input"), "nonsensitive(sensitive(base64encode(jsonencode(local.asked))))\n").unwrap();
    let mut command = Command::new(found().path);
    command.args(["console", "-no-color"]).current_dir(dir).envs(env).env("CHECKPOINT_DISABLE", "1");
    let output = command.stdin(fs::File::open(dir.join("input")).unwrap()).output().unwrap();
    let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && !errors.contains("Error:"), "SEED={}: {errors}", seed());
    let encoded = printed.lines().last().unwrap().trim_matches('"');
    String::from_utf8(base64::engine::general_purpose::STANDARD.decode(encoded).unwrap()).unwrap()
}

fn seed() -> u64 {
    std::env::var_os("SEED").map_or(1, |seed| seed.to_str().unwrap().parse().unwrap())
}
