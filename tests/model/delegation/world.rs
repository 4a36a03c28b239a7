//! The model's transitions: every message order and message loss, within small bounds.

use std::time::Duration;

use quorate_core::cluster::leadership::ReleasedEpochs;
use quorate_core::delegation::{
    Assignment, AssignmentDecision, DelegationRule, InheritedRun, LeaderResponse, RemoteAttempt, RunDecision,
    RunsResponse,
};
use quorate_core::journal::{self, Journal};
use quorate_core::task::RunId;
use quorate_proto::Epoch;
use stateright::{Model, Property};

use super::state::{
    ADOPTED, ADOPTED_TWICE, ADOPTION_WINDOW, Action, AttemptId, Bounds, EXECUTORS, EXIT_REPORTED, GRACE, LEASE,
    LEASE_LOST_AFTER_JOURNAL, Message, NEVER_TWO, NEWEST, PendingStart, Process, REAPING, REPEATS, REPLACED, RESTARTED,
    SECOND_ATTEMPT, State, TASK, at, attempt, epoch, executor, member, nonce, number, run,
};

#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) bounds: Bounds,
}

impl World {
    fn assign(&self, state: &mut State, executor: usize, it: AttemptId) -> Option<()> {
        // Without the rule, the leader assigns another run while one that it assigned is still active.
        let allows_overlap = !self.bounds.rules.is_enabled(DelegationRule::OneAssignment);
        let is_allowed =
            state.can_start_run() || allows_overlap && state.lease_remaining(state.leader) > 0 && state.local.is_none();
        let to = &state.executors[executor];
        (is_allowed && to.alive).then_some(())?;
        let (run, attempt, boot) = (run(it.0), it.1.into(), nonce(to.boot));
        let wait = journal::termination_time(Duration::from_secs(GRACE));
        let assignment =
            Assignment { task: TASK.into(), run, attempt, executor: member(executor), boot, termination_time: wait };
        state.delegations[state.leader].assign(assignment).then_some(())?;
        state.messages.insert(Message::Assign { to: executor, it, epoch: epoch(state.leader).0 });
        Some(())
    }

    fn new_run(&self, state: &mut State) -> Option<AttemptId> {
        (state.run_count < self.bounds.runs).then_some(())?;
        state.run_count += 1;
        Some((state.run_count - 1, 0))
    }

    fn start_local(&self, state: &mut State) -> Option<()> {
        state.can_start_run().then_some(())?;
        let it = self.new_run(state)?;
        let place = EXECUTORS + state.leader;
        state.local = Some(it.0);
        state.journal_start(state.leader, run(it.0), place, None);
        let deadline = Duration::from_secs(state.lease_expiry);
        state.processes.insert((place, 1), (it, Process::Running { deadline }));
        Some(())
    }

    /// Another agent becomes the leader and reads the journal, as in production.
    fn elect_next_leader(&self, state: &mut State) -> Option<()> {
        (state.leader + 1 < self.bounds.leaders && state.now >= state.lease_expiry).then_some(())?;
        state.leader += 1;
        (state.lease_expiry, state.pending_start, state.local) = (state.now + LEASE, None, None);
        let journal = Journal::read(&state.runs);
        // The new leader knows of no leadership term between the run's and its own.
        let time_since_superseded = |_| Duration::ZERO;
        let found = journal::unfinished_runs(
            &journal,
            &ReleasedEpochs::default(),
            &state.ended,
            epoch(state.leader),
            time_since_superseded,
        );
        let wait = found.first().map_or(Duration::ZERO, |unfinished| unfinished.wait);
        let wait = if self.bounds.rules.is_enabled(DelegationRule::WaitForDeadline) { wait } else { Duration::ZERO };
        let exit_deadline = at(state.now).mono + wait;
        state.waits_until = exit_deadline;
        state.inherited = state.latest_entry().filter(|entry| !entry.finished).and_then(|entry| {
            let boot = journal.0.get(TASK)?.placement.as_ref()?.boot;
            Some(InheritedRun { run: entry.run, executor: entry.agent, boot, exit_deadline })
        });
        Some(())
    }

    fn start_process(state: &mut State, executor: usize, it: AttemptId) -> Option<()> {
        let executor_state = &state.executors[executor];
        let lease = executor_state
            .delegated
            .lease(run(it.0))
            .filter(|_| executor_state.alive && !executor_state.delegated.is_stopped(run(it.0)))?;
        // The guardian runs one process per task at a time.
        let place = (executor, executor_state.boot);
        let is_allowed = executor_state.attempts.get(&it) == Some(&false) && !state.processes.contains_key(&place);
        (is_allowed && lease.is_live(Duration::ZERO, at(state.now))).then_some(())?;
        state.processes.insert(place, (it, Process::Running { deadline: lease.run_deadline().mono }));
        if let Some((before, outcome)) = state.last_finished.take() {
            state.seen.insert(if before.0 == it.0 { SECOND_ATTEMPT } else { outcome });
        }
        if state.executors[executor].boot > 1 {
            state.seen.insert(RESTARTED);
        }
        Some(())
    }

    /// Handles a committed journal entry. The leader authorizes the start if it still has authority.
    fn handle_journaled(&self, state: &mut State) -> Option<()> {
        let PendingStart { leader, attempt, from, boot, requested_at } = state.pending_start.take()?;
        state.journal_start(leader, attempt.run, from, Some(boot));
        let attempt_id: AttemptId = (number(attempt.run), u8::try_from(attempt.number).unwrap());
        let Some((left, run_lease)) = state.delegable_lease(leader, self.bounds.rules) else {
            state.delegations[leader].handle_journal_failure(attempt.run);
            state.seen.insert(LEASE_LOST_AFTER_JOURNAL);
            return Some(());
        };
        if state.delegations[leader].handle_journaled(attempt.run, run_lease, at(state.now).mono) {
            let (about, said) = (vec![attempt_id], [vec![attempt_id.0], Vec::new()]);
            let epoch = epoch(leader).0;
            state.messages.insert(Message::Authority { to: from, boot, asked: requested_at, about, epoch, left, said });
        } else {
            state.journal_finish(attempt_id, EXIT_REPORTED);
        }
        Some(())
    }

    fn asked(&self, state: &mut State, (from, boot): (usize, u8), leader: usize, asked: u64, runs: &[AttemptId]) {
        let rules = self.bounds.rules;
        let Some((left, run_lease)) = state.delegable_lease(leader, rules) else { return };
        let now = at(state.now).mono;
        let attempts: Vec<RemoteAttempt> = runs.iter().map(|it| attempt(*it, from, boot)).collect();
        let newest = state.leader;
        for it in attempts.iter().filter(|_| leader == newest) {
            let is_known = state.delegations[leader].assignment(it.run).is_some();
            let waits = state.inherited.as_ref();
            if is_known || !waits.is_some_and(|waits| waits.may_be_adopted(rules, it.run, &it.executor, it.boot, now)) {
                continue;
            }
            let (task, wait) = (TASK.to_owned(), journal::termination_time(Duration::from_secs(GRACE)));
            let RemoteAttempt { run, number, executor, boot: nonce } = it.clone();
            let assignment =
                Assignment { task: task.into(), run, attempt: number, executor, boot: nonce, termination_time: wait };
            if state.delegations[leader].adopt(assignment, run_lease, now) {
                (state.inherited, state.waits_until) = (None, Duration::ZERO);
                state.journal_start(leader, run, from, Some(boot));
            }
        }
        let RunsResponse { extended, undecided } = state.delegations[leader].respond(&attempts, run_lease, now);
        let said = [extended, undecided].map(|runs| runs.into_iter().map(number).collect());
        let (about, epoch) = (runs.to_vec(), epoch(leader).0);
        state.messages.insert(Message::Authority { to: from, boot, asked, about, epoch, left, said });
    }

    fn handle_response(
        state: &mut State,
        (to, boot): (usize, u8),
        asked: u64,
        about: &[AttemptId],
        response: &LeaderResponse,
    ) {
        let now = state.now;
        let executor_state = &mut state.executors[to];
        if !executor_state.alive || executor_state.boot != boot {
            return;
        }
        let about: Vec<(RunId, u32)> = about.iter().map(|it| (run(it.0), it.1.into())).collect();
        let verdicts = executor_state.delegated.handle_response(response, &about, at(asked), at(now));
        executor_state.delegated.handle_leader(response.epoch);
        state.followed_stale_leader |= !verdicts.is_empty() && response.epoch.0 < executor_state.highest_epoch;
        executor_state.highest_epoch = executor_state.highest_epoch.max(response.epoch.0);
        for (which, verdict) in verdicts {
            let place = state.processes.get_mut(&(to, boot)).filter(|((run, _), _)| *run == number(which));
            let Some((_, process)) = place else { continue };
            match (verdict, &process.clone()) {
                (RunDecision::Extended { lease, adopted }, Process::Running { deadline: before }) => {
                    // As in the guardian, the deadline never gets earlier under the same epoch.
                    let deadline = lease.run_deadline().mono;
                    *process = Process::Running { deadline: if adopted { deadline } else { deadline.max(*before) } };
                    if adopted {
                        state.adoptions += 1;
                        state.seen.insert(if state.adoptions > 1 { ADOPTED_TWICE } else { ADOPTED });
                    }
                }
                (RunDecision::Stop, Process::Running { .. }) => {
                    *process = Process::Stopping { until: now + GRACE + REAPING };
                }
                (_, Process::Stopping { .. }) => {}
            }
        }
    }

    fn deliver(&self, state: &mut State, message: Message) {
        match message {
            Message::Assign { to, it, epoch } => {
                let executor_state = &mut state.executors[to];
                if executor_state.alive
                    && executor_state.delegated.handle_assignment(TASK, run(it.0), it.1.into(), Epoch(epoch))
                        == AssignmentDecision::New
                {
                    executor_state.attempts.insert(it, false);
                    state.followed_stale_leader |= epoch < executor_state.highest_epoch;
                    executor_state.highest_epoch = executor_state.highest_epoch.max(epoch);
                }
            }
            Message::Begin { from, boot, to, it, asked: requested_at } => {
                let remote_attempt = attempt(it, from, boot);
                if state.delegable_lease(to, self.bounds.rules).is_some()
                    && state.delegations[to].start_journaling(&remote_attempt)
                    && to == state.leader
                {
                    state.pending_start =
                        Some(PendingStart { leader: to, attempt: remote_attempt, from, boot, requested_at });
                }
            }
            Message::Ask { from, boot, to, asked, runs } => self.asked(state, (from, boot), to, asked, &runs),
            Message::Authority { to, boot, asked, about, epoch, left, said } => {
                let [runs, undecided] = said.map(|runs| runs.into_iter().map(run).collect());
                let (left, keep) = (Duration::from_secs(left), Duration::from_secs(ADOPTION_WINDOW));
                let response = LeaderResponse {
                    epoch: Epoch(epoch),
                    lease_remaining: left,
                    adoption_window: keep,
                    runs,
                    undecided,
                };
                Self::handle_response(state, (to, boot), asked, &about, &response);
            }
            Message::Ended { from, boot, to, it } => {
                if state.lease_remaining(to) == 0 {
                    return;
                }
                if state.delegations[to].handle_attempt_exit(&attempt(it, from, boot)) {
                    state.journal_finish(it, EXIT_REPORTED);
                }
                let executor_state = &mut state.executors[from];
                if executor_state.boot == boot && executor_state.attempts.get(&it) == Some(&true) {
                    executor_state.attempts.remove(&it);
                    executor_state.delegated.remove(run(it.0));
                }
            }
            Message::ProcessEnded { of, boot } => {
                state.ended.insert((member(of), nonce(boot)));
                let leader = state.leader;
                for assignment in state.delegations[leader].handle_process_exit(&member(of), nonce(boot)) {
                    state.journal_finish(
                        (number(assignment.run), u8::try_from(assignment.attempt).unwrap()),
                        EXIT_REPORTED,
                    );
                }
                let is_it = |it: &InheritedRun| it.executor == member(of) && it.boot == nonce(boot);
                if state.inherited.take_if(|it| is_it(it)).is_some() {
                    state.waits_until = Duration::ZERO;
                }
            }
        }
    }

    fn tick(state: &mut State) {
        state.now += 1;
        let now = state.now;
        let mut gone = Vec::new();
        for (place, (_, process)) in &mut state.processes {
            match process {
                Process::Running { deadline } if *deadline <= at(now).mono => {
                    *process = Process::Stopping { until: now + GRACE + REAPING };
                }
                Process::Stopping { until } if *until <= now => gone.push(*place),
                Process::Running { .. } | Process::Stopping { .. } => {}
            }
        }
        for place in gone {
            Self::reap(state, place);
        }
    }

    fn reap(state: &mut State, place: (usize, u8)) {
        let Some((it, _)) = state.processes.remove(&place) else { return };
        if place.0 < EXECUTORS {
            if state.executors[place.0].boot == place.1 {
                state.executors[place.0].attempts.insert(it, true);
            }
        } else if state.local == Some(it.0) {
            state.local = None;
            state.journal_finish(it, EXIT_REPORTED);
        }
    }

    fn kill_agent(state: &mut State, executor: usize) -> Option<()> {
        let executor_state = &mut state.executors[executor];
        std::mem::take(&mut executor_state.alive).then_some(())?;
        let until = state.now + GRACE + REAPING;
        if let Some((_, process @ Process::Running { .. })) = state.processes.get_mut(&(executor, executor_state.boot))
        {
            *process = Process::Stopping { until };
        }
        Some(())
    }

    /// Applies an action of an executor or its guardian.
    fn apply_at_executor(&self, state: &mut State, action: &Action) -> Option<()> {
        match *action {
            Action::Begin { executor, it } => {
                let executor_state = &state.executors[executor];
                let is_new =
                    executor_state.attempts.contains_key(&it) && executor_state.delegated.lease(run(it.0)).is_none();
                (executor_state.alive && is_new && !executor_state.delegated.is_stopped(run(it.0))).then_some(())?;
                let assigning_leader = usize::try_from(executor_state.delegated.epoch(run(it.0))?.0).unwrap() - 1;
                let (from, boot, asked) = (executor, executor_state.boot, state.now);
                state.messages.insert(Message::Begin { from, boot, to: assigning_leader, it, asked });
            }
            Action::Ask { executor, leader } => {
                let executor_state = &mut state.executors[executor];
                let started = executor_state
                    .attempts
                    .keys()
                    .filter(|made| executor_state.delegated.lease(run(made.0)).is_some())
                    .copied();
                let runs: Vec<AttemptId> =
                    started.filter(|made| !executor_state.delegated.is_stopped(run(made.0))).collect();
                (executor_state.alive && executor_state.query_count < self.bounds.max_queries && !runs.is_empty())
                    .then_some(())?;
                executor_state.query_count += 1;
                let (from, boot, asked) = (executor, executor_state.boot, state.now);
                state.messages.insert(Message::Ask { from, boot, to: leader, asked, runs });
            }
            Action::StartProcess { executor, it } => Self::start_process(state, executor, it)?,
            Action::Exit { place } => {
                state.processes.contains_key(&place).then_some(())?;
                if place.0 < EXECUTORS {
                    // Another step of the run may follow.
                    state.processes.remove(&place);
                } else {
                    Self::reap(state, place);
                }
            }
            Action::Tell { executor, leader, it } => {
                let executor_state = &state.executors[executor];
                let process = state.processes.get(&(executor, executor_state.boot)).filter(|(made, _)| *made == it);
                let stops = matches!(process, Some((_, Process::Stopping { .. })));
                let is_allowed =
                    process.is_none() || stops && !self.bounds.rules.is_enabled(DelegationRule::EndAfterReaping);
                (executor_state.alive && executor_state.attempts.contains_key(&it) && is_allowed).then_some(())?;
                let boot = executor_state.boot;
                state.executors[executor].attempts.insert(it, true);
                state.messages.insert(Message::Ended { from: executor, boot, to: leader, it });
            }
            Action::AgentDies { executor } => Self::kill_agent(state, executor)?,
            Action::AgentReturns { executor: which } => {
                let executor_state = &mut state.executors[which];
                // The previous process's guardian may still be terminating its runs.
                (!executor_state.alive && executor_state.boot == 1).then_some(())?;
                *executor_state = executor(&self.bounds, 2);
            }
            Action::GuardianSpeaks { executor } => {
                let executor_state = &state.executors[executor];
                let boot = if executor_state.alive { executor_state.boot - 1 } else { executor_state.boot };
                let runs = state.processes.contains_key(&(executor, boot));
                (boot > 0 && (!runs || !self.bounds.rules.is_enabled(DelegationRule::EndAfterReaping))).then_some(())?;
                state.messages.insert(Message::ProcessEnded { of: executor, boot });
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns whether the action was possible. If not, the state may be partially modified.
    pub(super) fn apply_within_bounds(&self, state: &mut State, action: Action) -> bool {
        self.apply(state, action).is_some() && state.messages.len() <= self.bounds.messages
    }

    fn apply(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Tick => {
                (state.now < self.bounds.time_limit).then_some(())?;
                Self::tick(state);
                if self.bounds.is_fault_free && state.leader + 1 == self.bounds.leaders {
                    // The last leader's lease is renewed, because nothing can happen after it expires.
                    state.lease_expiry = state.now + LEASE;
                }
            }
            Action::Renew => {
                let deadline = state.now + LEASE;
                (state.now < state.lease_expiry && deadline > state.lease_expiry).then_some(())?;
                state.lease_expiry = deadline;
                if let Some((_, Process::Running { deadline: until })) =
                    state.processes.get_mut(&(EXECUTORS + state.leader, 1))
                {
                    *until = Duration::from_secs(deadline);
                }
            }
            Action::StepDown => {
                // The leader waits for its own runs only.
                (state.now < state.lease_expiry && state.local.is_none()).then_some(())?;
                state.lease_expiry = state.now;
            }
            Action::NextLeads => self.elect_next_leader(state)?,
            Action::Assign { executor } => {
                let it = self.new_run(state)?;
                self.assign(state, executor, it)?;
            }
            Action::TryAgain { executor } => {
                let ((run, 0), EXIT_REPORTED) = state.last_finished? else { return None };
                self.assign(state, executor, (run, 1))?;
            }
            Action::StartLocal => self.start_local(state)?,
            Action::Written => self.handle_journaled(state)?,
            Action::Withdraw { run: which } => {
                let leader = state.leader;
                let it =
                    state.delegations[leader].assignment(run(which)).filter(|_| state.lease_remaining(leader) > 0)?;
                let it = (which, u8::try_from(it.attempt).unwrap());
                if state.delegations[leader].withdraw(run(which)) {
                    state.journal_finish(it, EXIT_REPORTED);
                }
            }
            Action::LookAfterTime => {
                let leader = state.leader;
                (state.lease_remaining(leader) > 0).then_some(())?;
                let expired = state.delegations[leader].take_expired(at(state.now).mono);
                (!expired.is_empty()).then_some(())?;
                for it in expired {
                    state.journal_finish((number(it.run), u8::try_from(it.attempt).unwrap()), REPLACED);
                }
            }
            Action::Deliver(message) => {
                state.messages.remove(&message).then_some(())?;
                self.deliver(state, message);
            }
            Action::Repeat(message) => {
                (state.repeats < REPEATS && state.messages.contains(&message)).then_some(())?;
                state.repeats += 1;
                self.deliver(state, message);
            }
            Action::Lose(message) => state.messages.remove(&message).then_some(())?,
            other => self.apply_at_executor(state, &other)?,
        }
        Some(())
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(&self.bounds)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let has_faults = !self.bounds.is_fault_free;
        actions.extend([Action::Tick, Action::Renew, Action::Written, Action::LookAfterTime]);
        if self.bounds.leaders > 1 {
            actions.extend([Action::StepDown, Action::NextLeads]);
        }
        if has_faults || self.bounds.leaders > 1 {
            actions.push(Action::StartLocal);
        }
        actions.extend((0..state.run_count).map(|run| Action::Withdraw { run }));
        for (executor, executor_state) in state.executors.iter().enumerate() {
            // The executors are symmetric, so the first run always goes to the first one.
            if state.run_count > 0 || executor == 0 {
                actions.push(Action::Assign { executor });
            }
            actions.extend((0..=state.leader).map(|leader| Action::Ask { executor, leader }));
            for it in executor_state.attempts.keys().copied() {
                actions.extend([Action::Begin { executor, it }, Action::StartProcess { executor, it }]);
                actions.extend((0..=state.leader).map(|leader| Action::Tell { executor, leader, it }));
            }
            if has_faults {
                actions.extend([Action::AgentDies { executor }, Action::AgentReturns { executor }]);
                actions.extend([Action::GuardianSpeaks { executor }, Action::TryAgain { executor }]);
            }
        }
        actions.extend(state.processes.keys().map(|place| Action::Exit { place: *place }));
        for message in &state.messages {
            actions.push(Action::Deliver(message.clone()));
            if has_faults {
                actions.extend([Action::Repeat(message.clone()), Action::Lose(message.clone())]);
            }
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        (self.apply_within_bounds(&mut state, action) && state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NEVER_TWO, |_, state: &State| state.violation() != Some(NEVER_TWO)),
            Property::always(NEWEST, |_, state: &State| state.violation() != Some(NEWEST)),
        ]
    }
}
