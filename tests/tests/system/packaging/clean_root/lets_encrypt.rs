//! Follows `docs/how-to/lets-encrypt.md` with lego, Pebble and nginx.

use coffer_tests::hosts::Hosts;
use coffer_tests::packages::debian_image;

use super::Machine;

const GUIDE: &str = "lets-encrypt.md";

/// Starts a CA whose certificates last for ten days, so that each is due for a warning and a renewal.
const START_PEBBLE: &str = r#"set -e
cd /srv
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=pebble \
	-addext subjectAltName=IP:127.0.0.1
echo '{"pebble": {"listenAddress": "127.0.0.1:14000", "certificate": "/srv/cert.pem",
	"privateKey": "/srv/key.pem", "certificateValidityPeriod": 864000}}' >pebble.json
systemd-run -E PEBBLE_VA_ALWAYS_VALID=1 -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 \
	pebble -config /srv/pebble.json
"#;

/// Points lego to that CA. Without a terminal, a renewal would first wait for up to eight minutes.
const LEGO: &str = r#"#!/bin/sh
case " $* " in *" renew "*) set -- "$@" --no-random-sleep ;; esac
LEGO_CA_CERTIFICATES=/srv/cert.pem exec /usr/bin/lego --server https://127.0.0.1:14000/dir --path /srv/lego "$@"
"#;

const NGINX_SETTINGS: &str = "user nobody nogroup; pid /run/nginx.pid; events {}
http { include /etc/nginx/conf.d/*.conf; }";

const SERVED: &str =
    "openssl s_client -connect 127.0.0.1:443 </dev/null | openssl x509 -noout -serial";
const ISSUED: &str = "openssl x509 -noout -serial -in /srv/lego/certificates/www.example.com.crt";

#[test]
#[ignore = "needs Pebble: run .ci/interop certificates"]
fn renewed_certificate_reaches_nginx_on_every_host() {
    let programs = debian_image("lets-encrypt", &["lego", "nginx", "openssl", "pebble"]);
    let hosts = Hosts::for_test(2);
    let machines = [0, 1].map(|index| {
        let machine = Machine::for_test();
        machine.connect(&hosts, index);
        machine.add_programs(&programs);
        machine.write_file("/etc/nginx/nginx.conf", NGINX_SETTINGS);
        machine.run(
            "touch /usr/lib/ssl/openssl.cnf || { mkdir /etc/ssl && touch /etc/ssl/openssl.cnf; }",
        );
        machine.run("dpkg --install /media/coffer.deb");
        machine
    });

    let [manager, worker] = &machines;
    manager.run(&format!("coffer cluster init --advertise-addr {}", hosts.address(0)));
    let token = manager.run("coffer cluster join-token -q worker");
    worker.run(&format!("coffer cluster join --token {} {}", token.trim(), hosts.address(0)));

    manager.run(START_PEBBLE);
    manager.wait_for("openssl s_client -connect 127.0.0.1:14000 </dev/null");
    manager.write_file("/usr/local/bin/lego", LEGO);
    manager.follow_guide(GUIDE, "Store it");
    assert!(manager.run("coffer status").contains("tls/www.pem on 20"));

    let first = manager.run(ISSUED);
    for machine in &machines {
        machine.follow_guide(GUIDE, "Serve it");
        assert_eq!(machine.run(SERVED), first);
    }

    manager.follow_guide(GUIDE, "Renew it");
    let renewed = manager.run(ISSUED);
    assert_ne!(renewed, first);
    for machine in &machines {
        machine.wait_for(&format!("{SERVED} | grep {renewed}"));
    }
}
