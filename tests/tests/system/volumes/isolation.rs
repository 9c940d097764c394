//! Tests that one container costs no other team its restarts, its audit records or its memory.

use std::fs;

use super::*;

#[test]
#[ignore = "needs Docker: run .ci/long neighbor"]
fn huge_labels_do_not_stop_other_restarts() {
    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    for volume in ["shop", "bank"] {
        run(node, &format!("volume create {volume} --secret pw"));
    }

    let labels = node.scratch().path("labels");
    let lines = (0..340).map(|number| format!("a{number}={}\n", "x".repeat(52 << 10)));
    fs::write(&labels, lines.collect::<String>()).unwrap();
    start_reader(engine, "shop", &format!("--label-file={}", labels.display()));
    start_reader(engine, "bank", "--label=coffer.on-rotation=restart --label=coffer.watch-for=0");

    write(node, "secret rotate pw -", "two");
    wait_until("the other team's container restarts", || {
        reads(engine, "bank").ends_with("started two")
    });
    wait_until("the status names the container", || {
        warning(node, "label or setting that Coffer ignores").is_some_and(|text| {
            text.contains("container shop") && text.contains("larger than 256 KiB")
        })
    });
}

#[test]
#[ignore = "needs Docker: run .ci/long neighbor"]
fn flood_of_opens_hides_no_other_volumes_reads() {
    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    let daemon = node.start_cluster();
    let paths = ["shop", "bank"].map(|volume| {
        let secret = format!("{volume}-pw");
        node.create_secret(&secret, b"one");
        run(node, &format!("volume create {volume} --secret source={secret},target=pw"));

        let mount = format!("volume-driver=coffer,src={volume},dst=/run/secrets");
        let line = format!("run -d --network=none --name {volume} --mount {mount} box:1 sleep 999");
        docker(engine, &words(&line)).assert_ok();
        let pid = docker(engine, &["inspect", "-f", "{{.State.Pid}}", volume]).assert_ok_trimmed();
        format!("/proc/{pid}/root/run/secrets/pw")
    });

    // The kernel merges a process's opens of one file, so each open needs a process of its own.
    let flood = "for i in $(seq 17000); do (: </run/secrets/pw); done";
    daemon.signal(rustix::process::Signal::STOP);
    docker(engine, &["exec", "shop", "sh", "-c", flood]).assert_ok();
    fs::read(&paths[1]).unwrap();
    daemon.signal(rustix::process::Signal::CONT);

    let audit = |secret| node.coffer(&["audit", "reads", secret]);
    wait_until("the flood leaves a gap", || audit("shop-pw").stderr.contains("did not report"));
    let other = audit("bank-pw");
    assert!(other.stdout.contains("host process"), "{other:?}");
    assert!(!other.stderr.contains("did not report"), "{other:?}");
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn open_old_files_stop_new_versions_but_no_rollback_or_removal() {
    let engine = &Engine::for_test();
    let budget = ("COFFERD_TASK_DATA_MEMORY".to_owned(), (32 << 20).to_string());
    let node = &node_for_engine(engine).with_environment(vec![budget]);
    let _daemon = node.start_cluster();
    let big = |number: usize| format!("{number}\n{}", "x".repeat(400 << 10));
    node.create_secret("big", big(0).as_bytes());
    node.create_secret("pw", b"one");
    node.create_secret("spare", b"one");
    write(node, "secret rotate pw -", "two");
    node.create_secret("mode", b"one");
    write(node, "secret rotate mode -", "two");
    write(
        node,
        "config create --template-driver golang both -",
        r#"{{secret "mode"}} {{secret "big"}}"#,
    );
    let template = "--secret mode --config source=both,target=both";
    run(node, &format!("volume create shop --secret big --secret pw --secret spare {template}"));
    run(node, "volume create bank --secret big --secret pw");
    start_reader(engine, "bank", "");

    for name in ["hoarder", "bystander"] {
        let mount = "volume-driver=coffer,src=shop,dst=/run/secrets";
        let line = format!("run -d --network=none --name {name} --mount {mount} box:1 sleep 999");
        docker(engine, &words(&line)).assert_ok();
    }
    let read = |container, file: &str| {
        let path = format!("/run/secrets/{file}");
        docker(engine, &["exec", container, "busybox", "head", "-n1", &path])
            .stdout
            .trim()
            .to_owned()
    };
    let refusal = || warning(node, "cannot be updated");

    // The limit is 4 MiB, and up to as much again is kept for a moment in any case.
    let mut version = 0;
    while refusal().is_none() {
        assert!(version < 25, "old files are not limited");
        let hold = "exec 3</run/secrets/big; sleep 999 >/dev/null 2>&1 &";
        docker(engine, &["exec", "hoarder", "sh", "-c", hold]).assert_ok();

        version += 1;
        write(node, "secret rotate big -", &big(version));
        wait_until("the volume has the version, or refuses it", || {
            read("bystander", "big") == version.to_string() || refusal().is_some()
        });
    }

    let status = node.coffer(&["status"]).stdout;
    assert!(status.contains("container hoarder keeps"), "{status}");
    assert_eq!(read("bystander", "big"), (version - 1).to_string());
    wait_until("another volume has the version", || read("bank", "big") == version.to_string());

    node.coffer(&words("secret rollback pw")).assert_ok();
    wait_until("the rollback arrives", || read("bystander", "pw") == "one");
    node.coffer(&words("volume update --detach --secret-rm spare shop")).assert_ok();
    wait_until("the file is gone", || read("bystander", "spare").is_empty());

    // This template's other input has a version that was refused.
    node.coffer(&words("secret rollback mode")).assert_ok();
    wait_until("the template is rolled back", || read("bystander", "both").starts_with("one"));

    docker(engine, &words("rm -f hoarder")).assert_ok();
    write(node, "secret rotate big -", &big(99));
    wait_until("the volume gets versions again", || read("bystander", "big") == "99");
}
