//! The list of an agent's sources.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::consul::{self, Consul, ConsulError};
use super::{Source, Update};
use crate::task::{Fault, SourceId};

/// The sources that this agent is configured for.
#[derive(Debug, Default)]
pub struct Registry {
    consul: Option<Arc<Consul>>,
}

impl Registry {
    /// Asks nothing yet. `seed` spreads the retries of several agents.
    pub async fn new(
        consul: Option<&consul::Settings>,
        seed: u64,
        updates: &mpsc::UnboundedSender<Update>,
    ) -> Result<Self, ConsulError> {
        let consul = match consul {
            Some(settings) => Some(Arc::new(Consul::new(settings, seed, updates.clone()).await?)),
            None => None,
        };
        Ok(Self { consul })
    }

    /// A task of the cluster may name a source that this agent lacks.
    pub fn get(&self, id: &SourceId) -> Result<Arc<dyn Source>, Fault> {
        let found = match id {
            SourceId::Consul => self.consul.clone().map(|it| it as Arc<dyn Source>),
            SourceId::Inventory(_) => None,
        };
        found.ok_or_else(|| {
            Fault::new(format_args!("tasks need {id}, and this agent has no `{}` block for it", id.kind()))
        })
    }

    /// For single requests.
    pub fn consul_client(&self) -> Option<consul::Client> {
        self.consul.as_ref().map(|consul| consul.client().clone())
    }
}
