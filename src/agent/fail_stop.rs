//! A panic ends the process at once.
//!
//! An agent with a missing thread could still vote or have a lease without being able to act on it. So a panic in any
//! thread ends the process. The guardian then does the same as after SIGKILL: it ends the runs and informs the other
//! agents, which need not wait.

/// From now on every panic of this process ends it with SIGABRT, after its message was written to standard error.
pub fn on_panic() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        std::process::abort();
    }));
}
