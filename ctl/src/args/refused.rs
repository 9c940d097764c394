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
type Refusals = &'static [(&'static [&'static str], &'static str)];

const REFUSED: Refusals = &[
    (&["endpoint-mode"], ENDPOINT),
    (&["with-registry-auth"], AUTH),
    (&["no-resolve-image"], DIGEST),
    (&["credential-spec"], "it only applies to Windows containers"),
    (&["memory-swap", "memory-swappiness"], LIMIT),
    (&["generic-resource", "generic-resource-add", "generic-resource-rm"], LIMIT),
];

/// A value parser that always rejects its flag.
#[derive(Clone)]
struct Refusal {
    flag: &'static str,
    instead: &'static str,
}

impl TypedValueParser for Refusal {
    type Value = ();

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, _: &OsStr) -> Result<(), clap::Error> {
        let Self { flag, instead } = self;
        let text = format!("--{flag} is not supported: {instead}\n");
        Err(clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command))
    }
}

/// Adds the unsupported `docker service` flags, hidden from the help.
pub(super) fn name_what_is_not_done(service: Command) -> Command {
    let with_refusals = |command| with_refusals(command, REFUSED);
    service.mut_subcommand("create", with_refusals).mut_subcommand("update", with_refusals)
}

/// Adds the unsupported `docker stack deploy` flags.
pub(super) fn name_what_stacks_do_not(stack: Command) -> Command {
    const OF_STACKS: Refusals =
        &[(&["with-registry-auth"], STACK_AUTH), (&["resolve-image"], DIGEST)];
    stack.mut_subcommand("deploy", |command| with_refusals(command, OF_STACKS))
}

/// Adds the unsupported `docker swarm` flags.
pub(super) fn name_what_swarms_do_not(swarm: Command) -> Command {
    const TUNED: Refusals = &[(
        &["dispatcher-heartbeat", "max-snapshots", "snapshot-interval"],
        "managers tune this automatically; omit the flag",
    )];
    const NO_OVERLAY: &str = "this swarm has no overlay networks; omit the flag";
    const OF_NODES: Refusals = &[
        (&["data-path-addr"], NO_OVERLAY),
        (&["listen-addr"], "start cofferd with --listen-addr"),
    ];
    const OF_INIT: Refusals = &[
        (&["data-path-port", "default-addr-pool", "default-addr-pool-mask-length"], NO_OVERLAY),
        (&["availability"], "the first node starts as active; use 'coffer node update' to change that"),
    ];
    swarm
        .mut_subcommand("init", |init| {
            [TUNED, OF_NODES, OF_INIT].into_iter().fold(init, with_refusals)
        })
        .mut_subcommand("join", |join| with_refusals(join, OF_NODES))
        .mut_subcommand("update", |update| with_refusals(update, TUNED))
}

fn with_refusals(command: Command, refused: Refusals) -> Command {
    let flags = refused
        .iter()
        .flat_map(|(flags, instead)| flags.iter().map(|flag| Refusal { flag, instead }));
    flags.fold(command, |command, refusal| {
        let arg = Arg::new(refusal.flag).long(refusal.flag).hide(true).action(ArgAction::Append);
        command.arg(arg.num_args(0..=1).default_missing_value("").value_parser(refusal))
    })
}
