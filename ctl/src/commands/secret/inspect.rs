//! `secret inspect` and `config inspect`: print the same fields as Docker Swarm, followed by the
//! versions and the services that use them. For a config, the output also includes its value.

use coffer_core::secret::Class;
use coffer_proto::v1;
use coffer_service_spec::objects;
use serde_json::{Value, json};

use super::{SecretError, expiry, holders, schedule};
use crate::client::Client;
use crate::commands::for_each;
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::{human, out};

/// Prints the objects, reporting any errors at the end.
pub(super) async fn inspect(
    host: &Host,
    class: Class,
    pretty: bool,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    if pretty && format.is_some() {
        return Err(SecretError::PrettyAndFormat.into());
    }
    let format = InspectFormat::parse(format)?;
    let client = Client::connect(host).await?;
    let (secrets, errors) =
        for_each::find(references, async |reference| client.inspect_secret(class, reference).await)
            .await;
    out::text(if pretty {
        secrets.iter().map(|secret| pretty_text(class, secret)).collect::<Vec<_>>().join("\n")
    } else {
        format.render(secrets.iter().map(|secret| json_object(class, secret)).collect())?
    })?;
    exit::combine_errors(errors)
}

fn json_object(class: Class, secret: &v1::Secret) -> Value {
    let mut object = json!(objects::value(secret, class == Class::Config));
    expiry::add_json(&mut object, secret.expiry);
    if secret.certificate_expires_at != 0 {
        object["CertificateExpiresAt"] = human::rfc3339(secret.certificate_expires_at).into();
    }
    object["Versions"] = holders::json_versions(secret).into();
    if let Some(status) = &secret.rotation {
        object["Rotation"] = schedule::json(status);
    }
    holders::add_rollout(&mut object, secret);
    object
}

/// Formats a secret or config for `inspect --pretty`.
fn pretty_text(class: Class, secret: &v1::Secret) -> String {
    let labels = secret.spec().labels.iter().map(|(key, value)| {
        out::printable(&if value.is_empty() { key.clone() } else { format!("{key}={value}") })
    });
    let labels = holders::section("Labels", labels);

    let id = &secret.id;
    let name = &secret.spec().name;
    let versions = holders::pretty_versions(secret);
    let rotation = secret.rotation.as_ref().map_or_default(schedule::pretty);
    let created = human::pretty_time(secret.created_at);
    let updated = human::pretty_time(secret.updated_at);
    let expiry = expiry::pretty_lines(secret.expiry);

    let certificate = match secret.certificate_expires_at {
        0 => String::new(),
        time => format!("Certificate:       expires {}\n", human::rfc3339_seconds(time)),
    };

    // Docker aligns secrets with spaces and configs with tabs, and this output imitates it.
    match class {
        Class::Secret => format!(
            "ID:                {id}\n\
             Name:              {name}\n{labels}\
             Created at:        {created}\n\
             Updated at:        {updated}\n{expiry}{certificate}{rotation}{versions}"
        ),
        Class::Config => format!(
            "ID:\t\t\t{id}\n\
             Name:\t\t\t{name}\n{labels}\
             Created at:            \t{created}\n\
             Updated at:            \t{updated}\n\
             {certificate}{versions}Data:\n{}\n",
            String::from_utf8_lossy(&secret.data)
        ),
    }
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::{Holder, Version};

    use super::*;
    use crate::client::Labels;

    fn object(labels: &[(&str, &str)]) -> v1::Secret {
        let timestamp = 1_795_206_672_518_797_996;
        let labels: Labels =
            labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let spec = Some(v1::SecretSpec { name: "n".to_owned(), labels, ..Default::default() });
        let id = "i".to_owned();
        let data = b"a = 1\n".to_vec();
        v1::Secret {
            id,
            version_index: 11,
            created_at: timestamp,
            updated_at: timestamp,
            spec,
            data,
            ..Default::default()
        }
    }

    #[test]
    fn json_fields_match_docker_order() {
        for (class, data) in [(Class::Secret, ""), (Class::Config, ",\"Data\":\"YSA9IDEK\"")] {
            let expected = format!(
                "{{\"ID\":\"i\",\"Version\":{{\"Index\":11}},\"CreatedAt\":\"2026-11-20T20:31:12.518797996Z\",\
                 \"UpdatedAt\":\"2026-11-20T20:31:12.518797996Z\",\"Spec\":{{\"Name\":\"n\",\"Labels\":{{}}{data}}},\"Versions\":[]}}"
            );
            assert_eq!(json_object(class, &object(&[])).to_string(), expected, "{class}");
        }
    }

    #[test]
    fn pretty_secret_omits_empty_labels() {
        let time = "2026-11-20 20:31:12.518797996 +0000 utc";
        let end = format!("Created at:        {time}\nUpdated at:        {time}\n");
        let start = "ID:                i\nName:              n\n";
        let pretty = |labels| pretty_text(Class::Secret, &object(labels));
        assert_eq!(pretty(&[]), format!("{start}{end}"));
        let labels = "Labels:\n - a=b\n - c d [2J\n";
        assert_eq!(pretty(&[("a", "b"), ("c\nd\u{1b}[2J", "")]), format!("{start}{labels}{end}"));
    }

    #[test]
    fn pretty_config_ends_with_value() {
        let time = "2026-11-20 20:31:12.518797996 +0000 utc";
        assert_eq!(
            pretty_text(Class::Config, &object(&[("a", "b")])),
            format!(
                "ID:\t\t\ti\nName:\t\t\tn\nLabels:\n - a=b\nCreated at:            \t{time}\n\
                 Updated at:            \t{time}\nData:\na = 1\n\n"
            )
        );
    }

    #[test]
    fn versions_include_labels_and_holders() {
        let version = |number, labels: &[&str]| Version {
            number,
            created_at: 0,
            labels: labels.iter().map(|label| (*label).to_owned()).collect(),
            size: 1,
            is_object: false,
        };
        let holder = |service: &str| Holder {
            version: 2,
            service: service.to_owned(),
            tasks: 3,
            ..Holder::default()
        };
        let secret = v1::Secret {
            versions: vec![version(1, &[]), version(2, &["blue", "current"])],
            holders: vec![holder("web"), holder("api")],
            ..object(&[])
        };
        let json = json_object(Class::Secret, &secret)["Versions"].to_string();
        let held = "[{\"Service\":\"api\",\"Tasks\":3},{\"Service\":\"web\",\"Tasks\":3}]";
        let expected = format!(
            "[{{\"Number\":1,\"Labels\":[],\"HeldBy\":[]}},\
             {{\"Number\":2,\"Labels\":[\"blue\",\"current\"],\"HeldBy\":{held}}}]"
        );
        assert_eq!(json, expected);
        let pretty = pretty_text(Class::Secret, &secret);
        let lines = "Versions:\n - 1\n - 2 (blue, current), held by api (3), web (3)\n";
        assert!(pretty.ends_with(lines), "{pretty}");
    }
}
