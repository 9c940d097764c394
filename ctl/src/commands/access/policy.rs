//! `coffer access export`, `plan`, `apply` and `test`. Policy files are parsed and tested locally,
//! and the managers compare them with the cluster.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::Path;

use coffer_core::access::{FactLine, LineError, Names, PolicyFile};
use coffer_core::limits::POLICY_FILE_BYTES_MAX;
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_proto::{api, v1};
use serde_json::{Value, json};

use super::{AccessError, count, effects};
use crate::args::{JsonArgs, PolicyCommand};
use crate::client::{Client, FactChange, PolicyPlan};
use crate::commands::exposure;
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::lines::LineFormat;
use crate::{clock, human, out};

/// The exit code when the cluster differs from the file, or a test fails.
const CODE_DIFFERS: u8 = 2;
/// The exit code when the cluster's access rules have changed since the plan was computed.
const CODE_STALE: u8 = 3;

/// A parsed policy file with its name and source text.
struct PolicySource {
    name: String,
    text: String,
    file: PolicyFile,
}

/// Runs a policy subcommand.
pub(super) async fn run(host: &Host, command: PolicyCommand) -> Result<(), Failure> {
    match command {
        PolicyCommand::Export { scope, format } => export(host, &scope, format).await,
        PolicyCommand::Plan { exit_code, format, file } => {
            let format = LineFormat::parse(format.as_deref())?;
            let plan = plan(host, &PolicySource::read(&file.path)?).await?;
            out::progress(format.render(&plan_to_json(&plan), || format_plan(&plan))?)?;
            if exit_code && !plan.changes.is_empty() {
                return Err(Failure::silent(CODE_DIFFERS));
            }
            Ok(())
        }
        PolicyCommand::Apply { index, yes, file } => {
            apply(host, &PolicySource::read(&file.path)?, index, yes).await
        }
        PolicyCommand::Test { file, tests } => {
            let policy = PolicySource::read(&file.path)?;
            let tests = tests.as_deref().map(PolicySource::read).transpose()?;
            test(&policy, tests.as_ref())
        }
    }
}

impl PolicySource {
    fn read(path: &Path) -> Result<Self, Failure> {
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
        // Read one extra byte, so that an oversized file is rejected rather than truncated.
        let limit = saturate::<u64>(POLICY_FILE_BYTES_MAX + 1);
        let mut bytes = Vec::new();
        let read_result = if is_stdin {
            io::stdin().take(limit).read_to_end(&mut bytes)
        } else {
            File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
        };
        read_result.map_err(|error| {
            Failure::new(format_args!("cannot read {name}: {}", human::os_error(&error)))
        })?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let file = PolicyFile::parse(&text)
            .map_err(|error| Failure::new(format_args!("{name}: {error}")))?;
        Ok(Self { name, text, file })
    }

    /// Runs this file's tests against `policy`, and returns one line per failure.
    fn run_tests_against(&self, policy: &Self) -> Vec<String> {
        let now = Timestamp::from_nanos(clock::now_ns().unsigned_abs());
        let with_file_name = |error: LineError| format!("{}: {error}", self.name);
        policy.file.failures(&self.file, now).into_iter().map(with_file_name).collect()
    }
}

async fn export(host: &Host, scope: &[Names], format: JsonArgs) -> Result<(), Failure> {
    let (scope, lines) = Client::connect(host).await?.export_policy(scope).await?;
    if format.is_json() {
        return Ok(out::line(json!({ "Scope": scope, "Statements": lines }))?);
    }
    let scope = scope.iter().map(|names| Names::parse(names)).collect::<Result<Vec<_>, _>>()?;
    let scope = scope.iter().map(|names| format!("scope {}", names.to_quoted_word()));
    Ok(scope.chain(lines).try_for_each(out::line)?)
}

fn test(policy: &PolicySource, tests: Option<&PolicySource>) -> Result<(), Failure> {
    if let Some(PolicySource { name, file, .. }) = tests
        && let Some(line) = file.first_fact_line()
    {
        return Err(Failure::new(format_args!(
            "{name}: line {line}: a test file may contain only 'can' and 'cannot' lines"
        )));
    }
    let sources = || [policy].into_iter().chain(tests);
    let total: usize = sources().map(|source| source.file.test_count()).sum();
    if total == 0 {
        let text = "there is nothing to test. Add lines such as: can alice read secret/shop-db";
        return Err(Failure::new(text));
    }
    let failures: Vec<_> = sources().flat_map(|source| source.run_tests_against(policy)).collect();
    failures.iter().try_for_each(out::progress)?;
    out::progress(format_args!("{} passed, {} failed.", total - failures.len(), failures.len()))?;
    if failures.is_empty() { Ok(()) } else { Err(Failure::silent(CODE_DIFFERS)) }
}

/// Runs the tests in a policy file and, if they pass, asks the managers what applying the file
/// would change.
async fn plan(host: &Host, source: &PolicySource) -> Result<PolicyPlan, Failure> {
    let failures = source.run_tests_against(source);
    if !failures.is_empty() {
        return Err(Failure::new(failures.join("\n")));
    }
    Ok(Client::connect(host).await?.plan_policy(&source.text).await?)
}

/// Shows the plan for a policy file, and applies it. `reviewed_index` is the index of an earlier
/// plan, which must still be current. Asks before removing access, unless `yes` is set.
async fn apply(
    host: &Host,
    source: &PolicySource,
    reviewed_index: Option<u64>,
    yes: bool,
) -> Result<(), Failure> {
    let plan = plan(host, source).await?;
    // The printed plan is the user's only warning of what will change, so stop if it cannot be
    // printed.
    out::line(format_plan(&plan))
        .map_err(|error| Failure::new(format_args!("cannot show the plan: {error}")))?;
    if plan.changes.is_empty() {
        return Ok(());
    }

    if reviewed_index.is_some_and(|index| index != plan.index) {
        return Err(stale_plan_error());
    }
    if !plan.refusal.is_empty() {
        return Err(Failure::new("nothing was changed: you are not allowed to apply this plan"));
    }

    if !yes && plan.changes.iter().any(|change| change.reduces_access) {
        confirm_removal(host)?;
    }

    // Reconnect, since the connection may have closed during the prompt.
    let client = Client::connect(host).await?;
    let request = v1::ApplyPolicyRequest { file: source.text.clone(), index: plan.index };
    if let Err(error) = client.call(api::policy::APPLY, request).await {
        // A concurrent change has its own exit code, so plan again to detect one. The plan is stale
        // if the index has moved and the cluster still differs from the file.
        let latest = client.plan_policy(&source.text).await;
        let is_stale =
            latest.is_ok_and(|latest| latest.index != plan.index && !latest.changes.is_empty());
        return Err(if is_stale { stale_plan_error() } else { error.into() });
    }
    out::progress("Applied.")?;

    // Tell the user what each removed identity had access to.
    for name in plan.changes.iter().filter_map(removed_identity) {
        exposure::summarize(&client, &format!("identity:{name}")).await?;
    }
    Ok(())
}

fn confirm_removal(host: &Host) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::new(
            "nothing was changed: this plan removes access, and standard input is not a terminal; pass --yes to confirm",
        ));
    }
    let is_confirmed = confirm::is_confirmed(host, "This plan removes access. Apply it?");
    Ok(is_confirmed.ok_or(AccessError::Cancelled)?)
}

/// Returns the name of the identity that a change removes, if any.
fn removed_identity(change: &FactChange) -> Option<&str> {
    if change.after.is_empty() { FactLine::parse(&change.before).identity } else { None }
}

fn stale_plan_error() -> Failure {
    Failure::new(
        "nothing was changed: access has changed since the plan. Run 'coffer access plan' again",
    )
    .with_code(CODE_STALE)
}

fn format_plan(plan: &PolicyPlan) -> String {
    let mut paragraphs = Vec::new();
    if !plan.changes.is_empty() {
        let mut effects: Vec<_> = plan.effects.iter().map(effects::format_effect).collect();
        if plan.has_more_effects {
            effects.push("... and more".to_owned());
        }
        paragraphs.push(plan.changes.iter().map(change_line).collect::<Vec<_>>().join("\n"));
        if !effects.is_empty() {
            paragraphs.push(effects.join("\n"));
        }
    }

    let mut notes = plan.notes.clone();
    if !plan.refusal.is_empty() {
        notes.push(format!("You are not allowed to apply this plan: {}", plan.refusal));
    }
    notes.push(summary(plan));
    paragraphs.push(notes.join("\n"));
    paragraphs.join("\n\n")
}

fn change_line(FactChange { before, after, .. }: &FactChange) -> String {
    match (before.as_str(), after.as_str()) {
        ("", after) => format!("+ {after}"),
        (before, "") => format!("- {before}"),
        (before, after) => {
            let end = FactLine::parse(before).until.unwrap_or("no expiry");
            format!("~ {after} (was: {end})")
        }
    }
}

fn summary(plan: &PolicyPlan) -> String {
    if plan.changes.is_empty() {
        return "No changes: access already matches the file.".to_owned();
    }
    let removals = plan.changes.iter().filter(|change| change.reduces_access).count();
    let changes = count(saturate::<u64>(plan.changes.len()), "change", "changes");
    format!("{changes}, {removals} removing access. Index: {}", plan.index)
}

fn plan_to_json(plan: &PolicyPlan) -> Value {
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let change_json = |change: &FactChange| json!({"Before": non_empty(&change.before), "After": non_empty(&change.after), "ReducesAccess": change.reduces_access});
    json!({
        "Index": plan.index,
        "Changes": plan.changes.iter().map(change_json).collect::<Value>(),
        "Effects": effects::effects_to_json(&plan.effects),
        "MoreEffects": plan.has_more_effects,
        "Notes": plan.notes,
        "Refusal": non_empty(&plan.refusal),
    })
}
