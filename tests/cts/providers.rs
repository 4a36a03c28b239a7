//! Real providers, from a mirror in a directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::json;
use test_support::{Consul, until, wait_for};

use crate::harness::{CtsSandbox, conda, task};
use crate::state::SERVICES;

/// Returns a module that requires a HashiCorp provider.
pub(crate) fn module(provider: &str, resources: &str) -> String {
    let source = format!("{provider} = {{ source = \"registry.terraform.io/hashicorp/{provider}\" }}");
    format!("terraform {{\n required_providers {{\n {source}\n }}\n}}\nvariable \"services\" {{}}\n{resources}\n")
}

/// Restricts provider installation to the mirror. `more` is added to the CLI configuration.
pub(crate) fn install_from(sandbox: &mut CtsSandbox, mirror: &Path, more: &str) {
    let file = sandbox.path().join("terraformrc");
    let text = format!("provider_installation {{\n filesystem_mirror {{\n path = {}\n }}\n}}\n{more}", json!(mirror));
    fs::write(&file, text).unwrap();
    sandbox.driver = format!("run_env {{\n set = {{ TF_CLI_CONFIG_FILE = {} }}\n}}\n", json!(file));
}

/// Adds the provider `null` to a mirror under this version. Terraform copies a packed provider, and symlinks others.
pub(crate) fn add_packed_release(mirror: &Path, version: &str) {
    let provider = Path::new("registry.terraform.io/hashicorp/null");
    fs::create_dir_all(mirror.join(provider)).unwrap();
    let name = format!("terraform-provider-null_{version}_linux_amd64.zip");
    let path = mirror.join(provider).join(&name);
    let mut archive = zip::ZipWriter::new(fs::File::create(&path).unwrap());
    let options = zip::write::SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored);
    archive.start_file(format!("terraform-provider-null_v{version}"), options.unix_permissions(0o755)).unwrap();
    let original = conda("terraform-provider-null").join("plugins").join(provider).join("3.3.0/linux_amd64");
    std::io::copy(&mut fs::File::open(original.join("terraform-provider-null_v3.3.0")).unwrap(), &mut archive).unwrap();
    archive.finish().unwrap();
    let for_opentofu = mirror.join("registry.opentofu.org/hashicorp/null");
    fs::create_dir_all(&for_opentofu).unwrap();
    fs::copy(path, for_opentofu.join(name)).unwrap();
}

/// A refresh finds differences throughout: the node's empty values, the data source, and the order of sensitive values.
const REFRESHED: &str = r#"
resource "consul_node" "it" {
  name    = "router"
  address = "10.0.0.1"
  lifecycle { ignore_changes = [meta] }
}
data "consul_nodes" "all" {}
resource "terraform_data" "secrets" {
  count = 8
  input = { a = sensitive("a"), b = sensitive("b"), c = sensitive("c") }
}
"#;

#[test]
fn drift_checks_report_only_changes_that_a_run_would_apply() {
    check_drift("");
}

#[test]
fn drift_is_the_same_with_the_newest_terraform() {
    check_drift(&format!("path = {}", json!(conda("terraform").join("bin"))));
}

#[test]
fn drift_is_the_same_with_opentofu() {
    check_drift(&format!("path = {}", json!(conda("opentofu").join("bin"))));
}

fn check_drift(driver: &str) {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    install_from(&mut sandbox, &conda("terraform-provider-consul").join("plugins"), "");
    sandbox.driver = format!("{}driver \"terraform\" {{ {driver} }}\n", sandbox.driver);
    sandbox.module("node", &module("consul", REFRESHED));
    let rest = "drift { every = \"10s\" }\ncondition \"schedule\" { cron = \"@yearly\" }\nmodule_input \"services\" { names = [\"api\"] }";
    let agent = sandbox.ready(&task("edge", "node", rest));
    assert_eq!(agent.status("edge"), "successful");
    let drift = || agent.get("cluster/tasks")["tasks"][0]["drift"].clone();
    let change = |address: &str| {
        consul.put("catalog/register", &json!({"Node": "router", "Address": address, "NodeMeta": {"rack": "7"}}));
    };
    change("10.0.0.1");
    let first = wait_for("a check", || Some(drift()).filter(|drift| drift["checked"].is_string()));
    assert!(first["found"].is_null() && first["error"].is_null(), "{first}");

    // Real drift is found although the inputs have changed too.
    consul.register("api", "api-1", "10.0.1.1");
    change("10.0.0.2");
    let found = wait_for("drift", || Some(drift()["found"]["resources"].clone()).filter(|it| !it.is_null()));
    assert_eq!(found, json!([{"address": "module.edge.consul_node.it", "action": "changed"}]));
    until("the plan is removed", || !sandbox.of("edge", "quorate.tfplan").exists());
}

#[test]
fn a_new_task_does_not_write_a_cached_provider_again() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, cache) = (sandbox.path().join("mirror"), sandbox.path().join("cache"));
    let provider = Path::new("registry.terraform.io/hashicorp/null");
    let (name, program) = ("terraform-provider-null_v3.3.0", provider.join("3.3.0/linux_amd64"));
    add_packed_release(&mirror, "3.3.0");
    fs::create_dir(&cache).unwrap();
    install_from(&mut sandbox, &mirror, &format!("plugin_cache_dir = {}\n", json!(cache)));
    sandbox.module("null", &module("null", ""));
    let written = ["first", "second"].map(|it| {
        let (code, log) = sandbox.start(&task(it, "null", SERVICES), &["-once"]);
        assert_eq!(code, 0, "{log}");
        let about = cache.join(&program).join(name).metadata().unwrap();
        (about.ctime(), about.ctime_nsec())
    });
    assert_eq!(written[0], written[1]);
}

#[test]
fn a_failed_download_leaves_no_provider_in_the_cache() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, cache) = (sandbox.path().join("mirror"), sandbox.path().join("cache"));
    let provider = Path::new("registry.terraform.io/hashicorp/null");
    add_packed_release(&mirror, "3.3.0");
    fs::create_dir(&cache).unwrap();
    install_from(&mut sandbox, &mirror, &format!("plugin_cache_dir = {}\n", json!(cache)));
    sandbox.module("null", &module("null", ""));
    // Terraform notices the damage only after it has written the file.
    let archive = mirror.join(provider).join("terraform-provider-null_3.3.0_linux_amd64.zip");
    let mut bytes = fs::read(&archive).unwrap();
    bytes[1000..100_000].fill(0);
    fs::write(&archive, bytes).unwrap();
    let (code, log) = sandbox.start(&task("edge", "null", SERVICES), &["-once"]);
    assert!(code != 0 && log.contains("checksum error"), "{log}");
    assert!(!cache.join(provider).join("3.3.0/linux_amd64").exists());

    add_packed_release(&mirror, "3.3.0");
    let (code, log) = sandbox.start(&task("edge", "null", SERVICES), &["-once"]);
    assert_eq!(code, 0, "{log}");
}

#[test]
fn a_provider_keeps_its_version_until_the_constraint_is_raised() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, provider) = (sandbox.path().join("mirror"), Path::new("registry.terraform.io/hashicorp/null"));
    let original = conda("terraform-provider-null").join("plugins").join(provider).join("3.3.0");
    let release = |version: &str| {
        let dir = mirror.join(provider).join(version).join("linux_amd64");
        fs::create_dir_all(&dir).unwrap();
        let name = |version: &str| format!("terraform-provider-null_v{version}");
        fs::copy(original.join("linux_amd64").join(name("3.3.0")), dir.join(name(version))).unwrap();
    };
    install_from(&mut sandbox, &mirror, "");
    let locked = |constraint: &str| {
        let text = module("null", "").replace("null\" }", &format!("null\", version = \"{constraint}\" }}"));
        sandbox.module("null", &text);
        // A single agent is stopped, edited and started.
        let agent = sandbox.serve(&task("edge", "null", SERVICES));
        let ended = wait_for("a run", || Some(agent.enable("edge", true, "?run=now")).filter(|it| it.0 != 409));
        assert_eq!(ended.0, 200, "{}", ended.1);
        assert!(agent.interrupt().success());
        let lock = fs::read_to_string(sandbox.of("edge", ".terraform.lock.hcl")).unwrap();
        lock.lines()
            .find(|line| line.trim_start().starts_with("version"))
            .unwrap()
            .split('"')
            .nth(1)
            .unwrap()
            .to_owned()
    };
    release("3.3.0");
    assert_eq!(locked(">= 3.0"), "3.3.0");
    release("3.4.0");
    fs::remove_file(sandbox.of("edge", ".terraform.lock.hcl")).unwrap();
    assert_eq!(locked(">= 3.0"), "3.3.0");
    assert_eq!(locked(">= 3.4"), "3.4.0");
}
