//! An operator transfers leadership to a chosen voter, as a drill or as advised, and SSH keys go missing.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `chosen leader` | the chosen voter is the next leader, and stays for ten minutes |
//! | `failback` | the lowest ID leads again after that time, or sooner if the chosen voter fails or becomes ineligible |
//! | `refusal` | a request for a dead or ineligible voter is refused, and one for the leader changes nothing |
//! | `transfer advice` | a transfer is advised exactly if the task has failed only on this leader since it succeeded elsewhere |
//! | `missing key` | an agent without a key is neither ready nor the leader, unless no agent has that key |

use std::cell::RefCell;
use std::rc::Rc;

use quorate_core::coordinator::Request;

use super::eligibility::{Missing, PUSH, RECOVERS_WITHIN, SCRIPT, SETTLES_WITHIN};
use super::health::Defect;
use super::scenario::{MS, SECOND};
use super::stories::NEVER;
use super::world::World;
use crate::leadership::facts::Violation;

impl World {
    pub(super) fn play_transfers(&mut self) -> Result<(), Violation> {
        self.check_whole()?;
        let chosen = 1 + self.rng.index(self.scenario.agents - 1);
        match self.rng.index(8) {
            0 => self.wait_out_drill(chosen)?,
            1..=3 => self.lose_successor(chosen)?,
            4 => self.end_drill_early(chosen)?,
            5 => self.refuse(chosen)?,
            6 => self.follow_transfer_advice()?,
            _ => self.lose_key()?,
        }
        let has_failed_back = self.becomes(RECOVERS_WITHIN, |world| world.is_led_by(0))?;
        self.expect("failback", has_failed_back, || "the lowest ID does not lead again".to_owned())?;
        self.check_whole()
    }

    fn wait_out_drill(&mut self, chosen: usize) -> Result<(), Violation> {
        self.maybe_start_long_run()?;
        let leaders = self.stats.get("leaders");
        self.transfer(chosen)?;
        self.check_tasks_run("chosen leader", &[SCRIPT])?;
        // A lower ID that restarts must wait too.
        self.kill(0, false);
        self.run_until(self.now + 480 * SECOND)?;
        self.stats.count("whole drills");
        self.expect("chosen leader", self.stats.get("leaders") == leaders + 1, || "leadership moved again".to_owned())
    }

    /// The chosen voter dies while the leader waits for a run, releases its lease, or has just been succeeded.
    fn lose_successor(&mut self, chosen: usize) -> Result<(), Violation> {
        let duration = if self.maybe_start_long_run()? { 3 * SECOND } else { 60 * MS };
        let is_accepted = self.request_transfer(chosen)?;
        self.expect("chosen leader", is_accepted, || "the request is refused".to_owned())?;
        let delay = self.rng.range(0, duration);
        self.run_until(self.now + delay)?;
        self.stats.count(if self.is_led_by(chosen) { "successors lost later" } else { "successors lost in transfer" });
        self.hosts[chosen].down_until = self.now + 30 * SECOND;
        let with_machine = self.rng.percent(50);
        self.kill(chosen, with_machine);
        self.machines.push_duration = None;
        self.check_tasks_run("failback", &[SCRIPT, PUSH])?;
        self.run_until(self.now + 30 * SECOND)
    }

    fn end_drill_early(&mut self, chosen: usize) -> Result<(), Violation> {
        self.transfer(chosen)?;
        self.run_until(self.now + 30 * SECOND)?;
        self.expect("chosen leader", self.is_led_by(chosen), || "a lower ID took over".to_owned())?;
        self.stats.count("drills ended early");
        match self.rng.index(3) {
            0 => return self.transfer(0),
            1 => self.send_request(self.leader().unwrap(), Request::StepDown),
            _ => self.set_missing(chosen, Missing::Program, true),
        }
        self.run_until(self.now + SETTLES_WITHIN)?;
        self.set_missing(chosen, Missing::Program, false);
        Ok(())
    }

    fn refuse(&mut self, chosen: usize) -> Result<(), Violation> {
        let leaders = self.stats.get("leaders");
        if self.rng.percent(50) {
            self.set_missing(chosen, Missing::Program, true);
        } else {
            self.hosts[chosen].down_until = self.now + 40 * SECOND;
            self.kill(chosen, true);
        }
        self.run_until(self.now + 10 * SECOND)?;
        let responses = [self.request_transfer(chosen)?, self.request_transfer(0)?];
        self.run_until(self.now + 20 * SECOND)?;
        let is_unchanged = responses == [false, true] && self.stats.get("leaders") == leaders;
        self.set_missing(chosen, Missing::Program, false);
        self.stats.count("refused transfers");
        self.expect("refusal", is_unchanged, || format!("accepted: {responses:?}"))
    }

    /// No check finds a missing host key. If every agent is missing it, one transfer is advised and no second.
    fn follow_transfer_advice(&mut self) -> Result<(), Violation> {
        let is_shared = self.rng.percent(50);
        self.transfer(2)?;
        self.check_tasks_run("transfer advice", &[SCRIPT, PUSH])?;
        self.run_until(self.now + 5 * SECOND)?;
        let hosts = if is_shared { 0..self.scenario.agents } else { 0..1 };
        hosts.clone().for_each(|host| self.set_missing(host, Missing::HostKey, true));
        self.transfer(0)?;
        self.expect_advice(Some(2))?;
        self.machines.is_device_down = true;
        self.expect_advice(None)?;
        self.machines.is_device_down = false;
        self.set_missing(2, Missing::Program, true);
        self.expect_advice(Some(1))?;
        self.set_missing(2, Missing::Program, false);
        self.transfer(1)?;
        self.expect_advice(None)?;
        self.stats.count(if is_shared { "useless transfers" } else { "helpful transfers" });
        hosts.for_each(|host| self.set_missing(host, Missing::HostKey, false));
        self.transfer(0)
    }

    fn expect_advice(&mut self, successor: Option<usize>) -> Result<(), Violation> {
        self.run_until(self.now + 30 * SECOND)?;
        let expected = successor.map(|host| format!("quorate step-down -to {}", self.hosts[host].id));
        // A retry is over within a moment.
        let advice = |world: &Self| {
            let next = world.leader_snapshot().tasks.get(PUSH)?.next.clone()?;
            next.command.filter(|command| command.contains("step-down"))
        };
        let is_right = if expected.is_some() {
            self.becomes(5 * SECOND, |world| advice(world) == expected)?
        } else {
            !self.becomes(5 * SECOND, |world| advice(world).is_some())?
        };
        self.expect("transfer advice", is_right, || format!("{:?} instead of {expected:?}", advice(self)))
    }

    fn lose_key(&mut self) -> Result<(), Violation> {
        let is_shared = self.rng.percent(50);
        let hosts = if is_shared { 0..self.scenario.agents } else { 0..1 };
        self.hosts[0].down_until = NEVER;
        self.kill(0, true);
        hosts.clone().for_each(|host| self.set_missing(host, Missing::Key, true));
        self.run_until(self.now + 20 * SECOND)?;
        self.hosts[0].down_until = 0;
        self.start(0);
        let outcome = [
            self.becomes(SETTLES_WITHIN, |world| world.is_ready(0))?,
            self.becomes(SETTLES_WITHIN, |world| world.is_led_by(0))?,
        ];
        hosts.for_each(|host| self.set_missing(host, Missing::Key, false));
        self.stats.count(if is_shared { "keys that nobody has" } else { "missing keys" });
        self.expect("missing key", outcome == [is_shared; 2], || format!("n1 is ready, and leads: {outcome:?}"))
    }

    fn maybe_start_long_run(&mut self) -> Result<bool, Violation> {
        let is_busy = self.rng.percent(50);
        if is_busy {
            self.machines.push_duration = Some(60 * SECOND);
            self.change_source();
            self.run_until(self.now + SECOND)?;
            self.machines.push_duration = None;
        }
        Ok(is_busy)
    }

    fn transfer(&mut self, host: usize) -> Result<(), Violation> {
        let former = self.leader();
        let is_accepted = self.request_transfer(host)?;
        self.becomes(SETTLES_WITHIN, |world| world.leader().is_some_and(|leader| Some(leader) != former))?;
        self.expect("chosen leader", is_accepted && self.is_led_by(host), || {
            format!("{:?} leads instead of n{}; accepted: {is_accepted}", self.leader(), host + 1)
        })?;
        self.run_until(self.now + SECOND)
    }

    /// Sends the request, and returns whether the leader accepted it.
    fn request_transfer(&mut self, host: usize) -> Result<bool, Violation> {
        let request = match self.scenario.defect {
            Some(Defect::AnySuccessorIsTaken) => Request::StepDown,
            _ => Request::TransferTo(self.hosts[host].id.clone()),
        };
        let Some(leader) = self.leader() else { return Ok(false) };
        let response = Rc::new(RefCell::new(None));
        let shared = Rc::clone(&response);
        self.request(leader, request, Box::new(move |_, result| *shared.borrow_mut() = Some(result.is_ok())));
        let end = self.now + SETTLES_WITHIN;
        while response.borrow().is_none() && self.now < end {
            self.run_until(self.now + MS)?;
        }
        Ok(response.take() == Some(true))
    }

    fn is_led_by(&self, host: usize) -> bool {
        self.leader().is_some_and(|leader| leader.host == host)
    }
}
