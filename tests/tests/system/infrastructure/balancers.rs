//! Load balancers report their clients' addresses, and nobody else can.

use coffer_tests::{Node, cluster, wait_until};

use super::{ATTACKER, CLIENT, Network, SECRET_PATH, SERVER, audit_records, create_reader_token};
use crate::access::issuer::create_self_signed;
use crate::access::people::{Person, api_addr, as_root, assert_refused};

const HAPROXY_DEFAULTS: &str = "defaults
    mode tcp
    timeout connect 90s
    timeout client 90s
    timeout server 90s";

/// Waits until a manager has recorded a call of `shop` from an address.
#[track_caller]
fn wait_for_record(manager: &Node, outcome: &str, address: &str, balancer: &str) {
    wait_until(&format!("a record of {outcome} from {address} via {balancer:?}"), || {
        audit_records(manager, "shop").iter().any(|record| {
            [&record["Outcome"], &record["Address"], &record["Balancer"]]
                == [outcome, address, balancer]
        })
    });
}

#[track_caller]
fn update_cluster(manager: &Node, flag: &str, value: &str) {
    manager.coffer(&["cluster", "update", flag, value]).assert_success();
}

#[test]
#[ignore = "needs nginx: run .ci/interop infrastructure"]
fn nginx_reaches_the_api_and_reports_real_clients() {
    let network = Network::new(1, &["nginx"]);
    let [client, nginx, attacker] =
        [CLIENT, SERVER, ATTACKER].map(|host| network.hosts.address(host));
    let manager = network.manager(0);
    let _daemon = manager.start_cluster();
    network.prepare(&manager);
    let upstream = format!("https://{}", api_addr(&manager));
    create_self_signed(&nginx, &network.scratch);
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; client_body_temp_path .; proxy_temp_path .;
            fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
            server {{ listen 8080; location / {{ proxy_pass {upstream}; }} }}
            server {{
                listen 80; listen 443 ssl; ssl_certificate ca.pem; ssl_certificate_key key.pem;
                proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
                location / {{ proxy_pass {upstream}; }}
            }}
        }}"
    );
    network.write("nginx.conf", &config);
    let _nginx = network.spawn(SERVER, "nginx -p . -e stderr -c nginx.conf");
    let unrestricted = create_reader_token(&manager, "backup", "");
    wait_until("a bare proxy_pass reaches the API port", || {
        network.http_status(CLIENT, &unrestricted, &format!("{nginx}:8080{SECRET_PATH}")) == 200
    });

    let token = create_reader_token(&manager, "shop", &format!("--from {client}"));
    let url = format!("http://{nginx}{SECRET_PATH}");
    assert_eq!(network.http_status(CLIENT, &token, &url), 403, "nginx is not listed yet");
    wait_for_record(&manager, "Unauthenticated", &nginx, "");
    update_cluster(&manager, "--load-balancer", &format!("{nginx}=x-forwarded-for"));
    assert_eq!(network.http_status(CLIENT, &token, &url), 200);
    wait_for_record(&manager, "OK", &client, &nginx);

    for (url, balancer) in [(url, nginx.as_str()), (format!("{upstream}{SECRET_PATH}"), "")] {
        for forged in [client.clone(), format!("{client}, {nginx}")] {
            let curl_args = format!("-H 'X-Forwarded-For: {forged}' {url}");
            assert_eq!(network.http_status(ATTACKER, &token, &curl_args), 403, "{curl_args}");
        }
        wait_for_record(&manager, "Unauthenticated", &attacker, balancer);
    }

    let laptop = Person::without_key("laptop").on_host(network.hosts.host(CLIENT));
    laptop.home().file("token", token.as_bytes());
    let line = as_root(&manager, "access login-line");
    let line = line.replace(&api_addr(&manager), &format!("{nginx}:443"));
    assert_refused(
        laptop.coffer(&format!("login {line} --name work --token-file token")),
        "must pass this port's TCP connections through",
    );
}

#[test]
#[ignore = "needs HAProxy: run .ci/interop infrastructure"]
fn haproxy_reports_real_clients_to_three_managers() {
    let network = Network::new(3, &["haproxy"]);
    let [client, haproxy, attacker] =
        [CLIENT, SERVER, ATTACKER].map(|host| network.hosts.address(host));
    let managers = [0, 1, 2].map(|index| network.manager(index));
    let _daemons = cluster::form(&managers);
    let manager = &managers[0];
    network.prepare(manager);
    update_cluster(manager, "--api-name", &haproxy);
    update_cluster(manager, "--load-balancer", &format!("{haproxy}=proxy-protocol"));
    let [first, second, third] = managers.each_ref().map(api_addr);
    let config = format!(
        "{HAPROXY_DEFAULTS}
        listen coffer
            bind :2376
            balance roundrobin
            server first {first} send-proxy
            server second {second} send-proxy-v2
            server third {third} send-proxy-v2 proxy-v2-options crc32c\n"
    );
    network.write("haproxy.cfg", &config);
    let _haproxy = network.spawn(SERVER, "haproxy -f haproxy.cfg");
    let token = create_reader_token(manager, "shop", &format!("--from {client}"));
    let url = format!("https://{haproxy}:2376{SECRET_PATH}");
    wait_until("every manager responds through HAProxy", || {
        managers.iter().all(|_| network.http_status(CLIENT, &token, &url) == 200)
    });
    for _ in &managers {
        let curl_args = format!("-H 'X-Forwarded-For: {client}' {url}");
        assert_eq!(network.http_status(ATTACKER, &token, &curl_args), 403);
    }
    for manager in &managers {
        wait_for_record(manager, "OK", &client, &haproxy);
        wait_for_record(manager, "Unauthenticated", &attacker, &haproxy);
    }

    let line = as_root(manager, "access login-line").replace(&first, &format!("{haproxy}:2376"));
    let [laptop, thief] = [CLIENT, ATTACKER].map(|host| {
        let person = Person::without_key("shop").on_host(network.hosts.host(host));
        person.home().file("token", token.as_bytes());
        person
    });
    let login = format!("login {line} --name work --token-file token");
    laptop.coffer(&login).assert_success();
    assert_eq!(laptop.coffer("secret read prod/db").assert_ok(), "hunter2");
    assert_refused(thief.coffer(&login), &attacker);

    // The attacker runs another HAProxy, which sends headers with the client's address.
    let config = format!(
        "{HAPROXY_DEFAULTS}
        listen forger
            bind :1,:2
            tcp-request connection set-src ipv4({client})
            use-server balancer if {{ dst_port 1 }}
            server balancer {haproxy}:2376 send-proxy-v2 weight 0
            server manager {first} send-proxy-v2\n"
    );
    network.write("forger.cfg", &config);
    let _forger = network.spawn(ATTACKER, "haproxy -f forger.cfg");
    let [through_balancer, direct] =
        [1, 2].map(|port| format!("--connect-to ::127.0.0.1:{port} {url}"));
    // Show that the forgery is well formed, by trusting its sender for a moment.
    let balancers = format!("{haproxy}=proxy-protocol,{attacker}=proxy-protocol");
    update_cluster(manager, "--load-balancer", &balancers);
    wait_until("the header is accepted", || network.http_status(ATTACKER, &token, &direct) == 200);
    assert_eq!(network.http_status(ATTACKER, &token, &through_balancer), 0);
    update_cluster(manager, "--load-balancer", &format!("{haproxy}=proxy-protocol"));
    wait_until("the header is refused", || network.http_status(ATTACKER, &token, &direct) == 0);
    assert_eq!(network.http_status(ATTACKER, &token, &through_balancer), 0);
}
