//! Tests for which tasks supply a volume's files and how long a mount waits for them.

use super::*;

pub(super) fn volumes_in(dir: &Path) -> Volumes {
    let run = dir.join("run");
    fs::create_dir(&run).unwrap();
    let directories = Directories { run: &run, state: dir, plugins: dir };
    Volumes::open(&directories, Engine::at(dir.join("docker.sock")), OpenLog::default()).unwrap()
}

pub(super) fn source(task: u8, files: Vec<coffer_fusefs::File>) -> Source {
    let service = coffer_core::id::ServiceId::from_entropy([9; 17]);
    Source {
        task: TaskId::from_entropy([task; 17]),
        service,
        files,
        standby_files: BTreeSet::new(),
        previous_certificates: Vec::new(),
    }
}

#[test]
fn old_tasks_cannot_refill_volume_after_enabling_strict_isolation() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    volumes.publish("web", source(1, Vec::new()));
    volumes.task_starting("web", source(3, Vec::new()).task);
    volumes.unpublish("web");
    volumes.publish("web", source(3, Vec::new()));
    volumes.publish("web", source(1, Vec::new()));
    assert!(!volumes.inner.lock().has("web"), "a rotation reached the old task");
    volumes.publish("web", source(2, Vec::new()));
    assert!(volumes.inner.lock().has("web"), "the service is no longer strict");
}

#[tokio::test(start_paused = true)]
async fn mount_waits_only_if_a_task_may_start() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    volumes.create("web").unwrap();
    let rows: [(Option<&[&str]>, Duration); 4] = [
        (None, MOUNT_TIMEOUT),
        (Some(&["api", "web"]), MOUNT_TIMEOUT),
        (Some(&["api"]), UNASSIGNED_TIMEOUT),
        (Some(&[]), UNASSIGNED_TIMEOUT),
    ];
    let names = |services: &[&str]| services.iter().map(|name| (*name).to_owned()).collect();
    for (assigned, expected) in rows {
        assigned.map(names).into_iter().for_each(|services| volumes.assign(services));
        let start = Instant::now();
        let result = volumes.mount("web", 0).await;
        let suggests_create = result.unwrap_err().to_string().contains("coffer volume create");
        assert_eq!(suggests_create, expected == UNASSIGNED_TIMEOUT, "{assigned:?}");
        assert_eq!(start.elapsed().as_secs(), expected.as_secs(), "{assigned:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn task_waits_until_a_first_unit_is_reported() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    let is_blocked =
        async || timeout_at(Instant::now(), volumes.wait_for_usage_report("web")).await.is_err();
    assert!(!is_blocked().await);
    let load = ledger::Record { name: "web".into(), ..ledger::Record::default() };
    volumes.inner.lock().ledger.loads.insert(("web.service".into(), "db".into()), load);
    assert!(is_blocked().await);
    volumes.inner.lock().reported.insert("web".into());
    assert!(!is_blocked().await);
}
