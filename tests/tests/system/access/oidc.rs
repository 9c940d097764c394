//! Tests login through a real OIDC provider: npm's `oidc-provider`, which requires PKCE and signs
//! with RS256.

use std::fs;
use std::process::{Command, Stdio};

use coffer_tests::hosts::Hosts;
use coffer_tests::{Node, Run, Scratch, binaries, packages, wait_for};

use crate::access::issuer::create_self_signed;
use crate::access::people::{
    Background, LOGIN_ENDED, Person, as_root, assert_refused, with_api_port,
};

#[test]
#[ignore = "needs oidc-provider: run .ci/run"]
fn oidc_login_works_by_invitation_or_group() {
    let packages = packages::npm("oidc-provider", &["oidc-provider@9.16.1"]);
    let hosts = Hosts::for_test(2);
    let scratch = Scratch::new();
    let script = binaries::source_tree().join("tests/tests/system/access/provider.mjs");
    create_self_signed(&hosts.outside_address(), &scratch);
    let mut provider = Command::new(&script);
    provider.arg("serve").arg(packages).arg(hosts.outside_address()).current_dir(scratch.dir());
    let _provider =
        Background(provider.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let node = with_api_port(Node::for_test().on_host(&hosts, 0));
    let _daemon = node.start_cluster();
    node.create_secret("shop-db", b"value");
    let url =
        wait_for("the provider is listening", || fs::read_to_string(scratch.path("url")).ok());
    let ca = scratch.path("ca.pem");
    let line = as_root(&node, "access login-line");
    let laptop = Person::without_key("laptop").on_host(hosts.host(1));
    let browser_login = |user: &str, line: &str| {
        let mut login = laptop.coffer_command(line);
        Run::execute(
            login.env("BROWSER", &script).env("WHO", user).env("NODE_EXTRA_CA_CERTS", &ca),
            b"",
        )
    };
    let log_in = |user: &str, line: &str| {
        let run = browser_login(user, line);
        assert_eq!(run.code, Some(0), "{run:?}");
        laptop.coffer("whoami --format {{.Identity}}").assert_ok_trimmed()
    };
    let login = format!("login {line} --oidc --name work");
    assert_refused(browser_login("olga", &login), "this cluster has no OIDC provider");
    let client_flags = "--client-id coffer --scope profile --scope groups --private";
    as_root(
        &node,
        &format!(
            "access issuer add corp --kind oidc --url {url} {client_flags} --ca {}",
            ca.display()
        ),
    );
    as_root(&node, "access grant corp:Ops reader shop-*");

    assert_refused(
        browser_login("nobody", &login),
        "the provider refused the login: \"access_denied\"",
    );
    assert_refused(browser_login("sam", &login), "sub=\"sam\", groups: corp:staff");
    let olga = log_in("olga", &login);
    assert!(olga.starts_with("corp.olga."), "{olga}");
    assert_eq!(laptop.coffer("secret read shop-db").assert_ok(), "value");
    assert_eq!(as_root(&node, "access who read secret/shop-db -q"), "local:coffer\ncorp:Ops");
    assert_eq!(
        log_in("olga", "login"),
        olga,
        "the context should remember the login method, and the subject should keep its identity"
    );
    as_root(&node, &format!("access suspend {olga}"));
    assert_eq!(laptop.coffer("whoami").code, LOGIN_ENDED);
    assert_refused(browser_login("olga", "login"), "is suspended");

    let invitation = format!("login {} --oidc", as_root(&node, "access invite -q samuel"));
    assert_eq!([log_in("sam", &invitation), log_in("sam", "login")], ["samuel", "samuel"]);
    assert_refused(laptop.coffer("secret read shop-db"), "samuel may not read any secret");
    assert_refused(browser_login("mallory", &invitation), "this invitation was already used");
}
