//! Environments: folders of secrets, and the rules that turn them into variables.

pub mod fields;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use crate::id::ObjectId;
use crate::name::{Folded, SecretName, VariableName};
use crate::placeholder::Tag;
use crate::secret::fields::FieldDigest;

/// The file in a volume that lists its variables, each as a line `NAME=PATH`. It holds no values.
pub const INDEX_FILE: &str = ".coffer-variables";
/// The directory in a volume that has a file for each variable that comes from a field.
pub const FIELDS_DIR: &str = ".coffer-fields";
/// The systemd credential that holds all of a volume's variables.
pub const CREDENTIAL: &str = "coffer.env";
/// The socket in the run directory from which the container runtime gets variables.
pub const SOCKET: &str = "variables.sock";
/// The name under which Docker knows the container runtime.
pub const RUNTIME: &str = "coffer";

/// The variable that names a stage in many apps. An interactive shell expands it and runs that file.
pub const STAGE: &str = "ENV";

/// Linux allows 128 KiB for a variable, including its name.
pub const VALUE_BYTES_MAX: usize = 127 << 10;
/// systemd allows 1 MiB for all of a unit's credentials.
pub const TOTAL_BYTES_MAX: usize = 768 << 10;
pub const FOLDERS_MAX: usize = 16;
/// The number of volumes and services whose folders may overlap. Adding a name rebuilds the
/// grants of each, while the cluster applies no other change.
pub const SUBSCRIBERS_MAX: usize = 64;

/// The variables that are known to load code or redirect a program. A `*` at either end matches any
/// text.
const DANGEROUS: &str = "PATH LD_* DYLD_* GCONV_PATH GLIBC_TUNABLES MALLOC_* LOCPATH NLSPATH \
    HOSTALIASES LOCALDOMAIN RES_OPTIONS RESOLV_HOST_CONF TZDIR TERMINFO* TERMCAP HOME TMPDIR XDG_* \
    SHELL SHELLOPTS BASHOPTS BASH_* IFS CDPATH FPATH GLOBIGNORE PS0 PS1 PS2 PS3 PS4 \
    PROMPT_COMMAND ZDOTDIR *EDITOR VISUAL *PAGER BROWSER LESSOPEN LESSCLOSE VIMINIT *ASKPASS \
    PYTHON* PERL* RUBY* GEM_HOME GEM_PATH BUNDLE_GEMFILE NODE_OPTIONS NODE_PATH NPM_CONFIG_* PIP_* \
    CLASSPATH JAVA_* *JAVA_OPTIONS LUA_* PHPRC PHP_INI_SCAN_DIR DOTNET_STARTUP_HOOKS CORECLR_* \
    CC CXX MAKEFLAGS MAKEFILES GOFLAGS GOPROXY RUSTC* RUSTFLAGS TAR_OPTIONS PSQLRC GIT_* \
    OPENSSL_* SSL_CERT_FILE SSL_CERT_DIR SSLKEYLOGFILE *_CA_BUNDLE NODE_EXTRA_CA_CERTS \
    NODE_TLS_REJECT_UNAUTHORIZED *_PROXY SSH_AUTH_SOCK KUBECONFIG DOCKER_HOST DOCKER_CONFIG \
    VAULT_* BAO_* COFFER_* *_OPTS POSTGRES_INITDB_ARGS WORDPRESS_CONFIG_EXTRA GUNICORN_CMD_ARGS \
    ERL_* ELIXIR_ERL_OPTIONS BUN_OPTIONS YARN_* UWSGI_* UV_* COR_* DOTNET_ADDITIONAL_DEPS R_PROFILE* \
    R_ENVIRON* CURL_HOME WGETRC RSYNC_RSH KRB5_CONFIG SASL_PATH CREDENTIALS_DIRECTORY NOTIFY_SOCKET";
/// The exceptions to [`DANGEROUS`].
const HARMLESS: &str = "PYTHONUNBUFFERED PYTHONDONTWRITEBYTECODE PYTHONFAULTHANDLER PYTHONHASHSEED \
    PYTHONUTF8 PYTHON_ENV PYTHON_VERSION RUBY_VERSION JAVA_VERSION MALLOC_ARENA_MAX PIP_NO_CACHE_DIR \
    NPM_CONFIG_LOGLEVEL GIT_TOKEN GIT_SHA GIT_COMMIT GIT_BRANCH LD_SDK_KEY TRUST_PROXY BEHIND_PROXY \
    YARN_VERSION UV_THREADPOOL_SIZE UWSGI_PROCESSES UWSGI_THREADS";

/// A path that ends with `/`, such as `prod/shop/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder(Box<str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a folder is a path that ends with '/', such as prod/shop/")]
pub struct FolderError;

/// The folders that a volume or service follows, and whether their secrets become variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// Later folders override earlier ones.
    pub folders: Vec<Folder>,
    pub has_variables: bool,
    /// The dangerous variables that the folders and fields may set.
    pub allowed: BTreeSet<VariableName>,
    /// Unless it is empty, the full names of the only secrets that are followed.
    pub fixed_names: BTreeSet<Folded>,
    /// The granted objects whose fields become variables. With fixed names, each has the digests of
    /// the only fields that do. The state keeps this up to date.
    pub field_sources: BTreeMap<ObjectId, BTreeSet<FieldDigest>>,
    /// Set for a volume whose secrets only fill in placeholders. It shows no files.
    pub tag: Option<Tag>,
}

/// The reason that a value cannot be a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    #[error("it contains a NUL byte")]
    Nul,
    #[error("it is not UTF-8 text")]
    Binary,
    #[error("it is larger than {} KiB", VALUE_BYTES_MAX >> 10)]
    TooLarge,
}

/// A list of variables, prepared for matching every name in a folder against it.
struct Patterns {
    names: BTreeSet<&'static str>,
    prefixes: BTreeSet<&'static str>,
    suffixes: Vec<&'static str>,
}

impl Patterns {
    fn parse(list: &'static str) -> Self {
        Self {
            names: list.split(' ').collect(),
            prefixes: list.split(' ').filter_map(|pattern| pattern.strip_suffix('*')).collect(),
            suffixes: list.split(' ').filter_map(|pattern| pattern.strip_prefix('*')).collect(),
        }
    }

    fn matches(&self, name: &str) -> bool {
        let mut candidates = self.prefixes.range(name.get(..1).unwrap_or_default()..=name);
        self.names.contains(name)
            || candidates.any(|prefix| name.starts_with(prefix))
            || self.suffixes.iter().any(|suffix| name.ends_with(suffix))
    }
}

impl Folder {
    pub fn parse(text: &str) -> Result<Self, FolderError> {
        let is_valid = text.ends_with('/') && SecretName::parse(&format!("{text}a")).is_ok();
        if is_valid { Ok(Self(text.into())) } else { Err(FolderError) }
    }

    /// Returns the folders that contain a name, outermost first.
    pub(crate) fn parents_of(name: &str) -> impl Iterator<Item = Self> {
        name.match_indices('/').filter_map(|(index, _)| Some(Self(name.get(..=index)?.into())))
    }

    /// Returns the part of a name below this folder.
    pub fn relative<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(self.as_str())
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(other.as_str()) || other.0.starts_with(self.as_str())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Environment {
    /// Returns whether the folders' values end up in variables or arguments.
    pub fn sets_variables(&self) -> bool {
        self.has_variables || self.tag.is_some()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let folders = self.folders.iter().map(Folder::as_str);
        let allowed = self.allowed.iter().map(VariableName::as_str);
        let texts = folders.chain(allowed).chain(self.fixed_names.iter().map(Folded::as_str));
        let texts = texts.map(|text| text.len().saturating_add(size_of::<String>()));
        texts.chain([self.field_entries().saturating_mul(size_of::<String>())]).sum()
    }

    /// Returns the number of field sources and of their fixed fields.
    pub(crate) fn field_entries(&self) -> usize {
        self.field_sources.values().map(|fixed| fixed.len().saturating_add(1)).sum()
    }
}

/// Returns the variable for a name within a folder. A valid variable name stays as it is, and any
/// other is converted: `api-key` becomes `API_KEY`.
pub fn variable_for(name: &str) -> Option<VariableName> {
    let convert = || name.to_ascii_uppercase().replace(|c: char| !c.is_alphanumeric(), "_");
    VariableName::parse(name).or_else(|_| VariableName::parse(&convert())).ok()
}

/// Returns whether a variable is known to run code, so that whoever deploys must approve it.
pub fn is_dangerous(variable: &VariableName) -> bool {
    static SUSPECTS: LazyLock<Patterns> = LazyLock::new(|| Patterns::parse(DANGEROUS));
    let name = variable.as_str().to_ascii_uppercase();
    SUSPECTS.matches(&name) && !HARMLESS.split(' ').any(|harmless| harmless == name)
}

/// Returns whether a variable that is usually harmless would run code with this value.
pub fn has_dangerous_value(variable: &VariableName, value: &[u8]) -> bool {
    variable.as_str() == STAGE && !is_word(value)
}

pub(crate) fn is_word(value: &[u8]) -> bool {
    value.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
}

pub fn parse_value(value: &[u8]) -> Result<&str, ValueError> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(ValueError::TooLarge);
    }
    if value.contains(&0) {
        return Err(ValueError::Nul);
    }
    str::from_utf8(value).map_err(|_| ValueError::Binary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_kept_and_others_converted() {
        for (name, expected) in [
            ("DB_URL", Some("DB_URL")),
            ("Logging__Level", Some("Logging__Level")),
            ("api-key", Some("API_KEY")),
            ("db/user", Some("DB_USER")),
            ("2fa", None),
            ("\u{e4}", None),
        ] {
            assert_eq!(variable_for(name).as_ref().map(VariableName::as_str), expected, "{name}");
        }
    }

    #[test]
    fn only_names_that_run_code_need_approval() {
        let parse = |name| VariableName::parse(name).unwrap();
        for name in [
            "NODE_OPTIONS",
            "LD_PRELOAD",
            "PYTHONWARNINGS",
            "https_proxy",
            "CATALINA_OPTS",
            "ERL_AFLAGS",
            "NOTIFY_SOCKET",
        ] {
            assert!(is_dangerous(&parse(name)), "{name}");
        }
        for name in ["PYTHONUNBUFFERED", "GIT_TOKEN", "NODE_ENV", "ENV"] {
            assert!(!is_dangerous(&parse(name)), "{name}");
        }
        assert!(has_dangerous_value(&parse("ENV"), b"$(id)"));
        assert!(!has_dangerous_value(&parse("ENV"), b"pre-prod"));
    }
}
