//! The external register, with Consul's semantics. A response may arrive at any later time. A request may also execute
//! without a response, even after the calling process has exited.

use std::sync::Arc;

use quorate_core::cluster::consul_witness::{Record, Request, WitnessContents, WitnessResponse};
use quorate_proto::MemberId;

use crate::input::hash64;

/// A register request from one process.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PendingRequest {
    pub(crate) boot: u8,
    pub(crate) id: u64,
    pub(crate) request: Request,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Consul {
    /// Whether the agents are misconfigured to use different Consul clusters.
    split: bool,
    /// For each Consul, the index of the last change and the record.
    records: [(u64, Option<Record>); 2],
    /// Pending requests, each with its agent.
    pub(crate) requests: Vec<(usize, PendingRequest)>,
    /// Responses in flight: agent, process, request and response.
    pub(crate) responses: Vec<(usize, u8, u64, WitnessResponse)>,
}

impl Consul {
    pub(crate) fn new(split: bool) -> Self {
        Self { split, ..Self::default() }
    }

    fn register_index(&self, agent: usize) -> usize {
        if self.split { agent } else { 0 }
    }

    /// Executes the request at this position.
    #[must_use]
    pub(crate) fn serve(&self, number: usize) -> Self {
        let mut after = self.clone();
        let (agent, PendingRequest { boot, id, request }) = after.requests.remove(number);
        let (modify_index, stored_record) = &mut after.records[self.register_index(agent)];
        let response = match request {
            Request::Read => {
                let contents = stored_record.clone().map_or(WitnessContents::Missing, WitnessContents::Record);
                WitnessResponse::Read { index: *modify_index, contents }
            }
            Request::Swap { index, record } if index == *modify_index => {
                // A value that stays the same keeps its index.
                if stored_record.as_ref() != Some(&record) {
                    *modify_index += 1;
                    *stored_record = Some(record);
                }
                WitnessResponse::Swapped(true)
            }
            Request::Swap { .. } => WitnessResponse::Swapped(false),
        };
        after.responses.push((agent, boot, id, response));
        after
    }

    /// Adds an agent's new requests. Responses to its older requests, or to a process that exited, are dropped.
    #[must_use]
    pub(crate) fn with_requests(&self, agent: usize, requests: &[PendingRequest]) -> Self {
        let mut after = self.clone();
        after.responses.retain(|(owner, ..)| *owner != agent);
        // A read whose response cannot arrive changes nothing.
        after.requests.retain(|(owner, old)| *owner != agent || old.request != Request::Read);
        after.requests.extend(requests.iter().map(|request| (agent, request.clone())));
        after
    }

    pub(crate) fn lists_only(&self, agent: usize, id: &MemberId) -> bool {
        self.records[self.register_index(agent)]
            .1
            .as_ref()
            .is_some_and(|record| record.members.len() == 1 && record.members[0].id == *id)
    }

    pub(crate) fn hash(this: &Arc<Self>) -> u64 {
        hash64(&**this)
    }
}
