//! Aborts the process on any panic.
//!
//! An agent that has lost a thread could still vote or hold a lease without being able to act on it. After the abort,
//! the guardian reacts as it does to SIGKILL: it terminates the runs and notifies the other agents, so that they need
//! not wait.

/// Installs a panic hook that prints the message to standard error and then aborts with SIGABRT.
pub fn install_panic_hook() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        previous_hook(panic);
        std::process::abort();
    }));
}
