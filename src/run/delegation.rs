//! The driver of delegated runs: messages and waiting. The rules are in [`crate::delegation`].
//!
//! All messages are requests over the encrypted control connections, on a separate path that the API does
//! not have. The leader sends [`Call::Assign`] and [`Call::Cancel`]. The executor sends all others, and repeats each
//! until it is answered, so requests and answers can get lost. [`Leader`] and [`Executor`] are the two sides; every
//! agent has both.

mod calls;
mod executor;
mod leader;
mod leases;
mod start;

use std::sync::Arc;

use quorate_proto::codec;
use tokio::sync::mpsc;

use self::calls::{Call, Reply};
pub(crate) use self::calls::{ExecutorProcess, RunQuery};
pub(crate) use self::executor::Executor;
pub(crate) use self::leader::{
    AdoptionRequest, Decision, DelegationEvent, DelegationResult, Dependencies, Leader, Observers,
};
pub(crate) use self::leases::DelegatedLeases;
use crate::peer::api_request::Forwarded;

/// Starts answering the messages between members about runs. If only the leader executes runs, the answer is a refusal.
pub(crate) fn start(
    is_shared: bool,
    executor: &Arc<Executor>,
    leader: &Arc<Leader>,
    mut queue: mpsc::Receiver<Forwarded>,
) {
    let (executor, leader) = (executor.clone(), leader.clone());
    if is_shared {
        tokio::spawn(executor.clone().run());
        tokio::spawn(leader.clone().run());
    }
    tokio::spawn(async move {
        while let Some(Forwarded { request, reply }) = queue.recv().await {
            let (executor, leader) = (executor.clone(), leader.clone());
            // An answer may have to wait for a majority.
            tokio::spawn(async move {
                let answer = match codec::decode_frame::<Call>(&request.body) {
                    _ if !is_shared => {
                        Reply::Refused("its leader alone executes runs (executors = \"leader\")".to_owned())
                    }
                    Ok(call @ (Call::Assign { .. } | Call::Cancel { .. })) => executor.handle(call),
                    Ok(call) => leader.handle(call).await,
                    Err(error) => Reply::Refused(error.to_string()),
                };
                drop(reply.send(answer.response()));
            });
        }
    });
}
