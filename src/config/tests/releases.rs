//! Checks that the configurations of past releases keep their meaning and their hashes.
//!
//! Agents store these hashes and compare them across releases. If one changes, an upgrade reruns every module, or
//! reports identical files as different. Do not update a value: exclude new fields from the hash instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::definition::spec::Work;
use quorate_core::definition::{Data, Instance, Query, TaskSpec};
use quorate_core::records::tasks::StoredTasks;
use quorate_core::registry::{self, LocalConfig, LocalSettings, TaskOrigin, TaskRegistry};
use quorate_core::task::{self, MemberInput};
use quorate_proto::hex;
use quorate_terraform::binary::Kind;
use quorate_terraform::fingerprint::fingerprint;
use quorate_terraform::version::Version;
use quorate_terraform::{Binary, DefaultBackend, backend, workspace};

use super::{good, task};
use crate::Settings;

/// The hashes of the definitions, from the data directories of `700a805e` and `b0012e1c`.
const FIRST: [(&str, &str); 4] = [
    ("services", "30edc039dd669cf6a6074303f0ecb624"),
    ("catalog", "2cf4eee212d54212073acd2c723c2b75"),
    ("members", "08aa4f66b85b27875b4ba1c0860e02da"),
    ("scheduled", "6d95522d9ca7a7bae22de300db2172bc"),
];
const SECOND: [(&str, &str); 6] = [
    ("services", "3a5d8b478424839d6e6fa0ed1e0c742a"),
    ("catalog", "356403cfc52d023077f1ba9f5473dcf8"),
    ("members", "08aa4f66b85b27875b4ba1c0860e02da"),
    ("scheduled", "78a68d55986711c0c73f09d0ff5a5eae"),
    ("reviewed", "adc98dd101301699cbdb836fb7200e3e"),
    ("confined", "e28ea0f40fe62ce179d87488da72ff08"),
];

#[test]
fn definition_hashes_match_the_second_release() {
    let hashes: Vec<_> = settings().tasks.iter().map(|spec| (spec.name.to_string(), registry::hash(spec))).collect();
    assert_eq!(hashes, SECOND.map(|(name, hash)| (name.to_owned(), hash.to_owned())));
}

#[test]
fn unchanged_files_match_the_hashes_stored_by_the_first_release() {
    let mut files = good(include_str!("first_release.hcl")).tasks;
    let record = |hash| format!(r#"{{"origin": {{"files": {{"hash": "{hash}", "enabled": true}}}}}}"#).into_bytes();
    let stored = StoredTasks::read(
        &FIRST.map(|(name, hash)| (format!("task/{name}"), record(hash))).into(),
        &mut BTreeMap::new(),
    );
    let registry = |files: &[TaskSpec]| {
        stored.registry(&TaskRegistry::new(
            LocalConfig::new(files.to_vec(), LocalSettings::default()),
            quorate_core::rules::Rules::default(),
        ))
    };
    let rewritten = |registry: TaskRegistry| {
        let keeps = |name, first| matches!(&registry.entry(name).record.origin, TaskOrigin::Files { hash, .. } if hash == first);
        FIRST.into_iter().filter(|(name, first)| !keeps(*name, *first)).count()
    };
    assert_eq!(stored.compare_files(&registry(&files), "a2").definitions, BTreeMap::new());
    assert_eq!(rewritten(registry(&files)), 0, "followers of the first release know only their own hashes");
    files[0].description.push('!');
    assert_eq!(stored.compare_files(&registry(&files), "a2").definitions.into_keys().collect::<Vec<_>>(), ["services"]);
    assert_eq!(rewritten(registry(&files)), 1);
}

#[test]
fn run_fingerprints_match_the_second_release() {
    let settings = settings();
    let binary = Binary { path: "/bin/terraform".into(), kind: Kind::Terraform, version: Version::new(1, 11, 4) };
    let member = MemberInput { id: "a1".to_owned(), address: "10.0.0.1".to_owned(), ..MemberInput::default() };
    let members = [member];
    let line = |spec: &TaskSpec| {
        let data: BTreeMap<_, _> = spec.queries().into_iter().map(|it| (it.clone(), Arc::new(answer(&it)))).collect();
        let inputs = task::Inputs {
            members: Some(task::members::render(&members)),
            data: data.clone(),
            ..task::Inputs::default()
        };
        let module = if let Work::Terraform(work) = &spec.work {
            let mut state = backend::select(settings.terraform.backend.as_ref(), None, &DefaultBackend::Local);
            state.env.extend(workspace::env_values(spec, work, &settings.terraform).unwrap());
            let inputs = quorate_terraform::Inputs::from_members(&members).with_data(data);
            hex(&fingerprint(spec, work, &inputs, &binary, &settings.terraform, &state).unwrap()[16..])
        } else {
            "-".to_owned()
        };
        format!("{} {} {module}", spec.name, hex(&inputs.hash(spec)[16..]))
    };
    // The second halves of the hash of the inputs, and of the fingerprint of the module.
    let expected = [
        "services a476d95588b68f462533b5d26a0ca5bc 2e3a2905ddea94b74dccae9bf0d011a5",
        "catalog dec081739e48c18ad755627afb959168 11486fdc99835c4e4fe24f5ba9c7ad40",
        "members b9920fc31c38efb3de3aa8560e19815c 5d734b183c161fa5a163084d346fdd4e",
        "scheduled 5a4f88c7b32f7139bc28aa6b6ea808a0 -",
        "reviewed 1e1781ec9aae551a179dfb882813b389 6712590591af5e39fe6bddbb13a1d432",
        "confined 24d537c5a32eeed1eb22acc9584bc6e7 -",
    ];
    assert_eq!(settings.tasks.iter().map(line).collect::<Vec<_>>(), expected);
}

#[test]
fn true_and_false_are_values_of_variables() {
    let settings = good(&task("module = \"acme/edge/fw\"\n variables = { on = true off = false text = \"true\" }"));
    let Work::Terraform(work) = &settings.tasks[0].work else { panic!("a module") };
    let values: Vec<_> = work.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(values, ["off=false", "on=true", "text=true"]);
}

fn settings() -> Settings {
    good(concat!(include_str!("first_release.hcl"), include_str!("second_release.hcl")))
}

fn answer(query: &Query) -> Data {
    let pairs = BTreeMap::from([("edge/on".to_owned(), "a \"text\" with ${braces}\n".to_owned())]);
    let tags = vec!["blue".to_owned(), "v2".to_owned()];
    match query {
        Query::Consul(ConsulQuery::Catalog(_)) => Data::Catalog(BTreeMap::from([("web".to_owned(), tags)])),
        Query::Consul(ConsulQuery::Kv(_)) => Data::Kv(pairs),
        _ => Data::Services(
            vec![Instance {
                id: "web-1".to_owned(),
                name: "web".to_owned(),
                address: "10.0.0.7".to_owned(),
                port: 80,
                meta: pairs.into(),
                tags,
                status: "passing".to_owned(),
                node: "n1".to_owned(),
                node_datacenter: "dc1".to_owned(),
                ..Instance::default()
            }]
            .into(),
        ),
    }
}
