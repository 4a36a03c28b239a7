//! Finds the providers that a module uses without their `terraform_provider` block, because the task does not list them.
//!
//! Terraform then configures such a provider with its defaults, so a run may change another system and succeed. A block
//! without settings selects those defaults anyway, and the built-in provider has no target. A file that cannot be read or
//! parsed is skipped, and Terraform reports the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::TerraformWork;
use serde_json::Value;

use super::hcl::reader::{self, Content, Item};
use super::module_syntax::{self, ModuleFiles};
use super::revision::{TerraformCli, installed_configuration};
use super::{Provider, Settings};

/// The provider of `terraform_data` and `terraform_remote_state`.
const BUILT_IN_PROVIDER: &str = "terraform";
/// The blocks whose first label is a type that belongs to a provider.
const PROVIDER_BLOCKS: [&str; 4] = ["resource", "data", "ephemeral", "action"];

/// Returns the warnings about a module in a local directory, and the local modules that it calls.
pub fn in_local_module(work: &TerraformWork, settings: &Settings) -> Vec<String> {
    warnings(work, settings, || module_syntax::local_configuration(work))
}

/// Returns the warnings about the modules that `init` installed in a task directory. Blocks on disk I/O.
pub fn in_task_directory(work: &TerraformWork, settings: &Settings, dir: &Path, program: &TerraformCli) -> Vec<String> {
    warnings(work, settings, || installed_configuration(dir, program))
}

fn warnings(work: &TerraformWork, settings: &Settings, read_modules: impl FnOnce() -> Vec<ModuleFiles>) -> Vec<String> {
    let type_of = |name: &str| {
        provider_type(settings.required_providers.get(name).and_then(|it| it.source.as_deref()).unwrap_or(name))
    };
    // An alias always has a block where the task runs.
    let listed_blocks = work.providers.iter().filter(|id| id.contains('.') || settings.provider(id).is_some());
    let mut exempt = listed_blocks.map(|id| type_of(id.split('.').next().unwrap_or_default())).collect_set();
    exempt.insert(BUILT_IN_PROVIDER.to_owned());
    let mut unlisted: BTreeMap<String, Vec<&Provider>> = BTreeMap::new();
    for provider in settings.providers.iter().filter(|it| it.has_settings() && !exempt.contains(&type_of(&it.name))) {
        unlisted.entry(type_of(&provider.name)).or_default().push(provider);
    }
    if unlisted.is_empty() {
        return Vec::new();
    }
    let unconfigured = unconfigured_types(&read_modules());
    let warning = |(name, blocks): (&String, &Vec<&Provider>)| {
        let ids: Vec<String> = blocks.iter().map(|it| format!("{:?}", it.id())).collect();
        format!(
            "the module uses the provider {name:?}, but the task lists none of its `terraform_provider` blocks, so it would \
             use its default target: add {} to the task's `providers`. To select the defaults, list an empty block",
            ids.join(" or ")
        )
    };
    unlisted.iter().filter(|(name, _)| unconfigured.contains(*name)).map(warning).collect()
}

/// Returns the last part of a source address, such as `consul` for `hashicorp/consul`.
fn provider_type(source: &str) -> String {
    source.rsplit('/').next().unwrap_or_default().to_lowercase()
}

/// Returns the types of the providers that the modules use, and that none of them configures.
fn unconfigured_types(modules: &[ModuleFiles]) -> BTreeSet<String> {
    let (mut used, mut configured) = (BTreeSet::new(), BTreeSet::new());
    for files in modules {
        let mut names = LocalNames::default();
        for (file, text) in files {
            if file.extension().is_some_and(|extension| extension == "json") {
                names.read_json(&serde_json::from_str(text).unwrap_or_default());
            } else {
                names.read_hcl(text);
            }
        }
        let type_of = |name: &String| provider_type(names.sources.get(name).unwrap_or(name));
        used.extend(names.used.iter().map(type_of));
        configured.extend(names.configured.iter().map(type_of));
    }
    &used - &configured
}

/// The providers of one module, by the names that they have there.
#[derive(Default)]
struct LocalNames {
    /// The providers of its resources. An alias has a configuration, and its name `name.alias` matches no provider.
    used: Vec<String>,
    /// The providers for which it has a `provider` block with settings and without an alias.
    configured: Vec<String>,
    /// The source addresses in `required_providers`.
    sources: BTreeMap<String, String>,
}

impl LocalNames {
    fn add_resource(&mut self, resource_type: &str, provider: Option<&str>) {
        self.used.extend(provider.or(resource_type.split('_').next()).map(str::to_owned));
    }

    fn read_hcl(&mut self, text: &str) {
        for block in &reader::parse_file(text).unwrap_or_default() {
            let Content::Block(labels, body) = &block.content else { continue };
            let argument = |name: &str| {
                body.iter().find_map(|item| match &item.content {
                    Content::Attribute(value) if item.name == name => text.get(value.range.clone()),
                    _ => None,
                })
            };
            match (block.name.as_str(), labels.first()) {
                (kind, Some(label)) if PROVIDER_BLOCKS.contains(&kind) => {
                    self.add_resource(label, argument("provider").map(|name| name.trim().trim_matches('"')));
                }
                ("provider", Some(name)) if !body.is_empty() && argument("alias").is_none() => {
                    self.configured.push(name.clone());
                }
                ("terraform", _) => {
                    let requirements = body.iter().filter(|item| item.name == "required_providers");
                    self.sources.extend(requirements.flat_map(sources_in_hcl));
                }
                _ => {}
            }
        }
    }

    fn read_json(&mut self, file: &Value) {
        for (resource_type, resources) in PROVIDER_BLOCKS.iter().flat_map(|kind| entries(&file[kind])) {
            for (_, resource) in entries(resources) {
                self.add_resource(resource_type, objects(resource).iter().find_map(|it| it["provider"].as_str()));
            }
        }
        for (name, blocks) in entries(&file["provider"]) {
            if objects(blocks).iter().any(|it| entries(it).next().is_some() && it["alias"].is_null()) {
                self.configured.push(name.clone());
            }
        }
        for (name, requirement) in objects(&file["terraform"]).iter().flat_map(|it| entries(&it["required_providers"]))
        {
            self.sources.extend(requirement["source"].as_str().map(|source| (name.clone(), source.to_owned())));
        }
    }
}

fn sources_in_hcl(requirements: &Item) -> Vec<(String, String)> {
    let Content::Block(_, entries) = &requirements.content else { return Vec::new() };
    let source = |entry: &Item| {
        let Content::Attribute(value) = &entry.content else { return None };
        Some((entry.name.clone(), value.scalars.iter().find(|text| text.contains('/'))?.clone()))
    };
    entries.iter().filter_map(source).collect()
}

/// Returns the objects of a JSON block, which is one object or a list of them.
fn objects(block: &Value) -> &[Value] {
    block.as_array().map_or(std::slice::from_ref(block), Vec::as_slice)
}

fn entries(block: &Value) -> impl Iterator<Item = (&String, &Value)> {
    objects(block).iter().filter_map(Value::as_object).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "resource \"consul_keys\" \"it\" {}\n";

    /// Returns the warnings for a module that calls `./child`, on an agent with blocks for four providers.
    fn check(listed: &[&str], file: &str, text: &str) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("child")).unwrap();
        std::fs::write(dir.path().join("call.tf"), "module \"child\" { source = \"./child\" }").unwrap();
        std::fs::write(dir.path().join(file), text).unwrap();
        let block = |name: &str, alias: Option<&str>| Provider {
            name: name.into(),
            alias: alias.map(Into::into),
            args: [("address".to_owned(), "device".into())].into_iter().collect(),
            ..Provider::default()
        };
        let work = TerraformWork {
            module: dir.path().display().to_string(),
            version: String::new(),
            providers: listed.iter().map(ToString::to_string).collect(),
            variables: BTreeMap::new(),
        };
        let empty = Provider { name: "local".into(), ..Provider::default() };
        let providers = vec![
            block("consul", None),
            block("consul", Some("east")),
            block("dns", Some("east")),
            block("terraform", None),
            empty,
        ];
        in_local_module(&work, &Settings { providers, ..Settings::default() })
    }

    #[test]
    fn a_provider_is_found_however_the_module_refers_to_it() {
        let renamed = "terraform {\n required_providers {\n kv = { source = \"hashicorp/consul\" }\n }\n}\n";
        for (file, text) in [
            ("a.tf", KEYS),
            ("child/a.tf", "data \"consul_keys\" \"it\" {}"),
            ("a.tf", &format!("{renamed}resource \"x_keys\" \"it\" {{ provider = kv }}")),
            ("a.tf", &format!("provider \"consul\" {{}}\nprovider \"consul\" {{ alias = \"b\" }}\n{KEYS}")),
            ("a.tf.json", r#"{"resource": [{"consul_keys": {"it": {}}}]}"#),
        ] {
            let warnings = check(&["other"], file, text);
            let advice = r#"add "consul" or "consul.east" to the task's `providers`"#;
            assert!(matches!(&warnings[..], [warning] if warning.contains(advice)), "{text}: {warnings:?}");
        }
    }

    #[test]
    fn a_name_without_a_block_lists_none_of_the_aliased_blocks() {
        let warnings = check(&["dns"], "a.tf", "resource \"dns_a_record_set\" \"it\" {}");
        assert!(matches!(&warnings[..], [warning] if warning.contains(r#"add "dns.east" to"#)), "{warnings:?}");
    }

    #[test]
    fn a_listed_unused_or_configured_provider_gets_no_warning() {
        for (listed, file, text) in [
            ("consul", "a.tf", KEYS),
            ("consul.east", "a.tf", KEYS),
            ("consul.only_on_the_executor", "a.tf", KEYS),
            ("other", "a.tf", "resource \"terraform_data\" \"it\" {}"),
            ("other", "a.tf", "resource \"local_file\" \"consul_keys\" {}"),
            ("other", "a.tf", "resource \"consul_keys\" \"it\" { provider = consul.own }"),
            ("other", "a.tf", &format!("provider \"consul\" {{ address = \"a\" }}\n{KEYS}")),
            (
                "other",
                "a.tf.json",
                r#"{"provider": {"consul": {"address": "a"}}, "data": {"consul_keys": {"it": {}}}}"#,
            ),
        ] {
            assert_eq!(check(&[listed], file, text), [""; 0], "{text}");
        }
    }
}
