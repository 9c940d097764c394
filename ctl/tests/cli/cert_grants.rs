//! Tests for `--cert` on services and volumes, using the fake daemon.

use crate::fake::Fake;

/// Runs a command whose arguments contain no spaces, and returns its error output if it fails.
fn run(fake: &Fake, line: &str) -> Result<(), String> {
    let run = fake.run(&line.split(' ').collect::<Vec<_>>(), b"");
    if run.code == Some(0) { Ok(()) } else { Err(run.stderr) }
}

fn certificates(fake: &Fake, service: &str) -> Vec<String> {
    let stdout = fake.run(&["service", "inspect", "--pretty", service], b"").stdout;
    stdout.lines().filter_map(|line| line.strip_prefix("Certificate   ")).map(Into::into).collect()
}

#[test]
fn cert_fields_reach_the_daemon_and_are_shown() {
    let fake = Fake::start();
    let all_fields = "tls,profile=shop,dns=a.example,dns={{.Task.Slot}}.example,ip=node,ip=::1,use=both,\
               ttl=36h,key=ed25519,per=task,uid=0,gid=7,mode=0440,signal=SIGHUP,exec=a=b";
    let rows = [
        ("web", "web"),
        (all_fields, all_fields),
        ("source=Shop,ttl=48h", "Shop,profile=shop,ttl=2d"),
        ("profile=shop,Target=/run/secrets/web", "web,profile=shop"),
    ];
    for (index, (option, expected)) in rows.into_iter().enumerate() {
        run(&fake, &format!("service create -d --name s{index} --cert {option} -- true")).unwrap();
        assert_eq!(certificates(&fake, &format!("s{index}")), [expected]);
    }
}

#[test]
fn invalid_cert_options_say_what_is_expected() {
    let fake = Fake::start();
    for (options, expected) in [
        ("--cert dns=a", "needs a target"),
        ("--cert web,dns=a,b", "repeat dns= for each name"),
        ("--cert web,san=a", "unknown field \"san\": expected target, profile"),
        ("--cert web,key=rsa", "invalid key: expected p256, p384 or ed25519"),
        ("--cert web,ttl=7", "such as 12h or 7d"),
        ("--cert web,uid=postgres", "invalid uid: expected a number"),
        ("--cert web,mode=400", "leading zero"),
        ("--cert web,ip=node", "add per=task"),
        ("--cert web,ip=::ffff:10.0.0.1", "invalid certificate address"),
        ("--cert /etc/cert.pem", "a directory in /run/secrets"),
        ("--cert-exec true", "--cert <CERT>"),
    ] {
        let error = run(&fake, &format!("service create -d {options} -- true")).unwrap_err();
        assert!(error.contains(expected), "{options}: {error}");
    }
}

#[test]
fn update_adds_replaces_and_removes_certificates() {
    let fake = Fake::start();
    run(&fake, "service create -d --name web --cert a --cert b,exec=own --cert-exec x,y -- true")
        .unwrap();
    let update = |options: &str| run(&fake, &format!("service update -d {options} web"));
    for (options, expected) in [
        ("--force", &["a,exec=x,y", "b,exec=own"][..]),
        ("--cert-add a,per=task --cert-exec z", &["a,per=task,exec=z", "b,exec=own"]),
        ("--cert-rm a --cert-add c", &["b,exec=own", "c"]),
        ("--cert-exec all", &["b,exec=all", "c,exec=all"]),
        ("--cert-exec=", &["b", "c"]),
        ("--cert-rm b --cert-rm c", &[]),
    ] {
        update(options).unwrap();
        assert_eq!(certificates(&fake, "web"), expected, "{options}");
    }
    assert!(update("--cert-rm a").unwrap_err().starts_with("no certificate has the target \"a\""));
    assert!(update("--cert-exec x").unwrap_err().contains("add one with --cert-add"));
}
