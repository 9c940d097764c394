//! Tests remote logins with JWTs and tokens, including issuers that are slow, are down, rotate
//! their keys or lie.

use std::fs;
use std::time::Instant;

use coffer_tests::hosts::Hosts;
use coffer_tests::{Node, Run, cluster, faketime, wait_for, wait_until};
use serde_json::{Value, json};

use crate::access::issuer::{BEARER, Behavior, Issuer};
use crate::access::people::{
    LOGIN_ENDED, Person, api_addr, as_root, assert_refused, with_api_port, words,
};

const WHO: &str = "whoami --format {{.Identity}}";

/// Extracts the arguments of the `coffer login` command suggested in the output.
fn extract_login_args(output: &str) -> String {
    let rest = output.split_once("coffer login ").unwrap_or_else(|| panic!("{output}")).1;
    format!("login {} --name work", rest.lines().next().unwrap())
}

/// Returns the word that follows `prefix`.
fn word_after(output: &str, prefix: &str) -> String {
    output.split_once(prefix).unwrap().1.split([',', '\n', ' ']).next().unwrap().to_owned()
}

impl Person {
    fn coffer_with(&self, line: &str, variables: &[(&str, &str)]) -> Run {
        Run::execute(self.coffer_command(line).envs(variables.iter().copied()), b"")
    }

    /// Runs `coffer` as a GitHub Actions job with the given claims.
    fn run_as_github_job(&self, line: &str, github: &Issuer, claims: Value) -> Run {
        github.state().job = claims;
        let url = format!("{}/job?api-version=2.0", github.url());
        let ca = github.ca();
        let variables = [
            ("ACTIONS_ID_TOKEN_REQUEST_URL", url.as_str()),
            ("ACTIONS_ID_TOKEN_REQUEST_TOKEN", BEARER),
            ("SSL_CERT_FILE", ca.to_str().unwrap()),
        ];
        self.coffer_with(line, &variables)
    }
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn pipeline_reads_only_its_secret_and_deploys_with_docker() {
    let hosts = Hosts::for_test(3);
    let nodes = [0, 1].map(|index| with_api_port(Node::for_test().on_host(&hosts, index)));
    let _daemons = cluster::form(&nodes);
    let github = Issuer::start_at(&hosts.outside_address());
    let leader_index = cluster::leader(&[&nodes[0], &nodes[1]]);
    let leader = &nodes[leader_index];
    let follower = &nodes[1 - leader_index];
    leader.create_secret("shop-db", b"shop's own");
    leader.create_secret("shop-key", b"not for it");
    as_root(leader, &format!("access issuer add github --kind github {}", github.flags()));
    let trust = "access trust ci-shop github repository_id=456789 environment=production";
    let login =
        extract_login_args(&as_root(follower, &format!("{trust} --role reader --names shop-db")));
    let job = Person::without_key("job").on_host(hosts.host(2));
    let claims = |repository: &str, environment: Option<&str>| json!({"repository_id": repository, "environment": environment, "jti": "run-17", "sub": "repo:shop/web\n"});

    assert_refused(job.coffer(&login), "give the job 'permissions: id-token: write'");
    for (repository, environment) in
        [("45678", Some("production")), ("456789", Some("Production")), ("456789", None)]
    {
        let output = assert_refused(
            job.run_as_github_job(&login, &github, claims(repository, environment)),
            "matches no login of ci-shop",
        );
        assert!(
            output.contains(&format!("claims are: repository_id=\"{repository}\"")),
            "{output}"
        );
    }
    let output =
        job.run_as_github_job(&login, &github, claims("456789", Some("production"))).assert_ok();
    assert!(output.starts_with("Logged in to work as ci-shop, until "), "{output}");
    assert_eq!(job.coffer("secret read shop-db").assert_ok(), "shop's own");
    assert_eq!(job.coffer("secret ls --format {{.Name}}").assert_ok_trimmed(), "shop-db");
    assert_refused(job.coffer("secret read shop-key"), "not found, or not visible to ci-shop");
    for line in
        ["secret rm shop-db", "node ls", "access issuer ls", "access token create ci-shop", trust]
    {
        assert_refused(job.coffer(line), "ci-shop may not");
    }

    let deploy =
        "service create -d --no-resolve-image --replicas 0 --name shop-web --secret shop-db shop:1";
    assert_eq!(job.docker(deploy, b"").code, Some(1));
    as_root(leader, "access grant ci-shop deployer shop-*");
    job.docker(deploy, b"").assert_ok();
    assert_eq!(as_root(leader, "service ls --format {{.Name}}"), "shop-web");

    let expected_note = format!(r#"iss="{}" jti="run-17" sub="repo:shop/web\n""#, github.url());
    let record = wait_for("the login appears in the audit log", || {
        let log = follower.coffer(&words("audit tail -n 1000 --format json")).assert_ok();
        assert!(!log.contains("eyJ"), "{log}");
        let mut records = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        records.find(|record| {
            record["Identity"] == "ci-shop" && record["Call"] == "/coffer.v1.Access/Login"
        })
    });
    assert_eq!(record["Note"], expected_note, "{record}");
    let binding = "jwt github repository_id=456789 environment=production";
    leader.coffer(&["access", "update", "ci-shop", "--rm-login", binding]).assert_ok();
    assert_eq!(job.coffer(WHO).code, LOGIN_ENDED);
}

#[test]
fn gitlab_jobs_and_pods_authenticate_with_static_issuer_keys() {
    let [node] = cluster::nodes().map(with_api_port);
    let _daemon = node.start_cluster();
    let [gitlab, east, west] = [(); 3].map(|()| Issuer::start_at("127.0.0.1"));
    let job = Person::without_key("job");
    for (name, kind, issuer) in
        [("git", "gitlab", &gitlab), ("east", "kubernetes", &east), ("west", "kubernetes", &west)]
    {
        let add_command =
            format!("access issuer add {name} --kind {kind} --url https://{kind} --keys -");
        node.coffer_with_input(&words(&add_command), issuer.state().keys().as_bytes()).assert_ok();
    }
    assert_refused(
        node.coffer(&words("access trust ci git project_id=42")),
        "needs ref_protected=true",
    );
    let main_branch = "git project_id=42 ref_protected=true ref_path=refs/heads/main";
    let output = as_root(&node, &format!("access trust ci {main_branch}"));
    let login = extract_login_args(&output).replace(" --as ci", "");
    let audience = word_after(&output, "aud: ");
    let claims = json!({"iss": "https://gitlab", "project_id": "42", "ref_protected": "true", "ref_path": "refs/heads/main", "ref": "main"});
    let on_gitlab = |line: &str, audience| {
        job.coffer_with(line, &[("COFFER_JWT", &gitlab.state().sign(audience, &claims))])
    };
    assert_refused(on_gitlab(&login, "coffer:other"), &format!("with the audience {audience}"));
    on_gitlab(&login, &audience).assert_ok();
    as_root(&node, &format!("access trust second {main_branch} ref=main"));
    assert_refused(on_gitlab("login", &audience), "matches several identities: ci, second");
    assert!(on_gitlab("login --as second", &audience).assert_ok().contains(" as second, "));
    let other_project = main_branch.replace("42", "77");
    let output =
        as_root(&node, &format!("access trust second {other_project} --role deployer --names a-*"));
    assert!(
        output.contains("second already exists") && output.contains("project_id=42"),
        "{output}"
    );
    assert!(!output.contains("coffer exec"), "a deployer cannot read values: {output}");

    let sub = "system:serviceaccount:shop:web";
    let file = job.home().path("jwt");
    as_root(
        &node,
        &format!("access trust pod west sub={sub} /kubernetes.io/serviceaccount/uid=u1"),
    );
    let claims = json!({"iss": "https://kubernetes", "sub": sub, "kubernetes.io": {"serviceaccount": {"uid": "u1"}}});
    let in_pod = |signer: &Issuer| {
        fs::write(&file, signer.state().sign(&audience, &claims) + "\n").unwrap();
        job.coffer_with("login", &[("COFFER_JWT_FILE", file.to_str().unwrap())])
    };
    assert_refused(in_pod(&east), "this JWT from east matches no login");
    assert_refused(in_pod(&gitlab), "key ID does not match any of the issuer's keys");
    assert!(in_pod(&west).assert_ok().contains(" as pod, "));
    assert_refused(node.coffer(&words("access issuer rm west")), "is used by pod");
    as_root(&node, "access issuer rm --force west");
    assert_eq!(job.coffer(WHO).code, LOGIN_ENDED);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn token_is_shown_once_network_bound_and_revocable() {
    let hosts = Hosts::for_test(3);
    let node = with_api_port(Node::for_test().on_host(&hosts, 0));
    let _daemon = node.start_cluster();
    node.create_secret("db-main", b"value");
    let [program, thief] =
        [1, 2].map(|index| Person::without_key("program").on_host(hosts.host(index)));
    let create_command = format!(
        "access token create backup --role reader --names db-* --from {}",
        hosts.address(1)
    );
    assert_refused(
        node.coffer(&words(&format!("{create_command} --until never"))),
        "within a year",
    );
    let output = as_root(&node, &create_command);
    let token = format!("coffer_{}", word_after(&output, "coffer_"));
    let login = extract_login_args(&output).replace("FILE", "-");
    let list_tokens = || as_root(&node, "access token ls --format json");
    assert!(list_tokens().contains(r#""LastUsed":"never""#));

    let refusal = assert_refused(
        program.coffer(&login.replace(" - ", &format!(" {token} "))),
        "not the token itself",
    );
    assert_refused(
        program.coffer_with_input(&login, &token.as_bytes()[..42]),
        "invalid or mistyped token",
    );
    assert_refused(
        thief.coffer_with_input(&login, token.as_bytes()),
        &format!("may not be used from {}", hosts.address(2)),
    );
    program.coffer_with_input(&login, token.as_bytes()).assert_ok();
    assert_eq!(program.coffer("secret read db-main").assert_ok(), "value");
    let mut stolen = thief.coffer_command(WHO);
    assert_eq!(Run::execute(stolen.env("HOME", program.home().dir()), b"").code, LOGIN_ENDED);

    fs::write(program.home().path("token"), as_root(&node, "access token create backup -q"))
        .unwrap();
    assert_refused(node.coffer(&words("access token create backup")), "already has 2 tokens");
    let all_output =
        [refusal, list_tokens(), as_root(&node, "audit tail -n 1000 --format json")].concat();
    assert!(
        !all_output.contains(&token) && all_output.contains(r#""LastUsed":"20"#),
        "{all_output}"
    );
    as_root(&node, &format!("access token rm {}", word_after(&output, "token rm ")));
    assert_eq!(program.coffer(WHO).code, LOGIN_ENDED);
    assert_refused(program.coffer_with_input(&login, token.as_bytes()), "is not registered");
    program.coffer_with("login", &[("COFFER_TOKEN_FILE", "token")]).assert_ok();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn misbehaving_or_forbidden_issuer_is_not_added() {
    let hosts = Hosts::for_test(1);
    let node = Node::for_test().on_host(&hosts, 0);
    let _daemon = node.start_cluster();
    let issuer = Issuer::start_at(&hosts.outside_address());
    let add =
        |flags: &str| node.coffer(&words(&format!("access issuer add ci --kind jwt {flags}")));
    assert_refused(add(&issuer.flags().replace("--private", "")), "is a private address");
    assert_refused(add(&format!("--url {} --private", issuer.url())), "cannot fetch the keys");
    assert_refused(
        add(&issuer.flags().replace("ca.pem", "key.pem")),
        "expected only PEM certificates",
    );
    assert_refused(add("--url https://localhost --private"), "keys are never fetched");
    assert_eq!(issuer.state().discovery_requests, 0);
    for (behavior, reason) in [
        (Behavior::Down, "the server responded with status 503"),
        (Behavior::Redirects, "the server responded with status 302"),
        (Behavior::Huge, "the response is larger than 262144 bytes"),
        (Behavior::WrongIssuerName, "the issuer identifies itself as \"https://other\""),
        (Behavior::PointsAt("https://169.254.169.254/keys"), "keys are never fetched"),
        (Behavior::PointsAt("https://[::ffff:127.0.0.1]/keys"), "keys are never fetched"),
        (Behavior::PointsAt("http://keys/"), "must use TLS"),
    ] {
        issuer.state().behavior = behavior;
        assert_refused(add(&issuer.flags()), reason);
    }
    assert_eq!(as_root(&node, "access issuer ls -q"), "");
    issuer.state().behavior = Behavior::Honest;
    add(&issuer.flags()).assert_ok();
    assert_eq!(as_root(&node, "access issuer ls --format {{.Keys}}"), "1 fetched");
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn jwt_logins_survive_issuer_key_rotation_and_outages() {
    let hosts = Hosts::for_test(1);
    let node = Node::for_test().on_host(&hosts, 0);
    let mut environment = faketime::environment(&node);
    environment.push(("COFFERD_API_ADDR".to_owned(), api_addr(&node)));
    let node = node.with_environment(environment);
    let daemon = node.start_cluster();
    let issuer = Issuer::start_at(&hosts.outside_address());
    as_root(&node, &format!("access issuer add ci --kind jwt {}", issuer.flags()));
    let output = as_root(&node, "access trust job ci sub=job");
    let login = extract_login_args(&output).replace("FILE", "-");
    let job = Person::without_key("job");
    let sign = || issuer.state().sign(&word_after(&output, "audience "), &json!({"sub": "job"}));
    let log_in = |jwt: &str| job.coffer_with_input(&login, jwt.as_bytes());
    let first = sign();
    let start = Instant::now();
    log_in(&first).assert_ok();
    assert_eq!(issuer.state().discovery_requests, 1, "the keys should be cached");

    issuer.state().change_key();
    wait_until("the new key is fetched", || log_in(&sign()).code == Some(0));
    for _ in 0..5 {
        assert_refused(log_in(&first), "key ID does not match any of the issuer's keys");
    }
    assert!(
        issuer.state().discovery_requests <= 2 + start.elapsed().as_secs() / 60,
        "unauthenticated callers should not trigger fetches"
    );

    // Advance both clocks. New JWTs are rejected until the manager's clock has caught up.
    let advance_clocks = |ahead_secs: u64, behavior| {
        (issuer.state().ahead_secs, issuer.state().behavior) = (ahead_secs, behavior);
        faketime::step(&node, ahead_secs.try_into().unwrap());
    };
    for (ahead_secs, behavior, reason) in
        [(400, Behavior::Slow, "no response within 5 s"), (800, Behavior::Down, "status 503")]
    {
        advance_clocks(ahead_secs, behavior);
        wait_until("a login succeeds with the cached keys", || log_in(&sign()).code == Some(0));
        wait_until(reason, || {
            as_root(&node, "access issuer ls --format {{.Keys}}").ends_with(reason)
        });
    }
    advance_clocks(1_200, Behavior::Honest);
    let withdrawn = sign();
    issuer.state().change_key();
    wait_until("the withdrawn key is rejected", || {
        log_in(&withdrawn).stderr.contains("key ID does not match")
    });

    issuer.state().behavior = Behavior::Down;
    drop(daemon);
    let _daemon = node.start();
    let before = issuer.state().discovery_requests;
    wait_until("a login fails because the restart cleared the key cache", || {
        log_in(&sign()).stderr.contains("cannot fetch the keys")
    });
    wait_until("the job has retried automatically", || {
        issuer.state().discovery_requests >= before + 2
    });
    issuer.state().behavior = Behavior::Honest;
    wait_until("the issuer is back", || log_in(&sign()).code == Some(0));
}
