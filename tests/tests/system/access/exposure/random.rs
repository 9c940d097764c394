//! Changes secrets, permissions and placements at random. After each step, every caller and worker
//! takes whatever it can get. The oracle is only the set of values that each one received, so a
//! report must list exactly the stored versions that have those values.
//!
//! Docker's API only writes here, because it returns no values. Consul's has no secrets.

use std::collections::{BTreeMap, BTreeSet};

use coffer_tests::disk::random::SeededRng;

use super::*;
use crate::access::people::Person;

const TEAMS: [&str; 3] = ["shop", "bank", "blog"];

type Secrets = BTreeMap<String, BTreeMap<u64, String>>;

/// A caller or a worker, with the values that it has received.
struct Thief<'a> {
    subject: String,
    way: Way<'a>,
    loot: BTreeSet<String>,
}

enum Way<'a> {
    Vault(vault_api::Client),
    Cli(Person),
    Console(Person, Console),
    /// It may only give secrets to services, and reads their output.
    Deployer(Person),
    Worker(&'a Node),
}

struct World<'a> {
    node: &'a Node,
    admin: Person,
    vault: vault_api::Client,
    rng: SeededRng,
    /// The stored versions of each secret, as root has read them.
    secrets: Secrets,
    trash: Vec<String>,
    thieves: Vec<Thief<'a>>,
    /// The worker of each volume, and its secret or folder.
    volumes: BTreeMap<String, (usize, String)>,
    /// Commands that take access away again.
    revocations: Vec<String>,
}

fn all_versions(secrets: &Secrets) -> impl Iterator<Item = (&str, u64, &str)> {
    secrets.iter().flat_map(|(name, versions)| {
        versions.iter().map(|(number, value)| (name.as_str(), *number, value.as_str()))
    })
}

fn vault_path(endpoint: &str, name: &str) -> String {
    let (mount, key) = name.split_once('/').unwrap_or(("coffer", name));
    format!("{mount}/{endpoint}/{key}")
}

fn read(client: &vault_api::Client, name: &str, version: u64) -> Option<String> {
    let reply = client.get(&format!("{}?version={version}", vault_path("data", name)));
    assert!([200, 403, 404].contains(&reply.status), "{}", reply.text());
    (reply.status == 200).then(|| reply.data()["data"]["value"].as_str().unwrap().to_owned())
}

/// Returns the names that a client can see, one on each line.
fn list(client: &vault_api::Client) -> String {
    let mut names = String::new();
    for folder in TEAMS.map(|team| format!("{team}/")).into_iter().chain([String::new()]) {
        let reply = client.list(&vault_path("metadata", &folder));
        if reply.status == 200 {
            let data = reply.data();
            let keys = data["keys"].as_array().unwrap().iter();
            names.extend(keys.map(|key| format!("{folder}{}\n", key.as_str().unwrap())));
        }
    }
    names
}

impl World<'_> {
    fn pick<T>(&mut self, mut choices: Vec<T>) -> Option<T> {
        (!choices.is_empty()).then(|| choices.swap_remove(self.rng.below(choices.len())))
    }

    /// Runs a command that the cluster may refuse, and returns whether it succeeded.
    fn attempt(&self, line: &str) -> bool {
        let run = self.node.coffer(&words(line));
        println!("{line}: {}", run.stderr.trim());
        assert!(!run.stderr.contains("--help"), "{run:?}");
        run.code == Some(0)
    }

    fn change_secret(&mut self, step: usize) {
        let separator = if self.rng.next_bool() { '-' } else { '/' };
        let new = format!("{}{separator}{step}", TEAMS[self.rng.below(TEAMS.len())]);
        let stored = self.pick(self.secrets.values().flat_map(BTreeMap::values).cloned().collect());
        let value = stored
            .filter(|_| self.rng.below(4) == 0)
            .unwrap_or_else(|| format!("value-of-step-{step}"));
        let name = self.pick(self.secrets.keys().cloned().collect()).unwrap_or_else(|| new.clone());
        let version = self.pick(
            self.secrets.get(&name).into_iter().flatten().map(|(number, _)| *number).collect(),
        );
        let version = version.unwrap_or(1);

        let choice = self.rng.below(12);
        println!("step {step}: choice {choice} for {name}, {new} and {value}");
        match choice {
            0 | 1 if separator == '-' => self
                .admin
                .docker(&format!("secret create {new} -"), value.as_bytes())
                .assert_success(),
            0 | 1 => self
                .admin
                .coffer_with_input(&format!("secret create {new} -"), value.as_bytes())
                .assert_success(),
            2 | 3 => {
                _ = self
                    .vault
                    .post(&vault_path("data", &name), &json!({"data": {"value": value}}))
                    .expect(200)
            }
            4 => _ = rotate(self.node, &format!("--activate=false {name}"), &value),
            5 => _ = self.attempt(&format!("secret activate {name}@{version}")),
            6 => _ = self.attempt(&format!("secret rollback {name}")),
            7 => _ = self.attempt(&format!("secret cp -y {name} {new}")),
            8 if self.attempt(&format!("secret mv -y {name} {new}")) => {
                let moved = self.volumes.values_mut().filter(|(_, secret)| *secret == name);
                moved.for_each(|(_, secret)| secret.clone_from(&new));
            }
            9 => _ = self.attempt(&format!("secret destroy -y --version {version} {name}")),
            10 if self.attempt(&format!("secret rm -y {name}")) => self.trash.push(name),
            _ => {
                let verb = if self.rng.next_bool() { "undelete" } else { "rm --purge -y" };
                self.trash
                    .pop()
                    .inspect(|name| assert!(self.attempt(&format!("secret {verb} {name}"))));
            }
        }

        let names = as_root(self.node, "secret ls --format {{.Name}}");
        let secrets = names.lines().map(|name| {
            let metadata = self.vault.get(&vault_path("metadata", name)).data();
            let numbers =
                metadata["versions"].as_object().unwrap().keys().map(|key| key.parse().unwrap());
            let versions =
                numbers.filter_map(|number| Some((number, read(&self.vault, name, number)?)));
            (name.to_owned(), versions.collect())
        });
        self.secrets = secrets.collect();
    }

    fn change_access(&mut self, step: usize) {
        if self.rng.below(5) < self.revocations.len() {
            let line = self.revocations.swap_remove(self.rng.below(self.revocations.len()));
            if self.attempt(&line) {
                self.volumes.remove(line.rsplit(' ').next().unwrap());
            }
            return;
        }

        let Some(secret) = self.pick(self.secrets.keys().cloned().collect()) else { return };
        let prefix = secret.split_inclusive(['-', '/']).next().unwrap();
        let team = format!("{prefix}*");
        let names = if self.rng.next_bool() { &team } else { &secret };
        let index = self.rng.below(self.thieves.len());
        let subject = &self.thieves[index].subject;
        let subject = if subject.starts_with("token:") { "vault" } else { subject };

        let binding =
            |text: String| [format!("access grant {text}"), format!("access revoke {text}")];
        let [give, take] = match (&self.thieves[index].way, self.rng.below(6)) {
            (Way::Worker(worker), _) => {
                let volume = format!("volume{step}");
                let (source, flags) = if prefix.ends_with('/') && self.rng.next_bool() {
                    (prefix, format!("--folder {prefix}"))
                } else {
                    (&*secret, format!("--secret source={secret},target=file --config template"))
                };
                self.volumes.insert(volume.clone(), (index, source.to_owned()));
                [
                    format!("volume create {volume} {flags} --node {}", cluster::id(worker)),
                    format!("volume rm --force {volume}"),
                ]
            }
            (Way::Deployer(_), _) => binding(format!("{subject} deployer {names}")),
            (_, 0) => ["add", "rm"].map(|verb| format!("access group {verb} team {subject}")),
            (_, 1) => binding(format!("team reader {names}")),
            (Way::Vault(_), 2) => {
                ["suspend", "resume"].map(|verb| format!("access {verb} {subject}"))
            }
            _ => binding(format!("{subject} reader {names}")),
        };

        assert!(self.attempt(&give));
        self.revocations.push(take);
    }

    /// Replaces the token of the identity `vault`. Each token is also a subject of its own.
    fn replace_token(&mut self) {
        let list_tokens = || as_root(self.node, "access token ls -q");
        self.attempt("access resume vault");
        let previous = list_tokens();
        for thief in &self.thieves {
            if let Some(id) = thief.subject.strip_prefix("token:") {
                assert!(self.attempt(&format!("access token rm {id}")));
            }
        }
        let token = create_token_with_role(self.node, "vault", "viewer", "nothing");
        let tokens = list_tokens();
        let id = tokens.lines().find(|id| !previous.contains(id)).unwrap();
        let way = Way::Vault(vault_api::Client::for_node(self.node).with_token(&token));
        self.thieves.push(Thief { subject: format!("token:{id}"), way, loot: BTreeSet::new() });
    }

    fn steal(&mut self) {
        for (volume, (index, source)) in &self.volumes {
            let Thief { way: Way::Worker(worker), loot, .. } = &mut self.thieves[*index] else {
                continue;
            };
            for name in self.secrets.keys() {
                let file = match name.strip_prefix(source) {
                    Some("") => "template",
                    Some(file) if source.ends_with('/') => file,
                    _ => continue,
                };
                let current = read(&self.vault, name, 0);
                wait_until("the worker has the value", || load(worker, volume, file) == current);
                loot.extend(current);
            }
        }
        for Thief { way, loot, .. } in &mut self.thieves {
            let listing = match way {
                Way::Cli(person) | Way::Console(person, _) | Way::Deployer(person) => {
                    person.coffer("secret ls --format {{.Name}}").stdout
                }
                Way::Vault(client) => list(client),
                Way::Worker(_) => continue,
            };
            for (name, number, value) in all_versions(&self.secrets) {
                let is_new = listing.lines().any(|line| line == name) && !loot.contains(value);
                loot.extend(is_new.then(|| way.obtain(name, number)));
            }
        }
    }

    /// Checks every report, and returns how many versions were rightly listed and left out.
    fn check(&self, node: &Node) -> [usize; 2] {
        let mut counts = [0; 2];
        for Thief { subject, loot, .. } in &self.thieves {
            let report = report(node, subject);
            for (name, number, value) in all_versions(&self.secrets) {
                let mut items =
                    report["Items"].as_array().unwrap().iter().filter(|item| item["Item"] == name);
                let listed = items
                    .find(|item| item["Versions"].as_array().unwrap().contains(&json!(number)));
                let is_unsure =
                    listed.is_some_and(|item| item["Why"].to_string().contains("cannot tell"));
                let has_value = loot.contains(value);
                assert!(
                    is_unsure || listed.is_some() == has_value,
                    "{subject}, {name}@{number}, received: {has_value}\n{report:#}"
                );
                counts[usize::from(listed.is_none())] += usize::from(!is_unsure);
            }
        }
        counts
    }
}

impl Way<'_> {
    fn obtain(&self, name: &str, number: u64) -> String {
        let run = match self {
            Self::Vault(client) => return read(client, name, number).unwrap(),
            Self::Cli(person) => person.coffer(&format!("secret read {name}@{number}")),
            Self::Console(_, console) => {
                let version = number.to_string();
                let form = [("kind", "secret"), ("name", name), ("version", &version)];
                let page = console.post("reveal", &form).body;
                let (_, rest) = page.split_once("<code>value").unwrap_or_else(|| panic!("{page}"));
                return format!("value{}", rest.split('<').next().unwrap());
            }
            Self::Deployer(person) => person.coffer(&format!(
                "run --name job-1 --constraint node.role==manager --secret source={name}@{number},target=file -- cat /run/secrets/file"
            )),
            Self::Worker(_) => unreachable!("a worker cannot ask for a version"),
        };
        assert_eq!(run.code, Some(0), "{run:?}");
        run.stdout.trim().to_owned()
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn report_lists_exactly_the_values_that_were_received() {
    needs::root();
    let steps = std::env::var("COFFER_EXPOSURE_STEPS").map_or(120, |steps| steps.parse().unwrap());
    let [node, restored] = &serving_nodes();
    let daemon = node.start_cluster();
    let workers = &cluster::nodes::<2>();
    let _workers = workers.each_ref().map(Node::start);
    let token = create_token_with_role(node, "vault", "viewer", "nothing");
    let browser = program(node, "console", "viewer", "nothing");
    let console = Console::run(browser.coffer_command("console"));
    let callers = [
        ("console", Way::Console(browser, console)),
        ("vault", Way::Vault(vault_api::Client::for_node(node).with_token(&token))),
        ("cli", Way::Cli(program(node, "cli", "viewer", "nothing"))),
        ("deployer", Way::Deployer(program(node, "deployer", "deployer", "job-*"))),
    ];
    as_root(node, "access group add team cli");
    let create_template = words("config create --template-driver golang template -");
    node.coffer_with_input(&create_template, br#"{{secret "file"}}"#).assert_success();
    let hosts = workers
        .iter()
        .map(|worker| (format!("node:{}", cluster::add_worker(worker, node)), Way::Worker(worker)));
    let thieves = callers.into_iter().map(|(name, way)| (name.to_owned(), way)).chain(hosts);
    let mut world = World {
        node,
        admin: program(node, "writer", "developer", "*"),
        vault: vault_api::Client::socket(node),
        rng: SeededRng::new(SeededRng::seed()),
        secrets: BTreeMap::new(),
        trash: Vec::new(),
        thieves: thieves
            .map(|(subject, way)| Thief { subject, way, loot: BTreeSet::new() })
            .collect(),
        volumes: BTreeMap::new(),
        revocations: Vec::new(),
    };
    for step in 0..steps {
        if [steps / 4, steps / 2].contains(&step) {
            world.replace_token();
        }
        if world.rng.next_bool() {
            world.change_secret(step)
        } else {
            world.change_access(step)
        }
        world.steal();
        if step % 10 == 0 {
            world.check(node);
        }
    }
    let counts = world.check(node);
    println!("listed and left out: {counts:?}");

    // Losing the audit logs is worse than any wrapping.
    daemon.stop();
    std::fs::remove_dir_all(node.state_dir().join("cluster/audit")).unwrap();
    std::fs::remove_file(node.state_dir().join("cluster/audit.mark")).unwrap();
    let _daemon = node.start();
    cluster::wait_for_write(node);
    assert_eq!(world.check(node), counts);

    let _restored_daemon = restore(node, restored);
    assert!(
        report(restored, "cli")["Notes"][0]
            .to_string()
            .contains("does not know what happened from")
    );
    assert_eq!(world.check(restored)[1], 0, "every value counts as exposed");
    as_root(restored, "exposure accept-gap --reason drill");
    assert_eq!(world.check(restored), counts);
}
