//! Caches the response for the latest snapshot, so that all polling clients share one rendering.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_agent::handle::ApiResponse;

/// The cached response for a `T`. Responses for the same snapshot differ only in their request ID.
#[derive(Debug)]
pub(crate) struct ResponseCache<T>(Mutex<Option<CachedResponse<T>>>);

#[derive(Debug)]
struct CachedResponse<T> {
    /// Holding the snapshot keeps it immutable and prevents its address from being reused.
    snapshot: Arc<T>,
    response: ApiResponse,
    /// The position of the request ID in the body.
    id_range: Range<usize>,
}

impl<T> ResponseCache<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the cached response, or calls `render`. `request_id` is a fresh UUID, so it matches nothing else in the
    /// body.
    pub(crate) fn respond(
        &self,
        snapshot: &Arc<T>,
        request_id: &str,
        render: impl FnOnce() -> ApiResponse,
    ) -> ApiResponse {
        let mut cache = self.0.lock();
        let id = request_id.as_bytes();
        if let Some(cached) =
            cache.as_ref().filter(|cached| Arc::ptr_eq(&cached.snapshot, snapshot) && cached.id_range.len() == id.len())
        {
            let mut response = cached.response.clone();
            response.body[cached.id_range.clone()].copy_from_slice(id);
            return response;
        }
        let response = render();
        let start = std::str::from_utf8(&response.body).ok().and_then(|body| body.rfind(request_id));
        *cache = start.map(|start| CachedResponse {
            snapshot: snapshot.clone(),
            response: response.clone(),
            id_range: start..start + id.len(),
        });
        response
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use actix_web::http::StatusCode;

    use super::*;
    use crate::handlers::error::text;

    #[test]
    fn a_snapshot_is_rendered_once_and_each_request_gets_its_own_id() {
        let (rendered, renderings) = (ResponseCache::new(), Cell::new(0));
        let ask = |snapshot: &Arc<u32>, id: &str| {
            let render = || {
                renderings.set(renderings.get() + 1);
                text(StatusCode::OK, &format!("{snapshot} {id}."))
            };
            (String::from_utf8(rendered.respond(snapshot, id, render).body).unwrap(), renderings.get())
        };
        let mut snapshot = Arc::new(1);
        assert_eq!(ask(&snapshot, "aa"), ("1 aa.\n".to_owned(), 1));
        assert_eq!(ask(&snapshot, "bb"), ("1 bb.\n".to_owned(), 1));
        *Arc::make_mut(&mut snapshot) = 2;
        assert_eq!(ask(&snapshot, "cc"), ("2 cc.\n".to_owned(), 2));
        assert_eq!(ask(&snapshot, "dd"), ("2 dd.\n".to_owned(), 2));
    }
}
