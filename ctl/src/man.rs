//! Manual pages of `coffer` and its subcommands, in roff: by the same description of the command line that reads it, and that
//! `--help` shows.

use std::collections::BTreeMap;
use std::iter::once;

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// `make uninstall` knows our pages by this line.
const MARK: &str = r#".\" Written by coffer man."#;

/// Letters that roff would read, or show as similar ones: what is copied from a page has to work in a shell.
const ESCAPES: [(char, &str); 6] =
    [('\\', r"\e"), ('-', r"\-"), ('\'', r"\(aq"), ('`', r"\(ga"), ('^', r"\(ha"), ('~', r"\(ti")];

/// The file name and the text of each page. Hidden commands have none.
pub(crate) fn pages(mut root: Command) -> Vec<(String, String)> {
    root.build();
    let (mut pages, mut open) = (Vec::new(), vec![root]);
    while let Some(mut command) = open.pop() {
        open.extend(subcommands(&command).cloned());
        pages.push((format!("{}.1", name(&command)), page(&mut command)));
    }
    pages
}

/// With its parents' names, as in `coffer-secret-create`.
fn name(command: &Command) -> &str {
    command.get_display_name().unwrap_or_else(|| command.get_name())
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    // `help` is clap's, and shows what the pages do.
    command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help")
}

fn page(command: &mut Command) -> String {
    let usage = command.render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let sections = sections(command, as_typed(&usage.join("\n")));
    let title = escaped(&name(command).to_uppercase());
    let version = env!("CARGO_PKG_VERSION");
    let head = format!("{MARK}\n.TH \"{title}\" 1 \"\" \"Coffer {version}\"\n");
    let filled = sections.iter().filter(|(_, body)| !body.is_empty());
    filled.fold(head, |page, (title, body)| {
        format!("{page}.SH \"{}\"\n{}\n", title.to_uppercase(), body.trim_end())
    })
}

/// Titles, and what stands below each; that may be nothing.
fn sections(command: &Command, synopsis: String) -> Vec<(&str, String)> {
    let about = text(command.get_about());
    let after = text(command.get_after_help());
    // Lines that are to be typed are indented there, below a line that says so.
    let (examples, notes): (Vec<&str>, Vec<&str>) =
        after.trim_end().split("\n\n").partition(|part| part.contains("\n  "));
    let examples = examples.join("\n\n");
    let examples = examples.trim_start_matches("Examples:\n").trim_start_matches("Example:\n");
    let described = command.get_long_about().map_or_else(|| about.clone(), ToString::to_string);
    let described = once(described.as_str()).chain(notes).collect::<Vec<_>>().join("\n\n");
    let inner = subcommands(command).map(|inner| (name(inner).to_owned(), text(inner.get_about())));
    let places = command.get_positionals().map(|place| (place.to_string(), help(place)));
    let mut sections = vec![
        ("Name", format!("{} \\- {}", escaped(name(command)), escaped(&about))),
        ("Synopsis", synopsis),
        ("Description", escaped(described.trim_end()).replace("\n\n", "\n.PP\n")),
        ("Commands", list(inner)),
        ("Arguments", list(places)),
    ];
    sections.extend(options(command));
    sections.push(("Examples", as_typed(examples)));
    sections.push(("See also", "coffer(1), cofferd(8)".to_owned()));
    sections
}

/// A section for each heading that options stand below. Those without one come first.
fn options(command: &Command) -> Vec<(&str, String)> {
    let options = command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set());
    let mut sections: BTreeMap<Option<&str>, Vec<&Arg>> = BTreeMap::new();
    for option in options {
        sections.entry(option.get_help_heading()).or_default().push(option);
    }
    let rows = |options: Vec<&Arg>| list(options.into_iter().map(|arg| (typed(arg), help(arg))));
    let sections = sections.into_iter();
    sections.map(|(title, options)| (title.unwrap_or("Options"), rows(options))).collect()
}

fn text(text: Option<&StyledStr>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}

/// An option as it is typed: `-l, --label <KEY=VALUE>`.
fn typed(option: &Arg) -> String {
    let short = option.get_short().filter(|_| option.get_long().is_some());
    short.map_or_else(|| option.to_string(), |short| format!("-{short}, {option}"))
}

/// What an argument does, and what `--help` says beside it.
fn help(arg: &Arg) -> String {
    let env = arg.get_env().filter(|_| !arg.is_hide_env_set());
    let has_default = arg.get_action().takes_values() && !arg.is_hide_default_value_set();
    let defaults = arg.get_default_values().iter().filter(|_| has_default);
    let values = arg.get_possible_values();
    let values = values.iter().filter(|_| !arg.is_hide_possible_values_set());
    let asides: [(&str, Vec<String>); 3] = [
        ("env", env.iter().map(|name| name.to_string_lossy().into_owned()).collect()),
        ("default", defaults.map(|value| value.to_string_lossy().into_owned()).collect()),
        ("possible values", values.map(|value| value.get_name().to_owned()).collect()),
    ];
    let asides = asides.iter().filter(|(_, values)| !values.is_empty());
    let asides = asides.map(|(what, values)| format!("[{what}: {}]", values.join(", ")));
    let help = text(arg.get_long_help().or_else(|| arg.get_help()));
    once(help).filter(|help| !help.is_empty()).chain(asides).collect::<Vec<_>>().join(" ")
}

/// Words with what they do. One of which nothing is said stands in the synopsis alone.
fn list(rows: impl Iterator<Item = (String, String)>) -> String {
    let rows = rows.filter(|(_, text)| !text.is_empty());
    let rows = rows.map(|(word, text)| (escaped(&word), escaped(&text)));
    rows.map(|(word, text)| [".TP\n\\fB", &word, "\\fR\n", &text, "\n"].concat()).collect()
}

/// Lines that stay as they are.
fn as_typed(text: &str) -> String {
    if text.is_empty() { String::new() } else { [".nf\n", &escaped(text), "\n.fi"].concat() }
}

fn escaped(text: &str) -> String {
    let mut written = String::with_capacity(text.len());
    for letter in text.chars() {
        // There it would begin a request.
        if letter == '.' && (written.is_empty() || written.ends_with('\n')) {
            written.push_str(r"\&");
        }
        match ESCAPES.iter().find(|(own, _)| *own == letter) {
            Some((_, escape)) => written.push_str(escape),
            None => written.push(letter),
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_page_with_what_its_help_says() {
        let pages: BTreeMap<_, _> = pages(crate::args::command()).into_iter().collect();
        for hidden in ["coffer-complete.1", "coffer-man.1", "coffer-help.1"] {
            assert!(!pages.contains_key(hidden), "{hidden}");
        }
        for (page, expected) in [
            ("coffer.1", ".TP\n\\fBcoffer\\-secret\\fR\nManage secrets: "),
            ("coffer-swarm-ca-log.1", ".TH \"COFFER\\-SWARM\\-CA\\-LOG\" 1 "),
            ("coffer-secret-rm.1", "coffer\\-secret\\-rm \\- Remove one or more secrets"),
            ("coffer-secret-create.1", "\n.nf\ncoffer secret create [OPTIONS] SECRET [file|\\-]\n"),
            ("coffer-secret-create.1", "\\fB\\-l, \\-\\-label <KEY=VALUE>\\fR\nSecret labels\n"),
            ("coffer-secret-create.1", " [env: COFFER_HOST] [default: unix:///run/coffer/"),
            ("coffer-config-rm.1", ".SH \"EXAMPLES\"\n.nf\n  coffer config rm nginx\n.fi\n"),
            ("coffer-run.1", "\n.PP\nExits with what the command exits with"),
            ("coffer-completion.1", "\n[possible values: bash, zsh, fish]\n"),
        ] {
            let text = pages.get(page).unwrap_or_else(|| panic!("{page} is missing"));
            assert!(text.contains(expected), "{expected:?} is not in {page}:\n{text}");
        }
        let refused = "\\-\\-endpoint\\-mode";
        assert!(!pages["coffer-service-update.1"].contains(refused), "hidden flags are shown");
    }

    #[test]
    fn no_letter_is_read_by_roff() {
        for (text, expected) in [
            ("a.b", "a.b"),
            (".so x\n.so y", "\\&.so x\n\\&.so y"),
            ("'{{.ID}}' --a", "\\(aq{{.ID}}\\(aq \\-\\-a"),
            ("C:\\n", "C:\\en"),
        ] {
            assert_eq!(escaped(text), expected, "{text:?}");
        }
    }
}
