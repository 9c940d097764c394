//! Tests tokens and logins through Vault's API.

use coffer_tests::vault_api::{self, Client, Reply};
use coffer_tests::{cluster, needs, wait_until};
use serde_json::{Value, json};

use crate::access::issuer::Issuer;
use crate::access::people::{Person, as_root, words};

const LOOKUP: &str = "auth/token/lookup-self";
const RENEW: &str = "auth/token/renew-self";
const REVOKE: &str = "auth/token/revoke-self";
const CREATE: &str = "auth/token/create";

/// Returns a client with the token that a response contains.
#[track_caller]
fn client_from(client: &Client, reply: &Reply) -> Client {
    client.with_token(reply.expect(200)["auth"]["client_token"].as_str().unwrap())
}

#[track_caller]
fn create_child_token(parent: &Client, body: Value) -> Client {
    client_from(parent, &parent.post(CREATE, &body))
}

fn approle_login(client: &Client, role: &str, secret: &str) -> Reply {
    client.post("auth/approle/login", &json!({"role_id": role, "secret_id": secret}))
}

fn ttl(client: &Client) -> u64 {
    client.get(LOOKUP).data()["ttl"].as_u64().unwrap()
}

#[test]
#[ignore = "slow: run .ci/run"]
fn sessions_work_on_every_manager_until_an_ancestor_is_revoked() {
    let nodes = vault_api::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let leader_index = cluster::leader(&[&nodes[0], &nodes[1]]);
    let node = &nodes[leader_index];
    let secret = vault_api::create_token_with_role(&nodes[leader_index], "app", "reader", "shop-*");
    let leader = Client::for_node(node);
    let follower = Client::for_node(&nodes[1 - leader_index]);
    let login = client_from(&leader, &approle_login(&follower.with_token("stale"), "app", &secret));
    let first = client_from(&follower, &login.post(CREATE, &json!({"display_name": "terraform"})));
    let second = create_child_token(&first, json!({}));
    node.create_secret("shop-db", b"value");
    assert_eq!(second.get("coffer/data/shop-db").data()["data"]["value"], "value");
    second.get("coffer/data/bank-db").assert_refused(403, "permission denied");

    let renewed = client_from(&follower, &login.post(RENEW, &json!({"increment": "5h"})));
    assert!(renewed.token() == login.token() && ttl(&renewed) > 4 * 3_600);
    assert_eq!(first.post(REVOKE, &json!({})).status, 204);
    assert_eq!([&login, &first, &second].map(|client| client.get(LOOKUP).status), [200, 403, 403]);

    let direct = follower.with_token(&secret);
    assert_eq!(
        direct.post(RENEW, &json!({"increment": 1})).expect(200)["auth"]["renewable"],
        false
    );
    assert!(ttl(&direct) > 89 * 86_400);
    assert_eq!(direct.post(REVOKE, &json!({})).status, 204);
    assert_eq!(node.coffer(&words("access token ls -q")).assert_ok(), "");
    assert_eq!([&direct, &login].map(|client| client.get(LOOKUP).status), [403, 403]);

    wait_until("the child token's creation is audited", || {
        let audit = node.coffer(&words("audit tail -n 1000 --format json")).assert_ok();
        assert!(!audit.contains("coffer_"), "{audit}");
        audit.lines().any(|line| line.contains("create session") && line.contains("terraform"))
    });
    wait_until("only the access token's removal is audited as a change", || {
        let changes = node.coffer(&words("audit tail --log changes --format json")).assert_ok();
        changes.contains("remove token") && changes.matches("Sessions/").count() == 1
    });
}

#[test]
fn child_token_restrictions_are_enforced_or_refused() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let secret = vault_api::create_token_with_role(&node, "app", "reader", "*");
    let parent = Client::for_node(&node).with_token(&secret);
    let short_lived = create_child_token(&parent, json!({"ttl": "1ns"}));
    for (body, text) in [
        (json!({"policies": ["default"]}), "'policies'"),
        (json!({"policies": "app,root"}), "'policies'"),
        (json!({"num_uses": 1}), "num_uses"),
        (json!({"no_parent": "true"}), "no_parent"),
        (json!({"period": "1h"}), "period"),
        (json!({"type": "batch"}), "batch"),
        (json!({"ttl": -1}), "ttl"),
        (json!({"ttl": u64::MAX}), "ttl"),
    ] {
        parent.post(CREATE, &body).assert_refused(400, text);
    }
    let parent_info = parent.get(LOOKUP).data();
    assert_eq!(parent_info["id"], secret);
    let non_renewable = create_child_token(
        &parent,
        json!({"policies": parent_info["policies"], "ttl": 0, "renewable": false}),
    );
    assert_eq!(non_renewable.get(LOOKUP).data()["creation_ttl"], 3_600);
    non_renewable.post(RENEW, &json!({})).assert_refused(400, "lease is not renewable");
    let capped = create_child_token(&parent, json!({"ttl": "10m", "explicit_max_ttl": "20m"}));
    assert!(capped.post(RENEW, &json!({"increment": "1h"})).text().contains("capped"));
    assert!((601..=1_200).contains(&ttl(&capped)));
    let accessor = json!({"accessor": parent_info["accessor"]});
    capped.post("auth/token/revoke-accessor", &accessor).assert_refused(400, "accessors");
    parent.post("auth/token/revoke", &json!({})).assert_refused(400, "whole token");
    for _ in 0..2 {
        assert_eq!(parent.post("auth/token/revoke", &json!({"token": capped.token()})).status, 204);
    }
    assert_eq!([&parent, &capped].map(|client| client.get(LOOKUP).status), [200, 403]);
    let leaked = vault_api::create_token_with_role(&node, "other", "reader", "*");
    as_root(&node, "access suspend other");
    assert_eq!(parent.post("auth/token/revoke", &json!({"token": leaked})).status, 204);
    as_root(&node, "access resume other");
    assert_eq!(parent.with_token(&leaked).get(LOOKUP).status, 403);
    assert_eq!(parent.get("sys/auth").data()["approle/"]["type"], "approle");

    let socket = Client::socket(&node);
    assert_eq!(socket.get(LOOKUP).data()["expire_time"], Value::Null);
    socket.post(CREATE, &json!({})).assert_refused(400, "needs a token");
    wait_until("the token expires", || short_lived.get(LOOKUP).status == 403);
    short_lived.post(RENEW, &json!({})).assert_refused(403, "permission denied");
}

#[test]
fn approle_failures_are_indistinguishable() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let [app_token, other_token, far_token] = ["app", "other", "far --from 192.0.2.1"]
        .map(|rest| as_root(&node, &format!("access token create -q {rest}")));
    let client = Client::for_node(&node);
    let session = client_from(&client, &approle_login(&Client::socket(&node), "app", &app_token));
    for (role, secret) in [
        ("app", other_token.as_str()),
        ("app", session.token().unwrap()),
        ("app", ""),
        ("", &app_token),
        ("nobody", &app_token),
        ("far", &far_token),
    ] {
        let errors = json!({"errors": ["invalid role or secret ID"]});
        assert_eq!(approle_login(&client, role, secret).expect(400), errors, "{role}");
    }
    client.with_token(&far_token).get(LOOKUP).assert_refused(403, "permission denied");
    client
        .post("auth/userpass/login/app", &json!({"password": app_token}))
        .assert_refused(400, "password");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn other_jwt_audiences_need_an_opt_in_per_issuer() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let [k8s, ci] = [(); 2].map(|()| Issuer::start_at("127.0.0.1"));
    for (issuer, flags) in
        [(&k8s, "k8s --kind kubernetes --audience vault --audience b"), (&ci, "ci --kind jwt")]
    {
        let command = format!("access issuer add {flags} --url {} --keys -", issuer.url());
        node.coffer_with_input(&words(&command), issuer.state().keys().as_bytes()).assert_ok();
    }
    let sub = "system:serviceaccount:shop:web";
    as_root(&node, &format!("access trust pod k8s sub={sub} /kubernetes.io/serviceaccount/uid=u"));
    as_root(&node, &format!("access trust job ci sub={sub}"));
    let audience = coffer_pki::jwt::audience(&as_root(&node, "whoami --format {{.ClusterID}}"));
    let client = Client::for_node(&node);
    let login = |issuer: &Issuer, role: &str, aud: Value| {
        let pod = json!({"serviceaccount": {"uid": "u"}});
        let jwt = issuer.state().sign("", &json!({"sub": sub, "aud": aud, "kubernetes.io": pod}));
        json!({"role": role, "jwt": jwt})
    };
    for (body, text) in [
        (login(&ci, "job", json!("vault")), "another audience"),
        (login(&k8s, "pod", json!("x")), "another audience"),
        (login(&k8s, "pod", json!(["vault", "x"])), "several audiences"),
        (login(&k8s, "job", json!("vault")), "matches no login of job"),
        (login(&k8s, "nobody", json!("vault")), "matches no login of nobody"),
    ] {
        client.post("auth/jwt/login", &body).assert_refused(400, text);
    }
    let job =
        client_from(&client, &client.post("auth/eu/ci/login", &login(&ci, "", json!(audience))));
    job.post(RENEW, &json!({"increment": "5h"})).expect(200);
    assert!(ttl(&job) <= 3_600);

    let pod_login = login(&k8s, "pod", json!(["vault", "b"]));
    let pods =
        [(); 2].map(|()| client_from(&client, &client.post("auth/kubernetes/login", &pod_login)));
    assert_eq!(pods[0].post(REVOKE, &json!({})).status, 204);
    assert_eq!(pods[1].get(LOOKUP).data()["meta"]["role"], "pod");
    // External Secrets logs in once for each object, which exceeds the limit of `coffer login`.
    for _ in 0..1_100 {
        client.post("auth/kubernetes/login", &pod_login).expect(200);
    }
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn context_env_token_survives_a_restart_but_not_logout() {
    needs::programs(&["ssh-keygen"]);
    let [node] = vault_api::nodes();
    let daemon = node.start_cluster();
    let alice = Person::new("alice").invited(&node, "");
    let env = alice.coffer("context env").assert_ok();
    let [addr, ca, token] = ["ADDR", "CACERT", "TOKEN"].map(|name| {
        env.split_once(&format!("export VAULT_{name}='")).unwrap().1.split('\'').next().unwrap()
    });
    let client = Client::for_node(&node).with_token(token);
    assert_eq!(addr, client.url());
    assert!(std::fs::read_to_string(ca).unwrap().contains("CERTIFICATE"));
    drop(daemon);
    let _daemon = node.start();
    wait_until("the token works again", || {
        client.try_send("GET", LOOKUP, b"").is_some_and(|reply| reply.status == 200)
    });
    assert!(ttl(&client) > 11 * 3_600);
    alice.coffer("logout").assert_ok();
    client.get(LOOKUP).assert_refused(403, "permission denied");
}
