//! One hash of everything that a run depends on. If it is the same as in the last successful run, a take-over does not
//! run the task.
//!
//! The first release hashed a module in another way. While its stored hash fits the run, that hash is the fingerprint, so
//! that neither an upgrade nor the next leader of that release runs the task. It did not cover data that only triggers
//! a task, so a task with such data runs once.

use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tracing::debug;

use super::Runner;
use crate::task::spec::{TerraformWork, Work};
use crate::task::{Fingerprint, MODULE_HASH, Start};
use crate::terraform::directory::open_regular;
use crate::terraform::fingerprint::{fingerprint, of_first_release, with_module};
use crate::terraform::{Chosen, DefaultBackend, backend, backend_http, workspace};

/// Programs up to this size are hashed. With a larger program the fingerprint is unknown.
const PROGRAM_MAX: u64 = 64 << 20;

impl Runner {
    /// The fingerprint of a run. `None`: it is unknown, so the task must run.
    pub(super) async fn fingerprint(&self, start: &Start) -> Option<Fingerprint> {
        let watched = start.inputs.only_watched(&start.spec);
        let found = match &start.spec.work {
            Work::Command { argv } => self.of_command(start, argv).await,
            Work::Terraform(work) => self.of_module(start, work, start.unless.filter(|_| watched.is_none())).await,
        };
        let found = found.map(|found| with_watched(found, watched.as_ref()));
        found
            .inspect_err(|why| {
                debug!(task = start.task.as_str(), reason = why, why, "the inputs of the run cannot be hashed");
            })
            .ok()
    }

    /// The fingerprint of a command includes the agent, because the effect of a command may be only on its machine. So
    /// another agent runs it again.
    async fn of_command(&self, start: &Start, argv: &[String]) -> Result<Fingerprint, String> {
        let mut hasher = blake3::Hasher::new();
        let mut add = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        add(self.me.as_str().as_bytes());
        for word in argv {
            add(word.as_bytes());
        }
        let document = start.inputs.document(&start.spec);
        add(serde_json::to_string(&document).map_err(|error| error.to_string())?.as_bytes());
        let secrets = self.secrets(start).await.map_err(|stopped| stopped.text().to_owned())?.stable();
        for (name, value) in &secrets.set {
            add(name.as_bytes());
            add(value.as_bytes());
        }
        let program = argv.first().map(PathBuf::from).filter(|program| program.components().count() > 1);
        let Some(program) = program else { return Ok(*hasher.finalize().as_bytes()) };
        let hash = move || with_program(hasher, &program).map_err(|error| format!("{}: {error}", program.display()));
        tokio::task::spawn_blocking(hash).await.map_err(|error| error.to_string())?
    }

    /// `stored`: the fingerprint of the last successful run, which the first release may have made.
    async fn of_module(
        &self,
        start: &Start,
        work: &TerraformWork,
        stored: Option<Fingerprint>,
    ) -> Result<Fingerprint, String> {
        let secrets = self.secrets(start).await.map_err(|stopped| stopped.text().to_owned())?.stable();
        let configured = secrets.settings.backend.as_ref();
        let in_files = configured.map_or(!self.state.kept && self.state.consul.is_none(), |own| own.kind == "local");
        if self.state.clustered && in_files {
            return Err("the state is in files that other agents may not have".to_owned());
        }
        let consul = self.stable_consul_access();
        let default = match (&consul, self.state.kept) {
            (_, true) => DefaultBackend::Cluster(Chosen { backend: backend_http::backend(), ..Chosen::default() }),
            (Some(access), false) => DefaultBackend::Consul(access.clone()),
            (None, false) => DefaultBackend::Local,
        };
        let plain = backend::choose(configured, consul.as_ref(), &default);
        let mut state = plain.clone();
        let work = secrets.work(work).clone();
        let binary =
            self.terraform.binary(&self.environment.own).await.map_err(|_| "there is no Terraform".to_owned())?;
        let inputs = Self::inputs(start);
        let (spec, settings) = (secrets.spec.clone(), secrets.settings.clone());
        let module = self.terraform.revisions.of(start.run).map(|revision| revision.module_hash());
        let hash = move || {
            state.env.extend(workspace::by_env(&spec, &work, &settings).map_err(|error| error.to_string())?);
            let now = match module {
                Some(Some(module)) => with_module(&module, &spec, &work, &inputs, &binary, &settings, &state)?,
                Some(None) => return Err("the module is too large, or may read files outside of it".to_owned()),
                None => fingerprint(&spec, &work, &inputs, &binary, &settings, &state)?,
            };
            let first = || of_first_release(&spec, &work, &inputs, &binary, &settings, &plain);
            Ok(stored.filter(|stored| *stored != now && first() == Ok(*stored)).unwrap_or(now))
        };
        tokio::task::spawn_blocking(hash).await.map_err(|error| error.to_string())?
    }
}

/// Adds the content of a program. The run waits for this, and reading a large one into memory takes longer than hashing it.
fn with_program(mut hasher: blake3::Hasher, program: &Path) -> io::Result<Fingerprint> {
    let file = open_regular(program, PROGRAM_MAX)?;
    hasher.update(&file.limit().to_le_bytes());
    // BLAKE3 is fastest with large pieces.
    io::copy(&mut io::BufReader::with_capacity(1 << 18, file), &mut hasher)?;
    Ok(*hasher.finalize().as_bytes())
}

/// Adds the data that only triggers the task. A change of it needs a run, even if no input of the task has changed.
fn with_watched(found: Fingerprint, watched: Option<&Value>) -> Fingerprint {
    let Some(watched) = watched else { return found };
    let mut hasher = blake3::Hasher::new();
    hasher.update(&found);
    hasher.update(watched.to_string().as_bytes());
    let mut whole = *hasher.finalize().as_bytes();
    whole[..MODULE_HASH].copy_from_slice(&found[..MODULE_HASH]);
    whole
}
