//! Runs a command, with its input on standard input and in a file.

use std::ffi::OsString;
use std::path::Path;

use super::Runner;
use super::exec::{OutputKind, ProcessResult, end_span, join_trace};
use super::stopped::Stopped;
use crate::guardian::{Cause, Exit, RunKey, Spawn};
use crate::rules::Rules;
use crate::task::Start;
use crate::terraform::directory::Directory;

/// The part of a failed command's output that its event contains, in bytes.
const ERROR_TAIL: usize = 2 * 1024;
/// The file with the input, in the directory of the task.
const INPUT: &str = "input.json";

impl Runner {
    /// Writes the input and prepares the process.
    pub(super) async fn prepare_command(&self, start: &Start, argv: &[String]) -> Result<Box<Spawn>, Stopped> {
        let secrets = self.secrets(start).await?;
        let input = start.document().to_string().into_bytes();
        let dir = start.spec.working_dir.clone();
        let file = dir.join(INPUT);
        let (bytes, shared) = (input.clone(), secrets.clone());
        // This file is for people, and for programs that do not read standard input. It is private, because it may
        // contain secrets.
        let write = move || {
            let written = Directory::open(&dir).and_then(|directory| directory.replace(INPUT, &bytes));
            written.map_err(|error| error.to_string()).and_then(|_| shared.chown_directory())
        };
        let written = tokio::task::spawn_blocking(write).await;
        written.map_err(|error| error.to_string()).flatten().map_err(Stopped::Failed)?;
        let mut spawn =
            Spawn::new(RunKey::new(start.task.as_str(), start.run.uuid()), argv.iter().map(OsString::from), ".");
        spawn.env = self.environment.of_run(&start.spec, &secrets);
        spawn.env.push(("QUORATE_INPUT".into(), absolute(&file).into()));
        spawn.env.extend(start.scheduled_time().map(|time| ("QUORATE_SCHEDULED_TIME".into(), time.into())));
        spawn.launch = secrets.launch();
        spawn.stdin = input;
        spawn.grace = start.spec.grace;
        Ok(Box::new(spawn))
    }

    pub(super) async fn command(&self, start: &Start, spawn: Box<Spawn>) -> Result<(), Stopped> {
        let program = spawn.argv.first().map(|program| program.to_string_lossy().into_owned()).unwrap_or_default();
        let span = self.observers.traces.span(start.run, "command");
        let mut spawn = spawn;
        join_trace(&mut spawn.env, &span);
        let ended = self.exec(*spawn, start, OutputKind::Text, &mut |_, _, _| {}).await;
        end_span(span, &ended, &[0]);
        let ended = ended?;
        match (&ended.by, ended.exit) {
            (Cause::Itself, Exit::Code(0)) => Ok(()),
            (Cause::Itself, exit) => Err(Stopped::Failed(with_tail(&format!("{program} ended with {exit}"), &ended))),
            (_, Exit::Code(status)) if start.succeeds_although_stopped(status, Rules::default()) => Ok(()),
            (by, _) => Err(Stopped::Interrupted(by.to_string())),
        }
    }
}

/// Adds the end of the output to an error of a command.
pub(super) fn with_tail(text: &str, ended: &ProcessResult) -> String {
    let said = ended.said();
    let tail = &said[said.ceil_char_boundary(said.len().saturating_sub(ERROR_TAIL))..];
    if tail.is_empty() { text.to_owned() } else { format!("{text}: {tail}") }
}

fn absolute(path: &Path) -> std::path::PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
