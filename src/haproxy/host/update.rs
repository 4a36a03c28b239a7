//! Gives a backend of the running HAProxy its pool, in the order of [`crate::plan::steps`].

use std::collections::BTreeMap;

use super::files::Lock;
use super::master::Worker;
use crate::Output;
use crate::error::Error;
use crate::plan::add_server::DefaultServer;
use crate::plan::backend::Backend;
use crate::plan::input::{Pool, is_managed};
use crate::plan::responses::Servers;
use crate::plan::steps::{self, Step};

/// HAProxy compares the cookies of all pairs of servers in one step. With 6,000 servers, its watchdog aborts it.
const SERVERS_WITH_COOKIES_MAX: usize = 2000;

/// Why HAProxy rejected each server.
type Errors = BTreeMap<String, String>;

/// The update of one backend in one worker.
pub(crate) struct Update<'a> {
    pub(crate) worker: &'a Worker<'a>,
    pub(crate) lock: &'a mut Lock,
    pub(crate) backend: &'a mut Backend,
    pub(crate) pool: &'a Pool,
    /// Starts each line about a change.
    pub(crate) label: &'a str,
    pub(crate) output: &'a mut Output,
}

impl Update<'_> {
    /// Returns an error for each thing that HAProxy rejected.
    pub(crate) fn run(mut self) -> Result<Vec<String>, Error> {
        match self.apply() {
            Err(Error::Rejected(error)) => Ok(vec![error]),
            result => result,
        }
    }

    fn apply(&mut self) -> Result<Vec<String>, Error> {
        let running = self.servers()?;
        // This changes the file again only if a running server has an ID that the file did not show.
        self.backend.set_servers(self.pool, &running.iter().map(|(name, state)| (name.as_str(), state.id)).collect());
        self.lock.save(self.backend)?;
        let mut errors = self.add_missing(&running)?;
        let (staying, leaving): (Servers, Servers) = self
            .servers()?
            .into_iter()
            .filter(|(name, _)| is_managed(name))
            .partition(|(name, _)| self.pool.contains_key(name));
        let weights = steps::weight_changes(&staying, self.pool);
        let mut weight_errors = self.set_weights(&weights.early)?;
        if staying.values().any(|state| state.is_disabled) {
            self.backend.has_added = true;
            self.set_cookies(staying.len() + leaving.len())?;
        }
        for (name, state) in &staying {
            self.take(steps::enable(&self.backend.name, name, *state))?;
        }
        // Otherwise HAProxy has rejected every server that should take over the traffic.
        if staying.keys().any(|name| !weight_errors.contains_key(name) && self.pool[name].unwrap_or(0) > 0) {
            weight_errors.extend(self.set_weights(&weights.late)?);
        }
        self.remove(&leaving)?;
        let servers = self.servers()?;
        let Some(different) = steps::first_difference(&servers, self.pool) else {
            return Ok(weight_errors.into_values().collect());
        };
        errors.extend(weight_errors);
        if errors.is_empty() {
            let backend = &self.backend.name;
            return Ok(vec![format!("something else changed {different} in {backend}. Let only one task manage it")]);
        }
        Ok(errors.into_values().collect())
    }

    fn servers(&self) -> Result<Servers, Error> {
        match self.worker.servers(&self.backend.name) {
            Err(Error::Rejected(error)) => {
                let directory = self.backend.path.parent().unwrap_or(&self.backend.path).display();
                let advice = format!("Start HAProxy with `-f {directory}`, and reload it after you add a file");
                Err(Error::Rejected(format!("{error}. {advice}")))
            }
            result => Ok(result?.remove(&self.backend.name).unwrap_or_default()),
        }
    }

    /// Creates the missing servers as disabled ones.
    fn add_missing(&self, running: &Servers) -> Result<Errors, Error> {
        let missing = self.backend.servers().iter().filter(|(name, _)| !running.contains_key(*name));
        let default_server = match DefaultServer::of(self.backend) {
            Ok(default_server) => default_server,
            Err(error) => return Ok(missing.map(|(name, _)| (name.clone(), error.clone())).collect()),
        };
        let mut errors = Errors::new();
        for (name, server) in missing {
            let command = default_server.add_command(&self.backend.name, name, *server).map_err(Error::Rejected);
            let is_added = |response: &str| response.contains("New server registered");
            if let Some(error) = rejection(command.and_then(|command| self.worker.ask(&command, is_added)))? {
                let path = self.backend.path.display();
                errors.insert(name.clone(), format!("{error}. Check {path} with `haproxy -c`, and reload HAProxy"));
            }
        }
        Ok(errors)
    }

    fn set_weights(&mut self, weights: &BTreeMap<&str, u64>) -> Result<Errors, Error> {
        let mut errors = Errors::new();
        for (name, weight) in weights {
            let command = format!("set weight {}/{name} {weight}", self.backend.name);
            let step = Step { command, change: Some(format!("set {name} to weight {weight}")) };
            if let Some(error) = rejection(self.take([step]))? {
                let path = self.backend.path.display();
                errors.insert((*name).to_owned(), format!("{error}. The weight is in {path}, so reload HAProxy"));
            }
        }
        Ok(errors)
    }

    /// Gives new servers their cookies. This has no effect without a `dynamic-cookie-key`.
    fn set_cookies(&mut self, server_count: usize) -> Result<(), Error> {
        let name = &self.backend.name;
        if server_count <= SERVERS_WITH_COOKIES_MAX {
            return self.worker.send(&format!("enable dynamic-cookie backend {name}"));
        }
        if self.backend.find("dynamic-cookie-key").next().is_some() {
            self.output.warnings.push(format!("{name} is too large to set cookies in. Reload HAProxy to set them"));
        }
        Ok(())
    }

    fn remove(&mut self, servers: &Servers) -> Result<(), Error> {
        for (name, state) in servers {
            self.take(steps::disable(&self.backend.name, name, *state))?;
            // HAProxy rejects this while the server has connections. A later call tries again.
            let command = format!("del server {}/{name}", self.backend.name);
            let deletion = self.worker.ask(&command, |response| response.contains("Server deleted"));
            if rejection(deletion)?.is_none() && state.is_disabled {
                self.output.lines.push(format!("{}deleted {name}", self.label));
            }
        }
        Ok(())
    }

    fn take(&mut self, steps: impl IntoIterator<Item = Step>) -> Result<(), Error> {
        for Step { command, change } in steps {
            self.worker.send(&command)?;
            self.output.lines.extend(change.map(|change| format!("{}{change}", self.label)));
        }
        Ok(())
    }
}

/// Returns why HAProxy rejected a command, if it did.
fn rejection<T>(result: Result<T, Error>) -> Result<Option<String>, Error> {
    match result {
        Ok(_) => Ok(None),
        Err(Error::Rejected(reason)) => Ok(Some(reason)),
        Err(error) => Err(error),
    }
}
