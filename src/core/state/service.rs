//! The interface between the API and the module that answers requests about state.

use std::future::Future;
use std::pin::Pin;

use super::call::{StateAnswer, StateCall};

/// An answer under way.
pub type Answering<'a> = Pin<Box<dyn Future<Output = StateAnswer> + Send + 'a>>;

/// Answers requests about state: on the leader by deciding, elsewhere by asking the leader. It tries once. The caller
/// may repeat a request that ended in [`StateAnswer::NoLeader`] or [`StateAnswer::Unknown`].
pub trait StateService: std::fmt::Debug + Send + Sync {
    /// Answers one request.
    fn handle(&self, call: StateCall) -> Answering<'_>;

    /// The same for a caller that may repeat it. A service that takes large states does not copy them.
    fn handle_borrowed<'a>(&'a self, call: &'a StateCall) -> Answering<'a> {
        self.handle(call.clone())
    }
}
