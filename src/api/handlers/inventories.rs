//! `/v1/inventories/{inventory}`.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix_web::http::StatusCode;
use serde_json::{Map, Value, json};

use super::call::{AtLeader, Call};
use super::error::{ApiError, ApiResult, json};
use super::path::percent_decode;
use super::time::rfc3339;
use crate::api::bodies::InventoryBody;
use crate::source::inventory::{Inventory, Listing};
use crate::task::Instance;

/// A page ends after about this many bytes, so that a follower can forward it.
const PAGE_BYTES: usize = 2 << 20;

/// One page of the last valid answer.
pub(crate) async fn show(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let (name, inventory) = find(at, call)?;
    let after = call.value("after").map(|text| serde_json::from_str::<[String; 3]>(&text)).transpose();
    let after = after.map_err(|_| ApiError::invalid("`after` must be the value of `next` in the page before"))?;
    let listing = inventory.show().await;
    let first = after.map_or(0, |after| listing.instances.partition_point(|it| position(it) <= after.each_ref()));
    let (rest, mut bytes) = (&listing.instances[first..], 0);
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

/// Polls now, and answers when the poll has ended.
pub(crate) async fn refresh(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let (name, inventory) = find(at, call)?;
    let listing = inventory.refresh().await;
    match &listing.fault {
        Some(fault) => Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("inventory {name:?} keeps its last data: {fault}"),
        )),
        None => Ok(json(StatusCode::OK, &summary(name, &listing, at, call))),
    }
}

fn find(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult<(String, Arc<Inventory>)> {
    let (name, sources) = (percent_decode(call.parameter).unwrap_or_default().into_owned(), &at.handle.sources);
    let Some(inventory) = sources.inventory(&name) else {
        let known = sources.inventory_names().join(", ");
        let known = if known.is_empty() { "none" } else { &known };
        return Err(ApiError::not_found(format!("there is no inventory {name:?}; the leader's files have: {known}")));
    };
    Ok((name, inventory))
}

fn summary(name: String, listing: &Listing, at: &AtLeader<'_>, call: &Call<'_>) -> InventoryBody {
    InventoryBody {
        request_id: call.id(),
        name,
        answered_by: at.cluster.view.observer.to_string(),
        last_answer: listing.answered.map(rfc3339),
        error: listing.fault.as_ref().map(ToString::to_string),
        count: listing.instances.len(),
        instances: None,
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
