//! Runs every line of the tutorial and of the README's section, with Debian's PostgreSQL and Redis.

use coffer_tests::packages::debian_image;
use coffer_tests::wait_until;

use super::*;
use crate::engine::tutorial::{output_matches, parse_guide};
use crate::volumes::compose::node_for_engine;

/// Imitates the three official images. The web server only waits.
const ENTRYPOINT: &str = r#"#!/bin/sh -e
[ "$1" != redis-server ] || exec "$@"
[ "$POSTGRES_PASSWORD" ] || { trap exit TERM; sleep 1000 & wait; }

as_postgres='setpriv --reuid postgres --regid postgres --clear-groups'
mkdir -p /var/run/postgresql "$PGDATA" && chown postgres: /var/run/postgresql "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >/dev/shm/password
  $as_postgres initdb --auth-local=trust --auth-host=scram-sha-256 --pwfile=/dev/shm/password --no-sync
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec $as_postgres postgres -c listen_addresses='*'
"#;

const BUILD: &str = r#"
tar -cC "$root" . | docker import - base
cp -R "$etc" etc && chmod +x entrypoint
printf '%s\n' 'FROM base' 'COPY etc /etc' 'COPY entrypoint /' 'ENTRYPOINT ["/entrypoint"]' \
  'ENV PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin PGDATA=/var/lib/postgresql/data' >Dockerfile
docker build -t nginx:1.27 -t postgres:15 -t redis:7 .
rm -r etc entrypoint Dockerfile"#;

/// Logs in to both servers as the web app would.
const LOG_IN: &str = r#"docker compose exec -T web sh -c '
    psql "$DATABASE_URL" -Atc "SELECT 1" && redis-cli --no-auth-warning -u "$REDIS_URL" ping'"#;

fn guide(name: &str) -> String {
    fs::read_to_string(binaries::source_tree().join(name)).unwrap()
}

/// Writes the tutorial's files, and builds its images.
fn tutorial_app<'a>(engine: &'a Engine, node: &'a Node) -> App<'a> {
    let app = App::new(engine, node, USUAL);
    let packages = ["dash", "coreutils", "util-linux", "postgresql", "redis-server"];
    let root = debian_image("image-tutorial", &packages);
    let etc = binaries::source_tree().join("tests/stacks/image/etc");
    app.write("entrypoint", ENTRYPOINT);
    app.output(&format!("root='{}' etc='{}'{BUILD}", root.display(), etc.display()));

    let (commands, file) = parse_guide(&guide("docs/tutorials/compose-app.md"));
    let dotenv = commands.iter().find(|command| command.line == "cat .env").unwrap();
    app.write("compose.yml", &file);
    app.write(".env", &dotenv.expected.join("\n"));
    app
}

/// Answers a command's questions, and points it at the test's engine.
fn adapt(app: &App<'_>, line: &str) -> String {
    let dir = app.engine.dir().display();
    let flags = format!("--yes --no-backup --config-file {dir}/daemon.json --pid-file {dir}/pid");
    line.replace("systemctl start coffer", "true")
        .replace("import compose", &format!("import compose {flags}"))
        .replace("export compose", "export compose --yes")
        .replace("compose exec web", "compose exec -T web")
}

fn wait_for_logins(app: &App<'_>) {
    wait_until("the web app can log in", || app.run(LOG_IN).stdout == "1\nPONG\n");
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn compose_tutorial_works_as_written() {
    let engine = Engine::with_networks();
    let node = node_for_engine(&engine);
    let _daemon = node.start();
    let app = tutorial_app(&engine, &node);

    let mut variables = "export EDITOR='sed -i s/=info/=debug/'".to_owned();
    for command in parse_guide(&guide("docs/tutorials/compose-app.md")).0 {
        let line = adapt(&app, &command.line);
        if line.starts_with("password=") {
            variables += &app.output(&format!("{line}; echo \" password=$password\""));
            continue;
        }

        let run = app.run(&format!("{variables}\n{line}"));
        assert!(run.code == Some(0) && output_matches(&run, &command.expected), "{line}: {run:?}");
        if line.contains("up -d") || line.contains("--wait") {
            wait_for_logins(&app);
        }
    }
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn readme_moves_a_compose_app() {
    let engine = Engine::with_networks();
    let node = node_for_engine(&engine);
    let _daemon = node.start();
    let app = tutorial_app(&engine, &node);
    app.output("docker compose up -d");

    let readme = guide("README.md");
    let section = readme.split("\n## ").find(|section| section.starts_with("Move a Compose app"));
    for block in section.unwrap().split("```sh\n").skip(1) {
        app.output(&adapt(&app, block.split("```").next().unwrap()));
        if !app.read(".env").contains("horse") {
            wait_for_logins(&app);
        }
    }
    assert!(!app.output("docker compose exec -T web env").contains("battery-staple"));
}
