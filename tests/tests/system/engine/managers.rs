//! Tests the container image, with the Compose file that starts three dedicated managers.

use std::path::Path;
use std::process::Command;

use coffer_tests::binaries::{programs, source_tree};
use coffer_tests::engine::{Engine, docker};
use coffer_tests::{Run, Scratch, wait_until_none};

use crate::volumes::compose::{new_compose, node_for_engine};

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn managers_in_containers_serve_a_worker_and_survive_down_and_up() {
    let engine = Engine::with_networks();
    let worker = node_for_engine(&engine).on_host(engine.hosts(), 0);
    let _daemon = worker.start();

    let scratch = Scratch::new();
    let try_run = |script: &str| {
        let functions = format!(
            r#"compose() {{ {} -f packaging/compose.yml "$@"; }}
            on() {{ name=coffer-manager-$1-1; shift; docker exec -i $name coffer "$@"; }}"#,
            new_compose()
        );
        let client = docker();
        let dirs = [Path::new(client.get_program()).parent().unwrap(), programs()];

        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("{functions}\n{script}")]).current_dir(source_tree());
        shell
            .env("PATH", format!("{}:{}:/usr/bin:/bin", dirs[0].display(), dirs[1].display()))
            .env("HOME", scratch.dir())
            .env("DOCKER_HOST", format!("unix://{}", engine.socket().display()))
            .env("COFFER_HOST", format!("unix://{}", worker.socket().display()));
        // The engine may not be allowed to raise its own limit.
        let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock).maximum;
        shell.envs(limit.map(|bytes| ("COFFER_MEMLOCK", bytes.to_string())));
        Run::execute(&mut shell, b"")
    };
    let run = |script: &str| {
        let run = try_run(script);
        assert_eq!(run.code, Some(0), "{script}: {run:?}");
        run.stdout
    };
    let wait_for = |script: &str| {
        wait_until_none(script, || {
            Vec::from_iter(Some(try_run(script)).filter(|run| run.code != Some(0)))
        });
    };

    run(&format!("docker load -i $(packaging/image {} ~/image.tar)", programs().display()));
    let tag = format!("coffer:{}", env!("CARGO_PKG_VERSION"));
    run(&format!("docker run --rm {tag} coffer version"));
    run(&format!("! docker run --rm {tag} coffer version --check"));

    run("compose up -d --wait; on 1 cluster init");
    let join =
        |role| format!("cluster join --token $(on 1 cluster join-token -q {role}) 172.30.77.11");
    run(&format!("on 2 {0}; on 3 {0}; coffer {1} --volumes", join("manager"), join("worker")));

    run("printf one | on 2 secret create pw -; on 3 volume create app --secret pw --all-nodes");
    let mount = "--mount volume-driver=coffer,src=app,dst=/run/secrets";
    run(&format!("docker run -d --name app --network none {mount} box:1 sleep 1000"));
    assert_eq!(run("docker exec app cat /run/secrets/pw"), "one");

    let status = run("cat /proc/$(docker inspect -f {{.State.Pid}} coffer-manager-1-1)/status");
    assert!(status.contains("Uid:\t65532") && status.contains("CapBnd:\t0000000000000000"));
    assert!(!status.contains("VmLck:\t       0 kB"), "{status}");

    run("compose down; compose up -d --wait");
    wait_for("on 1 status | grep Healthy");
    run("printf two | on 1 secret rotate pw -");
    wait_for("test $(docker exec app cat /run/secrets/pw) = two");
}
