//! Makes a volume's files into variables, at the moment that a container or unit starts.
//!
//! The container runtime sends a line `CONTAINER_ID VOLUME REFERENCE...` to a root-only socket. The
//! response, like the systemd credential, is JSON: `{"Ok": {NAME: VALUE}}`, `{"Ok": null}` or
//! `{"Err": REASON}`. For a volume with a tag, the names are the references of placeholders.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io;
use std::sync::Arc;

use coffer_audit::secret_access::{OpenDetails, sanitize_program_path};
use coffer_core::environment::{INDEX_FILE, SOCKET, parse_value};
use coffer_core::limits::ENGINE_RESPONSE_TIMEOUT;
use coffer_core::restarts::docker::DRIVER;
use coffer_core::service::TaskSpec;
use coffer_core::service::task::HeldVersion;
use coffer_fusefs::File;
use coffer_runner::InspectedContainer;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::containers::parse_container_id;
use super::fields::variable_of;
use super::ledger::Record;
use super::plugin::{ListenerGuard, listen};
use super::{Source, VolumeError, Volumes};
use crate::certificates::{public_file, version_of};
use crate::opens::Opened;

const CONNECTIONS_MAX: usize = 64;
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// A shorter value would turn up inside other settings by chance.
const COPY_BYTES_MIN: usize = 6;

/// The variables that one start of a program gets.
pub(super) struct Launch {
    pub json: Zeroizing<Vec<u8>>,
    pub opens: Vec<OpenDetails>,
    pub opened: Opened,
}

fn encode(response: &Result<Option<BTreeMap<&str, &str>>, String>) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(serde_json::to_vec(response).expect("the keys are strings"))
}

impl Source {
    fn index(&self) -> Option<&File> {
        self.files.iter().rfind(|file| file.name.as_str() == INDEX_FILE)
    }

    pub(super) fn index_version(&self) -> Option<HeldVersion> {
        self.version_of(self.index()?)
    }

    pub(super) fn files_by_path(&self) -> BTreeMap<&str, &File> {
        self.files.iter().map(|file| (file.name.as_str(), file)).collect()
    }

    /// Returns the file of each variable, or `None` if the volume is not meant for variables.
    fn variables(&self) -> Option<BTreeMap<&str, &File>> {
        let index = str::from_utf8(self.index()?.content.expose()).ok()?;
        let files = self.files_by_path();
        let entries = index.lines().filter_map(|line| line.split_once('='));
        Some(entries.filter_map(|(name, path)| Some((name, *files.get(path)?))).collect())
    }

    /// Checks the variables, and adds the file that lists them. Its version covers their names and
    /// values, so that holders also restart for a renamed or added one.
    pub(crate) fn add_index(
        &mut self,
        spec: &TaskSpec,
        previous: Option<&Self>,
    ) -> Result<(), String> {
        let mut variables = previous.and_then(Self::variables).unwrap_or_default();
        variables.retain(|_, file| self.restore.ungranted.contains(file.name.as_str()));
        if !spec.environment.has_variables && variables.is_empty() {
            return Ok(());
        }
        let files = self.files_by_path();
        for grant in &spec.grants {
            let file = grant.name_in_directory().and_then(|path| files.get(path));
            let Some((name, file)) = grant.variable.as_ref().zip(file) else { continue };
            let checked = parse_value(file.content.expose());
            checked.map_err(|reason| format!("cannot set {name} from {}: {reason}", grant.name))?;
            variables.insert(name.as_str(), file);
        }

        // Fields are granted by name, so they override the folders.
        variables.extend(self.files.iter().filter_map(|file| Some((variable_of(file)?, file))));

        let index = self.build_index(&variables)?;
        self.files.push(index);
        Ok(())
    }

    /// Returns the paths of the variables that a spec still has, even if from other files.
    pub(super) fn variable_paths(&self, spec: &TaskSpec) -> Vec<String> {
        let variables = self.variables().unwrap_or_default();
        let files =
            spec.grants.iter().filter_map(|grant| variables.get(grant.variable.as_ref()?.as_str()));
        files.map(|file| file.name.as_str().to_owned()).collect()
    }

    /// Takes the variables whose files are gone off the list.
    pub(super) fn prune_index(&mut self) -> Result<(), String> {
        let Some((index, variables)) = self.index().zip(self.variables()) else { return Ok(()) };
        let pruned = self.build_index(&variables)?;
        if pruned.content.expose() != index.content.expose() {
            self.files.retain(|file| file.name.as_str() != INDEX_FILE);
            self.files.push(pruned);
        }
        Ok(())
    }

    fn build_index(&self, variables: &BTreeMap<&str, &File>) -> Result<File, String> {
        let mut text = String::new();
        let mut revisions = String::new();
        for (name, file) in variables {
            writeln!(text, "{name}={}", file.name.as_str()).ok();
            // A restore can renumber a version, but does not change its time.
            writeln!(revisions, "{name} {} {} {}", file.object, file.modified_ns, file.inputs_hash)
                .ok();
        }
        let index =
            public_file(self.service, INDEX_FILE, &text).map_err(|error| error.to_string())?;
        Ok(File { version: version_of(&revisions).into(), ..index })
    }

    /// Returns the versions that a program gets through the variables.
    pub(super) fn variable_versions(&self) -> Option<Vec<HeldVersion>> {
        let tracked =
            self.variables()?.into_values().filter_map(|file| self.file_set().track(file));
        let versions = tracked.flat_map(|file| file.versions).chain(self.index_version());
        Some(Vec::from_iter(versions.collect::<BTreeSet<_>>()))
    }

    /// Compares the variables with a container's own settings. Returns the names that they override,
    /// and the versions whose values are inside its other variables or its arguments.
    pub(super) fn compare_with(
        &self,
        details: &InspectedContainer,
        from_image: &[String],
    ) -> (String, Vec<HeldVersion>) {
        let variables = self.variables().unwrap_or_default();
        let local =
            details.variables().filter(|entry| !from_image.iter().any(|other| other == entry));

        let mut overridden = Vec::new();
        let mut texts: Vec<_> = details.command().collect();
        for (name, value) in local.filter_map(|entry| entry.split_once('=')) {
            match variables.get(name) {
                Some(file) if file.content.expose() != value.as_bytes() => overridden.push(name),
                Some(_) => {}
                None => texts.push(value),
            }
        }

        let mut copied = variables;
        copied.retain(|_, file| {
            let value = str::from_utf8(file.content.expose()).unwrap_or_default();
            value.len() >= COPY_BYTES_MIN && texts.iter().any(|text| text.contains(value))
        });
        overridden.sort_unstable();
        (overridden.join(", "), self.versions_of(&copied))
    }

    pub(super) fn launch(&self) -> Launch {
        self.launch_with(self.variables())
    }

    fn launch_with(&self, variables: Option<BTreeMap<&str, &File>>) -> Launch {
        let files = || variables.iter().flat_map(BTreeMap::values);
        let values = variables.as_ref().map(|variables| {
            let values = variables.iter().map(|(name, file)| {
                let value = parse_value(file.content.expose());
                Ok((*name, value.map_err(|reason| format!("cannot set {name}: {reason}"))?))
            });
            values.collect()
        });
        Launch {
            json: encode(&values.transpose()),
            opens: files().filter_map(|file| self.open_details(file)).collect(),
            opened: files().filter_map(|file| self.file_set().track(file)).collect(),
        }
    }
}

pub(super) fn serve(volumes: Arc<Volumes>) -> io::Result<ListenerGuard> {
    let path = volumes.mount_dir.with_file_name(SOCKET);
    let handler = move |stream| {
        let volumes = Arc::clone(&volumes);
        async move {
            if let Err(error) = respond(stream, &volumes).await {
                tracing::warn!(%error, "cannot give a container its variables");
            }
        }
    };
    listen(path, CONNECTIONS_MAX, handler)
}

/// Answers one request from the container runtime. The module's comment describes the protocol.
async fn respond(mut stream: UnixStream, volumes: &Volumes) -> io::Result<()> {
    let peer = stream.peer_cred()?;
    // The response contains secret values, so only root may ask.
    if peer.uid() != 0 {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    let mut line = String::new();
    let mut reader = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX));
    timeout(ENGINE_RESPONSE_TIMEOUT, reader.read_line(&mut line)).await??;

    // The words are a container's ID, the volume's name, and then any placeholder references.
    let mut words = line.trim_end().split(' ');
    let id = words.next().filter(|id| parse_container_id(id) == Some(id));
    let id = id.ok_or(io::ErrorKind::InvalidData)?;
    let volume = words.next().ok_or(io::ErrorKind::InvalidData)?;

    let json = match volumes.launch_container(id, volume, words) {
        Ok(launch) => {
            let pid = peer.pid().unwrap_or(0).cast_unsigned();
            volumes.audit_launch(id, volume, pid, launch.opens).await;
            launch.json
        }
        Err(error) => encode(&Err(error.to_string())),
    };

    // Save what the container holds before it gets the values, in case this daemon is killed.
    volumes.save_ledger();
    volumes.changed.notify_one();
    timeout(ENGINE_RESPONSE_TIMEOUT, stream.write_all(&json)).await?
}

impl Volumes {
    /// Returns a starting container's variables, and records in the ledger which versions it holds
    /// until its next start. `references` are those of its placeholders.
    fn launch_container<'a>(
        &self,
        id: &str,
        volume: &str,
        references: impl Iterator<Item = &'a str>,
    ) -> Result<Launch, VolumeError> {
        let inner = &mut *self.inner.lock();
        let source = inner.source(volume).ok_or_else(|| VolumeError::NotYet(volume.to_owned()))?;

        // A volume with a tag gives a container only the values that its placeholders name.
        let references = source.own_references(references);
        let (launch, held) = if source.tag.is_some() {
            let files = source.resolve(&references).map_err(|path| VolumeError::NoValue {
                volume: volume.to_owned(),
                path: path.to_owned(),
            })?;
            let held = source.versions_of(&files);
            (source.launch_with(Some(files)), held)
        } else {
            (source.launch(), source.held())
        };

        // If the volume has no variables, forget any that an earlier run started with.
        let key = (id.to_owned(), volume.to_owned());
        if source.tag.is_some() || source.index().is_some() {
            let record =
                Record { held, references, opened: launch.opened.clone(), ..Record::default() };
            inner.ledger.launches.insert(key, record);
        } else {
            inner.ledger.launches.remove(&key);
        }
        Ok(launch)
    }

    /// Records the opens before the container starts, because it may be gone soon after. Unlike an
    /// inspection, a listing does not wait for the start.
    async fn audit_launch(&self, id: &str, volume: &str, pid: u32, opens: Vec<OpenDetails>) {
        let names = [volume.to_owned()];
        let users =
            timeout(ENGINE_RESPONSE_TIMEOUT, self.docker.list_holders(DRIVER, &names)).await;
        let user = users.into_iter().flatten().flatten().find(|user| user.id == id);
        let name = user.map_or_else(|| id.to_owned(), |user| sanitize_program_path(&user.name));
        self.audit_root_opens(opens, pid, &format!("container {name}"));
    }
}
