//! `coffer man`: manual pages, for `make install` and for packagers.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap::builder::Resettable;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args;
use crate::exit::Failure;

/// A comment at the top of each man page. `make uninstall` uses it to recognize Coffer's pages.
const MARK: &str = ".\\\" Written by coffer man.\n";

/// Writes a page for each visible command into an existing directory.
pub(crate) fn write(directory: &Path) -> Result<(), Failure> {
    for command in commands() {
        let path = directory.join(Man::new(command.clone()).get_filename());
        page(command).and_then(|text| fs::write(&path, text)).map_err(|error| {
            Failure::new(format_args!("cannot write {}: {error}", path.display()))
        })?;
    }
    Ok(())
}

fn commands() -> Vec<Command> {
    let mut root = args::command().disable_help_subcommand(true);
    root.build();
    let mut commands = Vec::new();
    let mut pending = vec![root];
    while let Some(command) = pending.pop() {
        pending.extend(
            command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).cloned(),
        );
        commands.push(command);
    }
    commands
}

fn page(command: Command) -> io::Result<Vec<u8>> {
    let mut footer = Roff::new();
    // Render the examples here, because `clap_mangen` would join their lines into one paragraph.
    if let Some(examples) = command.get_after_help() {
        footer.control("SH", ["NOTES"]).control("nf", []).text([roman(examples.to_string())]);
        footer.control("fi", []);
    }
    footer.control("SH", ["SEE ALSO"]).text([roman("coffer(1), cofferd(8)")]);
    let mut text = Vec::from(MARK);
    let man = Man::new(command.after_help(Resettable::Reset));
    man.source(concat!("Coffer ", env!("CARGO_PKG_VERSION"))).render(&mut text)?;
    footer.to_writer(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_visible_command_has_a_man_page() {
        let render = |command: Command| {
            let name = Man::new(command.clone()).get_filename();
            (name, String::from_utf8(page(command).unwrap()).unwrap())
        };
        let pages: BTreeMap<_, _> = commands().into_iter().map(render).collect();
        for hidden in ["coffer-complete.1", "coffer-man.1", "coffer-help.1"] {
            assert!(!pages.contains_key(hidden), "{hidden}");
        }
        for (page, expected) in [
            ("coffer.1", "Manage secrets"),
            ("coffer-cluster-ca-log.1", MARK),
            ("coffer-secret-rm.1", "coffer\\-secret\\-rm \\- Remove one or more secrets"),
            ("coffer-secret-create.1", "Secret labels"),
            ("coffer-secret-create.1", "COFFER_HOST"),
            ("coffer-config-rm.1", ".nf\nExample:\n  coffer config rm nginx\n.fi\n"),
            ("coffer-run.1", "Runs the command on this node and waits for it to finish"),
            ("coffer-completion.1", "fish"),
        ] {
            assert!(pages[page].contains(expected), "{expected:?} is not in:\n{}", pages[page]);
        }
        let hidden_flag = "\\-\\-endpoint\\-mode";
        assert!(!pages["coffer-service-update.1"].contains(hidden_flag), "hidden flags are shown");
    }
}
