//! Tests the binary one agent at a time: startup validation and API responses.

mod background;
mod busy_agent;
mod cancel;
mod certificates;
mod check;
mod commands;
mod commands_tls;
mod files;
mod input;
mod inventory;
mod large;
mod line_endings;
mod many_tasks;
mod outages;
mod per_service;
mod pools;
mod process;
mod reboot;
mod restart;
mod retry;
mod socket;
mod support;
mod syslog;
mod task_list;
mod tasks;
mod tls;
