//! Deploys realistic Compose files (`tests/stacks`) with images built from Debian's WordPress,
//! MariaDB, PostgreSQL, Apache and nginx.
//!
//! `.ci/long stacks`

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use coffer_tests::engine::Engine;
use coffer_tests::packages::debian_image;
use coffer_tests::scratch::random_name;
use coffer_tests::{Node, Run, binaries, http, wait_until_none};

use crate::secrets::environments::import_and_wait;
use crate::volumes::compose::{new_compose, node_for_engine, run_script};
use crate::volumes::variables::{assert_not_on_disk, set_up_runtime};

/// The packages that the entry point scripts need.
const TOOLS: [&str; 6] = ["dash", "coreutils", "sed", "grep", "util-linux", "hostname"];
const BASES: [(&str, &[&str]); 4] = [
    ("mariadb", &["mariadb-server"]),
    ("postgres", &["postgresql"]),
    ("php", &["apache2", "libapache2-mod-php", "php-mysql", "php-pgsql", "wordpress"]),
    ("nginx", &["nginx"]),
];
/// The name of each image, its base, and the signal that stops its program.
const IMAGES: [(&str, &str, &str); 5] = [
    ("mariadb", "mariadb", "SIGTERM"),
    ("postgres", "postgres", "SIGINT"),
    ("php", "php", "SIGWINCH"),
    ("wordpress", "php", "SIGWINCH"),
    ("nginx", "nginx", "SIGQUIT"),
];
const PASSWORD: &str = "correct-horse";
/// The form data for WordPress's installer.
const INSTALL: &str = "weblog_title=Shop&user_name=admin&admin_email=admin@example.com\
    &admin_password=a-b-c-d-e&admin_password2=a-b-c-d-e";

/// A directory in `tests/stacks`. The test updates the stack by replacing `alpha` with `beta` in
/// its files.
struct Stack {
    name: &'static str,
    page: &'static str,
    /// The text that the page must contain before and after the update.
    expected_texts: [&'static [&'static str]; 2],
}

const STACKS: [Stack; 3] = [
    Stack {
        name: "wordpress",
        page: "/?rest_route=/",
        expected_texts: [
            &["\"name\":\"Shop\"", "alpha.example"],
            &["\"name\":\"Shop\"", "beta.example"],
        ],
    },
    Stack {
        name: "postgres",
        page: "/",
        expected_texts: [&["stored alpha, now alpha"], &["stored alpha, now beta"]],
    },
    Stack {
        name: "nginx",
        page: "/",
        expected_texts: [
            &["release alpha, a key of 13 bytes"],
            &["release beta, a key of 13 bytes"],
        ],
    },
];

/// A manager, its Docker engine, and the Docker client that deploys the stacks.
struct Machine<'a> {
    engine: &'a Engine,
    node: &'a Node,
    client: &'static str,
}

fn files() -> PathBuf {
    binaries::source_tree().join("tests/stacks")
}

#[track_caller]
fn run_ok(command: &mut Command) -> String {
    let run = Run::execute(command, b"");
    assert_eq!(run.code, Some(0), "{command:?}: {run:?}");
    run.stdout
}

/// Runs Docker's client directly against the engine.
fn docker(engine: &Engine, line: &str) -> String {
    let host = format!("unix://{}", engine.socket().display());
    run_ok(engine.client().env("DOCKER_HOST", host).current_dir(files()).args(line.split(' ')))
}

fn wait_empty(description: &str, list: impl Fn() -> String) {
    wait_until_none(description, || list().lines().map(str::to_owned).collect());
}

fn build_images(engine: &Engine) {
    for (name, packages) in BASES {
        let root = debian_image(&format!("image-{name}"), &[&TOOLS, packages].concat());
        let mut import = Command::new("sh");
        import.args(["-ec", r#"tar -c . | "$0" -H "unix://$1" import - "base/$2""#]);
        import.arg(engine.client().get_program()).arg(engine.socket()).arg(name);
        run_ok(import.current_dir(root));
    }
    for (name, base, signal) in IMAGES {
        let args = format!("BASE=base/{base} --build-arg NAME={name} --build-arg SIGNAL={signal}");
        docker(engine, &format!("build --tag {name}:debian --build-arg {args} image"));
    }
}

impl Stack {
    /// Writes the stack's files with `alpha` replaced by `release`, along with its secret files.
    fn write(&self, dir: &Path, release: &str) {
        fs::create_dir_all(dir).unwrap();
        for file in fs::read_dir(files().join(self.name)).unwrap().flatten() {
            let text = fs::read_to_string(file.path()).unwrap().replace("alpha", release);
            fs::write(dir.join(file.file_name()), text).unwrap();
        }
        for secret in ["db_password.txt", "api_key.txt"] {
            fs::write(dir.join(secret), PASSWORD).unwrap();
        }
    }
}

impl Machine<'_> {
    /// Runs the client against Coffer's socket.
    fn run(&self, dir: &Path, line: &str) -> String {
        let host = format!("unix://{}", self.node.socket().display());
        let mut client = match self.client {
            "coffer" => self.node.coffer_command(&[]),
            _ => self.engine.client(),
        };
        run_ok(client.env("DOCKER_HOST", host).current_dir(dir).args(line.split(' ')))
    }

    /// Waits until the published port's response to this request contains all of `texts`.
    fn wait_for_response(&self, request: &str, body: &str, texts: &[&str]) {
        let address = format!("{}:8080", self.engine.address());
        let request = format!(
            "{request} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        wait_until_none(&format!("responses without {texts:?}"), || {
            let response = http::exchange(&address, request.as_bytes());
            let response = response.unwrap_or_else(|error| error.to_string());
            if texts.iter().all(|text| response.contains(text)) {
                return Vec::new();
            }
            vec![response, self.node.coffer(&["stack", "ps", "--no-trunc", "shop"]).stdout]
        });
    }

    fn run_lifecycle(&self, stack: &Stack) {
        let dir = self.node.scratch().path(&format!("{}-{}", self.client, stack.name));
        let run = |line: &str| self.run(&dir, line);
        let page = format!("GET {}", stack.page);

        stack.write(&dir, "alpha");
        run("stack deploy -c compose.yml shop");
        if stack.name == "wordpress" {
            self.wait_for_response("POST /wp-admin/install.php?step=2", INSTALL, &["Success!"]);
        }
        self.wait_for_response(&page, "", stack.expected_texts[0]);
        if stack.name == "nginx" {
            self.assert_logging(&dir);
        }

        stack.write(&dir, "beta");
        run("stack deploy -c compose.yml shop");
        wait_empty("old databases", || docker(self.engine, "ps -q -f label=release=alpha"));
        self.wait_for_response(&page, "", stack.expected_texts[1]);

        run("stack rm shop");
        for list_command in
            ["ps -a --format {{.Names}}", "network ls -f type=custom --format {{.Name}}"]
        {
            wait_empty(list_command, || docker(self.engine, list_command));
        }
        for kind in ["service", "secret", "config"] {
            wait_empty(kind, || run(&format!("{kind} ls --format {{{{.Name}}}}")));
        }

        // As in Docker, data outlives its stack.
        let volumes = docker(self.engine, "volume ls -q");
        assert_eq!(volumes.lines().count(), usize::from(stack.name != "nginx"), "{volumes}");
        docker(self.engine, "volume prune --force");
    }

    /// Asserts that the `logging:` options reached the engine and that `service logs` still works.
    fn assert_logging(&self, dir: &Path) {
        let config = |service: &str| {
            let ids = docker(self.engine, &format!("ps -q -f name=shop_{service}"));
            let container = ids.lines().next().expect("the container is running").to_owned();
            docker(self.engine, &format!("inspect -f {{{{.HostConfig.LogConfig}}}} {container}"))
        };
        assert_eq!(config("proxy"), "{json-file map[max-file:3 max-size:10m]}\n");
        assert!(config("app").starts_with("{local "), "{}", config("app"));
        coffer_tests::wait_until("nginx's access log appears", || {
            self.run(dir, "service logs shop_proxy").contains("\"GET / HTTP/1.0\" 200")
        });
    }
}

#[test]
#[ignore = "needs 3 GB of images: run .ci/long stacks"]
fn three_stacks_are_deployed_updated_and_removed() {
    let engine = Engine::with_networks();
    build_images(&engine);
    let node = Node::for_test().with_address();
    let node = node.with_environment(engine.environment());
    let daemon = node.start_cluster();
    for client in ["coffer", "docker"] {
        for stack in &STACKS {
            let start = Instant::now();
            println!("{client} stack deploy: {}", stack.name);
            Machine { engine: &engine, node: &node, client }.run_lifecycle(stack);
            println!("  deployed, updated and removed in {} s", start.elapsed().as_secs());
        }
    }
    daemon.stop();
}

#[test]
#[ignore = "needs 3 GB of images: run .ci/long stacks"]
fn wordpress_and_postgres_run_from_variables_alone() {
    let compose = new_compose();
    let engine = Engine::with_networks();
    build_images(&engine);
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    set_up_runtime(&engine, &node);
    let run = |line: &str| run_script(&node, &compose, &engine.socket(), line).assert_success();
    let password = random_name();
    let settings = fs::read_to_string(files().join("variables/settings.env")).unwrap();
    let settings = settings.replace(PASSWORD, &password);
    import_and_wait(&node, "prod/", &settings);
    run("coffer volume create shop --folder prod/ --env --allow WORDPRESS_CONFIG_EXTRA");
    let machine = Machine { engine: &engine, node: &node, client: "docker" };
    for stack in &STACKS[..2] {
        let file = files().join("variables/compose.yml");
        let project = format!("docker compose -f {} --profile {}", file.display(), stack.name);
        let page = format!("GET {}", stack.page);
        import_and_wait(&node, "prod/", &settings);
        run(&format!("{project} up -d --wait"));
        if stack.name == "wordpress" {
            machine.wait_for_response("POST /wp-admin/install.php?step=2", INSTALL, &["Success!"]);
        }
        machine.wait_for_response(&page, "", stack.expected_texts[0]);
        import_and_wait(&node, "prod/", &settings.replace("alpha", "beta"));
        machine.wait_for_response(&page, "", stack.expected_texts[1]);
        assert_not_on_disk(&engine, &node, &password);
        run(&format!("{project} down"));
    }
}
