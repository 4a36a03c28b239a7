//! `quorate config init`: generates the configuration, keys and certificates for a secure cluster.
//!
//! The output has one directory per machine, plus `admin`, which holds the CA and the originals of the shared files.
//! Running the command again creates missing files. It replaces only certificates that it issued, and the agent list in
//! `admin/env`.

mod ca;
mod directory;
mod environment;
mod machine;
mod texts;

use std::path::PathBuf;

use ca::{Certificate, CertificateAuthority};
use clap::Args;
use directory::{
    ADMIN, API_CERTIFICATE, API_KEY, AT_REST_KEY, CA_CERTIFICATE, CA_KEY, CLUSTER_CONFIG, Directory, ENV, GOSSIP_KEY,
    MACHINE_CONFIG,
};
use jiff::{SignedDuration, Timestamp};
use machine::Machine;
use quorate_base::clock;
use quorate_config::Endpoints;

use crate::cli::exit::Exit;
use crate::cli::keygen;
use crate::cli::output::{Failure, print_stderr, print_stdout};

/// Certificates that expire within this period are renewed without `-renew`.
const RENEW_WITHIN: SignedDuration = SignedDuration::from_hours(90 * 24);
/// The maximum number of extra join addresses (`contacts`) per machine. An agent keeps retrying each unreachable one.
const CONTACTS_MAX: usize = 48;

/// Flags of `config init`.
#[derive(Debug, Args)]
pub(in crate::cli) struct InitArgs {
    /// Output directory: a new one, or one that this command generated earlier
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Name of a new cluster [default: quorate]
    #[arg(long, value_name = "NAME", value_parser = parse_cluster_name)]
    name: Option<String>,
    /// Configure this machine as a witness, which votes but runs no tasks. Can be repeated
    #[arg(long, value_name = "ID")]
    witness: Vec<String>,
    /// Renew all certificates, not only those that expire within 90 days
    #[arg(long)]
    renew: bool,
    /// ID and IP address or hostname of each machine, such as edge-1=10.0.0.1
    #[arg(value_name = "ID=ADDRESS")]
    machines: Vec<Machine>,
}

fn parse_cluster_name(text: &str) -> Result<String, &'static str> {
    match quorate_proto::MemberId::new(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("must be 1 to 63 characters from A-Z a-z 0-9 . _ -"),
    }
}

/// The changes made by the command, which determine the next steps that it prints.
#[derive(Debug, Default)]
struct Changes {
    is_new_cluster: bool,
    has_new_environment: bool,
    added: Vec<Machine>,
    renewed: Vec<Machine>,
    warnings: Vec<String>,
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let to_failure =
        |reason| Failure::new(format!("unable to write the cluster configuration to {}\n{reason}", args.out.display()));
    let mut directory = Directory::open(&args.out).map_err(to_failure)?;
    if directory.is_new() && args.machines.is_empty() {
        let example = "quorate config init -out DIR edge-1=10.0.0.1 edge-2=10.0.0.2 edge-3=10.0.0.3";
        return Err(Failure::with_exit(
            Exit::MissingArgument,
            format!("a new cluster requires a list of machines\nfor example: {example}"),
        ));
    }
    let changes = prepare(args, &mut directory, clock::wall()).map_err(to_failure)?;
    directory.write().map_err(to_failure)?;
    for warning in &changes.warnings {
        print_stderr(&format!("==> Warning: {warning}"));
    }
    print_stdout(&texts::next_steps(&args.out, &changes))
}

/// Generates all files in memory, so that a validation error leaves the disk unchanged.
fn prepare(args: &InitArgs, directory: &mut Directory, now: Timestamp) -> Result<Changes, String> {
    machine::check_list(&args.machines, &args.witness)?;
    let mut changes = Changes { is_new_cluster: directory.is_new(), ..Changes::default() };
    if changes.is_new_cluster {
        changes.warnings.extend(machine::check_initial_members(&args.machines, &args.witness)?);
        create_cluster(args, directory, now)?;
    } else if let Some(name) = &args.name
        && !directory.require(ADMIN, CLUSTER_CONFIG)?.contains(&format!("\"{name}\""))
    {
        return Err(format!("the existing cluster is not named {name}: omit -name, or choose another directory"));
    }
    let ca = CertificateAuthority::load(&directory.require(ADMIN, CA_KEY)?)
        .map_err(|reason| format!("{ADMIN}/{CA_KEY}: {reason}"))?;

    let existing_ids = directory.machines()?;
    for id in &existing_ids {
        update_certificate(id, args, &ca, directory, now, &mut changes)?;
    }
    let added: Vec<&Machine> = args.machines.iter().filter(|machine| !existing_ids.contains(&machine.id)).collect();
    let seeds = Endpoints::read(&[&directory.require(ADMIN, CLUSTER_CONFIG)?], None).seeds;
    let mut members = existing_ids.iter().map(|id| read_endpoints(id, directory)).collect::<Result<Vec<_>, _>>()?;
    for machine in &added {
        let machine_config = texts::machine_config(machine, args.witness.contains(&machine.id), &[]);
        members.push(Endpoints::read(&[&machine_config], None));
    }
    update_env_file(args, &members, &seeds, directory, &mut changes)?;
    for machine in added {
        check_new_address(machine, &existing_ids, &ca, directory)?;
        for shared_file in [CLUSTER_CONFIG, CA_CERTIFICATE, GOSSIP_KEY, AT_REST_KEY] {
            directory.create(&machine.id, shared_file, directory.require(ADMIN, shared_file)?);
        }
        let certificate = issue_certificate(machine, &ca, directory, now)?;
        directory.create(&machine.id, API_CERTIFICATE, certificate);
        let machine_config =
            texts::machine_config(machine, args.witness.contains(&machine.id), &contacts(machine, &members, &seeds));
        // This file is written last because it marks the directory as complete.
        directory.create(&machine.id, MACHINE_CONFIG, machine_config);
        changes.added.push(machine.clone());
    }
    if !changes.is_new_cluster && !changes.added.is_empty() {
        changes.warnings.push(format!(
            "the cluster's keys may have been rotated since this directory was written. If so, copy \
             {GOSSIP_KEY} and {AT_REST_KEY} from a running machine to the new one"
        ));
    }
    Ok(changes)
}

/// Creates the `admin` directory. The listed machines bootstrap the cluster: `join` and `expect` never change.
fn create_cluster(args: &InitArgs, directory: &mut Directory, now: Timestamp) -> Result<(), String> {
    let key = ca::new_key()?;
    directory.create(ADMIN, CA_CERTIFICATE, CertificateAuthority::load(&key)?.ca_certificate(now)?);
    directory.create(ADMIN, CA_KEY, key);
    for file in [GOSSIP_KEY, AT_REST_KEY] {
        directory.create(ADMIN, file, keygen::generate_key().map_err(|failure| failure.to_string())? + "\n");
    }
    let name = args.name.as_deref().unwrap_or(quorate_config::CLUSTER_NAME);
    directory.create(ADMIN, CLUSTER_CONFIG, texts::cluster_config(name, &args.machines));
    Ok(())
}

/// Reads an existing machine's addresses from its configuration, which the operator may have edited.
fn read_endpoints(id: &str, directory: &Directory) -> Result<Endpoints, String> {
    let host = read_certificate(id, directory)?.map(|certificate| certificate.host);
    let cluster_config = directory.read(id, CLUSTER_CONFIG)?.unwrap_or_default();
    Ok(Endpoints::read(&[&cluster_config, &directory.require(id, MACHINE_CONFIG)?], host.as_deref()))
}

/// Returns extra join addresses: the other machines that are not in `join`. Initial members get none, so they can
/// bootstrap.
fn contacts(machine: &Machine, members: &[Endpoints], seeds: &[String]) -> Vec<String> {
    let own_address = machine.with_port(quorate_config::GOSSIP_PORT);
    let addresses = members.iter().filter_map(|member| member.gossip.clone());
    addresses.filter(|address| *address != own_address && !seeds.contains(address)).take(CONTACTS_MAX).collect()
}

/// Lists all agents in `admin/env`.
fn update_env_file(
    args: &InitArgs,
    members: &[Endpoints],
    seeds: &[String],
    directory: &mut Directory,
    changes: &mut Changes,
) -> Result<(), String> {
    let agents = members.iter().filter(|member| !member.is_witness).filter_map(|member| member.api.as_ref());
    let agents: Vec<String> = agents.map(|address| format!("https://{address}")).collect();
    let old = directory.read(ADMIN, ENV)?;
    let new = if let Some(old) = &old {
        let hosts = seeds.iter().filter_map(|seed| seed.rsplit_once(':'));
        let initial_members: Vec<String> =
            hosts.map(|(host, _)| format!("https://{host}:{}", quorate_config::HTTP_PORT)).collect();
        let (new, warnings) = environment::update(old, &agents, &initial_members);
        changes.warnings.extend(warnings);
        new
    } else {
        let ca = std::path::absolute(args.out.join(ADMIN).join(CA_CERTIFICATE));
        environment::create(&agents, &ca.map_err(|error| error.to_string())?)
    };
    changes.has_new_environment = old.as_ref() != Some(&new);
    if changes.has_new_environment {
        directory.replace(ADMIN, ENV, new);
    }
    Ok(())
}

/// Reissues an existing machine's certificate if it is missing, expires soon or is for a different address.
fn update_certificate(
    id: &str,
    args: &InitArgs,
    ca: &CertificateAuthority,
    directory: &mut Directory,
    now: Timestamp,
    changes: &mut Changes,
) -> Result<(), String> {
    let requested_machine = args.machines.iter().find(|machine| machine.id == id);
    if let Some(machine) = requested_machine {
        check_matches_config(machine, args.witness.contains(&machine.id), directory)?;
    }
    let machine = match (read_certificate(id, directory)?, requested_machine) {
        (None, Some(machine)) => machine.clone(),
        (None, None) => {
            changes.warnings.push(format!("{id} has no certificate: specify {id}=ADDRESS to issue one"));
            return Ok(());
        }
        (Some(old), _) if !ca.has_issued(&old) => {
            changes.warnings.push(format!("{id}/{API_CERTIFICATE} was issued by another CA and was left unchanged"));
            return Ok(());
        }
        (Some(old), Some(machine)) if machine.host != old.host => machine.clone(),
        (Some(old), _) if args.renew || old.expires < now + RENEW_WITHIN => {
            Machine { id: id.to_owned(), host: old.host }
        }
        (Some(_), _) => return Ok(()),
    };
    let certificate = issue_certificate(&machine, ca, directory, now)?;
    directory.replace(id, API_CERTIFICATE, certificate);
    changes.renewed.push(machine);
    Ok(())
}

/// Rejects an address or role that differs from the machine's configuration file, which is never overwritten.
fn check_matches_config(machine: &Machine, is_witness: bool, directory: &Directory) -> Result<(), String> {
    let Machine { id, host } = machine;
    let config = directory.require(id, MACHINE_CONFIG)?;
    let has_moved = read_certificate(id, directory)?.is_some_and(|certificate| certificate.host != *host);
    let mut fragments =
        config.lines().filter(|line| !line.trim_start().starts_with("contacts")).flat_map(|line| line.split('"'));
    let missing = if has_moved
        && !fragments.any(|fragment| fragment == host || fragment == machine.with_port(quorate_config::GOSSIP_PORT))
    {
        format!("the address {host}")
    } else if is_witness && !config.contains("\"witness\"") {
        "role = \"witness\"".to_owned()
    } else {
        return Ok(());
    };
    Err(format!(
        "{id}/{MACHINE_CONFIG} does not have {missing}, and is never overwritten\nedit it and run this command \
         again; if the cluster has never started, you can delete the whole directory instead"
    ))
}

/// Rejects an address that an existing machine uses or cannot reach.
fn check_new_address(
    machine: &Machine,
    existing_ids: &[String],
    ca: &CertificateAuthority,
    directory: &Directory,
) -> Result<(), String> {
    let Machine { id, host } = machine;
    for other in existing_ids {
        let Some(certificate) = read_certificate(other, directory)? else { continue };
        if certificate.host == *host {
            return Err(format!(
                "{other} has the address {host}: if {id} replaces it, delete the directory {other} first"
            ));
        }
        // In a certificate from another CA, the first SAN may not be the machine's address.
        if ca.has_issued(&certificate) {
            machine::check_list(&[Machine { id: other.clone(), host: certificate.host }, machine.clone()], &[])?;
        }
    }
    Ok(())
}

fn read_certificate(id: &str, directory: &Directory) -> Result<Option<Certificate>, String> {
    let Some(pem) = directory.read(id, API_CERTIFICATE)? else { return Ok(None) };
    let invalid_error = || {
        format!(
            "{id}/{API_CERTIFICATE} is not a valid certificate: delete it, and specify {id}=ADDRESS to issue a new one"
        )
    };
    Certificate::parse(&pem).map(Some).ok_or_else(invalid_error)
}

/// Issues a certificate for the machine's key, generating the key if necessary.
fn issue_certificate(
    machine: &Machine,
    ca: &CertificateAuthority,
    directory: &mut Directory,
    now: Timestamp,
) -> Result<String, String> {
    directory.create(&machine.id, API_KEY, ca::new_key()?);
    let key = directory.require(&machine.id, API_KEY)?;
    ca.issue(machine, &key, now).map_err(|reason| format!("{}/{API_KEY}: {reason}", machine.id))
}
