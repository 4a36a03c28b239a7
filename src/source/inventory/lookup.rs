//! Searches an inventory's last response for an instance, whatever its health.

use quorate_core::definition::{InventoryQuery, Selector};
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::explain::{FoundInstance, Lookup};

use super::lister::PASSING;
use super::{Listing, Selection};

/// Searches the services that the query selects.
pub(super) fn search(listing: &Listing, query: &InventoryQuery, name: &InstanceName) -> Lookup {
    let mut lookup = Lookup::default();
    let fault = listing.fault.as_ref().map(|failure| failure.fault.to_string());
    let selection = match Selection::new(query) {
        Ok(selection) if listing.received_at.is_some() => selection,
        result => {
            let error = result.err().map(|fault| fault.message).or(fault);
            lookup.errors.insert(error.unwrap_or_else(|| "it has not responded yet".to_owned()));
            return lookup;
        }
    };
    lookup.errors.extend(fault.map(|fault| format!("{fault}; its last response was searched")));
    if let Selector::Names(names) = &query.services {
        lookup.searched.clone_from(names);
    }
    let services = listing.list.instances.chunk_by(|a, b| a.name == b.name);
    for service in services.filter(|service| selection.has_service(&service[0].name)) {
        lookup.searched.insert(service[0].name.clone());
        for instance in service.iter().filter(|instance| name.matches(instance)) {
            let problem = format!("inventory {:?} lists it as {}", query.inventory, instance.status);
            lookup.found.push(FoundInstance {
                instance: instance.clone(),
                problems: if instance.status == PASSING { Vec::new() } else { vec![problem] },
                excluding_filter: selection.filter_rejects(instance).then(|| query.filter.clone()),
            });
        }
    }
    lookup
}
