//! `quorate start`: the flags of an agent, which [`quorate_daemon`] runs.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::{ArgAction, Args};
use quorate_agent::settings::Mode;
use quorate_base::journal::Priority;
use quorate_cluster::collections::Collect as _;
use quorate_daemon::{LaunchError, Results};

use super::config_args::ConfigArgs;
use super::confirm::indented;
use super::exit::Exit;
use super::output::{format_error, print_startup, print_stderr, print_stdout};
use super::view::View;

/// Flags of `start`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct StartArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,
    /// Run every task once, then exit
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
          action = ArgAction::Set, hide_default_value = true, hide_possible_values = true)]
    pub once: bool,
    /// With -once, also run the tasks that have too few instances, or only failing ones
    #[arg(long, requires = "once")]
    pub override_guard: bool,
    /// Print the plan for every task to standard output without applying it, then exit
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
          action = ArgAction::Set, hide_default_value = true, hide_possible_values = true)]
    pub inspect: bool,
    /// Show the plan for this task only, then exit. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub inspect_task: Vec<String>,
    /// Reload tasks automatically when a configuration file changes
    #[arg(long)]
    pub auto_reload_config: bool,
    /// Bootstrap a new cluster in the paused state, so that you can restore a snapshot first. Has no effect on an
    /// existing cluster
    #[arg(long, conflicts_with_all = ["once", "inspect", "inspect_task"])]
    pub paused: bool,
    /// Ignored. Accepted for compatibility with CTS Enterprise
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub reset_storage: Option<String>,
    /// Ignored. Accepted for compatibility with CTS, where it is a development flag
    #[arg(long, hide = true)]
    pub client_type: Option<String>,
}

impl StartArgs {
    fn mode(&self) -> Mode {
        if self.inspect || !self.inspect_task.is_empty() {
            Mode::Inspect(self.inspect_task.iter().map(|task| task.as_str().into()).collect_set())
        } else if self.once {
            Mode::Once { overrides_guards: self.override_guard }
        } else {
            Mode::Daemon
        }
    }
}

/// Runs an agent until it exits.
pub fn run(args: &StartArgs) -> ExitCode {
    for (flag, value) in [("-reset-storage", &args.reset_storage), ("-client-type", &args.client_type)] {
        if value.is_some() {
            print_startup(Priority::Warning, &format!("==> Warning: {flag} has no effect: it is only for CTS"));
        }
    }
    let flags = quorate_daemon::Flags { auto_reload: args.auto_reload_config, paused: args.paused };
    let mut results = Results::default();
    let exit = match quorate_daemon::run(&args.config.files, args.config.overrides(), args.mode(), flags, &mut results)
    {
        Ok(exit) => {
            print_results(results);
            exit
        }
        Err(LaunchError::Configuration(report)) => {
            let view = if std::io::stderr().is_terminal() { View::detect() } else { View::PIPED };
            print_startup(Priority::Error, &report.render(view.has_color, view.width));
            if args.config.files.is_empty() { Exit::MissingArgument } else { Exit::Config }
        }
        Err(LaunchError::Mode(reason)) => {
            print_startup(Priority::Error, &format_error(&reason));
            Exit::Config
        }
    };
    exit.into()
}

/// Prints the plans, after the last log line. The exit code does not depend on whether anyone reads them.
fn print_results(Results { plans, failure }: Results) {
    for (task, plan) in plans {
        drop(print_stdout(&format!("==> Plan for '{task}':\n\n{}\n", indented(plan.trim_start_matches('\n')))));
    }
    // Anywhere else, a program may be parsing standard error as log lines.
    if let Some(error) = failure.filter(|_| std::io::stderr().is_terminal()) {
        print_stderr(&format_error(&error));
    }
}
