//! `coffer exec --prefix`: derives environment variables from the names of secrets and fields.
//!
//! Anyone who can write under the prefix chooses these names, so variables that are known to load
//! code or redirect a program are refused.

use coffer_core::access::Names;
use coffer_core::limits::READ_VALUES_MAX;
use coffer_core::name::VariableName;
use coffer_core::secret::{Class, fields};

use super::{Variable, current_versions};
use crate::client::{Client, ReadSecret};
use crate::exit::Failure;

/// The variables that a prefix may not set. A `*` at either end matches any text.
const PROTECTED: &str = "PATH LD_* DYLD_* GCONV_PATH GLIBC_TUNABLES MALLOC_* LOCPATH NLSPATH \
    HOSTALIASES LOCALDOMAIN RES_OPTIONS RESOLV_HOST_CONF TZDIR TERMINFO* TERMCAP HOME TMPDIR XDG_* \
    SHELL SHELLOPTS BASHOPTS BASH_* ENV IFS CDPATH FPATH GLOBIGNORE PS0 PS1 PS2 PS3 PS4 \
    PROMPT_COMMAND ZDOTDIR *EDITOR VISUAL *PAGER BROWSER LESSOPEN LESSCLOSE VIMINIT *ASKPASS \
    PYTHON* PERL* RUBY* GEM_HOME GEM_PATH BUNDLE_GEMFILE NODE_OPTIONS NODE_PATH NPM_CONFIG_* PIP_* \
    CLASSPATH JAVA_* *JAVA_OPTIONS LUA_* PHPRC PHP_INI_SCAN_DIR DOTNET_STARTUP_HOOKS CORECLR_* \
    CC CXX MAKEFLAGS MAKEFILES GOFLAGS GOPROXY RUSTC* RUSTFLAGS TAR_OPTIONS PSQLRC GIT_* \
    OPENSSL_* SSL_CERT_FILE SSL_CERT_DIR SSLKEYLOGFILE *_CA_BUNDLE NODE_EXTRA_CA_CERTS \
    NODE_TLS_REJECT_UNAUTHORIZED *_PROXY SSH_AUTH_SOCK KUBECONFIG DOCKER_HOST DOCKER_CONFIG \
    VAULT_* BAO_* COFFER_*";

/// An error from turning a prefix into variables.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PrefixError {
    #[error(
        "no readable secret matches '{0}'; a prefix must end in '/', '-', '_' or '.', and 'coffer secret ls' lists the secrets you can see"
    )]
    Nothing(Names),
    #[error("'{0}' matches more than {READ_VALUES_MAX} secrets; use a longer prefix")]
    TooMany(Names),
    #[error(
        "{0} does not map to a valid variable name; rename it, or use a longer prefix and --secret"
    )]
    Invalid(String),
    #[error(
        "refusing to set {1} from {0}, because it controls how programs run; rename it, or use a longer prefix and --secret"
    )]
    Protected(String, VariableName),
}

/// Reads the matching secrets, and returns one variable for each raw value and each field.
pub(super) async fn variables(client: &Client, names: &Names) -> Result<Vec<Variable>, Failure> {
    let mut variables = Vec::new();
    for secret in read_matching(client, names).await? {
        let rest = secret.name.as_str().get(names.prefix().len()..).unwrap_or_default();
        if !secret.is_object {
            let source = secret.name.to_string();
            let text = if rest.is_empty() { secret.name.last_segment() } else { rest };
            variables.push(Variable {
                name: to_variable_name(text, &source)?,
                source,
                value: secret.value,
            });
            continue;
        }
        for (field, value) in fields::split(secret.value.expose())? {
            let source = format!("{} (field {})", secret.name, field.escape_debug());
            let text = if rest.is_empty() { field } else { format!("{rest}_{field}") };
            variables.push(Variable {
                name: to_variable_name(&text, &source)?,
                source,
                value: value.into(),
            });
        }
    }
    Ok(variables)
}

async fn read_matching(client: &Client, names: &Names) -> Result<Vec<ReadSecret>, Failure> {
    let filter = ("name".to_owned(), names.prefix().to_owned());
    let mut secrets = client.list_secrets(Class::Secret, vec![filter]).await?;
    secrets.retain(|secret| names.covers(&secret.spec().name));
    let references = current_versions(&secrets);
    match references.len() {
        0 => Err(PrefixError::Nothing(names.clone()).into()),
        1..=READ_VALUES_MAX => Ok(client.read_all(&references).await?),
        _ => Err(PrefixError::TooMany(names.clone()).into()),
    }
}

/// Converts `text` to uppercase and replaces its punctuation with `_`.
fn to_variable_name(text: &str, source: &str) -> Result<VariableName, PrefixError> {
    let text = text.to_ascii_uppercase().replace(|c: char| !c.is_alphanumeric(), "_");
    let name = VariableName::parse(&text).map_err(|_| PrefixError::Invalid(source.to_owned()))?;
    let is_protected = PROTECTED.split(' ').any(|pattern| {
        pattern == text
            || pattern.strip_suffix('*').is_some_and(|start| text.starts_with(start))
            || pattern.strip_prefix('*').is_some_and(|end| text.ends_with(end))
    });
    if is_protected { Err(PrefixError::Protected(source.to_owned(), name)) } else { Ok(name) }
}
