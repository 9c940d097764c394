//! What a person should know before an app's values move.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use coffer_core::environment::Folder;
use coffer_core::words::truncated_list;

use super::config::{self, FILES_GUIDE};
use super::env_file::{EnvFile, has_placeholder, path_of, real_path};
use super::plan::{Entry, Plan};
use crate::plaintext;

const NAMES_SHOWN: usize = 10;
/// How many files beside the project are searched for an env file's name, and how much of each.
const SCRIPTS_MAX: usize = 500;
const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// A shorter value would turn up inside another one by chance.
const CONTAINED_BYTES_MIN: usize = 6;

const SECRET_WORDS: [&str; 9] =
    ["PASS", "PWD", "SECRET", "TOKEN", "KEY", "SALT", "CREDENTIAL", "PRIVATE", "PEPPER"];

/// Returns warnings about the secrets that stay on disk, and about what the import may break.
pub(super) fn list(plan: &Plan<'_>, folder: &Folder) -> Vec<String> {
    let mut warnings = staying_secrets(plan);

    if let Some(file) = plan.project.ignored_override() {
        warnings.push(format!("Compose ignores {file}, because COMPOSE_FILE does not list it"));
    }
    if !plan.renewed.is_empty() {
        let paths = plan.renewed.keys().map(|old| path_of(old).to_owned());
        let list = truncated_list(&paths.collect::<Vec<_>>(), NAMES_SHOWN);
        warnings.push(format!(
            "these placeholders belong to no volume, and will get the values in {folder}: {list}"
        ));
    }

    for path in &plan.project.raw_files {
        let path = path.display();
        warnings.push(format!("the values in {path} stay on disk, because it has 'format: raw'"));
    }
    let secrets = plan.config["secrets"].as_object();
    if secrets.is_some_and(|secrets| secrets.values().any(|secret| secret["file"].is_string())) {
        warnings.push(format!("the files under 'secrets:' stay on disk; {FILES_GUIDE}"));
    }

    for group in equal_values(plan, folder) {
        let list = truncated_list(&group, NAMES_SHOWN);
        warnings.push(format!("these share a value, so rotate them together: {list}"));
    }

    let changed: BTreeSet<_> = plan.moved().map(|entry| entry.file).collect();
    for file in changed.into_iter().map(|index| &plan.project.env_files[index]) {
        let name = file.name.display();
        for reader in other_readers(plan, file) {
            let hint = "Use --keep for the values that it reads there";
            warnings.push(format!("{reader}, and will see placeholders in {name}. {hint}"));
        }
    }
    warnings
}

/// Warns about the values that look like secrets, but do not move.
fn staying_secrets(plan: &Plan<'_>) -> Vec<String> {
    let mut warnings = Vec::new();

    let staying = plan.entries.iter().filter(|entry| entry.blocker.is_some());
    let secrets = staying.filter(|entry| looks_secret(entry.name, &entry.content.text));
    let names: Vec<_> = secrets.map(|entry| entry.name.to_owned()).collect();
    if !names.is_empty() {
        let list = truncated_list(&names, NAMES_SHOWN);
        warnings.push(format!("these stay in their files, but look like secrets: {list}"));
    }

    let mut literal = literal_secrets(plan);
    literal.retain(|name| !names.contains(name));
    if !literal.is_empty() {
        warnings.push(format!(
            "these look like secrets, but come from a Compose file or a default, and so stay: {}. Set them in an env file, and import again",
            truncated_list(&literal, NAMES_SHOWN)
        ));
    }
    warnings
}

/// Returns the names of the services' variables that would still show a secret.
fn literal_secrets(plan: &Plan<'_>) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (_, service) in config::services(&plan.config) {
        for (name, value) in service["environment"].as_object().into_iter().flatten() {
            let value = value.as_str().unwrap_or_default();
            let is_literal = !value.is_empty() && !has_placeholder(value);
            if is_literal && looks_secret(name, value) {
                names.insert(name.clone());
            }
        }
    }
    Vec::from_iter(names)
}

/// Guesses whether a line has a password, a key or a token of its own.
fn looks_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_setting = ["true", "false", "yes", "no"].contains(&value.to_ascii_lowercase().as_str())
        || value.starts_with(['$', '/'])
        || value.len() <= 5 && value.parse::<u32>().is_ok();

    let credentials = value.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    let password = credentials.and_then(|(credentials, _)| credentials.split_once(':'));

    let has_secret_name =
        SECRET_WORDS.iter().any(|word| name.contains(word)) || name.ends_with("PW");
    (has_secret_name && !is_setting)
        || password.is_some_and(|(_, password)| !password.contains('$'))
}

/// Groups each secret value with the others that equal or contain it.
fn equal_values(plan: &Plan<'_>, folder: &Folder) -> BTreeSet<Vec<String>> {
    let describe = |entry: &Entry<'_>| match entry.blocker {
        None => format!("{folder}{}", entry.path),
        Some(_) => {
            format!("{} in {}", entry.name, plan.project.env_files[entry.file].name.display())
        }
    };

    let mut groups = BTreeSet::new();
    for entry in plan.moved().filter(|entry| looks_secret(entry.name, &entry.content.text)) {
        let value = entry.content.text.as_str();
        let sharing = plan.entries.iter().filter(|other| {
            let text = other.content.text.as_str();
            looks_secret(other.name, text)
                && (text == value || value.len() >= CONTAINED_BYTES_MIN && text.contains(value))
        });
        groups.insert(sharing.map(describe).collect::<Vec<_>>());
    }
    groups.retain(|group| group.len() > 1);
    groups
}

/// Describes who else may read an env file. Each entry is a clause that starts a warning.
fn other_readers(plan: &Plan<'_>, file: &EnvFile) -> Vec<String> {
    let dir = &plan.project.dir;
    // A mount can expose the file itself, or the symlink through which the project names it.
    let includes_file = |source: &str| {
        let source = real_path(Path::new(source));
        file.path.starts_with(&source) || dir.join(&file.name).starts_with(&source)
    };

    let mounting = config::binds(&plan.config).filter(|(_, source)| includes_file(source));
    let mut readers: Vec<_> =
        mounting.map(|(name, _)| format!("service {name} mounts the file's directory")).collect();
    // One service may have several such mounts.
    readers.dedup();

    let sources = config::secrets_and_configs(&plan.config);
    if sources.filter_map(|source| source["file"].as_str()).any(includes_file) {
        readers.push("a container gets the file through secrets: or configs:".to_owned());
    }
    if !file.path.starts_with(dir) {
        readers.push(format!("another project may share {}", file.path.display()));
    }

    let scripts = scripts_naming(dir, file);
    if !scripts.is_empty() {
        let list = truncated_list(&scripts, NAMES_SHOWN);
        readers.push(format!("a script names the file ({list})"));
    }
    readers
}

fn scripts_naming(dir: &Path, file: &EnvFile) -> Vec<String> {
    let real_name = file.path.file_name().unwrap_or_default().to_string_lossy();
    let dirs = [dir.to_owned(), dir.join("bin"), dir.join("scripts")];
    let entries = dirs.into_iter().flat_map(fs::read_dir).flatten().flatten();

    let mut scripts = Vec::new();
    for path in entries.take(SCRIPTS_MAX).map(|entry| entry.path()).filter(|path| path.is_file()) {
        let bytes = plaintext::read_file(&path, SCRIPT_BYTES_MAX).unwrap_or_default();
        let is_script = bytes.starts_with(b"#!")
            || path.extension().is_some_and(|extension| extension == "sh")
            || ["Makefile", "justfile"].iter().any(|name| path.ends_with(name));

        let text = String::from_utf8_lossy(&bytes);
        let names_file = text.contains(file.file_name()) || text.contains(&*real_name);
        if is_script && names_file && path != file.path {
            scripts.push(path.strip_prefix(dir).unwrap_or(&path).display().to_string());
        }
    }
    scripts.sort();
    scripts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_told_from_settings_and_references() {
        for (name, value, expected) in [
            ("db_password", "hunter2", true),
            ("URL", "pg://app:hunter2@${HOST}/app", true),
            ("URL", "pg://app:${PASSWORD}@db/app", false),
            ("DB_PASSWORD", "${PASSWORD}", false),
            ("PASSWORD_LOGIN", "True", false),
            ("KEY_FILE", "/run/key", false),
            ("KEYCLOAK_PORT", "8080", false),
        ] {
            assert_eq!(looks_secret(name, value), expected, "{name}={value}");
        }
    }
}
