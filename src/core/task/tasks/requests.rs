//! Requests of people: to run a task, to enable or disable it, or to use a new configuration.

use chrono::{DateTime, Local};

use super::{TaskError, Tasks};
use crate::cluster::Now;
use crate::task::TaskName;
use crate::task::output::{Level, Trigger};
use crate::task::slot::{Moment, Run, Step};

impl Tasks {
    /// Enables or disables a task. Disabling drops a pending trigger, but a current process goes on to its end.
    /// Enabling starts nothing until the next trigger.
    pub fn set_enabled(&mut self, task: &str, enabled: bool, now: Now, wall: DateTime<Local>) -> Result<(), TaskError> {
        let at = Moment { mono: now.mono, wall };
        self.lease.ok_or(TaskError::NotLeading)?;
        let index = self.index(task)?;
        let slot = &mut self.slots[index];
        if slot.definition.enabled == enabled {
            return Ok(());
        }
        slot.definition.enabled = enabled;
        slot.drop_pending(at);
        self.log(Level::Info, task, None, if enabled { "enabled" } else { "disabled" }.to_owned());
        self.settle(true, at);
        Ok(())
    }

    /// Like [`Tasks::trigger_by`], without the name of a person.
    pub fn trigger(&mut self, task: &str, now: Now, wall: DateTime<Local>) -> Result<u64, TaskError> {
        self.trigger_by(task, None, now, wall)
    }

    /// Runs a task at once. If it has a process, it runs once more afterwards. Between two attempts, the next attempt
    /// begins now. Returns a ticket: [`Output::Served`](crate::task::Output::Served) says how the run ended. The ticket
    /// is forgotten when the lease ends. `by`: who requests the run, for people and for its event. During a hand-over
    /// the run does not start, so the caller must store the request for the next leader.
    pub fn trigger_by(
        &mut self,
        task: &str,
        by: Option<String>,
        now: Now,
        wall: DateTime<Local>,
    ) -> Result<u64, TaskError> {
        let at = Moment { mono: now.mono, wall };
        self.lease.ok_or(TaskError::NotLeading)?;
        let index = self.index(task)?;
        let slot = &mut self.slots[index];
        if !slot.definition.enabled {
            return Err(TaskError::Disabled(task.into()));
        }
        self.tickets += 1;
        slot.requests.add([self.tickets], by);
        match &mut slot.run {
            Some(Run { step: step @ Step::Pausing(_), .. }) => *step = Step::Due(at.mono),
            Some(Run { step: Step::Due(_), .. }) => {}
            Some(Run { step: Step::Started, .. }) | None => slot.ask(Trigger::Request, None, at),
        }
        let ticket = self.tickets;
        self.settle(true, at);
        Ok(ticket)
    }

    /// The configuration of these tasks is new or has changed. They run, so that their resources follow it. A command
    /// with a schedule waits for its next time.
    pub fn handle_reload<'a>(
        &mut self,
        tasks: impl IntoIterator<Item = &'a TaskName>,
        now: Now,
        wall: DateTime<Local>,
    ) {
        let at = Moment { mono: now.mono, wall };
        if self.lease.is_none() {
            return;
        }
        for task in tasks {
            let slot = self.slots.iter_mut().find(|slot| slot.name() == task && slot.definition.is_wanted());
            let slot = slot.filter(|slot| !slot.definition.spec.runs_only_on_schedule());
            if let Some(slot) = slot {
                slot.ask(Trigger::Reload, None, at);
            }
        }
        self.settle(true, at);
    }
}
