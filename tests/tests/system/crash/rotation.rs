//! Runs a whole manager on an in-memory disk, and kills it or cuts power at every flush of a data
//! key rotation. Every value must stay readable, and the rotation must finish.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::keys::seal::{Epoch, Plaintext};
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::node::election::ElectionTimeout;
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::{Class, VersionLimit};
use coffer_manager::controllers::data_key_rotation::sync_data_keys;
use coffer_manager::{
    ClusterInitOptions, Files, Limits, Manager, NewSecret, RequestContext, init_cluster,
};
use coffer_os::disk_space::Space;
use coffer_raft::View;
use coffer_storage::dir::Dir;
use coffer_storage::disk_key::{self, DiskKey};
use coffer_storage::keyring::{self, Keyring};
use coffer_storage::node::{self, Membership};
use coffer_storage::peer::{self, PeerKeys};
use coffer_storage::{identity, log};
use coffer_tests::Scratch;
use coffer_tests::disk::power::{CrashOutcome, CrashReplay};
use coffer_tests::disk::{FaultyDisk, Image, Operation};
use coffer_tests::wait::WAIT_TIMEOUT;
use tokio::task::JoinHandle;

/// The sizes of the test secrets, in bytes. Together they exceed what one `Reseal` command can
/// hold.
const SIZES: [usize; 7] = [1, 16, 5_000, 400_000, 400_000, 400_000, 100];

/// A running manager and its key rotation task.
pub(crate) struct RunningManager {
    pub(crate) manager: Arc<Manager>,
    rotation: JoinHandle<()>,
}

impl RunningManager {
    pub(crate) async fn start(disk: &FaultyDisk, scratch: &Scratch) -> Self {
        let dir: Arc<dyn Dir> = Arc::new(disk.clone());
        let disk_key = DiskKey::parse(&dir.read(disk_key::NAME).unwrap()).unwrap();
        let membership_bytes = dir.read(node::NAME).unwrap();
        let membership = Membership::parse(disk_key.expose(), &membership_bytes).unwrap();
        let ring = dir.read(keyring::NAME).unwrap();
        let keyring = Keyring::parse(disk_key.expose(), &membership.context(), &ring).unwrap();
        let identity = dir.read(identity::NAME).unwrap();
        let credentials = identity::parse(disk_key.expose(), &identity).unwrap();
        let peer = dir.read(peer::NAME).unwrap();
        let peer = PeerKeys::parse(disk_key.expose(), &membership.context(), &peer).unwrap();
        let files = Files { dir, disk_key, keyring, membership, credentials, peer };
        let manager = Manager::start(files, limits(scratch)).await.unwrap();
        manager.consensus().wait_until_leader().await.unwrap();
        let manager = Arc::new(manager);
        let rotation = tokio::spawn(sync_data_keys(Arc::clone(&manager)));
        Self { rotation, manager }
    }

    /// Decrypts every secret, and compares it with the expected value for its name.
    fn read_all(&self) {
        self.read_all_from_view(&self.manager.consensus().view());
    }

    fn read_all_from_view(&self, view: &View) {
        let mut count = 0;
        let is_test_secret = |name: &SecretName| name.to_string().starts_with('s');
        for object in
            view.state.of_class(Class::Secret).iter().filter(|object| is_test_secret(&object.name))
        {
            let version = object.current_version().expect("the secret has a current version");
            let plaintext = self.manager.open_version(Class::Secret, object.id, version);
            let index: usize = object.name.to_string().trim_start_matches('s').parse().unwrap();
            assert!(plaintext.expect("the value opens").expose() == value(index), "value {index}");
            count += 1;
        }
        assert_eq!(count, SIZES.len());
    }

    /// Reads the secrets repeatedly until the rotation finishes, that is, until only one data key
    /// is left and no value is encrypted with an older key.
    pub(crate) async fn read_until_rotated(&self) {
        let rotation = async {
            while self.is_rotating() {
                self.read_all();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, rotation).await.expect("the rotation finishes");
        let newest = self.manager.keys().ring().newest().epoch;
        assert_eq!(self.manager.consensus().view().state.count_sealed_before(newest), 0);
        self.read_all();
    }

    /// Returns whether a new key has been requested or an old one is still in use.
    pub(crate) fn is_rotating(&self) -> bool {
        let view = self.manager.consensus().view();
        let is_settled = view.state.requested_epoch() == view.state.oldest_epoch();
        !is_settled || self.manager.keys().ring().epochs().count() > 1
    }

    pub(crate) async fn stop(self) {
        self.rotation.abort();
        self.rotation.await.ok();
        self.manager.consensus().stop().await;
    }
}

fn value(index: usize) -> Vec<u8> {
    vec![u8::try_from(index).unwrap() + b'a'; SIZES[index]]
}

fn limits(scratch: &Scratch) -> Limits {
    let space = Space::watch(scratch.dir().to_owned()).unwrap();
    let log = log::Options { segment_bytes: 4 << 20, ..log::Options::default() };
    Limits {
        memory_budget: 1 << 30,
        prefix_share: 100,
        election_timeout: ElectionTimeout::default(),
        space,
        log,
        meters: Arc::default(),
        unlock_command: None,
        audit: coffer_audit::Settings::default(),
    }
}

/// Creates a cluster that holds the test secrets, and returns an image of its disk.
pub(crate) async fn create_cluster_image(scratch: &Scratch) -> Image {
    let options = ClusterInitOptions {
        hostname: "here".into(),
        addr: "127.0.0.1:1".into(),
        ..ClusterInitOptions::default()
    };
    let manager = init_cluster(scratch.dir(), options, limits(scratch)).await.unwrap();

    let draft = |index| NewSecret {
        name: SecretName::parse(&format!("s{index}")).unwrap(),
        labels: Labels::default(),
        limit: VersionLimit::default(),
        is_template: false,
        value: Plaintext::new(value(index)),
        is_object: false,
        expiry: ExpiryChange::default(),
    };
    let drafts = (0..SIZES.len()).map(draft).collect();
    manager.create_secrets(RequestContext::default(), Class::Secret, drafts).await.unwrap();

    manager.consensus().stop().await;
    drop(manager);
    let mut image = Image::default();
    load(&scratch.path("cluster"), "", &mut image);
    image
}

fn load(dir: &Path, prefix: &str, image: &mut Image) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() {
            load(&entry.path(), &format!("{name}/"), image);
        } else {
            image.put(&name, fs::read(entry.path()).unwrap());
        }
    }
}

fn is_flush(operation: &Operation) -> bool {
    matches!(operation, Operation::Flush { .. } | Operation::FlushNames { .. })
}

// Covers case 33 in docs/attacks.md.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run .ci/run"]
async fn key_rotation_survives_a_crash_at_any_flush() {
    let scratch = Scratch::new();
    let disk = FaultyDisk::from(create_cluster_image(&scratch).await);
    let running = RunningManager::start(&disk, &scratch).await;
    let before = running.manager.consensus().view();
    disk.mark(0);
    running.manager.rotate_keys(Default::default()).await.unwrap();
    running.read_until_rotated().await;
    disk.mark(1);
    // A view taken before the old key was destroyed must remain readable.
    running.read_all_from_view(&before);
    running.stop().await;

    let mut outage = CrashReplay::new(&disk);
    let mut rotated = [false; 2];
    let mut is_rotating = false;
    let mut states = 0;
    let mut unfinished = 0;
    while let Some(operation) = outage.step() {
        match operation {
            Operation::Mark(0) => is_rotating = true,
            Operation::Mark(_) => break,
            _ => {}
        }
        if !is_rotating || !is_flush(&operation) {
            continue;
        }
        // Try both a kill and a power loss that drops all unflushed data.
        let image = outage.image(&vec![CrashOutcome::Lost; outage.pending().len()]);
        for (restarted_disk, was_rotated) in
            [outage.disk_after_kill(), FaultyDisk::from(image)].iter().zip(&mut rotated)
        {
            let running = RunningManager::start(restarted_disk, &scratch).await;
            unfinished += usize::from(running.is_rotating());
            running.read_all();
            running.read_until_rotated().await;
            // The key is rotated only if the request reached the log. Once it has, every later
            // crash point must also end with a rotated key.
            let is_rotated = running.manager.keys().ring().key(Epoch(1)).is_none();
            assert!(is_rotated || !*was_rotated, "after {operation:?}");
            *was_rotated = is_rotated;
            running.stop().await;
            states += 1;
        }
    }
    assert_eq!(rotated, [true; 2]);
    println!("{states} states, {unfinished} of them mid-rotation");
    assert!(unfinished > 5 && states > unfinished, "{states}, {unfinished}");
}
