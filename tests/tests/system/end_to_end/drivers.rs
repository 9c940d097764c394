//! Tests secrets whose values come from a driver plugin's socket.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use coffer_tests::{Node, wait_until};
use serde_json::{Value, json};

/// A fake plugin that returns a configurable response and records its requests.
#[derive(Clone, Default)]
struct Plugin {
    response: Arc<Mutex<Value>>,
    requests: Arc<Mutex<Vec<Value>>>,
}

impl Plugin {
    /// Starts a plugin that serves until the test process exits.
    fn start(node: &Node, name: &str) -> Self {
        let dir = node.scratch().path("plugins");
        fs::create_dir_all(&dir).unwrap();
        let listener = UnixListener::bind(dir.join(format!("{name}.sock"))).unwrap();
        let plugin = Self::default();
        let server = plugin.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                server.serve_request(BufReader::new(stream));
            }
        });
        plugin
    }

    fn serve_request(&self, mut reader: BufReader<UnixStream>) {
        let mut request_line = String::new();
        let mut length = 0;
        reader.read_line(&mut request_line).unwrap();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            match line.trim().to_ascii_lowercase().split_once(": ") {
                Some(("content-length", bytes)) => length = bytes.parse().unwrap(),
                Some(_) => {}
                None => break,
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        let response = if request_line.contains("/Plugin.Activate") {
            json!({"Implements": ["secretprovider"]})
        } else {
            self.requests.lock().unwrap().push(serde_json::from_slice(&body).unwrap());
            self.response.lock().unwrap().clone()
        };
        let response = response.to_string();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", response.len());
        reader.get_mut().write_all((head + &response).as_bytes()).unwrap();
    }

    fn set_response(&self, response: Value) {
        *self.response.lock().unwrap() = response;
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn plugin_provides_and_refreshes_secret_values() {
    let node = Node::for_test();
    let dir = node.scratch().path("plugins").display().to_string();
    let node = node.with_environment(vec![("COFFERD_PLUGIN_DIR".to_owned(), dir)]);
    let plugin = Plugin::start(&node, "safe");
    let daemon = node.start_cluster();
    let create = |driver: &str, name: &str| {
        node.coffer(&["secret", "create", "-l", "a=b", "--driver", driver, "--refresh", "1s", name])
    };
    // Base64 of "one" and "two".
    plugin.set_response(json!({"Value": "b25l"}));
    wait_until("the cluster supports drivers", || create("safe", "pw").code == Some(0));
    let expected = json!({"SecretName": "pw", "SecretLabels": {"a": "b"}});
    assert_eq!(plugin.requests.lock().unwrap().last(), Some(&expected));
    let listing = node.coffer(&["secret", "ls", "--format", "{{.Name}} {{.Driver}}"]).assert_ok();
    assert_eq!(listing, "pw safe\n");
    let script = "while :; do now=$(cat /run/secrets/pw); [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; sleep 0.02; done";
    node.create_service("web", &["pw"], script);
    node.wait_for_logs("web", "reads one");
    // The new value is fetched automatically, and creates only one version.
    plugin.set_response(json!({"Value": "dHdv"}));
    node.wait_for_logs("web", "reads two");
    let versions = || node.coffer(&["secret", "versions", "-q", "pw"]).assert_ok();
    let request_count = || plugin.requests.lock().unwrap().len();
    let before = request_count();
    wait_until("the plugin is called twice more", || request_count() >= before + 2);
    assert_eq!(versions(), "2\n1\n");
    // A failing plugin leaves the current value in place.
    plugin.set_response(json!({"Err": "it is sealed"}));
    let refused = node.coffer(&["secret", "rotate", "--fetch", "pw"]);
    assert!(refused.stderr.contains("plugin \"safe\": it is sealed"), "{refused:?}");
    plugin.set_response(json!({"Value": "b25l", "DoNotReuse": true}));
    assert!(create("safe", "own").stderr.contains("DoNotReuse"));
    assert!(create("nosuch", "none").stderr.contains("plugin \"nosuch\" not found"));
    plugin.set_response(json!({"Value": "dGhyZWU="}));
    node.coffer(&["secret", "rotate", "--fetch", "pw"]).assert_ok();
    node.wait_for_logs("web", "reads three");
    // Plugin values are validated like user input, because a broken template would keep every task
    // from starting.
    plugin.set_response(json!({"Value": "b25l"}));
    let template_args =
        ["secret", "create", "--driver", "safe", "--template-driver", "golang", "filled"];
    node.coffer(&template_args).assert_ok();
    // Base64 of "{{ nosuch }}".
    plugin.set_response(json!({"Value": "e3sgbm9zdWNoIH19"}));
    let broken = node.coffer(&["secret", "rotate", "--fetch", "filled"]);
    assert!(broken.stderr.contains("there is no such function"), "{broken:?}");
    // The console offers to fetch a value too.
    let console = coffer_tests::console::Console::start(&node);
    assert!(console.get("rotate?name=filled").body.contains(r#"value="driver" checked"#));
    plugin.set_response(json!({"Value": "dHdv"}));
    assert_eq!(console.post("rotate", &[("name", "filled"), ("source", "driver")]).status, 303);
    drop(console);
    let create_args =
        ["secret", "create", "--driver", "safe", "--refresh", "1s", "--template-driver", "golang"];
    plugin.set_response(json!({"Value": "b25l"}));
    node.coffer(&[&create_args[..], &["by-itself"]].concat()).assert_ok();
    plugin.set_response(json!({"Value": "e3sgbm9zdWNoIH19"}));
    let before = request_count();
    wait_until("the plugin is called twice more", || request_count() >= before + 2);
    assert_eq!(node.coffer(&["secret", "versions", "-q", "by-itself"]).assert_ok(), "1\n");
    daemon.stop();
}
