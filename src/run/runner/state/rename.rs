//! Implements `quorate state move` for external backends. A manual run of the new task moves the state from the old
//! task's workspace.

use std::path::PathBuf;

use quorate_core::records::WORKSPACE;
use quorate_core::state::{StateFile, rename};
use quorate_core::task::Outcome;
use quorate_core::task::manual::{ManualResult, ManualRun};
use quorate_core::workspace::BackendAccess;
use quorate_guardian::Exit;
use quorate_terraform::directory::Directory;
use quorate_terraform::last_backend;
use quorate_terraform::steps::PREVIOUS_STATE_FILE;

use crate::runner::attempt_error::{AttemptError, blocking};
use crate::runner::working_dir::WorkingDir;

/// The state file name in a `local` backend workspace, before and after the move.
const LOCAL_FILE: (&str, &str) = ("terraform.tfstate", "terraform.tfstate.moved");
/// Maximum size of a local state file, in bytes.
const LOCAL_MAX: u64 = 256 << 20;

/// Moves one task's state to another task.
pub(in crate::runner) struct StateMove<'a> {
    pub(in crate::runner) workspace: &'a WorkingDir<'a>,
    pub(in crate::runner) access: BackendAccess,
    pub(in crate::runner) source_task: &'a str,
}

impl StateMove<'_> {
    /// Moves the state. The old state is removed last, so a retry completes an interrupted move.
    pub(in crate::runner) async fn run(&self) -> Result<(Outcome, ManualResult), AttemptError> {
        let (WorkingDir { run, state, .. }, source_task) = (self.workspace, self.source_task);
        let (target_task, kind) = (&run.start.task, &state.backend.kind);
        let conflict = |reason: String| Ok((Outcome::Failure(reason.clone()), ManualResult::Conflict(reason)));
        let workspace_list =
            if state.has_workspaces() { self.exec(&["workspace", "list"], None).await? } else { Vec::new() };
        let workspace_exists = String::from_utf8_lossy(&workspace_list).lines().any(|line| line.trim() == source_task);
        let content = if workspace_exists {
            self.exec(&["state", "pull"], Some(source_task)).await?
        } else {
            self.read_local().await?
        };
        if content.trim_ascii().is_empty() {
            return conflict(format!(
                "backend \"{kind}\" has no state for '{source_task}'. {}",
                ManualRun::other_backend_hint(source_task)
            ));
        }
        if !self.is_current(&content).await? {
            return conflict(format!(
                "backend \"{kind}\" has only an old copy of the state of '{source_task}'. {}",
                ManualRun::other_backend_hint(source_task)
            ));
        }
        let content = match rename::for_task(&content, source_task, target_task) {
            Ok(content) => content,
            Err(error) => {
                return conflict(format!(
                    "the addresses in the state of '{source_task}' cannot be changed, because {error}"
                ));
            }
        };
        let target_state = self.exec(&["state", "pull"], None).await?;
        let lineage = |content: &[u8]| StateFile::read(content).version().map(|it| it.lineage);
        let is_empty = target_state.trim_ascii().is_empty() || !StateFile::read(&target_state).has_managed_resources();
        if !is_empty && lineage(&target_state) != lineage(&content) {
            return conflict(format!("task '{target_task}' has a state with resources of its own"));
        }
        if is_empty {
            let (dir, secrets) = (run.dir().to_owned(), run.secrets.clone());
            let write_state = move || last_backend::put_state(&dir, &content).map_err(|error| error.to_string());
            blocking(move || write_state().and_then(|()| secrets.chown_directory())).await?;
            self.exec(&["state", "push", "-force", PREVIOUS_STATE_FILE], None).await?;
        }
        if workspace_exists {
            self.exec(&["workspace", "delete", "-force", source_task], None).await?;
        } else {
            let dir = self.local_directory();
            let rename_old_state = move || Directory::open_existing(&dir)?.rename(LOCAL_FILE.0, LOCAL_FILE.1);
            blocking(move || rename_old_state().map_err(|error| format!("the old state cannot be removed: {error}")))
                .await?;
        }
        Ok((Outcome::Success, ManualResult::Moved))
    }

    /// Whether the old task's record allows `content`, which the run's backend has under that name.
    async fn is_current(&self, content: &[u8]) -> Result<bool, AttemptError> {
        let WorkingDir { run, terraform, .. } = self.workspace;
        let key = WORKSPACE.register.key(self.source_task);
        let stored = run.wait_for(terraform.revisions.replica.get(&key)).await?.map_err(AttemptError::failed)?;
        let record = stored.and_then(|bytes| WORKSPACE.decode(&bytes)).filter(|it| it.location().is_some());
        Ok(record
            .is_none_or(|it| it.is_located_at(&self.access) || it.accepts(Some(&StateFile::read(content).outline()))))
    }

    /// Returns the output of a command that must succeed.
    async fn exec(&self, args: &[&str], workspace: Option<&str>) -> Result<Vec<u8>, AttemptError> {
        let (name, (command, arguments)) = (args[..2].join(" "), args.split_at(2));
        let (result, stdout) =
            self.workspace.command(&[command, &["-no-color"], arguments].concat(), &name, workspace).await?;
        if result.exit == Exit::Code(0) {
            Ok(stdout)
        } else {
            Err(AttemptError::Failed(format!("terraform {name}: {}", result.redacted_output())))
        }
    }

    /// Returns the `local` backend's default state location, in the old task's directory next to the new one.
    fn local_directory(&self) -> PathBuf {
        self.workspace.run.dir().with_file_name(self.source_task).join("terraform.tfstate.d").join(self.source_task)
    }

    /// Reads the local state file. The result is empty if the file does not exist.
    async fn read_local(&self) -> Result<Vec<u8>, AttemptError> {
        if self.workspace.state.backend.kind != "local" {
            return Ok(Vec::new());
        }
        let dir = self.local_directory();
        blocking(move || match Directory::open_existing(&dir).and_then(|it| it.read(LOCAL_FILE.0, LOCAL_MAX)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            result => result.map_err(|error| format!("the state in {} cannot be read: {error}", dir.display())),
        })
        .await
    }
}
