//! Waits for the first checks of new servers, and removes the marks of those that pass.

use std::time::Duration;

use super::clock::Deadline;
use super::files::Lock;
use super::master::{Master, Worker};
use crate::error::Error;
use crate::plan::backend::Backend;
use crate::plan::readiness::{Readiness, Results};

/// How long a call waits for the first checks of the servers that it added.
const WAIT_LIMIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the results of each backend's new servers. It waits only for the backends to which the call added a server.
pub(crate) fn confirm(
    master: &Master<'_>,
    lock: &mut Lock,
    backends: &mut [&mut Backend],
    deadline: Deadline,
) -> Result<Vec<Results>, Error> {
    if backends.iter().all(|backend| backend.new_servers().next().is_none()) {
        return Ok(vec![Results::new(); backends.len()]);
    }
    // The wait must not make the call time out.
    let end = deadline.halfway().at_most(WAIT_LIMIT);
    let all: Vec<_> = master.on_worker(|worker| backends.iter().map(|backend| wait(worker, backend, end)).collect())?;
    for (backend, results) in backends.iter_mut().zip(&all).filter(|(_, results)| !results.is_empty()) {
        for (server, _) in results.iter().filter(|(_, result)| **result == Readiness::Ready) {
            backend.confirm(server);
        }
        lock.save(backend)?;
    }
    Ok(all)
}

fn wait(worker: &Worker<'_>, backend: &Backend, end: Deadline) -> Result<Results, Error> {
    if backend.new_servers().next().is_none() {
        return Ok(Results::new());
    }
    loop {
        let mut all = match worker.readiness(&backend.name) {
            Err(Error::Rejected(_)) => Results::new(),
            result => result?,
        };
        let result_of = |server: &String| (server.clone(), all.remove(server).unwrap_or(Readiness::Missing));
        let results: Results = backend.new_servers().map(result_of).collect();
        let is_waiting = backend.has_added && results.values().any(|result| *result == Readiness::Unchecked);
        if !is_waiting || end.sleep(POLL_INTERVAL).is_err() {
            return Ok(results);
        }
    }
}
