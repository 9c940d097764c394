//! Derives the names, owners and contents of a task's files from its grants. The `delivery` module
//! makes them available to the task.

use std::collections::BTreeSet;

use coffer_core::id::ObjectId;
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::service::assignment::TaskMetadata;
use coffer_core::service::{Grant, RunAs, TaskSpec};
use coffer_fusefs::{AccessScope, File, FileName};

use super::certificates::CertificateSet;
use super::delivery::{DeliveredDirectory, ReplaceError};
use super::opens::{TemplateInputs, file_key};
use super::task_start::RunError;
use super::task_versions::{FileVersions, TaskVersions};
use super::templates::{GrantedValue, RenderedValue, Renderer};

/// The directories in which tasks find their secrets and configs.
const SECRETS: &str = "/run/secrets";
const CONFIGS: &str = "/run/configs";

/// The user and group that own a file, unless its grant names others.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

impl FileOwner {
    pub(super) const ROOT: Self = Self { uid: 0, gid: 0 };
}

/// A task's files. The configs directory exists only if there are configs.
#[derive(Clone)]
pub(super) struct Files {
    pub secrets: Vec<File>,
    pub configs: Option<Vec<File>>,
    pub inputs: TemplateInputs,
}

impl Files {
    pub(super) fn iter(&self) -> impl Iterator<Item = &File> {
        self.secrets.iter().chain(self.configs.iter().flatten())
    }
}

/// A task's files after they have been delivered.
pub(super) struct DeliveredFiles {
    pub secrets: DeliveredDirectory,
    pub configs: Option<DeliveredDirectory>,
}

impl DeliveredFiles {
    /// Takes ownership of the files, so that dropping this value removes them.
    pub(super) fn take_ownership(&mut self) {
        self.secrets.take_ownership();
        self.configs.iter_mut().for_each(DeliveredDirectory::take_ownership);
    }

    pub(super) fn admit(&self, scope: &AccessScope) -> std::io::Result<()> {
        self.secrets.admit(scope)?;
        self.configs.iter().try_for_each(|configs| configs.admit(scope))
    }

    /// Returns the memory used by revisions that are older than the previous one but still held by
    /// the task.
    pub(super) fn old_bytes(&self) -> usize {
        self.configs.iter().chain([&self.secrets]).map(DeliveredDirectory::old_bytes).sum()
    }

    /// Revokes all files of a task that is still running.
    pub(super) fn revoke(&self) {
        self.secrets.revoke();
        self.configs.iter().for_each(DeliveredDirectory::revoke);
    }

    /// Atomically replaces the secrets, then does the same for the configs.
    pub(super) fn replace(&self, files: Files) -> Result<(), ReplaceError> {
        self.secrets.replace(files.secrets)?;
        let pairs = self.configs.iter().zip(files.configs);
        pairs.into_iter().try_for_each(|(configs, files)| configs.replace(files))
    }
}

/// Returns the default owner of a task's files on nodes where each task has its own user.
pub(super) fn owner(spec: &TaskSpec, leased_uid: u32) -> FileOwner {
    match spec.user {
        // Use root, as Docker does, because only the image knows which user it runs as.
        _ if spec.image.is_some() => FileOwner::ROOT,
        Some(RunAs { uid, gid }) => FileOwner { uid, gid },
        None => FileOwner { uid: leased_uid, gid: leased_uid },
    }
}

/// Builds a task's secrets and configs, using `select_version` to select the version of each.
pub(super) fn build_files(
    renderer: &Renderer<'_>,
    owner: FileOwner,
    versions: &TaskVersions,
    select_version: impl Fn(&FileVersions) -> Option<u32>,
) -> Result<Files, RunError> {
    // Look up all values first, because a template may include any of the others.
    let mut granted_values = Vec::new();
    let file_grants = versions.files.iter().enumerate().filter(|(_, file)| file.grant.is_file());
    for (position, file) in file_grants {
        let grant = &file.grant;
        let key = file.key(select_version(file));
        let Some((key, value)) = key.and_then(|key| versions.values.get_key_value(&key)) else {
            return Err(RunError::Missing(grant.class, grant.name.to_string()));
        };
        granted_values.push(GrantedValue { position, grant, version: key.version, value });
    }

    let mut secrets = Vec::new();
    let mut configs = Vec::new();
    let mut inputs = TemplateInputs::new();
    for granted in &granted_values {
        let class = granted.grant.class;
        let name = granted.grant.name.to_string();
        let rendered = renderer
            .render_value(class, granted.value, &granted_values)
            .map_err(|source| RunError::Template { class, name, source })?;

        // Note which files a template includes, because its reader holds their versions too.
        let mut included = Vec::new();
        for &position in &rendered.inputs {
            let grant = &versions.files[position].grant;
            included.push((grant.object.to_string(), file_name(position, grant)));
        }

        let file = build_file(granted, rendered, owner)?;
        if !included.is_empty() {
            inputs.insert(file_key(&file.object, file.name.as_str()), included);
        }
        if class.is_secret() { secrets.push(file) } else { configs.push(file) }
    }

    let configs = if configs.is_empty() { None } else { Some(configs) };
    Ok(Files { secrets, configs, inputs })
}

/// Builds the files of a task's certificates, given one set for each.
pub(super) fn certificate_files<'a>(
    spec: &TaskSpec,
    facts: Option<&TaskMetadata>,
    owner: FileOwner,
    sets: impl Iterator<Item = &'a CertificateSet>,
) -> Result<Vec<File>, RunError> {
    let mut files = Vec::new();
    for (grant, set) in spec.certificates.iter().zip(sets) {
        let removed =
            || RunError::Certificate(grant.target.clone(), "its service was removed".to_owned());
        files.extend(set.files(grant, facts.ok_or_else(removed)?.service, owner)?);
    }
    Ok(files)
}

/// Returns the name of a grant's file within its directory. A target outside that directory becomes
/// a symlink to this file.
fn file_name(position: usize, grant: &Grant) -> String {
    let base_name = grant.target.as_str().rsplit('/').next().unwrap_or_default();
    grant.name_in_directory().map_or_else(|| format!("{position}-{base_name}"), str::to_owned)
}

/// Returns the object and the file name of each grant of `standby`.
pub(super) fn standby_files(spec: &TaskSpec) -> BTreeSet<(ObjectId, String)> {
    let grants = spec.grants.iter().enumerate().filter(|(_, grant)| grant.is_standby());
    grants.map(|(position, grant)| (grant.object, file_name(position, grant))).collect()
}

fn directory(class: Class) -> &'static str {
    if class.is_secret() { SECRETS } else { CONFIGS }
}

/// Returns the symlinks that a container needs for targets outside the secrets and configs
/// directories.
pub(super) fn links(spec: &TaskSpec) -> Vec<(String, String)> {
    let link = |(position, grant): (usize, &Grant)| {
        let file = || format!("{}/{}", directory(grant.class), file_name(position, grant));
        grant.link().map(|path| (path, file()))
    };
    let files = spec.grants.iter().enumerate().filter(|(_, grant)| grant.is_file());
    files.filter_map(link).collect()
}

fn build_file(
    &GrantedValue { position, grant, version, .. }: &GrantedValue<'_>,
    RenderedValue { value, inputs_hash, .. }: RenderedValue,
    owner: FileOwner,
) -> Result<File, RunError> {
    Ok(File {
        name: FileName::parse(&file_name(position, grant))
            .map_err(|source| RunError::Target(grant.target.to_string(), source))?,
        uid: grant.uid.unwrap_or(owner.uid),
        gid: grant.gid.unwrap_or(owner.gid),
        mode: grant.mode,
        object: grant.object.to_string(),
        version: u64::from(version),
        inputs_hash,
        modified_ns: saturate(value.created_at.nanos()),
        content: value.content,
    })
}

#[cfg(test)]
mod tests {
    use coffer_core::name::{SecretName, Target};
    use coffer_core::secret::{VersionLabel, VersionRef};
    use coffer_core::service::Purpose;

    use super::*;

    #[test]
    fn container_file_paths_match_docker_conventions() {
        let grant = |class, target: &str| Grant {
            is_delivery_only: false,
            class,
            object: ObjectId::from_entropy([1; 17]),
            name: SecretName::parse("x").unwrap(),
            target: Target::parse(target).unwrap(),
            version: VersionRef::Label(VersionLabel::current()),
            uid: None,
            gid: None,
            mode: 0o444,
            purpose: Purpose::File,
            variable: None,
            field: None,
        };
        let grants = vec![
            grant(Class::Secret, "pw"),
            grant(Class::Secret, "/run/secrets/key"),
            grant(Class::Secret, "/etc/ssl/key"),
            grant(Class::Config, "app.toml"),
            grant(Class::Config, "/etc/nginx/nginx.conf"),
            grant(Class::Config, "/run/configs/plain"),
            grant(Class::Secret, "/run/secrets/tls/key"),
            grant(Class::Config, "etc/b"),
        ];
        let spec = TaskSpec { grants, ..TaskSpec::default() };
        let names =
            spec.grants.iter().enumerate().map(|(position, grant)| file_name(position, grant));
        let expected =
            ["pw", "key", "2-key", "app.toml", "4-nginx.conf", "plain", "tls/key", "etc/b"];
        assert_eq!(names.collect::<Vec<_>>(), expected);
        let expected = [
            ("/etc/ssl/key", "/run/secrets/2-key"),
            ("/app.toml", "/run/configs/app.toml"),
            ("/etc/nginx/nginx.conf", "/run/configs/4-nginx.conf"),
            ("/etc/b", "/run/configs/etc/b"),
        ];
        let expected = expected.map(|(path, file)| (path.to_owned(), file.to_owned()));
        assert_eq!(links(&spec), expected);
    }
}
