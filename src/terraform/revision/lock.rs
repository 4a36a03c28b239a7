//! The dependency lock file, which has the version and the checksums of each provider.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quorate_cluster::collections::Collect as _;

use crate::binary::Kind;
use crate::directory::Directory;

/// The name of the file.
pub(super) const FILE: &str = ".terraform.lock.hcl";
/// The largest file that is read.
const SIZE_MAX: u64 = 1 << 20;

/// The text of the file; empty: there is none.
pub(super) fn read(directory: &Directory) -> io::Result<String> {
    match directory.read_configuration(FILE, SIZE_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        bytes => Ok(String::from_utf8_lossy(&bytes?).into_owned()),
    }
}

/// Each line, with the address of the provider in whose block it is. Terraform writes the file in one form only.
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

/// The address that a provider without a host has for this program, if `address` is the one of the other program.
fn translated(address: &str, to: Kind) -> Option<String> {
    let (terraform, tofu) = ("registry.terraform.io/", "registry.opentofu.org/");
    let (from, to) = if to == Kind::OpenTofu { (terraform, tofu) } else { (tofu, terraform) };
    address.strip_prefix(from).map(|name| format!("{to}{name}"))
}

/// The version that a revision has for a provider, whichever program has made it.
pub(super) fn pinned<'a>(pins: &'a BTreeMap<String, String>, address: &str) -> Option<&'a String> {
    let twin = translated(address, Kind::OpenTofu).or_else(|| translated(address, Kind::Terraform));
    pins.get(address).or_else(|| pins.get(&twin?))
}

/// Whether a file with the `locked` versions binds this program to the `wanted` ones.
pub(super) fn pins(locked: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>, program: Kind) -> bool {
    locked == wanted && wanted.keys().all(|address| translated(address, program).is_none())
}

/// The file with each provider of the other program's registry also under this program's address. The registries have
/// their own builds, so the checksums do not apply there. `init` removes the entries that it does not need.
pub(super) fn for_program(text: &str, program: Kind) -> String {
    let versions = versions(text);
    let twins = versions.iter().filter_map(|(address, version)| {
        let twin = translated(address, program).filter(|twin| !versions.contains_key(twin))?;
        Some(format!("\nprovider \"{twin}\" {{\n  version = \"{version}\"\n}}\n"))
    });
    std::iter::once(text.to_owned()).chain(twins).collect()
}

/// `init` has failed and `said` why. Removes the providers whose locked version the constraints do not allow, so that
/// the next `init` chooses new versions for these and for no others. Returns their addresses.
pub fn unlock_outdated(dir: &Path, said: &str) -> io::Result<Vec<String>> {
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    let directory = Directory::existing(dir)?;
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
