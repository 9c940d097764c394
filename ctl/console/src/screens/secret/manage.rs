//! Deletes, renames or copies one secret, or sets its expiry. Each form first says what will happen.

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use coffer_core::secret::expiry::ExpiryTime;
use coffer_core::state::Transfer;
use coffer_core::time::{Timestamp, format_duration};
use coffer_core::words::truncated_list;
use coffer_proto::v1;
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_shared::wording::access::transfer_effects;
use futures_util::future::try_join;
use serde::Deserialize;
use tonic::Status;

use super::target::{Kind, Target, incomplete};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::permissions::Permissions;
use crate::screens::folder::{self, Batch};

const NAMES_SHOWN: usize = 10;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    /// The secret that is deleted, renamed, copied or changed.
    #[serde(alias = "source")]
    name: String,
    target: String,
    expires: String,
    /// The version index of the secret that is written, when the form was shown. It is 0 for a
    /// copy's target that did not exist.
    expected: u64,
    /// The target whose effects the user has seen.
    confirmed: String,
}

#[derive(Template)]
#[template(path = "secret/manage.html")]
struct ManagePage {
    target: Target,
    title: &'static str,
    action: &'static str,
    button: &'static str,
    input: Option<Input>,
    hidden: Vec<(&'static str, String)>,
    explanation: String,
    /// The effects on other people and on running programs.
    effects: Vec<String>,
    error: Option<ConsoleError>,
}

struct Input {
    name: &'static str,
    label: &'static str,
    value: String,
    hint: &'static str,
}

type Outcome = Result<Response, ConsoleError>;

impl ManagePage {
    fn new(secret: &v1::Secret, title: &'static str, action: &'static str) -> Self {
        Self {
            target: Target::of(Kind::Secret, secret),
            title,
            action,
            button: title,
            input: None,
            hidden: Vec::new(),
            explanation: String::new(),
            effects: Vec::new(),
            error: None,
        }
    }

    fn respond(mut self, error: Option<ConsoleError>) -> Response {
        self.error = error.map(|error| error.explain_conflict("secret"));
        let status = self.error.as_ref().map_or_default(|error| error.status);
        let title = format!("{}: {}", self.title, self.target.name);
        Kind::Secret.page(&title, &self).with_status(status).into_response()
    }
}

impl Fields {
    async fn inspect(&self, cluster: &Cluster) -> Result<v1::Secret, ConsoleError> {
        Target { kind: Kind::Secret, name: self.name.clone() }.inspect(cluster).await
    }

    async fn plan(
        &self,
        cluster: &Cluster,
        transfer: Transfer,
    ) -> Result<v1::TransferPlan, ConsoleError> {
        let target = self.target.trim().to_owned();
        let is_move = matches!(transfer, Transfer::Move);
        let request = v1::PlanTransferRequest { source: self.name.clone(), target, is_move };
        call!(cluster, SecretsClient::plan_transfer(request)).await
    }
}

/// Names the volumes and services that have a secret.
fn users(secret: &v1::Secret) -> Option<String> {
    let holders = secret.holders.iter().map(|holder| {
        format!("{} {}", if holder.is_volume { "volume" } else { "service" }, holder.service)
    });
    let mut names = holders.collect::<Vec<_>>();
    names.sort();
    names.dedup();
    (!names.is_empty()).then(|| truncated_list(&names, NAMES_SHOWN))
}

fn plan_effects(plan: &v1::TransferPlan) -> Vec<String> {
    let subscribers = (!plan.subscribers.is_empty()).then(|| {
        let names = truncated_list(&plan.subscribers, NAMES_SHOWN);
        format!("This changes a folder that is followed by {names}. Their programs may restart.")
    });
    transfer_effects(plan).chain(subscribers).collect()
}

pub(super) async fn show_delete(
    State(cluster): State<Cluster>,
    Query(form): Query<Fields>,
) -> Outcome {
    Ok(delete_page(&form.inspect(&cluster).await?).respond(None))
}

pub(super) async fn delete(State(cluster): State<Cluster>, Form(form): Form<Fields>) -> Outcome {
    let secret = form.inspect(&cluster).await?;
    let (mut batch, name) = Batch::for_secret(&secret.spec().name);
    batch.remove(name, &v1::Secret { version_index: form.expected, ..secret.clone() });
    Ok(match batch.save(&cluster).await {
        Ok(redirect) => redirect.into_response(),
        Err(error) => delete_page(&secret).respond(Some(error)),
    })
}

fn delete_page(secret: &v1::Secret) -> ManagePage {
    let effect = |names| {
        format!(
            "It is used by {names}. Programs that get it from its folder will lose it, and may \
             restart. If it was granted by name, remove that grant first."
        )
    };
    ManagePage {
        hidden: vec![("expected", secret.version_index.to_string())],
        explanation: "The secret moves to the trash with all its versions. You can undo this."
            .into(),
        effects: users(secret).map(effect).into_iter().collect(),
        ..ManagePage::new(secret, "Delete secret", "delete")
    }
}

pub(super) async fn show_rename(
    State(cluster): State<Cluster>,
    Query(form): Query<Fields>,
) -> Outcome {
    let secret = form.inspect(&cluster).await?;
    Ok(rename_page(&secret, &secret.spec().name).respond(None))
}

pub(super) async fn rename(State(cluster): State<Cluster>, Form(form): Form<Fields>) -> Outcome {
    let target = form.target.trim().to_owned();
    let secret = form.inspect(&cluster).await?;
    let mut page = rename_page(&secret, &target);
    let batch = Batch::for_rename(&secret, &target);
    let (plan, notices) =
        match try_join(form.plan(&cluster, Transfer::Move), batch.check(&cluster)).await {
            Ok(checked) => checked,
            Err(error) => return Ok(page.respond(Some(error))),
        };

    page.effects = [notices.warnings, plan_effects(&plan)].concat();
    if !page.effects.is_empty() && form.confirmed != target {
        page.button = "Rename anyway";
        page.hidden.push(("confirmed", target));
        return Ok(page.respond(None));
    }
    Ok(match batch.save(&cluster).await {
        Ok(redirect) => redirect.into_response(),
        Err(error) => page.respond(Some(error)),
    })
}

fn rename_page(secret: &v1::Secret, target: &str) -> ManagePage {
    let hint = "Enter the full path. To move the secret, change the folder.";
    ManagePage {
        input: Some(Input { name: "target", label: "New name", value: target.to_owned(), hint }),
        explanation: "The secret keeps its versions and its settings. You can undo this.".into(),
        ..ManagePage::new(secret, "Rename secret", "rename")
    }
}

pub(super) async fn show_expiry(
    State(cluster): State<Cluster>,
    Query(form): Query<Fields>,
) -> Outcome {
    let secret = form.inspect(&cluster).await?;
    let date = secret.expiry.map(|expiry| expiry.date.unsigned_abs()).filter(|date| *date > 0);
    let text = date.map_or_default(|date| Timestamp::from_nanos(date).to_second());
    Ok(expiry_page(&secret, text).respond(None))
}

/// Sets or removes a secret's expiry date. On failure, shows the form again with the error.
pub(super) async fn set_expiry(
    State(cluster): State<Cluster>,
    Form(form): Form<Fields>,
) -> Outcome {
    let secret = form.inspect(&cluster).await?;
    let page = expiry_page(&secret, form.expires.clone());

    // A duration counts from the cluster's time, not from this machine's clock.
    let caller = Permissions::load(&cluster).await?.caller;
    let now = Timestamp::from_nanos(caller.now.unsigned_abs());
    let date = match form.expires.trim() {
        // A date of 0 removes the expiry.
        "" | "never" => 0,
        text if let Some(time) = ExpiryTime::parse(text) => time.resolve(now).nanos(),
        _ => {
            let text = "Enter an expiry such as 2030-01-31 or 90d, or leave it empty.";
            return Ok(page.respond(Some(ConsoleError::invalid(text))));
        }
    };

    let request = v1::UpdateSecretRequest {
        reference: secret.id,
        expected: form.expected,
        expiry: Some(v1::ExpiryChange { date: Some(date), ..Default::default() }),
        ..Default::default()
    };
    Ok(match call!(cluster, SecretsClient::update(request)).await {
        Ok(_) => page.target.redirect(),
        Err(error) => page.respond(Some(error)),
    })
}

fn expiry_page(secret: &v1::Secret, value: String) -> ManagePage {
    let hint = "A date such as 2030-01-31, or a duration such as 90d. Leave it empty for none.";
    let max_age = secret.expiry.map(|expiry| expiry.max_age_secs).filter(|secs| *secs > 0);
    let max_age = max_age.map(|secs| {
        format!("Each version also expires at the age of {}.", format_duration(secs.into()))
    });
    ManagePage {
        input: Some(Input { name: "expires", label: "Expires", value, hint }),
        hidden: vec![("expected", secret.version_index.to_string())],
        explanation: "Coffer warns before the current version expires. It stays readable.".into(),
        effects: max_age.into_iter().collect(),
        ..ManagePage::new(secret, "Set expiry", "expiry")
    }
}

pub(super) async fn show_copy(
    State(cluster): State<Cluster>,
    Query(form): Query<Fields>,
) -> Outcome {
    Ok(copy_page(&cluster, &form).await?.respond(None))
}

pub(super) async fn copy(State(cluster): State<Cluster>, Form(form): Form<Fields>) -> Outcome {
    Ok(match copy_value(&cluster, &form).await {
        Ok(redirect) => redirect.into_response(),
        Err(error) => copy_page(&cluster, &form).await?.respond(Some(error)),
    })
}

async fn copy_value(cluster: &Cluster, form: &Fields) -> Result<Redirect, ConsoleError> {
    let (mut batch, name) = Batch::for_secret(&form.target);
    match folder::find(cluster, &form.target).await? {
        None if form.expected == 0 => batch.copy(name, form.name.clone()),
        Some(existing) if existing.version_index == form.expected => {
            let values = folder::read(cluster, vec![form.name.clone()]).await?;
            let source = values.into_values().next().ok_or_else(incomplete)?;
            batch.set(name, &existing, source.value, source.is_object);
        }
        _ => {
            let text =
                format!("{} changed after you opened this form. Check it first.", form.target);
            return Err(Status::aborted(text).into());
        }
    }
    batch.save(cluster).await
}

/// Builds the form that confirms a copy, which either replaces a value or creates a secret.
async fn copy_page(cluster: &Cluster, form: &Fields) -> Result<ManagePage, ConsoleError> {
    let source = form.inspect(cluster).await?;
    let target = &form.target;
    let existing = folder::find(cluster, target).await?;

    let mut page = ManagePage::new(&source, "Copy value", "copy");
    if let Some(existing) = &existing {
        page.explanation = format!("Its value replaces version {} of {target}.", existing.current);
        if let Some(names) = users(existing) {
            page.effects.push(format!("It is used by {names}, whose programs may restart."));
        }
        page.effects.push(format!("Whoever can read {target} will see this value."));
    } else {
        page.explanation = format!("Its value becomes the new secret {target}.");
        page.effects = plan_effects(&form.plan(cluster, Transfer::Copy).await?);
    }

    // The copy fails if the target changes before the form is submitted. 0 means that it is absent.
    let expected = existing.map_or(0, |existing| existing.version_index);
    page.hidden = vec![("target", target.clone()), ("expected", expected.to_string())];
    Ok(page)
}
