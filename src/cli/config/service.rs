//! Checks whether the systemd service could write the paths in its configuration.
//!
//! `config check` runs outside the unit's sandbox, and often as root, so its own access says little about the agent's.

use std::path::{Path, PathBuf};
use std::process::Command;

use procfs::process::Process;
use quorate_api::Addr;
use quorate_daemon::start_problem::StartProblem;

use crate::cli::config_args::ConfigArgs;
use crate::cli::env::Environment;

const UNIT: &str = "quorate.service";
/// The settings for directories that systemd creates and gives to the service user, and their parent directories.
const MANAGED_DIRECTORIES: [(&str, &str); 4] = [
    ("StateDirectory", "/var/lib"),
    ("LogsDirectory", "/var/log"),
    ("CacheDirectory", "/var/cache"),
    ("RuntimeDirectory", "/run"),
];

/// Returns a problem for each path that the service cannot write, if these are the service's configuration files.
pub(super) fn problems(config: &ConfigArgs, environment: &Environment) -> Vec<StartProblem> {
    let files: Vec<PathBuf> = config.files.iter().map(|file| environment.cwd.join(file)).collect();
    let Some(unit) = Unit::query().filter(|unit| unit.loads(&files) && unit.sees_host_files()) else {
        return Vec::new();
    };
    let cwd = Path::new("/").join(unit.value("WorkingDirectory").trim_start_matches('!'));
    let check = quorate_config::check(&files, &config.overrides(), &environment.env, &environment.hostname, &cwd);
    let Some(settings) = check.settings else { return Vec::new() };
    let describe = |what: &str, path: &Path| {
        let reason = unit.write_error(&cwd.join(path))?;
        Some(format!("{UNIT} cannot write {what} {}: {reason}", path.display()))
    };

    let audit_file = settings.api.audit.as_ref().and_then(|audit| audit.file.as_ref());
    let audit_problem = audit_file
        .and_then(|file| describe("the audit trail", &file.path))
        .map(if unit.is_in_effect() { StartProblem::error } else { StartProblem::warning });
    // These are only warnings: the service's flags may override them, or no task may need them.
    let mut paths =
        vec![("the data directory", &settings.data_dir), ("the working directory", &settings.runs.working_dir)];
    if let Addr::Unix(socket) = &settings.api.addr {
        paths.push(("the API socket", socket));
    }
    let warnings = paths.into_iter().filter_map(|(what, path)| describe(what, path)).map(StartProblem::warning);
    audit_problem.into_iter().chain(warnings).collect()
}

/// The unit's properties, including drop-ins, as `systemctl show` prints them.
struct Unit(String);

impl Unit {
    fn query() -> Option<Self> {
        let output = Command::new("systemctl").args(["show", UNIT]).output().ok()?;
        output.status.success().then(|| Self(String::from_utf8_lossy(&output.stdout).into_owned()))
    }

    fn value(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    /// Returns the items of a list, in which systemd quotes those that contain spaces.
    fn list(&self, name: &str) -> Vec<&str> {
        let parts = self.value(name).split('"').enumerate();
        parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() }).collect()
    }

    fn loads(&self, files: &[PathBuf]) -> bool {
        let arguments = || self.value("ExecStart").split([' ', '=']).map(Path::new).filter(|path| path.is_absolute());
        files.iter().all(|file| arguments().any(|argument| resolve_links(argument) == resolve_links(file)))
    }

    /// Whether a path names the same file for the service as for this process.
    fn sees_host_files(&self) -> bool {
        ["RootDirectory", "RootImage", "BindPaths", "TemporaryFileSystem"]
            .iter()
            .all(|name| self.value(name).is_empty())
    }

    /// Whether the service is running in its sandbox, with no edit pending. An installed unit may be unused, and
    /// systemd omits the sandbox in containers that forbid it.
    fn is_in_effect(&self) -> bool {
        let mounts = self.value("MainPID").parse().ok().and_then(|pid| Process::new(pid).ok()?.mountinfo().ok());
        let root = mounts.into_iter().flatten().rfind(|mount| mount.mount_point == Path::new("/"));
        root.is_some_and(|root| root.mount_options.contains_key("ro")) && self.value("NeedDaemonReload") == "no"
    }

    /// Returns why the service cannot write or create a path, and how to fix that.
    fn write_error(&self, configured: &Path) -> Option<String> {
        let path = &resolve_links(configured);
        let is_managed = MANAGED_DIRECTORIES.iter().any(|(name, parent)| {
            self.list(name).iter().any(|dir| path.starts_with(resolve_links(&Path::new(parent).join(dir))))
        });
        // The sandbox does not cover these, and a link such as /dev/stdout has another target in the service.
        if is_managed || ["/dev", "/proc"].iter().any(|dir| configured.starts_with(dir) || path.starts_with(dir)) {
            return None;
        }
        if self.is_read_only(path) {
            return Some(
                "the unit makes it read-only. Add the directory to ReadWritePaths with `systemctl edit quorate`"
                    .to_owned(),
            );
        }
        let existing = path.ancestors().find(|ancestor| ancestor.exists())?;
        self.is_denied(existing)
            .then(|| format!("give the user {} write access to {}", self.value("User"), existing.display()))
    }

    fn is_read_only(&self, path: &Path) -> bool {
        let mut writable = self.list("ReadWritePaths");
        if self.value("PrivateTmp") != "no" {
            writable.extend(["/tmp", "/var/tmp"]);
        }
        if self.value("ProtectHome") == "no" {
            writable.extend(["/home", "/root", "/run/user"]);
        }
        let contains_path = |dir: &str| path.starts_with(resolve_links(Path::new(dir.trim_start_matches(['-', '+']))));
        self.value("ProtectSystem") == "strict" && !writable.into_iter().any(contains_path)
    }

    /// Tests write access as the service user. Returns false if that is impossible, as it is for anyone but root.
    fn is_denied(&self, path: &Path) -> bool {
        let has_more_access =
            ["SupplementaryGroups", "AmbientCapabilities"].iter().any(|name| !self.value(name).is_empty());
        let mut test = Command::new("setpriv");
        test.args(["--reuid", self.value("User"), "--regid", self.value("Group"), "--init-groups", "test", "!", "-w"]);
        !has_more_access && test.arg(path).output().is_ok_and(|output| output.status.success())
    }
}

/// Resolves symbolic links in the part of a path that exists.
fn resolve_links(path: &Path) -> PathBuf {
    let resolve = |ancestor: &Path| {
        let mut resolved = ancestor.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(ancestor).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}
