//! What the method and the path of a request mean.

pub(super) mod path;
pub(super) mod pattern;
pub(super) mod permission;
#[cfg(test)]
mod reference;
