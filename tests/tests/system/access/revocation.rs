//! Checks that a credential has only the permissions that it needs, and that revoking it is
//! complete.

mod random;

use coffer_tests::vault_api::{self, create_token_with_role};
use coffer_tests::{Node, consul_api, wait_until};
use serde_json::json;

use super::people::{Person, as_root, assert_refused, serving_nodes, words};
use crate::backup::{IDENTITY, RECIPIENT};
use crate::certs::acme_client::{Client, Eab, Server};

const NAMES: &[&str] = &["shop-web.coffer.internal"];
const CREATE_KEY: &str = "cert acme create --dns shop-web.coffer.internal --uses 2";

/// Logs a new program in with a token.
pub(super) fn program(node: &Node, name: &'static str, role: &str, names: &str) -> Person {
    Person::without_key(name).with_token(node, &create_token_with_role(node, name, role, names))
}

/// Returns the names of what an identity has created, and of its certificates.
fn leftovers(node: &Node, name: &str) -> Vec<String> {
    let report = super::exposure::report(node, name);
    let items = report["Items"].as_array().unwrap().iter();
    let left = items.filter(|item| item["Kind"] == "creation" || item["Kind"] == "certificates");
    left.map(|item| item["Item"].to_string()).collect()
}

fn can_order(client: &Client) -> bool {
    client.order(NAMES, json!({})).status == 201
}

#[test]
fn narrow_roles_run_no_commands_and_read_no_audit() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let certifier = program(&node, "certs", "certifier", "*");
    Client::registered(&Server::for_node(&node), &Eab::from_output(certifier.coffer(CREATE_KEY)))
        .issue(NAMES, json!({}));
    for caller in [certifier, program(&node, "proxy", "viewer", "*")] {
        for line in ["service create -d --name shop-web -- true", "audit", "secret ls", "config ls"]
        {
            assert_refused(caller.coffer(line), "may not");
        }
    }
}

#[test]
fn acme_key_is_revoked_with_its_token_or_creator() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let server = Server::for_node(&node);
    for (cut, survives) in [
        ("token rm ID", false),
        ("token rm --keep-acme-keys ID", true),
        ("suspend ci", false),
        ("", false),
    ] {
        let token = create_token_with_role(&node, "ci", "certifier", "shop-*");
        let thief = Person::without_key("ci").with_token(&node, &token);
        let eab = Eab::from_output(thief.coffer(CREATE_KEY));
        let client = Client::registered(&server, &eab);
        thief.coffer("logout").assert_success();
        client.issue(NAMES, json!({}));

        if cut.is_empty() {
            vault_api::Client::for_node(&node)
                .with_token(&token)
                .post("auth/token/revoke-self", &json!({}))
                .expect(204);
        } else {
            let cut = cut.replace("ID", &as_root(&node, "access token ls -q"));
            assert!(as_root(&node, &format!("access {cut}")).contains(&eab.id), "{cut}");
        }
        as_root(&node, "access resume ci");
        assert_eq!(can_order(&client), survives, "{cut}");
        assert_eq!(Client::new(&server).register(&eab).status == 201, survives, "{cut}");
        assert_eq!(as_root(&node, "status").contains(&eab.id), !survives, "{cut}");

        as_root(&node, "access rm ci");
        assert_refused(node.coffer(&["cert", "acme", "resume", &eab.id]), "may not use");
        node.coffer(&["cert", "revoke", "--requester", &format!("acme {}", eab.id)]).assert_ok();
        assert!(!as_root(&node, "status").contains(&eab.id));
        assert_eq!(as_root(&node, "cert ls -q"), "");
    }
    assert!(
        as_root(&node, "audit --changes --who ci --format {{.Call}}")
            .contains("certificate issued")
    );
}

#[test]
fn credentials_inherit_the_networks_of_their_token() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let token =
        as_root(&node, "access token create -qy boss --role admin --names * --from 127.0.0.1");
    let boss = Person::without_key("boss").with_token(&node, &token);
    for line in ["invite eve", "token create eve", "token create eve --from 127.0.0.0/8"] {
        assert_refused(boss.coffer(&format!("access {line}")), "works only from 127.0.0.1/32");
    }
    boss.coffer("access token create eve --from 127.0.0.1").assert_success();

    let eab = Eab::from_output(boss.coffer(CREATE_KEY));
    let mut client = Client::registered(&Server::for_node(&node), &eab);
    assert!(can_order(&client));
    client.server.source = [127, 0, 0, 2].into();
    client.order(NAMES, json!({})).problem(403, "unauthorized");
    Client::new(&client.server).register(&eab).problem(403, "unauthorized");
}

#[test]
fn restored_acme_keys_are_suspended_until_resumed() {
    let [old, new] = serving_nodes();
    let _old_daemon = old.start_cluster();
    let lead = program(&old, "lead", "admin", "shop-*");
    let eab = Eab::from_output(lead.coffer(CREATE_KEY));
    let mut client = Client::registered(&Server::for_node(&old), &eab);
    lead.coffer("access grant lead reader shop-db").assert_success();
    let [key, backup] =
        ["key", "backup"].map(|name| old.scratch().path(name).display().to_string());
    std::fs::write(&key, IDENTITY).unwrap();
    as_root(&old, &format!("backup save -r {RECIPIENT} {backup}"));

    let _new_daemon = new.start();
    let output = as_root(&new, &format!("backup restore -i {key} {backup}"));
    assert!(output.contains("Revocations and suspensions") && output.contains(&eab.id), "{output}");
    assert_eq!(leftovers(&new, "lead"), leftovers(&old, "lead"));
    client.server = Server::for_node(&new);
    client.account = client.account.map(|url| client.server.url(&url));
    assert!(!can_order(&client));
    as_root(&new, &format!("cert acme resume {}", eab.id));
    assert!(can_order(&client) && !new.coffer(&["status"]).stdout.contains(&eab.id));
}

#[test]
fn second_token_is_not_hidden_among_repeated_reads() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("shop-db", b"value");
    let [owner, thief] = [(); 2].map(|()| {
        vault_api::Client::for_node(&node)
            .with_token(&create_token_with_role(&node, "app", "reader", "shop-*"))
    });
    for client in [&owner, &owner, &thief, &owner] {
        client.get("coffer/data/shop-db").expect(200);
    }
    let records = as_root(&node, "audit --who app --object shop-db --format json");
    for id in as_root(&node, "access token ls -q").lines() {
        assert!(records.contains(id), "{id}: {records}");
    }
}

#[test]
fn service_name_cannot_break_an_audit_line() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    consul_api::enable(&node);
    let proxy = consul_api::client_with_role(&node, "proxy", "viewer", "web");
    assert_eq!(proxy.get("health/service/%C3%A9%0Aforged").status, 403);
    wait_until("only the line break is replaced", || {
        as_root(&node, "audit --who proxy --format json").contains("é?forged")
    });
}

#[test]
fn volume_hides_the_names_of_foreign_secrets() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("bank-db", b"value");
    node.coffer(&words("volume create shop-web --secret bank-db")).assert_success();
    let lead = program(&node, "lead", "admin", "shop-*");
    for line in
        ["ls --format json", "inspect shop-web", "ps shop-web", "update --all-nodes shop-web"]
    {
        let run = lead.coffer(&format!("volume {line}"));
        assert!(!format!("{run:?}").contains("bank-db"), "{run:?}");
    }
    assert!(lead.coffer("volume ls").stdout.contains("shop-web"));
}
