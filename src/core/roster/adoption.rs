//! Decides when config files take effect.

mod edits;
mod offers;
mod reports;

pub use self::offers::{Agents, Files, Offers, Standing};
pub use self::reports::{Report, Reporters};
