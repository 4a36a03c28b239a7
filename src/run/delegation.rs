//! The I/O driver for delegated runs. The rules are in [`quorate_core::delegation`].
//!
//! All messages are requests over the encrypted control connections, on a path that the API does not expose. The leader
//! sends [`Call::Assign`] and [`Call::Cancel`]. The [`Executor`] sends all others and retries each, except `Changes`,
//! until it gets a response, so lost requests and responses are tolerated. The leader's side is in
//! [`quorate_core::coordinator`]. Every agent runs both sides.

mod executor;
mod exit_reports;
mod leases;
mod start;
mod transport;
pub(crate) mod unsaved_states;

use std::sync::Arc;

use quorate_base::runtime;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::version_13;
use quorate_peer::api_request::ForwardedRequest;
use quorate_proto::codec;
use quorate_terraform::directory::task_dir;
use tokio::sync::mpsc;

pub use self::executor::Executor;
pub(crate) use self::exit_reports::{ExitReports, PendingDelivery};
pub use self::leases::DelegatedLeases;
pub use self::transport::{AssignError, LeaderCall, Transport};
use crate::revisions::LocalModuleReader;

/// Starts serving run requests from other members. If only the leader executes runs, only requests about files and
/// reports about runs that no leader tracks anymore are served.
pub fn start(
    delegates_runs: bool,
    executor: &Arc<Executor>,
    module_reader: Arc<LocalModuleReader>,
    mut queue: mpsc::Receiver<ForwardedRequest>,
) {
    let executor = executor.clone();
    let processes = &executor.runner.processes;
    let states = executor.runner.state.service.clone();
    runtime::spawn(processes.exits.clone().run(executor.leases.transport.clone(), processes.guardian.clone(), states));
    if delegates_runs {
        runtime::spawn(executor.clone().run());
    }
    runtime::spawn(async move {
        while let Some(ForwardedRequest { request, reply }) = queue.recv().await {
            let (executor, module_reader) = (executor.clone(), module_reader.clone());
            // A response may have to wait for a quorum.
            runtime::spawn(async move {
                let response = match codec::decode_frame(&request.body).map(version_13::read_call) {
                    Ok(Call::LastRunFiles { task }) => {
                        let view = executor.leases.transport.views.borrow().clone();
                        runtime::spawn_blocking(move || module_reader.last_run_files(&task, &view)).await
                    }
                    Ok(
                        ref call @ (Call::ReadUnsavedState { ref task, .. }
                        | Call::SetAsideUnsavedState { ref task, .. }),
                    ) => {
                        let specs = module_reader.registry().map(|it| [it.local_spec(task), it.task(task)]);
                        let dirs = specs.into_iter().flatten().flatten().map(|spec| spec.working_dir);
                        let dirs = dirs.chain(task_dir(&executor.working_dir, task)).collect();
                        unsaved_states::respond(call.clone(), dirs).await
                    }
                    Ok(call @ (Call::ReportFiles { .. } | Call::Detached { .. })) => {
                        executor.leases.transport.call_local(call).await
                    }
                    _ if !delegates_runs => {
                        Reply::Rejected("only the leader executes runs (executors = \"leader\")".to_owned())
                    }
                    Ok(call @ (Call::Assign { .. } | Call::Cancel { .. })) => executor.handle(call).await,
                    Ok(call) => executor.leases.transport.call_local(call).await,
                    Err(error) => Reply::Rejected(error.to_string()),
                };
                drop(reply.send(transport::encode_reply(&response)));
            });
        }
    });
}
