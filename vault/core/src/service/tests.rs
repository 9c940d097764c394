//! Tests for spec validation, and spec builders that other tests use.

use super::*;
use crate::id::ObjectId;
use crate::name::{Target, TargetError};
use crate::secret::{Class, VersionLabel, VersionRef};

pub(crate) fn spec(name: &str) -> ServiceSpec {
    let task = TaskSpec { command: vec!["true".into()], ..TaskSpec::default() };
    ServiceSpec {
        name: ServiceName::parse(name).unwrap(),
        labels: Labels::default(),
        task: Arc::new(task),
        replicas: 1,
        mode: Mode::Replicated,
        max_concurrent: 0,
        placement: Placement::default(),
        restart: RestartPolicy::default(),
        update: UpdateRules::default(),
        rollback: UpdateRules::default(),
    }
}

/// Returns a spec for a service that runs an image.
pub(crate) fn image() -> ServiceSpec {
    let reference = ImageRef::parse("nginx:1.27").unwrap();
    let entrypoint = Vec::new();
    let user = ImageUser::default();
    with(spec("web"), |task| {
        task.command.clear();
        task.image =
            Some(Image { reference, entrypoint, user, options: ContainerOptions::default() });
    })
}

/// Returns a spec whose tasks have these grants.
pub(crate) fn spec_with_grants(name: &str, grants: Vec<Grant>) -> ServiceSpec {
    with(spec(name), |task| task.grants = grants)
}

/// Returns `spec` with `change` applied to its task spec.
pub(crate) fn with(spec: ServiceSpec, change: impl FnOnce(&mut TaskSpec)) -> ServiceSpec {
    let mut task = TaskSpec::clone(&spec.task);
    change(&mut task);
    ServiceSpec { task: Arc::new(task), ..spec }
}

pub(crate) fn grant(object: ObjectId, name: &str, target: &str) -> Grant {
    Grant {
        class: Class::Secret,
        object,
        version: VersionRef::Label(VersionLabel::current()),
        name: SecretName::parse(name).unwrap(),
        target: Target::parse(target).unwrap(),
        uid: None,
        gid: None,
        mode: 0o444,
        purpose: Purpose::File,
        variable: None,
        field: None,
        is_delivery_only: false,
    }
}

#[test]
fn invalid_file_owner_or_mode_is_rejected() {
    let good = grant(ObjectId::from_entropy([1; 17]), "a", "x");
    for (grant, expected) in [
        (Grant { uid: Some(u32::MAX - 1), mode: 0o777, ..good.clone() }, Ok(())),
        (Grant { uid: Some(u32::MAX), ..good.clone() }, Err(GrantError::Owner { field: "uid" })),
        (Grant { gid: Some(u32::MAX), ..good.clone() }, Err(GrantError::Owner { field: "gid" })),
        (Grant { mode: 0o4755, ..good }, Err(GrantError::Mode)),
    ] {
        let checked = spec_with_grants("web", vec![grant]).checked().map(drop);
        assert_eq!(checked, expected.map_err(SpecError::from));
    }
}

#[test]
fn link_into_mount_or_read_only_container_is_rejected() {
    let id = ObjectId::from_entropy([1; 17]);
    let spec = |class, target: &str, path: &str, is_read_only| {
        with(image(), |task| {
            task.grants = vec![Grant { class, ..grant(id, "a", target) }];
            let source = Source::Bind { path: "/srv".into(), propagation: String::new() };
            let mount = Mount { source, target: path.into(), is_read_only: false };
            let options = ContainerOptions {
                mounts: vec![mount],
                is_read_only,
                ..ContainerOptions::default()
            };
            task.image = task.image.take().map(|image| Image { options, ..image });
        })
    };
    let name = SecretName::parse("a").unwrap();
    let into_mount = |class, path: &str| {
        Err(SpecError::LinkIntoMount { class, name: name.clone(), path: path.into() })
    };
    let among_files = |class, path: &str| {
        Err(SpecError::LinkAmongFiles { class, name: name.clone(), path: path.into() })
    };
    let secret = Class::Secret;
    let config = Class::Config;
    let read_only = Err(SpecError::LinkIntoReadOnly { class: config, name: name.clone() });
    for (class, target, mount, is_read_only, expected) in [
        (config, "/etc/app/a", "/etc/app", false, into_mount(config, "/etc/app/a")),
        (config, "/etc/app/a", "/etc/app/", false, into_mount(config, "/etc/app/a")),
        (config, "/etc/app", "/etc/app", false, into_mount(config, "/etc/app")),
        (config, "/etc/application", "/etc/app", false, Ok(())),
        (config, "/run/x/a", "/var/run/x", false, into_mount(config, "/run/x/a")),
        (config, "a", "/a", false, into_mount(config, "/a")),
        (secret, "a", "/a", false, Ok(())),
        (secret, "/srv/a", "/srv", false, into_mount(secret, "/srv/a")),
        (config, "/run/configs/a", "/etc", true, Ok(())),
        (config, "a", "/etc", true, read_only),
        (secret, "/var/run/secrets/a", "/etc", false, among_files(secret, "/var/run/secrets/a")),
        (secret, "/run/secrets/a/b", "/etc", false, Ok(())),
        (config, "/run/secrets/a", "/etc", false, among_files(config, "/run/secrets/a")),
    ] {
        let result = spec(class, target, mount, is_read_only).task.validate();
        assert_eq!(result, expected, "{class} {target}, {mount}");
    }
}

#[test]
fn specs_over_the_limits_are_rejected() {
    let id = ObjectId::from_entropy([1; 17]);
    let good = || spec("web");
    let conflicting = vec![grant(id, "a", "x"), grant(id, "b", "x")];
    let command = |words: &[&str]| {
        with(good(), |task| task.command = words.iter().map(|word| (*word).into()).collect())
    };
    let env = |entry: &str| with(good(), |task| task.env = vec![entry.into()]);
    let long_window =
        RestartPolicy { window_ns: SERVICE_TIME_NS_MAX + 1, ..RestartPolicy::default() };
    let secs = SERVICE_TIME_NS_MAX / 1_000_000_000;
    for (changed, expected) in [
        (command(&[]), SpecError::CommandMissing),
        (command(&[""]), SpecError::CommandMissing),
        (
            spec_with_grants("web", vec![grant(id, "a", "/etc/a")]),
            TargetPathError::from(TargetError::Absolute).into(),
        ),
        (with(image(), |task| task.delivery = Delivery::Strict), SpecError::StrictImage),
        (command(&["a\0"]), SpecError::Nul),
        (
            command(&vec!["a"; SERVICE_ENTRIES_MAX + 1]),
            SpecError::EntriesTooMany { what: "arguments", count: SERVICE_ENTRIES_MAX + 1 },
        ),
        (
            with(good(), |task| task.env = vec!["A=".into(); SERVICE_ENTRIES_MAX + 1]),
            SpecError::EntriesTooMany {
                what: "environment entries",
                count: SERVICE_ENTRIES_MAX + 1,
            },
        ),
        (env("NOVALUE"), SpecError::Env { position: 1 }),
        (env("=x"), SpecError::Env { position: 1 }),
        (
            command(&[&"a".repeat(COMMAND_BYTES_MAX + 1)]),
            SpecError::CommandTooLong { bytes: COMMAND_BYTES_MAX + 1 },
        ),
        (
            ServiceSpec { replicas: REPLICAS_MAX + 1, ..good() },
            SpecError::ReplicasTooMany { requested: REPLICAS_MAX + 1 },
        ),
        (
            ServiceSpec { restart: long_window, ..good() },
            SpecError::TimeTooLong { what: "the restart window", secs },
        ),
        (
            ServiceSpec {
                rollback: UpdateRules { failures_permille: 1_001, ..UpdateRules::default() },
                ..good()
            },
            SpecError::FailureRatio,
        ),
        (
            spec_with_grants("web", conflicting),
            SpecError::Place(TargetPathError::Twice {
                class: Class::Secret,
                first: SecretName::parse("a").unwrap(),
                second: SecretName::parse("b").unwrap(),
                target: Target::parse("x").unwrap(),
            }),
        ),
    ] {
        assert_eq!(changed.checked(), Err(expected));
    }
    assert_eq!(good().checked(), Ok(good()));
    let config = Grant { class: Class::Config, ..grant(id, "b", "x") };
    let both = spec_with_grants("web", vec![grant(id, "a", "x"), config]);
    assert_eq!(
        both.clone().checked(),
        Ok(both),
        "secrets and configs are in different directories"
    );
}

#[test]
fn specs_at_the_limits_are_accepted() {
    let id = ObjectId::from_entropy([1; 17]);
    let grants = (0..GRANTS_MAX).map(|n| grant(id, "a", &format!("x{n}"))).collect();
    let largest = with(spec_with_grants("web", grants), |task| {
        task.command = vec!["a".repeat(COMMAND_BYTES_MAX - 8), String::new()];
        task.env = vec!["A=b=c".into(), "AB=".into()];
        task.stop.grace_ns = SERVICE_TIME_NS_MAX;
    });
    let rules = UpdateRules { failures_permille: PERMILLE, ..UpdateRules::default() };
    let largest = ServiceSpec { replicas: REPLICAS_MAX, update: rules, rollback: rules, ..largest };
    assert_eq!(largest.clone().checked(), Ok(largest.clone()));
    let long = with(spec("web"), |task| task.command = vec!["a".into(); SERVICE_ENTRIES_MAX]);
    assert_eq!(long.clone().checked(), Ok(long));
    let error_after =
        |change: fn(&mut TaskSpec)| with(largest.clone(), change).checked().unwrap_err();
    let bytes = COMMAND_BYTES_MAX + 1;
    let too_long = error_after(|task| task.env = vec!["A=b=c".into(), "AB=c".into()]);
    assert_eq!(
        too_long,
        SpecError::CommandTooLong { bytes },
        "command and environment share one limit"
    );
    let too_many = error_after(|task| task.grants.extend(task.grants.first().cloned()));
    assert_eq!(too_many, SpecError::GrantsTooMany { count: GRANTS_MAX + 1 });
    let bad_env = error_after(|task| task.env = vec!["A=b".into(), "=".into()]);
    assert_eq!(bad_env, SpecError::Env { position: 2 });
}
