//! A hash of everything that a run depends on. If it matches the last successful run, the task is not rerun after a
//! failover.
//!
//! The first release hashed modules differently. As long as a stored legacy hash matches the run, it remains the
//! fingerprint, so that neither an upgrade nor a later leader on that release reruns the task. The legacy hash did not
//! cover trigger-only data, so a task with such data runs once.

use std::io;
use std::path::{Path, PathBuf};

use quorate_base::runtime;
use quorate_core::attempt::fingerprint::{for_command, with_watched};
use quorate_core::definition::Fingerprint;
use quorate_core::definition::spec::{TerraformWork, Work};
use quorate_terraform::directory::open_regular;
use quorate_terraform::fingerprint::{fingerprint, from_module_hash, legacy_fingerprint};
use quorate_terraform::{Inputs, workspace};
use tracing::debug;

use super::run_context::RunContext;
use super::secrets::Environment;
use super::state::access::StateAccess;
use super::terraform_tools::TerraformTools;

/// Programs up to this size are hashed. With a larger program the fingerprint is unknown.
const PROGRAM_MAX: u64 = 64 << 20;

/// Hashes what one run depends on.
#[derive(Clone, Copy)]
pub(super) struct InputHasher<'a> {
    pub(super) run: &'a RunContext<'a>,
    pub(super) environment: &'a Environment,
    pub(super) terraform: &'a TerraformTools,
    pub(super) state: &'a StateAccess,
}

impl InputHasher<'_> {
    /// Returns the run's fingerprint, or `None` if it is unknown and the task must run.
    pub(super) async fn fingerprint(&self) -> Option<Fingerprint> {
        let start = self.run.start;
        let trigger_data = start.inputs.trigger_only_data(&start.spec);
        let hash = match &start.spec.work {
            Work::Command { argv } => self.hash_command(argv).await,
            Work::Terraform(work) => {
                self.hash_module(work, start.skip_if_fingerprint.filter(|_| trigger_data.is_none())).await
            }
        };
        let hash = hash.map(|hash| with_watched(start, hash));
        hash.inspect_err(|error| {
            debug!(task = start.task.as_str(), reason = error, "failed to hash run inputs");
        })
        .ok()
    }

    async fn hash_command(&self, argv: &[String]) -> Result<Fingerprint, String> {
        let secrets = self.run.secrets.clone().for_comparison();
        let env = secrets.env_vars.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let hasher = for_command(&self.run.inputs_document(), self.run.me.as_str(), argv, env);
        let program = argv.first().map(PathBuf::from).filter(|program| program.components().count() > 1);
        let Some(program) = program else { return Ok(*hasher.finalize().as_bytes()) };
        let hash = move || hash_program(hasher, &program).map_err(|error| format!("{}: {error}", program.display()));
        runtime::spawn_blocking(hash).await
    }

    /// Hashes a module run. `stored_hash` is the last successful run's fingerprint, which may be a legacy hash.
    async fn hash_module(&self, work: &TerraformWork, stored_hash: Option<Fingerprint>) -> Result<Fingerprint, String> {
        let secrets = self.run.secrets.clone().for_comparison();
        let configured_backend = secrets.settings.backend.as_ref();
        let is_state_local = configured_backend
            .map_or(!self.state.is_cluster_stored && self.state.consul.is_none(), |backend| backend.kind == "local");
        if self.state.is_clustered && is_state_local {
            return Err("the state is in files that other agents may not have".to_owned());
        }
        let base_backend =
            self.state.backend_without_credentials(configured_backend, self.state.stable_consul().as_ref());
        let mut state = base_backend.clone();
        let work = secrets.work(work).clone();
        let binary = self
            .terraform
            .binary(&self.environment.agent_env)
            .await
            .map_err(|_| "no Terraform binary is available".to_owned())?;
        let inputs = module_inputs(&self.run.start.inputs);
        let (spec, settings) = (secrets.spec.clone(), secrets.settings.clone());
        let module_hash = self.run.revision.as_ref().map(|revision| revision.module_hash());
        let hash = move || {
            state.env.extend(workspace::env_values(&spec, &work, &settings).map_err(|error| error.to_string())?);
            state.env.extend(workspace::secret_outputs(&inputs.outputs).map_err(|error| error.to_string())?);
            let current_hash = match module_hash {
                Some(Some(module_hash)) => {
                    from_module_hash(&module_hash, &spec, &work, &inputs, &binary, &settings, &state)
                }
                Some(None) => return Err("the module is too large, or may read files outside of it".to_owned()),
                None => fingerprint(&spec, &work, &inputs, &binary, &settings, &state),
            };
            let current_hash = current_hash.map_err(|error| error.to_string())?;
            let legacy_hash = || legacy_fingerprint(&spec, &work, &inputs, &binary, &settings, &base_backend);
            Ok(stored_hash
                .filter(|stored_hash| *stored_hash != current_hash && legacy_hash().ok() == Some(*stored_hash))
                .unwrap_or(current_hash))
        };
        runtime::spawn_blocking(hash).await
    }
}

/// Converts a run's inputs to module inputs.
pub(super) fn module_inputs(inputs: &quorate_core::task::Inputs) -> Inputs {
    let members = inputs.members.as_ref().and_then(|members| members.as_object()).cloned();
    Inputs { members: members.unwrap_or_default(), data: inputs.data.clone(), outputs: inputs.outputs.clone() }
}

/// Streams a program's contents into the hash. The run waits for this, and loading a large program into memory takes
/// longer than hashing it.
fn hash_program(mut hasher: blake3::Hasher, program: &Path) -> io::Result<Fingerprint> {
    let file = open_regular(program, PROGRAM_MAX)?;
    hasher.update(&file.limit().to_le_bytes());
    // BLAKE3 is fastest with large buffers.
    io::copy(&mut io::BufReader::with_capacity(1 << 18, file), &mut hasher)?;
    Ok(*hasher.finalize().as_bytes())
}
