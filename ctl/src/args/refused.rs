//! Flags of `docker service` for what is not done here: each is refused with what to do instead, and none
//! is passed over in silence.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command};

const ENDPOINT: &str = "there are no virtual addresses: in a network, the name of a service gives the addresses of its tasks on the same node";
const AUTH: &str = "make a secret of USER:PASSWORD, or of the config.json that docker login wrote, and name it with --registry-secret";
const STACK_AUTH: &str = "make a secret of USER:PASSWORD, or of the config.json that docker login wrote, and name it in the file as x-coffer.registry_secret";
const DIGEST: &str = "an image is fetched as it is named: leave the flag out, or name a digest";
const LIMIT: &str = "what can be said is --limit-cpu, --limit-memory and --limit-pids";

/// Names without the dashes, and what to do instead.
type Refusals = &'static [(&'static [&'static str], &'static str)];

const REFUSED: Refusals = &[
    (&["endpoint-mode"], ENDPOINT),
    (&["with-registry-auth"], AUTH),
    (&["no-resolve-image"], DIGEST),
    (&["credential-spec"], "it is for containers of Windows"),
    (&["memory-swap", "memory-swappiness"], LIMIT),
    (&["generic-resource", "generic-resource-add", "generic-resource-rm"], LIMIT),
];

/// Says no, whatever the flag's value is.
#[derive(Clone)]
struct Refusal {
    flag: &'static str,
    instead: &'static str,
}

impl TypedValueParser for Refusal {
    type Value = ();

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, _: &OsStr) -> Result<(), clap::Error> {
        let Self { flag, instead } = self;
        let text = format!("--{flag} is not done here: {instead}\n");
        Err(clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command))
    }
}

/// Adds the flags, hidden from the help.
pub(super) fn name_what_is_not_done(service: Command) -> Command {
    let with_refusals = |command| with_refusals(command, REFUSED);
    service.mut_subcommand("create", with_refusals).mut_subcommand("update", with_refusals)
}

/// The same for `docker stack deploy`.
pub(super) fn name_what_stacks_do_not(stack: Command) -> Command {
    const OF_STACKS: Refusals =
        &[(&["with-registry-auth"], STACK_AUTH), (&["resolve-image"], DIGEST)];
    stack.mut_subcommand("deploy", |command| with_refusals(command, OF_STACKS))
}

/// The same for `docker swarm`.
pub(super) fn name_what_swarms_do_not(swarm: Command) -> Command {
    const TUNED: Refusals = &[(
        &["dispatcher-heartbeat", "max-snapshots", "snapshot-interval"],
        "managers set this by themselves; leave it out",
    )];
    const NO_OVERLAY: &str = "this swarm has no overlay networks; leave it out";
    const OF_NODES: Refusals = &[
        (&["data-path-addr"], NO_OVERLAY),
        (&["listen-addr"], "start cofferd with --listen-addr"),
    ];
    const OF_INIT: Refusals = &[
        (&["data-path-port", "default-addr-pool", "default-addr-pool-mask-length"], NO_OVERLAY),
        (&["availability"], "the first node is active; change that with coffer node update"),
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
