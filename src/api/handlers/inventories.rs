//! `/v1/inventories/{inventory}`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actix_web::http::StatusCode;
use percent_encoding::percent_decode_str;
use quorate_cluster::collections::Collect as _;
use quorate_core::access::Role;
use quorate_core::definition::{Instance, InventoryQuery, Query, Selector};
use quorate_source::inventory::{Inventory, Listing, closest_match};
use serde_json::{Map, Value, json};

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::time::rfc3339;
use crate::bodies::{InventoryBody, LeftOutBody, UnmatchedNameBody};

/// A page ends after about this many bytes, so that a follower can forward it.
const PAGE_BYTES: usize = 2 << 20;
/// The maximum number of skipped entries per page.
const SKIPPED_MAX: usize = 1000;

/// Returns one page of the inventory's last valid response.
pub(crate) async fn show(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (name, inventory) = find(context, call)?;
    let cursor = call.query_param("after").map(|text| serde_json::from_str::<[String; 3]>(&text)).transpose();
    let cursor = cursor.map_err(|_| ApiError::invalid("`after` must be the value of `next` from the previous page"))?;
    let listing = inventory.current_listing().await;
    let start_index =
        cursor.map_or(0, |cursor| listing.list.instances.partition_point(|it| sort_key(it) <= cursor.each_ref()));
    let (remaining, mut page_bytes) = (&listing.list.instances[start_index..], 0);
    let has_room = |it: &&Instance| {
        let bytes_before = page_bytes;
        page_bytes += serde_json::to_vec(it).map_or(0, |text| text.len());
        bytes_before < PAGE_BYTES
    };
    let page = &remaining[..remaining.iter().take_while(has_room).count()];
    let next = page.last().filter(|_| page.len() < remaining.len()).map(|last| json!(sort_key(last)).to_string());
    let instances = Some(page.iter().map(instance_json).collect());
    Ok(json(StatusCode::OK, &InventoryBody { instances, next, ..summary(name, &listing, context, call) }))
}

/// Polls immediately, and responds when the poll finishes.
pub(crate) async fn refresh(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (name, inventory) = find(context, call)?;
    let listing = inventory.refresh().await;
    match &listing.fault {
        Some(failure) => Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("failed to refresh inventory {name:?}; any cached data stays in use: {failure}"),
        )),
        None => Ok(json(StatusCode::OK, &summary(name, &listing, context, call))),
    }
}

/// Returns a task's service names that match no instance in their inventory's last response.
pub(super) fn unmatched_names(task: &str, context: &LeaderContext<'_>) -> Vec<UnmatchedNameBody> {
    let mut unmatched = Vec::new();
    for query in context.tasks.specs.get(task).into_iter().flat_map(|spec| spec.queries()) {
        let Query::Inventory(InventoryQuery { inventory, services: Selector::Names(names), .. }) = query else {
            continue;
        };
        let listing = context.handle.sources.inventory(&inventory).map(|it| it.listing());
        let Some(Listing { list, received_at: Some(_), .. }) = listing else { continue };
        let known_names: BTreeSet<&str> = list.instances.iter().map(|it| it.name.as_str()).collect_set();
        for name in names.into_iter().filter(|name| !known_names.contains(name.as_str())) {
            let nearest = if context.roles.has_for_all_tasks(Role::Operate) {
                closest_match(&name, known_names.iter().copied())
            } else {
                None
            };
            unmatched.push(UnmatchedNameBody {
                inventory: inventory.clone(),
                name,
                nearest: nearest.map(str::to_owned),
            });
        }
    }
    unmatched
}

fn find(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult<(String, Arc<Inventory>)> {
    let name = percent_decode_str(call.path_param).decode_utf8().unwrap_or_default().into_owned();
    let sources = &context.handle.sources;
    let Some(inventory) = sources.inventory(&name) else {
        let configured_names = sources.inventory_names().join(", ");
        let configured_names = if configured_names.is_empty() { "none" } else { &configured_names };
        return Err(ApiError::not_found(format!(
            "inventory {name:?} not found; configured on the leader: {configured_names}"
        )));
    };
    Ok((name, inventory))
}

fn summary(name: String, listing: &Listing, context: &LeaderContext<'_>, call: &Call<'_>) -> InventoryBody {
    let skipped = listing.list.skipped.iter().take(SKIPPED_MAX);
    InventoryBody {
        request_id: call.id(),
        name,
        answered_by: context.cluster.view.observer.to_string(),
        last_answer: listing.received_at.map(rfc3339),
        error: listing.fault.as_ref().map(ToString::to_string),
        count: listing.list.instances.len(),
        instances: None,
        warnings: listing.warnings.clone(),
        left_out_count: listing.list.skipped.len(),
        left_out: skipped.map(|it| LeftOutBody { entry: it.entry.clone(), reason: it.reason.clone() }).collect(),
        next: None,
    }
}

/// The fields by which the list is sorted.
fn sort_key(instance: &Instance) -> [&String; 3] {
    [&instance.name, &instance.node, &instance.id]
}

fn instance_json(instance: &Instance) -> Map<String, Value> {
    instance.attributes(&BTreeMap::new()).into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect()
}
