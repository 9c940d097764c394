//! Docker flags that Coffer does not support. Each is rejected with a suggested alternative rather
//! than silently ignored.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command};

const ENDPOINT: &str = "there are no virtual IPs; within a network, a service's name resolves to its tasks on the same node";
const AUTH: &str = "store USER:PASSWORD or the config.json from docker login in a secret, and pass it with --registry-secret";
const STACK_AUTH: &str = "store USER:PASSWORD or the config.json from docker login in a secret, and set x-coffer.registry_secret in the Compose file";
const DIGEST: &str = "images are pulled exactly as named; omit the flag, or specify a digest";
const LIMIT: &str = "the available limits are --limit-cpu, --limit-memory and --limit-pids";

/// Flag names (without dashes), paired with a hint.
type UnsupportedFlags = &'static [(&'static [&'static str], &'static str)];

const SERVICE_FLAGS: UnsupportedFlags = &[
    (&["endpoint-mode"], ENDPOINT),
    (&["with-registry-auth"], AUTH),
    (&["no-resolve-image"], DIGEST),
    (&["credential-spec"], "it only applies to Windows containers"),
    (&["memory-swap", "memory-swappiness"], LIMIT),
    (&["generic-resource", "generic-resource-add", "generic-resource-rm"], LIMIT),
];

/// A value parser that always rejects its flag.
#[derive(Clone)]
struct UnsupportedFlag {
    flag: &'static str,
    hint: &'static str,
}

impl TypedValueParser for UnsupportedFlag {
    type Value = ();

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, _: &OsStr) -> Result<(), clap::Error> {
        let Self { flag, hint } = self;
        let text = format!("--{flag} is not supported: {hint}\n");
        Err(clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command))
    }
}

/// Adds the unsupported `docker service` flags, hidden from the help.
pub(super) fn add_service_flags(service: Command) -> Command {
    let with_refusals = |command| with_unsupported_flags(command, SERVICE_FLAGS);
    service.mut_subcommand("create", with_refusals).mut_subcommand("update", with_refusals)
}

/// Adds the unsupported `docker secret create` flags.
pub(super) fn add_secret_flags(secret: Command) -> Command {
    const SECRET_FLAGS: UnsupportedFlags =
        &[(&["driver"], "pass the value in a file, and change it with 'coffer secret rotate'")];
    secret.mut_subcommand("create", |command| with_unsupported_flags(command, SECRET_FLAGS))
}

/// Adds the unsupported `docker stack deploy` flags.
pub(super) fn add_stack_flags(stack: Command) -> Command {
    const STACK_FLAGS: UnsupportedFlags =
        &[(&["with-registry-auth"], STACK_AUTH), (&["resolve-image"], DIGEST)];
    stack.mut_subcommand("deploy", |command| with_unsupported_flags(command, STACK_FLAGS))
}

/// Adds the unsupported `docker swarm` flags.
pub(super) fn add_cluster_flags(swarm: Command) -> Command {
    const TUNING_FLAGS: UnsupportedFlags = &[(
        &["dispatcher-heartbeat", "max-snapshots", "snapshot-interval"],
        "managers tune this automatically; omit the flag",
    )];
    const NO_OVERLAY: &str = "this cluster has no overlay networks; omit the flag";
    const NODE_FLAGS: UnsupportedFlags = &[
        (&["data-path-addr"], NO_OVERLAY),
        (&["listen-addr"], "start cofferd with --listen-addr"),
    ];
    const INIT_FLAGS: UnsupportedFlags =
        &[(&["data-path-port", "default-addr-pool", "default-addr-pool-mask-length"], NO_OVERLAY)];
    swarm
        .mut_subcommand("init", |init| {
            [TUNING_FLAGS, NODE_FLAGS, INIT_FLAGS].into_iter().fold(init, with_unsupported_flags)
        })
        .mut_subcommand("join", |join| with_unsupported_flags(join, NODE_FLAGS))
        .mut_subcommand("update", |update| with_unsupported_flags(update, TUNING_FLAGS))
}

fn with_unsupported_flags(command: Command, unsupported: UnsupportedFlags) -> Command {
    let flags = unsupported.iter().flat_map(|(flags, instead)| {
        flags.iter().map(|flag| UnsupportedFlag { flag, hint: instead })
    });
    flags.fold(command, |command, refusal| {
        let arg = Arg::new(refusal.flag).long(refusal.flag).hide(true).action(ArgAction::Append);
        command.arg(arg.num_args(0..=1).default_missing_value("").value_parser(refusal))
    })
}
