//! Tests the validation and decoding of task specs.

use super::*;

fn minimal_spec() -> LaunchSpec {
    LaunchSpec {
        command: vec!["sh".into(), "-c".into(), String::new()],
        env: vec!["A=1".into(), "B==".into()],
        workdir: "/".into(),
        user: TaskUser::Dynamic { uid: 7, gid: 8 },
        hostname: Some("web".into()),
        hide: vec!["/state".into(), OsStr::from_bytes(b"/not utf8 \xff").into()],
        test: vec!["true".into()],
        variables: vec![secret("DB", "pw")],
        confinement: Confinement::default(),
        is_attached: false,
    }
}

fn secret(name: &str, file: &str) -> SecretVariable {
    SecretVariable {
        name: name.into(),
        secret: "db".into(),
        file: file.into(),
        keeps_newlines: false,
    }
}

#[test]
fn spec_round_trips() {
    let users = [
        TaskUser::Dynamic { uid: 1, gid: 2 },
        TaskUser::NamespacedRoot { base: 1 << 20 },
        TaskUser::Rootless,
    ];
    for user in users {
        let checked = CheckedSpec::parse(LaunchSpec { user, ..minimal_spec() });
        let decoded = checked.clone().and_then(|spec| CheckedSpec::decode(&spec.encode()));
        assert_eq!(decoded, checked, "{user:?}");
    }
}

#[test]
fn invalid_specs_are_rejected() {
    let rows: [(LaunchSpec, SpecError); 13] = [
        (LaunchSpec { command: vec![], ..minimal_spec() }, SpecError::NoCommand),
        (LaunchSpec { command: vec![String::new()], ..minimal_spec() }, SpecError::NoCommand),
        (
            LaunchSpec { command: vec!["a".into(), "b\0".into()], ..minimal_spec() },
            SpecError::NulInCommand(1),
        ),
        (LaunchSpec { test: vec!["a\0".into()], ..minimal_spec() }, SpecError::NulInHealthCheck(0)),
        (LaunchSpec { env: vec!["A".into()], ..minimal_spec() }, SpecError::BadEnvironment(0)),
        (LaunchSpec { env: vec!["=A".into()], ..minimal_spec() }, SpecError::BadEnvironment(0)),
        (LaunchSpec { workdir: "a/b".into(), ..minimal_spec() }, SpecError::BadPath("a/b".into())),
        (LaunchSpec { hide: vec!["a".into()], ..minimal_spec() }, SpecError::BadPath("a".into())),
        (LaunchSpec { hide: vec!["/".into()], ..minimal_spec() }, SpecError::BadPath("/".into())),
        (
            LaunchSpec { hide: vec!["/a/..".into()], ..minimal_spec() },
            SpecError::BadPath("/a/..".into()),
        ),
        (
            LaunchSpec { user: TaskUser::Dynamic { uid: 0, gid: 5 }, ..minimal_spec() },
            SpecError::HostRoot,
        ),
        (
            LaunchSpec { user: TaskUser::Dynamic { uid: 5, gid: u32::MAX }, ..minimal_spec() },
            SpecError::HostRoot,
        ),
        (
            LaunchSpec { user: TaskUser::NamespacedRoot { base: u32::MAX - 9 }, ..minimal_spec() },
            SpecError::BadBase { base: u32::MAX - 9 },
        ),
    ];
    for (spec, expected) in rows {
        assert_eq!(CheckedSpec::parse(spec.clone()), Err(expected), "{spec:?}");
    }
}

#[test]
fn environment_secret_needs_valid_name_and_file() {
    for (name, file) in [
        ("", "pw"),
        ("DB=x", "pw"),
        ("DB\0", "pw"),
        ("DB", ""),
        ("DB", ".."),
        ("DB", "../pw"),
        ("DB", "/etc/passwd"),
        ("DB", "pw/"),
        ("DB", "a/../../pw"),
        ("DB", "pw\0"),
    ] {
        let variables = vec![secret("OK", "..pw"), secret(name, file)];
        let refused = CheckedSpec::parse(LaunchSpec { variables, ..minimal_spec() });
        assert_eq!(refused, Err(SpecError::BadVariable(1)), "{name:?} {file:?}");
    }
}

#[test]
fn oversized_environment_is_rejected() {
    let env = vec![format!("A={}", "x".repeat(SPEC_BYTES_MAX))];
    let refused = CheckedSpec::parse(LaunchSpec { env, ..minimal_spec() });
    assert!(matches!(refused, Err(SpecError::TooLarge { size }) if size > SPEC_BYTES_MAX));
    let refused = CheckedSpec::decode(&vec![3; SPEC_BYTES_MAX + 1]);
    assert_eq!(refused, Err(SpecError::TooLarge { size: SPEC_BYTES_MAX + 1 }));
}

#[test]
fn spec_without_user_is_rejected() {
    assert_eq!(CheckedSpec::decode(&[]), Err(SpecError::Unreadable(DecodeError)));
    assert_eq!(CheckedSpec::decode(&[9]), Err(SpecError::Unreadable(DecodeError)));
}

#[test]
fn corrupted_spec_never_panics() {
    let bytes = CheckedSpec::parse(minimal_spec()).map(|spec| spec.encode()).unwrap();
    for index in 0..bytes.len() {
        for mask in [1, 0x80, 0xff] {
            let mut corrupted = bytes.clone();
            corrupted[index] ^= mask;
            if let Ok(spec) = CheckedSpec::decode(&corrupted) {
                assert_eq!(CheckedSpec::decode(&spec.encode()), Ok(spec), "{index} {mask}");
            }
        }
    }
}
