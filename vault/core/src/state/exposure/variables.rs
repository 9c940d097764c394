//! Finds the workloads that may have got a variable from a subject.
//!
//! An entrypoint may evaluate a variable, so whoever writes one can run code in the app, and take
//! its other secrets. The variable outlasts its writer's access, until a person has reviewed it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Entry;
use super::reach::{Reach, Route, UNSURE};
use crate::access::{FOREVER, Names};
use crate::exposure::{Case, Item, ItemKind, ItemState, Reason, Span, Subject, Target};
use crate::service::TaskSpec;
use crate::state::State;
use crate::words::quoted;

/// Starts the key of the item that asks for a review of the variables under a pattern.
pub const VARIABLES_PREFIX: &str = "variables:";

/// Returns the patterns of the secrets from which a spec takes variables.
pub(super) fn variable_sources(spec: &TaskSpec) -> impl Iterator<Item = Names> {
    let folders = spec.environment.folders.iter().filter(|_| spec.environment.sets_variables());
    let named = spec.grants.iter().filter(|grant| {
        let is_variable = grant.variable.is_some() || spec.takes_fields_of(grant);
        is_variable && grant.class.is_secret() && !grant.is_followed()
    });

    let patterns = folders.map(|folder| format!("{folder}*"));
    let patterns = patterns.chain(named.map(|grant| grant.name.to_string()));
    patterns.filter_map(|pattern| Names::parse(&pattern).ok())
}

impl State {
    /// Adds the workloads whose variables the subject could have written to its reach, and returns
    /// an entry for each source of variables that a person must review.
    pub(super) fn follow_variables(
        &self,
        subject: &Subject,
        reach: &mut Reach,
        case: Option<&Case>,
    ) -> Vec<Entry> {
        let Some(name) = subject.identity() else { return Vec::new() };

        let mut entries = BTreeMap::new();
        for ((party, target), period) in self.exposure.links.of_workloads() {
            let Target::Names(source, _) = target else { continue };
            let Some(writable) = reach.could_write_secrets(source) else { continue };

            let key = format!("{VARIABLES_PREFIX}{source}");
            let stored = case.and_then(|case| case.items.get(key.as_str()));
            // The exposure lasts until a review, which counts only once the subject cannot write.
            let settled = stored.filter(|item| item.state.is_settled());
            let review = settled.and_then(|item| item.closed.as_ref());
            let reviewed_at = review.map(|review| review.at).filter(|at| *at >= writable.until);
            let exposure = Span::new(writable.from, reviewed_at.unwrap_or(FOREVER));
            if let Some(span) = exposure.overlap(period) {
                let verb = format!("{UNSURE}: could set a variable of");
                let start = Route { span, reason: Arc::default() };
                reach.add_workload(party, start.toward(span, &verb, party).unsure());
            }

            // The variables of a workload that is gone need no review.
            if period.until == FOREVER {
                let reason =
                    Reason::plain("a variable can run code, and take an app's other secrets");
                let item = Item::new(&key, ItemKind::Config, source.as_str().into(), reason);
                let remedy = format!("coffer audit --changes --who {}", quoted(name));
                let entry = Entry::new(Item { state: ItemState::Active, ..item }, remedy);
                entries.insert(key, Entry { exposed_until: writable.until, ..entry });
            }
        }
        entries.into_values().collect()
    }
}
