//! Feeds arbitrary bytes to the readers of variable files and templates, for `fuzz/` and `tests/fuzz_brief.rs`.
//!
//! Nothing may panic. Each function returns whether the input was accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::text_file;
use quorate_core::definition::consul_query::{CatalogQuery, KvQuery, RegexpQuery};
use quorate_core::definition::spec::{Condition, Services, Work};
use quorate_core::definition::{Data, FileTemplate, Instance, TaskSpec};

use super::hcl::Body;
use super::hcl::reader::{self, Content};
use super::template::files::{FileInputs, FileRound, ParsedFile, evaluate_files};
use super::{literal, template};

/// Parses a variable file in any encoding, and checks that each constant round-trips through a generated file.
pub fn variable_file(bytes: &[u8]) -> bool {
    let Ok(text) = text_file::decode(bytes) else { return false };
    let Ok(items) = reader::parse_file(&text) else { return false };
    for item in items {
        let Content::Attribute(expression) = item.content else { continue };
        let Ok(constant) = literal::from_text(&text[expression.range]) else { continue };
        let generated = Body::default().attribute("it", constant.to_expr()).to_text();
        let reparsed = reader::parse_file(&generated).unwrap_or_else(|error| panic!("{error:?} in {generated:?}"));
        let [reader::Item { content: Content::Attribute(reparsed), .. }] = reparsed.as_slice() else {
            panic!("variable does not round-trip: {generated:?}");
        };
        assert_eq!(reparsed.value.as_ref(), constant.value(), "{generated:?}");
    }
    true
}

/// Evaluates a template as that of a setting, and as that of a file.
pub fn template(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let env = BTreeMap::from([("A".to_owned(), r#"{"list": [1, "ü", null]}"#.to_owned())]);
    setting_template(text, &env) | file_template(text, &env)
}

/// Parses a setting's template, and evaluates it if it reads only the environment.
fn setting_template(text: &str, env: &BTreeMap<String, String>) -> bool {
    let Ok(lookups) = template::template_lookups(text) else { return false };
    if lookups.is_empty() {
        let location = template::TextLocation { block: "fuzz".to_owned(), key: "it".to_owned() };
        drop(template::render_local(&(location, text.to_owned()), env));
    }
    true
}

/// Renders a file from a small catalog, and checks that it stays within the limits of time and output.
fn file_template(text: &str, env: &BTreeMap<String, String>) -> bool {
    const CPU_TIME: Duration = Duration::from_millis(20);
    /// The clock is read between function calls, and one call can process 16 MiB in an unoptimized build.
    const OVERRUN_MAX: Duration = Duration::from_secs(10);
    let Ok(parsed) = ParsedFile::parse(text) else { return false };
    let compile: template::CompileRegexp = |pattern| Ok(regex::Regex::new(pattern)?);
    let inputs = sample_inputs(text);
    let started_at = quorate_base::clock::thread_cpu_time();
    drop(parsed.check(&inputs.spec, compile));
    if let Ok(FileRound::Done(rendered)) = evaluate_files(&inputs, env, &BTreeMap::new(), compile, CPU_TIME) {
        assert!(rendered.files[0].text.len() <= 16 << 20);
    }
    assert!(quorate_base::clock::thread_cpu_time() < started_at + OVERRUN_MAX, "{text}");
    true
}

/// Returns a task with this template that selects all services and keys.
fn sample_inputs(text: &str) -> FileInputs {
    let (query, catalog) = (RegexpQuery::default(), CatalogQuery::default());
    let kv = KvQuery { recurse: true, ..KvQuery::default() };
    let tags = vec!["http".to_owned()];
    let web = Instance { name: "web".into(), status: "passing".into(), tags: tags.clone(), ..Instance::default() };
    let responses = [
        (query.clone().into(), Arc::new(Data::Services(vec![web].into()))),
        (catalog.clone().into(), Arc::new(Data::Catalog([("db".to_owned(), tags)].into()))),
        (kv.clone().into(), Arc::new(Data::Kv([("a/b/c".to_owned(), "ü".to_owned())].into()))),
    ];
    let mut spec = TaskSpec::new("fuzz", Work::Command { argv: Vec::new() });
    spec.condition = Condition::Multiple(vec![
        Condition::Services { services: Services::Regexp { query, meta: BTreeMap::new() }, use_as_module_input: true },
        Condition::CatalogServices { catalog, use_as_module_input: true },
        Condition::ConsulKv { kv, use_as_module_input: true },
    ]);
    spec.run.templates =
        vec![FileTemplate { contents: text.into(), destination: "/fuzz".into(), perms: None, has_command: false }];
    FileInputs { spec: spec.into(), responses: responses.into() }
}
