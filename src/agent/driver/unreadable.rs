//! Handles a leader that has no key for the stored data: it starts nothing, gives up the leadership for good, and says
//! why.
//!
//! It still votes, because encrypted data is replicated without a key. After a restart with the right key it can lead
//! again.

use std::sync::Arc;

use quorate_proto::Epoch;
use tracing::error;

use super::Loop;
use crate::agent::settings::Mode;
use crate::cluster::View;
use crate::peer::at_rest::Unreadable;
use crate::peer::gossip::command::Command;
use crate::peer::traffic_keys;

impl Loop {
    /// Reads the keys of the cluster from their register.
    pub(super) fn learn_keys(&self, register: Option<Vec<u8>>) {
        match register.map(|value| traffic_keys::read(&value)) {
            None => self.cluster.replica.at_rest().learn(None, true),
            Some(Some(agreed)) => self.cluster.replica.at_rest().learn(Some(agreed), true),
            // `read` has logged the error. The agent keeps the keys that it knows.
            Some(None) => {}
        }
    }

    /// This leader cannot read the stored data of the tasks. Returns an error if the process must end.
    pub(super) async fn cannot_read(&mut self, epoch: Epoch, why: &Unreadable) -> Option<String> {
        // This also applies while the lease is suspended, because it could continue.
        if self.leadership.current != Some(epoch) {
            return None;
        }
        let why = format!("this agent gives up the leadership for good: {why}");
        if self.settings.mode != Mode::Daemon {
            return Some(why);
        }
        error!("{why}");
        self.cluster.command(Command::EndLease(why.clone())).await;
        self.leadership.recovery.unreadable = Some(why);
        self.publish();
        None
    }

    /// The view to publish. If this agent cannot lead, it contains the reason.
    pub(super) fn shown_view(&self) -> Arc<View> {
        let view = self.cluster.view();
        let Some(why) = &self.leadership.recovery.unreadable else { return view };
        let mut shown = View::clone(&view);
        if shown.leader.is_none() {
            shown.reason.clone_from(why);
        }
        shown.alarms.push(why.clone());
        Arc::new(shown)
    }
}
