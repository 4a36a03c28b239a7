//! Remembers where runs installed providers, because the cluster may never store their tasks. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::TaskSpec;

/// How long an operator can take to confirm a new task before its providers must be installed again.
const CONFIRMATION_TIME: Duration = Duration::from_hours(1);

/// The task of the latest run in each directory, and until when it needs its providers if it is not stored.
#[derive(Debug, Default)]
pub(in crate::runner) struct RecentRuns(BTreeMap<PathBuf, (Arc<TaskSpec>, Duration)>);

impl RecentRuns {
    /// Records a run of a stored task, whose providers are unneeded as soon as the cluster drops it.
    pub(super) fn record_stored(&mut self, spec: &Arc<TaskSpec>) {
        self.0.insert(spec.working_dir.clone(), (Arc::clone(spec), Duration::ZERO));
    }

    /// Records a run of a new task. A failed first apply may leave resources, which an operator destroys by hand.
    pub(super) fn record_new(&mut self, spec: &Arc<TaskSpec>, applies: bool, now: Duration) {
        let earlier = self.0.get(&spec.working_dir).map_or_default(|(_, until)| *until);
        let until = if applies { Duration::MAX } else { earlier.max(now + CONFIRMATION_TIME) };
        self.0.insert(spec.working_dir.clone(), (Arc::clone(spec), until));
    }

    /// Returns the tasks that are not stored. Each is returned once more after its time has passed, and then forgotten.
    pub(super) fn unstored(&mut self, is_stored: impl Fn(&str) -> bool, now: Duration) -> Vec<Arc<TaskSpec>> {
        self.0.retain(|_, (spec, _)| !is_stored(&spec.name));
        let specs = self.0.values().map(|(spec, _)| Arc::clone(spec)).collect();
        self.0.retain(|_, (_, until)| *until > now);
        specs
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::definition::spec::Work;

    use super::*;

    #[test]
    fn only_a_task_that_may_have_resources_is_remembered_for_more_than_an_hour() {
        let spec = |name: &str| {
            Arc::new(TaskSpec { working_dir: name.into(), ..TaskSpec::new(name, Work::Command { argv: Vec::new() }) })
        };
        let mut runs = RecentRuns::default();
        for (name, applies) in
            [("created", true), ("destroyed", true), ("failed", true), ("failed", false), ("planned", false)]
        {
            runs.record_new(&spec(name), applies, Duration::ZERO);
        }
        runs.record_stored(&spec("destroyed"));
        let mut after = |minutes| -> Vec<String> {
            let specs = runs.unstored(|name| name == "created", Duration::from_mins(minutes));
            specs.iter().map(|spec| spec.name.to_string()).collect()
        };
        assert_eq!(after(59), ["destroyed", "failed", "planned"]);
        assert_eq!(after(60), ["failed", "planned"]);
        assert_eq!(after(61), ["failed"]);
    }
}
