//! Lets tasks share a provider plugin cache.
//!
//! Terraform does not support concurrent `init` commands on one cache. Tasks that share a cache therefore run `init`
//! one at a time, even across agents on the same machine. Other tasks do not wait.
//!
//! In a directory without a lock file, `init` rewrites each provider in the cache, even while another task is running
//! it. [`TRUST_CACHE_VARIABLE`] makes `init` use the cached provider instead. It would then also trust a half-written one,
//! so the packages that a failed `init` added are removed. No task can be running those yet.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use regex::Regex;
use tokio::sync::OwnedMutexGuard;

use super::directory::{Directory, read_regular};
use super::revision::releases;

/// The environment variable that specifies the cache directory.
const CACHE_DIR_VARIABLE: &str = "TF_PLUGIN_CACHE_DIR";
/// With this variable, `init` trusts the cache. The lock file then has checksums only for this platform.
const TRUST_CACHE_VARIABLE: &str = "TF_PLUGIN_CACHE_MAY_BREAK_DEPENDENCY_LOCK_FILE";
/// The retry interval for locking a cache that another agent is using.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of components in the path of a cached package.
const PACKAGE_DEPTH: usize = 5;
/// The maximum size of a CLI configuration file.
const CONFIGURATION_MAX: u64 = 1 << 20;

/// A queue for each cache directory.
#[derive(Debug, Default)]
pub struct Caches(Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>);

/// Exclusive access to a cache for `init`. Released on drop.
#[derive(Debug)]
pub struct CacheLock {
    /// The locked directory, or `None` if it cannot be locked.
    _directory: Option<File>,
    _queue: OwnedMutexGuard<()>,
    path: PathBuf,
    /// The packages that the cache had when it was locked, or `None` if they could not be listed.
    packages: Option<BTreeSet<String>>,
    /// The variable that `init` needs, unless the operator has set it.
    pub variable: Option<(&'static str, &'static str)>,
}

impl Caches {
    /// Waits until an `init` with this environment may run. Returns `None` if the environment uses no cache.
    pub async fn init_lock(&self, env: &[(String, String)]) -> Option<CacheLock> {
        let variable = env_var(env, TRUST_CACHE_VARIABLE).is_none().then_some((TRUST_CACHE_VARIABLE, "1"));
        let env = env.to_vec();
        let open_cache = move || cache_directory(&env).map(|path| (File::open(&path).ok(), path));
        let (directory, path) = runtime::spawn_blocking(open_cache).await?;
        let queue = Arc::clone(self.0.lock().entry(path.clone()).or_default());
        let queue = queue.lock_owned().await;
        while directory.as_ref().is_some_and(|it| matches!(it.try_lock(), Err(TryLockError::WouldBlock))) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let cache = path.clone();
        let packages = runtime::spawn_blocking(move || packages(&cache).ok()).await;
        Some(CacheLock { _directory: directory, _queue: queue, path, packages, variable })
    }
}

impl CacheLock {
    /// Removes the packages that an `init` with this output added, and releases the cache. Blocks on disk I/O.
    pub fn remove_new_packages(self, stdout: &str) -> io::Result<()> {
        let Some(old_packages) = &self.packages else { return Ok(()) };
        // A Terraform that an operator runs takes no lock, and may have added others meanwhile.
        for package in packages(&self.path)?.difference(old_packages).filter(|package| has_installed(stdout, package)) {
            releases::remove_path(&Directory::open_following_symlink(&self.path)?, package)?;
        }
        Ok(())
    }
}

/// Whether `init` began to install this package, as in `- Installing hashicorp/null v3.3.0...`.
fn has_installed(stdout: &str, package: &str) -> bool {
    let [_host, namespace, name, version, _platform] = package.split('/').collect::<Vec<_>>()[..] else { return false };
    let release = format!("{namespace}/{name} v{version}");
    let mut suffixes =
        stdout.lines().filter_map(|line| Some(line.split_once("Installing ")?.1.split_once(&release)?.1));
    suffixes.any(|suffix| suffix.starts_with("...") || suffix.starts_with(' '))
}

/// Lists a cache's packages, each as `<host>/<namespace>/<type>/<version>/<platform>`. Symlinks are not followed.
fn packages(cache: &Path) -> io::Result<BTreeSet<String>> {
    let mut paths = if cache.try_exists()? { vec![PathBuf::new()] } else { Vec::new() };
    for _ in 0..PACKAGE_DEPTH {
        for parent in std::mem::take(&mut paths) {
            let entries = match std::fs::read_dir(cache.join(&parent)) {
                // Such as `lost+found`. No `init` has added anything there.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => continue,
                entries => entries?.collect::<io::Result<Vec<_>>>()?,
            };
            let directories = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            paths.extend(directories.map(|entry| parent.join(entry.file_name())));
        }
    }
    Ok(paths.iter().filter_map(|path| path.to_str()).map(str::to_owned).collect_set())
}

fn env_var<'a>(env: &'a [(String, String)], name: &str) -> Option<&'a str> {
    env.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
}

/// Returns the cache directory from the environment, or from the Terraform or OpenTofu CLI configuration. Blocks on
/// disk I/O.
fn cache_directory(env: &[(String, String)]) -> Option<PathBuf> {
    if let Some(directory) = env_var(env, CACHE_DIR_VARIABLE) {
        return Some(directory.into());
    }
    let config_file = env_var(env, "TF_CLI_CONFIG_FILE").or_else(|| env_var(env, "TERRAFORM_CONFIG"));
    let files: Vec<PathBuf> = if let Some(file) = config_file {
        vec![file.into()]
    } else {
        let home = Path::new(env_var(env, "HOME")?);
        [".tofurc", ".terraformrc", ".config/opentofu/tofurc"].map(|name| home.join(name)).into()
    };
    let configured_dir =
        files.iter().filter_map(|file| read_regular(file, CONFIGURATION_MAX).ok()).find_map(|text| {
            let setting_pattern = Regex::new(r#"(?m)^[\s{,]*"?plugin_cache_dir"?\s*[=:]\s*"([^"]+)""#).ok()?;
            Some(setting_pattern.captures(&String::from_utf8_lossy(&text))?[1].to_owned())
        })?;
    let variable_pattern = Regex::new(r"\$\{(\w+)\}|\$(\w+)").ok()?;
    let expanded = variable_pattern.replace_all(&configured_dir, |captures: &regex::Captures<'_>| {
        env_var(env, captures[0].trim_matches(['$', '{', '}'])).unwrap_or_default().to_owned()
    });
    Some(expanded.into_owned().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[tokio::test]
    async fn init_is_serialized_per_plugin_cache_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (
            env(&[(CACHE_DIR_VARIABLE, dir.path().to_str().unwrap())]),
            env(&[(CACHE_DIR_VARIABLE, "/b"), (TRUST_CACHE_VARIABLE, "0")]),
        );
        let (caches, of_another_agent) = (Caches::default(), Caches::default());
        let first = caches.init_lock(&a).await.unwrap();
        assert_eq!(first.variable, Some((TRUST_CACHE_VARIABLE, "1")));
        for second in [&caches, &of_another_agent] {
            assert!(tokio::time::timeout(POLL_INTERVAL, second.init_lock(&a)).await.is_err(), "the second waits");
        }
        assert_eq!(caches.init_lock(&b).await.unwrap().variable, None, "another directory does not");
        drop(first);
        assert!(of_another_agent.init_lock(&a).await.is_some());
        assert!(caches.init_lock(&[]).await.is_none());
    }

    #[tokio::test]
    async fn only_the_packages_that_an_init_added_are_removed() {
        let cache = tempfile::tempdir().unwrap();
        let add = |package: &str| {
            let file = cache.path().join("example.com/acme").join(package).join("terraform-provider");
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, "").unwrap();
            file
        };
        let old = add("dns/1.0.0/linux_amd64");
        let env = env(&[(CACHE_DIR_VARIABLE, cache.path().to_str().unwrap())]);
        let lock = Caches::default().init_lock(&env).await.unwrap();
        let new = ["dns/1.0.0/linux_arm64", "dns/1.1.0/linux_amd64", "lb/1.0.0/linux_amd64"].map(add);
        let foreign = add("lb/1.0/linux_amd64");
        let stdout = "- Installing example.com/acme/dns v1.0.0...\n- Installing example.com/acme/dns v1.1.0...\n\
                      - Installing example.com/acme/lb v1.0.0 to the shared cache directory...\n";
        lock.remove_new_packages(stdout).unwrap();
        assert!(old.exists() && foreign.exists());
        assert!(new.iter().all(|file| !file.parent().unwrap().exists()));
    }

    #[test]
    fn the_cli_configuration_may_name_the_cache() {
        let home = tempfile::tempdir().unwrap();
        let text = "# plugin_cache_dir = \"/old\"\nplugin_cache_dir = \"$HOME/cache\"\n";
        std::fs::write(home.path().join(".terraformrc"), text).unwrap();
        let own = ("HOME", home.path().to_str().unwrap());
        assert_eq!(cache_directory(&env(&[own])), Some(home.path().join("cache")));
        assert_eq!(cache_directory(&env(&[own, ("TF_CLI_CONFIG_FILE", "/none")])), None);
        assert_eq!(cache_directory(&env(&[own, (CACHE_DIR_VARIABLE, "/a")])), Some("/a".into()));
    }
}
