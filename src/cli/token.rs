//! `quorate token bootstrap|create|list|show|revoke|rotate`: manages the tokens of the API.
//!
//! A secret is printed once, alone on standard output; explanations go to standard error. There is no flag for a token,
//! because every user of a machine can see the arguments of all processes.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_api::bodies::{TokenBody, TokenMade, TokenSelf, TokenText, Tokens};
use quorate_api::endpoints::{
    BOOTSTRAP_TOKEN, CREATE_TOKEN, GET_OWN_TOKEN, GET_TOKEN, GET_TOKENS, REVOKE_TOKEN, ROTATE_TOKEN,
};
use quorate_config::Overrides;
use quorate_core::access::{AnonymousPolicy, Role};
use serde_json::{Value, json};

use super::address::Address;
use super::client::Client;
use super::client_error::ClientError;
use super::color::{Style, clean, clean_lines};
use super::env::Environment;
use super::exit::Exit;
use super::list_args::ListArgs;
use super::output::{Failure, pretty, print_stderr, print_stdout};
use super::table::{Table, cell, plain};
use super::time;
use super::view::View;
use crate::cli::time::LocalTime;

/// Subcommands of `token`.
#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create the initial admin token. Run this once, on an agent's host
    #[command(override_usage = "quorate token bootstrap [-help] [-config-file PATH | -data-dir DIR] [options]")]
    Bootstrap(BootstrapArgs),
    /// Create a token and print it
    #[command(override_usage = "quorate token create [-help] -role ROLE [options]")]
    Create(CreateArgs),
    /// List all tokens, without their secrets
    #[command(override_usage = "quorate token list [-help] [options]")]
    List(ListArgs),
    /// Show a token, or your own permissions if no accessor ID is given
    #[command(override_usage = "quorate token show [-help] [options] [accessor]")]
    Show(ShowArgs),
    /// Revoke tokens
    #[command(override_usage = "quorate token revoke [-help] [options] <accessor>...")]
    Revoke(RevokeArgs),
    /// Replace a token's secret and print the new one
    #[command(override_usage = "quorate token rotate [-help] [options] <accessor>")]
    Rotate(RotateArgs),
}

/// Flags of `token bootstrap`.
#[derive(Debug, Args)]
pub(super) struct BootstrapArgs {
    #[command(flatten)]
    address: Address,
    /// Path to the agent's configuration file or directory, used to find its data_dir. Can be repeated
    #[arg(long = "config-file", visible_alias = "config-dir", value_name = "PATH")]
    config: Vec<PathBuf>,
    /// Path to the agent's data directory, which contains admin.sock [default: ./quorate-data, falling back to the
    /// system service's data directory, usually /var/lib/quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
}

/// Flags of `token create`.
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    address: Address,
    /// Role to grant: read, operate or admin
    #[arg(long, value_name = "ROLE")]
    role: String,
    /// Restrict the token to tasks that match this pattern, where * is a wildcard. Can be repeated or comma-separated
    /// [default: all]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    tasks: Vec<String>,
    /// Description of the token
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    description: String,
    /// Time until the token expires, such as 12h or 90d [default: never expires]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
}

/// Flags of `token show`.
#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Accessor ID of the token, from `token list`
    #[arg(value_name = "ACCESSOR")]
    accessor: Option<String>,
}

/// Flags of `token revoke`.
#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    #[command(flatten)]
    address: Address,
    /// Accessor IDs of the tokens, from `token list`
    #[arg(value_name = "ACCESSOR", required = true)]
    accessors: Vec<String>,
}

/// Flags of `token rotate`.
#[derive(Debug, Args)]
pub(super) struct RotateArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Accessor ID of the token, from `token list`
    #[arg(value_name = "ACCESSOR")]
    accessor: String,
}

pub(super) fn run(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Bootstrap(args) => bootstrap(&args),
        TokenCommand::Create(args) => create(&args),
        TokenCommand::List(args) => list(&args),
        TokenCommand::Show(args) => show(&args),
        TokenCommand::Revoke(args) => revoke(&args),
        TokenCommand::Rotate(args) => rotate(&args),
    }
}

fn request_failure(action: &str, error: &ClientError) -> Failure {
    Failure::new(format!("unable to {action}\n{error}"))
}

fn bootstrap(args: &BootstrapArgs) -> Result<(), Failure> {
    let action = "create the first token";
    // A data directory from the flags takes precedence over an address.
    let use_address = args.data_dir.is_none() && args.config.is_empty() && args.address.is_set();
    let address = if use_address { args.address.pinned() } else { args.address.at_socket(&admin_socket_path(args)?) };
    let client = Client::new(&address)?;
    let value = client.call(BOOTSTRAP_TOKEN).map_err(|error| match &error {
        ClientError::ConnectionRefused(_) | ClientError::ConnectFailed(..) | ClientError::Unreachable(..) => {
            Failure::new(format!(
                "unable to {action}\n{error}\nis the agent running, and is this its data directory? \
             (-data-dir, -config-file); only the agent's user and root may use the socket"
            ))
        }
        _ => request_failure(action, &error),
    })?;
    print_created(&client, &value, args.json, "The initial admin token")
}

/// The path of the agent's socket.
fn admin_socket_path(args: &BootstrapArgs) -> Result<PathBuf, Failure> {
    let environment = Environment::read();
    let dir = match &args.data_dir {
        Some(dir) => dir.clone(),
        None if args.config.is_empty() => {
            let default = PathBuf::from(quorate_config::DATA_DIR);
            if !default.join(quorate_config::ADMIN_SOCKET).exists()
                && let Ok(Some(socket)) | Err(socket) = super::client::local::find_socket()
            {
                return Ok(socket);
            }
            default
        }
        None => {
            let overrides = Overrides::default();
            let settings = quorate_config::load(
                &args.config,
                &overrides,
                &environment.env,
                &environment.hostname,
                &environment.cwd,
            );
            settings
                .map_err(|report| Failure::with_exit(Exit::Config, report.render(false, quorate_config::REPORT_WIDTH)))?
                .data_dir
        }
    };
    Ok(environment.cwd.join(dir).join(quorate_config::ADMIN_SOCKET))
}

fn create(args: &CreateArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let body = json!({
        "role": args.role,
        "tasks": args.tasks.iter().map(|pattern| pattern.trim()).collect::<Vec<_>>(),
        "description": args.description,
        "ttl": args.ttl,
    });
    let value = client.send(CREATE_TOKEN, &body).map_err(|error| request_failure("create a token", &error))?;
    print_created(&client, &value, args.json, "The new token")
}

fn rotate(args: &RotateArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let action = format!("rotate the token {}", clean(&args.accessor));
    let value =
        client.call(ROTATE_TOKEN.with_path_param(&args.accessor)).map_err(|error| request_failure(&action, &error))?;
    print_created(&client, &value, args.json, "The token's new secret")
}

/// Prints the secret on standard output and the rest on standard error.
fn print_created(client: &Client, value: &Value, json: bool, subject: &str) -> Result<(), Failure> {
    if json {
        return print_stdout(&pretty(value));
    }
    let TokenMade { token, secret, .. } = client.deserialize(value)?;
    let expires =
        token.expires.as_ref().map_or_else(|| "never expires".to_owned(), |timestamp| format!("expires {timestamp}"));
    let tasks = if token.tasks.is_empty() { "all".to_owned() } else { token.tasks.join(", ") };
    print_stderr(&clean_lines(&format!(
        "==> {subject} is below. It is shown only once: keep it safe.\n    accessor {}, role {}, tasks {tasks}, {expires}\n",
        token.accessor, token.role
    )));
    print_stdout(&format!("{}\n", clean(&secret)))
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let value = client.call(GET_TOKENS).map_err(|error| request_failure("list the tokens", &error))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let tokens: Tokens = client.deserialize(&value)?;
    print_stdout(&render_list(&tokens.tokens, LocalTime::now(), View::detect()))
}

fn show(args: &ShowArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let now = LocalTime::now();
    let Some(accessor) = &args.accessor else {
        let value = client.call(GET_OWN_TOKEN).map_err(|error| request_failure("show your own permissions", &error))?;
        let caller: TokenSelf = client.deserialize(&value)?;
        return print_stdout(&if args.json { pretty(&value) } else { render_self(&caller) });
    };
    let action = format!("show the token {}", clean(accessor));
    let value = client.call(GET_TOKEN.with_path_param(accessor));
    let value = value.map_err(|error| request_failure(&action, &error))?;
    let response: TokenText = client.deserialize(&value)?;
    print_stdout(&if args.json { pretty(&value) } else { render(&response.token, now) })
}

fn revoke(args: &RevokeArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    for accessor in &args.accessors {
        let display_accessor = clean(accessor);
        client
            .call(REVOKE_TOKEN.with_path_param(accessor))
            .map_err(|error| request_failure(&format!("revoke the token {display_accessor}"), &error))?;
        print_stdout(&format!("==> The token {display_accessor} was revoked\n"))?;
    }
    Ok(())
}

fn format_timestamp(text: Option<&String>, fallback: &str, now: LocalTime) -> String {
    let timestamp = text.and_then(|text| time::parse(text));
    timestamp.map_or_else(|| fallback.to_owned(), |timestamp| time::format_time(timestamp, now))
}

/// Formats the last-used time, which is tracked to the hour.
fn format_last_used(text: Option<&String>, now: LocalTime) -> String {
    let timestamp = text.and_then(|text| time::parse(text));
    timestamp.map_or_else(|| "never".to_owned(), |timestamp| now.civil(timestamp).strftime("%Y-%m-%d %Hh").to_string())
}

fn render_list(tokens: &[TokenBody], now: LocalTime, view: View) -> String {
    if tokens.is_empty() {
        return "there are no tokens: `quorate token bootstrap` on an agent's host creates the first one\n".to_owned();
    }
    let mut table = Table::new(&["ACCESSOR", "ROLE", "TASKS", "EXPIRES", "LAST USED", "DESCRIPTION"]);
    for token in tokens {
        let style = if token.role == Role::Admin { Style::Warn } else { Style::Plain };
        table.row(vec![
            plain(&token.accessor),
            cell(style, &token.role),
            plain(if token.tasks.is_empty() { "all".to_owned() } else { token.tasks.join(", ") }),
            plain(format_timestamp(token.expires.as_ref(), "never", now)),
            plain(format_last_used(token.last_used.as_ref(), now)),
            plain(&token.description),
        ]);
    }
    table.render(view)
}

fn render_fields(pairs: &[(&str, String)]) -> String {
    let lines: Vec<String> = pairs.iter().map(|(name, value)| format!("{name:12} {}\n", clean(value))).collect();
    lines.concat()
}

fn render(token: &TokenBody, now: LocalTime) -> String {
    render_fields(&[
        ("accessor", token.accessor.clone()),
        ("description", token.description.clone()),
        ("role", token.role.to_string()),
        ("tasks", if token.tasks.is_empty() { "all".to_owned() } else { token.tasks.join(", ") }),
        ("created", format!("{} by {}", format_timestamp(Some(&token.created), "-", now), token.created_by)),
        ("expires", format_timestamp(token.expires.as_ref(), "never", now)),
        ("rotated", format_timestamp(token.rotated.as_ref(), "never", now)),
        ("last used", format_last_used(token.last_used.as_ref(), now)),
    ])
}

fn render_self(caller: &TokenSelf) -> String {
    let tasks = |tasks: &[String]| match tasks {
        [] => String::new(),
        tasks => format!(" for tasks {}", tasks.join(", ")),
    };
    let roles: Vec<String> =
        caller.roles.iter().map(|scoped_role| format!("{}{}", scoped_role.role, tasks(&scoped_role.tasks))).collect();
    let anonymous_access = match (caller.access, caller.anonymous.known()) {
        (false, Some(AnonymousPolicy::Read)) => "has read access: there is no `access` block, so use sudo for more",
        (false, _) => "has full access: access control is disabled (no `access` block)",
        (true, Some(AnonymousPolicy::Deny)) => "has no access",
        (true, Some(AnonymousPolicy::Read)) => "has read access",
        (true, _) => "has full access, except to tokens",
    };
    render_fields(&[
        ("you are", format!("{}, at {} through {}", caller.name, caller.address, caller.agent)),
        ("roles", if roles.is_empty() { "none".to_owned() } else { roles.join("; ") }),
        (if caller.access { "anybody" } else { "your user" }, anonymous_access.to_owned()),
    ])
}

#[cfg(test)]
mod tests {
    use quorate_api::bodies::OpenEnum;

    use super::super::status::samples::sample;
    use super::*;

    fn token(accessor: &str, role: &str) -> TokenBody {
        TokenBody {
            accessor: accessor.to_owned(),
            description: "deploys the edge".to_owned(),
            role: OpenEnum::parse(role),
            tasks: vec!["web-*".to_owned()],
            created: "2026-11-22T03:00:00Z".to_owned(),
            created_by: "local user root (uid 0) at a local socket through a1".to_owned(),
            expires: Some("2027-02-20T03:00:00Z".to_owned()),
            last_used: Some("2026-11-22T03:00:00Z".to_owned()),
            rotated: None,
        }
    }

    #[test]
    fn the_list_is_a_table() {
        let (_, now) = sample();
        let other = TokenBody { tasks: vec![], expires: None, last_used: None, ..token("0a0a0a0a0a0a", "admin") };
        let text = render_list(&[other, token("1f2e3d4c5b6a", "operate")], now, View::PIPED);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "ACCESSOR      ROLE     TASKS  EXPIRES              LAST USED       DESCRIPTION");
        assert!(lines[1].starts_with("0a0a0a0a0a0a  admin    all    never "), "{text}");
        assert!(lines[2].starts_with("1f2e3d4c5b6a  operate  web-*  2027-02-20 "), "{text}");
        assert!(lines[2].ends_with("deploys the edge"), "{text}");
        assert!(render_list(&[], now, View::PIPED).contains("quorate token bootstrap"));
    }

    #[test]
    fn token_details_show_the_creator() {
        let (_, now) = sample();
        let text = render(&token("1f2e", "read"), now);
        assert!(text.contains("role         read\n") && text.contains(" by local user root (uid 0) at"), "{text}");
        assert!(text.contains("rotated      never\n"), "{text}");
    }

    #[test]
    fn the_caller_identity_is_shown_with_its_permissions() {
        let mut caller = TokenSelf {
            kind: "anonymous".to_owned(),
            name: "anonymous".to_owned(),
            address: "127.0.0.1:1".to_owned(),
            agent: "a1".to_owned(),
            access: false,
            anonymous: AnonymousPolicy::Write.into(),
            roles: Vec::new(),
            token: None,
            request_id: String::new(),
        };
        assert!(render_self(&caller).contains("access control is disabled"));
        caller.access = true;
        caller.anonymous = AnonymousPolicy::Deny.into();
        let tasks = vec!["web-*".to_owned()];
        caller.roles.push(quorate_api::bodies::TokenRole { role: "operate".to_owned(), tasks });
        let text = render_self(&caller);
        assert!(text.contains("operate for tasks web-*") && text.contains("has no access"), "{text}");
    }
}
