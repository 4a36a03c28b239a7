//! The list of an agent's sources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Query, QueryFault, Site, SourceId};
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::explain::Lookup;
use tokio::sync::mpsc;

use super::consul::{self, Consul, ConsulError};
use super::inventory::{self, Inventory, Lister};
use super::{Source, Update};

/// The sources that this agent is configured for.
#[derive(Debug, Default)]
pub struct Registry {
    /// An error means invalid `CONSUL_*` variables, which affect only the tasks that need Consul.
    consul: Option<Result<Arc<Consul>, ConsulError>>,
    inventories: Mutex<BTreeMap<String, PolledInventory>>,
}

/// An inventory with the task that polls it.
#[derive(Debug)]
struct PolledInventory {
    settings: inventory::Settings,
    inventory: Arc<Inventory>,
    task: tokio::task::AbortHandle,
}

impl Drop for PolledInventory {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Registry {
    /// Creates the registry, without sending requests. `seed` seeds the retry jitter.
    pub async fn new(consul: Option<&consul::Settings>, seed: u64, updates: &mpsc::UnboundedSender<Update>) -> Self {
        let consul = match consul {
            Some(settings) => Some(Consul::new(settings, seed, updates.clone()).await.map(Arc::new)),
            None => None,
        };
        Self { consul, inventories: Mutex::default() }
    }

    /// Replaces the set of inventories. Unchanged inventories keep running.
    pub fn set_inventories(
        &self,
        all_settings: &[inventory::Settings],
        new_lister: impl Fn(&inventory::Settings) -> Arc<dyn Lister>,
        updates: &mpsc::UnboundedSender<Update>,
    ) {
        let mut inventories = self.inventories.lock();
        inventories.retain(|name, _| all_settings.iter().any(|settings| settings.name == *name));
        for settings in all_settings {
            let entry = inventories.entry(settings.name.clone()).or_insert_with(|| {
                let inventory = Inventory::new(settings, new_lister(settings), updates.clone());
                let task = runtime::spawn(Arc::clone(&inventory).run()).abort_handle();
                PolledInventory { settings: settings.clone(), inventory, task }
            });
            if entry.settings != *settings {
                entry.inventory.configure(settings, new_lister(settings));
                entry.settings = settings.clone();
            }
        }
    }

    /// The inventory with this name.
    pub fn inventory(&self, name: &str) -> Option<Arc<Inventory>> {
        self.inventories.lock().get(name).map(|entry| Arc::clone(&entry.inventory))
    }

    /// The names of all inventories.
    pub fn inventory_names(&self) -> Vec<String> {
        self.inventories.lock().keys().cloned().collect()
    }

    /// Returns a source. Fails if a task refers to a source that this agent is not configured for.
    pub fn get(&self, id: &SourceId) -> Result<Arc<dyn Source>, QueryFault> {
        let invalid =
            |error| QueryFault::new(format_args!("{error}; correct the agent's CONSUL_* variables and restart it"));
        let source = match id {
            SourceId::Consul => self.consul.clone().transpose().map_err(invalid)?.map(|it| it as Arc<dyn Source>),
            SourceId::Inventory(name) => self.inventory(name).map(|it| it as Arc<dyn Source>),
        };
        source.ok_or_else(|| {
            QueryFault::new(format_args!("tasks need {id}, and this agent has no `{}` block for it", id.kind()))
        })
    }

    /// [Looks an instance up](Source::look_up) in all sites at once, so that one that hangs delays no other.
    pub async fn look_up(&self, queries: BTreeSet<Query>, name: &InstanceName) -> BTreeMap<Query, Lookup> {
        let mut by_site = BTreeMap::<Site, Vec<Query>>::new();
        for query in queries {
            by_site.entry(query.site()).or_default().push(query);
        }
        let lookups = by_site.into_iter().map(|(site, queries)| async move {
            match self.get(&site.source) {
                Ok(source) => source.look_up(&queries, name).await,
                Err(fault) => {
                    let failed = Lookup { errors: [fault.message].into(), ..Lookup::default() };
                    queries.into_iter().map(|query| (query, failed.clone())).collect_map()
                }
            }
        });
        join_all(lookups).await.into_iter().flatten().collect_map()
    }

    /// Returns the Consul client, for one-off requests.
    pub fn consul_client(&self) -> Option<consul::Client> {
        Some(self.consul.as_ref()?.as_ref().ok()?.client().clone())
    }
}
