//! The Consul key that provides the third vote for two agents. Requests and responses may be delayed or lost.

use quorate_core::cluster::consul_witness::{Record, Request, WitnessContents, WitnessResponse};

use super::scenario::MS;
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

#[derive(Debug, Default)]
pub(super) struct Witness {
    index: u64,
    record: Option<Record>,
    /// No request arrives before this time.
    pub(super) down_until: SimTime,
}

impl Witness {
    fn serve(&mut self, request: Request) -> WitnessResponse {
        match request {
            Request::Read => WitnessResponse::Read {
                index: self.index,
                contents: self.record.clone().map_or(WitnessContents::Missing, WitnessContents::Record),
            },
            Request::Swap { index, record } if index == self.index => {
                (self.index, self.record) = (index + 1, Some(record));
                WitnessResponse::Swapped(true)
            }
            Request::Swap { .. } => WitnessResponse::Swapped(false),
        }
    }
}

impl World {
    /// Sends a request to the witness. The request takes effect even if its sender has since died.
    pub(super) fn query_witness(&mut self, life: ProcessId, id: u64, request: Request) {
        let delay = self.witness_delay();
        self.after(delay, move |world| {
            let response = (world.now >= world.witness.down_until).then(|| world.witness.serve(request));
            world.stats.add("changes of the witness", (response == Some(WitnessResponse::Swapped(true))).into());
            let response = response.filter(|_| world.is_calm() || world.rng.percent(95));
            let (response, delay) =
                (response.unwrap_or(WitnessResponse::Failed("no answer".to_owned())), world.witness_delay());
            world.deliver_after(life, delay, move |it| {
                it.with_cluster(life, |it, now| it.handle_consul_witness(id, response, now));
            });
        });
    }

    fn witness_delay(&mut self) -> SimTime {
        let max_delay = if !self.is_calm() && self.rng.percent(5) { 1_500 * MS } else { 10 * MS };
        self.rng.range(MS, max_delay)
    }
}
