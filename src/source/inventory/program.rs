//! Lists the instances that a program prints.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_util::sync::DropGuard;

use super::lister::{Failure, Host, InstanceList, Lister, PollEnvironment, PollResult, ProgramOutput, blocking};
use super::output;
use crate::limit::Limit;

/// Shells that treat a carriage return as part of a line's last word.
const SHELLS: [&str; 5] = ["sh", "bash", "dash", "ksh", "zsh"];
/// How much of a script is searched for the end of its first line.
const HEAD_BYTES: u64 = 4096;

/// The program of one inventory.
pub(super) struct Program {
    pub(super) argv: Vec<String>,
    pub(super) host: Arc<dyn Host>,
}

impl Lister for Program {
    fn address(&self) -> String {
        self.argv.first().cloned().unwrap_or_default()
    }

    fn list(&self, _: Option<DropGuard>) -> BoxFuture<'_, Result<PollResult, Failure>> {
        Box::pin(async {
            let environment = self.host.environment().await?;
            let failure = match self.run(&*environment).await {
                Ok(list) => return Ok(PollResult { list, watch: None }),
                Err(failure) => failure,
            };
            // Health reports omit the program's output.
            if let Some(limit) = Limit::from_error(&failure.excerpt) {
                return Err(failure.with_advice(limit.symptom()));
            }
            let argv = self.argv.clone();
            let path = environment.variable("PATH").unwrap_or_default();
            if blocking(move || Ok(has_crlf(&argv, &path))).await? {
                return Err(failure.with_advice("the script has CRLF line endings: save it with LF"));
            }
            Err(failure)
        })
    }
}

impl Program {
    async fn run(&self, environment: &dyn PollEnvironment) -> Result<InstanceList, Failure> {
        let ProgramOutput { stdout, stderr } = environment.run(&self.argv, &[]).await?;
        blocking(move || Ok(output::parse(stdout))).await?.map_err(|error| {
            let failure = Failure::new(format_args!("{} did not print a valid list", self.address()));
            failure.with_output(&environment.redact(&error.to_string())).with_output_tail(&stderr)
        })
    }
}

/// Whether the command is a script that fails because of Windows line endings. `path` is the search path.
fn has_crlf(argv: &[String], path: &str) -> bool {
    let Some((program, arguments)) = argv.split_first() else { return false };
    if SHELLS.iter().any(|shell| Path::new(program).ends_with(shell)) {
        let script = arguments.iter().find(|argument| !argument.starts_with('-'));
        return script.and_then(|script| first_line(Path::new(script))).is_some_and(|line| line.ends_with(b"\r"));
    }
    let directories = if program.contains('/') { vec![PathBuf::new()] } else { std::env::split_paths(path).collect() };
    let line = directories.iter().find_map(|directory| first_line(&directory.join(program)));
    line.is_some_and(|line| line.starts_with(b"#!") && line.ends_with(b"\r"))
}

fn first_line(file: &Path) -> Option<Vec<u8>> {
    if !file.is_file() {
        return None;
    }
    let mut head = Vec::new();
    std::fs::File::open(file).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    head.truncate(head.iter().position(|byte| *byte == b'\n')?);
    Some(head)
}
