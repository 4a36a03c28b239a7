//! An agent as a peer of the others: the gossip thread ([`gossip`]), the disk threads ([`persist`], [`blobs`]), the control
//! connections ([`control`]) and access to the registers ([`replica`]).

pub mod address;
pub mod api_request;
pub mod at_rest;
pub mod blobs;
pub mod consul_witness;
pub mod control;
pub mod fetch;
pub mod forward;
pub mod gossip;
pub mod gossip_keys;
pub mod keepalive;
pub mod persist;
pub mod replica;
pub mod resolve;
pub(crate) mod unknown_senders;
