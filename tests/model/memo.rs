//! Memoizes agent steps. The same agent and input always produce the same step.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::config::Config;
use crate::host::Host;
use crate::input::{Input, Step};

/// Steps keyed by the hashes of the agent and the input.
type StepCache = BTreeMap<(u64, u64), Option<Arc<Step>>>;

/// A cache of computed steps, sharded to reduce lock contention.
pub(crate) struct Memo {
    shards: Vec<Mutex<StepCache>>,
}

impl Memo {
    pub(crate) fn new() -> Self {
        Self { shards: (0..64).map(|_| Mutex::default()).collect() }
    }

    pub(crate) fn step(&self, host: &Host, input: &Input, config: &Config) -> Option<Arc<Step>> {
        let key = (host.hash, input.hash());
        let shard = &self.shards[usize::try_from((key.0 ^ key.1) % 64).unwrap()];
        if let Some(cached) = shard.lock().unwrap().get(&key) {
            return cached.clone();
        }
        let step = host.step(input, config).map(Arc::new);
        shard.lock().unwrap().insert(key, step.clone());
        step
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().unwrap().len()).sum()
    }
}
