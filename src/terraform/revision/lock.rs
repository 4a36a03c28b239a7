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
    let mut current_provider = None;
    text.split_inclusive('\n').map(move |line| {
        current_provider = line.strip_prefix("provider ").and_then(quoted).or(current_provider);
        (if line.starts_with('}') { current_provider.take() } else { current_provider }, line)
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
pub(super) fn translate_address(address: &str, target: Kind) -> Option<String> {
    let (terraform, tofu) = ("registry.terraform.io/", "registry.opentofu.org/");
    let (from_registry, to_registry) = if target == Kind::OpenTofu { (terraform, tofu) } else { (tofu, terraform) };
    address.strip_prefix(from_registry).map(|name| format!("{to_registry}{name}"))
}

/// Returns a revision's pinned version of a provider, whether Terraform or OpenTofu created the revision.
pub(super) fn pinned_version<'a>(pins: &'a BTreeMap<String, String>, address: &str) -> Option<&'a String> {
    let alias = translate_address(address, Kind::OpenTofu).or_else(|| translate_address(address, Kind::Terraform));
    pins.get(address).or_else(|| pins.get(&alias?))
}

/// Whether a lock file with the `locked` versions pins this CLI to the `required` versions.
pub(super) fn matches_pins(locked: &BTreeMap<String, String>, required: &BTreeMap<String, String>, cli: Kind) -> bool {
    locked == required && required.keys().all(|address| translate_address(address, cli).is_none())
}

/// Returns the lock file with each provider from the other CLI's registry also listed under this CLI's address. Each
/// registry has its own builds, so the checksums are not copied. `init` removes unneeded entries.
pub(super) fn for_cli(text: &str, cli: Kind) -> String {
    let versions = versions(text);
    let alias_blocks = versions.iter().filter_map(|(address, version)| {
        let alias = translate_address(address, cli).filter(|alias| !versions.contains_key(alias))?;
        Some(format!("\nprovider \"{alias}\" {{\n  version = \"{version}\"\n}}\n"))
    });
    std::iter::once(text.to_owned()).chain(alias_blocks).collect()
}

/// Unlocks the providers whose locked version violates the constraints, according to the output of a failed
/// `init`. The next `init` selects new versions for only those providers. Returns their addresses.
pub fn unlock_outdated(dir: &Path, init_output: &str) -> io::Result<Vec<String>> {
    let init_output = init_output.split_whitespace().collect::<Vec<_>>().join(" ");
    let directory = Directory::open_existing(dir)?;
    let text = read(&directory)?;
    let is_outdated = |(provider, version): &(String, String)| {
        init_output.contains(&format!("locked provider {provider} {version} does not match"))
    };
    let outdated: Vec<String> = versions(&text).into_iter().filter(is_outdated).map(|(provider, _)| provider).collect();
    if !outdated.is_empty() {
        let is_retained =
            |(provider, _): &(Option<&str>, &str)| !outdated.iter().any(|it| Some(it.as_str()) == *provider);
        let new_text: String = lines(&text).filter(is_retained).map(|(_, line)| line).collect();
        directory.replace_durably(FILE, new_text.as_bytes()).map_err(io::Error::other)?;
    }
    Ok(outdated)
}

/// The contents of a task directory's lock file at one point in time.
#[derive(Debug, Default)]
pub struct LockFile(String);

impl LockFile {
    /// Reads the lock file in `dir`.
    pub fn read(dir: &Path) -> io::Result<Self> {
        read(&Directory::open_existing(dir)?).map(Self)
    }

    /// Returns the major version of the provider with this type name, such as `panos`, in any registry and namespace.
    pub fn major_version(&self, name: &str) -> Option<u64> {
        let matching = versions(&self.0).into_iter().filter(|(address, _)| address.rsplit('/').next() == Some(name));
        matching.filter_map(|(_, version)| version.split('.').next()?.parse().ok()).max()
    }

    /// Adds the providers that `init` has since removed from the lock file in `dir`. Returns whether there were any.
    pub fn restore_removed(&self, dir: &Path) -> io::Result<bool> {
        let directory = Directory::open_existing(dir)?;
        let text = read(&directory)?;
        let locked = versions(&text);
        let removed_lines = lines(&self.0).filter(|(provider, _)| provider.is_some_and(|it| !locked.contains_key(it)));
        let removed: String = removed_lines.map(|(_, line)| line).collect();
        if removed.is_empty() {
            return Ok(false);
        }
        directory.replace_durably(FILE, format!("{text}\n{removed}").as_bytes()).map(|_| true).map_err(io::Error::other)
    }
}
