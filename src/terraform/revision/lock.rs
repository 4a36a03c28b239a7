//! The dependency lock file, which records each provider's version and checksums.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quorate_cluster::collections::Collect as _;

use crate::binary::Kind;
use crate::directory::Directory;

/// The name of the lock file.
pub(super) const FILE: &str = ".terraform.lock.hcl";
/// The maximum size of the lock file.
const SIZE_MAX: u64 = 1 << 20;

/// Reads the lock file. Returns an empty string if there is none.
pub(super) fn read(directory: &Directory) -> io::Result<String> {
    match directory.read_configuration(FILE, SIZE_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes?).into_owned()),
    }
}

/// Pairs each line with the address of its enclosing provider block. Terraform always writes the file in one format.
fn lines(text: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    let mut open = None;
    text.split_inclusive('\n').map(move |line| {
        open = line.strip_prefix("provider ").and_then(quoted).or(open);
        (if line.starts_with('}') { open.take() } else { open }, line)
    })
}

fn quoted(text: &str) -> Option<&str> {
    text.split('"').nth(1)
}

/// The version of each provider, by its address.
pub(super) fn versions(text: &str) -> BTreeMap<String, String> {
    let version = |(provider, line): (Option<&str>, &str)| {
        Some((provider?.to_owned(), quoted(line.trim_start().strip_prefix("version")?)?.to_owned()))
    };
    lines(text).filter_map(version).collect_map()
}

/// Translates an address in the other CLI's default registry to the default registry of `target`.
fn translated(address: &str, to: Kind) -> Option<String> {
    let (terraform, tofu) = ("registry.terraform.io/", "registry.opentofu.org/");
    let (from, to) = if to == Kind::OpenTofu { (terraform, tofu) } else { (tofu, terraform) };
    address.strip_prefix(from).map(|name| format!("{to}{name}"))
}

/// Returns a revision's pinned version of a provider, whether Terraform or OpenTofu created the revision.
pub(super) fn pinned<'a>(pins: &'a BTreeMap<String, String>, address: &str) -> Option<&'a String> {
    let twin = translated(address, Kind::OpenTofu).or_else(|| translated(address, Kind::Terraform));
    pins.get(address).or_else(|| pins.get(&twin?))
}

/// Whether a lock file with the `locked` versions pins this CLI to the `required` versions.
pub(super) fn pins(locked: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>, program: Kind) -> bool {
    locked == wanted && wanted.keys().all(|address| translated(address, program).is_none())
}

/// Returns the lock file with each provider from the other CLI's registry also listed under this CLI's address. Each
/// registry has its own builds, so the checksums are not copied. `init` removes unneeded entries.
pub(super) fn for_program(text: &str, program: Kind) -> String {
    let versions = versions(text);
    let twins = versions.iter().filter_map(|(address, version)| {
        let twin = translated(address, program).filter(|twin| !versions.contains_key(twin))?;
        Some(format!("\nprovider \"{twin}\" {{\n  version = \"{version}\"\n}}\n"))
    });
    std::iter::once(text.to_owned()).chain(twins).collect()
}

/// Unlocks the providers whose locked version violates the constraints, according to the output of a failed
/// `init`. The next `init` selects new versions for only those providers. Returns their addresses.
pub fn unlock_outdated(dir: &Path, said: &str) -> io::Result<Vec<String>> {
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    let directory = Directory::open_existing(dir)?;
    let text = read(&directory)?;
    let is_outdated = |(provider, version): &(String, String)| {
        said.contains(&format!("locked provider {provider} {version} does not match"))
    };
    let outdated: Vec<String> = versions(&text).into_iter().filter(is_outdated).map(|(provider, _)| provider).collect();
    if !outdated.is_empty() {
        let stays = |(provider, _): &(Option<&str>, &str)| !outdated.iter().any(|it| Some(it.as_str()) == *provider);
        let rest: String = lines(&text).filter(stays).map(|(_, line)| line).collect();
        directory.replace(FILE, rest.as_bytes()).map_err(io::Error::other)?;
    }
    Ok(outdated)
}
