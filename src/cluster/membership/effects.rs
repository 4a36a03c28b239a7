//! Collects the effects of a call into foca, to be carried out after the call.
//!
//! They are carried out after every call, also after a failed one: an error can follow the request for the next timer,
//! and without that timer failure detection would stop permanently.

use std::net::SocketAddr;
use std::time::Duration;

use foca::{BroadcastHandler, Incarnation, Message, Notification, Runtime, Timer};

use super::peer::Peer;
use super::short_probes::ShortProbes;

/// Events about the local foca instance. Member states are read from foca's table instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FocaEvent {
    /// There is a member to probe; timers run.
    Active,
    /// The last active member is gone; timers stopped.
    Idle,
    /// Another member considers this one down.
    Defunct,
    /// A probe started.
    Pinged,
    /// The previous probe failed.
    ProbeFailed(Peer),
    /// A packet was sent with this local incarnation.
    Sent(Incarnation),
}

/// The gathered effects, in order within each kind.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) events: Vec<FocaEvent>,
    pub(super) timers: Vec<(Timer<Peer>, Duration)>,
    pub(super) sends: Vec<(SocketAddr, Vec<u8>)>,
    /// Shortens the packets in `sends`.
    pub(super) short_probes: ShortProbes,
}

impl Runtime<Peer> for Effects {
    fn notify(&mut self, notification: Notification<'_, Peer>) {
        match notification {
            Notification::Active => self.events.push(FocaEvent::Active),
            Notification::Idle => self.events.push(FocaEvent::Idle),
            Notification::Defunct => self.events.push(FocaEvent::Defunct),
            Notification::ProbeFailed(_, peer) => self.events.push(FocaEvent::ProbeFailed(peer.clone())),
            Notification::DataSent(header) => {
                if matches!(header.message, Message::Ping(_)) {
                    self.events.push(FocaEvent::Pinged);
                }
                self.events.push(FocaEvent::Sent(header.src_incarnation));
            }
            Notification::MemberDown(member) => self.short_probes.remove(member),
            Notification::MemberUp(_)
            | Notification::Rename(..)
            | Notification::Rejoin(_)
            | Notification::DataReceived(_) => {}
        }
    }

    fn send_to(&mut self, to: Peer, data: &[u8]) {
        if let Some(addr) = to.destination() {
            self.sends.push((addr, self.short_probes.shorten(&to, data).into_owned()));
        }
    }

    fn submit_after(&mut self, event: Timer<Peer>, delay: Duration) {
        // The table has its own rule for pruning members, and foca is configured never to request this.
        if !matches!(event, Timer::RemoveDown(_)) {
            self.timers.push((event, delay));
        }
    }
}

/// Ignores custom broadcasts of later versions, so that they do not count as errors.
#[derive(Debug)]
pub(super) struct IgnoreBroadcasts;

impl BroadcastHandler<Peer> for IgnoreBroadcasts {
    type Key = &'static [u8];
    type Error = std::convert::Infallible;

    fn receive_item(&mut self, _: &[u8], _: Option<&Peer>) -> Result<Option<Self::Key>, Self::Error> {
        Ok(None)
    }
}
