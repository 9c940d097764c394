//! Compares the output of the unmodified Docker CLI against a Coffer manager and against a real
//! swarm.

use std::path::Path;
use std::process::Command;

use coffer_tests::engine::{Engine, docker};
use coffer_tests::{Node, Run, needs, packages, wait_until};

/// A Compose file with one service that reads two secrets.
const STACK: &str = "version: '3.7'\nservices:\n  web:\n    image: box:1\n    command: sleep 1000\n    \
    secrets: [one, {source: two, target: other, mode: 0400}]\n    deploy: {replicas: 1, labels: {team: x}}\n\
    secrets:\n  one: {file: ./one.txt}\n  two: {file: ./two.txt, labels: {a: b}}\n";

/// The two daemons under comparison, and the client.
struct Comparison<'a> {
    engine: &'a Engine,
    sockets: [String; 2],
    dir: &'a Path,
    /// This machine's hostname, which both daemons use.
    host: String,
}

/// Masks IDs, tokens, times and addresses, which differ between the daemons.
fn mask_variable_fields(text: &str) -> String {
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || "-:.+/=".contains(c);

    let mask = |word: &str| {
        let is_id = |word: &str| {
            word.len() == 25 && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
        };
        let is_time = word.len() > 18 && word.as_bytes()[4] == b'-' && word.as_bytes()[10] == b'T';
        let is_address = word.contains(':') && word.starts_with(|c: char| c.is_ascii_digit());
        match word {
            _ if is_time => "TIME".to_owned(),
            _ if word.starts_with("SWMTKN-") || word.starts_with("SWMKEY-") => "TOKEN".to_owned(),
            _ if is_address => "ADDRESS".to_owned(),
            _ => word
                .split('.')
                .map(|part| if is_id(part) { "ID" } else { part })
                .collect::<Vec<_>>()
                .join("."),
        }
    };

    let mut masked_text = String::new();
    let mut word = String::new();
    for c in text.chars().chain(['\n']) {
        if is_word_char(c) {
            word.push(c);
        } else {
            masked_text.push_str(&mask(&std::mem::take(&mut word)));
            masked_text.push(c);
        }
    }
    masked_text.replace("Invalid filter", "invalid filter")
}

impl Comparison<'_> {
    fn run(&self, socket: &str, args: &[&str], input: &str) -> Run {
        let mut docker = self.engine.client();
        docker.current_dir(self.dir).env("DOCKER_CONFIG", self.dir);
        docker.env("DOCKER_HOST", format!("unix://{socket}")).args(args);
        let Run { code, stdout, stderr } = Run::execute(&mut docker, input.as_bytes());
        Run { code, stdout: mask_variable_fields(&stdout), stderr: mask_variable_fields(&stderr) }
    }

    /// Runs a command against both daemons and records any difference.
    fn compare(&self, command: &str, input: &str, differences: &mut Vec<String>) {
        let expand = |word: &str| word.replace('~', " ").replace("HOST", &self.host);
        let args: Vec<String> = command.split(' ').map(expand).collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let [mut coffer, mut swarm] =
            self.sockets.each_ref().map(|socket| self.run(socket, &args, input));

        // A stack's objects are processed in random order.
        for run in [&mut coffer, &mut swarm] {
            if args[0] == "stack" {
                let mut lines: Vec<&str> = run.stdout.lines().collect();
                lines.sort_unstable();
                run.stdout = lines.join("\n");
            }
        }

        // An unset field may either be shown with its default or be omitted.
        for run in [&mut coffer, &mut swarm] {
            run.stdout =
                DEFAULTS.iter().fold(run.stdout.clone(), |text, default| text.replace(default, ""));
        }

        if coffer != swarm {
            let coffer = format!("{coffer:?}");
            let swarm = format!("{swarm:?}");
            let common_prefix =
                coffer.bytes().zip(swarm.bytes()).take_while(|(left, right)| left == right);
            let start = common_prefix.count().saturating_sub(80);
            let excerpt = |text: &str| text.chars().skip(start).take(500).collect::<String>();
            let coffer = excerpt(&coffer);
            let swarm = excerpt(&swarm);
            differences.push(format!("docker {command}\n  coffer: {coffer}\n  swarm:  {swarm}"));
        }
    }
}

#[test]
#[ignore = "needs Docker Swarm: run .ci/interop docker"]
fn docker_cli_output_matches_a_real_swarm() {
    let (engine, node) = node();
    let daemon = node.start();
    let dir = node.scratch().path("client");
    std::fs::create_dir(&dir).unwrap();
    for (file, text) in [("stack.yml", STACK), ("one.txt", "1"), ("two.txt", "2")] {
        std::fs::write(dir.join(file), text).unwrap();
    }
    let sockets = [node.socket(), engine.socket()].map(|path| path.to_str().unwrap().to_owned());
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap().trim().to_owned();
    let comparison = Comparison { engine: &engine, sockets, dir: &dir, host };
    let mut differences = Vec::new();
    let no_input = "";
    comparison.compare("secret ls", no_input, &mut differences);
    let node_ip = node
        .address()
        .and_then(|address| address.rsplit_once(':'))
        .expect("the node has an address")
        .0;
    for (socket, address) in comparison.sockets.iter().zip([node_ip.to_owned(), engine.address()]) {
        let init =
            comparison.run(socket, &["swarm", "init", "--advertise-addr", &address], no_input);
        assert!(init.stdout.contains("docker swarm join --token TOKEN ADDRESS"), "{init:?}");
    }
    for (command, input) in COMMANDS {
        comparison.compare(command, input, &mut differences);
    }
    let replicas = "service ls --format {{.Name}}:{{.Replicas}}:{{.Image}}:{{.Mode}}";
    wait_until("both clusters run the service", || {
        let args: Vec<&str> = replicas.split(' ').collect();
        comparison
            .sockets
            .iter()
            .all(|socket| comparison.run(socket, &args, no_input).stdout.contains("2/2"))
    });
    for (command, input) in LATER_COMMANDS {
        comparison.compare(command, input, &mut differences);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    daemon.stop();
}

const DEFAULTS: &[&str] = &[
    r#""UpdateConfig":{"Parallelism":1,"FailureAction":"pause","Monitor":5000000000,"MaxFailureRatio":0,"Order":"stop-first"},"#,
    r#""RollbackConfig":{"Parallelism":1,"FailureAction":"pause","Monitor":5000000000,"MaxFailureRatio":0,"Order":"stop-first"},"#,
    r#""RestartPolicy":{"Condition":"any","Delay":5000000000,"MaxAttempts":0},"#,
    r#""StopGracePeriod":10000000000,"#,
];

/// Each command with its standard input. A `~` stands for a space inside an argument.
const COMMANDS: &[(&str, &str)] = &[
    ("swarm init", ""),
    ("node ls --format {{.Status}}:{{.Availability}}:{{.ManagerStatus}}:{{.Self}}", ""),
    ("secret ls", ""),
    ("secret create one -", "value"),
    ("secret create one -", "value"),
    ("secret create ONE -", "value"),
    ("secret create .bad -", "value"),
    ("secret create -l a=b -l c two -", "value"),
    ("secret create --template-driver golang made -", "{{.Service.Name}}"),
    ("secret ls --format {{.Name}}:{{.Driver}}:{{.Label~\"a\"}}", ""),
    ("secret ls -q -f name=on", ""),
    ("secret ls --format {{.Name}} -f label=a", ""),
    ("secret ls -f bogus=1", ""),
    ("secret inspect --format {{json~.Spec}} one two made", ""),
    ("secret inspect --format {{json~.Spec}} two nothere", ""),
    ("secret inspect --pretty two", ""),
    ("secret rm nothere made", ""),
    ("config create conf -", "port=1"),
    ("config create conf -", "port=1"),
    ("config inspect --pretty conf", ""),
    ("config inspect --format {{json~.Spec}} conf", ""),
    ("config ls --format {{.Name}}", ""),
    ("config ls -f names=conf", ""),
    ("swarm join-token worker", ""),
    ("swarm join-token -q manager", ""),
    ("swarm join-token --rotate worker", ""),
    ("swarm join-token bogus", ""),
    ("swarm unlock-key", ""),
    ("swarm unlock", "SWMKEY-1-x"),
    ("swarm update --autolock=true", ""),
    ("swarm unlock-key -q", ""),
    ("swarm unlock-key --rotate", ""),
    ("swarm update --autolock=false", ""),
    ("swarm update --cert-expiry 30m", ""),
    ("swarm update --cert-expiry 48h --task-history-limit 3", ""),
    ("info --format {{json~.Swarm.Cluster.Spec}}", ""),
    ("node update --label-add a=b HOST", ""),
    ("node inspect --format {{json~.Spec}} self", ""),
    ("node update --label-rm nothere HOST", ""),
    ("node promote HOST", ""),
    ("node demote HOST", ""),
    ("node ls -f role=bogus", ""),
    ("node ls -f membership=bogus", ""),
    ("node rm nothere", ""),
    ("swarm leave", ""),
    ("service ls", ""),
    ("service create -d --no-resolve-image --name bad --secret nothere box:1", ""),
    (
        "service create -d --no-resolve-image --name web --replicas 2 --secret \
         source=two,target=t2,mode=0400 --config source=conf,target=/etc/conf -e A=b -l x=y --stop-grace-period 100ms \
         box:1 sh -c exec~sleep~1000",
        "",
    ),
    ("service create -d --no-resolve-image --name web box:1", ""),
    (
        "service create -d --no-resolve-image --name full --replicas 0 \
         --mount type=bind,source=/srv,target=/srv,readonly --mount source=data,target=/data \
         --mount type=tmpfs,target=/t,tmpfs-size=1m --limit-cpu .5 --limit-memory 64m --limit-pids 50 \
         --reserve-cpu .25 --reserve-memory 32m --ulimit nofile=64:128 --cap-add NET_ADMIN --cap-drop ALL \
         --host db:10.0.0.1 --dns 10.0.0.2 --dns-search example --sysctl net.core.somaxconn=512 --init \
         --read-only --group 7 --container-label a=b --publish published=8080,target=80,mode=host \
         --health-cmd true --health-interval 5s --health-timeout 9s --health-retries 2 --hostname h --user 5 -w /w --stop-signal SIGINT box:1 sleep 1000",
        "",
    ),
    ("service inspect --format {{json~.Spec}} full", ""),
    ("service inspect --pretty full", ""),
    (
        "service update -d --mount-rm /data --mount-add target=/more --limit-cpu 0 --publish-rm 80 --cap-add SYS_TIME \
         --host-rm db:10.0.0.1 --dns-rm 10.0.0.2 --sysctl-rm net.core.somaxconn --ulimit-rm nofile --group-rm 7 \
         --container-label-rm a --init=false --no-healthcheck full",
        "",
    ),
    ("service inspect --format {{json~.Spec}} full", ""),
    ("service inspect --format {{json~.PreviousSpec}} full", ""),
    ("service rollback -d full", ""),
    ("service inspect --format {{json~.Spec}} full", ""),
    ("service rm full", ""),
    (
        "service create -d --no-resolve-image --name stuck --constraint node.labels.no==where --replicas 2 box:1",
        "",
    ),
];

const LATER_COMMANDS: &[(&str, &str)] = &[
    ("service ls --format {{.Name}}:{{.Replicas}}:{{.Image}}:{{.Mode}}", ""),
    ("service ps --format {{.Name}}:{{.Image}}:{{.DesiredState}}:{{.Error}} web", ""),
    ("service inspect --format {{json~.Spec.TaskTemplate.ContainerSpec.Secrets}} web", ""),
    ("service inspect --format {{json~.Spec.TaskTemplate.ContainerSpec.Configs}} web", ""),
    ("service inspect --format {{json~.Spec.Labels}}{{json~.Spec.Mode}} web", ""),
    ("service ps nothere", ""),
    ("service ps --no-trunc --format {{.Name}}:{{.DesiredState}}:{{.Node}}:{{.Error}} stuck", ""),
    ("service ps -q -f name=web.1. -f desired-state=running web", ""),
    ("node ps --format {{.Name}}:{{.DesiredState}} self", ""),
    // These commands wait for the service to converge.
    ("service update -q --env-add C=d web", ""),
    ("service update -q --replicas 3 web", ""),
    ("service ls --format {{.Name}}:{{.Replicas}}", ""),
    ("inspect --format {{.Spec.Name}} web", ""),
    ("inspect --format {{.Spec.Name}} nothere", ""),
    ("service rm stuck", ""),
    // An interactive connection, proxied through the manager to its engine.
    ("run -i --rm box:1 sh -c read~line;~echo~\"$line\";~cat", "typed\nand more"),
    ("secret rm two", ""),
    ("config rm conf", ""),
    ("service update -d --secret-rm two --secret-add source=one,target=x web", ""),
    ("service inspect --format {{json~.Spec.TaskTemplate.ContainerSpec.Secrets}} web", ""),
    ("service rollback -d web", ""),
    ("service rm web nothere", ""),
    ("stack deploy --resolve-image never -c stack.yml demo", ""),
    ("secret inspect --format {{json~.Spec}} demo_one demo_two", ""),
    ("stack deploy --resolve-image never -c stack.yml demo", ""),
    ("stack ls", ""),
    ("stack services --format {{.Name}}:{{.Mode}}:{{.Image}} demo", ""),
    ("stack ps --format {{.Name}}:{{.Image}}:{{.DesiredState}} demo", ""),
    ("stack config -c stack.yml", ""),
    ("stack rm demo", ""),
    ("stack rm nothere", ""),
    ("secret rm one two", ""),
    ("config rm conf", ""),
    ("swarm leave --force", ""),
    ("secret ls", ""),
    ("swarm leave", ""),
];

/// A Python script that exercises the full lifecycle with Docker's SDK, including error cases.
const SDK_LIFECYCLE: &str = r#"
import base64, sys, time, docker
from docker.types import ConfigReference, SecretReference, ServiceMode

client = docker.DockerClient(base_url=sys.argv[1], version="auto")
# Container requests are proxied to the engine, so the API version must match the engine's.
engine = docker.DockerClient(base_url=sys.argv[3], version="auto")
assert client.api._version == engine.api._version, client.api._version
assert client.containers.run("box:1", ["echo", "hello"], remove=True) == b"hello\n"
try:
    client.swarm.init(advertise_addr=sys.argv[2], listen_addr="192.0.2.1:2377")
    raise AssertionError("a different listen address was accepted")
except docker.errors.APIError as error:
    assert "start cofferd with --listen-addr 192.0.2.1:2377" in str(error), error
client.swarm.init(advertise_addr=sys.argv[2], listen_addr=sys.argv[2])
secret = client.secrets.create(name="one", data=b"value", labels={"a": "b"})
assert [one.name for one in client.secrets.list(filters={"name": "one"})] == ["one"]
assert client.secrets.get(secret.id).attrs["Spec"]["Labels"] == {"a": "b"}
try:
    client.api._raise_for_status(client.api._post_json(
        client.api._url("/secrets/one/update"), {"Name": "one", "Templating": {"Name": "golang"}},
        params={"version": client.secrets.get("one").attrs["Version"]["Index"]}))
    raise AssertionError("the secret was changed into a template")
except docker.errors.APIError as error:
    assert "only updates to Labels are allowed, not to Templating" in str(error), error
config = client.configs.create(name="conf", data=b"port=1")
assert base64.b64decode(client.configs.get(config.id).attrs["Spec"]["Data"]) == b"port=1"
service = client.services.create(
    "box:1", command=["sh", "-c", "cat /run/secrets/one; echo; sleep 1000"], name="web",
    secrets=[SecretReference(secret.id, "one")],
    configs=[ConfigReference(config.id, "conf", filename="/conf")],
    mode=ServiceMode("replicated", replicas=1))
until = time.time() + 30
while not any(task["Status"]["State"] == "running" for task in service.tasks()):
    assert time.time() < until, service.tasks()
while b"value" not in b"".join(service.logs(stdout=True)):
    assert time.time() < until, "the service's output is missing"
try:
    secret.remove()
    raise AssertionError("a secret in use was removed")
except docker.errors.APIError as error:
    assert "is in use by the following service: web" in str(error), error
kinds = [event["Type"] + " " + event["Action"] for event in
    client.events(decode=True, since=1, until=int(time.time()) + 1)]
assert {"secret create", "service create", "container start"} <= set(kinds), kinds
# Unsupported fields must cause an error or a warning, and never be ignored silently.
def post(path, body, **params):
    answer = client.api._post_json(client.api._url(path), body, params=params)
    return answer.status_code, answer.text
def odd(container={}, **rest):
    spec = {"TaskTemplate": {"ContainerSpec": {"Image": "box:1", **container}}, **rest}
    return post("/services/create", {"Mode": {"Replicated": {"Replicas": 0}}, **spec})
for (status, text), expected, words in [
    (odd(EndpointSpec={"Mode": "bogus"}), 400, "invalid resolution mode"),
    (odd(EndpointSpec={"Mode": "dnsrr"}), 201, "dnsrr is shown as vip"),
    (odd(EndpointSpec={"Ports": [{"TargetPort": 1, "PublishMode": "bogus"}]}), 400, "PublishMode"),
    (odd(EndpointSpec={"Ports": [{"TargetPort": 1, "PublishedPort": 81, "Name": "n"}]}), 201, "the Name field is ignored"),
    (odd(UpdateConfig={"MaxFailureRatio": -1}), 400, "less than 0"),
    (odd({"Healthcheck": {"Retries": 9}}), 201, "Healthcheck has no Test"),
    (odd({"Mounts": [{"Target": "/t", "TmpfsOptions": {"Mode": 1}}]}), 501, "TmpfsOptions"),
    (odd({"Hosts": ["10.0.0.1 a b"]}, Name="hosts"), 201, ""),
    (post("/nodes/self/update", {"Name": "n"}, version=1), 501, "Name of a node"),
    (post("/services/web/update", {}, version=1, rollback="bogus"), 400, "rollback option"),
    (post("/services/web/update", {}, version=1, registryAuthFrom="previous-spec"), 501, "registryAuthFrom"),
]:
    assert status == expected and words in text, (status, text, words)
hosts = client.services.get("hosts").attrs["Spec"]["TaskTemplate"]["ContainerSpec"]["Hosts"]
assert hosts == ["10.0.0.1 a", "10.0.0.1 b"], hosts
for path, name in [("/services", "mode"), ("/tasks", "desired-state")]:
    answer = client.api._get(client.api._url(path), params={"filters": '{"%s":["bogus"]}' % name})
    assert f"Invalid {name} filter" in answer.text, answer.text
service.reload()
service.scale(2)
assert client.services.get("web").attrs["Spec"]["Mode"]["Replicated"]["Replicas"] == 2
service.remove()
secret.remove()
try:
    client.secrets.get("one")
    raise AssertionError("the removed secret still exists")
except docker.errors.NotFound:
    pass
assert client.nodes.list()[0].attrs["ManagerStatus"]["Leader"]
client.swarm.leave(force=True)
print("done")
"#;

#[test]
#[ignore = "needs docker-py: run .ci/interop docker"]
fn docker_python_sdk_completes_a_full_lifecycle() {
    let library = packages::python("docker-sdk");
    let (engine, node) = node();
    let daemon = node.start();
    let address = node.address().expect("the node has an address").to_owned();
    let socket = format!("unix://{}", node.socket().display());
    let mut python = Command::new("python3");
    let engine_socket = format!("unix://{}", engine.socket().display());
    python.env("PYTHONPATH", library).args([
        "-c",
        SDK_LIFECYCLE,
        &socket,
        &address,
        &engine_socket,
    ]);
    let run = Run::execute(&mut python, b"");
    assert_eq!(run.stdout, "done\n", "{}", run.stderr);
    daemon.stop();
    drop(engine);
}

/// Returns an engine, and a node that uses it to run containers.
fn node() -> (Engine, Node) {
    let engine = Engine::for_test();
    engine.image();
    let host = format!("unix://{}", engine.socket().display());
    let environment = [("COFFERD_RUNNER", "docker".to_owned()), ("COFFERD_DOCKER_HOST", host)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    (engine, Node::for_test().with_address().with_environment(environment))
}

#[test]
#[ignore = "needs bollard: run .ci/interop docker"]
fn bollard_completes_a_full_lifecycle() {
    let client = packages::rust_client("bollard");
    let (engine, node) = node();
    let daemon = node.start();
    let address = node.address().expect("the node has an address").to_owned();
    let run = Run::execute(Command::new(client).arg(node.socket()).arg(address), b"");
    assert_eq!(run.stdout, "done\n", "{}", run.stderr);
    daemon.stop();
    drop(engine);
}

/// Runs Docker's client against a node that has no engine.
fn run_docker_client(node: &Node, line: &str) -> Run {
    let mut docker = docker();
    docker.env("DOCKER_CONFIG", node.scratch().path("client"));
    docker.env("DOCKER_HOST", format!("unix://{}", node.socket().display()));
    Run::execute(docker.args(line.split(' ')), b"")
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn docker_cli_updates_swarm_settings_and_rotates_the_root() {
    let node = Node::for_test().with_address();
    let daemon = node.start();
    let run = |line: &str| run_docker_client(&node, line);
    let coffer = |line: &str| node.coffer(&line.split(' ').collect::<Vec<_>>());
    for flag in ["--max-snapshots 2", "--default-addr-pool 2.0.0.0/16", "--task-history-limit -1"] {
        let line = format!("swarm init {flag}");
        let name = flag.split(' ').next().unwrap();
        for refused in [run(&line), coffer(&line)] {
            assert!(refused.code != Some(0) && refused.stderr.contains(name), "{refused:?}");
        }
    }
    run("swarm init --cert-expiry 1h --task-history-limit 0 --dispatcher-heartbeat 5s").assert_ok();
    let check_settings = |expected: &str| {
        let screen = coffer("status").assert_ok();
        assert!(screen.contains(expected) && screen.contains("Healthy"), "{screen}");
        screen
    };
    let screen = check_settings("certificate expiry 60 minutes, task history limit 0");
    assert!(
        screen.contains(" minutes, root CA expires in"),
        "the expiry should also apply to the first certificate: {screen}"
    );
    let refused = run("swarm update --task-history-limit 9 --dispatcher-heartbeat 9s");
    assert!(refused.stderr.contains("--dispatcher-heartbeat"), "{refused:?}");
    let first_root = run("swarm ca").assert_ok();
    run("swarm update --cert-expiry 2160h").assert_ok();
    check_settings("certificate expiry 90 days, task history limit 0");
    coffer("swarm update --task-history-limit 7").assert_ok();
    check_settings("certificate expiry 90 days, task history limit 7");
    assert_eq!(run("swarm ca").assert_ok(), first_root);
    run("swarm ca --rotate --detach").assert_ok();
    // As in Swarm, the first rotation may finish between the client's read and its update.
    let mut rotation = run("swarm ca --rotate");
    if rotation.stderr.contains("update out of sequence") {
        rotation = run("swarm ca --rotate");
    }
    let progress = rotation.assert_ok();
    let root = run("swarm ca").assert_ok();
    assert!(root != first_root && progress.ends_with(&root), "{progress}");
    let rotation_count = run("info --format {{.Swarm.Cluster.Spec.CAConfig.ForceRotate}}");
    assert_eq!(rotation_count.stdout, "2\n");
    daemon.stop();
}

/// Returns the first shell block after the text `heading` in the guide to Docker's API.
fn guide_script(heading: &str) -> String {
    let text = std::fs::read_to_string(
        coffer_tests::binaries::source_tree().join("docs/compat/docker-api.md"),
    );
    let text = text.expect("the guide exists");
    let (_, section) = text.split_once(heading).expect("the guide has this section");
    section
        .split("```")
        .nth(1)
        .and_then(|block| block.strip_prefix("sh\n"))
        .expect("the section has a shell block")
        .to_owned()
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn docker_cli_connects_remotely_with_a_client_certificate() {
    needs::programs(&["openssl"]);
    let docker = docker();
    let node = Node::for_test().with_address();
    let dir = node.scratch().path("laptop");
    std::fs::create_dir(&dir).unwrap();
    let shell = |lines: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", lines]).current_dir(&dir).env("DOCKER_CONFIG", &dir);
        let docker_dir = Path::new(docker.get_program()).parent().unwrap().display();
        shell.env("PATH", format!("{docker_dir}:/usr/bin:/bin"));
        Run::execute(&mut shell, b"")
    };
    let (node_ip, _) = node
        .address()
        .and_then(|address| address.rsplit_once(':'))
        .expect("the node has an address");
    let node_ip = node_ip.to_owned();
    let with_node_ip = |lines: String| lines.replace("10.0.0.1", &node_ip);
    shell(&with_node_ip(guide_script("## From another machine"))).assert_ok();
    let file = |name: &str| dir.join(name).display().to_string();
    let environment = [
        ("COFFERD_API_ADDR", format!("{node_ip}:2376")),
        ("COFFERD_TLS_CA", file("ca.pem")),
        ("COFFERD_TLS_CERT", file("server.pem")),
        ("COFFERD_TLS_KEY", file("server-key.pem")),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    let node = node.with_environment(environment);
    let daemon = node.start_cluster();
    node.coffer(&["access", "grant", "tls-ca", "developer", "*", "--yes"]).assert_ok_trimmed();
    // Ignore stderr, where Docker reports the new context.
    let run = shell(&with_node_ip(guide_script("On the laptop")));
    assert!(run.code == Some(0) && run.stdout.contains("db-password"), "{run:?}");
    let ps = shell("docker --context coffer ps");
    assert!(ps.stderr.contains("none is available to you on this node"), "{ps:?}");
    // `docker inspect` looks for a container with that name first.
    let inspected = shell("docker --context coffer inspect --format '{{.Spec.Name}}' db-password");
    assert_eq!(inspected.assert_ok(), "db-password\n");
    // Clients with no certificate, or with one from another CA, are rejected.
    let make_other_cert = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x \
                 -keyout other-key.pem -out other.pem 2>/dev/null";
    shell(make_other_cert).assert_ok();
    let ping = |flags: &str| {
        shell(&format!(
            "printf 'GET /_ping HTTP/1.1\\r\\nHost: x\\r\\nConnection: close\\r\\n\\r\\n' | timeout 5 openssl s_client \
             -quiet -no_ign_eof -connect {node_ip}:2376 {flags} 2>&1 || true"
        ))
        .stdout
    };
    assert!(
        !ping("").contains("200 OK")
            && !ping("-cert other.pem -key other-key.pem").contains("200 OK")
    );
    let plain_response =
        coffer_tests::http::exchange(&format!("{node_ip}:2376"), b"GET /_ping HTTP/1.1\r\n\r\n");
    assert!(!plain_response.unwrap_or_default().contains("200 OK"));
    daemon.stop();
}
