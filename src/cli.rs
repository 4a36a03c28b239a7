//! The CLI. Each command has its own module, a thin layer over the HTTP API and the configuration.
//!
//! Flags take one dash or two, as in CTS, and a value as `-a b` or `-a=b` (`argv`). Exit codes match those of CTS
//! (`exit`). Output is rendered by pure functions of the response, the time and `View`, so that tests can compare
//! whole tables. When the binary is invoked under the name of CTS, the help and version output use that name
//! (`program`).
//!
//! Shell completion does not cover task names.

mod address;
mod argv;
mod client;
mod client_error;
mod color;
mod completion;
mod config;
mod config_args;
mod confirm;
mod drain;
mod file_argument;
mod instance;
mod interrupt;
mod inventory;
mod keygen;
mod keyring;
mod leader_wait;
mod leaders;
mod leave;
mod list_args;
mod manual;
mod members;
mod output;
mod pause;
mod program;
mod ready;
#[cfg(test)]
mod reference;
mod reload;
mod runs;
mod snapshot;
mod stale;
pub mod start;
mod state;
mod status;
mod step_down;
mod suggest;
mod table;
mod task;
mod time;
mod tls;
mod token;
mod token_source;
mod view;
mod watch;
mod wrap;

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser, Subcommand};
use quorate_base::journal::Priority;
use quorate_daemon::{env, exit};

use self::exit::Exit;
use self::program::{LegacyUsage, Program};

/// Highly available network automation: a cluster of agents elects one leader, which schedules your tasks.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    override_usage = "quorate <command> [-help] [options]",
    after_help = "Flags take one dash or two: -config-file x, --config-file=x. Flags without a command start an agent.",
    disable_help_subcommand = true,
    disable_version_flag = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a Quorate agent
    Start(Box<start::StartArgs>),
    /// Show the status of the cluster, its members and its tasks
    Status(status::StatusArgs),
    /// Check whether an agent passes its readiness checks (exit code 0 if ready, 11 if not)
    Ready(ready::ReadyArgs),
    /// List the members of the cluster
    Members(members::MembersArgs),
    /// Show the leadership history, with the reason for each change
    Leaders(leaders::LeadersArgs),
    /// Permanently remove an agent from the cluster and shut it down
    Leave(leave::LeaveArgs),
    /// Remove a failed member from the cluster, so that it no longer counts toward quorum
    ForceLeave(leave::ForceLeaveArgs),
    /// Transfer leadership to another agent
    StepDown(step_down::StepDownArgs),
    /// Pause the cluster: active runs finish, and new ones wait
    Pause(pause::PauseArgs),
    /// Resume a paused cluster
    Resume(pause::ResumeArgs),
    /// Stop or resume assigning new runs to a member. Requires run delegation (executors = "members")
    Drain(drain::DrainArgs),
    /// Reload an agent's configuration files
    Reload(reload::ReloadArgs),
    /// Manage tasks and their runs
    #[command(subcommand, next_line_help = true)]
    Task(task::TaskCommand),
    /// List the runs of all tasks with their changes, by time or by instance
    Runs(runs::RunsArgs),
    /// Show why tasks have a service instance or not
    #[command(subcommand)]
    Instance(instance::InstanceCommand),
    /// Show or refresh an inventory: a non-Consul source of instances, such as Nomad or NetBox
    #[command(subcommand)]
    Inventory(inventory::InventoryCommand),
    /// Manage the Terraform state stored in the cluster
    #[command(subcommand)]
    State(state::StateCommand),
    /// Save, inspect and restore snapshots of the cluster's data
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Create, list and revoke API tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Generate or validate configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Generate a new encryption key
    Keygen,
    /// Manage gossip encryption keys
    #[command(subcommand)]
    Keyring(keyring::KeyringCommand),
    /// Print the version
    Version,
    /// Generate a shell completion script
    Completion(completion::CompletionArgs),
    /// Generate man pages
    Manual(manual::ManualArgs),
}

/// Runs the command line `args`, which starts with the binary name, and returns the exit code.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let raw_args: Vec<OsString> = args.into_iter().collect();
    let program = Program::from_argv0(raw_args.first().map_or_else(|| OsStr::new(""), OsString::as_os_str));
    let args = argv::normalize(raw_args.clone());
    if args.len() <= 1 {
        output::print_stderr(&program.substitute_name(&help()));
        return Exit::MissingArgument.into();
    }
    match program.legacy_usage(&raw_args, &args) {
        Some(LegacyUsage::Deprecated(text)) => output::print_startup(Priority::Warning, &text),
        Some(LegacyUsage::Rejected(text)) => {
            output::print_startup(Priority::Error, &text);
            return Exit::InvalidFlags.into();
        }
        None => {}
    }
    let group = args.get(1).and_then(|arg| arg.to_str()).map(str::to_owned);
    match Cli::try_parse_from(args) {
        Ok(cli) => dispatch(cli.command, program),
        Err(error) => report_parse_error(&error, group.as_deref(), &raw_args, program).into(),
    }
}

fn dispatch(command: Command, program: Program) -> ExitCode {
    let outcome = match command {
        Command::Start(args) => return start::run(&args),
        Command::Config(command) => return config::run(command),
        Command::Status(args) => status::run(&args),
        Command::Ready(args) => ready::run(&args),
        Command::Members(args) => members::run(&args),
        Command::Leaders(args) => leaders::run(&args),
        Command::Leave(args) => leave::run_leave(&args),
        Command::ForceLeave(args) => leave::run_force_leave(&args),
        Command::StepDown(args) => step_down::run(&args),
        Command::Pause(args) => pause::run_pause(&args),
        Command::Resume(args) => pause::run_resume(&args),
        Command::Drain(args) => drain::run(&args),
        Command::Reload(args) => reload::run(&args),
        Command::Task(command) => task::run(command, program),
        Command::Runs(args) => runs::run(&args),
        Command::Instance(command) => instance::run(&command),
        Command::State(command) => state::run(command),
        Command::Snapshot(command) => snapshot::run(command),
        Command::Token(command) => token::run(command),
        Command::Inventory(command) => inventory::run(&command),
        Command::Keygen => keygen::run(),
        Command::Keyring(command) => keyring::run(command),
        Command::Version => output::print_stdout(&program.version()),
        Command::Completion(args) => completion::run(&args, &mut Cli::command(), program),
        Command::Manual(args) => manual::run(&args, Cli::command()),
    };
    match outcome {
        Ok(()) => Exit::Ok.into(),
        Err(failure) => {
            failure.print_stderr();
            failure.exit_code()
        }
    }
}

fn help() -> String {
    Cli::command().render_help().to_string()
}

/// The "Did you mean" hint for a command line with an unknown command, if a similar command exists.
fn suggestion(args: &[OsString]) -> Option<String> {
    let words = args.iter().skip(1).filter(|arg| *arg != "help").map(|arg| arg.to_string_lossy().into_owned());
    let commands = suggest::commands(&Cli::command(), &words.collect::<Vec<_>>());
    (!commands.is_empty()).then(|| format!("Did you mean 'quorate {}'?", commands.join("' or 'quorate ")))
}

/// Returns the command in a command line that has flags before it, such as `quorate -json status`.
fn misplaced_command(args: &[OsString]) -> Option<String> {
    let mut words = args.iter().skip(1).filter_map(|arg| arg.to_str());
    let flag = words.next()?.strip_prefix('-')?.trim_start_matches('-').split('=').next()?;
    let cli = Cli::command();
    let command = words.find_map(|word| cli.find_subcommand(word))?;
    let (name, command) = if command.has_subcommands() {
        let verb = command.find_subcommand(words.next()?)?;
        (format!("{} {}", command.get_name(), verb.get_name()), verb)
    } else {
        (command.get_name().to_owned(), command)
    };
    // Otherwise the word is probably a flag's value, as in `-config-dir config`.
    command.get_arguments().any(|arg| arg.get_long() == Some(flag)).then_some(name)
}

/// Prints help, or clap's error. An unknown command gets a suggestion, or else the help for its command group.
fn report_parse_error(error: &clap::Error, group_name: Option<&str>, raw_args: &[OsString], program: Program) -> Exit {
    let text = program.substitute_name(&error.render().to_string());
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            match output::print_stdout(&with_defaults(&mark_name_required(&text), group_name)) {
                Ok(()) => Exit::Ok,
                Err(failure) => failure.exit,
            }
        }
        ErrorKind::InvalidSubcommand => {
            let mut cli = Cli::command();
            cli.build();
            let group = group_name.and_then(|name| cli.find_subcommand_mut(name));
            let hint = suggestion(raw_args)
                .unwrap_or_else(|| group.map_or_else(help, |group| group.render_help().to_string()));
            output::print_stderr(&format!(
                "{}\n\n{}",
                text.lines().next().unwrap_or_default(),
                program.substitute_name(&hint)
            ));
            Exit::UnknownCommand
        }
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            output::print_stderr(&text);
            Exit::MissingArgument
        }
        _ => {
            if error.kind() == ErrorKind::UnknownArgument
                && let Some(command) = misplaced_command(raw_args)
            {
                let cause = text.lines().next().unwrap_or_default();
                output::print_stderr(&program.substitute_name(&format!(
                    "==> Error: unsupported arguments in flags\n{cause}\n\n\
                     Flags go after the command: 'quorate {command} [options]'"
                )));
                return Exit::InvalidFlags;
            }
            output::print_startup(Priority::Error, &format!("==> Error: unsupported arguments in flags\n{text}"));
            // A leading flag implies `start`, but `-status` or `-verison` was meant as another command.
            if let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
                && error.kind() == ErrorKind::UnknownArgument
                && raw_args.get(1).is_some_and(|arg| arg == flag.as_str() || arg.to_str() == flag.strip_prefix('-'))
                && let Some(suggestion) = suggestion(raw_args)
            {
                output::print_stderr(&program.substitute_name(&suggestion));
            }
            Exit::InvalidFlags
        }
    }
}

/// Shows the task name as required if the usage line requires it. The name is optional for clap only so that the
/// command can report a missing name in CTS's wording.
fn mark_name_required(help: &str) -> String {
    if !help.contains("[options] <task name>") {
        return help.to_owned();
    }
    let ellipsis = if help.contains("or patterns") { "..." } else { "" };
    help.replace("[TASK NAME]...", &format!("<TASK NAME>{ellipsis}")).replace("[TASK NAME]", "<TASK NAME>")
}

/// Puts the defaults in the help of task commands next to the flags, where CTS has them and scripts look for them.
fn with_defaults(help: &str, group: Option<&str>) -> String {
    if group != Some("task") {
        return help.to_owned();
    }
    let annotate_line = |line: &str| {
        let defaults = [("--auto-approve", "false"), ("--http-addr", address::DEFAULT), ("--ssl-verify", "true")];
        let flag = defaults.iter().find(|(flag, _)| {
            line.trim_start()
                .strip_prefix(flag)
                .is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_alphanumeric()))
        });
        match flag {
            Some((flag, default)) => {
                let indent = &line[..line.len() - line.trim_start().len()];
                format!("{indent}{flag} [Default: {default}]\n")
            }
            None => {
                line.replace(&format!(" [default: {}]", address::DEFAULT), "").replace(" [default: true]", "") + "\n"
            }
        }
    };
    help.lines().map(annotate_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_are_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_of_start_keep_their_order_and_take_both_dashes() {
        let args =
            ["quorate", "-config-file=a", "--config-dir", "b", "-config-file", "c", "-join", "x:1,y:2", "-once=false"];
        let cli = Cli::try_parse_from(argv::normalize(args.map(OsString::from))).unwrap();
        let Command::Start(start) = cli.command else { panic!("not start") };
        assert_eq!(start.config.files, ["a", "b", "c"].map(std::path::PathBuf::from));
        assert_eq!(start.config.join, ["x:1", "y:2"]);
        assert!(!start.once);
    }
}
