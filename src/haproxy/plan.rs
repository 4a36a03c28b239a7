//! The decisions of a call. Nothing here reads a clock, a file or a socket.

pub(crate) mod add_server;
pub(crate) mod backend;
pub(crate) mod catalog;
mod document;
pub(crate) mod findings;
pub(crate) mod ids;
pub(crate) mod input;
pub(crate) mod journal;
pub(crate) mod other_files;
pub(crate) mod owner;
pub(crate) mod readiness;
pub(crate) mod responses;
pub(crate) mod search;
pub(crate) mod service;
pub(crate) mod steps;
pub(crate) mod template;
pub(crate) mod text;
pub(crate) mod words;
