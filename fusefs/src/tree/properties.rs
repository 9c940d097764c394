//! Property tests for the tree. After any sequence of changes, no descriptor reads the wrong
//! version, nothing revoked is readable, and no node is leaked.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum TreeOperation {
    Publish { subtree: u8, files: Vec<(u8, u8, u8)> },
    Replace { subtree: u8, files: Vec<(u8, u8, u8)> },
    Revoke { subtree: u8, object: u8, version: u8 },
    Withdraw { subtree: u8 },
    Open { subtree: u8, name: u8, through_set: bool },
    Release { index: usize },
    OpenRevision { subtree: u8 },
    ReleaseRevision,
}

fn operation() -> impl Strategy<Value = TreeOperation> {
    let files = || prop::collection::vec((0..5_u8, 0..3_u8, 0..3_u8), 0..4);
    prop_oneof![
        (0..2_u8, files()).prop_map(|(subtree, files)| TreeOperation::Publish { subtree, files }),
        (0..2_u8, files()).prop_map(|(subtree, files)| TreeOperation::Replace { subtree, files }),
        (0..2_u8, files()).prop_map(|(subtree, files)| TreeOperation::Replace { subtree, files }),
        (0..2_u8, 0..3_u8, 0..3_u8).prop_map(|(subtree, object, version)| TreeOperation::Revoke {
            subtree,
            object,
            version
        }),
        (0..2_u8).prop_map(|subtree| TreeOperation::Withdraw { subtree }),
        (0..2_u8, 0..5_u8, any::<bool>()).prop_map(|(subtree, name, through_set)| {
            TreeOperation::Open { subtree, name, through_set }
        }),
        (0..8_usize).prop_map(|index| TreeOperation::Release { index }),
        (0..2_u8).prop_map(|subtree| TreeOperation::OpenRevision { subtree }),
        Just(TreeOperation::ReleaseRevision),
    ]
}

fn id(subtree: u8) -> SubtreeId {
    SubtreeId::from_random([subtree + 1; 8])
}

/// Returns a version's contents, which depend only on its secret and version number.
fn value(object: u8, version: u8) -> [u8; 2] {
    [object, version]
}

/// The file names to test with. They include nested files, and one name that collides with a
/// directory.
const NAMES: [&str; 5] = ["one", "two", "sub/one", "sub/deep/one", "sub/deep"];

fn file((name, object, version): (u8, u8, u8)) -> File {
    let bytes = value(object, version);
    File {
        name: FileName::parse(NAMES[usize::from(name)]).unwrap(),
        uid: 0,
        gid: 0,
        mode: 0o400,
        object: format!("s{object}"),
        version: u64::from(version),
        inputs_hash: 0,
        modified_ns: 0,
        content: Arc::new(Guarded::filled(2, |buffer| buffer.copy_from_slice(&bytes)).unwrap()),
    }
}

/// An open descriptor, with its node and the contents that it should read until revoked.
struct OpenDescriptor {
    ino: Ino,
    bytes: Vec<u8>,
    is_dead: bool,
}

#[derive(Default)]
struct World {
    descriptors: Vec<OpenDescriptor>,
    revisions: Vec<Ino>,
}

impl World {
    /// Applies an operation, and tracks what it opens or releases. Random operations are often
    /// invalid, such as publishing twice, so errors from changes are ignored.
    fn apply(&mut self, tree: &mut Tree, operation: TreeOperation) {
        match operation {
            TreeOperation::Publish { subtree, files } => {
                drop(tree.publish(id(subtree), files.into_iter().map(file).collect()));
            }
            TreeOperation::Replace { subtree, files } => {
                drop(tree.replace(id(subtree), files.into_iter().map(file).collect()));
            }
            TreeOperation::Revoke { subtree, object, version } => {
                drop(tree.revoke(id(subtree), &format!("s{object}"), u64::from(version)));
            }
            TreeOperation::Withdraw { subtree } => drop(tree.withdraw(id(subtree))),
            TreeOperation::Open { subtree, name, through_set } => {
                self.descriptors.extend(open(tree, id(subtree), name, through_set));
            }
            TreeOperation::Release { index } if index < self.descriptors.len() => {
                tree.release(self.descriptors.swap_remove(index).ino);
            }
            TreeOperation::Release { .. } => {}
            TreeOperation::OpenRevision { subtree } => {
                let Some(subtree) = tree.subtrees.get(&id(subtree)) else { return };
                let ino = subtree.set.directory;
                tree.open_directory(ino).unwrap();
                self.revisions.push(ino);
            }
            TreeOperation::ReleaseRevision => {
                tree.release_directory(self.revisions.pop().unwrap_or(ROOT));
            }
        }
    }
}

fn open(tree: &mut Tree, id: SubtreeId, name: u8, through_set: bool) -> Option<OpenDescriptor> {
    let mut directory = tree.lookup_subtree(id.segment().as_bytes()).ok()?.attributes.ino;
    if through_set {
        directory = tree.lookup(directory, SET_DIRECTORY.as_bytes()).unwrap().attributes.ino;
    }
    let lookup_child =
        |ino, part: &str| Some(tree.lookup(ino, part.as_bytes()).ok()?.attributes.ino);
    let ino = NAMES[usize::from(name)].split('/').try_fold(directory, lookup_child);
    let ino = ino.filter(|ino| tree.is_file(*ino))?;
    tree.open(ino).unwrap();
    let bytes = read(tree, ino).unwrap();
    let target = tree.open_target(ino, false).unwrap();
    let expected = [target.object.as_bytes()[1] - b'0', u8::try_from(target.version).unwrap()];
    assert_eq!(bytes, expected, "the contents should match the audited secret and version");
    Some(OpenDescriptor { ino, bytes, is_dead: false })
}

fn read(tree: &Tree, ino: Ino) -> Result<Vec<u8>, FsError> {
    tree.read(ino, 0, 100, false).map(|(content, range)| content.expose()[range].to_vec())
}

fn assert_descriptors_are_consistent(tree: &Tree, descriptors: &mut [OpenDescriptor]) {
    for descriptor in descriptors {
        match read(tree, descriptor.ino) {
            Ok(bytes) => {
                assert!(!descriptor.is_dead, "a revoked descriptor became readable again");
                assert_eq!(bytes, descriptor.bytes);
            }
            Err(error) => {
                assert_eq!(error, FsError::Revoked);
                descriptor.is_dead = true;
            }
        }
    }
}

fn assert_no_leaked_nodes(tree: &Tree) {
    let listed: BTreeSet<Ino> =
        tree.directories.values().flat_map(|directory| directory.listing.files()).collect();
    for (ino, leaf) in &tree.leaves {
        let can_open = tree.open_target(*ino, false).is_ok();
        assert_eq!(can_open, listed.contains(ino), "only listed files can be opened");
        assert!(can_open || leaf.opens > 0);
    }
    assert!(listed.iter().all(|ino| tree.leaves.contains_key(ino)));
    let roots = tree
        .subtrees
        .values()
        .flat_map(|subtree| subtree.revisions().map(|set| set.directory).chain([subtree.top]));
    let reachable: BTreeSet<Ino> = tree.directories_below(roots).into_iter().collect();
    assert!(reachable.iter().eq(tree.directories.keys()), "a directory is missing or was leaked");
    let leaf_count: usize = tree.subtrees.values().map(|subtree| subtree.leaves.len()).sum();
    assert!(leaf_count <= tree.leaves.len());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..Default::default() })]

    #[test]
    fn invariants_hold_after_any_sequence_of_changes(steps in prop::collection::vec(operation(), 1..40)) {
        let mut tree = Tree::new(NodeIds::new([3; 16]));
        let mut world = World::default();
        for operation in steps {
            world.apply(&mut tree, operation);
            assert_descriptors_are_consistent(&tree, &mut world.descriptors);
            assert_no_leaked_nodes(&tree);
        }
        for id in [id(0), id(1)] {
            tree.withdraw(id);
        }
        assert_descriptors_are_consistent(&tree, &mut world.descriptors);
        prop_assert!(world.descriptors.iter().all(|descriptor| descriptor.is_dead));
        for descriptor in world.descriptors {
            tree.release(descriptor.ino);
        }
        prop_assert!(tree.leaves.is_empty() && tree.directories.is_empty());
    }
}
