//! `quorate keyring list|install|use|remove`: manages gossip encryption keys. Keys are read from files or standard
//! input, never from the command line, which is visible to every user on the host.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_api::Endpoint;
use quorate_api::bodies::{Keyring, KeyringChanged, KeyringMember};
use quorate_api::endpoints::{GET_KEYRING, INSTALL_KEY, REMOVE_KEY, USE_KEY};
use quorate_base::text_file::{self, SECRET_BYTES_MAX};
use quorate_core::keyring::{encode_key, parse_key};
use serde_json::{Value, json};

use super::address::Address;
use super::client::Client;
use super::color::{Style, clean};
use super::file_argument::{self, Destination};
use super::keygen;
use super::list_args::ListArgs;
use super::output::{Failure, pretty, print_message, print_stdout};
use super::table::{Table, cell, plain};
use super::view::View;

/// Subcommands of `keyring`.
#[derive(Debug, Subcommand)]
pub(super) enum KeyringCommand {
    /// List key fingerprints and the members that have each key
    #[command(override_usage = "quorate keyring list [-help] [options]")]
    List(ListArgs),
    /// Install a new key on all members. They use it only to decrypt until `keyring use` makes it the primary key
    #[command(override_usage = "quorate keyring install [-help] [options] <key file, or - for standard input>")]
    Install(InstallArgs),
    /// Change the primary key, which members use to encrypt messages
    #[command(override_usage = "quorate keyring use [-help] [options] <fingerprint>")]
    Use(KeySelectorArgs),
    /// Remove a key from all members
    #[command(override_usage = "quorate keyring remove [-help] [options] <fingerprint>")]
    Remove(KeySelectorArgs),
}

/// Flags of `keyring install`.
#[derive(Debug, Args)]
pub(super) struct InstallArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Generate a key and write it to FILE, which must not exist. Use - for standard output
    #[arg(long)]
    generate: bool,
    /// Path to a file containing the base64-encoded key, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Flags of `keyring use` and `keyring remove`.
#[derive(Debug, Args)]
pub(super) struct KeySelectorArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Proceed even if some members have not applied the previous key change. They may lose contact with the cluster
    #[arg(long)]
    force: bool,
    /// Path to a file containing the key, as an alternative to its fingerprint. Use - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "fingerprint")]
    key_file: Option<PathBuf>,
    /// Key fingerprint from `keyring list`, or a prefix of it
    #[arg(value_name = "FINGERPRINT", required_unless_present = "key_file")]
    fingerprint: Option<String>,
}

pub(super) fn run(command: KeyringCommand) -> Result<(), Failure> {
    match command {
        KeyringCommand::List(args) => list(&args),
        KeyringCommand::Install(args) => install(&args),
        KeyringCommand::Use(args) => {
            change(&args, USE_KEY, "unable to use the key", "encrypts with the key", "is already the primary key")
        }
        KeyringCommand::Remove(args) => {
            change(&args, REMOVE_KEY, "unable to remove the key", "has removed the key", "is already removed")
        }
    }
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let value = client
        .read_local_view(&GET_KEYRING)
        .map_err(|error| Failure::new(format!("unable to list the keys\n{error}")))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let keyring: Keyring = client.deserialize(&value)?;
    print_stdout(&render(&keyring, View::detect()))
}

fn install(args: &InstallArgs) -> Result<(), Failure> {
    let to_failure = |reason: String| Failure::new(format!("unable to install the key\n{reason}"));
    let client = Client::new(&args.address)?;
    let (key, is_printed) = if args.generate {
        // Check that an agent is reachable and has a keyring before writing the file.
        client.call(GET_KEYRING).map_err(|error| to_failure(error.to_string()))?;
        let key = keygen::generate_key()?;
        let is_printed = write_key(&args.file, &key)
            .map_err(|error| to_failure(format!("cannot create {}: {error}", args.file.display())))?;
        (key, is_printed)
    } else {
        (read_key(&args.file).map_err(|error| to_failure(error.to_string()))?, false)
    };
    let location = if is_printed { "on standard output".to_owned() } else { format!("in {}", args.file.display()) };
    let key_note = args.generate.then(|| format!("the new key is {location}"));
    let value = client.send(INSTALL_KEY, &json!({"key": key})).map_err(|error| {
        let hint = key_note.as_ref().map_or_else(String::new, |note| format!("\n{note}; install it from there"));
        to_failure(format!("{error}{hint}"))
    })?;
    print_message(
        is_printed,
        &change_text(&client, &value, args.json, "can decrypt with the key", "is already installed")?,
    )?;
    match key_note {
        Some(note) if !args.json => print_message(
            is_printed,
            &format!("    {note}; put it in every agent's encrypt_file once it is in use (quorate keyring use)\n"),
        ),
        _ => Ok(()),
    }
}

fn change(
    args: &KeySelectorArgs,
    endpoint: Endpoint,
    error_context: &str,
    success_text: &str,
    unchanged_text: &str,
) -> Result<(), Failure> {
    let to_failure = |reason: String| Failure::new(format!("{error_context}\n{reason}"));
    let body = match (&args.key_file, &args.fingerprint) {
        (Some(file), _) => json!({"key": read_key(file).map_err(|error| to_failure(error.to_string()))?}),
        (None, fingerprint) => json!({"fingerprint": fingerprint}),
    };
    let client = Client::new(&args.address)?;
    let value =
        client.send(endpoint.flag("force", args.force), &body).map_err(|error| to_failure(error.to_string()))?;
    print_stdout(&change_text(&client, &value, args.json, success_text, unchanged_text)?)
}

fn change_text(
    client: &Client,
    value: &Value,
    as_json: bool,
    success_text: &str,
    unchanged_text: &str,
) -> Result<String, Failure> {
    let response: KeyringChanged = client.deserialize(value)?;
    Ok(if as_json { pretty(value) } else { describe_change(&response, success_text, unchanged_text) })
}

fn describe_change(response: &KeyringChanged, success_text: &str, unchanged_text: &str) -> String {
    let fingerprint = clean(&response.fingerprint);
    let pending_members: Vec<String> = response.waiting_for.iter().map(|id| clean(id)).collect();
    let mut text = match (response.changed, pending_members.is_empty()) {
        (false, true) => format!("==> {fingerprint} {unchanged_text}\n"),
        (true, true) => format!("==> Every connected member {success_text} {fingerprint}\n"),
        (_, false) => format!(
            "==> Accepted, but still pending on {}: check `quorate keyring list` before the next step\n",
            pending_members.join(", ")
        ),
    };
    for warning in &response.warnings {
        text.push_str("    ");
        text.push_str(&clean(warning));
        text.push('\n');
    }
    text
}

fn render(keyring: &Keyring, view: View) -> String {
    let reporting_members: Vec<&KeyringMember> =
        keyring.members.iter().filter(|member| member.unknown.is_none()).collect();
    let describe_members = |ids: &[String]| match ids.len() {
        0 => "-".to_owned(),
        count if count == reporting_members.len() => format!("all {count}"),
        count => format!("{count} of {}: {}", reporting_members.len(), ids.join(", ")),
    };
    let mut table = Table::new(&["FINGERPRINT", "ENCRYPTS ON", "DECRYPTS ON"]);
    for key in &keyring.keys {
        let is_primary_everywhere = key.primary_on.len() == reporting_members.len();
        table.row(vec![
            plain(&key.fingerprint),
            cell(if is_primary_everywhere { Style::Good } else { Style::Plain }, describe_members(&key.primary_on)),
            plain(describe_members(&key.installed_on)),
        ]);
    }
    let mut text = table.render(view);
    for member in &keyring.members {
        if let Some(reason) = &member.unknown {
            text.push_str(
                &view.paint(Style::Warn, &format!("{}: keys not known: {}", clean(&member.id), clean(reason))),
            );
            text.push('\n');
        }
    }
    text
}

/// An error reading a key file. Messages never include the file's contents.
#[derive(Debug, thiserror::Error)]
enum KeyFileError {
    #[error("{0} {1}")]
    Unreadable(String, text_file::ReadError),
    #[error("{0} contains no key; create one with `quorate keygen`, or use -generate")]
    Empty(String),
    #[error("{0} contains no key: expected 32 bytes in base64")]
    Invalid(String),
    #[error("{0} contains {1} keys: one is expected")]
    MultipleKeys(String, usize),
}

/// Reads a file with exactly one key.
fn read_key(file: &Path) -> Result<String, KeyFileError> {
    let name = if file == "-" { "standard input".to_owned() } else { text_file::name(file) };
    let text =
        file_argument::read(file, SECRET_BYTES_MAX).map_err(|error| KeyFileError::Unreadable(name.clone(), error))?;
    let keys: Vec<&str> = text_file::key_lines(&text).map(|(_, key)| key).collect();
    match keys[..] {
        [] => Err(KeyFileError::Empty(name)),
        [key] => parse_key(key).map(|key| encode_key(&key)).ok_or(KeyFileError::Invalid(name)),
        _ => Err(KeyFileError::MultipleKeys(name, keys.len())),
    }
}

/// Writes the key to a new file that only its owner can read, or to a stream. Returns whether that is standard output.
fn write_key(file: &Path, key: &str) -> std::io::Result<bool> {
    let mut destination = Destination::from_path(file)?;
    match &mut destination {
        Destination::File(path) => {
            let mut key_file = file_argument::create_private(path)?;
            writeln!(key_file, "{key}").and_then(|()| key_file.sync_all())?;
        }
        Destination::Stream(stream) | Destination::Stdout(stream) => writeln!(stream, "{key}")?,
    }
    Ok(destination.is_stdout())
}

#[cfg(test)]
mod tests {
    use quorate_api::bodies::KeyringKey;
    use quorate_cluster::member::MemberState;

    use super::*;

    fn member(id: &str, unknown: Option<&str>) -> KeyringMember {
        let unknown = unknown.map(str::to_owned);
        KeyringMember {
            id: id.to_owned(),
            state: MemberState::Alive.into(),
            voter: true,
            revision: None,
            keys: vec![],
            unknown,
        }
    }

    #[test]
    fn the_list_shows_the_keys_of_each_member() {
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<Vec<_>>();
        let key = |fingerprint: &str, primary: &[&str], installed: &[&str]| KeyringKey {
            fingerprint: fingerprint.to_owned(),
            primary_on: ids(primary),
            installed_on: ids(installed),
        };
        let keyring = Keyring {
            cluster_name: "edge".to_owned(),
            keys: vec![key("00aa11bb22cc33dd", &["a1", "a2"], &["a1", "a2"]), key("ffee000000000000", &[], &["a1"])],
            members: vec![member("a1", None), member("a2", None), member("a3", Some("it is down"))],
            observed_by: "a1".to_owned(),
            request_id: String::new(),
        };
        let expected = "\
FINGERPRINT       ENCRYPTS ON  DECRYPTS ON
00aa11bb22cc33dd  all 2        all 2
ffee000000000000  -            1 of 2: a1
a3: keys not known: it is down
";
        assert_eq!(render(&keyring, View::PIPED), expected);
    }

    #[test]
    fn keyring_change_output_lists_pending_members() {
        let response = |response, pending_members: &[&str]| KeyringChanged {
            fingerprint: "00aa".to_owned(),
            changed: response,
            waiting_for: pending_members.iter().map(|id| (*id).to_owned()).collect(),
            warnings: vec!["a3 is away".to_owned()],
            request_id: String::new(),
        };
        let text = describe_change(&response(true, &[]), "can decrypt with the key", "is already installed");
        assert_eq!(text, "==> Every connected member can decrypt with the key 00aa\n    a3 is away\n");
        assert!(describe_change(&response(true, &["a2"]), "", "").contains("still pending on a2"));
        assert!(
            describe_change(&response(false, &[]), "", "is already installed")
                .starts_with("==> 00aa is already installed")
        );
    }

    #[test]
    fn key_files_allow_comments_and_are_created_with_mode_0600() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        let key = keygen::generate_key().unwrap();
        write_key(&file, &key).unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read_key(&file).unwrap(), key);
        assert!(write_key(&file, &key).is_err(), "a file that is there is not written over");
        std::fs::write(&file, format!("# new\n\n  {key}  # of May\n")).unwrap();
        assert_eq!(read_key(&file).unwrap(), key);
        std::fs::write(&file, format!("{key}\n{key}\n")).unwrap();
        assert!(read_key(&file).unwrap_err().to_string().contains("2 keys"));
        std::fs::write(&file, "c2VjcmV0\n").unwrap();
        assert!(!read_key(&file).unwrap_err().to_string().contains("c2VjcmV0"));
    }
}
