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
    let written = write(&command, "quorate", "quorate", &args.dir)
        .map_err(|error| Failure::new(format!("unable to write pages to {}\n{error}", args.dir.display())))?;
    print_stdout(&format!("==> Wrote {written} pages to {}; view one with man -l FILE\n", args.dir.display()))
}

/// Writes a page for the command and each subcommand, and returns the page count. Pages are named like Git's:
/// `quorate step-down` has the page `quorate-step-down`.
fn write(command: &clap::Command, name: &str, typed: &str, dir: &Path) -> io::Result<usize> {
    let command = command.clone().display_name(name.to_owned()).bin_name(typed.to_owned());
    let page = Man::new(command.clone()).title(name.to_uppercase()).section("1").manual("Quorate");
    let mut bytes = Vec::new();
    page.render(&mut bytes)?;
    fs::write(dir.join(format!("{name}.1")), bytes)?;
    let mut written = 1;
    for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
        let last = below.get_name();
        written += write(below, &format!("{name}-{last}"), &format!("{typed} {last}"), dir)?;
    }
    Ok(written)
}
