//! Moves projects in the shapes that popular apps have. Each value that must move contains "hush".

use std::os::unix::fs::MetadataExt as _;

use super::*;
use crate::volumes::compose::node_for_engine;
use crate::volumes::variables::assert_not_on_disk;

const DOTENV: &str = r#"# The app's settings
COMPOSE_PROJECT_NAME=store
export DB_PASSWORD=hush-db # for both
DB_USER=shop
DB_URL=postgres://${DB_USER}:${DB_PASSWORD}@db/shop
CACHE_PASSWORD='hush-$cache'
ODD="hush \"a\" 'b' $$c \\ ä€
second line"
PASSED=hush-passed
BLANK=
TAG=1
LIMIT=64m
SPLIT='one two'
PROBE_TOKEN=only-checked
FILE_TOKEN=copied
INDIRECT=${FILE_TOKEN}
LABELED=blue
SIDE=side
"#;

const PROJECT: &str = r#"
include: [parts/extra.yml]
services:
  whole: {<<: *app, env_file: .env}
  layered:
    <<: *app
    env_file: [env/one.env, env/two.env, {path: missing.env, required: false}, "${SIDE:-none}.env"]
    environment: {SHADOWED: local, BLANK: "${BLANK:-fallback}"}
  db:
    <<: *app
    image: app:${TAG}
    mem_limit: ${LIMIT}
    read_only: true
    labels: ["color=${LABELED}"]
    volumes: ["${DATA:-./env}:/data:ro"]
    environment:
      - POSTGRES_PASSWORD=${DB_PASSWORD:?set it}
      - URL=postgres://${DB_USER:-root}:${DB_PASSWORD}@db
      - PASSED
      - UNSET
  cache:
    <<: *app
    command: ["--requirepass", "${CACHE_PASSWORD}", "${ODD}"]
    healthcheck: {test: ["CMD", "sh", "-c", "test \"$$0\" = \"hu\"'sh-$$cache'", "${CACHE_PASSWORD}"], interval: 200ms}
  client:
    <<: *app
    command: --password ${DB_PASSWORD} ${SPLIT}
    depends_on: {cache: {condition: service_healthy}}
    healthcheck: {test: "test ${PROBE_TOKEN}"}
  tool:
    profiles: [tools]
    extends: {file: parts/base.yml, service: base}
  files: {<<: *app, secrets: [token]}
  plain: {<<: *app, environment: {ADMIN_PASSWORD: "${UNSET:-default}"}}
  reader: {<<: *app, env_file: read.env, volumes: ["./read.env:/app/.env"]}
secrets:
  token: {environment: INDIRECT}
"#;

const FILES: [(&str, &str); 10] = [
    ("app.conf", DOTENV),
    ("compose.yml", PROJECT),
    ("compose.override.yml", "services: {db: {environment: {EXTRA: '${PASSED}'}}}"),
    ("parts/base.yml", "services: {base: {<<: *app, env_file: ../env/one.env}}"),
    ("parts/extra.yml", "services: {included: {<<: *app, environment: {A: '${PASSED}'}}}"),
    ("env/one.env", "SAME=hush-one\r\nDB_PASSWORD=hush-db\r\n"),
    ("env/two.env", "SAME=hush-two\nSHADOWED=hush-shadowed\nBOTH=${SAME}+${PASSED}"),
    ("side.env", "SIDE_KEY=hush-side\n"),
    ("read.env", "JWT=read-from-the-file\n"),
    ("backup.sh", ". ./app.conf"),
];

fn move_every_shape(compose_version: &str) {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    prepare(&engine, &node);

    let app = App::new(&engine, &node, compose_version);
    FILES.iter().for_each(|(name, text)| app.write(name, text));
    app.output("ln -s app.conf .env; chown 1000:1001 app.conf; chmod 640 app.conf");
    let before = app.start("docker compose");

    let dry_run = app.output(&format!("{IMPORT} --dry-run"));
    assert!(
        app.read(".env") == DOTENV && app.output("coffer secret ls -q").is_empty(),
        "{dry_run}"
    );

    let report = app.output(IMPORT);
    for (name, reason) in [
        ("COMPOSE_PROJECT_NAME", "a setting of Compose"),
        ("DB_URL", "refers to other variables"),
        ("TAG", "db uses it in image:"),
        ("LIMIT", "a port, a path, a number"),
        ("SPLIT", "splits or unquotes it in the command: of client"),
        ("PROBE_TOKEN", "only in its health check"),
        ("FILE_TOKEN", "docs/how-to/docker.md"),
        ("LABELED", "db uses it in labels:"),
        ("SIDE", "names an env file"),
        ("JWT", "a service mounts its file"),
        ("ADMIN_PASSWORD", "come from a Compose file or a default"),
        ("look like secrets", "PROBE_TOKEN, FILE_TOKEN"),
        ("rotate them together", "prod/shop/DB_PASSWORD, prod/shop/env/one.env/DB_PASSWORD"),
        ("service db mounts", "env/two.env"),
        ("backup.sh", "will see placeholders in .env"),
        ("These restart", "cache, client, db, included, layered, tool, whole"),
        ("old values", "in Git"),
    ] {
        let is_reported = report.lines().any(|line| line.contains(name) && line.contains(reason));
        assert!(is_reported, "{name}: {report}");
    }

    assert_eq!(app.start("docker compose"), before);
    let visible = "cat .env env/* side.env; docker compose --profile '*' config; docker inspect $(docker ps -q)";
    assert!(!(report + &app.output(visible)).contains("hush"));

    let dotenv = app.path("app.conf").metadata().unwrap();
    assert_eq!((dotenv.uid(), dotenv.gid(), dotenv.mode() & 0o777), (1000, 1001, 0o640));
    assert!(app.path(".env").is_symlink() && app.read(".env").contains("}\" # for both\n"));

    // No container can reach a value that it does not name.
    assert_eq!(app.output("docker compose exec -T db busybox find /.coffer -type f"), "");
    let holders = app.output("coffer volume ps --format '{{.Name}} {{.Secrets}}' | grep cache");
    assert_eq!(holders, "store-cache-1 prod/shop/CACHE_PASSWORD@1, prod/shop/ODD@1\n");

    app.output("printf written-later | coffer secret rotate --wait prod/shop/side.env/SIDE_KEY -");
    assert!(app.output("docker compose exec -T layered busybox env").contains("=written-later"));
    assert_not_on_disk(&engine, &node, "written-later");
    app.output("coffer secret rollback --wait prod/shop/side.env/SIDE_KEY");

    app.output("coffer export compose --yes");
    assert_eq!(app.start("docker compose"), before);
    let remains = "docker inspect -f '{{.HostConfig.Runtime}} {{.Config.Volumes}}' $(docker ps -q); ls; cat .env";
    assert!(!app.output(remains).contains("coffer"), "{}", app.output(remains));
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn every_shape_moves_with_the_oldest_compose() {
    move_every_shape(OLDEST);
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn every_shape_moves_with_compose_2_40() {
    move_every_shape(USUAL);
}

#[test]
#[ignore = "needs Compose 5: run .ci/interop docker"]
fn every_shape_moves_with_the_newest_compose() {
    move_every_shape(NEWEST);
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn flags_select_the_project_and_the_command_is_printed() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    prepare(&engine, &node);

    let app = App::new(&engine, &node, USUAL);
    app.write("deploy/prod.yml", "services: {web: {<<: *app, command: ['${A}', '${B}']}}");
    app.write("prod.env", "A=hush\nB=plain\n");
    let flags = "-p live --env-file prod.env -f deploy/prod.yml";
    let before = app.start(&format!("docker compose {flags}"));

    let run = app.run(&format!("{IMPORT} {flags} --keep B --no-restart web --format json"));
    let command = format!("docker compose {flags} -f deploy/compose.coffer.yml");
    assert!(run.stderr.contains(&format!("  {command} up -d")), "{run:?}");
    let rows = run.stdout.lines().map(|line| serde_json::from_str(line).unwrap());
    let results: Vec<_> = rows.map(|row: serde_json::Value| row["Result"].clone()).collect();
    assert_eq!(results, ["new", "stays"]);

    // A repeated import remembers the choices.
    app.output(&format!("{IMPORT} {flags}"));
    assert_eq!(app.start(&command), before);
    assert!(app.read("prod.env").ends_with("}\"\nB=plain\n"));
    assert!(!app.read("deploy/compose.coffer.yml").contains("on-rotation"));

    app.write("ports.yml", "services: {web: {labels: [a=b]}}");
    app.start(&format!("{command} -f ports.yml"));
    assert_refused(app.run(&format!("{IMPORT} {flags}")), "ports.yml too: pass the same -f flags");
}
