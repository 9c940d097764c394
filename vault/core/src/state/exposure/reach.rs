//! Follows the links from a subject, to find where and when it could obtain values.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::history::is_tracked;
use crate::access::{IdentityName, Kind, Names, Role, Verb};
use crate::exposure::{Link, Links, Party, Reason, Sighting, Span, Subject, Target, Workload};
use crate::id::{ObjectId, ServiceId};
use crate::limits::LINK_SPANS_MAX;
use crate::secret::{VersionLabel, VersionRef};
use crate::state::State;
use crate::time::Timestamp;

/// The words with which a reason admits that the subject may not have had the value.
pub(super) const UNSURE: &str = "cannot tell";
pub(super) const MERGED: &str = "older history was merged";

/// Everything that a subject had access to.
#[derive(Default)]
pub(super) struct Reach {
    /// The permissions, by the prefix of their pattern.
    permissions: BTreeMap<String, Vec<(Names, Route)>>,
    grants: BTreeMap<ObjectId, Vec<(Option<VersionRef>, Route)>>,
    /// Each party whose access the subject had.
    parties: BTreeMap<Party, Vec<Route>>,
    /// The permissions that include writing configs.
    config_permissions: Vec<(Names, Route)>,
    /// The patterns of the permissions that include writing secrets.
    secret_permissions: Vec<(Names, Span)>,
    gap: Option<Route>,
    /// The periods in which others had a binding or membership that it gave, and no one adopted.
    gifts: BTreeMap<IdentityName, Vec<Route>>,
    /// Its last route as a manager, or as an admin over `*`.
    pub(super) cluster: Option<Route>,
    /// Its last route to every secret, which is part of the permission to add workers.
    all_secrets: Option<Route>,
    /// Its last route to managing nodes, which is the other part.
    operator: Option<Route>,
}

/// A route to a place where a value could be obtained.
struct Candidate<'a> {
    route: &'a Route,
    /// When the route led to the value.
    period: Span,
    /// Why that is uncertain, if it is.
    doubt: Option<&'static str>,
}

/// One way in which the subject had access.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) span: Span,
    pub(super) reason: Arc<Reason>,
}

impl State {
    /// Returns the permissions and workloads that a subject has had since a time. This is quick
    /// enough for `apply`, because it leaves the workloads' grants to `Reach::add_grants`.
    pub(super) fn reach_without_grants(&self, subject: &Subject, since: Timestamp) -> Reach {
        let mut reach = Reach::default();
        let party = match subject {
            Subject::Identity(name) => Party::Identity(name.clone()),
            Subject::Token(id, _) => Party::Token(Arc::clone(id)),
            Subject::Node(id) => Party::Node(*id),
            // A version has no links to follow. Treat it as a grant that has always existed.
            Subject::Version(id, number) => {
                let reason = Reason::plain("the version that you named, or a copy of it");
                let route = Route { span: Span::since(Timestamp::default()), reason };
                reach.grants.insert(*id, vec![(Some(VersionRef::Number(*number)), route)]);
                return reach;
            }
        };

        // Search breadth first. The subject also had whatever is open to anyone.
        let start = Route { span: Span::since(since), reason: Arc::default() };
        let mut queue = VecDeque::from([(party, start.clone()), (Party::Anyone, start.clone())]);
        if let Subject::Identity(name) = subject {
            for alias in self.policy.aliases(name).into_iter().map(Party::Identity) {
                queue.push_back((alias.clone(), start.toward(start.span, "as", &alias)));
            }
        }

        while let Some((party, route)) = queue.pop_front() {
            let visits = reach.parties.entry(party.clone()).or_default();
            // Visit a party again only for a period that no earlier visit has covered.
            if !visits.iter().any(|visit| visit.span.contains(route.span)) {
                visits.push(route.clone());
                queue.extend(reach.follow(self, &party, &route));
            }
        }

        reach.gap = self.route_through_gap(since);
        reach
    }

    /// Returns the route through a restore's gap, unless an admin has accepted it or it ended
    /// before `since`. Any value from before the end of the gap may have been exposed.
    fn route_through_gap(&self, since: Timestamp) -> Option<Route> {
        let gap = self.exposure.gap.as_ref()?;
        if gap.acceptance.is_some() || gap.span.until < since {
            return None;
        }

        let text = format!("{UNSURE}: it existed between the backup and the restore");
        let reason = Reason { text, mentions: Vec::new(), is_gap: true, is_unsure: true };
        let span = Span::new(Timestamp::default(), gap.span.until);
        Some(Route { span, reason: Arc::new(reason) })
    }
}

impl Reach {
    /// Adds the permissions of an identity, token or node, and returns the parties that it leads
    /// to.
    fn follow(&mut self, state: &State, party: &Party, route: &Route) -> Vec<(Party, Route)> {
        let mut next = Vec::new();
        // `add_grants` follows the links of workloads.
        if party.workload().is_some() {
            return next;
        }

        for ((_, target), period) in state.exposure.links.of(party) {
            let Some(span) = route.span.overlap(period) else { continue };
            // What the subject created or gave away keeps working after its own access has ended.
            let lasting = Span { until: period.until, ..span };
            match target {
                Target::Cluster => {
                    let route = route.then(span, "was a manager", None).finished();
                    keep_latest(&mut self.cluster, &route);
                    // The empty prefix matches every name.
                    self.permissions.entry(String::new()).or_default().push((Names::all(), route));
                }
                Target::Names(names, role) => self.add_permission(names, *role, route, span),
                Target::Through(to) => {
                    let verb = match party {
                        Party::Token(_) => "as",
                        Party::Identity(_) => "in group",
                        Party::Node(_) | Party::Anyone | Party::Workload(_) => "had",
                    };
                    next.push((to.clone(), route.toward(span, verb, to)));
                }
                Target::Created(to @ Party::Workload(_)) => {
                    next.push((to.clone(), route.toward(lasting, "changed", to)));
                }
                Target::Created(to) => {
                    next.push((to.clone(), route.toward(lasting, "made a login for", to)));
                }
                // A gift counts only once it has ended. Until then, a person can still adopt it.
                Target::Gift(holder, gift) if period.until <= state.clock => {
                    next.extend(self.add_gift(holder, gift, route, lasting));
                }
                Target::Gift(..) | Target::Secret(..) => {}
            }
        }

        next
    }

    /// Adds access that the subject gave to someone else, who may have been the subject under
    /// another name. Returns the party that it leads to.
    fn add_gift(
        &mut self,
        holder: &IdentityName,
        gift: &Target,
        route: &Route,
        span: Span,
    ) -> Option<(Party, Route)> {
        let step = format!("{UNSURE}: no one adopted the access that it gave to {holder}");
        let scope = gift.names().map_or("*", Names::as_str);
        let route = route.then(span, &step, Some((Kind::Access, scope))).unsure();
        if let Target::Names(names, role) = gift
            && role.is_none_or(is_tracked)
        {
            self.add_permission(names, *role, &route, span);
        }
        self.gifts.entry(holder.clone()).or_default().push(route.clone());
        gift.party().map(|party| (party.clone(), route.toward(span, "as", party)))
    }

    /// Adds the grants of the workloads that were reached. The work is proportional to their
    /// links, however many routes lead to them.
    pub(super) fn add_grants(&mut self, links: &Links) {
        // Merged links no longer say which of a team's workloads they were about.
        let mut pools = BTreeMap::<_, Vec<_>>::new();
        for (party, routes) in self.parties.clone() {
            let Some(Workload { team, id, .. }) = party.workload() else { continue };
            let is_in_team =
                |other: &Party| other.workload().is_some_and(|other| other.team == *team);
            if id.is_some() {
                pools.entry(Party::pool(team)).or_default().extend(routes.clone());
                self.add_grants_of(links.of(&party), routes);
            } else {
                self.add_grants_of(links.starting_at(&party, is_in_team), routes);
            }
        }
        for (pool, routes) in pools {
            self.add_grants_of(links.of(&pool), routes);
        }
    }

    fn add_grants_of<'a>(
        &mut self,
        links: impl Iterator<Item = (&'a Link, Span)>,
        mut routes: Vec<Route>,
    ) {
        if routes.len() > LINK_SPANS_MAX {
            let merge =
                |first: Route, next: Route| Route { span: first.span.merge(next.span), ..first };
            routes = Vec::from_iter(routes.into_iter().reduce(merge));
        }
        let routes: Vec<_> = routes.iter().map(Route::finished).collect();
        for ((_, target), period) in links {
            let Target::Secret(id, version) = target else { continue };
            let overlapping =
                routes.iter().filter_map(|route| Some((version.clone(), route.during(period)?)));
            self.grants.entry(*id).or_default().extend(overlapping);
        }
    }

    fn add_permission(&mut self, names: &Names, role: Option<Role>, route: &Route, span: Span) {
        let step = format!("{} over {names}", role.map_or("permissions", Role::as_str));
        let route = route.then(span, &step, Some((Kind::Access, names.as_str()))).finished();
        if role == Some(Role::Operator) {
            return keep_latest(&mut self.operator, &route);
        }
        if names.is_all() && role == Some(Role::Admin) {
            keep_latest(&mut self.cluster, &route);
        }
        if names.is_all() && role != Some(Role::Deployer) {
            keep_latest(&mut self.all_secrets, &route);
        }
        if role.is_none_or(|role| role.allows(Verb::Write, Kind::Config)) {
            self.config_permissions.push((names.clone(), route.clone()));
        }
        if role.is_none_or(|role| role.allows(Verb::Write, Kind::Secret)) {
            self.secret_permissions.push((names.clone(), span));
        }
        self.permissions.entry(names.prefix().to_owned()).or_default().push((names.clone(), route));
    }

    /// Returns why the subject could have obtained a value at this place, if it could.
    /// `imprecision` explains a period that is not exact.
    pub(super) fn covers(
        &self,
        sighting: &Sighting,
        imprecision: &'static str,
    ) -> Option<Arc<Reason>> {
        let mut doubtful = None;
        let mut gift = None;
        for Candidate { route, period, doubt } in self.candidates(sighting) {
            let Some(overlap) = route.span.overlap(period) else { continue };
            match doubt.or_else(|| overlap.is_merged.then_some(imprecision)) {
                None if route.reason.is_unsure => gift = Some(route),
                None => return Some(Arc::clone(&route.reason)),
                Some(doubt) => doubtful = doubtful.or(Some((route, doubt))),
            }
        }
        if let Some(route) = gift {
            return Some(Arc::clone(&route.reason));
        }
        let Some((route, doubt)) = doubtful else {
            let gap = self.gap.as_ref().filter(|gap| gap.span.overlap(sighting.span).is_some());
            return gap.map(|gap| Arc::clone(&gap.reason));
        };
        let text = format!("{UNSURE}, because {doubt}: {}", route.reason.text);
        Some(Arc::new(Reason { text, is_unsure: true, ..Reason::clone(&route.reason) }))
    }

    /// Returns the routes that may have led to a sighting's secret: first through permissions, and
    /// then through grants. The caller checks whether their periods overlap.
    fn candidates(&self, sighting: &Sighting) -> Vec<Candidate<'_>> {
        let name = &*sighting.name;
        let period = sighting.span;
        // A merged sighting has no ID, and only the common prefix of its names.
        let Some(id) = sighting.secret else {
            let routes = self.routes_to_prefix(name.to_ascii_lowercase());
            return routes.map(|route| Candidate { route, period, doubt: Some(MERGED) }).collect();
        };

        // A pattern's prefix is a whole name, ends with a separator, or is empty. Look up each of
        // those, the longest first. Only paths are case-sensitive.
        let folded = if name.contains('/') { name.to_owned() } else { name.to_ascii_lowercase() };
        let separators = folded.rmatch_indices(['/', '-', '_', '.']);
        let parents = separators.filter_map(|(index, _)| folded.get(..=index));
        let prefixes = [folded.as_str()].into_iter().chain(parents).chain([""]);

        let mut candidates = Vec::new();
        let permissions = prefixes.filter_map(|prefix| self.permissions.get(prefix)).flatten();
        for (names, route) in permissions {
            if names.covers(name) {
                candidates.push(Candidate { route, period, doubt: None });
            }
        }
        for (version, route) in self.grants.get(&id).into_iter().flatten() {
            candidates.extend(Candidate::of_grant(route, version.as_ref(), sighting));
        }
        candidates
    }

    /// Returns the routes that may lead to some secret whose name starts with a lowercase prefix.
    fn routes_to_prefix(&self, prefix: String) -> impl Iterator<Item = &Route> {
        let permissions = self.permissions.values().flatten().filter(move |(names, _)| {
            let pattern = names.prefix().to_ascii_lowercase();
            pattern.starts_with(&prefix) || prefix.starts_with(&pattern)
        });
        let workloads = self.parties.iter().filter(|(party, _)| party.workload().is_some());
        permissions.map(|(_, route)| route).chain(workloads.flat_map(|(_, routes)| routes))
    }

    pub(super) fn could_add_workers(&self) -> Option<Route> {
        let routes = [self.all_secrets.as_ref()?, self.operator.as_ref()?];
        routes.into_iter().min_by_key(|route| route.span.until).cloned()
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap.is_some()
    }

    pub(super) fn routes_to(&self, name: &IdentityName) -> &[Route] {
        self.parties.get(&Party::Identity(name.clone())).map_or(&[], Vec::as_slice)
    }

    pub(super) fn gifts_to(&self, name: &IdentityName) -> &[Route] {
        self.gifts.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the last route by which the subject could have written a config during a period.
    pub(super) fn could_write(&self, config: &str, period: Span) -> Option<Route> {
        let permissions = self.config_permissions.iter().filter(|(names, _)| names.covers(config));
        let routes = permissions.filter_map(|(_, route)| route.during(period));
        routes.max_by_key(|route| route.span.until)
    }

    /// Returns the period in which the subject could have written some of these secrets.
    pub(super) fn could_write_secrets(&self, source: &Names) -> Option<Span> {
        let overlapping = self
            .secret_permissions
            .iter()
            .filter(|(names, _)| names.covers(source.as_str()) || source.covers(names.as_str()));
        overlapping.map(|(_, span)| *span).reduce(Span::merge)
    }

    /// Adds a route to a workload. Call this before `add_grants`.
    pub(super) fn add_workload(&mut self, workload: &Party, route: Route) {
        self.parties.entry(workload.clone()).or_default().push(route);
    }

    /// Returns the route that ended last for each workload. `None` stands for an unknown one.
    pub(super) fn workloads(&self) -> BTreeMap<Option<ServiceId>, &Route> {
        let mut routes = Vec::new();
        for (party, visits) in &self.parties {
            routes.extend(visits.iter().filter_map(|route| Some((party.workload()?.id, route))));
        }
        routes.sort_by_key(|(_, route)| route.span.until);
        routes.into_iter().collect()
    }
}

impl<'a> Candidate<'a> {
    /// Returns `None` if a grant of `version` cannot have delivered the value. The version is
    /// unknown if the grant's history was merged.
    fn of_grant(
        route: &'a Route,
        version: Option<&VersionRef>,
        sighting: &Sighting,
    ) -> Option<Self> {
        let mut period = sighting.span;
        let doubt = match version {
            Some(VersionRef::Number(number)) if !sighting.versions.contains(number) => return None,
            Some(VersionRef::Number(number)) if sighting.versions == (*number..=*number) => None,
            Some(VersionRef::Number(_)) | None => Some(MERGED),
            Some(VersionRef::Label(label)) if *label == VersionLabel::current() => {
                period = sighting.current?;
                period.is_merged.then_some("it was current more than once")
            }
            Some(VersionRef::Label(_)) => Some("the grant follows another label"),
        };
        Some(Self { route, period, doubt })
    }
}

impl Route {
    pub(super) fn toward(&self, span: Span, verb: &str, party: &Party) -> Self {
        match party {
            Party::Workload(workload) => match workload.title.split_once(' ') {
                Some((kind, name)) => {
                    self.then(span, &format!("{verb} {kind} {name}"), Some((Kind::Service, name)))
                }
                None => {
                    let team = workload.team.as_str();
                    let step = format!("{verb} a service or volume in {team}");
                    self.then(span, &step, Some((Kind::Service, team)))
                }
            },
            Party::Identity(name) => self.then(span, &format!("{verb} {name}"), None),
            Party::Anyone | Party::Token(_) | Party::Node(_) => Self { span, ..self.clone() },
        }
    }

    fn then(&self, span: Span, step: &str, mention: Option<(Kind, &str)>) -> Self {
        let mut reason = Reason::clone(&self.reason);
        reason.text += if reason.text.is_empty() { "" } else { ", " };
        reason.text += step;
        reason.mentions.extend(mention.map(|(kind, name)| (kind, name.to_owned())));
        Self { span, reason: Arc::new(reason) }
    }

    /// Returns the part of the route that lies within a period.
    fn during(&self, period: Span) -> Option<Self> {
        Some(Self { span: self.span.overlap(period)?, ..self.clone() })
    }

    pub(super) fn unsure(mut self) -> Self {
        Arc::make_mut(&mut self.reason).is_unsure = true;
        self
    }

    /// Adds the period to the explanation.
    fn finished(&self) -> Self {
        let text = format!("{} {}", self.reason.text, self.span);
        Self { span: self.span, reason: Arc::new(Reason { text, ..Reason::clone(&self.reason) }) }
    }
}

fn keep_latest(latest: &mut Option<Route>, route: &Route) {
    if latest.as_ref().is_none_or(|latest| latest.span.until < route.span.until) {
        *latest = Some(route.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_grants_are_not_repeated_for_each_workload() {
        let team = Names::parse("shop-*").unwrap();
        let mut links = Links::default();
        let mut reach = Reach::default();
        for number in 0..50 {
            let id = ObjectId::from_entropy([number; 17]);
            let span = Span::since(Timestamp::from_nanos(number.into()));
            let workload =
                Workload { team: team.clone(), id: Some(id.into()), title: String::new() };
            let routes = vec![Route { span, reason: Arc::default() }];
            reach.parties.insert(Party::Workload(Arc::new(workload)), routes);
            let ledger = links.ledgers.entry(team.clone()).or_default();
            ledger.merged.insert((Party::pool(&team), Target::Secret(id, None)), span);
        }
        reach.add_grants(&links);
        assert_eq!(reach.grants.values().flatten().count(), 50);
    }
}
