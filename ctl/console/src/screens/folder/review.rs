//! Compares a draft with the folder, shows the result, and saves it.
//!
//! The draft stays in the browser, which submits it again to save it. It is saved only if the
//! comparison still gives the steps that the user saw.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use coffer_proto::v1;
use data_encoding::HEXLOWER;
use ring::digest;

use super::batch::{Batch, Reach, name_of};
use super::draft::{Draft, Edit};
use super::{Pairs, Secrets, invisible_part, look_up, preview, read, values_of};
use crate::cluster::Cluster;
use crate::error::ConsoleError;
use crate::input::Form;
use crate::page::{Page, Section};
use crate::show::{Badge, Tone, count_of};

/// The most problems, warnings, and programs of one volume that are listed.
const LISTED_MAX: usize = 100;

#[derive(Template)]
#[template(path = "folder/review.html")]
struct Review {
    draft: Draft,
    rows: Vec<Row>,
    batch: Batch,
    reach: Reach,
    /// Identifies the steps, and the versions that they replace. It does not depend on any value.
    fingerprint: String,
    shows_values: bool,
    status: StatusCode,
}

struct Row {
    name: String,
    line: Option<usize>,
    action: Badge,
    is_unchanged: bool,
    /// The values are empty unless the user asked to see them.
    old_value: String,
    new_value: String,
}

pub(super) async fn review(
    State(cluster): State<Cluster>,
    Form(form): Form<Pairs>,
) -> Result<Page, ConsoleError> {
    Ok(Review::new(&cluster, &form).await?.check(&cluster).await)
}

pub(super) async fn save(
    State(cluster): State<Cluster>,
    Form(form): Form<Pairs>,
) -> Result<Response, ConsoleError> {
    let mut review = Review::new(&cluster, &form).await?;
    let is_reviewed = values_of(&form, "reviewed").eq([review.fingerprint.as_str()]);
    if is_reviewed && review.can_save() {
        return Ok(review.batch.save(&cluster).await?.into_response());
    }
    if review.draft.problems.is_empty() {
        let text = "Nothing was saved, because the folder has changed since your review. Check the \
                    list again.";
        review.draft.warnings.insert(0, text.to_owned());
    }
    Ok(review.check(&cluster).await.with_status(StatusCode::CONFLICT).into_response())
}

/// Identifies the steps that the user is shown. It goes to the browser, so it covers each name,
/// version and action, but no value.
fn fingerprint(folder: &str, edits: &BTreeMap<String, Edit>, secrets: &Secrets) -> String {
    let mut steps = digest::Context::new(&digest::SHA256);
    for (name, edit) in edits {
        let index = secrets.get(name).map(|secret| secret.version_index);
        steps.update(format!("{folder}{name} {index:?} {}\n", edit.value.is_some()).as_bytes());
    }
    HEXLOWER.encode(steps.finish().as_ref())
}

impl Review {
    /// Compares the submitted draft with the folder's current secrets.
    async fn new(cluster: &Cluster, form: &Pairs) -> Result<Self, ConsoleError> {
        let mut draft = Draft::parse(form)?;
        let edits = std::mem::take(&mut draft.edits);
        let folder = draft.folder.to_string();
        let shows_values = values_of(form, "show").next().is_some();

        let secrets = look_up(cluster, &folder, edits.keys()).await?;

        // Every read is audited, so read a current value only to compare it with a new one, or to
        // show it. A secret that is unreadable or has no current version has no value to read.
        let compared = edits
            .iter()
            .filter(|(_, edit)| edit.value.is_some() || shows_values)
            .filter_map(|(name, _)| secrets.get(name))
            .filter(|secret| !secret.is_unreadable && secret.current > 0)
            .map(|secret| secret.spec().name.clone())
            .collect();
        let values = read(cluster, compared).await?;

        let is_valid = draft.problems.is_empty();
        let mut review = Self {
            status: if is_valid { StatusCode::OK } else { StatusCode::BAD_REQUEST },
            draft,
            rows: Vec::new(),
            batch: Batch::new(&folder),
            reach: Reach::default(),
            fingerprint: fingerprint(&folder, &edits, &secrets),
            shows_values,
        };

        for (name, edit) in edits {
            let secret = secrets.get(&name);
            let current = values.get(&format!("{folder}{name}"));
            review.add(name, edit, secret, current);
        }

        review.draft.warnings.extend_from_slice(&review.batch.warnings);
        // Real changes come first. Within each group, the table's edits, which have no line,
        // precede those of the pasted file.
        review.rows.sort_by_key(|row| (row.is_unchanged, row.line));
        Ok(review)
    }

    /// Adds an edit to the batch and to the rows, or to the problems if someone else has changed
    /// the secret in the meantime. `secret` is `None` if it does not exist, and `current` is its
    /// value if that was read.
    fn add(
        &mut self,
        name: String,
        Edit { value, line }: Edit,
        secret: Option<&v1::Secret>,
        current: Option<&v1::PlainValue>,
    ) {
        let old = current.map(|plain| plain.value.as_slice());
        let new = value.as_deref().map(str::as_bytes);
        // An edit without a value is a removal, which changes nothing if the secret is absent.
        let is_unchanged = if new.is_some() { new == old } else { secret.is_none() };

        if !is_unchanged && let Some(conflict) = self.conflict(&name, secret) {
            self.draft.problems.push(conflict);
            self.status = StatusCode::CONFLICT;
            return;
        }
        if !is_unchanged && let Some(text) = &value {
            self.draft.warnings.extend(typing_warning(&name, text));
        }

        let old_value = if self.shows_values { old.map_or_default(preview) } else { String::new() };
        let new_value = if self.shows_values { new.map_or_default(preview) } else { String::new() };

        let action = match (value.map(String::into_bytes), secret) {
            (Some(value), Some(secret)) if !is_unchanged => {
                self.batch.set(&name, secret, value, current.is_some_and(|plain| plain.is_object));
                Tone::Info.badge("Change")
            }
            (Some(value), None) => {
                self.batch.add(&name, value);
                Tone::Good.badge("Add")
            }
            (None, Some(secret)) => {
                self.batch.remove(&name, secret);
                Tone::Bad.badge("Delete")
            }
            (Some(_), Some(_)) | (None, None) => Tone::Plain.badge("Unchanged"),
        };

        self.rows.push(Row { name, line, action, is_unchanged, old_value, new_value });
    }

    /// Describes what someone else has done to a secret since the table showed it.
    fn conflict(&self, name: &str, secret: Option<&v1::Secret>) -> Option<String> {
        let (action, advice) = match (self.draft.seen.get(name), secret) {
            (Some(seen), Some(secret)) if *seen != secret.version_index => (
                "changed",
                "Discard your edit of it, and reveal its new value before you replace it",
            ),
            (Some(_), None) => ("deleted", "Leave it out, and save the rest"),
            (None, Some(_)) if !self.draft.seen.is_empty() => {
                ("added", "Leave it out, and save the rest")
            }
            _ => return None,
        };
        Some(format!("Someone {action} {name} after this page was loaded. {advice}."))
    }

    fn can_save(&self) -> bool {
        self.draft.problems.is_empty() && !self.batch.is_empty()
    }

    /// Has the cluster check the change without making it, and renders the result.
    async fn check(mut self, cluster: &Cluster) -> Page {
        if self.can_save() {
            match self.batch.check(cluster).await {
                Ok(notices) => {
                    self.reach = self.batch.reach(cluster, &notices).await;
                    self.draft.warnings.extend(notices.warnings);
                }
                Err(error) => {
                    self.status = error.status;
                    self.draft.problems.push(error.message);
                }
            }
        }
        Page::new(Section::Secrets, "Review", &self).with_status(self.status)
    }

    fn notices(&self) -> [(&'static str, &[String]); 2] {
        [("bad", &self.draft.problems), ("warn", &self.draft.warnings)]
    }

    fn title(&self) -> String {
        let changes = self.rows.iter().filter(|row| !row.is_unchanged).collect::<Vec<_>>();
        match changes.len() {
            _ if !self.draft.problems.is_empty() => "This cannot be saved yet".to_owned(),
            0 => "There is nothing to change".to_owned(),
            _ => format!("{} in {}", count_of(&changes, "change"), self.draft.folder),
        }
    }
}

/// Points out a value that is more often a slip than intended.
fn typing_warning(name: &str, value: &str) -> Option<String> {
    let is_one_line = !value.trim_end().contains('\n');
    let part = invisible_part(value).filter(|_| is_one_line);
    let problem = if value.is_empty() { "is empty" } else { part? };
    Some(format!("The new value of {name} {problem}."))
}

/// Says what a container or unit does when its volume changes.
fn reaction(holder: &v1::VolumeHolder) -> Badge {
    match holder.on_rotation() {
        v1::OnRotation::Restart => Tone::Warn.badge("Restarts"),
        v1::OnRotation::Signal => Tone::Info.badge("Gets a signal"),
        _ => Tone::Plain.badge("Is not restarted"),
    }
}
