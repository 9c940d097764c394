//! Tests for configs as Consul's keys.

use super::*;
use crate::consul_kv::{KeyAction, KeyPrefix, KeyPut, VALUE_BYTES_MAX, parse_key};
use crate::limits::BATCH_MAX;

fn keys(action: KeyAction) -> Action {
    Action::Secret(SecretAction::Consul(action))
}

fn draft(key: &str, number: u32) -> KeyPut {
    let name = parse_key(key).unwrap();
    let id = id_of(key);
    KeyPut { name, id, number, sealed: sealed(), flags: 0, cas: None, same_as: None }
}

fn put(put: KeyPut) -> Action {
    keys(KeyAction::Put(Box::new(put)))
}

fn delete_tree(prefix: &str) -> Action {
    keys(KeyAction::DeleteTree(KeyPrefix::parse(prefix).unwrap()))
}

#[test]
fn only_keys_may_end_with_a_slash() {
    assert!(parse_key("a/").is_ok() && SecretName::parse("consul/a/").is_err());
    SecretName::parse_stored("secret/a/").unwrap_err();
    for key in ["", "/", "a//", "../secret/a", "a/../", "*"] {
        assert!(parse_key(key).is_err(), "{key}");
    }
}

#[test]
fn write_sealed_for_an_old_state_is_refused() {
    let mut world = World::with_bindings(&[]);
    world.apply_as_root([put(draft("a", 1)), put(draft("a", 5))]);
    let recreated = KeyPut { id: id_of("other"), ..draft("a", 9) };
    for stale in [draft("a", 1), draft("a", 5), recreated, draft("deleted", 2)] {
        assert_eq!(world.apply(None, put(stale)), Err(Refusal::NumberTaken));
    }
    assert!(world.apply(None, put(draft("a", u32::MAX))).is_err());
    // The value equals that of a version that has since been replaced.
    world.apply_as_root([put(KeyPut { same_as: Some(1), ..draft("a", 6) })]);
    let versions = &world.state.configs().get(id_of("a")).unwrap().versions;
    assert!(versions.iter().map(|version| version.number).eq([6]));
}

#[test]
fn growth_of_keys_is_predicted_exactly() {
    let mut world = World::with_bindings(&[]);
    for number in 1..=3 {
        let action = put(draft("a", number));
        let expected = world.state.total_memory_bytes() + world.state.growth(&action).memory_bytes;
        world.apply_as_root([action]);
        assert_eq!(world.state.total_memory_bytes(), expected, "version {number}");
    }
}

#[test]
fn recursive_delete_needs_the_permission_over_its_prefix() {
    let world = World::with_bindings(&["dev deployer consul/shop/*", "one deployer consul/shop"]);
    for (session, prefix, is_allowed) in
        [("dev", "shop/", true), ("dev", "shop", false), ("dev", "", false), ("one", "shop", false)]
    {
        assert_eq!(
            world.error_for(session, delete_tree(prefix)).is_empty(),
            is_allowed,
            "{prefix}"
        );
    }
}

#[test]
fn listings_and_recursive_deletes_are_bounded() {
    let mut world = World::with_bindings(&[]);
    let mut large = sealed();
    large.text = vec![0; VALUE_BYTES_MAX].into();
    let key = |number| KeyPut { sealed: large.clone(), ..draft(&format!("{number:05}"), 1) };
    world.apply_as_root((0..=BATCH_MAX).map(key).map(put));
    let path = KeyPrefix::parse("0000").unwrap().path();
    let list =
        |verb| world.state.list_keys(&Permissions::root(), verb, &path, "").map(|keys| keys.len());
    assert!(list(Verb::See) == Ok(10) && list(Verb::Read).is_err());
    assert!(world.apply(None, delete_tree("")).is_err());
    world.apply_as_root([delete_tree("0")]);
    assert_eq!(world.state.configs().len(), 1);
}

#[test]
fn write_cannot_replace_a_restored_template() {
    let mut world = World::with_bindings(&[]);
    world.apply_as_root([put(draft("a", 1))]);
    let mut config = world.state.configs().get(id_of("a")).unwrap().as_ref().clone();
    config.is_template = true;
    world.state.configs.insert(config);
    assert!(world.apply(None, put(draft("a", 2))).is_err());
}
