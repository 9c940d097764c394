//! `coffer completion`: the shell completion scripts and the hidden command that they call.

use std::collections::BTreeSet;
use std::time::Duration;

use coffer_core::secret::Class;
use coffer_proto::v1::ListCertsRequest;
use tokio::time::timeout;

use crate::args::{self, Shell};
use crate::client::Client;
use crate::complete::{self, Completion, Kind};
use crate::compose::STACK_LABEL;
use crate::exit::Failure;
use crate::host::{Host, ReadConsistency};
use crate::out;

/// The timeout for fetching names. It is short because the user is in the middle of typing.
const TIMEOUT: Duration = Duration::from_secs(1);

const BASH: &str = r#"_coffer() {
  local IFS=$'\n'
  COMPREPLY=($(coffer complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
  COMPREPLY=("${COMPREPLY[@]// /\\ }")
}
complete -o default -F _coffer coffer
"#;

const ZSH: &str = r#"#compdef coffer
_coffer() {
  local -a found
  found=("${(@f)$(coffer complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
  if [[ -n "$found" ]]; then compadd -- $found; else _files; fi
}
compdef _coffer coffer
# When zsh autoloads this file, it runs the whole file as _coffer, so call the real function.
[[ "$funcstack[1]" != _coffer ]] || _coffer "$@"
"#;

const FISH: &str = "complete -c coffer -a '(coffer complete -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)'\n";

/// Prints the completion script for `shell`.
pub(crate) fn print_script(shell: Shell) -> Result<(), Failure> {
    Ok(out::text(match shell {
        Shell::Bash => BASH,
        Shell::Zsh => ZSH,
        Shell::Fish => FISH,
    })?)
}

/// Prints the completions for the last word of a command line. Object names are offered only if the
/// cluster is reachable.
pub(crate) async fn complete(host: &Host, command_line: &[String]) -> Result<(), Failure> {
    let prefix = &command_line.last().map_or_else(String::new, |word| word.replace("\\ ", " "));
    let words = match complete::complete_last_word(&args::command(), command_line) {
        Completion::Words(words) => words,
        Completion::Names(kind) => {
            timeout(TIMEOUT, names(host, kind, prefix)).await.unwrap_or(Ok(Vec::new()))?
        }
        Completion::Other => Vec::new(),
    };
    let matches = words.into_iter().filter(|word| word.starts_with(prefix));
    Ok(out::text(matches.map(|word| word + "\n").collect::<String>())?)
}

/// Lists the names of the objects of a kind. Secrets and configs are filtered by `prefix` on the
/// daemon. The other kinds are listed in full, for the caller to filter.
async fn names(host: &Host, kind: Kind, prefix: &str) -> Result<Vec<String>, Failure> {
    // A stale read is good enough, and works without a leader, but the certificate calls do not
    // support it.
    let is_cert = matches!(kind, Kind::Cert | Kind::CertProfile);
    let consistency = if is_cert { ReadConsistency::Newest } else { ReadConsistency::Stale };
    let client = Client::connect(&host.with_consistency(consistency)).await?;

    match kind {
        Kind::Secret | Kind::Config => {
            let class = if matches!(kind, Kind::Secret) { Class::Secret } else { Class::Config };
            let filters = vec![("name".to_owned(), prefix.to_owned())];
            let secrets = client.list_secrets(class, filters).await?;
            Ok(secrets.into_iter().map(|secret| secret.spec.unwrap_or_default().name).collect())
        }
        Kind::Node => {
            Ok(client.nodes().await?.nodes.into_iter().map(|node| node.hostname).collect())
        }
        Kind::Volume => {
            let volumes = client.list_volumes().await?.into_iter();
            Ok(volumes.map(|volume| volume.spec.unwrap_or_default().name).collect())
        }
        Kind::Service => {
            let services = client.list_services().await?;
            Ok(services.into_iter().map(|service| service.spec.name.to_string()).collect())
        }
        Kind::Cert => {
            let certs = client.list_certs(&ListCertsRequest::default()).await?;
            Ok(certs.into_iter().map(|cert| cert.serial).collect())
        }
        Kind::CertProfile => {
            Ok(client.cert_profiles().await?.into_iter().map(|profile| profile.name).collect())
        }
        Kind::Stack => {
            let services = client.list_services().await?;
            let labels = services.iter().map(|service| service.spec.labels.as_map());
            let stacks: BTreeSet<_> = labels.filter_map(|labels| labels.get(STACK_LABEL)).collect();
            Ok(stacks.into_iter().cloned().collect())
        }
    }
}
