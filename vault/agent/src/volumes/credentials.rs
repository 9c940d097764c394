//! Secrets for systemd units. With `LoadCredential=`, systemd reads them from a socket before it
//! starts a unit. The unit gets the files of the volume with the same name.
//!
//! Any process can give its socket a name that looks like a unit's, so the kernel's peer
//! credentials are used to check that the client is root.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::os::unix::net;
use std::sync::Arc;
use std::time::Duration;

use coffer_audit::secret_access::{OpenDetails, program_of};
use coffer_core::environment::CREDENTIAL;
use coffer_core::name::{NameError, ServiceName};
use coffer_memory::{GuardError, Guarded};
use coffer_os::entropy;
use coffer_os::error_chain::chain;
use coffer_os::state_dir::RunDir;
use coffer_runner::supervisor::client::{SavedDescriptors, SupervisorClient};
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use tokio::net::UnixStream;
use tokio::net::unix::UCred;

use super::ledger::Record;
use super::plugin::{ListenerGuard, listen};
use super::variables::Launch;
use super::{Inner, Volumes};
use crate::opens::{FileSet, Opened};

/// The size of the oversized response that makes systemd fail a unit. It is one byte over the limit
/// on a unit's total credential size, which is 1 MiB in systemd 247 to 257.
const REFUSAL_BYTES: usize = (1 << 20) + 1;
/// The text that is repeated to fill the oversized response, in case a person reads it.
const REFUSAL: &[u8] = b"refused: journalctl -u coffer says why\n";
/// The maximum number of units served concurrently. Further connections wait in the kernel's
/// backlog.
const UNITS_MAX: usize = 64;
/// How long a unit waits for files that are on their way. Most units have a 90 s start timeout.
const TASK_WAIT_TIMEOUT: Duration = Duration::from_secs(75);
/// How long to wait for the reader if the response does not fit in the socket buffer.
const WRITE_DEADLINE: Duration = Duration::from_secs(1);
/// The key prefix for pending connections saved with the supervisor.
const SUPERVISOR_KEY_PREFIX: &str = "credential-";

/// An error that prevents a unit from loading a credential.
#[derive(Debug, thiserror::Error)]
enum CredentialError {
    #[error("only root may read credentials, but the client is user {0}")]
    NotRoot(u32),
    #[error("the client's socket address does not name a systemd unit")]
    NoUnit,
    #[error("the unit's name is not a valid volume name")]
    Name(#[from] NameError),
    #[error(
        "volume {0} has no files on this node yet: see coffer status, and coffer volume inspect --pretty {0}"
    )]
    NotReady(String),
    #[error(
        "volume {0} is not placed on this node. If it does not exist, run: coffer volume create {0} --secret NAME"
    )]
    NotPlaced(String),
    #[error(
        "volume {volume} has no file {id}. To add it, run: coffer volume update --secret-add {id} {volume}"
    )]
    NoSecret { volume: String, id: String },
    #[error("the certificate was replaced while the unit was starting: start the unit again")]
    Replaced,
    #[error(
        "volume {0} is not meant for variables. To change that, run: coffer volume update --env {0}"
    )]
    NoVariables(String),
    #[error(transparent)]
    Memory(#[from] GuardError),
}

/// A unit's request for a credential.
#[derive(Debug, PartialEq, Eq)]
struct CredentialRequest {
    unit: String,
    /// The credential's name, which is also the file name in the volume.
    id: String,
}

/// A credential's value, and the audit records of the files that it comes from.
struct Credential {
    value: Arc<Guarded>,
    opens: Vec<OpenDetails>,
}

/// Parses the address of systemd's end of the connection: `RANDOM/unit/UNIT/ID`.
fn parse_address(name: &[u8]) -> Option<CredentialRequest> {
    let is_plain = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
    let name = str::from_utf8(name).ok().filter(|name| name.bytes().all(is_plain))?;
    let parts: Vec<&str> = name.split('/').collect();
    let [_, "unit", unit, id] = parts[..] else { return None };
    Some(CredentialRequest { unit: unit.to_owned(), id: id.to_owned() })
}

/// Returns the name of a unit's volume: `shop` for both `shop.service` and `shop@1.service`. Such
/// names cannot contain dots, so `php8.2-fpm.service` maps to `php8-2-fpm`.
pub(super) fn volume_of(unit: &str) -> Result<ServiceName, NameError> {
    let name = unit.rsplit_once('.').map_or(unit, |(name, _)| name);
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    ServiceName::parse(&name.replace('.', "-"))
}

/// The connection of a unit that is waiting for its secret.
///
/// The protocol has no way to signal a refusal. Once a connection is accepted, systemd treats EOF
/// as success: it would start the unit with an empty or truncated secret. However, systemd does
/// reject oversized credentials, so an oversized one is sent whenever this value is dropped without
/// a response.
struct PendingConnection {
    stream: net::UnixStream,
    /// The key under which the supervisor holds a copy of the connection, keeping it open if this
    /// process is killed.
    key: String,
    supervisor: SupervisorClient,
    is_answered: bool,
}

impl PendingConnection {
    fn new(stream: net::UnixStream, supervisor: SupervisorClient) -> Self {
        let key = format!("{SUPERVISOR_KEY_PREFIX}{:016x}", u64::from_le_bytes(entropy::random()));
        // If the supervisor does not respond, the connection closes when this process exits.
        supervisor.save_descriptors(&key, &[], &[stream.as_fd()]).ok();
        Self { stream, key, supervisor, is_answered: false }
    }

    fn respond(mut self, value: &[u8]) {
        self.is_answered = self.send(value).is_ok();
    }

    fn send(&mut self, response: &[u8]) -> io::Result<()> {
        // With a large enough buffer, the kernel accepts the whole response without blocking. If
        // the buffer cannot be enlarged, the write waits briefly for the reader.
        set_socket_send_buffer_size_force(&self.stream, 2 * REFUSAL_BYTES).ok();
        self.stream.set_nonblocking(false).ok();
        self.stream.set_write_timeout(Some(WRITE_DEADLINE)).ok();
        self.stream.write_all(response)
    }
}

impl Drop for PendingConnection {
    fn drop(&mut self) {
        if !self.is_answered {
            // Ignore errors: a client that is not reading does not get a secret either.
            self.send(&REFUSAL.repeat(REFUSAL_BYTES.div_ceil(REFUSAL.len()))).ok();
        }
        // Closing is not enough, because the supervisor also holds the connection.
        self.stream.shutdown(Shutdown::Write).ok();
        self.supervisor.remove_descriptors(&self.key);
    }
}

/// Refuses the connections that were pending when the previous daemon was killed, because it may
/// have written a partial response.
pub fn refuse_inherited(saved: &mut Vec<SavedDescriptors>, supervisor: &SupervisorClient) {
    for SavedDescriptors { key, files, .. } in
        saved.extract_if(.., |entry| entry.key.starts_with(SUPERVISOR_KEY_PREFIX))
    {
        tracing::warn!(
            "a systemd unit was waiting for a secret when cofferd was killed: start it again"
        );
        for stream in files.into_iter().map(net::UnixStream::from) {
            let key = key.clone();
            let supervisor = supervisor.clone();
            drop(PendingConnection { stream, key, supervisor, is_answered: false });
        }
    }
}

/// Serves the volumes' files as credentials, if `volumes` is available. If the socket cannot be
/// created, the node runs without it.
pub fn serve(
    run_dir: &RunDir,
    volumes: Option<&Arc<Volumes>>,
    supervisor: &SupervisorClient,
) -> Option<ListenerGuard> {
    let volumes = Arc::clone(volumes?);
    let supervisor = supervisor.clone();
    let handler = move |stream: UnixStream| {
        let peer = stream.peer_cred().ok();
        let address = stream.peer_addr().ok();
        let request = address.and_then(|address| parse_address(address.as_abstract_name()?));

        // Wrap the stream before the future runs, so that dropping it sends a refusal instead of
        // just closing it.
        let connection =
            stream.into_std().map(|stream| PendingConnection::new(stream, supervisor.clone()));
        let volumes = Arc::clone(&volumes);
        async move {
            if let Ok(connection) = connection {
                respond(connection, peer, request, &volumes).await;
            }
        }
    };

    let path = run_dir.credentials_socket();
    let result = listen(path.clone(), UNITS_MAX, handler);
    if let Err(error) = &result {
        tracing::warn!(%error, path = %path.display(), "cannot serve secrets to systemd units");
    }
    result.ok()
}

/// Sends a unit its credential, or refuses it by dropping the connection.
async fn respond(
    connection: PendingConnection,
    peer: Option<UCred>,
    request: Option<CredentialRequest>,
    volumes: &Volumes,
) {
    let unit = request.as_ref().map(|request| request.unit.as_str());
    let credential = request.as_ref().map(|request| request.id.as_str());

    match volumes.authorize_and_record(peer, request.as_ref()).await {
        Ok(value) => {
            connection.respond(value.expose());
            tracing::info!(unit, credential, "a systemd unit read a secret");
        }
        Err(error) => tracing::warn!(
            unit,
            credential,
            error = chain(&error),
            "refused a secret to a systemd unit; the unit will fail"
        ),
    }
}

impl Volumes {
    /// Lets the volumes that units use outlive this daemon, so that those units can restart.
    pub(super) fn keep_for_units(&self) {
        let inner = &mut *self.inner.lock();
        for name in inner.ledger.unit_volumes.clone() {
            if let Err(error) = self.copy_to_kernel(inner, &name) {
                tracing::warn!(name, %error, "cannot keep a volume's files for the next daemon");
            }
        }
    }

    /// Returns the value for a client that is systemd, after recording that its unit has it.
    async fn authorize_and_record(
        &self,
        peer: Option<UCred>,
        request: Option<&CredentialRequest>,
    ) -> Result<Arc<Guarded>, CredentialError> {
        // A client that cannot be identified must not pass for root. The UID is relative to the
        // daemon's user namespace, so root in another namespace does not qualify either.
        let uid = peer.map_or(u32::MAX, |peer| peer.uid());
        if uid != 0 {
            return Err(CredentialError::NotRoot(uid));
        }

        let request = request.ok_or(CredentialError::NoUnit)?;
        let pid = peer.and_then(|peer| u32::try_from(peer.pid()?).ok()).unwrap_or(0);
        let Credential { value, opens } = self.credential(request, pid).await?;

        // Record the open before responding. The client process exits once it has the response,
        // after which its executable cannot be looked up.
        self.audit_root_opens(opens, pid, &format!("unit {}", request.unit));
        self.keep_for_units();
        self.save_ledger();
        self.changed.notify_one();
        Ok(value)
    }

    /// Waits for the unit's volume, and returns the requested file or all of its variables. From
    /// then on, the unit counts as holding those versions.
    async fn credential(
        &self,
        request: &CredentialRequest,
        pid: u32,
    ) -> Result<Credential, CredentialError> {
        let service = volume_of(&request.unit)?;
        let name = service.as_str();
        self.wait_for_files(name, Inner::has_source, TASK_WAIT_TIMEOUT).await;

        let inner = &mut *self.inner.lock();
        if inner.has_source(name) && request.id == CREDENTIAL {
            inner.load_variables(name, request)
        } else if inner.has_source(name) {
            inner.load_file(name, request, pid)
        } else if inner.is_absent(name) {
            Err(CredentialError::NotPlaced(name.to_owned()))
        } else {
            Err(CredentialError::NotReady(name.to_owned()))
        }
    }

    /// Writes the audit records for files that a root process has received on behalf of `reader`.
    pub(super) fn audit_root_opens(&self, opens: Vec<OpenDetails>, pid: u32, reader: &str) {
        let program = program_of(pid);
        for details in opens {
            let program = program.clone();
            let reader = reader.to_owned();
            self.opens.record(OpenDetails { pid, uid: 0, program, reader, ..details });
        }
    }
}

impl Inner {
    /// Returns all of a volume's variables as one credential. The volume must have a source.
    fn load_variables(
        &mut self,
        volume: &str,
        request: &CredentialRequest,
    ) -> Result<Credential, CredentialError> {
        let source = &self.files.sources[volume];
        let Some(held) = source.variable_versions() else {
            return Err(CredentialError::NoVariables(volume.to_owned()));
        };

        let Launch { json, opens, .. } = source.launch();
        let value = Arc::new(Guarded::copy_of(&json)?);
        self.record_load(request, Record { name: volume.to_owned(), held, ..Record::default() });
        Ok(Credential { value, opens })
    }

    /// Returns one of a volume's files as a credential, and records the load in the ledger.
    ///
    /// # Panics
    ///
    /// Panics if the volume has no source, which the caller must have checked.
    fn load_file(
        &mut self,
        volume: &str,
        request: &CredentialRequest,
        pid: u32,
    ) -> Result<Credential, CredentialError> {
        let source = &self.files.sources[volume];
        let missing =
            || CredentialError::NoSecret { volume: volume.to_owned(), id: request.id.clone() };
        let (mut file, mut held) = source.credential(&request.id).ok_or_else(missing)?;

        // systemd loads a certificate and its key separately. Keep one start of a unit on one
        // version, so that they match even if a renewal comes in between.
        let mut opened = Opened::default();
        if source.is_certificate(file) {
            let start = self.ledger.starts.entry(request.unit.clone()).or_default();
            let version = start.pin(pid, file.name.as_str(), file.version);
            let is_newest = version == file.version;
            let pinned = source.certificate_credential(&request.id, version);
            (file, held) = pinned.ok_or(CredentialError::Replaced)?;

            // Loading a certificate counts as opening it. Its key and roots are not tracked.
            let files = if is_newest { &source.files } else { &source.previous_certificates };
            let file_set = FileSet { files, ..source.file_set() };
            if let Some(certificate) = file_set.track(file) {
                opened.record(&certificate);
            }
        }

        let details = source.open_details(file).ok_or_else(missing)?;
        let value = Arc::clone(&file.content);
        let load = Record { name: volume.to_owned(), held, opened, ..Record::default() };
        self.record_load(request, load);
        Ok(Credential { value, opens: vec![details] })
    }

    fn record_load(&mut self, request: &CredentialRequest, load: Record) {
        *self.ledger.loads_counted.entry(request.unit.clone()).or_default() += 1;
        self.ledger.unit_volumes.insert(load.name.clone());
        self.ledger.loads.insert((request.unit.clone(), request.id.clone()), load);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Read as _;

    use coffer_fusefs::{File, FileName};
    use tokio::time::Instant;

    use super::*;
    use crate::volumes::tests::{source, volumes_in};

    #[test]
    fn only_unit_addresses_are_parsed() {
        let request = |unit: &str, id: &str| {
            Some(CredentialRequest { unit: unit.to_owned(), id: id.to_owned() })
        };
        for (address, expected) in [
            (&b"7f/unit/shop.service/pw"[..], request("shop.service", "pw")),
            (b"7f/unit/shop@a-1.service/tls key", request("shop@a-1.service", "tls key")),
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
    fn service_name_omits_unit_instance_and_suffix() {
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
            let service = volume_of(unit).ok();
            assert_eq!(service.as_ref().map(ServiceName::as_str), expected, "{unit}");
        }
    }

    fn file(name: &str, value: &[u8]) -> File {
        let content = Guarded::copy_of(value).unwrap();
        File {
            name: FileName::parse(name).unwrap(),
            uid: 0,
            gid: 0,
            mode: 0o400,
            object: coffer_core::id::ObjectId::from_entropy([1; 17]).to_string(),
            version: 1,
            inputs_hash: 0,
            modified_ns: 0,
            content: Arc::new(content),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unit_waits_then_gets_the_newest_file() {
        let dir = coffer_testkit::temp_dir();
        let volumes = volumes_in(dir.path());
        let request =
            |id: &str| CredentialRequest { unit: "shop.service".to_owned(), id: id.to_owned() };
        let start = Instant::now();
        let result = volumes.credential(&request("pw"), 1).await;
        assert!(matches!(result, Err(CredentialError::NotReady(_))));
        assert_eq!(start.elapsed().as_secs(), TASK_WAIT_TIMEOUT.as_secs());
        volumes.assign(BTreeMap::new());
        let result = volumes.credential(&request("pw"), 1).await;
        assert!(matches!(result, Err(CredentialError::NotPlaced(_))));
        assert!(start.elapsed() < TASK_WAIT_TIMEOUT + Duration::from_secs(5));
        for (number, value) in [(1, b"one"), (2, b"two")] {
            let source = source(number, vec![file("pw", value)]);
            volumes.assign([("shop".to_owned(), source.task)].into());
            volumes.publish("shop", source).unwrap();
            let credential = volumes.credential(&request("pw"), 1).await.ok().unwrap();
            assert_eq!(credential.value.expose(), value);
        }
        let result = volumes.credential(&request("other"), 1).await;
        assert!(matches!(result, Err(CredentialError::NoSecret { .. })));
    }

    /// Runs `action` on a connection, and returns the bytes that systemd would read.
    fn capture_response(action: impl FnOnce(net::UnixStream)) -> Vec<u8> {
        let (server, mut client) = net::UnixStream::pair().unwrap();
        let reader = std::thread::spawn(move || {
            let mut bytes = Vec::new();
            client.read_to_end(&mut bytes).unwrap();
            bytes
        });
        action(server);
        reader.join().unwrap()
    }

    #[test]
    fn dropped_connection_sends_an_oversized_credential() {
        let connection = |stream| PendingConnection::new(stream, SupervisorClient::default());
        assert_eq!(capture_response(|stream| connection(stream).respond(b"value")), b"value");
        let refusal = capture_response(|stream| drop(connection(stream)));
        assert!(refusal.len() > 1 << 20 && refusal.starts_with(REFUSAL), "{}", refusal.len());
    }

    /// systemd would accept a truncated refusal as the secret.
    #[test]
    fn inherited_nonblocking_connection_gets_the_whole_refusal() {
        let refusal = capture_response(|stream| {
            stream.set_nonblocking(true).unwrap();
            rustix::net::sockopt::set_socket_send_buffer_size(&stream, 1).unwrap();
            let key = SUPERVISOR_KEY_PREFIX.to_owned();
            let saved = SavedDescriptors { key, note: Vec::new(), files: vec![stream.into()] };
            refuse_inherited(&mut vec![saved], &SupervisorClient::default());
        });
        assert!(refusal.len() > 1 << 20, "{}", refusal.len());
    }
}
