//! Shell completion, derived from the same clap definition that parses the command line.

use clap::{Arg, Command};

/// The possible completions at the cursor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// A fixed list of words.
    Words(Vec<String>),
    /// Object names, which must be fetched from the cluster.
    Names(Kind),
    /// A file name, or no known completion.
    Other,
}

/// Kinds of objects that have names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Secret,
    Config,
    Service,
    Node,
    Stack,
    Volume,
    Cert,
    CertProfile,
}

/// Maps the start of an argument's placeholder in the usage text, such as `SECRET`, to the kind of
/// object that it names.
const KINDS: [(&str, Kind); 8] = [
    ("SECRET", Kind::Secret),
    ("CONFIG", Kind::Config),
    ("SERVICE", Kind::Service),
    ("NODE", Kind::Node),
    ("STACK", Kind::Stack),
    ("VOLUME", Kind::Volume),
    ("SERIAL", Kind::Cert),
    ("PROFILE", Kind::CertProfile),
];

/// Returns the completions for the words after the program name. The last word is incomplete and
/// may be empty.
pub(crate) fn complete_last_word(root: &Command, command_line: &[String]) -> Completion {
    let Some((last, before)) = command_line.split_last() else { return Completion::Other };

    // Find the innermost subcommand, and count the positional arguments that it already has.
    let mut command = root;
    let mut position = 0;
    let mut words = before.iter();
    while let Some(word) = words.next() {
        // The words after `--` are not parsed as options or subcommands, so offer nothing.
        if word == "--" {
            return Completion::Other;
        }
        if let Some(option) = find_option(command, root, word) {
            // Skip the option's value. If there is none yet, it is the word to complete.
            let needs_value = option.get_action().takes_values() && !word.contains('=');
            if needs_value && words.next().is_none() {
                return complete_value(option);
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
            position = 0;
        } else if !word.starts_with('-') {
            position += 1;
        }
    }

    if last.starts_with('-') {
        return Completion::Words(option_names(command, root));
    }

    let subcommands = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    let names: Vec<_> = subcommands.map(|subcommand| subcommand.get_name().to_owned()).collect();
    if !names.is_empty() {
        return Completion::Words(names);
    }

    // The last positional argument absorbs any remaining words.
    let arg = command.get_positionals().nth(position).or_else(|| command.get_positionals().last());
    arg.map_or(Completion::Other, complete_value)
}

/// Returns the long names of a command's visible options, including the global ones.
fn option_names(command: &Command, root: &Command) -> Vec<String> {
    let options = command.get_arguments().chain(root.get_arguments());
    let names = options.filter(|option| !option.is_hide_set()).filter_map(Arg::get_long);
    names.chain(["help"]).map(|name| format!("--{name}")).collect()
}

fn find_option<'a>(command: &'a Command, root: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.split('=').next().unwrap_or_default();
    let mut options = command.get_arguments().chain(root.get_arguments());
    options.find(|option| match name.strip_prefix("--") {
        Some(long) => option.get_long() == Some(long),
        None => name
            .strip_prefix('-')
            .is_some_and(|short| option.get_short().is_some_and(|c| short.chars().eq([c]))),
    })
}

fn complete_value(arg: &Arg) -> Completion {
    let values: Vec<_> =
        arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if !values.is_empty() {
        return Completion::Words(values);
    }
    let name = arg.get_value_names().and_then(|names| names.first());
    let kind = KINDS.iter().find(|(kind, _)| name.is_some_and(|name| name.starts_with(kind)));
    kind.map_or(Completion::Other, |(_, kind)| Completion::Names(*kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_follow_clap_definition() {
        let root = crate::args::command();
        let complete = |line: &str| {
            complete_last_word(&root, &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
        };
        for (line, kind) in [
            ("secret rm ", Kind::Secret),
            ("secret inspect --pretty a b", Kind::Secret),
            ("config rotate n", Kind::Config),
            ("service create --secret ", Kind::Secret),
            ("service update --image x we", Kind::Service),
            ("-H unix:///x node ps ", Kind::Node),
            ("stack rm ", Kind::Stack),
            ("volume ps ", Kind::Volume),
        ] {
            assert_eq!(complete(line), Completion::Names(kind), "coffer {line}");
        }
        for (line, expected) in [
            ("sec", "secret"),
            ("secret ", "rotate"),
            ("secret create --t", "--template-driver"),
            ("service create --update-order ", "start-first"),
            ("cluster ca ", "log"),
            ("swarm ca ", "log"),
        ] {
            let Completion::Words(words) = complete(line) else { panic!("coffer {line}") };
            assert!(words.iter().any(|word| word == expected), "coffer {line}: {words:?}");
        }
        for line in ["service create --name x -- ", "stack deploy -c ", "secret create x "] {
            assert_eq!(complete(line), Completion::Other, "coffer {line}");
        }
    }
}
