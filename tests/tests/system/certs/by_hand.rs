//! The `coffer cert` commands that issue, list, renew and revoke certificates, and manage profiles.

use std::fs::File;

use coffer_tests::{Node, cluster, needs, wait_until};

use super::shell::Shell;

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn certificates_are_issued_and_revoked_through_a_follower() {
    needs::programs(&["openssl"]);
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let leader = cluster::leader(&nodes.each_ref());
    let sh = Shell(&nodes[1 - leader]);
    let leader_sh = Shell(&nodes[leader]);
    let web = sh.run_ok("coffer cert issue -q -o web --service web");
    sh.run_ok("coffer cert profile create shop --dns .shop.example");
    let shop = sh.run_ok("coffer cert issue -q -o shop --profile shop --ttl 3d www.shop.example");
    assert!(sh.trusts("web/ca.pem", "web/cert.pem", "web.coffer.internal"));
    assert!(!sh.trusts("web/ca.pem", "web/cert.pem", "www.shop.example"));
    sh.assert_fails("verify web/cert.pem web/ca.pem -purpose sslclient", "certificate purpose");
    sh.run_ok("coffer cluster ca > nodes.pem");
    assert!(!sh.trusts("nodes.pem", "web/cert.pem", "web"));

    sh.assert_prints("openssl x509 -in web/cert.pem -noout -serial", &web.to_uppercase());
    assert_eq!(leader_sh.run_ok("coffer cert ls -q"), format!("{shop}\n{web}"));
    assert_eq!(sh.run_ok("coffer cert ls -q -f service=web"), web);
    assert_eq!(sh.run_ok("coffer cert ls -q -f name=www.shop.example"), shop);
    let list = "coffer cert ls -f profile=shop --format '{{.Names}} {{.Expires}} {{.Status}}'";
    assert_eq!(sh.run_ok(list), "www.shop.example in 3 days valid");
    sh.assert_fails("coffer cert ls -f service=", "needs exactly one value");

    let verify_command = |name| {
        sh.run_ok("coffer cert roots --crl > crl.pem");
        format!("verify {name}/cert.pem web/ca.pem -crl_check_all -CRLfile crl.pem")
    };
    sh.run_ok(&verify_command("web"));
    sh.assert_fails(
        &format!("coffer cert revoke --reason key-compromise ffff {web:.12}"),
        "ffff not found",
    );
    sh.assert_fails(&verify_command("web"), "certificate revoked");
    sh.run_ok(&verify_command("shop"));
    let status = "coffer cert inspect -f '{{.Status}} {{.RevocationReason}}'";
    assert_eq!(leader_sh.run_ok(&format!("{status} {web}")), "revoked key-compromise");
    assert_eq!(sh.run_ok("coffer cert ls -q"), shop);
    sh.assert_prints("coffer cert ls --all", &web);
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn issued_files_are_private_and_never_overwritten_silently() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    sh.assert_fails("coffer cert issue -o tls bank.example", "does not allow");
    assert!(!sh.path("tls").exists());
    sh.assert_prints("umask 0; coffer cert issue -o tls web", "Names:   web\n");
    let files = || sh.run_ok("cd tls; stat -c '%a %n' . $(ls -A); cat *");
    let before = files();
    assert!(before.starts_with("755 .\n600 both.pem\n644 ca.pem\n644 cert.pem\n600 key.pem\n-"));

    sh.assert_fails("coffer cert issue -o tls web", "pass --force");
    sh.assert_fails("coffer cert issue -f -o tls bank.example", "does not allow");
    sh.run_ok("mkdir linked; ln -s ../tls/key.pem linked");
    sh.assert_fails("coffer cert issue -f -o linked web", "not a regular file");
    let lock = File::open(sh.path("tls")).unwrap();
    lock.lock().unwrap();
    sh.assert_fails("coffer cert issue -f -o tls web", "another command is writing");
    lock.unlock().unwrap();
    assert_eq!(files(), before);
    assert_eq!(sh.run_ok("coffer cert ls -aq").lines().count(), 1);

    for (kind, name) in [("p256", "P-256"), ("p384", "P-384"), ("ed25519", "ED25519")] {
        sh.run_ok(&format!("touch tls/.key.pem.new; coffer cert issue -f -o tls --key {kind} web"));
        sh.assert_prints("openssl x509 -in tls/cert.pem -noout -text", name);
        let public_key = sh.run_ok("openssl pkey -in tls/key.pem -pubout");
        assert_eq!(sh.run_ok("openssl x509 -in tls/cert.pem -noout -pubkey"), public_key);
        assert_eq!(sh.read("tls/both.pem"), sh.read("tls/key.pem") + &sh.read("tls/cert.pem"));
    }
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn refusals_say_what_the_profile_allows() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    sh.run_ok(
        "coffer cert profile create shop --dns .shop.example --ip 10.0.0.0/24 --max-ttl 10d
        csr() { openssl req -new -newkey ed25519 -nodes -keyout key -out \"$@\"; }
        csr good -subj /CN=a.shop.example -addext basicConstraints=CA:TRUE -outform DER
        csr cn -subj /CN=bank.example -addext subjectAltName=DNS:a.shop.example
        csr ip -subj /CN=a.shop.example -addext subjectAltName=IP:10.0.1.1
        csr uri -subj /CN=a.shop.example -addext subjectAltName=URI:spiffe://td/bank",
    );
    let sign = |rest: &str| format!("coffer cert sign --profile shop {rest}");
    for (rest, expected) in [
        ("cn", "the name bank.example; it allows names below shop.example"),
        ("ip", "10.0.0.0/24"),
        ("uri", "only for DNS names and IP addresses"),
        ("good a.shop.example evilshop.example", "the name evilshop.example"),
        ("good '*.shop.example'", "the wildcard *.shop.example"),
        ("good --ttl 11d", "to 10"),
        ("good --ttl 0", "to 10"),
        ("good --use both", "it allows use=server"),
        ("key", "contains a private key"),
        ("/dev/zero", "limit of 16384 bytes"),
    ] {
        sh.assert_fails(&sign(rest), expected);
    }
    assert_eq!(sh.run_ok("coffer cert ls -aq"), "");
    sh.assert_prints(&sign("- < good | openssl x509 -noout -text"), "CA:FALSE");
    assert!(!sh.run_ok(&sign("cn b.shop.example | openssl x509 -noout -text")).contains("bank."));

    sh.run_ok("coffer cert profile update shop --wildcards --use both --cn first-dns");
    sh.assert_prints(
        &sign("good --use both '*.shop.example' | openssl x509 -noout -subject"),
        "*.shop",
    );
    sh.assert_fails(
        "coffer cert profile update shop --dns-rm shop.example",
        "only [.shop.example]",
    );
    sh.run_ok("coffer cert profile update shop --dns-rm .shop.example --dns-add b.example");
    sh.assert_fails(&sign("good"), "it allows b.example");
    sh.assert_prints("coffer cert profile ls", "b.example, 10.0.0.0/24 (with wildcards)");
    assert_eq!(sh.run_ok("coffer cert profile inspect -f '{{.MaxTTL}} {{.Use}}' shop"), "10d both");
    assert_eq!(sh.run_ok("coffer cert profile inspect -f '{{.TTL}}' shop"), "7d (default)");
    sh.run_ok("coffer cert profile rm shop");
    sh.assert_fails(&sign("good"), "not found");
    // Completion offers nothing if the daemon takes more than a second.
    wait_until("profiles are completed", || {
        sh.run_ok("coffer complete -- cert issue --profile ''") == "default"
    });
}

#[test]
fn renew_waits_for_tasks_and_shows_their_failures() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    for (name, exec) in [("plain", ""), ("good", ",exec=true"), ("bad", ",exec=false")] {
        sh.run_ok(&format!(
            "coffer service create -d --name {name} --cert target=tls{exec} -- sleep 600"
        ));
    }
    for (name, expected) in [("plain", "delivered"), ("good", "delivered"), ("bad", "failing")] {
        let field =
            |field| sh.run_ok(&format!("coffer cert ps {name} --format '{{{{.{field}}}}}'"));
        wait_until("the task runs with a certificate", || {
            let state = format!("coffer service ps {name} --format '{{{{.CurrentState}}}}'");
            sh.run_ok(&state).starts_with("Running") && field("Status") == "delivered"
        });
        let before = field("Serial");
        let renew = format!("coffer cert renew {name}");
        match name {
            "bad" => sh.assert_fails(&renew, "certificate tls: "),
            _ => sh.assert_prints(&renew, "1 of 1 certificates renewed"),
        }
        assert_ne!(field("Serial"), before, "{name}");
        assert_eq!(field("Status"), expected, "{name}");
    }
    sh.assert_prints("coffer service ps bad", "certificate tls: ");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn renewal_that_stops_the_task_is_an_error() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    sh.run_ok(
        "coffer service create --name web --cert web --cert-exec 'touch /tmp/stop; sleep 25' \
        --restart-condition none -- sh -c 'until [ -e /tmp/stop ]; do sleep 0.1; done'",
    );
    sh.assert_fails("coffer cert renew web", "web.1");
}
