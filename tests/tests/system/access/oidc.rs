//! Tests login through a real OIDC provider: npm's `oidc-provider`, which requires PKCE and signs
//! with RS256.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use coffer_tests::hosts::Hosts;
use coffer_tests::{Node, Run, Scratch, binaries, cluster, packages, wait_for, wait_until};

use crate::access::issuer::create_self_signed;
use crate::access::people::{
    Background, LOGIN_ENDED, Person, as_root, assert_refused, with_api_port, words,
};
use crate::console::browser::chromium_environment;

const CLIENT_SECRET: &str = "the client+secret";
const CONFIDENTIAL: &str = "--client-id confidential --client-secret-name sso --redirect localhost:8400 --require-claim hd=example.com";

/// A running provider, and a laptop with a browser for it.
struct Office {
    laptop: Person,
    /// The variables that choose the browser.
    browser: Vec<(&'static str, PathBuf)>,
    _provider: Background,
    scratch: Scratch,
}

fn script() -> PathBuf {
    binaries::source_tree().join("tests/tests/system/access/provider.mjs")
}

impl Office {
    /// Starts a provider whose ID tokens are `full` or `thin`. The laptop is host 0.
    fn start(hosts: &Hosts, tokens: &str) -> Self {
        let packages = packages::npm("oidc-provider", &["oidc-provider@9.17.0"]);
        let scratch = Scratch::new();
        create_self_signed(&hosts.outside_address(), &scratch);
        let mut provider = Command::new(script());
        provider.arg("serve").arg(packages).args([&hosts.outside_address(), tokens]);
        provider.current_dir(scratch.dir()).stdout(Stdio::null()).stderr(Stdio::null());
        Self {
            laptop: Person::without_key("laptop").on_host(hosts.host(0)),
            browser: vec![("BROWSER", script()), ("NODE_EXTRA_CA_CERTS", scratch.path("ca.pem"))],
            _provider: Background(provider.spawn().unwrap()),
            scratch,
        }
    }

    /// Returns the command that adds the provider as the issuer `corp`.
    fn add_command(&self, flags: &str) -> String {
        let url = wait_for("the provider is listening", || {
            fs::read_to_string(self.scratch.path("url")).ok()
        });
        format!(
            "access issuer add corp --kind oidc --url {url} --scope profile --scope groups --private --ca {} {flags}",
            self.scratch.path("ca.pem").display()
        )
    }

    fn run_as(&self, user: &str, mut command: Command) -> Run {
        Run::execute(command.envs(self.browser.clone()).env("WHO", user), b"")
    }

    fn log_in(&self, user: &str, line: &str) -> Run {
        self.run_as(user, self.laptop.coffer_command(line))
    }

    /// Starts a device flow, and approves it in the browser.
    fn log_in_by_device(&self, user: &str) {
        let mut login = self.laptop.coffer_command("login --device");
        let login = login.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut login = Background(login.spawn().unwrap());
        let mut lines = BufReader::new(login.0.stderr.take().unwrap()).lines().map(Result::unwrap);
        let instruction = lines.next().unwrap();
        let url = instruction.split(' ').find(|word| word.starts_with("https://"));
        let mut browser = self.laptop.command(&script());
        browser.args([url.expect(&instruction), lines.nth(1).unwrap().trim()]);
        self.run_as(user, browser).assert_success();
        let rest: Vec<_> = lines.collect();
        assert!(login.0.wait().unwrap().success(), "{rest:?}");
    }
}

fn login_command(node: &Node) -> String {
    format!("login {} --oidc --name work", as_root(node, "access login-line"))
}

#[test]
#[ignore = "needs oidc-provider: run .ci/run"]
fn confidential_client_logs_in_through_a_follower_and_keeps_its_secret() {
    let hosts = Hosts::for_test(3);
    let office = Office::start(&hosts, "thin");
    let nodes = [1, 2].map(|index| with_api_port(Node::for_test().on_host(&hosts, index)));
    let daemons = cluster::form(&nodes);
    let node = &nodes[1 - cluster::leader(&[&nodes[0], &nodes[1]])];
    let add = office.add_command(CONFIDENTIAL);
    assert_refused(node.coffer(&words(&add)), "Store it first");
    node.create_secret("sso", b"mistyped");
    node.create_secret("shop-db", b"value");
    as_root(node, &add);
    as_root(node, "access grant corp:R%26D%20Team reader shop-*");
    let login = login_command(node);
    let mut output = assert_refused(office.log_in("rita", &login), "invalid_client");
    node.coffer_with_input(&words("secret rotate sso -"), CLIENT_SECRET.as_bytes())
        .assert_success();
    office.log_in("rita", &login).assert_success();
    assert_eq!(office.laptop.coffer("secret read shop-db").assert_ok(), "value");
    let refusal = assert_refused(office.log_in("gail", "login"), "the claim hd=example.com");
    assert!(refusal.contains("groups") && refusal.contains("Missing: hd"), "{refusal}");

    fs::write(office.scratch.path("fault"), "misreads").unwrap();
    office.log_in("rita", "login").assert_success();

    for (fault, expected) in [
        ("hangs", "no usable response"),
        ("floods", "no usable response"),
        ("redirects", "status 307"),
        ("echoes", "status 400"),
        ("lies", "about another person"),
    ] {
        fs::write(office.scratch.path("fault"), fault).unwrap();
        output += &assert_refused(office.log_in("rita", "login"), expected);
    }
    assert_refused(office.laptop.coffer("login --device"), "the device flow is off for corp");
    fs::write(office.scratch.path("fault"), "waits").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_refused(office.log_in("rita", "login"), "changed during this login"));
        wait_until("the provider is called", || office.scratch.path("waiting").exists());
        as_root(node, &format!("{add} --device-flow"));
        fs::remove_file(office.scratch.path("fault")).unwrap();
    });

    office.log_in_by_device("rita");
    assert_eq!(office.laptop.coffer("secret read shop-db").assert_ok(), "value");
    as_root(node, &add);
    assert_eq!(office.laptop.coffer("secret read shop-db").code, LOGIN_ENDED);

    for line in ["secret rm sso", "secret mv sso other"] {
        assert_refused(node.coffer(&words(line)), "is the client secret of the issuer corp");
    }
    let operator = Person::new("operator").on_host(hosts.host(0));
    let operator = operator.invited(node, "--yes --role operator --names *");
    assert_refused(
        operator.coffer_with_input("secret rotate sso -", b"theirs"),
        "operator may not",
    );
    for line in ["access issuer ls --format json", "access export", "audit tail -n 1000"] {
        output += &as_root(node, line);
    }
    wait_until("the secret's history shows who sends it where", || {
        as_root(node, "audit --object sso --format json").contains("client-secret-name=sso")
    });
    output.extend(daemons.iter().map(coffer_tests::Daemon::log));
    assert!(!output.contains("client+secret") && !output.contains("client%2Bsecret"), "{output}");
}

#[test]
#[ignore = "needs Chromium: run .ci/interop infrastructure"]
fn both_flows_work_in_a_real_browser() {
    let hosts = Hosts::for_test(2);
    let mut office = Office::start(&hosts, "thin");
    office.browser.extend(chromium_environment());
    let node = with_api_port(Node::for_test().on_host(&hosts, 1));
    let _daemon = node.start_cluster();
    node.create_secret("sso", CLIENT_SECRET.as_bytes());
    as_root(&node, &office.add_command(&format!("{CONFIDENTIAL} --device-flow")));
    as_root(&node, "access grant corp:staff reader shop-*");
    let identity = || office.laptop.coffer("whoami --format {{.Identity}}").assert_ok_trimmed();
    office.log_in("olga", &login_command(&node)).assert_success();
    assert!(identity().starts_with("corp.olga."));
    office.log_in_by_device("sam");
    assert!(identity().starts_with("corp.sam."));
}

#[test]
#[ignore = "needs oidc-provider: run .ci/run"]
fn oidc_login_works_by_invitation_or_group() {
    let hosts = Hosts::for_test(2);
    let office = Office::start(&hosts, "full");
    let node = with_api_port(Node::for_test().on_host(&hosts, 1));
    let _daemon = node.start_cluster();
    node.create_secret("shop-db", b"value");
    let laptop = &office.laptop;
    let browser_login = |user: &str, line: &str| office.log_in(user, line);
    let log_in = |user: &str, line: &str| {
        let run = browser_login(user, line);
        assert_eq!(run.code, Some(0), "{run:?}");
        laptop.coffer("whoami --format {{.Identity}}").assert_ok_trimmed()
    };
    let login = login_command(&node);
    assert_refused(browser_login("olga", &login), "this cluster has no OIDC provider");
    as_root(&node, &office.add_command("--client-id coffer"));
    as_root(&node, "access grant corp:Ops reader shop-*");

    assert_refused(
        browser_login("nobody", &login),
        "the provider refused the login: \"access_denied\"",
    );
    assert_refused(browser_login("sam", &login), "sub=\"sam\", groups: corp:staff");
    let olga = log_in("olga", &login);
    assert!(olga.starts_with("corp.olga."), "{olga}");
    assert_eq!(laptop.coffer("secret read shop-db").assert_ok(), "value");
    assert_eq!(as_root(&node, "access who read secret/shop-db -q"), "corp:Ops");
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
