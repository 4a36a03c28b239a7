//! `/v1/inventories/{inventory}`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actix_web::http::StatusCode;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Instance, InventoryQuery, Query, Selector};
use quorate_source::inventory::{Inventory, Listing, nearest};
use serde_json::{Map, Value, json};

use super::call::{AtLeader, Call};
use super::error::{ApiError, ApiResult, json};
use super::path::percent_decode;
use super::time::rfc3339;
use crate::bodies::{InventoryBody, LeftOutBody, UnmatchedNameBody};

/// A page ends after about this many bytes, so that a follower can forward it.
const PAGE_BYTES: usize = 2 << 20;
/// The maximum number of skipped entries per page.
const LEFT_OUT_MAX: usize = 1000;

/// Returns one page of the inventory's last valid response.
pub(crate) async fn show(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let (name, inventory) = find(at, call)?;
    let after = call.value("after").map(|text| serde_json::from_str::<[String; 3]>(&text)).transpose();
    let after = after.map_err(|_| ApiError::invalid("`after` must be the value of `next` from the previous page"))?;
    let listing = inventory.show().await;
    let first = after.map_or(0, |after| listing.list.instances.partition_point(|it| position(it) <= after.each_ref()));
    let (rest, mut bytes) = (&listing.list.instances[first..], 0);
    let has_room = |it: &&Instance| {
        let before = bytes;
        bytes += serde_json::to_vec(it).map_or(0, |text| text.len());
        before < PAGE_BYTES
    };
    let page = &rest[..rest.iter().take_while(has_room).count()];
    let next = page.last().filter(|_| page.len() < rest.len()).map(|last| json!(position(last)).to_string());
    let instances = Some(page.iter().map(object).collect());
    Ok(json(StatusCode::OK, &InventoryBody { instances, next, ..summary(name, &listing, at, call) }))
}

/// Polls immediately, and responds when the poll finishes.
pub(crate) async fn refresh(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let (name, inventory) = find(at, call)?;
    let listing = inventory.refresh().await;
    match &listing.fault {
        Some(failure) => Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("failed to refresh inventory {name:?}; any cached data stays in use: {failure}"),
        )),
        None => Ok(json(StatusCode::OK, &summary(name, &listing, at, call))),
    }
}

/// Returns a task's service names that match no instance in their inventory's last response.
pub(super) fn unmatched_names(task: &str, at: &AtLeader<'_>) -> Vec<UnmatchedNameBody> {
    let mut unmatched = Vec::new();
    for query in at.tasks.specs.iter().filter(|spec| spec.name.as_str() == task).flat_map(|spec| spec.queries()) {
        let Query::Inventory(InventoryQuery { inventory, services: Selector::Names(names), .. }) = query else {
            continue;
        };
        let listing = at.handle.sources.inventory(&inventory).map(|it| it.listing());
        let Some(Listing { list: answer, received_at: Some(_), .. }) = listing else { continue };
        let known: BTreeSet<&str> = answer.instances.iter().map(|it| it.name.as_str()).collect_set();
        for name in names.into_iter().filter(|name| !known.contains(name.as_str())) {
            let nearest = if at.roles.can_see_all() { nearest(&name, known.iter().copied()) } else { None };
            unmatched.push(UnmatchedNameBody {
                inventory: inventory.clone(),
                name,
                nearest: nearest.map(str::to_owned),
            });
        }
    }
    unmatched
}

fn find(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult<(String, Arc<Inventory>)> {
    let (name, sources) = (percent_decode(call.parameter).unwrap_or_default().into_owned(), &at.handle.sources);
    let Some(inventory) = sources.inventory(&name) else {
        let known = sources.inventory_names().join(", ");
        let known = if known.is_empty() { "none" } else { &known };
        return Err(ApiError::not_found(format!("inventory {name:?} not found; configured on the leader: {known}")));
    };
    Ok((name, inventory))
}

fn summary(name: String, listing: &Listing, at: &AtLeader<'_>, call: &Call<'_>) -> InventoryBody {
    let left_out = listing.list.skipped.iter().take(LEFT_OUT_MAX);
    InventoryBody {
        request_id: call.id(),
        name,
        answered_by: at.cluster.view.observer.to_string(),
        last_answer: listing.received_at.map(rfc3339),
        error: listing.fault.as_ref().map(ToString::to_string),
        count: listing.list.instances.len(),
        instances: None,
        warnings: listing.warnings.clone(),
        left_out_count: listing.list.skipped.len(),
        left_out: left_out.map(|it| LeftOutBody { entry: it.entry.clone(), reason: it.reason.clone() }).collect(),
        next: None,
    }
}

/// The fields by which the list is sorted.
fn position(instance: &Instance) -> [&String; 3] {
    [&instance.name, &instance.node, &instance.id]
}

fn object(instance: &Instance) -> Map<String, Value> {
    instance.attributes(&BTreeMap::new()).into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect()
}
