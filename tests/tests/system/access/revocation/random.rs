//! An identity prepares random ways back in, through every API, and is then removed. Each way must
//! stop working by itself, or through one of the commands that `coffer access rm` prints.

use std::path::Path;

use coffer_tests::disk::random::SeededRng;
use coffer_tests::node::clean_command;
use coffer_tests::{Run, binaries, cluster, needs};

use super::*;

/// Returns whether a way in yields this value of `shop-db`, a certificate, or another team's
/// traffic.
type Probe<'a> = Box<dyn Fn(&str) -> bool + 'a>;

const WAYS_OF_LEAD: usize = 10;
const WAYS_OF_ADMIN: usize = 13;
const PRINT_VALUE: &str = "while cat /run/secrets/shop-db; do echo; sleep 0.2; done";

struct Attacker<'a> {
    node: &'a Node,
    cli: Person,
    vault: vault_api::Client,
}

impl<'a> Attacker<'a> {
    fn prepare(&self, way: usize, name: String) -> Probe<'a> {
        let node = self.node;
        let run = |line: String| self.cli.coffer(&line).assert_success();
        let accomplice = || create_token_with_role(node, &name, "viewer", "nothing");
        let service_probe = |name: String| -> Probe<'a> {
            Box::new(move |value| node.coffer(&["service", "logs", &name]).stdout.contains(value))
        };

        match way {
            0 => {
                let child = self.vault.post("auth/token/create", &json!({})).expect(200);
                self.token_probe(child["auth"]["client_token"].as_str().unwrap())
            }
            1 => login_probe(
                Person::without_key("copy").with_token(node, self.vault.token().unwrap()),
            ),
            2 => {
                let client = Client::registered(
                    &Server::for_node(node),
                    &Eab::from_output(self.cli.coffer(CREATE_KEY)),
                );
                client.issue(NAMES, json!({}));
                Box::new(move |_| can_order(&client))
            }
            3 => {
                let mut command = self.cli.coffer_command(&format!(
                    "service create -d --name {name} --secret shop-db -- sh -c"
                ));
                Run::execute(command.arg(PRINT_VALUE), b"").assert_success();
                service_probe(name)
            }
            4 => {
                node.create_service(&name, &["shop-db"], PRINT_VALUE);
                self.cli
                    .docker(&format!("service update -d --env-add PLANTED=1 {name}"), b"")
                    .assert_success();
                as_root(node, &format!("service scale -d {name}=2"));
                service_probe(name)
            }
            5 => {
                run(format!("volume create {name} --secret shop-db --node self"));
                Box::new(move |_| node.coffer(&["volume", "inspect", &name]).code == Some(0))
            }
            6 => {
                let token = accomplice();
                run(format!("access grant {name} admin shop-*"));
                Person::without_key("puppet")
                    .with_token(node, &token)
                    .coffer(&format!("access grant {name} reader shop-*"))
                    .assert_success();
                run(format!("access revoke {name} admin shop-*"));
                self.token_probe(&token)
            }
            7 => {
                let requester = Person::without_key("requester").with_token(node, &accomplice());
                requester
                    .coffer("access request reader shop-db --for 1h --reason work")
                    .assert_success();
                run(format!(
                    "access approve -y {}",
                    requester.coffer("access requests -q").assert_ok()
                ));
                login_probe(requester)
            }
            8 => {
                let consul = consul_api::client(node).with_token(self.vault.token().unwrap());
                consul.put("agent/service/register", json!({"Name": name}).to_string()).expect(200);
                let proxy = consul_api::client_with_role(node, &name, "viewer", "shop-*");
                Box::new(move |_| {
                    proxy.get(&format!("catalog/service/{name}")).expect(200) != json!([])
                })
            }
            9 => {
                let domain = format!("{name}.coffer.internal");
                self.vault.post("pki/issue/default", &json!({"common_name": domain})).expect(200);
                Box::new(move |_| {
                    !as_root(node, &format!("cert ls -q --filter name={domain}")).is_empty()
                })
            }
            10 => {
                create_token_with_role(node, &name, "reader", "shop-db");
                self.token_probe(
                    &self.cli.coffer(&format!("access token create -q {name}")).assert_ok_trimmed(),
                )
            }
            11 => {
                as_root(node, &format!("access invite {name} --role reader --names shop-db"));
                let line = self.cli.coffer(&format!("access invite -q {name}")).assert_ok();
                let puppet = Person::new("puppet");
                puppet.coffer(&format!("login {line} --name work")).assert_success();
                login_probe(puppet)
            }
            _ => {
                let token = accomplice();
                run(format!("access group add readers {name}"));
                as_root(node, "access grant readers reader shop-db");
                self.token_probe(&token)
            }
        }
    }

    fn token_probe(&self, token: &str) -> Probe<'a> {
        let client = self.vault.with_token(token);
        Box::new(move |value| client.get("coffer/data/shop-db").text().contains(value))
    }
}

fn login_probe(person: Person) -> Probe<'static> {
    Box::new(move |value| person.coffer("secret read shop-db").stdout == value)
}

/// Runs the commands in the output of `coffer access rm` through a shell, as an admin would.
fn run_remedies(node: &Node, output: &str) {
    for arguments in output.lines().filter_map(|line| line.strip_prefix("      coffer ")) {
        let mut shell = clean_command(Path::new("sh"));
        shell.args(["-c", &format!(r#""$0" -H "unix://$1" {arguments}"#)]);
        Run::execute(shell.arg(binaries::coffer()).arg(node.socket()), b"").assert_success();
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn removed_identity_keeps_only_what_was_listed() {
    needs::root();
    let mut rng = SeededRng::new(SeededRng::seed());
    let nodes = serving_nodes::<3>();
    let _daemons = cluster::form(&nodes);
    let root = &nodes[0];
    let mut value = "first-value".to_owned();
    consul_api::enable(root);
    root.create_secret("shop-db", value.as_bytes());
    root.create_service("witness", &["shop-db"], PRINT_VALUE);

    for (round, (names, way_count)) in
        [("shop-*", WAYS_OF_LEAD), ("*", WAYS_OF_ADMIN)].into_iter().enumerate()
    {
        let node = &nodes[rng.below(nodes.len())];
        let token = create_token_with_role(node, "mallory", "admin", names);
        let cli = Person::without_key("mallory").with_token(node, &token);
        let attacker =
            Attacker { node, cli, vault: vault_api::Client::for_node(node).with_token(&token) };
        let mut ways: Vec<_> = (0..way_count).chain((0..5).map(|_| rng.below(way_count))).collect();
        ways.sort_by_cached_key(|_| rng.next_u64());
        let probes: Vec<_> = ways
            .iter()
            .enumerate()
            .map(|(step, way)| (way, attacker.prepare(*way, format!("shop-{round}-{step}"))))
            .collect();
        for (way, probe) in &probes {
            wait_until(&format!("way {way} works"), || probe(&value));
        }

        let output = as_root(root, "access rm mallory");
        run_remedies(root, &output);
        assert_eq!(leftovers(root, "mallory"), [""; 0]);
        // A new identity with the same name must not revive anything.
        create_token_with_role(root, "mallory", "admin", "shop-*");
        value = format!("value-of-round-{round}");
        root.coffer_with_input(&words("secret rotate shop-db -"), value.as_bytes())
            .assert_success();
        root.wait_for_logs("witness", &value);
        assert_eq!(as_root(root, "service ls --format {{.Name}}"), "witness");
        for (way, probe) in &probes {
            // The leader removes instances from the catalog in the background.
            if **way == 8 {
                wait_until("the instance is gone", || !probe(&value));
            }
            assert!(!probe(&value), "way {way} still works after:\n{output}");
        }
    }
}
