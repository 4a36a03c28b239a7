//! A call for one backend, whose file the operator wrote. It never reloads HAProxy.

use std::path::Path;

use crate::Output;
use crate::error::Error;
use crate::host::clock::Deadline;
use crate::host::files::{self, Lock};
use crate::host::master::Master;
use crate::host::readiness;
use crate::host::update::Update;
use crate::options::Options;
use crate::plan::backend::{Backend, Origin};
use crate::plan::ids::RunningIds;
use crate::plan::input::{self, Input, Pool};
use crate::plan::owner;
use crate::plan::readiness::Report;
use crate::plan::text::summarize;

pub(crate) fn call(
    name: &str,
    options: &Options,
    input: &Input,
    deadline: Deadline,
    output: &mut Output,
) -> Result<(), String> {
    options.service_lists.iter().try_for_each(|allowed| input.check_services(allowed, name))?;
    let pool = input::pool(&input.instances, input);
    let mut problems = input::problems(&input.instances);
    if pool.is_empty() && !problems.is_empty() {
        return Err(format!(
            "no instance has an IP address and a port, so nothing was changed\n{}",
            problems.join("\n")
        ));
    }
    let path = options.directory.join(format!("{name}.cfg"));
    let call = Call { name, path: &path, options, input, deadline };
    let errors = call.apply(&pool, output).map_err(|error| error.explain(&path, options))?;
    problems.extend(summarize(&errors, "servers were rejected"));
    if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
}

struct Call<'a> {
    name: &'a str,
    path: &'a Path,
    options: &'a Options,
    input: &'a Input,
    deadline: Deadline,
}

impl Call<'_> {
    /// Saves the pool, updates HAProxy, and returns what HAProxy rejected.
    fn apply(&self, pool: &Pool, output: &mut Output) -> Result<Vec<String>, Error> {
        let lock = &mut Lock::acquire(self.path, self.deadline)?;
        let text = files::read(self.path).map_err(Error::File)?;
        let backend = &mut Backend::from_file(self.name, self.path, text, Origin::Operator).map_err(Error::Refused)?;
        if self.options.service_lists.is_empty() {
            owner::check(backend, self.input).map_err(Error::Refused)?;
        }
        owner::record(backend, self.input);
        backend.marks_additions = !self.input.task.is_empty();
        backend.set_servers(pool, &RunningIds::new());
        // The output of a repeat would replace the log of the last run that changed something.
        if backend.text() != backend.saved {
            lock.save(backend)?;
            output.warnings.extend(backend.cookie_warning());
        }
        let master = Master::new(&self.options.socket, self.deadline);
        let errors = master.on_worker(|worker| Update { worker, lock, backend, pool, label: "", output }.run())?;
        let mut report = Report::default();
        for results in readiness::confirm(&master, lock, &mut [backend], self.deadline)? {
            report.add(&self.input.instances, &results);
        }
        output.lines.extend(report.into_line());
        Ok(errors)
    }
}
