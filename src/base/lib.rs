//! Utilities shared by the crates that do I/O: clocks, secrets, text files, TLS and HTTP clients.

pub mod atomic_file;
pub mod build_commit;
pub mod clock;
pub mod credential;
pub mod http_client;
pub mod journal;
pub mod listener;
pub mod plain_text;
pub mod process;
pub mod runtime;
pub mod script;
pub mod secret;
pub mod socket_owner;
pub mod text_file;
pub mod tls;
