//! Sets rotation schedules, and formats them for `secret ls` and `secret inspect`.

use coffer_core::name::ServiceName;
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::secret::fields::{self, FieldName};
use coffer_core::secret::rotation::{PASSWORD_FIELD, Schedule, USERNAME_FIELD, Users};
use coffer_core::time::format_duration;
use coffer_core::words::quoted;
use coffer_proto::api;
use coffer_proto::v1::{self, RotationStatus, RoundStep};
use serde_json::{Value, json};

use super::SecretError;
use crate::args::CreateArgs;
use crate::args::schedule::ScheduleArgs;
use crate::client::Client;
use crate::exit::Failure;
use crate::plaintext::Plaintext;
use crate::{human, out};

/// The schedule of a secret that is about to be created.
pub(super) struct NewSchedule {
    request: v1::ScheduleSecretRequest,
    /// The user name to store with the first password. `None` if there is none, or if the value is
    /// already a JSON object.
    pub first_user: Option<String>,
}

impl NewSchedule {
    /// Runs the daemon's checks on the flags, so that no secret is created if they are invalid.
    /// Returns `None` if the flags do not ask for a schedule.
    pub(super) fn parse(class: Class, args: &CreateArgs) -> Result<Option<Self>, Failure> {
        let flags = &args.schedule;
        let content = &args.content;
        if flags.is_empty() {
            return Ok(None);
        }
        if !class.is_secret() {
            return Err(SecretError::ScheduledConfig.into());
        }
        if content.field.as_ref().is_some_and(|field| field.as_str() != PASSWORD_FIELD) {
            return Err(SecretError::ScheduledField.into());
        }

        let defaults = Schedule::every(flags.every.ok_or(SecretError::NoInterval)?);
        // An empty value means none, as it does for `secret update`.
        let job = flags.job.as_deref().filter(|job| !job.is_empty());
        let users = flags.users.as_deref().filter(|users| !users.is_empty());
        let schedule = Schedule {
            job: job.map(ServiceName::parse).transpose()?,
            users: users.map(Users::parse).transpose()?,
            length: flags.length.or(content.generate).unwrap_or(defaults.length),
            timeout_secs: flags.timeout.unwrap_or(defaults.timeout_secs),
            ..defaults
        };
        let Schedule { users, length, .. } = schedule.checked()?;

        let request = v1::ScheduleSecretRequest {
            length: u32::try_from(length).ok(),
            ..request(args.name.as_deref().unwrap_or_default(), flags)
        };
        // With `--json`, the value is stored as given, so no user is added to it. Otherwise, an
        // empty current user makes `next_user` return the first of the two.
        let first_user =
            if content.json { None } else { users.map(|users| users.next_user(b"").to_owned()) };
        Ok(Some(Self { request, first_user }))
    }

    /// Sets the schedule, once the secret exists.
    pub(super) async fn set(self, client: &Client) -> Result<(), Failure> {
        let note = format!(
            "The secret was created, but its schedule was not. To set it, pass the --rotate flags to: coffer secret update {}",
            quoted(&self.request.reference)
        );
        let result = client.call(api::secrets::SCHEDULE, self.request).await;
        result.map(drop).map_err(|error| Failure::from(error).with_note(note))
    }
}

pub(super) fn request(reference: &str, flags: &ScheduleArgs) -> v1::ScheduleSecretRequest {
    v1::ScheduleSecretRequest {
        reference: reference.to_owned(),
        every_secs: flags.every,
        job: flags.job.clone(),
        users: flags.users.clone(),
        canary: flags.canary.map(u32::from),
        length: flags.length.map(saturate),
        timeout_secs: flags.timeout,
    }
}

/// Returns whether a secret's schedule has the settings that these flags give.
pub(super) fn is_satisfied(flags: &ScheduleArgs, status: Option<&RotationStatus>) -> bool {
    let Some(status) = status else { return flags.is_empty() };
    let requested = request("", flags);

    requested.every_secs.is_none_or(|secs| secs == status.every_secs)
        && requested.job.is_none_or(|job| job == status.job)
        && requested.users.is_none_or(|users| users == status.users)
        && requested.canary.is_none_or(|tasks| tasks == status.canary)
        && requested.length.is_none_or(|length| length == status.length)
        && requested.timeout_secs.is_none_or(|secs| secs == status.timeout_secs)
}

/// Replaces each password with an object that holds it and the user's name.
pub(super) fn add_user(values: &mut [(String, Plaintext)], user: &str) -> Result<(), Failure> {
    let object = |field, text: &str| {
        FieldName::parse(field).map(|field| fields::build_patch(Some((&field, text)), &[]))
    };
    for (_, value) in values {
        let password = str::from_utf8(value.expose()).map_err(|_| SecretError::BinaryField)?;
        let password = object(PASSWORD_FIELD, password)?;
        *value = fields::merge(&object(USERNAME_FIELD, user)?, &password)?.into();
    }
    Ok(())
}

/// Formats the last and the next rotation.
pub(super) fn cells(status: &RotationStatus, now: i64) -> [String; 2] {
    let last = match status.last_at {
        0 => "never".to_owned(),
        timestamp => human::age(now, timestamp),
    };
    let next = match status.next_at.saturating_sub(now) {
        _ if status.is_paused => "paused".to_owned(),
        _ if status.step() != RoundStep::Idle => status.step().to_string(),
        ..=0 => "due".to_owned(),
        remaining => format!("in {}", human::duration(remaining).to_lowercase()),
    };
    [last, next + if status.problem.is_empty() { "" } else { " (needs attention)" }]
}

pub(super) fn json(status: &RotationStatus) -> Value {
    let time = |timestamp| (timestamp != 0).then(|| human::rfc3339(timestamp));
    json!({
        "Every": format_duration(status.every_secs),
        "Job": status.job,
        "Users": status.users,
        "Canary": status.canary,
        "Length": status.length,
        "Timeout": format_duration(status.timeout_secs),
        "Author": status.author,
        "Paused": status.is_paused,
        "Step": status.step().word(),
        "Rounds": status.rounds,
        "LastAt": time(status.last_at),
        "NextAt": time(status.next_at),
        "Failures": status.failures,
        "RetryAt": time(status.retry_at),
        "Trouble": status.problem,
        "WaitsFor": status.waits_for,
    })
}

/// Formats a schedule for `inspect --pretty`, leaving out the rows that have no value.
pub(super) fn pretty(status: &RotationStatus) -> String {
    let job_timeout =
        if status.job.is_empty() { String::new() } else { format_duration(status.timeout_secs) };
    let last_rotation =
        if status.last_at == 0 { "never".to_owned() } else { time_or_blank(status.last_at) };
    let next_rotation = if status.is_paused {
        "paused".to_owned()
    } else if status.step() == RoundStep::Idle && !status.problem.is_empty() {
        "stopped".to_owned()
    } else {
        time_or_blank(status.next_at)
    };
    // Do not print the same text in two rows.
    let waits_for = if status.waits_for == status.problem { "" } else { &status.waits_for };

    let rows = [
        ("Every:", format_duration(status.every_secs)),
        ("Job:", status.job.clone()),
        ("Job timeout:", job_timeout),
        ("Users:", status.users.clone()),
        ("Canary tasks:", count_or_blank(status.canary)),
        ("Length:", count_or_blank(status.length)),
        ("Author:", status.author.clone()),
        ("Last rotation:", last_rotation),
        ("Next rotation:", next_rotation),
        ("Step:", status.step().to_string()),
        ("Failed attempts:", count_or_blank(status.failures)),
        ("Next attempt:", time_or_blank(status.retry_at)),
        ("Problem:", status.problem.clone()),
        ("Waits for:", waits_for.to_owned()),
    ];

    let filled = rows.iter().filter(|(_, value)| !value.is_empty());
    let lines = filled.map(|(label, value)| format!(" {label:<18}{}\n", out::printable(value)));
    lines.fold("Rotation:\n".to_owned(), |text, line| text + &line)
}

fn time_or_blank(time: i64) -> String {
    if time == 0 { String::new() } else { human::rfc3339_seconds(time) }
}

fn count_or_blank(count: u32) -> String {
    if count == 0 { String::new() } else { count.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pretty_schedule_labels_its_problem() {
        let status = RotationStatus { problem: "no job".to_owned(), ..RotationStatus::default() };
        let text = pretty(&status);
        assert!(text.contains(" Problem:          no job\n"), "{text}");
    }
}
