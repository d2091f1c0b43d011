//! Writes the man pages. clap_mangen's own synopsis omits the values of flags, and it would fill the
//! examples into one paragraph.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::error::Error;

pub(crate) fn write(directory: &Path) -> Result<(), Error> {
    let mut command = crate::command::definition().disable_help_subcommand(true);
    command.build();
    fs::create_dir_all(directory)
        .and_then(|()| write_pages(&command, directory))
        .map_err(|error| Error::other(format!("cannot write to {}: {error}", directory.display())))
}

fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    let (man, mut page) = (Man::new(command.clone()), Vec::new());
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    synopsis(command).to_writer(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    if let Some(text) = command.get_after_long_help().or(command.get_after_help()) {
        sections(&text.to_string()).to_writer(&mut page)?;
    }
    if command.get_version().is_some() {
        man.render_version_section(&mut page)?;
    }
    fs::write(directory.join(man.get_filename()), page)?;
    let mut visible = command.get_subcommands().filter(|it| !it.is_hide_set());
    visible.try_for_each(|it| write_pages(it, directory))
}

fn synopsis(command: &Command) -> Roff {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let (usage, mut roff) = (command.clone().render_usage().to_string(), Roff::new());
    roff.control("SH", ["SYNOPSIS"]);
    for line in usage.trim_start_matches("Usage:").lines().map(str::trim) {
        match line.strip_prefix(name) {
            Some(rest) => roff.text([bold(name), roman(rest)]),
            None => roff.text([roman(line)]),
        };
        roff.control("br", []);
    }
    roff
}

/// Formats the end of a help text, in which indented lines are verbatim.
fn sections(text: &str) -> Roff {
    let mut roff = Roff::new();
    for (index, line) in text.lines().enumerate() {
        match line {
            "Example:" | "Examples:" => roff.control("SH", ["EXAMPLES"]),
            "Exit codes:" => roff.control("SH", ["EXIT STATUS"]),
            "" => roff.control("PP", []),
            _ if index == 0 => roff.control("SH", ["NOTES"]).text([roman(line)]),
            _ if line.starts_with(' ') => {
                roff.control("nf", []).text([roman(line)]).control("fi", [])
            }
            _ => roff.text([roman(line)]),
        };
    }
    roff
}
