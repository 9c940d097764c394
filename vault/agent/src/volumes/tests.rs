//! Tests for how long a volume keeps its files, and how long a mount waits for them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use coffer_core::id::{ServiceId, TaskId};
use coffer_core::restarts::Restarts;
use coffer_core::service::volume::HolderKind;
use tokio::time::{Instant, timeout_at};

use super::driver::MOUNT_TIMEOUT;
use super::files::UNASSIGNED_TIMEOUT;
use super::placement::RETENTION;
use super::survey::Surveyor;
use super::*;

pub(super) fn volumes_in(dir: &Path) -> Volumes {
    let run = dir.join("run");
    fs::create_dir(&run).unwrap();
    let directories = Directories { run: &run, state: dir, plugins: dir };
    Volumes::open(&directories, Engine::at(dir.join("docker.sock")), OpenLog::default()).unwrap()
}

pub(super) fn source(task: u8, files: Vec<coffer_fusefs::File>) -> Source {
    let service = ServiceId::from_entropy([9; 17]);
    Source {
        task: TaskId::from_entropy([task; 17]),
        service,
        team: String::new(),
        tag: None,
        files,
        inputs: BTreeMap::new(),
        standby_files: BTreeSet::new(),
        previous_certificates: Vec::new(),
        is_recovered: false,
        last_change: Default::default(),
        restore: RestoreState::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn displaced_volume_stays_until_its_unit_has_stopped_long_enough() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    let remains_after = async |time| {
        tokio::time::advance(time).await;
        volumes.release_unused(&Surveyor::default());
        Vec::from_iter(volumes.inner.lock().names())
    };
    volumes.publish("unused", source(1, Vec::new())).unwrap();
    volumes.publish("web", source(2, Vec::new())).unwrap();
    let load = ledger::Record { name: "web".into(), ..ledger::Record::default() };
    volumes.inner.lock().ledger.loads.insert(("web.service".into(), "db".into()), load);
    volumes.inner.lock().ledger.unit_volumes.insert("web".into());
    assert_eq!(remains_after(RETENTION).await, ["unused", "web"], "nothing is assigned yet");
    volumes.assign(BTreeMap::new());
    assert_eq!(remains_after(Duration::ZERO).await, ["unused", "web"], "they may be placed soon");
    volumes.inner.lock().placement.displaced.extend(["unused".into(), "web".into()]);
    assert_eq!(remains_after(Duration::ZERO).await, ["web"]);
    assert_eq!(remains_after(2 * RETENTION).await, ["web"]);
    volumes.inner.lock().ledger.loads.clear();
    assert_eq!(remains_after(RETENTION / 2).await, ["web"]);
    assert!(remains_after(RETENTION / 2).await.is_empty());
    volumes.publish("web", source(2, Vec::new())).unwrap();
    assert!(!volumes.inner.lock().has("web"), "a late update brought the files back");
}

#[tokio::test(start_paused = true)]
async fn mount_waits_only_if_files_may_arrive() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    volumes.create(EngineKind::Docker, "web").unwrap();
    let rows: [(Option<&[&str]>, Duration); 4] = [
        (None, MOUNT_TIMEOUT),
        (Some(&["api", "web"]), MOUNT_TIMEOUT),
        (Some(&["api"]), UNASSIGNED_TIMEOUT),
        (Some(&[]), UNASSIGNED_TIMEOUT),
    ];
    let names = |services: &[&str]| {
        services.iter().map(|name| ((*name).to_owned(), TaskId::from_entropy([1; 17]))).collect()
    };
    for (assigned, expected) in rows {
        assigned.map(names).into_iter().for_each(|services| volumes.assign(services));
        let start = Instant::now();
        let result = volumes.mount(EngineKind::Docker, "web", 0).await;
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

#[tokio::test(start_paused = true)]
async fn podman_is_refused_a_volume_of_placeholders() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    let tag = coffer_core::placeholder::Tag::parse(&"a".repeat(32));
    assert!(tag.is_some());
    volumes.publish("app", Source { tag, ..source(1, Vec::new()) }).unwrap();
    volumes.create(EngineKind::Podman, "app").unwrap();

    let result = volumes.mount(EngineKind::Podman, "app", 0).await;

    assert!(matches!(result, Err(VolumeError::Placeholders(_))), "{result:?}");
}

#[tokio::test]
async fn mount_is_refused_while_podmans_api_is_off() {
    let dir = coffer_testkit::temp_dir();
    let podman = Engine::podman_at(dir.path().join("podman.sock"));
    let volumes = Volumes { podman, ..volumes_in(dir.path()) };
    volumes.publish("app", source(1, Vec::new())).unwrap();
    volumes.create(EngineKind::Podman, "app").unwrap();

    let result = volumes.mount(EngineKind::Podman, "app", 0).await;

    assert!(matches!(result, Err(VolumeError::UnknownEngine)), "{result:?}");
}

#[test]
fn volume_stays_while_the_other_engine_has_it() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    volumes.create(EngineKind::Docker, "app").unwrap();
    volumes.create(EngineKind::Podman, "app").unwrap();
    volumes.inner.lock().ledger.shown.insert("app".into(), ledger::VolumeVersions::default());
    let is_mounted = || volumes.inner.lock().ledger.shown.contains_key("app");

    volumes.remove(EngineKind::Podman, "app").unwrap();
    assert!(is_mounted() && !volumes.serves_podman());

    volumes.remove(EngineKind::Docker, "app").unwrap();
    assert!(!is_mounted());
}

/// Otherwise the node would forget the containers that it has yet to start.
#[tokio::test]
async fn absent_engine_does_not_count_as_empty_during_startup() {
    let dir = coffer_testkit::temp_dir();
    let volumes = volumes_in(dir.path());
    volumes.create(EngineKind::Docker, "shop").unwrap();

    let survey = Surveyor::default().survey(&volumes, &Restarts::default()).await;
    assert!(survey.answering.contains(&HolderKind::Container), "the driver is off");

    volumes.expect_docker();
    let survey = Surveyor::default().survey(&volumes, &Restarts::default()).await;
    assert!(!survey.answering.contains(&HolderKind::Container));
}

#[tokio::test]
async fn podmans_answer_does_not_hide_an_absent_docker_during_startup() {
    let dir = coffer_testkit::temp_dir();
    let socket = dir.path().join("podman.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || listener.incoming().flatten().for_each(respond_with_empty_list));

    let volumes = Volumes { podman: Engine::podman_at(socket), ..volumes_in(dir.path()) };
    volumes.create(EngineKind::Podman, "app").unwrap();
    volumes.create(EngineKind::Docker, "shop").unwrap();
    assert!(volumes.containers().await.unwrap().is_empty(), "the driver is off");

    volumes.expect_docker();
    volumes.containers().await.unwrap_err();
}

fn respond_with_empty_list(mut stream: UnixStream) {
    BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n[]").ok();
}
