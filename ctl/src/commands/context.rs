//! `coffer context`: manages the user's saved clusters. Only `env` contacts a daemon.

use crate::args::{ContextCommand, ListArgs};
use crate::client::{Client, Labels};
use crate::context::{self, Context, ContextError, ContextName, LOCAL};
use crate::exit::{self, Failure};
use crate::host::{self, HostSelection};
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::session::{self, Session};
use crate::{clock, human, out};

const COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Identity", "IDENTITY"),
    shown("Login", "LOGIN"),
    shown("Addresses", "ADDRESSES"),
    hidden("Current", "CURRENT"),
];

/// These take precedence in `bao`, which could then send the token to another server.
const UNSET_BAO: &str = "unset BAO_ADDR BAO_CACERT BAO_TOKEN";

/// Runs a `coffer context` subcommand.
pub(crate) async fn run(selection: &HostSelection, command: ContextCommand) -> Result<(), Failure> {
    match command {
        ContextCommand::Ls(args) => list(selection, &args),
        ContextCommand::Use { name } => switch_context(&name),
        ContextCommand::Rm { names } => remove(&names),
        ContextCommand::Env => env(selection).await,
    }
}

fn list(selection: &HostSelection, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let current = selection.context_name();
    let row = |name: &str, cells: [String; 3]| {
        let is_current = current.as_deref() == Some(name);
        let cells = [name.to_owned()].into_iter().chain(cells).chain([is_current.to_string()]);
        let mark = if is_current { " *" } else { "" };
        Row { cells: cells.collect(), labels: Labels::new(), mark }
    };
    let mut rows = vec![row(LOCAL, ["", "", host::DEFAULT].map(str::to_owned))];
    rows.extend(context::names().iter().map(|name| row(name.as_str(), cells(name))));
    Listing { columns: COLUMNS, rows }.print(&format)
}

/// Returns a context's table cells, using only local files. A login that is shown as valid may have
/// been revoked by the managers.
fn cells(name: &ContextName) -> [String; 3] {
    let Ok(context) = Context::load(name) else { return ["", "damaged", ""].map(str::to_owned) };
    let login = match Session::load(name) {
        None => "logged out".to_owned(),
        Some(_) if context.session_until <= clock::now_ns() => "expired".to_owned(),
        Some(_) => format!("until {}", human::rfc3339_seconds(context.session_until)),
    };
    [context.identity, login, context.addrs.join(", ")]
}

fn switch_context(name: &str) -> Result<(), Failure> {
    let chosen = match name {
        LOCAL => None,
        name => Some(Context::load(&ContextName::parse(name)?)?.name),
    };
    context::set_current(chosen.as_ref())?;
    if let Some(variable) = HostSelection::overriding_variable() {
        out::error_line(format_args!("{variable} is set and overrides this context; unset it."));
    }
    Ok(out::line(name)?)
}

fn remove(names: &[String]) -> Result<(), Failure> {
    let remove_one = |name: &str| -> Result<(), ContextError> {
        let name = ContextName::parse(name)?;
        session::remove(&name)?;
        context::remove(&name)
    };
    let mut errors = Vec::new();
    for name in names {
        match remove_one(name) {
            Ok(()) => out::progress(name)?,
            Err(error) => errors.push(error),
        }
    }
    exit::combine_errors(errors)
}

/// Prints shell commands that point Docker's and Vault's clients at the selected cluster.
async fn env(selection: &HostSelection) -> Result<(), Failure> {
    let host = selection.host()?;

    // Without a context, both clients connect to the daemon's socket and need no credentials.
    let Some(context) = host.context() else {
        let socket = quoted(&host.to_string());
        return Ok(out::line(format_args!(
            "export DOCKER_HOST={socket}\nunset DOCKER_TLS_VERIFY DOCKER_CERT_PATH\n{UNSET_BAO}\n\
             export VAULT_ADDR={socket}\nunset VAULT_CACERT VAULT_TOKEN"
        ))?);
    };

    // Those clients take only one address. The first is the manager that answered the last login.
    let addr = context.addrs.first().map_or("", String::as_str);
    let dir = session::directory(&context.name)?;
    out::line(format_args!(
        "export DOCKER_HOST={}\nexport DOCKER_TLS_VERIFY=1\nexport DOCKER_CERT_PATH={}\n\
         {UNSET_BAO}",
        quoted(&format!("tcp://{addr}")),
        quoted(&dir.to_string_lossy())
    ))?;

    let create_token = async { Client::connect(&host).await?.create_session_token().await };
    match create_token.await {
        Ok(token) => out::line(format_args!(
            "export VAULT_ADDR={}\nexport VAULT_CACERT={}\nexport VAULT_TOKEN={}",
            quoted(&format!("https://{addr}")),
            quoted(&dir.join(session::CA).to_string_lossy()),
            quoted(&token)
        ))?,
        // Docker's variables start working at the next login. Vault's must not keep pointing at the
        // previous context.
        Err(error) => {
            out::error_line(format_args!("Cannot create a token for Vault's clients: {error}"));
            out::line("unset VAULT_ADDR VAULT_CACERT VAULT_TOKEN")?;
        }
    }
    Ok(())
}

/// Quotes `text` as a single shell word.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
