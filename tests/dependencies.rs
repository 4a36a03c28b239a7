//! Checks dependencies against `deny.toml`: licenses, sources and duplicate versions. Also checks for unused
//! dependencies and verifies the minimum supported Rust version.
//!
//! `scripts/deny` runs cargo-deny, which also checks for known vulnerabilities. It takes minutes to build, so these
//! tests reimplement its other checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const CRATES_IO: &str = "registry+https://github.com/rust-lang/crates.io-index";

/// Every crate of a build on Linux, tests included.
fn packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked", "--offline"])
        .args(["--filter-platform", "x86_64-unknown-linux-gnu"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let built = built();
    metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|package| built.contains(&name_of(package)))
        .cloned()
        .collect()
}

/// Returns the compiled crates as `name@version`. `cargo metadata` also lists disabled optional crates.
fn built() -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline", "--workspace", "--prefix", "none"])
        .args(["--target", "x86_64-unknown-linux-gnu"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = std::str::from_utf8(&output.stdout).unwrap().lines();
    lines.map(|line| line.split(" (").next().unwrap().replace(" v", "@")).collect()
}

#[test]
fn tls_and_certificates_share_one_crypto_library() {
    let packages = packages();
    let is_built = |name: &str| packages.iter().any(|package| package["name"] == name);
    assert!(is_built("aws-lc-rs") && !is_built("ring"));
}

fn rules() -> toml::Table {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deny.toml");
    toml::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn name_of(package: &Value) -> String {
    format!("{}@{}", package["name"].as_str().unwrap(), package["version"].as_str().unwrap())
}

#[test]
fn every_licence_is_one_that_we_accept() {
    let rules = rules();
    let accepted: BTreeSet<&str> =
        rules["licenses"]["allow"].as_array().unwrap().iter().map(|licence| licence.as_str().unwrap()).collect();
    let is_accepted = |said: &str| {
        let expression = spdx::Expression::parse_mode(said, spdx::ParseMode::LAX).unwrap();
        expression.evaluate(|need| {
            need.addition.is_none() && need.license.id().is_some_and(|licence| accepted.contains(licence.name))
        })
    };
    let mut refused = Vec::new();
    for package in packages() {
        let said = package["license"].as_str().unwrap_or("none");
        if said == "none" || !is_accepted(said) {
            refused.push(format!("{}: {said}", name_of(&package)));
        }
    }
    assert!(refused.is_empty(), "licences that deny.toml does not list: {refused:#?}");
}

#[test]
fn every_crate_comes_from_crates_io() {
    let elsewhere: Vec<String> = packages()
        .iter()
        .filter(|package| package["source"].as_str().is_some_and(|source| source != CRATES_IO))
        .map(|package| format!("{}: {}", name_of(package), package["source"]))
        .collect();
    assert!(elsewhere.is_empty(), "{elsewhere:#?}");
}

#[test]
fn a_crate_in_two_versions_is_listed_with_the_reason() {
    let rules = rules();
    let listed: BTreeSet<String> = rules["bans"]["skip"]
        .as_array()
        .unwrap()
        .iter()
        .map(|skip| {
            assert!(!skip["reason"].as_str().unwrap().is_empty());
            skip["crate"].as_str().unwrap().to_owned()
        })
        .collect();
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in packages() {
        versions.entry(package["name"].as_str().unwrap().to_owned()).or_default().push(name_of(&package));
    }
    let doubled: Vec<&Vec<String>> = versions.values().filter(|versions| versions.len() > 1).collect();
    for versions in &doubled {
        let unlisted: Vec<&String> = versions.iter().filter(|name| !listed.contains(*name)).collect();
        assert!(unlisted.len() <= 1, "list in deny.toml why there are several versions of one crate: {versions:?}");
    }
    let all: BTreeSet<&String> = doubled.into_iter().flatten().collect();
    let gone: Vec<&String> = listed.iter().filter(|name| !all.contains(name)).collect();
    assert!(gone.is_empty(), "deny.toml lists what is there once or not at all: {gone:?}");
}

#[test]
fn no_dependency_has_a_wildcard_version() {
    let mut loose = Vec::new();
    for package in packages().iter().filter(|package| package["source"].is_null()) {
        for needed in package["dependencies"].as_array().unwrap() {
            if needed["req"] == "*" && needed["path"].is_null() {
                loose.push(format!("{} in {}", needed["name"], name_of(package)));
            }
        }
    }
    assert!(loose.is_empty(), "{loose:?}");
}

/// Like cargo-machete, checks that a package's sources reference each of its dependencies.
#[test]
fn every_dependency_is_used() {
    let mut unused = Vec::new();
    for package in packages().iter().filter(|package| package["source"].is_null()) {
        let roots = package["targets"].as_array().unwrap().iter().map(|it| Path::new(it["src_path"].as_str().unwrap()));
        let dirs: BTreeSet<&Path> = roots.filter_map(Path::parent).collect();
        let code: String = dirs.into_iter().map(code_below).collect();
        let ignored = package["metadata"]["cargo-machete"]["ignored"].as_array();
        for name in package["dependencies"].as_array().unwrap().iter().map(|needed| &needed["name"]) {
            let library = name.as_str().unwrap().replace('-', "_");
            let is_used = code.contains(&format!("{library}::")) || code.contains(&format!("pub use {library} as "));
            if !is_used && !ignored.is_some_and(|ignored| ignored.contains(name)) {
                unused.push(format!("{name} in {}", name_of(package)));
            }
        }
    }
    assert!(unused.is_empty(), "{unused:?}");
}

/// The text of all sources in a directory, without those of other packages.
fn code_below(dir: &Path) -> String {
    let mut code = String::new();
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.join("Cargo.toml").exists() {
            code += &code_below(&path);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            code += &std::fs::read_to_string(path).unwrap();
        }
    }
    code
}

/// `scripts/test` compiles dependencies only once, for the tests, so a release must enable the same features.
#[test]
fn tests_add_no_feature_to_a_dependency_of_the_agent() {
    let features = |edges: &str| -> BTreeSet<String> {
        let output = Command::new(env!("CARGO"))
            .args(["tree", "--locked", "--offline", "--workspace", "--depth", "1", "--prefix", "none", "--no-dedupe"])
            // Only tests use it, so its dependencies count through the edge to it.
            .args(["--exclude", "test-support"])
            .args(["--edges", edges, "--format", "{p} {f}"])
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let lines = std::str::from_utf8(&output.stdout).unwrap().lines();
        lines.filter(|line| !line.starts_with("quorate")).map(str::to_owned).collect()
    };
    let differing = &features("normal") - &features("normal,dev");
    assert!(differing.is_empty(), "the tests build these with more features; name those in Cargo.toml: {differing:?}");
}

/// Pinning the minimum version makes every build verify `rust-version`.
#[test]
fn the_pinned_toolchain_is_the_oldest_supported_one() {
    let pinned: toml::Table = toml::from_str(include_str!("../rust-toolchain.toml")).unwrap();
    let channel = pinned["toolchain"]["channel"].as_str().unwrap();
    assert_eq!(channel.rsplit_once('.').unwrap().0, env!("CARGO_PKG_RUST_VERSION"));
}
