//! Tests of lookups, versions, replacement and revocation in the tree, without the kernel.

use std::collections::BTreeSet;

use super::*;

// `File` must not implement these traits, or deriving them on a type that holds a file could print
// or compare a secret.
static_assertions::assert_not_impl_any!(File: std::fmt::Debug, PartialEq);

fn id(number: u8) -> SubtreeId {
    SubtreeId::from_random([number; 8])
}

fn tree() -> Tree {
    Tree::new(NodeIds::new([9; 16]))
}

fn content(bytes: &[u8]) -> Arc<Guarded> {
    Arc::new(Guarded::copy_of(bytes).unwrap())
}

fn file(name: &str, object: &str, version: u64, bytes: &[u8]) -> File {
    File {
        name: FileName::parse(name).unwrap(),
        uid: 7,
        gid: 8,
        mode: 0o100_440,
        object: object.to_owned(),
        version,
        inputs_hash: 0,
        modified_ns: i64::try_from(version).unwrap(),
        content: content(bytes),
    }
}

fn top(tree: &Tree, id: SubtreeId) -> Ino {
    tree.lookup_subtree(id.segment().as_bytes()).unwrap().attributes.ino
}

fn lookup(tree: &Tree, directory: Ino, name: &str) -> Result<Ino, FsError> {
    tree.lookup(directory, name.as_bytes()).map(|entry| entry.attributes.ino)
}

fn bytes(tree: &Tree, ino: Ino) -> Result<Vec<u8>, FsError> {
    tree.read(ino, 0, 1000, false).map(|(content, range)| content.expose()[range].to_vec())
}

#[test]
fn lookup_returns_published_file_with_attributes() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 3, b"abc")]).unwrap();
    let directory = top(&tree, id(1));
    let entry = tree.lookup(directory, b"token").unwrap();
    assert!(entry.cacheable);
    let ino = entry.attributes.ino;
    let expected = Attributes {
        ino,
        is_directory: false,
        subdirectories: 0,
        size: 3,
        mode: 0o440,
        uid: 7,
        gid: 8,
        modified_ns: 3,
    };
    assert_eq!(entry.attributes, expected);
    assert_eq!(tree.attributes(ino), Ok(expected));
    assert_eq!(tree.attributes(directory).map(|attributes| attributes.modified_ns), Ok(3));
}

#[test]
fn failed_lookups_return_specific_errors() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 1, b"abc")]).unwrap();
    let directory = top(&tree, id(1));
    let leaf = lookup(&tree, directory, "token").unwrap();
    let long_name = vec![b'n'; 256];
    for (parent, name, expected) in [
        (directory, &b"other"[..], FsError::NoEntry),
        (directory, b"\xff", FsError::NoEntry),
        (directory, b"..", FsError::NoEntry),
        (directory, b"", FsError::NoEntry),
        (directory, &long_name, FsError::NameTooLong),
        (leaf, b"token", FsError::NotADirectory),
        (Ino(4711), b"token", FsError::NoEntry),
        (ROOT, b"token", FsError::NoEntry),
    ] {
        assert_eq!(tree.lookup(parent, name), Err(expected), "{parent:?} {name:?}");
    }
}

#[test]
fn root_appears_empty_and_requires_exact_subtree_names() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 1, b"abc")]).unwrap();
    assert!(tree.listing(ROOT).unwrap().0.iter().next().is_none());
    assert_eq!(tree.lookup_subtree(id(2).segment().as_bytes()), Err(FsError::NoEntry));
    assert_eq!(tree.lookup_subtree(b""), Err(FsError::NoEntry));
    let entry = tree.lookup_subtree(id(1).segment().as_bytes()).unwrap();
    assert!(!entry.cacheable, "the name must not be cached where another process could find it");
}

#[test]
fn read_returns_the_requested_range() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 1, b"abcdef")]).unwrap();
    let ino = lookup(&tree, top(&tree, id(1)), "token").unwrap();
    for (offset, size, expected) in [
        (0, 1000, &b"abcdef"[..]),
        (2, 3, b"cde"),
        (5, 9, b"f"),
        (6, 9, b""),
        (u64::MAX, u32::MAX, b""),
        (1, 0, b""),
    ] {
        let (content, range) = tree.read(ino, offset, size, false).unwrap();
        assert_eq!(&content.expose()[range], expected, "{offset} {size}");
    }
}

#[test]
fn directory_cannot_be_opened_as_a_file() {
    let mut tree = tree();
    tree.publish(id(1), vec![]).unwrap();
    for ino in [ROOT, top(&tree, id(1))] {
        assert_eq!(tree.read(ino, 0, 1, false).err(), Some(FsError::IsADirectory));
        assert_eq!(tree.open(ino), Err(FsError::IsADirectory));
        assert_eq!(tree.open_target(ino, false), Err(FsError::IsADirectory));
    }
}

#[test]
fn same_version_with_different_contents_gets_a_new_node() {
    let new = file("app", "s1", 1, b"new");
    for new in [File { inputs_hash: 6, ..new.clone() }, File { modified_ns: 6, ..new }] {
        let mut tree = tree();
        tree.publish(id(1), vec![file("app", "s1", 1, b"old")]).unwrap();
        let top = top(&tree, id(1));
        let before = lookup(&tree, top, "app").unwrap();
        tree.replace(id(1), vec![new]).unwrap();
        let after = lookup(&tree, top, "app").unwrap();
        assert_ne!(before, after);
        assert_eq!(bytes(&tree, after), Ok(b"new".to_vec()));
    }
}

#[test]
fn rotation_affects_only_new_opens() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 1, b"old")]).unwrap();
    let directory = top(&tree, id(1));
    let old = lookup(&tree, directory, "token").unwrap();
    tree.open(old).unwrap();
    tree.replace(id(1), vec![file("token", "s1", 2, b"newer")]).unwrap();

    assert_eq!(tree.open_target(old, false), Err(FsError::Stale));
    assert_eq!(tree.open_target(old, true).map(|target| target.version), Ok(1));
    assert_eq!(tree.open(old), Err(FsError::Stale));
    assert_eq!(bytes(&tree, old), Ok(b"old".to_vec()));
    assert_eq!(tree.attributes(old).map(|attributes| attributes.size), Ok(3));
    let new = lookup(&tree, directory, "token").unwrap();
    assert_ne!(new, old);
    assert_eq!(bytes(&tree, new), Ok(b"newer".to_vec()));

    tree.release(old);
    // The kernel may request the old node's attributes in the middle of the next open.
    assert_eq!(tree.attributes(old).map(|attributes| attributes.size), Ok(3));
    assert_eq!(tree.attribute(old, b"user.secret.id"), Err(FsError::Stale));
    assert_eq!(bytes(&tree, old), Err(FsError::Revoked));
}

// Covers case 50 in docs/attacks.md.
#[test]
fn memory_for_old_open_versions_is_limited() {
    let mut tree = tree();
    let half_limit = vec![7; usize::try_from(OLD_BYTES_MAX / 2).unwrap()];
    tree.publish(id(1), vec![file("token", "s1", 1, &half_limit)]).unwrap();
    let directory = top(&tree, id(1));
    let mut open_inodes = Vec::new();
    for version in 2..=6 {
        let ino = lookup(&tree, directory, "token").unwrap();
        tree.open(ino).unwrap();
        open_inodes.push(ino);
        let change = tree.replace(id(1), vec![file("token", "s1", version, &half_limit)]).unwrap();
        assert_eq!(change.pages.len(), usize::from(version > 4), "version {version}");
    }
    let is_readable = open_inodes.iter().map(|ino| bytes(&tree, *ino).is_ok()).collect::<Vec<_>>();
    assert_eq!(
        is_readable,
        [false, false, true, true, true],
        "only the three newest should be readable"
    );
    assert_eq!(tree.old_bytes(id(1)), 2 * half_limit.len());
}

#[test]
fn restored_version_gets_its_original_node_id() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 1, b"one")]).unwrap();
    let directory = top(&tree, id(1));
    let first = lookup(&tree, directory, "token").unwrap();
    for (version, value) in [(2, b"two"), (1, b"one")] {
        tree.replace(id(1), vec![file("token", "s1", version, value)]).unwrap();
    }
    assert_eq!(lookup(&tree, directory, "token"), Ok(first));
    tree.open(first).unwrap();
    assert_eq!(bytes(&tree, first), Ok(b"one".to_vec()));
}

#[test]
fn version_contents_are_immutable() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("token", "s1", 1, b"one")]).unwrap();
    let ino = lookup(&tree, top(&tree, id(1)), "token").unwrap();
    let mut forged = file("token", "s1", 1, b"forged");
    forged.mode = 0o400;
    let change = tree.replace(id(1), vec![forged]).unwrap();
    assert_eq!(bytes(&tree, ino), Ok(b"one".to_vec()));
    assert_eq!(tree.attributes(ino).map(|attributes| attributes.mode), Ok(0o400));
    assert!(change.attributes.contains(&ino), "the cached mode should be invalidated");
}

#[test]
fn removing_a_secret_revokes_open_descriptors() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 1, b"one"), file("b", "s2", 1, b"two")]).unwrap();
    let directory = top(&tree, id(1));
    let a = lookup(&tree, directory, "a").unwrap();
    let b = lookup(&tree, directory, "b").unwrap();
    tree.open(a).unwrap();
    tree.open(b).unwrap();
    let change = tree.replace(id(1), vec![file("b", "s2", 1, b"two")]).unwrap();
    assert!(change.pages.contains(&a));
    assert_eq!(bytes(&tree, a), Err(FsError::Revoked));
    assert_eq!(bytes(&tree, b), Ok(b"two".to_vec()));
    assert_eq!(lookup(&tree, directory, "a"), Err(FsError::NoEntry));

    // Restoring the secret does not make the old descriptor readable again.
    tree.replace(id(1), vec![file("a", "s1", 1, b"one"), file("b", "s2", 1, b"two")]).unwrap();
    let restored = lookup(&tree, directory, "a").unwrap();
    assert_ne!(restored, a);
    assert_eq!(bytes(&tree, a), Err(FsError::Revoked));
    assert_eq!(bytes(&tree, restored), Ok(b"one".to_vec()));
}

#[test]
fn withdrawn_subtree_is_inaccessible() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 1, b"one")]).unwrap();
    tree.publish(id(2), vec![file("a", "s1", 1, b"one")]).unwrap();
    let directory = top(&tree, id(1));
    let ino = lookup(&tree, directory, "a").unwrap();
    tree.open(ino).unwrap();
    assert!(tree.withdraw(id(1)).pages.contains(&ino));
    assert_eq!(bytes(&tree, ino), Err(FsError::Revoked));
    assert_eq!(tree.open(ino), Err(FsError::Stale));
    assert_eq!(tree.attributes(ino), Err(FsError::Stale));
    assert_eq!(tree.attributes(directory), Err(FsError::Stale));
    assert_eq!(tree.lookup(directory, b"a"), Err(FsError::NoEntry));
    assert_eq!(tree.listing(directory).err(), Some(FsError::Stale));
    assert_eq!(tree.withdraw(id(1)), Change::default());

    let other = lookup(&tree, top(&tree, id(2)), "a").unwrap();
    assert_eq!(bytes(&tree, other), Ok(b"one".to_vec()));
    // The last release frees the node that was kept for the descriptor.
    tree.release(ino);
    assert_eq!(tree.leaves.keys().filter(|leaf| **leaf == ino).count(), 0);
}

#[test]
fn revoking_one_version_keeps_the_others() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 1, b"one"), file("b", "s1", 2, b"two")]).unwrap();
    let directory = top(&tree, id(1));
    let a = lookup(&tree, directory, "a").unwrap();
    let b = lookup(&tree, directory, "b").unwrap();
    tree.open(a).unwrap();
    tree.revoke(id(1), "s1", 1);
    assert_eq!(bytes(&tree, a), Err(FsError::Revoked));
    assert_eq!(lookup(&tree, directory, "a"), Err(FsError::NoEntry));
    let set = lookup(&tree, directory, SET_DIRECTORY).unwrap();
    assert_eq!(lookup(&tree, set, "a"), Err(FsError::NoEntry));
    assert_eq!(bytes(&tree, b), Ok(b"two".to_vec()));
}

#[test]
fn data_directory_holds_a_single_revision() {
    let files = |version| {
        let value = [b'0' + u8::try_from(version).unwrap()];
        vec![file("cert", "s1", version, &value), file("key", "s2", version, &value)]
    };
    let mut tree = tree();
    tree.publish(id(1), files(1)).unwrap();
    let directory = top(&tree, id(1));
    let entry = tree.lookup(directory, SET_DIRECTORY.as_bytes()).unwrap();
    assert!(!entry.cacheable, "a path through ..data must reach the newest revision");
    let first = entry.attributes.ino;
    tree.replace(id(1), files(2)).unwrap();
    let second = lookup(&tree, directory, SET_DIRECTORY).unwrap();
    assert_ne!(first, second);

    // A process in the previous revision's directory still gets that revision's complete set.
    for (set, expected) in [(first, b"1"), (second, b"2")] {
        for name in ["cert", "key"] {
            let ino = lookup(&tree, set, name).unwrap();
            assert_eq!(tree.open(ino), Ok(()), "{name}");
            assert_eq!(bytes(&tree, ino), Ok(expected.to_vec()), "{name}");
        }
    }
    // After two changes the revision is gone, but open descriptors can still read it.
    let open_cert = lookup(&tree, first, "cert").unwrap();
    tree.replace(id(1), files(3)).unwrap();
    assert_eq!(lookup(&tree, first, "cert"), Err(FsError::NoEntry));
    assert_eq!(tree.open(open_cert), Err(FsError::Stale));
    assert_eq!(bytes(&tree, open_cert), Ok(b"1".to_vec()));
    assert_eq!(lookup(&tree, second, SET_DIRECTORY), Err(FsError::NoEntry));
}

/// Publishes version 1 of a file, and returns its revision's directory.
fn first_revision(tree: &mut Tree, value: &[u8]) -> Ino {
    tree.publish(id(1), vec![file("a", "s1", 1, value)]).unwrap();
    lookup(tree, top(tree, id(1)), SET_DIRECTORY).unwrap()
}

#[test]
fn inherited_revision_stays_readable_until_its_secret_is_removed() {
    let mut tree = tree();
    let first = first_revision(&mut tree, b"old");
    tree.hold_open(id(1));
    for version in 2..50 {
        tree.replace(id(1), vec![file("a", "s1", version, b"new")]).unwrap();
    }
    let ino = lookup(&tree, first, "a").unwrap();
    tree.open(ino).unwrap();
    assert_eq!(bytes(&tree, ino), Ok(b"old".to_vec()));
    tree.replace(id(1), Vec::new()).unwrap();
    assert_eq!(lookup(&tree, first, "a"), Err(FsError::NoEntry));
    assert_eq!(bytes(&tree, ino), Err(FsError::Revoked));
}

#[test]
fn open_revisions_are_limited_in_number_and_size() {
    // Eight large versions fit in the limit, and the one that was superseded last does not count.
    for (size, expected) in [(1, OPEN_REVISIONS_MAX), (500 << 10, 9)] {
        let mut tree = tree();
        let first = first_revision(&mut tree, b"old");
        let template = file("a", "s1", 0, &vec![0; size]);
        for version in 2..30 {
            tree.open_directory(tree.subtrees[&id(1)].set.directory).unwrap();
            tree.replace(id(1), vec![File { version, ..template.clone() }]).unwrap();
        }
        assert_eq!(tree.subtrees[&id(1)].older.len(), expected);
        assert_eq!(tree.leaves.len(), expected + 3);
        assert_eq!(tree.listing(first).err(), Some(FsError::Stale));
    }
}

#[test]
fn previous_revision_hides_removed_secrets() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 1, b"one"), file("b", "s2", 1, b"two")]).unwrap();
    let directory = top(&tree, id(1));
    let set = lookup(&tree, directory, SET_DIRECTORY).unwrap();
    tree.replace(id(1), vec![file("b", "s2", 2, b"two")]).unwrap();
    assert_eq!(lookup(&tree, set, "a"), Err(FsError::NoEntry));
    assert_ne!(lookup(&tree, set, "b"), Err(FsError::NoEntry));
}

#[test]
fn repeated_replacement_does_not_leak_nodes() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 1, b"one")]).unwrap();
    for round in 2..50 {
        let version = 1 + round % 2;
        tree.replace(id(1), vec![file("a", "s1", version, b"one")]).unwrap();
    }
    for version in 3..50 {
        tree.replace(id(1), vec![file("a", "s1", version, b"one")]).unwrap();
    }
    // One leaf at the top level, and one in each of the two revisions.
    assert_eq!(tree.leaves.len(), 3);
    assert_eq!(tree.directories.len(), 3);
    assert_eq!(tree.subtrees[&id(1)].leaves.len(), 3);
    for version in 50..6000 {
        tree.replace(id(1), vec![file("a", "s1", version, b"one")]).unwrap();
    }
    assert_eq!(
        (tree.superseded.order.len(), tree.superseded.attributes.len()),
        (SUPERSEDED_MAX, SUPERSEDED_MAX)
    );
    tree.withdraw(id(1));
    assert!(tree.leaves.is_empty() && tree.directories.is_empty() && tree.subtrees.is_empty());
}

#[test]
fn node_ids_are_deterministic_and_unique_per_subtree() {
    let mut first = tree();
    let mut second = tree();
    for tree in [&mut first, &mut second] {
        tree.publish(id(1), vec![file("a", "s1", 1, b"one")]).unwrap();
        tree.publish(id(2), vec![file("a", "s1", 1, b"one")]).unwrap();
    }
    let nodes: BTreeSet<Ino> =
        first.leaves.keys().chain(first.directories.keys()).copied().collect();
    assert_eq!(nodes.len(), 8);
    assert_eq!(first.leaves.keys().collect::<Vec<_>>(), second.leaves.keys().collect::<Vec<_>>());
}

#[test]
fn invalid_file_set_leaves_the_tree_unchanged() {
    let mut tree = tree();
    let duplicates = || vec![file("a", "s1", 1, b"one"), file("a", "s2", 1, b"two")];
    let excess_files = || {
        let template = file("a", "s1", 1, b"one");
        vec![template; SUBTREE_FILES_MAX + 1]
    };
    let duplicate_name = PublishError::DuplicateName { name: "a".to_owned() };
    let too_many = PublishError::TooManyFiles { files: SUBTREE_FILES_MAX + 1 };
    assert_eq!(tree.publish(id(1), duplicates()), Err(duplicate_name.clone()));
    assert_eq!(tree.publish(id(1), excess_files()), Err(too_many.clone()));
    assert_eq!(tree.replace(id(1), vec![]), Err(PublishError::NotPublished));

    tree.publish(id(1), vec![file("a", "s1", 1, b"one")]).unwrap();
    assert_eq!(tree.publish(id(1), vec![]), Err(PublishError::AlreadyPublished));
    assert_eq!(tree.replace(id(1), duplicates()), Err(duplicate_name));
    assert_eq!(tree.replace(id(1), excess_files()), Err(too_many));
    let ino = lookup(&tree, top(&tree, id(1)), "a").unwrap();
    assert_eq!(bytes(&tree, ino), Ok(b"one".to_vec()));
}

#[test]
fn open_target_reports_the_file_and_access_scope() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 4, b"one")]).unwrap();
    let ino = lookup(&tree, top(&tree, id(1)), "a").unwrap();
    let mut expected = OpenTarget {
        inputs_hash: 0,
        subtree: id(1),
        scope: None,
        name: FileName::parse("a").unwrap(),
        object: "s1".to_owned(),
        version: 4,
    };
    assert_eq!(tree.open_target(ino, false), Ok(expected.clone()));
    let namespace = crate::namespace::PidNamespace::for_process(std::process::id()).unwrap();
    tree.admit(id(1), namespace.clone()).unwrap();
    expected.scope = Some(namespace.clone().into());
    assert_eq!(tree.open_target(ino, false), Ok(expected));
    assert_eq!(tree.admit(id(2), namespace), Err(NoSuchSubtree));
}

#[test]
fn xattrs_report_secret_id_and_version() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 4, b"one")]).unwrap();
    let directory = top(&tree, id(1));
    let ino = lookup(&tree, directory, "a").unwrap();
    assert_eq!(tree.attribute(ino, b"user.secret.id"), Ok("s1".to_owned()));
    assert_eq!(tree.attribute(ino, b"user.secret.version"), Ok("4".to_owned()));
    assert_eq!(tree.attribute(ino, b"security.selinux"), Err(FsError::NoAttribute));
    assert_eq!(tree.attribute(directory, b"user.secret.id"), Err(FsError::NoAttribute));
    assert_eq!(tree.attribute(Ino(5), b"user.secret.id"), Err(FsError::Stale));
    assert_eq!(tree.attribute_names(ino), Ok(b"user.secret.id\0user.secret.version\0".to_vec()));
    assert_eq!(tree.attribute_names(directory), Ok(vec![]));
}

#[test]
fn only_page_cache_reads_trigger_page_invalidation() {
    for is_for_pages in [true, false] {
        let mut tree = tree();
        tree.publish(id(1), vec![file("a", "s1", 1, b"one")]).unwrap();
        let ino = lookup(&tree, top(&tree, id(1)), "a").unwrap();
        tree.open(ino).unwrap();
        tree.open(ino).unwrap();
        tree.read(ino, 0, 4096, is_for_pages).unwrap();
        assert!(!tree.release(ino), "another descriptor is still open");
        assert_eq!(tree.release(ino), is_for_pages);
    }
}

#[test]
fn statfs_reports_usage_of_the_subtree() {
    let mut tree = tree();
    tree.publish(id(1), vec![file("a", "s1", 1, b"one"), file("b", "s2", 1, b"four")]).unwrap();
    let directory = top(&tree, id(1));
    let leaf = lookup(&tree, directory, "a").unwrap();
    for ino in [directory, leaf, lookup(&tree, directory, SET_DIRECTORY).unwrap()] {
        assert_eq!(tree.usage(ino), SpaceUsage { bytes: 7, files: 2 }, "{ino:?}");
    }
    assert_eq!(tree.usage(ROOT), SpaceUsage { bytes: 0, files: 0 });
}

#[test]
fn directory_keeps_its_node_until_it_is_empty() {
    let mut tree = tree();
    let files = |version| vec![file("a/b/key", "s1", version, b"x"), file("a-z", "s2", 1, b"yz")];
    tree.publish(id(1), files(1)).unwrap();
    let top = top(&tree, id(1));
    let outer = lookup(&tree, top, "a").unwrap();
    let inner = lookup(&tree, outer, "b").unwrap();
    let first = lookup(&tree, inner, "key").unwrap();
    assert_eq!(tree.attributes(outer).map(|attributes| attributes.subdirectories), Ok(1));
    assert_eq!(lookup(&tree, inner, SET_DIRECTORY), Err(FsError::NoEntry));
    assert_eq!(tree.usage(inner), SpaceUsage { bytes: 3, files: 2 });
    tree.replace(id(1), files(2)).unwrap();
    assert_eq!(lookup(&tree, outer, "b"), Ok(inner));
    assert_ne!(lookup(&tree, inner, "key").unwrap(), first);
    assert_eq!(&*tree.versions(id(1)), "a-z 1\na/b/key 2\n");
    assert!(
        Arc::ptr_eq(&tree.versions(id(1)), &tree.versions(id(1))),
        "the summary should be cached"
    );
    let conflicting = vec![file("a/b/key", "s1", 1, b"x"), file("a/b", "s2", 1, b"y")];
    let expected = PublishError::FileAndDirectory { name: "a/b".to_owned() };
    assert_eq!(tree.replace(id(1), conflicting), Err(expected));
    let change = tree.replace(id(1), vec![file("a", "s2", 1, b"y")]).unwrap();
    assert!(change.attributes.contains(&inner));
    assert_eq!(tree.attributes(inner), Err(FsError::Stale));
}
