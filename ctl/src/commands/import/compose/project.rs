//! Finds the files of a Compose project, and asks Compose what they would mean after an edit.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path, PathBuf};

use coffer_core::placeholder;
use coffer_core::words::quoted;
use coffer_shared::dotenv::{self, Edit, replace_value};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::config::{self, SECRET_VARIABLES};
use super::env_file::{DOTENV, EnvFile, real_path};
use super::override_file::OVERRIDE;
use super::program::{Compose, Invocation};
use crate::args::ProjectArgs;
use crate::environment::lookup_env;
use crate::exit::Failure;

/// The files that Compose looks for, in its order.
pub(in crate::commands::import) const DEFAULT_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const DEFAULT_OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

const COMPOSE_FILE: &str = "COMPOSE_FILE";
/// Marks a `COMPOSE_FILE` that the project did not have.
const ADDED_COMMENT: &str =
    "# Added by 'coffer import compose'. The values in braces are in Coffer.\n";

pub(super) struct Project {
    pub compose: Compose,
    args: ProjectArgs,
    /// The directory that has `.env`, and gets the override.
    pub dir: PathBuf,
    /// The Compose files, without Coffer's override.
    pub files: Vec<PathBuf>,
    pub env_files: Vec<EnvFile>,
    /// The runtime of the services that name none.
    pub default_runtime: String,
    /// The indexes of the env files from which Compose fills in `${NAME}`, the strongest last.
    pub interpolated: Vec<usize>,
    /// The files with `format: raw`, in which no placeholder can be written.
    pub raw_files: Vec<PathBuf>,
    /// The `env_file` entries of each service that has some.
    entries: BTreeMap<String, Vec<Value>>,
    /// An expression for each variable that Compose itself copies into a secret or config.
    secret_variables: Vec<String>,
}

/// The new text of each env file, by index.
pub(super) type Texts = Vec<Zeroizing<String>>;

impl Project {
    pub(super) fn open(args: &ProjectArgs) -> Result<Self, Failure> {
        let current = std::env::current_dir().map_err(Failure::startup)?;
        let mut project = Self {
            compose: Compose::find()?,
            args: args.clone(),
            dir: args.files.first().map_or(current, |file| directory_of(file)),
            files: args.files.clone(),
            env_files: Vec::new(),
            default_runtime: String::new(),
            interpolated: Vec::new(),
            raw_files: Vec::new(),
            entries: BTreeMap::new(),
            secret_variables: Vec::new(),
        };

        project.read_interpolated()?;
        project.find_files()?;
        project.hide_shell_variables();
        project.read_service_files()?;
        Ok(project)
    }

    fn read_interpolated(&mut self) -> Result<(), Failure> {
        if let Some(missing) = self.args.env_files.iter().find(|path| !path.exists()) {
            return Err(Failure::new(format_args!("{} does not exist", missing.display())));
        }

        let mut paths = self.args.env_files.clone();
        if paths.is_empty() {
            paths.push(self.dir.join(DOTENV));
        }
        for path in paths {
            let index = self.add_env_file(&path)?;
            self.interpolated.push(index);
        }
        Ok(())
    }

    /// Finds the Compose files as Compose would: from `-f`, from `COMPOSE_FILE`, or by their names.
    fn find_files(&mut self) -> Result<(), Failure> {
        if self.files.is_empty() {
            self.files = match lookup_env(COMPOSE_FILE).or_else(|| self.setting(COMPOSE_FILE)) {
                Some(list) => list.split(&self.separator()).map(PathBuf::from).collect(),
                None => default_files(),
            };
        }
        // After an earlier import, the list includes Coffer's own override.
        self.files.retain(|file| !file.ends_with(OVERRIDE));

        let Some(first) = self.files.first() else {
            let text = "there is no Compose file here: run this in the app's directory, or pass -f";
            return Err(Failure::new(text));
        };
        if let Some(missing) = self.files.iter().find(|file| !file.is_file()) {
            return Err(Failure::new(format_args!(
                "the Compose file {} does not exist: name the app's files with -f",
                missing.display()
            )));
        }

        // If `COMPOSE_FILE` leads to another directory, Compose also reads the `.env` there. It
        // has the lowest precedence, and is usually the same file as the first `.env`.
        let second_dotenv = directory_of(first).join(DOTENV);
        if self.args.env_files.is_empty() && second_dotenv.exists() {
            let index = self.add_env_file(&second_dotenv)?;
            self.interpolated.insert(0, index);
            self.interpolated.dedup();
        }
        Ok(())
    }

    /// Keeps this shell's variables from overriding those of the env files.
    fn hide_shell_variables(&mut self) {
        let variables =
            self.interpolated.iter().flat_map(|&index| &self.env_files[index].variables);
        for variable in variables.filter(|variable| variable.value.is_some()) {
            self.compose.hide(&variable.name);
        }
    }

    fn read_service_files(&mut self) -> Result<(), Failure> {
        let model = self.unresolved_config(None)?;

        for (name, service) in config::services(&model) {
            for entry in service["env_file"].as_array().into_iter().flatten() {
                let entry = self.add_entry(entry)?;
                self.entries.entry(name.clone()).or_default().push(entry);
            }
        }

        let sources = config::secrets_and_configs(&model);
        let names = sources.filter_map(|source| source["environment"].as_str());
        self.secret_variables = names.map(|name| format!("${{{name}:-}}")).collect();
        Ok(())
    }

    /// Reads the file in an `env_file` entry, and returns the entry with its real path.
    fn add_entry(&mut self, entry: &Value) -> Result<Value, Failure> {
        let path = self.expand_path(entry, None)?;
        let mut resolved = json!({ "path": real_path(&path), "required": path.exists() });

        if entry["format"] == "raw" {
            self.raw_files.push(real_path(&path));
            resolved["format"] = "raw".into();
        } else if path.is_file() {
            self.add_env_file(&path)?;
        }
        Ok(resolved)
    }

    /// Returns the references that the paths of env files would have with these texts. Otherwise
    /// they would go unnoticed, because [`Self::config_with`] replaces those paths.
    pub(super) fn references_in_paths(&self, texts: &Texts) -> Result<Vec<String>, Failure> {
        let model = self.unresolved_config(Some(texts))?;
        let lists =
            config::services(&model).filter_map(|(_, service)| service["env_file"].as_array());

        let mut references = Vec::new();
        for entry in lists.flatten() {
            let path = self.expand_path(entry, Some(texts))?;
            references.extend(placeholder::references(&path.to_string_lossy()).map(str::to_owned));
        }
        Ok(references)
    }

    /// Returns a configuration in which the services still name their env files.
    fn unresolved_config(&self, texts: Option<&Texts>) -> Result<Value, Failure> {
        if self.compose.lists_env_files()
            && let Some(model) =
                self.compose.config(self.invocation(texts)?, &["--no-env-resolution"])
        {
            return Ok(model);
        }

        // Older versions keep them only without interpolation. They then take the colon in
        // `${NAME:-default}` for a part of a volume's syntax, so they get copies without it.
        let mut invocation = self.without_files(texts)?;
        invocation.flag("--project-directory", directory_of(&self.files[0]));
        for file in &self.files {
            let text = fs::read_to_string(file).unwrap_or_default();
            invocation.flag_with_text("-f", &without_colons(&text))?;
        }
        self.compose.config(invocation, &["--no-interpolate"]).ok_or_else(|| self.load_failure())
    }

    /// Lets Compose fill in the variables in the path of an env file.
    fn expand_path(&self, entry: &Value, texts: Option<&Texts>) -> Result<PathBuf, Failure> {
        let path = entry.get("path").unwrap_or(entry).as_str().unwrap_or_default();
        if !path.contains('$') {
            return Ok(path.into());
        }

        let mut invocation = self.without_files(texts)?;
        let probe = json!({ "services": { "probe": { "image": "probe" } }, "x-path": path });
        invocation.flag_with_text("-f", &probe.to_string())?;
        let model = self.compose.config(invocation, &[]).ok_or_else(|| self.load_failure())?;

        // The project's directory is already in front, even if the variable's value is absolute.
        let expanded = model["x-path"].as_str().unwrap_or_default().replace("$$", "$");
        let absolute = expanded.rsplit_once("//").map(|(_, path)| format!("/{path}"));
        Ok(absolute.unwrap_or(expanded).into())
    }

    fn add_env_file(&mut self, path: &Path) -> Result<usize, Failure> {
        let path = path::absolute(path).map_err(Failure::startup)?;
        if let Some(index) = self.index_of(&path) {
            return Ok(index);
        }
        self.env_files.push(EnvFile::read(&self.dir, &path)?);
        Ok(self.env_files.len() - 1)
    }

    fn index_of(&self, path: &Path) -> Option<usize> {
        let path = real_path(path);
        self.env_files.iter().position(|file| file.path == path)
    }

    fn setting(&self, name: &str) -> Option<String> {
        let mut files = self.interpolated.iter().rev().map(|&index| &self.env_files[index]);
        files.find_map(|file| Some(file.value_of(name)?.text.to_string()))
    }

    fn separator(&self) -> String {
        let name = "COMPOSE_PATH_SEPARATOR";
        lookup_env(name).or_else(|| self.setting(name)).unwrap_or_else(|| ":".to_owned())
    }

    /// Starts a run with the project's variables, from these texts or else from the files on disk.
    fn without_files(&self, texts: Option<&Texts>) -> Result<Invocation, Failure> {
        let mut invocation = self.with_name();
        for &index in &self.interpolated {
            let file = &self.env_files[index];
            match texts {
                Some(texts) => invocation.flag_with_text("--env-file", &texts[index])?,
                None if file.path.exists() => invocation.flag("--env-file", &file.path),
                None => {}
            }
        }
        Ok(invocation)
    }

    fn with_name(&self) -> Invocation {
        let mut invocation = Invocation::default();
        if let Some(name) = &self.args.name {
            invocation.flag("-p", name);
        }
        invocation
    }

    fn invocation(&self, texts: Option<&Texts>) -> Result<Invocation, Failure> {
        let mut invocation = self.without_files(texts)?;
        self.files.iter().for_each(|file| invocation.flag("-f", file));
        Ok(invocation)
    }

    fn load_failure(&self) -> Failure {
        Failure::new(format_args!(
            "Compose cannot load this project. To see why, run: {} --profile '*' config --quiet",
            self.command_with(&self.files)
        ))
    }

    /// Returns the configuration that the files have now, without Coffer's override.
    pub(super) fn config(&self) -> Result<Value, Failure> {
        let mut invocation = self.invocation(None)?;
        let probe = json!({ SECRET_VARIABLES: self.secret_variables });
        invocation.flag_with_text("-f", &probe.to_string())?;
        self.compose.config(invocation, &[]).ok_or_else(|| self.load_failure())
    }

    /// Returns the configuration that the project would have with other env files, and perhaps an
    /// override. Nothing is written to disk. Returns `None` if Compose rejects the result.
    pub(super) fn config_with(
        &self,
        texts: &Texts,
        override_text: Option<&str>,
    ) -> Result<Option<Value>, Failure> {
        let mut invocation = self.invocation(Some(texts))?;
        let copies = texts.iter().map(|text| invocation.memory_file(text));
        let copy_paths = copies.collect::<Result<Vec<_>, _>>()?;

        // Point each service at those copies. `!override` replaces its list instead of extending
        // it. JSON is valid YAML, so `json!` does the quoting.
        let mut yaml =
            format!("{SECRET_VARIABLES}: {}\nservices: {{\n", json!(self.secret_variables));
        for (service, entries) in &self.entries {
            let mut entries = entries.clone();
            for entry in &mut entries {
                let path = entry["path"].as_str().unwrap_or_default();
                // `required` says whether the file exists. One that is missing or has no copy keeps
                // its path, with `$` escaped so that Compose does not interpolate it again.
                entry["path"] = match self.index_of(Path::new(path)) {
                    Some(index) if entry["required"] == true => json!(copy_paths[index]),
                    _ => json!(path.replace('$', "$$")),
                };
            }
            let service = json!(service);
            writeln!(yaml, "  {service}: {{env_file: !override {}}},", json!(entries)).ok();
        }
        invocation.flag_with_text("-f", &(yaml + "}\n"))?;

        if let Some(text) = override_text {
            invocation.flag_with_text("-f", text)?;
        }
        Ok(self.compose.config(invocation, &[]))
    }

    /// Returns the configuration that [`Self::command`] gets from the files on disk.
    pub(super) fn config_as_used(&self) -> Option<Value> {
        let mut invocation = self.with_name();
        self.args.env_files.iter().for_each(|file| invocation.flag("--env-file", file));
        let files = self.files_with_override();
        self.named_files(&files).iter().for_each(|file| invocation.flag("-f", file));
        self.compose.config(invocation, &[])
    }

    /// Returns whether `.env` can name the override. Otherwise every command must name it.
    pub(super) fn is_override_implied(&self) -> bool {
        let is_set_by_shell =
            lookup_env(COMPOSE_FILE).is_some_and(|list| Some(list) != self.setting(COMPOSE_FILE));
        self.args.files.is_empty() && self.args.env_files.is_empty() && !is_set_by_shell
    }

    /// Returns whether a file may not be the app's at all, such as `/etc/passwd` behind a symlink.
    pub(super) fn is_foreign(&self, file: &EnvFile) -> bool {
        let owner = self.files[0].metadata().ok().map(|metadata| metadata.uid());
        !file.path.starts_with(&self.dir) && file.metadata.as_ref().map(Metadata::uid) != owner
    }

    /// Returns an override file that Compose would find by itself, if `COMPOSE_FILE` did not stop it.
    pub(super) fn ignored_override(&self) -> Option<&'static str> {
        let found = DEFAULT_OVERRIDES.into_iter().find(|name| Path::new(name).exists())?;
        let is_listed = self.files.iter().any(|file| file.ends_with(found));
        (self.args.files.is_empty() && !is_listed).then_some(found)
    }

    /// Fails if the app runs with a Compose file that this project does not have. The import would
    /// miss the uses in that file, and the command that it prints would leave the file out.
    pub(super) fn require_files_of(&self, containers: &Value) -> Result<(), Failure> {
        let known: Vec<_> = self.files.iter().map(|file| real_path(file)).collect();

        for container in containers.as_array().into_iter().flatten() {
            let list = &container["Labels"]["com.docker.compose.project.config_files"];
            let used = list.as_str().unwrap_or_default().split(',').map(Path::new);
            let mut missing = used.filter(|file| file.is_file() && !file.ends_with(OVERRIDE));

            if let Some(file) = missing.find(|file| !known.contains(&real_path(file))) {
                return Err(Failure::new(format_args!(
                    "the app's containers were started with {} too: pass the same -f flags as to Compose, or recreate them without that file",
                    file.display()
                )));
            }
        }
        Ok(())
    }

    pub(super) fn override_path(&self) -> PathBuf {
        self.dir.join(OVERRIDE)
    }

    /// Returns the Compose files that the app has after an import.
    pub(super) fn files_with_override(&self) -> Vec<PathBuf> {
        let beside_first = self.args.files.first().map(|file| file.with_file_name(OVERRIDE));
        let override_file = beside_first.unwrap_or_else(|| OVERRIDE.into());
        self.files.iter().cloned().chain([override_file]).collect()
    }

    /// Returns the files that a command must name with `-f`: none if `.env` lists them.
    fn named_files<'a>(&self, files: &'a [PathBuf]) -> &'a [PathBuf] {
        if self.is_override_implied() { &[] } else { files }
    }

    /// Returns the command with which a person runs the app with these Compose files.
    pub(super) fn command(&self, files: &[PathBuf]) -> String {
        self.command_with(self.named_files(files))
    }

    fn command_with(&self, files: &[PathBuf]) -> String {
        let mut words = vec![self.compose.command.to_owned()];
        words.extend(self.args.name.iter().map(|name| format!("-p {}", quoted(name))));
        for (flag, paths) in [("--env-file", &*self.args.env_files), ("-f", files)] {
            words.extend(paths.iter().map(|path| format!("{flag} {}", quoted(path.display()))));
        }
        words.join(" ")
    }

    /// Returns the index of `.env`, and the edit that lists the override in its `COMPOSE_FILE`.
    /// Returns `None` if commands must name the override with `-f` instead.
    pub(super) fn edit_to_add_override(&self) -> Option<(usize, Edit)> {
        let (index, file) = self.dotenv_that_lists_files()?;
        let list = self.join_files(&self.files_with_override());
        if let Some(content) = file.value_of(COMPOSE_FILE) {
            return Some((index, replace_value(content, &list)));
        }

        // The file does not set the variable yet, so append a line that does.
        let newline = if file.text.is_empty() || file.text.ends_with('\n') { "" } else { "\n" };
        let text = format!("{newline}{ADDED_COMMENT}{COMPOSE_FILE}={}\n", *dotenv::quote(&list));
        Some((index, Edit { span: file.text.len()..file.text.len(), text: text.into() }))
    }

    /// Returns the index of `.env`, and the edit that takes the override out of its `COMPOSE_FILE`.
    /// Returns `None` if the list of files does not come from `.env`.
    pub(super) fn edit_to_remove_override(&self) -> Option<(usize, Edit)> {
        let (index, file) = self.dotenv_that_lists_files()?;
        let content = file.value_of(COMPOSE_FILE)?;

        // Remove the lines that an import added, with the final newline, if Compose would find the
        // same files by itself.
        let before_value = file.text.get(..content.span.start)?;
        if let Some(kept) = before_value.strip_suffix(&format!("{ADDED_COMMENT}{COMPOSE_FILE}="))
            && self.files == default_files()
        {
            let added_lines = kept.len()..file.text.len().min(content.span.end + 1);
            return Some((index, Edit { span: added_lines, text: Zeroizing::default() }));
        }
        Some((index, replace_value(content, &self.join_files(&self.files))))
    }

    /// Returns `.env` and its index, unless flags or the shell would override its `COMPOSE_FILE`.
    fn dotenv_that_lists_files(&self) -> Option<(usize, &EnvFile)> {
        let index = *self.interpolated.last()?;
        self.is_override_implied().then(|| (index, &self.env_files[index]))
    }

    /// Formats a value for `COMPOSE_FILE`.
    fn join_files(&self, files: &[PathBuf]) -> String {
        let names: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        names.join(&self.separator())
    }

    /// Applies edits, each with the index of its file.
    pub(super) fn edited(&self, edits: impl IntoIterator<Item = (usize, Edit)>) -> Texts {
        let mut by_file = vec![Vec::new(); self.env_files.len()];
        for (index, edit) in edits {
            by_file[index].push(edit);
        }
        self.env_files.iter().zip(by_file).map(|(file, edits)| file.edited(edits)).collect()
    }

    /// Returns the references of the placeholders that the env files already have.
    pub(super) fn references(&self) -> impl Iterator<Item = &str> {
        self.env_files.iter().flat_map(EnvFile::references)
    }
}

fn default_files() -> Vec<PathBuf> {
    let first_of =
        |names: [&str; 4]| names.map(PathBuf::from).into_iter().find(|path| path.exists());
    let Some(main) = first_of(DEFAULT_FILES) else { return Vec::new() };
    [main].into_iter().chain(first_of(DEFAULT_OVERRIDES)).collect()
}

fn directory_of(file: &Path) -> PathBuf {
    let file = path::absolute(file).unwrap_or_default();
    file.parent().map_or_default(real_path)
}

/// Turns each `${NAME:-default}` into `${NAME-default}`, and likewise for `:?` and `:+`.
fn without_colons(text: &str) -> String {
    let mut parts = text.split("${");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let name = part.strip_suffix(rest).unwrap_or_default();
        result.extend(["${", name, rest.strip_prefix(':').unwrap_or(rest)]);
    }
    result
}
