//! A call of `@all`. It updates the pools first, so that no template can delay a removal, and then reloads for the rest.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use crate::Output;
use crate::error::Error;
use crate::host::clock::Deadline;
use crate::host::loader::Loader;
use crate::host::master::{Master, Worker};
use crate::host::start::Start;
use crate::host::store::Store;
use crate::host::update::Update;
use crate::host::{files, other_files, readiness, user_id};
use crate::options::{ALL, Options};
use crate::plan::catalog::{self, Pending, Running};
use crate::plan::input::Input;
use crate::plan::readiness::Report;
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
    let store = Store::open(&options.directory, deadline)?;
    let file_names = files::names_in(&options.directory).map_err(Error::File)?;
    let mut problems = Vec::new();
    let mut services = Vec::new();
    let mut generated = BTreeSet::new();
    for (name, instances) in catalog::group(input, &file_names).map_err(Error::Refused)? {
        let is_listed = !instances.is_empty();
        match Service::new(name, instances, &options.directory).and_then(with_file) {
            Ok(service) => {
                generated.extend(service.current.as_ref().map(|current| current.backend.name.clone()));
                // A service that is gone is emptied only by the task that its file belongs to.
                services.extend((is_listed || service.header.task == input.task).then_some(service));
            }
            Err(reason) => problems.extend(is_listed.then(|| Problem { subject: name.to_owned(), reason })),
        }
    }
    let templates = read_templates(&services, &options.templates);
    problems.extend(services.iter_mut().flat_map(|service| service.plan(input, &templates)));
    let mut call = Call { options, input, deadline, master, store, services, generated, problems, output };
    call.run()?;
    Ok(call.problems)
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
    options: &'a Options,
    input: &'a Input,
    deadline: Deadline,
    master: &'a Master<'a>,
    store: Store<'a>,
    services: Vec<Service<'a>>,
    /// The backends that have a generated file, also those of other tasks.
    generated: BTreeSet<String>,
    problems: Vec<Problem>,
    output: &'a mut Output,
}

impl Call<'_> {
    fn run(&mut self) -> Result<(), Error> {
        let search_deadline = self.deadline.halfway();
        let master = self.master;
        self.save_pools()?;
        let (mut running, loaded) =
            match master.on_worker(|worker| Ok((self.update_pools(worker)?, worker.configuration_files()?))) {
                Err(error) if error.is_stopped() => return Err(self.handle_stopped(error)?),
                result => result?,
            };
        let mut pending =
            catalog::take_pending(&mut self.services, &running, &self.store.journal.stale, &mut self.problems);
        let has_drafts = !pending.is_empty();
        if has_drafts {
            self.save_pools()?;
        }
        let loader = Loader {
            master,
            files: &other_files::read(self.options, &loaded, &self.generated, &self.store.record)?,
            store: &mut self.store,
            drafts: pending.iter_mut().map(|pending| &mut pending.draft).collect(),
            generated: &mut self.generated,
            worker: running.worker,
            deadline: self.deadline,
            search_deadline,
        };
        let has_reloaded = loader.load(self.input.is_requested)? != running.worker;
        for draft in pending {
            self.finish(draft);
        }
        if has_reloaded || has_drafts {
            running = master.on_worker(|worker| self.update_pools(worker))?;
        }
        for (index, errors) in running.errors {
            self.problems
                .extend(summarize(&errors, "servers were rejected").map(|error| self.services[index].problem(error)));
        }
        let rejected_files = self.store.record.reasons();
        self.problems.extend(rejected_files.map(|(path, reason)| Problem::of_file(path.as_ref(), reason.clone())));
        self.confirm_servers(has_reloaded)
    }

    /// Returns the error of a call that finds HAProxy stopped.
    fn handle_stopped(&mut self, error: Error) -> Result<Error, Error> {
        let (drafts, mut skipped) = catalog::take_changed(&mut self.services, &self.problems);
        let files = &other_files::read(self.options, &[], &self.generated, &self.store.record)?;
        let start =
            Start { store: &mut self.store, files, is_requested: self.input.is_requested, deadline: self.deadline };
        for draft in start.prepare(drafts, &mut skipped)? {
            self.output.lines.push(format!("{}: saved {}", draft.backend.name, draft.template.path.display()));
        }
        Ok(Error::Refused(error.explain(&self.options.directory, self.options) + &catalog::describe_skipped(&skipped)))
    }

    fn save_pools(&mut self) -> Result<(), Error> {
        let mut saved = self.services.iter_mut().filter_map(|service| service.current.as_mut());
        saved.try_for_each(|current| self.store.lock.save(&mut current.backend))
    }

    fn update_pools(&mut self, worker: &Worker<'_>) -> Result<Running, Error> {
        let mut running = Running { worker: worker.process, backends: worker.backends()?, ..Running::default() };
        let mut servers = worker.servers("")?;
        for (index, service) in self.services.iter_mut().enumerate() {
            let Some(PooledBackend { backend, pool }) = &mut service.current else { continue };
            let servers = servers.remove(&backend.name).unwrap_or_default();
            if !running.backends.contains(&backend.name) || !steps::is_current(&servers, pool) {
                let label = &format!("{}: ", backend.name);
                let update = Update { worker, lock: &mut self.store.lock, backend, pool, label, output: self.output };
                running.errors.insert(index, update.run()?);
            }
        }
        Ok(running)
    }

    /// Reports a draft that was not loaded, or makes it the service's backend.
    fn finish(&mut self, Pending { service, draft, subject }: Pending<'_>) {
        if let Some(reason) = self.store.journal.reason(&draft.backend.name) {
            self.problems.push(Problem { subject, reason: reason.to_owned() });
            return;
        }
        self.output.lines.push(format!("{}: loaded {}", draft.backend.name, draft.template.path.display()));
        self.output.warnings.extend(draft.backend.cookie_warning());
        self.services[service].current = Some(PooledBackend { backend: draft.backend, pool: draft.pool });
    }

    /// Reports the instances whose servers are still new. A reload adds every server to the new worker.
    fn confirm_servers(&mut self, has_reloaded: bool) -> Result<(), Error> {
        let with_file = self.services.iter_mut().filter_map(|service| {
            let backend = &mut service.current.as_mut()?.backend;
            backend.has_added |= has_reloaded;
            Some((backend, &service.instances))
        });
        let (mut backends, instances): (Vec<_>, Vec<_>) = with_file.unzip();
        let results = readiness::confirm(self.master, &mut self.store.lock, &mut backends, self.deadline)?;
        let mut report = Report::default();
        for (instances, results) in instances.into_iter().zip(&results) {
            report.add(instances.iter().copied(), results);
        }
        self.output.lines.extend(report.into_line());
        Ok(())
    }
}
