//! Sends exit reports for detached runs, as `run::delegation::exit_reports` does. The real `ExitTracker` determines their
//! content.

use quorate_core::coordinator::RunReport;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::delegation::exits::{ExitTracker, REPORT_INTERVAL};

use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

#[derive(Default)]
pub(super) struct ExitReports {
    pub(super) exits: ExitTracker,
    is_reporting: bool,
}

impl World {
    pub(super) fn update_exits(&mut self, life: ProcessId, change: impl FnOnce(&mut ExitTracker)) {
        let Some(reports) = self.process(life).map(|process| &mut process.exit_reports) else { return };
        change(&mut reports.exits);
        if !std::mem::replace(&mut reports.is_reporting, true) {
            self.deliver_after(life, 100, move |world| world.report_exits(life));
        }
    }

    pub(super) fn handle_run_report(&mut self, life: ProcessId, report: &RunReport) {
        self.checks.note_report(report);
        if let Some(receipt) = report.receipt {
            self.update_exits(life, |exits| exits.end(report.run, report.attempt, receipt));
        }
    }

    fn report_exits(&mut self, life: ProcessId) {
        let (now, leader) = (self.time(life.host).now, self.known_leader(life));
        let reports = &mut self.process(life).unwrap().exit_reports;
        let runs = reports.exits.report(now);
        reports.is_reporting = !runs.is_empty();
        if runs.is_empty() {
            return;
        }
        let call = Call::Detached { agent: self.hosts[life.host].id.clone(), runs: runs.clone() };
        let then = move |world: &mut Self, reply| {
            let Some(Reply::Kill(stale)) = reply else { return };
            world.process(life).unwrap().exit_reports.exits.acknowledge(&runs);
            for child in world.children.values_mut().filter(|it| it.life == life && stale.contains(&it.start.run)) {
                child.kill_at = Some(0);
            }
        };
        self.call_leader(life, leader, call, Box::new(then));
        self.deliver_after(life, SimTime::try_from(REPORT_INTERVAL.as_micros()).unwrap(), move |world| {
            world.report_exits(life);
        });
    }
}
