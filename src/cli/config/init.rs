//! `quorate config init`: writes the configuration, keys and certificates of a secure cluster.
//!
//! The directory has one folder for each machine, and `admin` with the authority and with the originals of what all
//! machines share. A later call creates what is missing. It replaces only certificates that it has issued itself,
//! and the list of agents in `admin/env`.

mod authority;
mod directory;
mod environment;
mod machine;
mod texts;

use std::path::PathBuf;

use authority::{Authority, Certificate};
use chrono::{DateTime, TimeDelta, Utc};
use clap::Args;
use directory::{
    ADMIN, API_CERTIFICATE, API_KEY, AT_REST_KEY, AUTHORITY_CERTIFICATE, AUTHORITY_KEY, CLUSTER_CONFIG, Directory, ENV,
    GOSSIP_KEY, OWN_CONFIG,
};
use machine::Machine;
use quorate_base::clock;
use quorate_config::Endpoints;

use crate::cli::exit::Exit;
use crate::cli::keygen;
use crate::cli::output::{Failure, print_stderr, print_stdout};

/// A certificate that ends within this time is renewed without `-renew`.
const RENEW_WITHIN: TimeDelta = TimeDelta::days(90);
/// The most contacts that a machine gets, because an agent keeps trying each one that does not answer.
const CONTACTS_MAX: usize = 48;

/// Flags of `config init`.
#[derive(Debug, Args)]
pub(in crate::cli) struct InitArgs {
    /// Directory to write to: a new one, or that of an earlier call
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Name of a new cluster [default: quorate]
    #[arg(long, value_name = "NAME", value_parser = parse_cluster_name)]
    name: Option<String>,
    /// Make this machine a witness, which votes and runs no tasks; repeatable
    #[arg(long, value_name = "ID")]
    witness: Vec<String>,
    /// Renew all certificates, not only those that end within 90 days
    #[arg(long)]
    renew: bool,
    /// Machines, each with its IP address or host name, such as edge-1=10.0.0.1
    #[arg(value_name = "ID=ADDRESS")]
    machines: Vec<Machine>,
}

fn parse_cluster_name(text: &str) -> Result<String, &'static str> {
    match quorate_proto::MemberId::new(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("write 1 to 63 of A-Z a-z 0-9 . _ -"),
    }
}

/// What a call has done, for the steps that it prints.
#[derive(Debug, Default)]
struct Changes {
    is_new_cluster: bool,
    has_new_environment: bool,
    added: Vec<Machine>,
    renewed: Vec<Machine>,
    warnings: Vec<String>,
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let failed = |why| Failure::new(format!("unable to write the cluster to {}\n{why}", args.out.display()));
    let mut directory = Directory::open(&args.out).map_err(failed)?;
    if directory.is_new() && args.machines.is_empty() {
        let example = "quorate config init -out DIR edge-1=10.0.0.1 edge-2=10.0.0.2 edge-3=10.0.0.3";
        return Err(Failure::with(Exit::Missing, format!("a new cluster needs its machines\nfor example: {example}")));
    }
    let changes = prepare(args, &mut directory, clock::utc()).map_err(failed)?;
    directory.write().map_err(failed)?;
    for warning in &changes.warnings {
        print_stderr(&format!("==> Warning: {warning}"));
    }
    print_stdout(&texts::remaining_steps(&args.out, &changes))
}

/// Makes all files in memory, so that a refusal leaves the disk as it was.
fn prepare(args: &InitArgs, directory: &mut Directory, now: DateTime<Utc>) -> Result<Changes, String> {
    machine::check_list(&args.machines, &args.witness)?;
    let mut changes = Changes { is_new_cluster: directory.is_new(), ..Changes::default() };
    if changes.is_new_cluster {
        changes.warnings.extend(machine::check_founders(&args.machines, &args.witness)?);
        create_cluster(args, directory, now)?;
    } else if let Some(name) = &args.name
        && !directory.require(ADMIN, CLUSTER_CONFIG)?.contains(&format!("\"{name}\""))
    {
        return Err(format!("its cluster is not named {name}: leave -name out, or choose another directory"));
    }
    let authority = Authority::load(&directory.require(ADMIN, AUTHORITY_KEY)?)
        .map_err(|why| format!("{ADMIN}/{AUTHORITY_KEY}: {why}"))?;

    let known = directory.machines()?;
    for id in &known {
        update_certificate(id, args, &authority, directory, now, &mut changes)?;
    }
    let added: Vec<&Machine> = args.machines.iter().filter(|machine| !known.contains(&machine.id)).collect();
    let seeds = Endpoints::read(&[&directory.require(ADMIN, CLUSTER_CONFIG)?], None).seeds;
    let mut members = known.iter().map(|id| endpoints_of(id, directory)).collect::<Result<Vec<_>, _>>()?;
    for machine in &added {
        let own = texts::own_config(machine, args.witness.contains(&machine.id), &[]);
        members.push(Endpoints::read(&[&own], None));
    }
    changes.has_new_environment = record_agents(args, &members, &seeds, directory)?;
    for machine in added {
        check_new_address(machine, &known, &authority, directory)?;
        for shared in [CLUSTER_CONFIG, AUTHORITY_CERTIFICATE, GOSSIP_KEY, AT_REST_KEY] {
            directory.create(&machine.id, shared, directory.require(ADMIN, shared)?);
        }
        let certificate = issue_certificate(machine, &authority, directory, now)?;
        directory.create(&machine.id, API_CERTIFICATE, certificate);
        let own = texts::own_config(machine, args.witness.contains(&machine.id), &contacts(machine, &members, &seeds));
        // This file comes last, because it marks the folder as complete.
        directory.create(&machine.id, OWN_CONFIG, own);
        changes.added.push(machine.clone());
    }
    if !changes.is_new_cluster && !changes.added.is_empty() {
        changes.warnings.push(format!(
            "the cluster's keys may have been rotated since this directory was written. If so, give the new machine \
             {GOSSIP_KEY} and {AT_REST_KEY} of a running one"
        ));
    }
    Ok(changes)
}

/// Creates the folder `admin`. The machines of this call are the founders for good: `join` and `expect` stay.
fn create_cluster(args: &InitArgs, directory: &mut Directory, now: DateTime<Utc>) -> Result<(), String> {
    let key = authority::new_key()?;
    directory.create(ADMIN, AUTHORITY_CERTIFICATE, Authority::load(&key)?.own_certificate(now)?);
    directory.create(ADMIN, AUTHORITY_KEY, key);
    for file in [GOSSIP_KEY, AT_REST_KEY] {
        directory.create(ADMIN, file, keygen::key().map_err(|failure| failure.to_string())? + "\n");
    }
    let name = args.name.as_deref().unwrap_or(quorate_config::CLUSTER_NAME);
    directory.create(ADMIN, CLUSTER_CONFIG, texts::cluster_config(name, &args.machines));
    Ok(())
}

/// The addresses of a machine of an earlier call, whose file the operator may have edited.
fn endpoints_of(id: &str, directory: &Directory) -> Result<Endpoints, String> {
    let host = certificate_of(id, directory)?.map(|certificate| certificate.host);
    let shared = directory.read(id, CLUSTER_CONFIG)?.unwrap_or_default();
    Ok(Endpoints::read(&[&shared, &directory.require(id, OWN_CONFIG)?], host.as_deref()))
}

/// The other machines that are not seeds. Founders have none, so they can bootstrap.
fn contacts(machine: &Machine, members: &[Endpoints], seeds: &[String]) -> Vec<String> {
    let own = machine.with_port(quorate_config::GOSSIP_PORT);
    let all = members.iter().filter_map(|member| member.gossip.clone());
    all.filter(|address| *address != own && !seeds.contains(address)).take(CONTACTS_MAX).collect()
}

/// Lists all agents in `admin/env`. Returns whether that changes the file.
fn record_agents(
    args: &InitArgs,
    members: &[Endpoints],
    seeds: &[String],
    directory: &mut Directory,
) -> Result<bool, String> {
    let agents = members.iter().filter(|member| !member.is_witness).filter_map(|member| member.api.as_ref());
    let agents: Vec<String> = agents.map(|address| format!("https://{address}")).collect();
    let old = directory.read(ADMIN, ENV)?;
    let new = if let Some(old) = &old {
        let hosts = seeds.iter().filter_map(|seed| seed.rsplit_once(':'));
        let founders: Vec<String> =
            hosts.map(|(host, _)| format!("https://{host}:{}", quorate_config::HTTP_PORT)).collect();
        environment::update(old, &agents, &founders)
    } else {
        let authority = std::path::absolute(args.out.join(ADMIN).join(AUTHORITY_CERTIFICATE));
        environment::create(&agents, &authority.map_err(|error| error.to_string())?)
    };
    let has_changed = old.as_ref() != Some(&new);
    if has_changed {
        directory.replace(ADMIN, ENV, new);
    }
    Ok(has_changed)
}

/// Gives a machine of an earlier call a new certificate, if its own is missing, ends soon or has another address.
fn update_certificate(
    id: &str,
    args: &InitArgs,
    authority: &Authority,
    directory: &mut Directory,
    now: DateTime<Utc>,
    changes: &mut Changes,
) -> Result<(), String> {
    let named = args.machines.iter().find(|machine| machine.id == id);
    if let Some(machine) = named {
        check_matches_config(machine, args.witness.contains(&machine.id), directory)?;
    }
    let machine = match (certificate_of(id, directory)?, named) {
        (None, Some(machine)) => machine.clone(),
        (None, None) => {
            changes.warnings.push(format!("{id} has no certificate: name it as {id}=ADDRESS to get one"));
            return Ok(());
        }
        (Some(old), _) if !authority.has_issued(&old) => {
            changes.warnings.push(format!("{id}/{API_CERTIFICATE} is from another authority, and stays as it is"));
            return Ok(());
        }
        (Some(old), Some(machine)) if machine.host != old.host => machine.clone(),
        (Some(old), _) if args.renew || old.ends < now + RENEW_WITHIN => Machine { id: id.to_owned(), host: old.host },
        (Some(_), _) => return Ok(()),
    };
    let certificate = issue_certificate(&machine, authority, directory, now)?;
    directory.replace(id, API_CERTIFICATE, certificate);
    changes.renewed.push(machine);
    Ok(())
}

/// Refuses an address or a role that the machine's file does not have, because that file is never overwritten.
fn check_matches_config(machine: &Machine, is_witness: bool, directory: &Directory) -> Result<(), String> {
    let Machine { id, host } = machine;
    let config = directory.require(id, OWN_CONFIG)?;
    let has_moved = certificate_of(id, directory)?.is_some_and(|certificate| certificate.host != *host);
    let mut words =
        config.lines().filter(|line| !line.trim_start().starts_with("contacts")).flat_map(|line| line.split('"'));
    let missing =
        if has_moved && !words.any(|word| word == host || word == machine.with_port(quorate_config::GOSSIP_PORT)) {
            format!("the address {host}")
        } else if is_witness && !config.contains("\"witness\"") {
            "role = \"witness\"".to_owned()
        } else {
            return Ok(());
        };
    Err(format!(
        "{id}/{OWN_CONFIG} does not have {missing}, and is never overwritten\n\
         edit it and call this again; if the cluster has never started, you can delete the whole directory instead"
    ))
}

/// Refuses an address that an earlier machine has, or cannot reach.
fn check_new_address(
    machine: &Machine,
    known: &[String],
    authority: &Authority,
    directory: &Directory,
) -> Result<(), String> {
    let Machine { id, host } = machine;
    for other in known {
        let Some(certificate) = certificate_of(other, directory)? else { continue };
        if certificate.host == *host {
            return Err(format!(
                "{other} has the address {host}: if {id} replaces it, delete the folder {other} first"
            ));
        }
        // The first name in a certificate of another authority need not be the machine's address.
        if authority.has_issued(&certificate) {
            machine::check_list(&[Machine { id: other.clone(), host: certificate.host }, machine.clone()], &[])?;
        }
    }
    Ok(())
}

fn certificate_of(id: &str, directory: &Directory) -> Result<Option<Certificate>, String> {
    let Some(pem) = directory.read(id, API_CERTIFICATE)? else { return Ok(None) };
    let damaged =
        || format!("{id}/{API_CERTIFICATE} is no certificate: delete it, and name {id}=ADDRESS to get a new one");
    Certificate::parse(&pem).map(Some).ok_or_else(damaged)
}

/// Signs a certificate for the machine's key. A machine without a key gets one.
fn issue_certificate(
    machine: &Machine,
    authority: &Authority,
    directory: &mut Directory,
    now: DateTime<Utc>,
) -> Result<String, String> {
    directory.create(&machine.id, API_KEY, authority::new_key()?);
    let key = directory.require(&machine.id, API_KEY)?;
    authority.issue(machine, &key, now).map_err(|why| format!("{}/{API_KEY}: {why}", machine.id))
}
