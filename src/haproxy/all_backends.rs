//! A call of `@all`. It updates the pools first, so that no template can delay a removal, and then reloads for the rest.

use std::io;
use std::path::Path;

use crate::Output;
use crate::error::Error;
use crate::host::clock::{Deadline, unix_seconds};
use crate::host::files;
use crate::host::loader::Loader;
use crate::host::master::{Master, Worker};
use crate::host::update::Update;
use crate::host::user_id;
use crate::options::{ALL, Options};
use crate::plan::catalog::{self, Pending, Running};
use crate::plan::input::Input;
use crate::plan::service::{PooledBackend, Problem, Service, Templates};
use crate::plan::steps;
use crate::plan::template::{Content, Template};
use crate::plan::text::{quoted, summarize, to_json};

pub(crate) fn call(options: &Options, input: &Input, deadline: Deadline, output: &mut Output) -> Result<(), String> {
    if input.task.is_empty() {
        return Err(format!("standard input has no \"task\", which {ALL} needs to tell its own backends. Send a name"));
    }
    let problems =
        apply(options, input, deadline, output).map_err(|error| error.explain(&options.directory, options))?;
    let reasons = catalog::reasons(problems);
    if reasons.is_empty() {
        return Ok(());
    }
    output.lines.push(format!("quorate-failed-services: {}", to_json(&reasons)));
    Err(reasons
        .iter()
        .map(|(name, reason)| format!("{} failed: {reason}", quoted(name)))
        .collect::<Vec<_>>()
        .join("\n"))
}

fn apply(options: &Options, input: &Input, deadline: Deadline, output: &mut Output) -> Result<Vec<Problem>, Error> {
    let master = &Master::new(&options.socket, deadline);
    let loader = Loader::open(master, &options.directory, deadline)?;
    let mut problems = Vec::new();
    let file_names = files::names_in(&options.directory).map_err(Error::File)?;
    let mut services = read_services(input, &options.directory, &file_names, &mut problems)?;
    let templates = read_templates(&services, &options.templates);
    problems.extend(services.iter_mut().flat_map(|service| service.plan(input, &templates)));
    let mut call = Call { master, loader, services, problems, output };
    call.run(input)?;
    Ok(call.problems)
}

/// Returns the services of the input, and those that are gone but whose file belongs to the task.
fn read_services<'a>(
    input: &'a Input,
    directory: &Path,
    file_names: &'a [String],
    problems: &mut Vec<Problem>,
) -> Result<Vec<Service<'a>>, Error> {
    let mut services = Vec::new();
    for (name, instances) in catalog::group(input, file_names).map_err(Error::Refused)? {
        let is_listed = !instances.is_empty();
        match Service::new(name, instances, directory).and_then(with_file) {
            Ok(service) if is_listed || service.header.task == input.task => services.push(service),
            Err(reason) if is_listed => problems.push(Problem { subject: name.to_owned(), reason }),
            _ => {}
        }
    }
    Ok(services)
}

fn with_file(mut service: Service<'_>) -> Result<Service<'_>, String> {
    match files::read(&service.path) {
        Ok(text) => service.load(text)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound && !service.path.is_symlink() => {}
        Err(error) => return Err(format!("cannot read {}: {error}", service.path.display())),
    }
    Ok(service)
}

fn read_templates(services: &[Service<'_>], directory: &Path) -> Templates {
    let mut templates = Templates::new();
    for name in services.iter().flat_map(Service::template_names) {
        if !templates.contains_key(name) {
            let template = Template::new(name, directory.join(format!("{name}.cfg")), |path| match files::read(path) {
                Ok(text) => Content::Text(text),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Content::Missing,
                Err(error) => {
                    Content::Unreadable(format!("user {} cannot read {}: {error}", user_id(), path.display()))
                }
            });
            templates.insert(name.to_owned(), template);
        }
    }
    templates
}

struct Call<'a> {
    master: &'a Master<'a>,
    loader: Loader<'a>,
    services: Vec<Service<'a>>,
    problems: Vec<Problem>,
    output: &'a mut Output,
}

impl Call<'_> {
    fn run(&mut self, input: &Input) -> Result<(), Error> {
        self.save_pools()?;
        let master = self.master;
        let mut running = master.on_worker(|worker| self.update_pools(worker))?;
        let mut pending =
            catalog::take_pending(&mut self.services, &running, &self.loader.journal.stale, &mut self.problems);
        if !pending.is_empty() {
            self.save_pools()?;
        }
        let drafts = pending.iter_mut().map(|pending| &mut pending.draft);
        let mut due: Vec<_> =
            drafts.filter(|draft| input.is_requested || self.loader.journal.is_due(draft, unix_seconds())).collect();
        self.loader.load(&mut due)?;
        if !pending.is_empty() {
            for draft in pending {
                self.finish(draft);
            }
            running = master.on_worker(|worker| self.update_pools(worker))?;
        }
        for (index, errors) in running.errors {
            self.problems
                .extend(summarize(&errors, "servers were rejected").map(|error| self.services[index].problem(error)));
        }
        Ok(())
    }

    fn save_pools(&mut self) -> Result<(), Error> {
        let mut saved = self.services.iter_mut().filter_map(|service| service.current.as_mut());
        saved.try_for_each(|current| self.loader.lock.save(&mut current.backend))
    }

    fn update_pools(&mut self, worker: &Worker<'_>) -> Result<Running, Error> {
        let mut running = Running { backends: worker.backends()?, ..Running::default() };
        let mut servers = worker.servers("")?;
        for (index, service) in self.services.iter_mut().enumerate() {
            let Some(PooledBackend { backend, pool }) = &mut service.current else { continue };
            let servers = servers.remove(&backend.name).unwrap_or_default();
            if !running.backends.contains(&backend.name) || !steps::is_current(&servers, pool) {
                let label = &format!("{}: ", backend.name);
                let update = Update { worker, lock: &mut self.loader.lock, backend, pool, label, output: self.output };
                running.errors.insert(index, update.run()?);
            }
        }
        Ok(running)
    }

    /// Reports a draft that was not loaded, or makes it the service's backend.
    fn finish(&mut self, Pending { service, draft, subject }: Pending<'_>) {
        if let Some(reason) = self.loader.journal.reason(&draft.backend.name) {
            self.problems.push(Problem { subject, reason: reason.to_owned() });
            return;
        }
        self.output.lines.push(format!("{}: loaded {}", draft.backend.name, draft.template.path.display()));
        self.output.warnings.extend(draft.backend.cookie_warning());
        self.services[service].current = Some(PooledBackend { backend: draft.backend, pool: draft.pool });
    }
}
