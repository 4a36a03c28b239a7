//! `quorate config`, and its subcommand `check`.

mod init;
mod service;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate_config::{REPORT_WIDTH, Settings, TerraformBinary};
use quorate_core::definition::spec::Work;
use quorate_daemon::preflight::{self, StartResources};
use quorate_daemon::start_problem::StartProblem;
use quorate_daemon::{inventories, stored_id};
use quorate_terraform::binary::{self, BinaryError};

use super::config_args::ConfigArgs;
use super::env::Environment;
use super::exit::Exit;
use super::output::{Failure, print_stdout};
use super::view::View;

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Validate the configuration and report all errors, without starting an agent
    Check(CheckArgs),
    /// Generate configuration, keys and certificates for a secure cluster, add a machine, or renew certificates
    #[command(override_usage = "quorate config init [-help] -out DIR [options] [ID=ADDRESS]...")]
    Init(init::InitArgs),
}

/// Flags of `config check`.
#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,
    /// Output in JSON format
    #[arg(long)]
    pub(super) json: bool,
    /// Also query each inventory (a non-Consul source of instances) once and validate its response
    #[arg(long)]
    poll_inventories: bool,
}

pub(super) fn run(command: ConfigCommand) -> ExitCode {
    match command {
        ConfigCommand::Check(args) => check(&args),
        ConfigCommand::Init(args) => match init::run(&args) {
            Ok(()) => Exit::Ok.into(),
            Err(failure) => {
                failure.print_stderr();
                failure.exit_code()
            }
        },
    }
}

fn check(args: &CheckArgs) -> ExitCode {
    if args.config.files.is_empty() {
        let failure = Failure::with_exit(Exit::MissingArgument, "no config file provided");
        failure.print_stderr();
        return failure.exit.into();
    }
    let environment = Environment::read();
    let mut check = quorate_config::check(
        &args.config.files,
        &args.config.overrides(),
        &environment.env,
        &environment.hostname,
        &environment.cwd,
    );
    if let Some(settings) = &mut check.settings {
        let id_warning = stored_id::restore(settings);
        if let Some(summary) = &mut check.summary {
            summary.id = settings.id.to_string();
        }
        let resources = StartResources { data_dir: true, listeners: true };
        let mut problems = preflight::start_problems(settings, &environment.env, resources);
        problems.extend(preflight::storage_warnings(&settings.tasks, settings));
        problems.extend(service::problems(&args.config, &environment));
        problems.extend(id_warning.map(StartProblem::warning));
        let inventory_findings = if args.poll_inventories { inventories::poll(settings) } else { Vec::new() };
        check = check.with_preflight_results(
            problems.into_iter().map(StartProblem::finding).chain(inventory_findings).collect(),
        );
    }
    check.terraform = check.settings.as_ref().and_then(|settings| find_terraform(settings, &environment));
    let is_terraform_missing = check.terraform.as_ref().is_some_and(|program| program.needed && !program.found);
    let print_result = if args.json {
        print_stdout(&format!("{}\n", serde_json::to_string_pretty(&check).unwrap_or_default()))
    } else if let View { is_terminal: true, has_color, width, .. } = View::detect() {
        print_stdout(&check.render_for_terminal(has_color, width))
    } else {
        print_stdout(&check.render(false, REPORT_WIDTH))
    };
    match print_result {
        Err(failure) => {
            failure.print_stderr();
            failure.exit.into()
        }
        Ok(()) if check.ok && is_terraform_missing => Exit::Driver.into(),
        Ok(()) if check.ok => Exit::Ok.into(),
        Ok(()) => Exit::Config.into(),
    }
}

/// Locates Terraform as the agent would at startup, without downloading it.
fn find_terraform(settings: &Settings, environment: &Environment) -> Option<TerraformBinary> {
    let needed = settings.tasks.iter().any(|task| matches!(task.work, Work::Terraform(_)));
    let path = environment.env.get("PATH").map_or_default(String::as_str);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let (found, description) = match runtime.block_on(binary::find(&settings.terraform, path)) {
        Ok(binary) => {
            let mut description = format!("{} {} at {}", binary.kind, binary.version, binary.path.display());
            if let Some(warning) = binary::version_warning(&settings.terraform, &binary) {
                description = format!("{description}; {warning}");
            }
            (true, description)
        }
        Err(error @ BinaryError::NotFound(_)) if needed => {
            (false, format!("{error}; the agent would try to download Terraform at startup"))
        }
        Err(error) if needed => (false, error.to_string()),
        Err(_) => (false, "no usable Terraform or OpenTofu found, and no task needs one".to_owned()),
    };
    Some(TerraformBinary { found, needed, description })
}
