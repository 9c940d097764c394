//! The parts of KV version 2 and `sys/mounts` that the third-party clients do not exercise.

use std::fs;

use coffer_tests::vault_api::{self, Client};
use serde_json::json;

#[test]
fn subkeys_patches_and_numbers_follow_vault() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let root = Client::socket(&node);
    let data = r#"{"a":{"b":{"c":1},"e":{}},"n":12345678901234567890123}"#;
    root.send("PUT", "secret/data/a", format!(r#"{{"data":{data}}}"#).as_bytes()).expect(200);
    let reply = root.get("secret/data/a?version=-1");
    assert!(reply.text().contains(data), "{reply:?}");
    assert_eq!(reply.header("cache-control"), Some("no-store"));
    root.get("secret/data/a?version=4294967297").expect(404);
    let subkeys = |query| root.get(&format!("secret/subkeys/a{query}")).data()["subkeys"].take();
    assert_eq!(subkeys(""), json!({"a": {"b": {"c": null}, "e": null}, "n": null}));
    assert_eq!(subkeys("?depth=1"), json!({"a": null, "n": null}));

    root.post("secret/destroy/a", &json!({"versions": []}))
        .assert_refused(400, "No version number");
    root.post("secret/destroy/a", &json!({"versions": [0, -1, 4_294_967_297_u64]})).expect(204);
    root.get("secret/data/a").expect(200);

    let patch_metadata = |change| {
        root.patch("secret/metadata/a", &change).expect(204);
        let metadata = root.get("secret/metadata/a").data();
        json!([metadata["max_versions"], metadata["custom_metadata"]])
    };
    patch_metadata(json!({"max_versions": "3", "custom_metadata": {"a": "1", "b": 2}}));
    assert_eq!(patch_metadata(json!({"custom_metadata": {"a": null}})), json!([3, {"b": "2"}]));
    assert_eq!(
        patch_metadata(json!({"max_versions": null, "custom_metadata": null})),
        json!([0, null])
    );
    for path in ["secret/data/missing", "secret/metadata/missing"] {
        let reply = root.patch(path, &json!({"data": {}}));
        assert_eq!((reply.status, reply.text().as_str()), (404, ""), "{path}");
    }
}

#[test]
fn tuning_a_mount_sets_the_polling_interval() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let root = Client::socket(&node);
    root.get("sys/mounts/team").assert_refused(400, "No secret engine mount at team/");
    let mount = json!({"type": "kv-v2", "config": {"default_lease_ttl": "5s"}});
    root.post("sys/mounts/team", &mount).expect(204);
    root.post("team/data/a", &json!({"data": {}})).expect(200);
    for (ttl, secs) in [("", 5), ("1m", 60), ("system", 30)] {
        let change = json!({"default_lease_ttl": ttl, "description": "ours"});
        root.post("sys/mounts/team/tune", &change).expect(204);
        assert_eq!(root.get("team/data/a").expect(200)["lease_duration"], secs, "{ttl}");
    }
    assert_eq!(root.get("sys/mounts/team/tune").data()["description"], "ours");
    assert_eq!(root.get("sys/internal/ui/mounts").data()["secret"]["team/"]["type"], "kv");
    for (path, engine) in [("team/issue/a", "kv"), ("new/a", "kv"), ("new/issue/a", "pki")] {
        assert_eq!(root.get(&format!("sys/internal/ui/mounts/{path}")).data()["type"], engine);
    }
    assert_eq!(root.get("sys/mounts/pki_int").data()["type"], "pki");
}

#[test]
fn listing_is_complete_beyond_one_page() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let keys: Vec<_> = (0..coffer_core::kv::KEYS_MAX + 2).map(|key| format!("{key:05}")).collect();
    for batch in keys.chunks(700) {
        let dir = node.scratch().path(&batch[0]);
        fs::create_dir(&dir).unwrap();
        batch.iter().for_each(|key| fs::write(dir.join(key), "x").unwrap());
        node.coffer(&["secret", "create", "--from-dir", dir.to_str().unwrap()]).assert_ok();
    }
    let list = |query: &str| Client::socket(&node).list(&format!("coffer/metadata/{query}")).data();
    assert_eq!(list("")["keys"], json!(keys));
    assert_eq!(list(&format!("?limit={}", keys.len() - 1))["keys"], json!(keys[..keys.len() - 1]));
    assert_eq!(list("?after=00007&limit=1")["keys"], json!(["00008"]));
}
