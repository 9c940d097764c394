//! The groups of commands in `coffer --help`. Clap can group options, but not subcommands.

use clap::Command;

use crate::page::wrap;

/// The commands of an ordinary week, with shorter summaries than their own.
const COMMON: [(&str, &str); 12] = [
    ("secret ls", "List secrets"),
    ("secret create", "Store a new secret"),
    ("secret rotate", "Give a secret a new value, live"),
    ("secret edit", "Edit a secret, or a folder as a .env file"),
    ("secret rollback", "Go back to the previous value"),
    ("secret versions", "See who holds which version"),
    ("import env", "Import a .env file"),
    ("volume create", "Deliver secrets to containers and systemd units"),
    ("exec", "Run a local command with secrets in its environment"),
    ("audit reads", "See who read a secret"),
    ("status", "Show cluster health and how to fix any problems"),
    ("console", "Open the web console"),
];
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Secrets and certificates",
        &["secret", "config", "cert", "volume", "run", "import", "export"],
    ),
    ("Access", &["access", "audit", "exposure", "login", "logout", "whoami", "can-i", "context"]),
    ("Cluster", &["cluster", "node", "backup", "events", "webhook", "doctor"]),
    ("Other", &["dev", "completion", "version"]),
    ("Compatible with Docker Swarm", &["service", "stack", "swarm"]),
];
const NAME_WIDTH: usize = 17;
/// The width that remains for a summary on a terminal with 80 columns.
const SUMMARY_WIDTH: usize = 61;

/// Replaces clap's flat list of commands in `coffer --help` with a grouped list.
pub(super) fn group_commands(root: Command) -> Command {
    let mut lines = vec!["{about}\n\n{usage-heading} {usage}\n\nCommon commands:".to_owned()];
    lines.extend(COMMON.map(|(name, summary)| entry(name, summary)));

    for (title, names) in GROUPS {
        lines.push(format!("\n{title}:"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let summary = command.get_about().map_or_default(ToString::to_string);
            lines.push(entry(command.get_name(), &summary));
        }
    }
    root.help_template(lines.join("\n") + "\n\nOptions:\n{options}{after-help}")
}

fn entry(name: &str, summary: &str) -> String {
    let summary = wrap(summary, SUMMARY_WIDTH).join(&format!("\n  {:NAME_WIDTH$}", ""));
    format!("  {name:NAME_WIDTH$}{summary}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let root = crate::args::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        grouped.extend(COMMON.iter().map(|(name, _)| *name).filter(|name| !name.contains(' ')));
        visible.push("swarm");

        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn common_commands_exist() {
        let root = crate::args::command();
        for (path, _) in COMMON {
            assert!(path.split(' ').try_fold(&root, Command::find_subcommand).is_some(), "{path}");
        }
    }
}
