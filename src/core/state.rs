//! Terraform state that the cluster stores, with fencing (docs/protocol.md, "Runs and fencing"). Pure: a request and
//! its registers go in, an answer and one batch of writes come out.
//!
//! Each task has one small document, the *index* (register `state/<task>`): the versions, the lock, and states that
//! runs could not write. The contents are in a ring of [`VERSIONS`] other registers (`state-content/<task>/<slot>`), so
//! listing the indexes never reads contents.
//!
//! # Invariants
//!
//! - A run can change the document only while its token is the one in the journal of runs, and only until it ends.
//! - The document has the highest token that changed it. A lower token can never change it again, whatever the journal
//!   says.
//! - A write needs the lock, held by the same run with the same ID. The lock of another run belongs to a dead run,
//!   because the journal names a new run only when the old one is certainly over. So the new run takes over the lock.
//! - Every request is idempotent, so drivers can repeat a request without an answer.
//! - The writes of one request are one batch.
//!
//! # Not here
//!
//! Reading and writing registers, and one request after the other per task: `run::state`. HTTP: `api`.

mod call;
mod content;
mod credentials;
mod decide;
mod document;
pub mod file;
pub mod holds;
mod list;
mod orphans;
pub mod rename;
mod service;
mod token;

pub use self::call::{Fence, Leadership, StateAnswer, StateCall, StateCaller, StateRequest};
pub use self::content::{ContentError, ContentKind, StateMetadata, md5 as content_md5};
pub use self::credentials::{Credential, Denied, StateAccess, StateCredentials};
pub use self::decide::{StateDecision, decide, is_task_name, needs};
pub use self::document::{
    CONTENT_PREFIX, INDEX_PREFIX, Lock, SetAside, StateIndex, Version, index_key, quoted, slot_key,
};
pub use self::file::{StateFile, StateVersion};
pub use self::list::{LockSummary, SetAsideSummary, StateSummary, VersionSummary, summary};
pub use self::orphans::{Orphans, Unencoded};
pub use self::service::{Answering, StateService};
pub use self::token::Token;
pub use crate::parts;

/// Versions kept per task.
pub const VERSIONS: u64 = 10;
/// Largest state or plan file, in bytes.
pub const CONTENT_MAX: usize = parts::VALUE_MAX;
/// Largest one in one message or register. It is the limit while the cluster version does not allow [`parts`].
pub const WHOLE_MAX: usize = 16 << 20;
/// Largest lock info, in bytes: Terraform's has about 300.
pub const LOCK_INFO_MAX: usize = 16 << 10;
/// How many states that were set aside are remembered per task. The oldest ones are dropped.
pub const SET_ASIDE_MAX: usize = 10;

/// Why state is not kept in mode `alive`.
pub const ALIVE_MODE: &str = "leadership mode \"alive\" elects without a majority, so two agents may lead at once and a \
     state kept by the cluster could fork; use mode \"quorum\", or configure a backend in driver \"terraform\"";
