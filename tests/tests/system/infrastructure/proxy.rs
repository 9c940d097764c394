//! A manager and a pipeline whose only way out is an HTTP proxy.

use coffer_tests::{Daemon, Run, cluster, wait_until};
use serde_json::json;

use super::{CLIENT, FIRST_MANAGER, Network, SERVER};
use crate::access::issuer::Issuer;
use crate::access::people::{Person, as_root, assert_refused, words};

const PASSWORD: &str = "correct-horse";
/// This contains the right password, so that one search finds both.
const WRONG_PASSWORD: &str = "incorrect-horse";

#[test]
#[ignore = "needs tinyproxy: run .ci/interop infrastructure"]
fn manager_and_client_work_through_tinyproxy() {
    let network = Network::new(1, &["tinyproxy"]);
    let proxy = network.hosts.address(SERVER);
    for host in [CLIENT, FIRST_MANAGER] {
        let routes = format!("ip route flush dev eth0; ip route add {proxy} dev eth0");
        network.run(host, &routes).assert_ok();
    }
    network.write("tinyproxy.conf", &format!("Port 8888\nBasicAuth coffer {PASSWORD}\n"));
    let _tinyproxy = network.spawn(SERVER, "tinyproxy -d -c tinyproxy.conf");
    wait_until("tinyproxy is listening", || network.read("log").contains("Accepting connections"));
    let proxy_url = |password: &str| format!("http://coffer:{password}@{proxy}:8888");
    let issuer = Issuer::start_at(&network.hosts.outside_address());
    let add_issuer = format!("access issuer add ci --kind jwt --audience vault {}", issuer.flags());
    let manager = network.manager(0);
    let restart_with = |password: &str| {
        let mut cofferd = manager.cofferd();
        cofferd.env("HTTPS_PROXY", proxy_url(password));
        let daemon = Daemon::start(&manager, cofferd);
        cluster::wait_for_write(&manager);
        daemon
    };

    let daemon = manager.start_cluster();
    network.prepare(&manager);
    assert_refused(manager.coffer(&words(&add_issuer)), "unreachable");
    drop(daemon);
    let daemon = restart_with(WRONG_PASSWORD);
    let manager_error = assert_refused(manager.coffer(&words(&add_issuer)), "the proxy");
    drop(daemon);
    let daemon = restart_with(PASSWORD);
    as_root(&manager, &add_issuer);
    as_root(&manager, "access trust shop ci sub=shop --role reader --names prod/*");

    let job = Person::without_key("job").on_host(network.hosts.host(CLIENT));
    job.home().file("jwt", issuer.state().sign("vault", &json!({"sub": "shop"})).as_bytes());
    let through_proxy = |password: &str, line: &str| {
        Run::execute(job.coffer_command(line).env("HTTPS_PROXY", proxy_url(password)), b"")
    };
    let line = as_root(&manager, "access login-line");
    let login = format!("login {line} --name work --jwt-file jwt");
    assert_refused(job.coffer(&login), "unreachable");
    let client_error = assert_refused(through_proxy(WRONG_PASSWORD, &login), "the proxy");
    let unescaped = through_proxy(&format!("{PASSWORD}@/"), &login);
    let syntax_error = assert_refused(unescaped, "cannot use HTTPS_PROXY");
    through_proxy(PASSWORD, &login).assert_ok();
    assert_eq!(through_proxy(PASSWORD, "secret read prod/db").assert_ok(), "hunter2");

    let issuers = as_root(&manager, "access issuer ls --format json");
    let audit_log = as_root(&manager, "audit tail -n 1000 --format json");
    for output in
        [&manager_error, &client_error, &syntax_error, &issuers, &audit_log, &daemon.log()]
    {
        assert!(!output.contains(PASSWORD), "{output}");
    }
    // tinyproxy answers a wrong password with 401 instead of 407.
    for error in [manager_error, client_error] {
        assert!(error.contains("wants a user name and password"), "{error}");
    }
}
