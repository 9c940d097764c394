//! Tests ACME with handcrafted and hostile requests.

use std::thread;

use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_pki::pem::encode_url;
use coffer_pki::workload::Summary;
use coffer_proto::v1;
use coffer_tests::{Node, Wire, cluster};
use prost::Message;
use rcgen::KeyPair;
use serde_json::{Value, json};

use super::acme_client::{Client, Eab, Server, csr, identifiers, jwk};
use crate::access::people::{Person, api_addr, as_root, assert_refused, serving_nodes, words};

const WWW: &[&str] = &["www.shop.example"];
const SHOP: &str = "--profile web --dns shop.example --dns .shop.example --ip 10.1.0.0/16";

/// Creates a profile, and a key that allows some of its names.
fn prepare(node: &Node) -> (Server, Eab) {
    as_root(node, "cert profile create web --dns .example --ip 10.0.0.0/8 --wildcards");
    (Server::for_node(node), Eab::create(node, &format!("{SHOP} --uses 10")))
}

fn with_server(test: impl FnOnce(&Node, &Server, &Eab)) {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let (server, eab) = prepare(&node);
    test(&node, &server, &eab);
    assert!(!daemon.log().contains(&eab.hmac));
}

/// Sends four requests at once, and returns their statuses in ascending order.
fn race(request: impl Fn() -> u16 + Sync) -> [u16; 4] {
    let mut statuses = thread::scope(|scope| {
        [(); 4].map(|()| scope.spawn(&request)).map(|handle| handle.join().unwrap())
    });
    statuses.sort_unstable();
    statuses
}

fn certificate_id(chain: &[Vec<u8>]) -> String {
    let [leaf, issuer] = [0, 1].map(|index| Summary::from_der(&chain[index]).unwrap());
    format!("{}.{}", encode_url(&issuer.key_id), encode_url(leaf.serial.unwrap().bytes()))
}

#[test]
fn forged_and_malformed_requests_are_refused() {
    with_server(|_, server, eab| {
        let [client, other] = [(); 2].map(|()| Client::registered(server, eab));
        let url = server.url("new-order");
        let order = identifiers(WWW).to_string();
        for (changes, status, kind) in [
            (json!({"alg": "none"}), 400, "badSignatureAlgorithm"),
            (json!({"alg": "HS256"}), 400, "badSignatureAlgorithm"),
            (json!({"alg": "RS256"}), 400, "badSignatureAlgorithm"),
            (json!({"jwk": jwk(&client.key)}), 400, "malformed"),
            (json!({"jwk": jwk(&client.key), "kid": null}), 400, "malformed"),
            (json!({"kid": null}), 400, "malformed"),
            (json!({"kid": other.account}), 400, "malformed"),
            (json!({"kid": server.url("account/x")}), 400, "accountDoesNotExist"),
            (json!({"crit": ["b64"]}), 400, "malformed"),
            (json!({"url": "https://evil.example/acme/new-order"}), 403, "unauthorized"),
            (json!({"url": format!("{url}/")}), 403, "unauthorized"),
            (json!({"url": url.replace("https", "http")}), 403, "unauthorized"),
            (json!({"url": url.to_uppercase()}), 403, "unauthorized"),
            (json!({"nonce": null}), 400, "badNonce"),
            (json!({"nonce": server.nonce() + "="}), 400, "badNonce"),
        ] {
            let reply = client.send(&url, &order, changes);
            let algorithms = &reply.problem(status, kind)["algorithms"];
            assert_eq!(algorithms.is_array(), kind == "badSignatureAlgorithm");
            client.send(&url, &order, json!({"nonce": reply.header("replay-nonce")})).json(201);
        }
        for payload in ["", "{}", "null", "[]", &"[".repeat(40_000)] {
            client.send(&url, payload, json!({})).problem(400, "malformed");
        }
        let send = |kind, body: &str| server.send("POST", &url, kind, body).unwrap().status;
        assert_eq!(send("application/json", "{}"), 415);
        assert_eq!(send("application/jose+json", &" ".repeat((64 << 10) + 1)), 413);
        server.get(&url).problem(405, "malformed");
    });
}

#[test]
fn requests_signed_for_another_server_cannot_be_relayed() {
    with_server(|node, server, eab| {
        let client = Client::registered(server, eab);
        let mut evil = server.clone();
        evil.host = "evil.example".into();
        let url = evil.url("new-order");
        let jws = client.sign(&url, &identifiers(WWW).to_string(), json!({"url": url}));
        assert!(
            evil.post(&url, &jws).problem(403, "unauthorized").to_string().contains("api-name")
        );
        let self_signed = rcgen::generate_simple_self_signed([]).unwrap();
        let cert = self_signed.cert.pem();
        let key = self_signed.signing_key.serialize_pem();
        let request = v1::AcmeRequest { url, jws: jws.to_string().into() }.encode_to_vec();
        for wire in [Wire::remote(&api_addr(node), &server.ca, &cert, &key), Wire::of(node)] {
            let code = wire.call_for_code("/coffer.v1.Acme/Submit", request.clone());
            assert_eq!(code, tonic::Code::PermissionDenied);
        }
    });
}

#[test]
fn registration_needs_a_valid_external_account_binding() {
    with_server(|node, server, eab| {
        let client = Client::new(server);
        let single_use = Eab::create(node, SHOP);
        assert_eq!(race(|| Client::new(server).register(&single_use).status), [201, 403, 403, 403]);
        client.post("new-account", json!({})).problem(403, "externalAccountRequired");
        let lookup = || client.post("new-account", json!({"onlyReturnExisting": true}));
        let expected = client.register(&single_use).problem(403, "unauthorized");
        for binding in [
            single_use.binding(server, &client.key, json!({"kid": eab.id})),
            eab.binding(server, &client.key, json!({"kid": "0".repeat(25)})),
            eab.binding(server, &client.key, json!({"alg": "none"})),
            eab.binding(server, &client.key, json!({"nonce": server.nonce()})),
            eab.binding(server, &client.key, json!({"url": server.url("new-order")})),
            eab.binding(
                server,
                &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                json!({}),
            ),
        ] {
            let reply = client.post("new-account", json!({"externalAccountBinding": binding}));
            assert_eq!(reply.json(403), expected);
        }
        lookup().problem(400, "accountDoesNotExist");
        assert_eq!(race(|| client.register(eab).status), [200, 200, 200, 201]);
        let listing = as_root(node, "cert acme ls");
        assert!(listing.contains("1/10") && listing.contains("used up"), "{listing}");

        let account = lookup().header("location");
        let as_account = json!({"kid": account, "jwk": null});
        let update = |body: Value| client.send(&account, &body.to_string(), as_account.clone());
        assert_eq!(
            update(json!({"contact": ["mailto:a@b"]})).json(200)["contact"][0],
            "mailto:a@b"
        );
        update(json!({"contact": ["tel:1"]})).problem(400, "unsupportedContact");
        assert_eq!(update(json!({"status": "deactivated"})).json(200)["status"], "deactivated");
        update(json!({})).problem(401, "unauthorized");
        client.register(eab).problem(401, "unauthorized");
    });
}

#[test]
fn key_change_needs_both_keys() {
    with_server(|_, server, eab| {
        let [mut client, other] = [(); 2].map(|()| Client::registered(server, eab));
        let new_client = Client::new(server);
        let change_key = |signer: &Client, new: &Client, account: &Client, old: &Client| {
            let body = json!({"account": account.account, "oldKey": jwk(&old.key)}).to_string();
            let header = json!({"nonce": null, "kid": null, "jwk": jwk(&new.key)});
            client.post("key-change", signer.sign("key-change", &body, header))
        };
        let conflict = change_key(&other, &other, &client, &client);
        assert_eq!(
            (conflict.status, Some(conflict.header("location"))),
            (409, other.account.clone())
        );
        change_key(&client, &new_client, &client, &client).problem(400, "malformed");
        change_key(&new_client, &new_client, &other, &client).problem(400, "malformed");
        change_key(&new_client, &new_client, &client, &other).problem(400, "malformed");
        let statuses = race(|| change_key(&new_client, &new_client, &client, &client).status);
        assert_eq!(statuses, [200, 400, 400, 400]);
        client.order(WWW, json!({})).problem(400, "malformed");
        client.key = new_client.key;
        client.order(WWW, json!({})).json(201);
    });
}

#[test]
fn orders_are_limited_to_the_keys_names() {
    with_server(|_, server, eab| {
        let [client, other] = [(); 2].map(|()| Client::registered(server, eab));
        for name in ["bank.example", "xshop.example", "*.*.shop.example", "10.2.0.1", "127.0.0.1"] {
            let reply = client.order(&[WWW[0], name], json!({}));
            let problem = reply.problem(400, "rejectedIdentifier");
            assert_eq!(problem["subproblems"][0]["identifier"]["value"], name);
        }
        assert!(client.order(&["bank.example"], json!({})).body.contains(".shop.example"));
        client.order(&[WWW[0]; 101], json!({})).problem(400, "malformed");
        client.order(WWW, json!({"profile": "default"})).problem(400, "invalidProfile");
        let email = json!({"identifiers": [{"type": "email", "value": WWW[0]}]});
        client.post("new-order", email).problem(400, "unsupportedIdentifier");

        let names = ["*.shop.example", "Shop.Example", "shop.example.", "10.1.2.3"];
        let order = client.order(&names, json!({"profile": "web"})).json(201);
        assert_eq!(order["identifiers"], identifiers(&names)["identifiers"]);
        let [wildcard, plain] =
            [0, 1].map(|index| client.read(&order["authorizations"][index]).json(200));
        assert_eq!(wildcard["identifier"]["value"], "shop.example");
        assert_eq!((wildcard.get("wildcard"), plain.get("wildcard")), (Some(&json!(true)), None));
        let orders = &client.read(&json!(client.account)).json(200)["orders"];
        let order_url = &client.read(orders).json(200)["orders"][0];
        assert_eq!(client.read(order_url).json(200), order);
        for url in [&json!(client.account), orders, order_url, &order["authorizations"][0]] {
            other.read(url).problem(404, "malformed");
        }
        let request = csr(&names, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        other.finalize(&order, &request).problem(404, "malformed");
        let url = order["authorizations"][1].as_str().unwrap();
        client.post(url, json!({"status": "deactivated"})).json(200);
        client.finalize(&order, &request).problem(403, "orderNotReady");
        client.issue(&names, json!({}));
    });
}

#[test]
fn finalize_issues_one_certificate_for_the_ordered_names() {
    with_server(|node, server, eab| {
        let [client, other] = [(); 2].map(|()| Client::registered(server, eab));
        let names = ["a.shop.example", "b.shop.example"];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let order = client.order(&names, json!({})).json(201);
        let valid_csr = csr(&names, &key);
        let mut forged = valid_csr.clone();
        *forged.last_mut().unwrap() ^= 1;
        for request in [
            csr(&names[..1], &key),
            csr(&[names[0], names[1], WWW[0]], &key),
            csr(&[names[0], "bank.example"], &key),
            csr(&names, &client.key),
            csr(&names, &other.key),
            [&valid_csr[..], &[0]].concat(),
            forged,
        ] {
            client.finalize(&order, &request).problem(400, "badCSR");
        }
        assert_eq!(race(|| client.finalize(&order, &valid_csr).status), [200, 403, 403, 403]);
        assert_eq!(as_root(node, "cert ls --all -q").lines().count(), 1);

        let in_days = |days: u64| clock::now().plus(days * 86_400_000_000_000);
        let not_after = in_days(90);
        let (chain, _) = client.issue(WWW, json!({"notAfter": not_after.to_second()}));
        assert_eq!(Summary::from_der(&chain[0]).unwrap().not_after_secs, not_after.secs());
        for (field, days) in [("notAfter", 91), ("notAfter", 0), ("notBefore", 1)] {
            client.order(WWW, json!({field: in_days(days).to_second()})).problem(400, "malformed");
        }
    });
}

#[test]
fn only_the_owner_can_revoke_or_replace_a_certificate() {
    with_server(|node, server, eab| {
        let [client, other] = [(); 2].map(|()| Client::registered(server, eab));
        let (chain, _) = client.issue(WWW, json!({}));
        let id = certificate_id(&chain);
        let days_left = || {
            let reply = server.get(&format!("renewal-info/{id}")).json(200);
            let end = Timestamp::parse(reply["suggestedWindow"]["end"].as_str().unwrap()).unwrap();
            end.secs().saturating_sub(clock::now().secs()) / 86_400
        };
        assert!((44..=60).contains(&days_left()));
        for foreign_id in ["x", "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE", &format!("AAAA{id}")] {
            server.get(&format!("renewal-info/{foreign_id}")).problem(404, "malformed");
        }

        // An attacker presents a certificate with the same serial number and its own key.
        let stranger = Client::new(server);
        let mut forged = rcgen::CertificateParams::default();
        let serial = Summary::from_der(&chain[0]).unwrap().serial.unwrap();
        forged.serial_number = Some(serial.bytes().to_vec().into());
        stranger.revoke(forged.self_signed(&stranger.key).unwrap().der(), 0).json(403);
        stranger.revoke(&chain[0], 0).problem(403, "unauthorized");
        other.revoke(&chain[0], 0).problem(403, "unauthorized");
        client.revoke(&chain[0], 7).problem(400, "badRevocationReason");
        client.revoke(&chain[0], 4).json(200);
        client.revoke(&chain[0], 4).problem(400, "alreadyRevoked");
        assert_eq!(days_left(), 0);

        let replaces = || json!({"replaces": id});
        other.order(WWW, replaces()).problem(403, "unauthorized");
        client.order(&["shop.example"], replaces()).problem(400, "malformed");
        assert_eq!(client.order(WWW, replaces()).json(201)["replaces"], id);
        let (replacement, holder) = client.issue(WWW, replaces());
        client.order(WWW, replaces()).problem(409, "alreadyReplaced");
        holder.revoke(&replacement[0], 1).json(200);
        assert_eq!(as_root(node, "cert ls -q"), "");
        let audit = as_root(node, "audit --format json");
        let account = client.account.as_ref().unwrap().rsplit('/').next().unwrap();
        for actor in [&format!("account {account}"), "the certificate's key"] {
            assert!(audit.contains(&format!("({actor} at 127.")), "{audit}");
        }
        assert_eq!(
            audit.lines().filter(|line| line.contains(&serial.to_string())).count(),
            2,
            "{audit}"
        );
    });
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn key_never_exceeds_the_permissions_of_its_creator() {
    with_server(|node, server, root_eab| {
        let pat = Person::new("pat").invited(node, "--role admin --names shop-*");
        let create = |flags: &str| pat.coffer(&format!("cert acme create {flags}"));
        assert_refused(create(SHOP), "may not");
        assert_refused(create("--service bank --dns bank.coffer.internal"), "may not");
        assert_refused(create("--dns .coffer.internal"), "");
        let eab = Eab::from_output(create("--service shop-web --dns .coffer.internal --uses 2"));
        let client = Client::registered(server, &eab);
        let names = ["shop-web.coffer.internal"];
        client.order(&["bank.coffer.internal"], json!({})).problem(400, "rejectedIdentifier");
        client.issue(&names, json!({}));
        let listing = pat.coffer("cert acme ls").assert_ok();
        assert!(listing.contains(&eab.id) && !listing.contains(&root_eab.id), "{listing}");
        assert_refused(pat.coffer(&format!("cert acme rm {}", root_eab.id)), "not found");

        let order = client.order(&names, json!({})).json(201);
        as_root(node, "access revoke pat admin shop-*");
        let request = csr(&names, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        client.finalize(&order, &request).problem(403, "unauthorized");
        Client::new(server).register(&eab).problem(403, "unauthorized");
        assert!(as_root(node, "cert acme ls").contains("suspended"));

        let client = Client::registered(server, root_eab);
        assert_refused(node.coffer(&words("cert profile rm web")), &root_eab.id);
        as_root(node, &format!("cert acme rm {}", root_eab.id));
        client.order(WWW, json!({})).problem(400, "accountDoesNotExist");
        as_root(node, "cert profile rm web");
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn flooding_account_does_not_block_others() {
    with_server(|_, server, eab| {
        let [client, other] = [(); 2].map(|()| Client::registered(server, eab));
        assert!((0..100).all(|_| client.order(WWW, json!({})).status == 201));
        client.order(WWW, json!({})).problem(429, "rateLimited");
        let account = client.account.clone().unwrap();
        let update = |n| client.post(&account, json!({"contact": [format!("mailto:{n}@b")]}));
        let reply = (0..1_000).map(update).find(|reply| reply.status != 200).unwrap();
        reply.problem(429, "rateLimited");
        assert_eq!(reply.header("retry-after"), "60");
        other.issue(WWW, json!({}));
    });
}

#[test]
fn state_survives_key_rotation_and_restart() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let (server, eab) = prepare(&node);
    let client = Client::registered(&server, &eab);
    let request = client.sign("new-order", &identifiers(WWW).to_string(), json!({}));
    let order = server.post("new-order", &request).json(201);
    let nonce = server.nonce();
    // The rotation writes a snapshot before it destroys the old key.
    node.coffer(&words("cluster rotate-keys")).assert_success();
    cluster::wait_for_newer_key(&[&node], 1);
    daemon.stop();
    let _daemon = node.start();
    Client::registered(&Server::for_node(&node), &eab);
    server.post("new-order", &request).problem(400, "badNonce");
    client.send(client.account.as_ref().unwrap(), "", json!({"nonce": nonce})).json(200);
    client
        .finalize(
            &order,
            &csr(WWW, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()),
        )
        .json(200);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn nonces_and_accounts_work_on_every_manager() {
    let nodes = serving_nodes::<3>();
    let mut daemons = cluster::form(&nodes);
    let leader_index = cluster::leader(&nodes.each_ref());
    let leader = &nodes[leader_index];
    let survivor = &nodes[(leader_index + 1) % 3];
    let (first, eab) = prepare(leader);
    let leader_id = cluster::id(leader);
    let mut client = Client::registered(&first, &eab);
    let [spent, unused, contested] = [(); 3].map(|()| json!({"nonce": first.nonce()}));
    let payload = identifiers(WWW).to_string();
    let order = client.send("new-order", &payload, spent.clone()).json(201);

    daemons.remove(leader_index).kill();
    cluster::wait_for_write(survivor);
    client.server = Server::for_node(survivor);
    client.send("new-order", &payload, spent).problem(400, "badNonce");
    client.send("new-order", &payload, unused).json(201);
    let account = client.account.clone().unwrap();
    assert_eq!(race(|| client.send(&account, "", contested.clone()).status), [200, 400, 400, 400]);

    // A former manager knows the HMAC key, but not the keys of the accounts.
    cluster::demote(survivor, &leader_id);
    cluster::wait_for_newer_key(&[survivor], 1);
    Client::new(&client.server).register(&eab).problem(403, "unauthorized");
    client
        .finalize(
            &order,
            &csr(WWW, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()),
        )
        .json(200);
}
