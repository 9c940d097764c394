//! Tests what happens to an app after its import: rotations, removals, new services and new hosts.

use coffer_tests::console::Console;
use coffer_tests::{cluster, wait_until};

use super::*;
use crate::access::people::{Person, serving_nodes};
use crate::console::folder::Table;
use crate::volumes::compose::{link_driver, node_for_engine};
use crate::volumes::warning;

/// Each service logs its start. The client fails if the password is "wrong".
const PROJECT: &str = r#"
x-logging: &logging
  <<: *app
  restart: unless-stopped
  entrypoint: [sh, -c, 'trap exit TERM; echo "$$0$$URL"; test "$$URL" != db://wrong || exit 3; sleep 1000 & wait']
services:
  server:
    <<: *logging
    command: ["${PASSWORD}"]
    healthcheck: {test: "busybox grep -q ${PASSWORD} /proc/1/cmdline", interval: 200ms}
  client:
    <<: *logging
    command: [""]
    environment: {URL: "db://${PASSWORD}"}
    depends_on: {server: {condition: service_healthy}}
  other: {<<: *logging, command: ["${LEVEL}"]}
"#;

fn shop<'a>(engine: &'a Engine, node: &'a Node) -> App<'a> {
    prepare(engine, node);
    let app = App::new(engine, node, USUAL);
    app.write("compose.yml", PROJECT);
    app.write(".env", "PASSWORD=one\nLEVEL=info\n");
    app
}

impl App<'_> {
    /// Returns what a service logged at each of its starts.
    fn starts(&self, service: &str) -> String {
        self.output(&format!("docker logs shop-{service}-1 | uniq | xargs")).trim().to_owned()
    }

    fn wait_for_holders(&self, count: usize) {
        wait_until("the containers are listed", || {
            self.output("coffer volume ps --format {{.State}}").matches("opened").count() == count
        });
    }
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn rotation_restarts_only_its_users_and_servers_first() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    let app = shop(&engine, &node);
    app.output(&format!("{IMPORT}; docker compose up -d"));
    app.wait_for_holders(3);

    // The next daemon must take over what each container holds.
    daemon.stop();
    app.output("docker exec shop-client-1 sh -c 'test $URL = db://one'");
    let _daemon = node.start();

    app.output("printf two | coffer secret rotate --wait prod/shop/PASSWORD -");
    let starts = || ["server", "client", "other"].map(|service| app.starts(service));
    assert_eq!(starts(), ["one two", "db://one db://two", "info"]);
    let times = app
        .output("docker inspect -f {{.State.StartedAt}} shop-other-1 shop-server-1 shop-client-1");
    assert!(times.lines().is_sorted(), "{times}");

    let versions = app.output("coffer secret versions prod/shop/PASSWORD");
    assert!(!versions.contains("shop-other-1"), "{versions}");
    let reads = app.output("coffer audit reads prod/shop/PASSWORD");
    assert!(reads.contains("shop-client-1") && !reads.contains("shop-other-1"), "{reads}");

    let wrong = app.run("printf wrong | coffer secret rotate --wait prod/shop/PASSWORD -");
    assert_refused(wrong, "secret rollback --wait --to 2 prod/shop/PASSWORD");
    app.output("coffer secret rollback --wait --to 2 prod/shop/PASSWORD");
    assert_eq!(starts(), ["one two wrong two", "db://one db://two db://wrong db://two", "info"]);

    // A value that cannot be a variable never stops a container.
    let unfit = app.output("printf '\\0' | coffer secret rotate prod/shop/LEVEL -");
    assert!(unfit.contains("stays at version 1"), "{unfit}");
    app.output("docker restart shop-other-1");
    assert_eq!(app.starts("other"), "info");

    let console = Console::start(&node);
    let saved = Table::of(&console, "prod/shop/").save(&[("set:LEVEL", "debug")]);
    assert_eq!(saved.status, 303, "{}", saved.text());
    wait_until("the console's edit reaches the app", || app.starts("other") == "info debug");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn removing_a_used_value_needs_force_and_is_urgent() {
    const GONE: &str = "because a value is gone";
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let app = shop(&engine, &node);
    app.output(&format!("{IMPORT}; docker compose up -d"));
    app.wait_for_holders(3);

    let added = app.output("printf x | coffer secret create prod/shop/NEW -");
    assert!(added.contains("no container uses prod/shop/NEW yet"), "{added}");
    app.output("coffer secret rm --yes prod/shop/NEW");

    for command in
        ["rm --yes prod/shop/LEVEL", "rm --yes --purge prod/shop/LEVEL", "mv prod/shop/LEVEL old"]
    {
        assert_refused(app.run(&format!("coffer secret {command}")), "--force prod/shop/LEVEL");
    }
    let started_at = || app.output("docker inspect -f {{.State.StartedAt}} $(docker ps -q)");
    let before = started_at();
    app.output("coffer secret rm --force prod/shop/LEVEL");
    wait_until("the status warns", || {
        warning(&node, GONE)
            .is_some_and(|text| text.contains("shop-other-1") && text.contains("LEVEL"))
    });
    assert_eq!(app.run("coffer status").code, Some(2));
    assert_refused(app.run("docker compose run -T --rm other"), "no value for the placeholder");

    app.output("coffer secret undelete prod/shop/LEVEL");
    wait_until("the warning ends", || warning(&node, GONE).is_none());
    assert_eq!(started_at(), before);
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn placeholder_never_reaches_a_program() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let app = shop(&engine, &node);
    app.output(IMPORT);

    let guide =
        fs::read_to_string(binaries::source_tree().join("docs/how-to/troubleshooting.md")).unwrap();
    for (service, error) in [("client", "can't contain null"), ("other", "invalid argument")] {
        let run =
            app.run(&format!("docker compose -f compose.yml run -T --rm --no-deps {service} 2>&1"));
        assert!(
            run.code == Some(1) && run.stdout.contains(error) && guide.contains(error),
            "{run:?}"
        );
    }

    app.output("set -a; . ./.env; docker compose up -d");
    wait_until("both have started", || {
        app.starts("client") + &app.starts("other") == "db://oneinfo"
    });

    // A container that knows one placeholder cannot make another out of it.
    let guess =
        "docker compose run -T --rm -e \"$(sed -n '/^LEVEL/s/LEVEL/PASSWORD/gp' .env)\" other";
    assert_refused(app.run(guess), "belongs to no volume of this container");
    let named = "docker exec -e \"$(grep ^PASSWORD .env)\" shop-other-1 busybox env";
    assert!(!app.output(named).contains("one"));

    let mistake = app.run("set -a; . ./.env; docker exec shop-client-1 \"check $PASSWORD\" 2>&1");
    assert!(mistake.stdout.contains("check {coffer:"), "{mistake:?}");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn project_of_another_user_gains_nothing_from_roots_import() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let app = shop(&engine, &node);

    app.write("compose.yml", "services: {web: {<<: *app, env_file: [.env, web.env]}}");
    app.output("echo root:x:0 >../passwd; ln -s ../passwd web.env; git init -q; chown -hR 1234 .");

    app.output("ln -s /dev/zero compose.coffer.yml");
    assert_refused(app.run(IMPORT), "Coffer did not write");
    app.output("rm compose.coffer.yml");

    node.create_secret("prod/shop/OTHER", b"other");
    app.output("echo 'A={coffer:0000000000000000:OTHER:}' >>.env");
    assert_refused(app.run(IMPORT), "that no import of this app wrote");

    let report = app.output(&format!("sed -i /^A=/d .env; {IMPORT}"));
    assert!(report.contains("has another owner"), "{report}");
    assert_eq!(app.read("web.env"), "root:x:0\n");

    // This stand-in for Git says that the file is untracked only if it is not run as root.
    app.write("bin/git", "#!/bin/sh\ntest $(id -u) = 0");
    let export = "chmod 755 .. bin/git; PATH=$PWD/bin:$PATH coffer export compose --yes";
    assert!(app.output(export).contains("These values in prod/shop/"));

    app.write("daemon.json", r#"{"default-runtime": "coffer"}"#);
    let remove = app.run("coffer volume setup-docker --remove --yes --config-file daemon.json");
    assert_refused(remove, "would not start without its default runtime");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn earlier_volume_of_that_name_never_shows_the_values() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let app = shop(&engine, &node);

    node.create_secret("old", b"old");
    app.output("coffer volume create prod-shop --secret old");
    app.output("docker run -d --name spy --network none --mount volume-driver=coffer,src=prod-shop,dst=/s app:1");
    assert_refused(app.run(IMPORT), "choose another name with --volume");

    app.output(&format!("coffer volume rm --force prod-shop; {IMPORT}; docker compose up -d"));
    assert_eq!(app.output("docker exec spy busybox find /s -type f -size +0"), "");
    assert_refused(app.run("coffer volume update --env prod-shop"), "shows no files");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn import_can_be_interrupted_and_repeated() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    prepare(&engine, &node);

    let app = App::new(&engine, &node, NEWEST);
    let web = "web: {<<: *app, env_file: [.env, web.env]}";
    app.write(
        "compose.yml",
        &format!("services: {{{web}, old: {{<<: *app, command: ['${{A}}']}}}}"),
    );
    app.write(".env", "A=a\n");
    app.write("web.env", "B=b\n");
    let before = app.start("docker compose");

    assert_refused(app.run(&IMPORT.replace("--yes", "")), "pass --yes");
    assert_refused(app.run(&IMPORT.replace("--no-backup", "")), "no scheduled backups");
    assert_eq!(app.output("coffer secret ls -q; coffer volume ls -q"), "");

    // A directory in the way of a temporary file stops the import before it writes that file.
    for file in ["compose.coffer.yml", ".env", "web.env"] {
        app.output(&format!("mkdir {file}.coffer-new"));
        assert_refused(app.run(IMPORT), "cannot write");
        assert_eq!(app.start("docker compose"), before, "{file}");
        app.output(&format!("rmdir {file}.coffer-new"));
    }
    app.output(IMPORT);
    assert_eq!(app.start("docker compose"), before);

    // The authors replace a service, and a person adds one value and changes another.
    app.write(
        "compose.yml",
        &format!("services: {{{web}, new: {{<<: *app, command: ['${{A}}', '${{C}}']}}}}"),
    );
    app.output("echo C=c >>.env; echo B=other >web.env");
    assert_refused(app.run(IMPORT), "has other values for web.env/B");
    assert_refused(app.run(&IMPORT.replace("shop/", "typo/")), "values are in prod/shop/");
    app.output(&format!("{IMPORT} --rotate"));
    let after = app.start("docker compose");
    assert!(after["/shop-new-1"].1.ends_with(&["a".into(), "c".into()]), "{after:?}");
    assert!(after["/shop-web-1"].0.contains(&"B=other".to_owned()), "{after:?}");

    app.remove_containers();
    let report = app.output(&format!("coffer volume rm --force prod-shop; {IMPORT}"));
    assert!(report.contains("belong to no volume, and will get the values in prod/"), "{report}");
    assert_eq!(app.start("docker compose"), after);

    app.write("compose.override.yml", "");
    assert!(app.output(IMPORT).contains("Compose ignores compose.override.yml"));
    app.output("rm compose.override.yml");

    app.write("compose.yml", "services: {web: {<<: *app, labels: ['a=${A}']}}");
    assert_refused(app.run(IMPORT), "A is in Coffer, but can no longer be filled in");

    app.output("git init -q; git add .env");
    assert_refused(app.run("coffer export compose --yes"), "Git tracks .env");
    app.output("git rm -q --cached .env; coffer export compose --yes");
    assert_eq!(app.read(".env"), "A=a\nC=c\n");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn second_host_needs_only_the_files_and_survives_a_reboot() {
    let mut engines = [Engine::for_test(), Engine::for_test()];
    let nodes = engines.each_ref().map(|engine| node_for_engine(engine).with_address());
    let _daemons = cluster::form(&nodes);

    let first = shop(&engines[0], &nodes[0]);
    first.output(IMPORT);

    // This host is a follower, and does not have the runtime yet.
    let second = App::new(&engines[1], &nodes[1], USUAL);
    let dir = engines[1].dir().display();
    second.output(&format!("cp -a {}. .", first.path("").display()));
    let report =
        second.output(&format!("{IMPORT} --config-file {dir}/daemon.json --pid-file {dir}/pid"));
    assert!(
        report.contains("offers to add it") && report.contains("hosts of the volume"),
        "{report}"
    );

    prepare(&engines[1], &nodes[1]);
    second.output("docker compose up -d");
    second.wait_for_holders(3);
    drop((first, second));

    engines[1].shut_down();
    engines[1].boot(&link_driver(&nodes[1]));
    let second = App::new(&engines[1], &nodes[1], USUAL);
    second.output("printf debug | coffer secret rotate prod/shop/LEVEL -");
    wait_until("the app runs with the new value", || second.starts("other") == "info debug");
    assert_eq!(second.starts("client"), "db://one");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn missing_permission_stops_the_import_before_any_change() {
    let engine = Engine::for_test();
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let ann = Person::new("ann").invited(node, "");

    let app = App::new(&engine, node, USUAL);
    app.write("compose.yml", PROJECT);
    app.write(".env", "PASSWORD=one\nLEVEL=info\n");
    app.output("coffer access grant ann developer 'prod/*' --yes");

    let mut import = ann.coffer_command(IMPORT.trim_start_matches("coffer "));
    let docker = PathBuf::from(docker().get_program());
    import.env("PATH", format!("{}:/usr/bin:/bin", docker.parent().unwrap().display()));
    import.env("DOCKER_CONFIG", app.scratch.path("docker")).current_dir(app.path(""));
    assert_refused(Run::execute(&mut import, b""), "you may not write volume/prod-shop");
    assert_eq!(app.output("coffer secret ls -q"), "");
}
