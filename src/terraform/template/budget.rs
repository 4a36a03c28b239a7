//! Limits the work, memory and output of a template.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_base::clock;

use super::Dialect;

/// The work of one step, in bytes processed, so that every loop terminates.
pub(super) const STEP_COST: usize = 256;
/// The work that a setting's template may do.
const SETTING_WORK_MAX: usize = 32 << 20;
/// The work after which a file's template reads the clock.
pub(super) const CLOCK_INTERVAL: usize = 1 << 20;
/// The CPU time for all templates of a task. Unlike elapsed time, it does not depend on the machine's load.
pub(super) const CPU_TIME_MAX: Duration = Duration::from_secs(5);
/// The memory for the values and output of those templates. The rest of 256 MiB is for the function in progress and for
/// compiled patterns.
const MEMORY_MAX: usize = 128 << 20;

/// What is left for one evaluation.
pub(super) struct Budget {
    work: usize,
    /// The thread's CPU time at which a file's template stops. `None` for a setting.
    deadline: Option<Duration>,
    memory: Rc<Cell<usize>>,
}

/// Memory that counts against a budget until this is dropped.
pub(super) struct Reservation {
    bytes: usize,
    memory: Rc<Cell<usize>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.update(|used| used - self.bytes);
    }
}

impl Budget {
    pub(super) fn for_setting() -> Self {
        Self { work: 0, deadline: None, memory: Rc::default() }
    }

    /// Creates a budget for the calling thread.
    pub(super) fn for_files(cpu_time: Duration) -> Self {
        Self { deadline: Some(clock::thread_cpu_time() + cpu_time), ..Self::for_setting() }
    }

    /// Counts one step that processed these bytes.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), String> {
        self.work += STEP_COST + bytes;
        let is_spent = match self.deadline {
            None => self.work > SETTING_WORK_MAX,
            Some(_) if self.work < CLOCK_INTERVAL => false,
            Some(deadline) => {
                self.work = 0;
                clock::thread_cpu_time() > deadline
            }
        };
        if is_spent { Err("the template takes too many steps".to_owned()) } else { Ok(()) }
    }

    /// Counts memory until the budget is dropped.
    pub(super) fn keep(&mut self, bytes: usize) -> Result<(), String> {
        self.memory.update(|used| used + bytes);
        if self.memory.get() > MEMORY_MAX {
            return Err(format!("the template's values need more than {} MiB", MEMORY_MAX >> 20));
        }
        self.spend(bytes)
    }

    /// Counts the memory of a computed value.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<Reservation, String> {
        self.keep(bytes).map(|()| Reservation { bytes, memory: self.memory.clone() })
    }
}

impl Dialect {
    /// Returns the maximum size of the output and of each string, in bytes.
    pub(super) fn text_max(self) -> usize {
        match self {
            Self::Setting => 1 << 20,
            Self::File => 16 << 20,
        }
    }
}
