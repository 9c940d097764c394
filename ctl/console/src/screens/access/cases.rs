//! Lists cases, and shows one as a checklist. An exposure report without a case looks the same.

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use coffer_core::access::Kind;
use coffer_core::words::quoted;
use coffer_proto::v1::change_case_request::Change;
use coffer_proto::v1::policy_client::PolicyClient;
use coffer_proto::v1::{self, ItemKind, ItemState};
use coffer_shared::wording::exposure as wording;
use futures_util::future::try_join;
use serde::Deserialize;
use tonic::Status;

use super::{PAGE_SIZE, Position};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::{Page, Section};
use crate::permissions::Permissions;
use crate::screens::rollout::examples;
use crate::show::{self, Moment, Tone};

const ITEMS_PER_PAGE: usize = 200;

#[derive(Template)]
#[template(path = "access/cases.html")]
struct CasesPage {
    now: i64,
    cases: Vec<v1::ExposureCase>,
    first: Option<String>,
    next: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Selection {
    number: u64,
    #[serde(default)]
    skip: usize,
}

#[derive(Deserialize)]
pub(super) struct SubjectQuery {
    subject: String,
    #[serde(default)]
    skip: usize,
}

/// What the user selected and typed, which a refused form keeps.
#[derive(Default)]
struct DecisionForm {
    items: Vec<String>,
    note: String,
    /// The items to which the decision was applied, even if it was refused for others.
    decided: Vec<String>,
}

#[derive(Template)]
#[template(path = "access/case.html")]
struct CasePage {
    /// Absent for a report that is not a case's checklist.
    number: Option<u64>,
    report: v1::ExposureResponse,
    permissions: Permissions,
    open: usize,
    total: usize,
    first: Option<String>,
    next: Option<String>,
    form: DecisionForm,
    error: Option<ConsoleError>,
}

pub(super) async fn list(
    State(cluster): State<Cluster>,
    Query(Position { after }): Query<Position>,
) -> Result<Page, ConsoleError> {
    let first = (!after.is_empty()).then(|| "cases".to_owned());
    let v1::ListCasesResponse { cases, next } =
        call!(cluster, PolicyClient::list_cases(v1::ListAccessRequest { limit: PAGE_SIZE, after }))
            .await?;
    let next = (!next.is_empty()).then(|| show::url("cases", &[("after", &next)]));
    Ok(Page::new(Section::Access, "Cases", &CasesPage { now: cluster.now(), cases, first, next }))
}

pub(super) async fn checklist(
    State(cluster): State<Cluster>,
    Query(Selection { number, skip }): Query<Selection>,
) -> Result<Page, ConsoleError> {
    Ok(CasePage::load(&cluster, format!("case:{number}"), Some(number), skip).await?.into_page())
}

pub(super) async fn exposure(
    State(cluster): State<Cluster>,
    Query(SubjectQuery { subject, skip }): Query<SubjectQuery>,
) -> Result<Page, ConsoleError> {
    Ok(CasePage::load(&cluster, subject, None, skip).await?.into_page())
}

pub(super) async fn decide(
    State(cluster): State<Cluster>,
    Form(pairs): Form<Vec<(String, String)>>,
) -> Result<Response, ConsoleError> {
    let values = |key| pairs.iter().filter(move |pair| pair.0 == key).map(|pair| pair.1.clone());
    let field = |key| values(key).next().unwrap_or_default();
    let invalid = || ConsoleError::invalid("Go back, and use the buttons on the page.");
    let number = field("number").parse().ok().ok_or_else(invalid)?;
    let change = match field("decision").as_str() {
        "confirm" => Change::Confirm,
        "accept" => Change::Accept,
        "adopt" => Change::Adopt,
        "reopen" => Change::Reopen,
        _ => return Err(invalid()),
    };
    let subject = format!("case:{number}");
    let mut form =
        DecisionForm { items: values("item").collect(), note: field("note"), decided: Vec::new() };
    let Err(error) = form.send(&cluster, &subject, change).await else {
        return Ok(Redirect::to(&format!("case?number={number}")).into_response());
    };
    let page = CasePage::load(&cluster, subject, Some(number), 0).await?;
    Ok(CasePage { form, error: Some(error), ..page }.into_page().into_response())
}

impl DecisionForm {
    /// Applies a decision to the selected items. Those for which it is refused stay selected.
    async fn send(
        &mut self,
        cluster: &Cluster,
        subject: &str,
        change: Change,
    ) -> Result<(), ConsoleError> {
        if self.items.is_empty() {
            return Err(ConsoleError::invalid("Select at least one item."));
        }
        if change == Change::Accept && self.note.trim().is_empty() {
            return Err(ConsoleError::invalid("Enter the reason why these items can stay."));
        }

        let request = v1::ChangeCaseRequest {
            change: change.into(),
            subject: subject.to_owned(),
            since: None,
            items: self.items.clone(),
            note: self.note.trim().to_owned(),
            dry_run: false,
        };
        let v1::ChangeCaseResponse { changed, problems, .. } =
            call!(cluster, PolicyClient::change_case(request)).await?;

        self.items.retain(|item| !changed.contains(item));
        self.decided = changed;
        if problems.is_empty() {
            return Ok(());
        }
        Err(Status::failed_precondition(examples(&problems).join(". ")).into())
    }
}

impl CasePage {
    /// Loads the exposure report of `subject`, and keeps one page of its items after the first
    /// `skip`. Open items come first. `number` is set if the report is the checklist of that case.
    async fn load(
        cluster: &Cluster,
        subject: String,
        number: Option<u64>,
        skip: usize,
    ) -> Result<Self, ConsoleError> {
        let address = match number {
            Some(number) => format!("case?number={number}"),
            None => show::url("exposure", &[("subject", &subject)]),
        };

        let request = v1::ExposureRequest { subject, since: None, with_reads: true };
        // The first message holds the report, and each later one holds more of its items.
        let fetch = cluster.call(|channel| async {
            let mut stream = PolicyClient::new(channel).exposure(request).await?.into_inner();
            let mut report = stream.message().await?.unwrap_or_default();
            while let Some(page) = stream.message().await? {
                report.items.extend(page.items);
            }
            Ok(tonic::Response::new(report))
        });
        let (mut report, permissions) =
            try_join(Box::pin(fetch), Permissions::load(cluster)).await?;

        let total = report.items.len();
        let open = report.items.iter().filter(|item| item.closed.is_none()).count();

        report.items.sort_by_key(|item| item.closed.is_some());
        report.items = report.items.into_iter().skip(skip).take(ITEMS_PER_PAGE).collect();

        // Link to the next page and back to the first, unless this page is the last or the first.
        let end = skip.saturating_add(ITEMS_PER_PAGE);
        let next = (end < total).then(|| format!("{address}&skip={end}"));
        let first = (skip > 0).then_some(address);

        let form = DecisionForm::default();
        Ok(Self { number, report, permissions, open, total, first, next, form, error: None })
    }

    fn into_page(self) -> Page {
        let title =
            self.number.map_or_else(|| "Exposure".to_owned(), |number| format!("Case {number}"));
        let status = self.error.as_ref().map_or_default(|error| error.status);
        Page::new(Section::Access, &title, &self).with_status(status)
    }

    /// Returns the decisions that the user can make about an item, as the values of the form's
    /// `decision` field that `decide` accepts.
    fn decisions_for(&self, item: &v1::ExposureItem) -> &'static [&'static str] {
        let permissions = &self.permissions;
        let may_decide = match item.kind() {
            ItemKind::Secret | ItemKind::Duplicate => {
                permissions.on(Kind::Secret, &item.name).write
            }
            // This is only an estimate. The cluster checks the permission that each item needs.
            _ => {
                permissions.may_write_any(Kind::Service) || permissions.may_write_any(Kind::Access)
            }
        };
        // A report that is not a case has no checklist to change.
        if self.number.is_none() || !may_decide {
            return &[];
        }

        match (item.kind(), item.state()) {
            // Of the closed items, only a confirmation or an acceptance can be taken back.
            (_, ItemState::Confirmed | ItemState::Accepted) => &["reopen"],
            _ if item.closed.is_some() => &[],
            (ItemKind::Access | ItemKind::Gap, _) => &[],
            (ItemKind::Creation, _) => &["adopt"],
            (ItemKind::Certificates, _)
            | (ItemKind::Secret | ItemKind::Duplicate | ItemKind::Key, ItemState::Exposed) => {
                &["accept"]
            }
            _ => &["confirm", "accept"],
        }
    }

    fn is_selectable(&self, item: &v1::ExposureItem) -> bool {
        !self.decisions_for(item).is_empty()
    }

    /// Returns the buttons that apply to any item on this page.
    fn decisions(&self) -> Vec<(&'static str, &'static str)> {
        let mut buttons = vec![
            ("confirm", "Confirm as revoked"),
            ("accept", "Accept the risk"),
            ("adopt", "Adopt"),
            ("reopen", "Reopen"),
        ];
        buttons.retain(|(decision, _)| {
            self.report.items.iter().any(|item| self.decisions_for(item).contains(decision))
        });
        buttons
    }

    fn open_command(&self) -> String {
        format!("coffer exposure open {}", quoted(&self.report.subject))
    }
}
