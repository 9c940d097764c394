//! `coffer access roles`: prints a table of each role's permissions.

use coffer_core::access::{Kind, Role, Verb};
use serde_json::{Value, json};

use crate::args::JsonArgs;
use crate::page::Page;
use crate::{out, table};

const LEGEND: &str = "
s  see       an object's name and state, but never its value
r  read      values; a service's command, environment and logs; the audit log
u  use       give a secret or config to a service; get a certificate
w  write     create and change; for access: grant and revoke
x  remove    remove; for cert: revoke
g  register  add instances to the service catalog through Consul's API

For cert, the name is that of a profile or of a service. Changing a profile
requires a binding on '*'.

Nodes, the cluster and the audit log have no names. A binding on any names is
enough to 'see' them, but all other permissions require a binding on '*'.

'use' keeps a value out of terminals and CI logs, but does not hide it from
anyone who can choose a service's command. Anyone who can write a service can
run commands on the nodes.
";

/// Prints the table of roles with its legend.
pub(super) fn show(format: JsonArgs) -> std::io::Result<()> {
    if format.is_json() {
        return Role::ALL.iter().try_for_each(|role| out::line(to_json(*role)));
    }
    let kinds = Kind::ALL.iter().map(|kind| kind.as_str().to_uppercase());
    let mut rows = vec![["ROLE".to_owned()].into_iter().chain(kinds).collect()];
    for role in Role::ALL {
        let cells = Kind::ALL.iter().map(|kind| cell(*role, *kind));
        rows.push([role.to_string()].into_iter().chain(cells).collect());
    }
    let mut page = Page::for_stdout();
    table::append(&mut page, &rows);
    page.print()?;
    out::text(LEGEND)
}

fn to_json(role: Role) -> Value {
    let permissions = Kind::ALL.iter().map(|kind| {
        let verbs = Verb::ALL.iter().filter(|verb| role.allows(**verb, *kind));
        (kind.as_str(), verbs.map(|verb| verb.as_str()).collect::<Value>())
    });
    json!({ "Role": role.to_string(), "Permissions": permissions.collect::<Value>() })
}

fn cell(role: Role, kind: Kind) -> String {
    let abbreviate = |verb: &Verb| match verb {
        Verb::See => "s",
        Verb::Read => "r",
        Verb::Use => "u",
        Verb::Write => "w",
        Verb::Remove => "x",
        Verb::Register => "g",
    };
    let verbs: Vec<_> =
        Verb::ALL.iter().filter(|verb| role.allows(**verb, kind)).map(abbreviate).collect();
    if verbs.is_empty() { "-".to_owned() } else { verbs.join(" ") }
}
