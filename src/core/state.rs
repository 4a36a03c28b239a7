//! Fenced storage of Terraform state in the cluster (docs/internals/protocol.md, "Runs and fencing"). Performs no I/O:
//! it maps a request and its registers to a response and one batch of writes.
//!
//! Each task has a small *index* (register `state/<task>`) that records the state versions, the lock, and states that
//! runs failed to write. The contents are in a ring buffer of [`RETAINED_VERSIONS`] separate registers
//! (`state-content/<task>/<slot>`), so listing the indexes never reads them. The ring passes over the slot of the
//! version that the last successful apply left, by skipping a version number.
//!
//! `run::state` reads and writes the registers and serializes requests per task. `api` handles HTTP.
//!
//! # Invariants
//!
//! - A run can change the index only while its token matches the run journal, and only until it finishes.
//! - The index records the highest token that changed it. A lower token can never change it again, regardless of the
//!   journal.
//! - A write requires the lock, held by the same run with the same lock ID. A lock held by another run is stale,
//!   because a new run is journaled only once the old one is guaranteed to have exited. The new run therefore takes
//!   over the lock.
//! - Every request is idempotent, so drivers can retry a request that got no response.
//! - The writes of one request form one batch.

mod call;
mod content;
mod credentials;
mod decide;
mod document;
pub mod file;
mod forgotten;
pub mod holds;
mod list;
mod orphans;
pub mod rename;
mod service;
mod token;

pub use self::call::{Fence, Leadership, StateCall, StateCaller, StateRequest, StateResponse};
pub(crate) use self::content::with_version;
pub use self::content::{ContentError, ContentKind, StateMetadata, md5 as content_md5};
pub use self::credentials::{Credential, StateAccess, StateAuthError, StateCredentials};
pub use self::decide::{Contents, StateDecision, decide, is_task_name, required_content_keys};
pub use self::document::{
    CONTENT_PREFIX, INDEX_PREFIX, Lock, StateIndex, UnsavedStateRecord, Version, content_key, index_key, shell_quote,
};
pub(crate) use self::file::InstanceDigest;
pub use self::file::{StateFile, StateVersion};
pub use self::list::{LockSummary, StateSummary, UnsavedStateSummary, VersionSummary, summary};
pub use self::orphans::Orphans;
pub use self::service::{StateResponseFuture, StateService};
pub use self::token::Token;
pub use crate::extensible::Unencoded;
pub use crate::ids::ResourceId;
pub use crate::parts;

/// The number of state versions retained per task.
pub const RETAINED_VERSIONS: u64 = 10;
/// Maximum size of a state or plan file, in bytes.
pub const CONTENT_MAX: usize = parts::VALUE_MAX;
/// Maximum size of a state or plan file in a single message or register.
pub const UNSPLIT_MAX: usize = 16 << 20;
/// Maximum lock info size, in bytes. Terraform sends about 300.
pub const LOCK_INFO_MAX: usize = 16 << 10;
/// Maximum number of unsaved states tracked per task. The oldest are dropped.
pub const UNSAVED_STATES_MAX: usize = 10;

/// Explains why the cluster does not store Terraform state in leadership mode `alive`.
pub const ALIVE_MODE_ERROR: &str = "leadership mode \"alive\" elects a leader without a majority, so there may be two leaders at once and \
     Terraform state stored in the cluster could fork; use mode \"quorum\", or configure a backend in driver \
     \"terraform\"";
