//! `quorate manual`: writes manual pages, generated from the help texts.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use clap_mangen::Man;

use super::output::{Failure, print_stdout};

/// Flags of `manual`.
#[derive(Debug, Args)]
pub(super) struct ManualArgs {
    /// Output directory, which must exist
    dir: PathBuf,
}

pub(super) fn run(args: &ManualArgs, mut command: clap::Command) -> Result<(), Failure> {
    command.build();
    let page_count = write_pages(&command, "quorate", "quorate", &args.dir)
        .map_err(|error| Failure::new(format!("unable to write pages to {}\n{error}", args.dir.display())))?;
    print_stdout(&format!("==> Wrote {page_count} pages to {}; view one with man -l FILE\n", args.dir.display()))
}

/// Writes a page for the command and each subcommand, and returns the page count. Pages are named like Git's:
/// `quorate step-down` has the page `quorate-step-down`.
fn write_pages(command: &clap::Command, name: &str, invocation: &str, dir: &Path) -> io::Result<usize> {
    let command = command.clone().display_name(name.to_owned()).bin_name(invocation.to_owned());
    let page = Man::new(command.clone()).title(name.to_uppercase()).section("1").manual("Quorate");
    let mut bytes = Vec::new();
    page.render(&mut bytes)?;
    fs::write(dir.join(format!("{name}.1")), bytes)?;
    let mut page_count = 1;
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help") {
        let subcommand_name = subcommand.get_name();
        page_count += write_pages(
            subcommand,
            &format!("{name}-{subcommand_name}"),
            &format!("{invocation} {subcommand_name}"),
            dir,
        )?;
    }
    Ok(page_count)
}
