//! The UI in a real browser (Chromium, driven over WebDriver) with real agents: every page, live changes, tokens,
//! a phone, and a path prefix.
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]
#![expect(clippy::print_stdout, reason = "reports the time to first paint")]

mod approval;
mod balancer;
mod browser;
mod confirmations;
mod delegation;
mod history;
mod instances;
mod live;
mod many_tasks;
mod network;
mod nginx;
mod overview;
mod pages;
mod prefix;
mod rollout;
mod search;
mod site;
mod staleness;
mod status;
mod tabs;
mod token;
mod views;
