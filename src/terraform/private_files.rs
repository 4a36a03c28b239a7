//! Keeps other users from reading the states, plans and logs that Terraform writes in a task directory.
//!
//! Terraform creates them according to the umask. Neither the umask nor the directory's mode can be stricter, because
//! other programs read what modules write. Terraform keeps the mode of a file that exists.

use std::ffi::OsStr;
use std::io;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FileType, Mode};

use super::directory::Directory;
use super::env::LOG_FILE;
use super::{PLAN_FILE, durable};

/// Removes other users' access to Terraform's files, and to `local_state` if it is in the task directory. Follows no
/// link, and blocks on disk I/O.
pub fn restrict(dir: &Path, local_state: Option<&Path>) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    let names = directory.names()?.collect::<io::Result<Vec<_>>>()?;
    let mut paths: Vec<_> = names.into_iter().filter(|name| is_private(name)).map(Into::into).collect();
    // The backend's arguments may be secrets.
    paths.push(Path::new(".terraform").join("terraform.tfstate"));
    if let Some(state) = local_state.and_then(|path| path.strip_prefix(dir).ok()) {
        paths.extend([state.to_owned(), state.with_added_extension("backup")]);
        // A workspace's directory is closed before it has a state.
        paths.extend(state.parent().filter(|_| state.ends_with("terraform.tfstate")).map(Path::to_owned));
    }
    paths.iter().map(|path| restrict_path(&directory, path)).fold(Ok(()), Result::and)
}

fn is_private(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_copy_of =
        |original: &str| name.strip_prefix(original).is_some_and(|it| it.is_empty() || it.starts_with('.'));
    name.ends_with(".tfstate")
        || name.contains(".tfstate.") && name.ends_with(".backup")
        || ["terraform.tfstate", PLAN_FILE, LOG_FILE, "crash.log"].into_iter().any(is_copy_of)
}

fn restrict_path(directory: &Directory, path: &Path) -> io::Result<()> {
    let mut components = path.components().skip_while(|component| *component == Component::CurDir);
    let Some(Component::Normal(name)) = components.next() else { return Ok(()) };
    let rest: PathBuf = components.collect();
    if !rest.as_os_str().is_empty() {
        return directory.subdir(&name.to_string_lossy()).map_or(Ok(()), |subdir| restrict_path(&subdir, &rest));
    }
    let Some(file) = durable::open(directory, Path::new(name))? else { return Ok(()) };
    let stat = rustix::fs::fstat(&file)?;
    // A run with fewer privileges may have linked a file that is not its own.
    let is_hard_link = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && stat.st_nlink > 1;
    if stat.st_mode & 0o007 != 0 && !is_hard_link {
        rustix::fs::fchmod(&file, Mode::from_raw_mode(stat.st_mode & 0o7770))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn write(path: &Path) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
        for (path, mode) in [(path, 0o644), (path.parent().unwrap(), 0o755)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    }

    fn is_open(path: &Path) -> bool {
        path.metadata().unwrap().permissions().mode() & 0o007 != 0
    }

    #[test]
    fn only_the_files_of_terraform_are_closed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("task");
        let closed = "terraform.tfstate terraform.tfstate.1700000000.backup errored.tfstate quorate.tfplan terraform.log \
                      terraform.log.1 crash.log .terraform/terraform.tfstate out/fw.json out/fw.json.backup";
        let open =
            "servers.cfg terraform.login.cfg fw.tfstate-summary.html out/servers.cfg .terraform/modules/m/servers.cfg";
        let states = "terraform.tfstate.d/fw/terraform.tfstate states/fw/terraform.tfstate";
        [closed, open, states].iter().flat_map(|names| names.split(' ')).for_each(|name| write(&dir.join(name)));
        fs::set_permissions(dir.join("terraform.tfstate.d"), fs::Permissions::from_mode(0o755)).unwrap();
        for local_state in ["./out/fw.json", "states/fw/terraform.tfstate", "terraform.tfstate"] {
            restrict(&dir, Some(&dir.join(local_state))).unwrap();
        }
        for name in closed.split(' ').chain(["terraform.tfstate.d", "states/fw"]) {
            assert!(!is_open(&dir.join(name)), "{name}");
        }
        for name in open.split(' ').chain(["", "out", ".terraform"]) {
            assert!(is_open(&dir.join(name)), "{name}");
        }
    }

    #[test]
    fn nothing_outside_the_task_directory_is_changed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("task");
        let outside = root.path().join("other/terraform.tfstate");
        write(&outside);
        write(&dir.join("main.tf"));
        symlink(&outside, dir.join("terraform.log")).unwrap();
        symlink("../other", dir.join("terraform.tfstate.d")).unwrap();
        symlink("../other", dir.join(".terraform")).unwrap();
        restrict(&dir, Some(&dir.join("../other/terraform.tfstate"))).unwrap();
        fs::hard_link(&outside, dir.join("errored.tfstate")).unwrap();
        restrict(&dir, None).unwrap();
        assert!(is_open(&outside) && is_open(outside.parent().unwrap()));
    }
}
