//! Secrets for units of systemd, which reads them from a socket before it starts a unit (`LoadCredential=`). A unit gets what the
//! newest task of the service of its name reads on this node.
//!
//! Any process may call its end of a connection like a unit: that root asks, the kernel says.

use std::io::Write as _;
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::os::unix::net;
use std::sync::Arc;
use std::time::Duration;

use coffer_audit::secret_access::{What, program_of};
use coffer_core::name::{NameError, ServiceName};
use coffer_fusefs::File;
use coffer_os::entropy;
use coffer_os::error_chain::chain;
use coffer_os::state_dir::RunDir;
use coffer_runner::supervisor::client::{SavedDescriptors, SupervisorClient};
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use tokio::net::UnixStream;

use super::ledger::Record;
use super::plugin::{Serving, accept, listen};
use super::{Inner, Volumes};

/// More than a unit may have of all its credentials: 1 MiB in systemd 247 to 257.
const REFUSAL_BYTES: usize = (1 << 20) + 1;
/// What they say, to people who look.
const REFUSAL: &[u8] = b"refused: journalctl -u coffer says why\n";
/// Units that wait at one time; more wait in the kernel.
const UNITS_MAX: usize = 64;
/// How long a unit waits for a task that is about to start. Most have 90 s to start themselves.
const PATIENCE: Duration = Duration::from_secs(75);
/// For a reader, where the kernel has no room for the whole answer.
const WRITE_DEADLINE: Duration = Duration::from_secs(1);
/// How the supervisor's names for units that wait begin.
const KEPT: &str = "credential-";

/// Why a unit gets no secret.
#[derive(Debug, thiserror::Error)]
enum CredentialError {
    #[error("only root may read credentials, and user {0} asked")]
    NotRoot(u32),
    #[error("the client does not say for which unit it asks, as systemd does")]
    NoUnit,
    #[error("no service can have the name of this unit")]
    Name(#[from] NameError),
    #[error("this node does not know its tasks yet: see coffer status")]
    Unknown,
    #[error(
        "no task of service {0} runs on this node. If there is no such service: coffer volume create {0} --secret NAME"
    )]
    NoTask(String),
    #[error(
        "the tasks of service {service} have no secret {id}: coffer service update --secret-add {id} {service}"
    )]
    NoSecret { service: String, id: String },
}

/// What a unit is to have.
#[derive(Debug, PartialEq, Eq)]
struct Asked {
    unit: String,
    /// The name of the credential, and of the file in a task.
    id: String,
}

/// What systemd calls its end of the connection: `RANDOM/unit/UNIT/ID`.
fn parse_address(name: &[u8]) -> Option<Asked> {
    let is_plain = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
    let name = str::from_utf8(name).ok().filter(|name| name.bytes().all(is_plain))?;
    let parts: Vec<&str> = name.split('/').collect();
    let [_, "unit", unit, id] = parts[..] else { return None };
    Some(Asked { unit: unit.to_owned(), id: id.to_owned() })
}

impl Asked {
    /// `shop` for `shop.service` and `shop@1.service`. No service has a dot in its name: `php8-2-fpm` for `php8.2-fpm.service`.
    fn service(&self) -> Result<ServiceName, NameError> {
        let name = self.unit.rsplit_once('.').map_or(self.unit.as_str(), |(name, _)| name);
        let name = name.split_once('@').map_or(name, |(name, _)| name);
        ServiceName::parse(&name.replace('.', "-"))
    }
}

/// A unit that waits for its secret.
///
/// There is no word for a refusal. Once a connection was accepted, its end is no error to systemd: it takes nothing for an
/// empty secret, half of one for a whole one, and starts the unit. What it does refuse is more bytes than a unit may have. So
/// they are sent whenever this is dropped without an answer, however that comes about.
struct Waiting {
    stream: net::UnixStream,
    /// What the supervisor has the connection as. It would end with this process, should that be killed.
    key: String,
    supervisor: SupervisorClient,
    is_answered: bool,
}

impl Waiting {
    fn new(stream: net::UnixStream, supervisor: SupervisorClient) -> Self {
        let key = format!("{KEPT}{:016x}", u64::from_le_bytes(entropy::random()));
        // Without a supervisor that answers, the connection ends with this process.
        supervisor.keep(&key, &[], &[stream.as_fd()]).ok();
        // The kernel then takes the whole answer at once, and nobody waits for the reader. Where it refuses that, the reader is
        // waited for, but not for long.
        set_socket_send_buffer_size_force(&stream, 2 * REFUSAL_BYTES).ok();
        stream.set_nonblocking(false).ok();
        stream.set_write_timeout(Some(WRITE_DEADLINE)).ok();
        Self { stream, key, supervisor, is_answered: false }
    }

    fn answer(mut self, value: &[u8]) {
        self.is_answered = self.stream.write_all(value).is_ok();
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if !self.is_answered {
            // Who does not read it has no secret either.
            self.stream.write_all(&REFUSAL.repeat(REFUSAL_BYTES.div_ceil(REFUSAL.len()))).ok();
        }
        // Closing it is not enough: the supervisor has it, too.
        self.stream.shutdown(Shutdown::Write).ok();
        self.supervisor.forget(&self.key);
    }
}

/// Refuses those who waited when the daemon before this one was killed: it may have written a part of an answer.
pub fn refuse_left(kept: &mut Vec<SavedDescriptors>, supervisor: &SupervisorClient) {
    for SavedDescriptors { key, files, .. } in kept.extract_if(.., |one| one.key.starts_with(KEPT))
    {
        tracing::warn!(
            "a systemd unit waited for a secret when cofferd was killed: start it again"
        );
        for stream in files.into_iter().map(net::UnixStream::from) {
            let (key, supervisor) = (key.clone(), supervisor.clone());
            drop(Waiting { stream, key, supervisor, is_answered: false });
        }
    }
}

/// Serves what tasks of this node read, if that is known here. A node that cannot goes on without.
pub fn serve(
    run_dir: &RunDir,
    volumes: Option<&Arc<Volumes>>,
    supervisor: &SupervisorClient,
) -> Option<Serving> {
    let (volumes, path) = (Arc::clone(volumes?), run_dir.credentials_socket());
    let socket = listen(&path).inspect_err(|error| {
        tracing::warn!(%error, path = %path.display(), "systemd units can read no secrets");
    });
    let supervisor = supervisor.clone();
    let speak = move |stream: UnixStream| {
        let peer = stream.peer_cred().map_or((u32::MAX, None), |peer| (peer.uid(), peer.pid()));
        let address = stream.peer_addr().ok();
        let asked = address.and_then(|address| parse_address(address.as_abstract_name()?));
        // At once: from here on it is not just closed.
        let waiting = stream.into_std().map(|stream| Waiting::new(stream, supervisor.clone()));
        let volumes = Arc::clone(&volumes);
        async move {
            if let Ok(waiting) = waiting {
                answer(waiting, peer, asked, &volumes).await;
            }
        }
    };
    let accepting = tokio::spawn(accept(socket.ok()?, UNITS_MAX, speak)).abort_handle();
    Some(Serving { accepting, path })
}

async fn answer(
    waiting: Waiting,
    (uid, pid): (u32, Option<i32>),
    asked: Option<Asked>,
    volumes: &Volumes,
) {
    let found = match &asked {
        // As the daemon's own user namespace numbers them: root of another one is somebody else.
        _ if uid != 0 => Err(CredentialError::NotRoot(uid)),
        None => Err(CredentialError::NoUnit),
        Some(asked) => volumes.credential(asked).await,
    };
    let (unit, id) = asked.map(|asked| (asked.unit, asked.id)).unzip();
    match found {
        Ok((open, file)) => {
            // First: the process ends with the answer, and has a program until then.
            let pid = pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
            volumes.opens.record(What { pid, uid, program: program_of(pid), ..open });
            volumes.save_ledger();
            volumes.changed.notify_one();
            waiting.answer(file.content.expose());
            tracing::info!(unit, credential = id, "a systemd unit read a secret");
        }
        Err(error) => {
            let error = chain(&error);
            tracing::warn!(unit, credential = id, error, "a systemd unit gets no secret and fails");
        }
    }
}

impl Volumes {
    /// Returns the file of the newest task of the unit's service, and its audit record. From now on
    /// the unit counts as a holder of that version.
    async fn credential(&self, asked: &Asked) -> Result<(What, File), CredentialError> {
        let service = asked.service()?;
        let name = service.as_str();
        self.comes(name, Inner::is_read, PATIENCE).await;
        let mut inner = self.inner.lock();
        // None has come, or it ended just now.
        let Some(source) = inner.source(name) else {
            return Err(match inner.assigned {
                Some(_) => CredentialError::NoTask(name.to_owned()),
                None => CredentialError::Unknown,
            });
        };
        let missing =
            || CredentialError::NoSecret { service: name.to_owned(), id: asked.id.clone() };
        let (file, held) = source.credential(&asked.id).ok_or_else(missing)?;
        let open = What {
            reader: format!("unit {}", asked.unit),
            ..source.open_of(file).ok_or_else(missing)?
        };
        let (file, load) =
            (file.clone(), Record { name: name.to_owned(), held, note: String::new() });
        inner.ledger.loads.insert((asked.unit.clone(), asked.id.clone()), load);
        *inner.loads_counted.entry(asked.unit.clone()).or_default() += 1;
        Ok((open, file))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Read as _;

    use coffer_fusefs::FileName;
    use coffer_memory::Guarded;
    use tokio::time::Instant;

    use super::*;
    use crate::volumes::tests::{source, volumes_in};

    #[test]
    fn a_unit_is_read_out_of_the_address_and_nothing_else_is() {
        let asked = |unit: &str, id: &str| Some(Asked { unit: unit.to_owned(), id: id.to_owned() });
        for (address, expected) in [
            (&b"7f/unit/shop.service/pw"[..], asked("shop.service", "pw")),
            (b"7f/unit/shop@a-1.service/tls key", asked("shop@a-1.service", "tls key")),
            (b"", None),
            (b"7f/unit/shop.service", None),
            (b"7f/unit/shop.service/pw/x", None),
            (b"7f/user/shop.service/pw", None),
            (b"7f/unit/shop.service/p\nw", None),
            (b"7f/unit/shop.service/\xff", None),
        ] {
            assert_eq!(parse_address(address), expected, "{}", address.escape_ascii());
        }
    }

    #[test]
    fn a_units_service_has_its_name_without_instance_and_kind() {
        for (unit, expected) in [
            ("shop.service", Some("shop")),
            ("shop@1.service", Some("shop")),
            ("shop@10.0.0.1.service", Some("shop")),
            ("php8.2-fpm.service", Some("php8-2-fpm")),
            ("NetworkManager.service", Some("NetworkManager")),
            ("@1.service", None),
            ("-.mount", None),
            ("", None),
        ] {
            let asked = Asked { unit: unit.to_owned(), id: String::new() };
            let service = asked.service().ok();
            assert_eq!(service.as_ref().map(ServiceName::as_str), expected, "{unit}");
        }
    }

    fn file(name: &str, value: &[u8]) -> File {
        let content = Guarded::filled(value.len(), |room| room.copy_from_slice(value)).unwrap();
        File {
            name: FileName::parse(name).unwrap(),
            uid: 0,
            gid: 0,
            mode: 0o400,
            object: coffer_core::id::ObjectId::from_entropy([1; 17]).to_string(),
            version: 1,
            blend: 0,
            modified_ns: 0,
            content: Arc::new(content),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_unit_waits_where_a_task_may_come_and_reads_what_the_newest_one_does() {
        let folder = coffer_testkit::folder();
        let volumes = volumes_in(folder.path());
        let asked = |id: &str| Asked { unit: "shop.service".to_owned(), id: id.to_owned() };
        let begun = Instant::now();
        let found = volumes.credential(&asked("pw")).await;
        assert!(matches!(found, Err(CredentialError::Unknown)));
        assert_eq!(begun.elapsed().as_secs(), PATIENCE.as_secs());
        volumes.assign(BTreeSet::new());
        let found = volumes.credential(&asked("pw")).await;
        assert!(matches!(found, Err(CredentialError::NoTask(_))));
        assert!(begun.elapsed() < PATIENCE + Duration::from_secs(5));
        for (number, value) in [(1, b"one"), (2, b"two")] {
            volumes.tell("shop", source(number, vec![file("pw", value)]));
            let (_, file) = volumes.credential(&asked("pw")).await.ok().unwrap();
            assert_eq!(file.content.expose(), value);
        }
        let found = volumes.credential(&asked("other")).await;
        assert!(matches!(found, Err(CredentialError::NoSecret { .. })));
    }

    /// What systemd reads from a connection that something is done with.
    fn read_of(what: impl FnOnce(Waiting)) -> Vec<u8> {
        let (near, mut far) = net::UnixStream::pair().unwrap();
        let reading = std::thread::spawn(move || {
            let mut read = Vec::new();
            far.read_to_end(&mut read).unwrap();
            read
        });
        what(Waiting::new(near, SupervisorClient::default()));
        reading.join().unwrap()
    }

    #[test]
    fn a_connection_that_ends_without_an_answer_is_too_long_for_systemd() {
        assert_eq!(read_of(|waiting| waiting.answer(b"value")), b"value");
        let refused = read_of(drop);
        assert!(refused.len() > 1 << 20 && refused.starts_with(REFUSAL), "{}", refused.len());
    }
}
