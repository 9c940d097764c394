//! A scenario with a team lead, two developers, an auditor and a departing employee, on two laptops
//! and two managers. Each can do exactly what their role allows, with both `coffer` and Docker's
//! client.

use std::fs::{self, File};
use std::process::Stdio;

use coffer_tests::hosts::Hosts;
use coffer_tests::{Node, Run, cluster, wait_for, wait_until};
use serde_json::Value;

use crate::access::people::{
    Background, LOGIN_ENDED, Person, api_addr, as_root, assert_refused, with_api_port,
};

const NAMES: &str = "secret ls --format {{.Name}}";
/// Every refusal for lack of a permission has one of these phrases.
const DENIALS: [&str; 3] = [" may ", "only root", "not visible to"];

/// The people in the scenario. Dana calls the leader, and everyone else calls the follower.
struct Team<'a> {
    /// The node on which root runs commands.
    leader: &'a Node,
    lead: Person,
    dana: Person,
    omar: Person,
    auditor: Person,
    leaver: Person,
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn team_members_can_do_only_what_their_roles_allow() {
    let hosts = Hosts::for_test(4);
    let nodes = [0, 1].map(|index| with_api_port(Node::for_test().on_host(&hosts, index)));
    let _daemons = cluster::form(&nodes);
    let leader_index = cluster::leader(&[&nodes[0], &nodes[1]]);
    let leader = &nodes[leader_index];
    let follower = &nodes[1 - leader_index];
    leader.create_secret("shop-db", b"shop's own");
    leader.create_secret("prod-db", b"production's own");
    let person = |name, laptop| Person::new(name).on_host(hosts.host(laptop));
    let team = Team {
        leader,
        lead: person("lea", 2).invited(follower, "--role admin --names shop-*"),
        dana: person("dana", 2).with_agent().invited(leader, ""),
        omar: person("omar", 3).invited(follower, ""),
        auditor: person("aude", 3).invited(follower, "--role auditor --names *"),
        leaver: person("leo", 3).invited(follower, ""),
    };
    let contexts = team.omar.coffer("context ls").assert_ok();
    assert!(
        contexts.contains(&format!("{}, {}", api_addr(follower), api_addr(leader))),
        "{contexts}"
    );
    assert!(as_root(leader, "access group add shop-team dana omar leo").contains("no roles yet"));
    let output = as_root(leader, "access invite bob --role reader --names shop");
    assert!(
        output.ends_with("These names currently match 0 secrets, 0 configs and 0 services."),
        "{output}"
    );

    team.nobody_has_a_permission_before_it_is_granted();
    team.lead_grants_only_within_the_shop();
    team.a_developer_works_in_the_shop();
    team.developer_cannot_see_outside_the_shop();
    team.dockers_client_has_the_same_permissions();
    team.the_auditor_sees_everything_but_values();
    team.suspension_takes_effect_immediately();
    team.revocation_applies_on_every_manager();
}

/// Asserts that the daemon refuses each of these commands.
#[track_caller]
fn assert_all_refused(lines: &[&str], run: impl Fn(&str) -> Run) {
    for line in lines {
        let run = run(line);
        let is_denied = DENIALS.iter().any(|phrase| run.stderr.contains(phrase));
        assert!(run.code == Some(1) && is_denied, "{line}: {run:?}");
    }
}

impl Team<'_> {
    fn nobody_has_a_permission_before_it_is_granted(&self) {
        assert_eq!(self.dana.coffer(NAMES).stdout, "");
        assert_refused(self.dana.coffer("secret read shop-db"), "may not read any secret");
        let run = self.dana.coffer("can-i read secret/shop-db --explain");
        assert_eq!(run.code, Some(1), "{run:?}");
        assert!(run.stdout.ends_with("coffer access grant dana reader 'shop-db'\n"), "{run:?}");
    }

    fn lead_grants_only_within_the_shop(&self) {
        assert_eq!(
            self.lead.coffer("access grant shop-team developer shop-*").assert_ok(),
            "This applies to 3 identities. These names currently match 1 secret, 0 configs and 0 services.\nshop-team is now developer over shop-*.\n"
        );

        let lines = [
            "access grant lea admin *",
            "access grant dana reader prod-db",
            "access invite eve --role reader --names shop-*",
            "access group add shop-team aude",
            "access suspend aude",
            "access revoke aude auditor *",
            "access login-line --rotate --yes",
            "cluster join-token manager",
            "audit tail",
        ];
        assert_all_refused(&lines, |line| self.lead.coffer(line));
        assert_refused(self.lead.coffer("access invite eve"), "Only root or an admin over '*'");

        let listing = self.lead.coffer("access ls").assert_ok();
        assert!(
            listing.contains("developer over shop-*") && !listing.contains("auditor"),
            "{listing}"
        );
        assert_eq!(
            self.lead.coffer("can-i write secret/shop-db --as omar").assert_ok_trimmed(),
            "yes"
        );
    }

    fn a_developer_works_in_the_shop(&self) {
        let dana = &self.dana;
        let whoami = dana.coffer("whoami").assert_ok();
        assert!(whoami.contains("developer over shop-*, via group shop-team"), "{whoami}");
        assert_eq!(dana.coffer("secret read shop-db").assert_ok(), "shop's own");

        dana.coffer_with_input("secret create shop-key -", b"one").assert_ok();
        let edited = Run::execute(
            dana.coffer_command("secret edit shop-key").env("EDITOR", "echo two >"),
            b"",
        );
        assert_eq!(edited.assert_ok_trimmed(), "shop-key version 2");
        assert_eq!(
            self.omar.coffer("exec --secret KEY=shop-key -- printenv KEY").assert_ok_trimmed(),
            "two"
        );
        assert_eq!(self.omar.coffer("secret read shop-key@1").assert_ok(), "one");

        let run = dana.coffer("run --secret shop-key -- cat /run/secrets/shop-key");
        assert_eq!((run.code, run.stdout.trim_end()), (Some(0), "two"), "{run:?}");

        let create_command =
            "service create -q --update-monitor 1ms --name shop-web --secret shop-db -- sleep 1000";
        dana.coffer(create_command).assert_ok();
        let explanation = dana.coffer("can-i write secret/shop-db --explain").assert_ok();
        assert!(explanation.contains("would reach these services: shop-web."), "{explanation}");
        assert!(dana.coffer("service ps shop-web").assert_ok().contains("Running"));

        assert!(matches!(dana.coffer("status").code, Some(0 | 2)));
        assert_eq!(dana.coffer("complete -- secret read shop-d").assert_ok_trimmed(), "shop-db");
    }

    fn developer_cannot_see_outside_the_shop(&self) {
        for developer in [&self.dana, &self.omar] {
            assert_eq!(developer.coffer(NAMES).assert_ok(), "shop-db\nshop-key\n");
            let [hidden, missing] = ["prod-db", "prod-xy"].map(|name| {
                let run = developer.coffer(&format!("secret read {name}"));
                assert_refused(run, "not found").replace(name, "NAME")
            });
            assert_eq!(hidden, missing);
        }

        let add_secret = "service update -d --secret-add prod-db shop-web";
        assert_refused(self.dana.coffer(add_secret), "secret not found: prod-db");

        let lines = [
            "secret create prod-key -",
            "secret rotate prod-db -",
            "secret rm prod-db",
            "exec --secret A=shop-db --secret B=prod-db -- env",
            "service create -d --name prod-web -- true",
            "node update --availability drain self",
            "access grant omar admin shop-*",
            "cluster join-token worker",
            "audit tail",
        ];
        assert_all_refused(&lines, |line| self.omar.coffer_with_input(line, b"value"));
    }

    fn dockers_client_has_the_same_permissions(&self) {
        let docker = |line: &str| self.omar.docker(line, b"by docker");
        docker("secret create shop-token -").assert_ok();
        assert_eq!(self.dana.coffer("secret read shop-token").assert_ok(), "by docker");
        assert_eq!(docker(NAMES).assert_ok(), "shop-db\nshop-key\nshop-token\n");
        assert_eq!(docker("service ls --format {{.Name}}").assert_ok_trimmed(), "shop-web");
        docker("service scale -d shop-web=0").assert_ok();
        docker("secret rm shop-token").assert_ok();
        assert_all_refused(
            &["secret create prod-key -", "swarm join-token --rotate worker"],
            docker,
        );
        for line in ["secret inspect prod-db", "secret rm prod-db"] {
            assert_eq!(docker(line).code, Some(1), "{line}");
        }
        assert_eq!(self.dana.docker(NAMES, b"").assert_ok(), "shop-db\nshop-key\n");
    }

    fn the_auditor_sees_everything_but_values(&self) {
        let auditor = &self.auditor;
        for run in [auditor.coffer(NAMES), auditor.docker(NAMES, b"")] {
            assert_eq!(run.assert_ok(), "prod-db\nshop-db\nshop-key\n");
        }

        let changes = ["secret create shop-x -", "secret rm shop-key", "service rm shop-web"];
        assert_all_refused(&changes, |line| auditor.coffer_with_input(line, b"value"));
        assert_all_refused(&changes, |line| auditor.docker(line, b"value"));
        assert_all_refused(&["secret read shop-db", "service logs shop-web"], |line| {
            auditor.coffer(line)
        });

        let readers = auditor.coffer("access who read secret/shop-db -q").assert_ok();
        for (name, can_read) in [("dana", true), ("lea", true), ("aude", false)] {
            assert_eq!(readers.lines().any(|line| line == name), can_read, "{name}: {readers}");
        }

        // Dana's read went to the leader, but the auditor must also see it through the follower.
        let record = wait_for("the read appears in the audit log", || {
            let log = auditor.coffer("audit tail -n 1000 --format json").assert_ok();
            let mut records = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            let is_read = |record: &Value| {
                record["Call"] == "/coffer.v1.Secrets/Read" && record["Outcome"] == "OK"
            };
            records.find(|record| is_read(record) && record["Identity"] == "dana")
        });
        assert_eq!(record["Binding"], "shop-team developer shop-*");
        assert!(cluster::text(&record, "Login").starts_with("session "), "{record}");

        let table = auditor.coffer("audit tail -n 1000").assert_ok();
        let is_from_dana =
            |line: &str| line.split_whitespace().skip(1).take(2).eq(["dana", "remote"]);
        assert!(table.lines().any(is_from_dana), "{table}");
        assert!(table.contains(" root@") && !table.contains("'s own"), "{table}");
    }

    fn suspension_takes_effect_immediately(&self) {
        let leaver = &self.leaver;
        let events_file = self.leaver.home().path("events");
        assert_eq!(leaver.coffer("secret read shop-db").assert_ok(), "shop's own");

        let mut events = leaver.coffer_command("events --since 1h");
        events.stdout(File::create(&events_file).unwrap()).stderr(Stdio::null());
        let mut events = Background(events.spawn().unwrap());
        wait_until("events arrive", || {
            fs::read_to_string(&events_file).unwrap().contains("shop-web")
        });

        as_root(self.leader, "access suspend leo");
        assert_eq!(leaver.coffer("secret read shop-db").code, LOGIN_ENDED);
        assert_eq!(leaver.docker(NAMES, b"").code, Some(1));
        assert_refused(leaver.coffer("login"), "is suspended");
        wait_until("the stream ends", || events.0.try_wait().unwrap().is_some());
        assert!(!fs::read_to_string(&events_file).unwrap().contains("prod-db"));

        // A new user with the same name inherits nothing from the old one.
        as_root(self.leader, "access rm leo");
        let namesake = Person::new("leo").invited(self.leader, "");
        assert_refused(namesake.coffer("secret read shop-db"), "may not read any secret");
        assert_refused(leaver.coffer("login"), "is not registered");
    }

    fn revocation_applies_on_every_manager(&self) {
        self.lead.coffer("access grant dana reader shop-*").assert_ok();
        let output = self.lead.coffer("access revoke dana reader shop-*").assert_ok();
        assert!(
            output.ends_with(
                "dana can still read these secrets, because shop-team is developer over shop-*.\n"
            ),
            "{output}"
        );
        assert_refused(
            self.lead.coffer("access revoke dana developer shop-*"),
            "but the group shop-team does",
        );
        let output =
            self.lead.coffer("access revoke shop-team developer shop-*").assert_ok_trimmed();
        assert_eq!(output, "shop-team is no longer developer over shop-*.");
        for developer in [&self.dana, &self.omar] {
            assert_refused(developer.coffer("secret read shop-db"), "may not read any secret");
            assert_eq!(developer.docker(NAMES, b"").stdout, "");
        }
    }
}
