//! Lists the instances that a program prints.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_base::runtime;
use quorate_base::script;
use quorate_core::definition::Limit;
use tokio_util::sync::DropGuard;

use super::lister::{Failure, Host, InstanceList, Lister, PollEnvironment, PollResult, ProgramOutput};
use super::output;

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
            if let Some(limit) = Limit::of_output(&failure.excerpt) {
                return Err(failure.with_limit(Some(limit)).with_advice(limit.symptom()));
            }
            Err(with_crlf_advice(failure, &self.argv, &*environment).await)
        })
    }
}

impl Program {
    async fn run(&self, environment: &dyn PollEnvironment) -> Result<InstanceList, Failure> {
        let ProgramOutput { stdout, stderr } = environment.run(&self.argv, &[]).await?;
        runtime::spawn_blocking(move || output::parse(&stdout)).await.map_err(|error| {
            let failure = Failure::new(format_args!("{} did not print a valid list", self.address()));
            failure.with_output(&environment.redact(&error.to_string())).with_output_tail(&stderr)
        })
    }
}

/// Adds advice to a program's failure if the program is a script with Windows line endings.
pub(super) async fn with_crlf_advice(failure: Failure, argv: &[String], environment: &dyn PollEnvironment) -> Failure {
    let (argv, path) = (argv.to_vec(), environment.variable("PATH").unwrap_or_default());
    let has_crlf = runtime::spawn_blocking(move || script::has_crlf(&argv, path.as_ref())).await;
    if has_crlf { failure.with_advice(script::CRLF_ADVICE) } else { failure }
}
