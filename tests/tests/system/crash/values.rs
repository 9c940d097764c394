//! Checks that value nonces, snapshot salts and small-file nonces never repeat across runs that
//! start from copies of one disk.

use std::collections::BTreeSet;

use coffer_core::keys::seal::{Kind, Plaintext};
use coffer_core::name::SecretName;
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::{Class, VersionLimit};
use coffer_manager::{NewSecret, NextVersion, Readers, RequestContext};
use coffer_storage::{keyring, node};
use coffer_tests::Scratch;
use coffer_tests::disk::{FaultyDisk, Operation};

use crate::crash::rotation::{RunningManager, create_cluster_image};

const RUNS: usize = 6;
const VALUES: usize = 40;

/// The nonces and salts seen so far.
#[derive(Default)]
struct SeenNonces(BTreeSet<Vec<u8>>);

impl SeenNonces {
    /// Records a nonce, and panics if it was seen before.
    fn record(&mut self, nonce: &[u8]) {
        assert!(self.0.insert(nonce.to_vec()), "{nonce:02x?} was drawn twice");
    }

    /// Records the nonces in the headers of the files written during a run.
    fn record_disk(&mut self, disk: &FaultyDisk) {
        let (_, operations) = disk.recording();
        for operation in operations {
            let Operation::Write { offset: 0, bytes, .. } = operation else { continue };
            if let Some(b"COFFSNP1" | b"COFFRNG1") = bytes.get(..8) {
                self.record(&bytes[16..40]);
            }
        }
    }
}

/// Creates secrets and versions, rotates the data key (which writes a snapshot), and stops the
/// manager.
async fn run_once(disk: &FaultyDisk, scratch: &Scratch, nonces: &mut SeenNonces) {
    let running = RunningManager::start(disk, scratch).await;
    let manager = &running.manager;

    let draft = |index| NewSecret {
        name: SecretName::parse(&format!("n{index}")).unwrap(),
        labels: coffer_core::labels::Labels::default(),
        limit: VersionLimit::default(),
        is_template: false,
        value: Plaintext::new(b"the same value".to_vec()),
        is_object: false,
        expiry: ExpiryChange::default(),
    };
    let drafts = (0..VALUES).map(draft).collect();
    manager.create_secrets(RequestContext::default(), Class::Secret, drafts).await.unwrap();

    let next_version = |index| NextVersion {
        reference: format!("n{index}"),
        value: Plaintext::new(b"the same value".to_vec()),
        expected: None,
        is_object: false,
        expires: None,
    };
    let versions = (0..VALUES).map(next_version).collect();
    manager
        .rotate_secrets(RequestContext::default(), Class::Secret, versions, Readers::All, None)
        .await
        .unwrap();
    record_values(&running, nonces);

    manager.rotate_keys(Default::default()).await.unwrap();
    running.read_until_rotated().await;
    record_values(&running, nonces);

    let view = manager.consensus().view();
    // Record the nonces of the cluster's own encrypted values. This cluster has no unlock key or
    // API root key, so those are skipped.
    let cluster_values =
        Kind::IN_CLUSTER_RECORD.into_iter().filter_map(|kind| view.state.cluster()?.sealed(kind));
    cluster_values.for_each(|sealed| nonces.record(&sealed.nonce));

    running.stop().await;
    nonces.record_disk(disk);
}

fn record_values(running: &RunningManager, nonces: &mut SeenNonces) {
    let view = running.manager.consensus().view();
    for object in view.state.of_class(Class::Secret).iter() {
        // Skip the secrets that predate the copies, because they are identical in all of them.
        for version in object.versions.iter().filter(|_| object.name.to_string().starts_with('n')) {
            nonces.record(&version.sealed.nonce);
        }
    }
}

// Covers case 32 in docs/attacks.md.
#[tokio::test(flavor = "multi_thread")]
async fn value_and_file_nonces_are_unique_across_disk_copies() {
    let scratch = Scratch::new();
    let image = create_cluster_image(&scratch).await;
    let mut nonces = SeenNonces::default();
    for name in [node::NAME, keyring::NAME] {
        nonces.record(&image.get(name).unwrap()[16..40]);
    }
    for _ in 0..RUNS {
        run_once(&FaultyDisk::from(image.clone()), &scratch, &mut nonces).await;
    }
    // Besides the values, each run seals the root CA key, two tokens and three files.
    let min_count = RUNS * (VALUES * 4 + 6);
    println!("{} nonces and salts", nonces.0.len());
    assert!(nonces.0.len() > min_count, "{} of {min_count}", nonces.0.len());
}
