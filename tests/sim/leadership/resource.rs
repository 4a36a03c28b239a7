//! Two external resources: one checks fencing tokens, and the other cannot.

use quorate_proto::Epoch;

use super::clock::SimTime;

#[derive(Debug, Default)]
pub(crate) struct Resources {
    fence: Epoch,
    pub(crate) accepted: u64,
    pub(crate) refused: u64,
    /// The highest epoch that changed the unfenced resource, and when it last did so.
    unfenced: Option<(Epoch, SimTime)>,
    /// The number of effects that arrived after an effect from a newer epoch.
    pub(crate) overtaken: u64,
}

impl Resources {
    /// The fenced resource rejects tokens that are older than the latest one.
    pub(crate) fn fenced(&mut self, token: Epoch) -> bool {
        let accepted = token >= self.fence;
        if accepted {
            self.fence = token;
            self.accepted += 1;
        } else {
            self.refused += 1;
        }
        accepted
    }

    /// Applies an effect to the unfenced resource, which accepts everything. Returns whether a newer epoch preceded it.
    pub(crate) fn unfenced(&mut self, epoch: Epoch, at: SimTime) -> bool {
        let overtaken = self.unfenced.is_some_and(|(newest, _)| newest > epoch);
        self.overtaken += u64::from(overtaken);
        if !overtaken {
            self.unfenced = Some((epoch, at));
        }
        overtaken
    }
}
