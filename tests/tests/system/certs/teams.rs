//! Tests that teams are kept apart, and that the audit log shows every certificate.

use coffer_tests::{Node, wait_until};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn teams_get_only_their_own_names_and_share() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let shop = Person::new("shop").invited(&node, "--role admin --names shop-*");
    let bank = Person::new("bank").invited(&node, "--role developer --names bank-*");
    let issue = |person: &Person, rest: &str| {
        person.coffer(&format!("cert issue -q --force -o tls {rest}"))
    };
    as_root(&node, "cert profile create bank-tls --dns bank.test");
    as_root(&node, "cert profile update default --per-hour 1");

    assert_refused(issue(&shop, "bank-web"), "may not use cert/bank-web");
    assert_refused(issue(&shop, "shop-web bank-web"), "does not allow the name bank-web");
    assert_refused(issue(&shop, "www.example.com"), "does not allow the name www.example.com");
    assert_refused(issue(&shop, "--profile bank-tls"), "may not use cert/bank-tls");
    assert_refused(
        shop.coffer("cert profile create shop-tls --dns bank.test"),
        "admin role over '*'",
    );
    let shop_serial = issue(&shop, "shop-web").assert_ok_trimmed();
    assert_refused(issue(&shop, "shop-api"), "user shop has reached the limit of 1");
    let bank_serial = issue(&bank, "bank-web").assert_ok_trimmed();
    assert_eq!(shop.coffer("cert ls -q").assert_ok_trimmed(), shop_serial);
    assert_eq!(shop.coffer("cert profile ls -q").assert_ok_trimmed(), "default");
    assert_refused(shop.coffer(&format!("cert revoke {bank_serial}")), "not found");

    bank.coffer(&format!("cert revoke {bank_serial}")).assert_ok();
    bank.coffer("service create -d --name bank-api --cert tls -- sleep 1000").assert_ok();
    let expected = [
        format!("shop: issued certificate {shop_serial} to user shop"),
        format!("bank: revoked certificate {bank_serial}"),
        "team bank-*: issued certificate".to_owned(),
    ];
    wait_until("the audit log has every certificate", || {
        let query = [words("audit --call certificate --format"), vec!["{{.Who}}: {{.Detail}}"]];
        let log = node.coffer(&query.concat()).assert_ok();
        expected.iter().all(|line| log.contains(line))
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn refused_renewal_blocks_neither_new_tasks_nor_roots() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let run = |line: &str| node.coffer(&words(line)).assert_success();
    let root = || node.coffer(&["cert", "roots"]).stdout.lines().nth(1).unwrap().to_owned();
    run("cert profile update default --per-hour 1");
    let create_args = words("service create -d --name web --cert web -- sh -c");
    let script = "while sed -n 2p /run/secrets/web/ca.pem; do sleep 0.5; done";
    node.coffer(&[&create_args[..], &[script]].concat()).assert_ok();
    node.wait_for_logs("web", &root());
    run("cert renew -d web");
    run("service scale web=2");
    run("cert ca rotate --compromised -y -d");
    node.wait_for_logs("web", &root());
}
