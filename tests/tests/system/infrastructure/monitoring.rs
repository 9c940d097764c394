//! rsyslog alerts on audit records, and Prometheus scrapes a manager from another host.

use coffer_tests::vault_api::create_token_with_role;
use coffer_tests::wait_until;
use serde_json::{Value, json};

use super::{CLIENT, Network, SERVER, create_reader_token};
use crate::access::people::api_addr;

const RSYSLOG_CONFIG: &str = r#"
global(workDirectory=`echo $HOME`)
module(load="imfile")
module(load="mmjsonparse")
input(type="imfile" file=`echo $HOME/audit.json` tag="coffer-audit")
template(name="alert" type="string" string="%$!Call% %$!Identity% %$.name% %$!Versions%\n")
action(type="mmjsonparse" cookie="")
foreach ($.name in $!ObjectNames) do {
    if $.name startswith "prod/" then
        action(type="omfile" file=`echo $HOME/alerts` template="alert")
}
"#;

#[test]
#[ignore = "needs rsyslog: run .ci/interop infrastructure"]
fn rsyslog_alerts_only_on_production_secrets() {
    let network = Network::new(1, &["rsyslogd"]);
    let audit_file = network.scratch.path("audit.json").display().to_string();
    let manager =
        network.manager(0).with_environment(vec![("COFFERD_AUDIT_FILE".to_owned(), audit_file)]);
    let _daemon = manager.start_cluster();
    network.write("rsyslog.conf", RSYSLOG_CONFIG);
    let _rsyslog = network.spawn(SERVER, "rsyslogd -n -iNONE -f rsyslog.conf");
    network.prepare(&manager);
    manager.create_secret("staging/db", b"value");
    let token = create_token_with_role(&manager, "shop", "reader", "*");
    for folder in ["staging", "prod"] {
        let url = format!("https://{}/v1/{folder}/data/db", api_addr(&manager));
        assert_eq!(network.http_status(CLIENT, &token, &url), 200);
    }
    for name in ["staging/db", "prod/db"] {
        manager.coffer(&["secret", "rm", name]).assert_success();
    }

    for alert in ["Secrets/Create  prod/db", "Kv/Get shop prod/db [ 1 ]", "Secrets/Remove  prod/db"]
    {
        wait_until(&format!("rsyslog reports {alert}"), || network.read("alerts").contains(alert));
    }
    let records = network.read("audit.json");
    assert!(records.contains("staging/db") && !records.contains("hunter2"), "{records}");
    let alerts = network.read("alerts");
    assert!(!alerts.contains("staging"), "{alerts}");
}

#[test]
#[ignore = "needs Prometheus: run .ci/interop infrastructure"]
fn prometheus_scrapes_the_api_port_with_a_token() {
    let network = Network::new(1, &["prometheus"]);
    let manager = network.manager(0);
    let _daemon = manager.start_cluster();
    network.prepare(&manager);
    let url = format!("https://{}/metrics", api_addr(&manager));
    assert_eq!(network.http_status(SERVER, "", &url), 401);
    assert_eq!(network.http_status(SERVER, &create_reader_token(&manager, "shop", ""), &url), 403);
    network.write("coffer.token", &create_token_with_role(&manager, "prometheus", "viewer", "*"));
    let config = json!({"scrape_configs": [{
        "job_name": "coffer",
        "scrape_interval": "2s",
        "scheme": "https",
        "authorization": {"credentials_file": "coffer.token"},
        "tls_config": {"ca_file": "api.pem"},
        "static_configs": [{"targets": [api_addr(&manager)]}],
    }]});
    network.write("prometheus.yml", &config.to_string());
    let _prometheus = network.spawn(SERVER, "prometheus --log.level warn");
    let wait_for_metric = |query: &str, value: &str| {
        let curl = format!("curl -s 127.0.0.1:9090/api/v1/query --data-urlencode 'query={query}'");
        wait_until(&format!("Prometheus reports {query} = {value}"), || {
            let response = serde_json::from_str::<Value>(&network.run(SERVER, &curl).stdout);
            response.is_ok_and(|response| response["data"]["result"][0]["value"][1] == value)
        });
    };
    let failed_handshakes = r#"coffer_handshakes_failed_total{port="api"}"#;
    wait_for_metric(failed_handshakes, "0");
    let weak_cipher = format!("--tls-max 1.2 --ciphers ECDHE-ECDSA-AES128-SHA {url}");
    assert_eq!(network.http_status(CLIENT, "", &weak_cipher), 0);
    wait_for_metric(failed_handshakes, "1");

    manager.coffer(&["access", "suspend", "prometheus"]).assert_success();
    wait_for_metric("up", "0");
}
