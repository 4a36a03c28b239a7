//! Stops a retired agent that an operator has pointed away from its cluster.
//!
//! An agent finds its cluster through the addresses that it remembers, whatever its `join` says, and a low ID soon leads.
//! That is right for an agent that restarts without `-join`. But a machine that joined by mistake, was removed, and got
//! its own configuration back must not return.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::collections::Collect as _;
use crate::output::Event;
use crate::settings::Settings;
use crate::view::{MemberView, View};

/// Decides once for each process whether the agent may stay in its cluster.
#[derive(Debug)]
pub(super) struct RejoinCheck {
    /// Whether `join` or `contacts` were edited since the agent last joined.
    is_edited: bool,
    /// How long the configured addresses get to resolve and respond. The leader promotes an agent only after `settle`.
    grace: Duration,
    /// Whether the agent has seen itself retired. The leader drops that record once the agent has stayed.
    was_retired: bool,
    leader_known_since: Option<Duration>,
}

impl RejoinCheck {
    /// `stored` has the addresses with which the agent last joined, if they are known. Returns `None` if they are the
    /// configured ones.
    pub(super) fn new(settings: &Settings, stored: Option<&[String]>) -> Option<Self> {
        let configured: BTreeSet<String> = settings.join_addresses().into_iter().collect_set();
        let is_edited = stored.map(|stored| stored.iter().cloned().collect_set() != configured);
        (is_edited != Some(false)).then_some(Self {
            is_edited: is_edited.is_some(),
            grace: settings.timing.lease.settle / 4,
            was_retired: false,
            leader_known_since: None,
        })
    }

    /// Returns the decision once it is made. `is_named` says whether a configured address leads to a member.
    pub(super) fn decide(
        &mut self,
        view: &View,
        is_named: impl Fn(&MemberView) -> bool,
        now: Duration,
    ) -> Option<Event> {
        let me = view.member(&view.observer)?;
        self.was_retired |= view.is_retired(me);
        view.leader.as_ref()?;
        let deadline = *self.leader_known_since.get_or_insert(now) + self.grace;
        let is_way_in = |member: &MemberView| member.id != me.id && !view.is_retired(member) && is_named(member);
        if !(self.is_edited && self.was_retired) || view.members.iter().any(is_way_in) {
            return view.has_current_data().then_some(Event::JoinAddressesAccepted);
        }
        (now >= deadline || me.voter).then(|| Event::Fatal {
            text: format!(
                "this agent was removed from the cluster {}, and its `join` and `contacts` have changed and list no \
                 member of that cluster. To rejoin it, add the address of a member to `join`. Otherwise, move the data \
                 directory away and start with an empty one",
                view.name
            ),
        })
    }
}

#[cfg(test)]
mod tests;
