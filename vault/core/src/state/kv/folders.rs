//! Lists one level of a folder. The work is proportional to the number of keys returned, because
//! hidden secrets and the contents of subfolders are never visited.

use std::collections::BTreeSet;
use std::iter;

use crate::access::{AccessRefusal, Kind, Names, Permissions, RefusalKind, Verb};
use crate::kv::{Folder, KEYS_MAX, MountName};
use crate::name::Folded;
use crate::secret::Class;
use crate::state::State;

impl Folder {
    fn overlaps(&self, names: &Names) -> bool {
        match self {
            Self::Plain => !names.is_path(),
            Self::Paths(prefix) => names.covers(prefix) || names.as_str().starts_with(prefix),
        }
    }
}

impl Permissions {
    /// Checks that the caller may see at least one name in a folder, whether or not it exists.
    pub fn require_within(&self, folder: &Folder) -> Result<(), AccessRefusal> {
        if self.visible_patterns(Kind::Secret).iter().any(|names| folder.overlaps(names)) {
            return Ok(());
        }
        self.require(&folder.permission(Verb::See))
    }
}

impl State {
    /// Returns up to `limit` of a folder's visible keys that sort after `after`. Subfolders end
    /// with `/`.
    pub fn keys(
        &self,
        permissions: &Permissions,
        folder: &Folder,
        after: &str,
        limit: usize,
    ) -> Vec<String> {
        match folder {
            Folder::Plain => self.plain_keys(permissions, Class::Secret, after, limit),
            Folder::Paths(prefix) => {
                self.path_keys(permissions, Class::Secret, prefix, after, limit)
            }
        }
    }

    /// Like `keys`, for a prefix that ends with `/`. The empty prefix is the top level, which lists
    /// its folders first and then the plain names.
    pub fn entries(
        &self,
        permissions: &Permissions,
        class: Class,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Vec<String> {
        if prefix.is_empty() && !after.is_empty() && !after.ends_with('/') {
            return self.plain_keys(permissions, class, after, limit);
        }
        let mut keys = self.path_keys(permissions, class, prefix, after, limit);
        if prefix.is_empty() {
            keys.extend(self.plain_keys(permissions, class, "", limit.saturating_sub(keys.len())));
        }
        keys
    }

    fn plain_keys(
        &self,
        permissions: &Permissions,
        class: Class,
        after: &str,
        limit: usize,
    ) -> Vec<String> {
        let after = Folded::of(after);
        let names =
            permissions.list(class, self.of_class(class), Some(&after)).map(|object| &object.name);
        names.take_while(|name| !name.is_path()).take(limit).map(ToString::to_string).collect()
    }

    fn path_keys(
        &self,
        permissions: &Permissions,
        class: Class,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Vec<String> {
        let mut keys: Vec<String> = Vec::new();
        // The patterns are sorted and disjoint, so each continues where the last one stopped.
        for names in permissions.visible_patterns(class.into()) {
            if names.is_all() || names.is_path() {
                let after = keys.last().map_or(after, String::as_str).to_owned();
                let remaining = limit.saturating_sub(keys.len());
                keys.extend(
                    self.keys_of(class, &names, prefix, &after).take(remaining).map(str::to_owned),
                );
            }
        }
        keys
    }

    fn keys_of<'a>(
        &'a self,
        class: Class,
        names: &'a Names,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let start = Folded::first_path(prefix.max(names.prefix()));
        let seek = move |key: &str| {
            let past_contents = key.ends_with('/').then_some(char::MAX);
            let position = format!("{prefix}{key}{}", String::from_iter(past_contents));
            self.of_class(class).named_from(&start, Some(&Folded::of(&position)))
        };
        let mut rest = seek(after);
        iter::from_fn(move || {
            let name =
                rest.next().map(|(name, _)| name.as_str()).filter(|name| names.covers(name))?;
            let key = name.strip_prefix(prefix)?.split_inclusive('/').next()?;
            if key.ends_with('/') {
                rest = seek(key);
            }
            Some(key)
        })
    }

    /// Returns the existing mounts under which the caller may see secrets.
    pub fn visible_mounts(
        &self,
        permissions: &Permissions,
    ) -> Result<BTreeSet<MountName>, AccessRefusal> {
        let used = self.path_keys(permissions, Class::Secret, "", "", KEYS_MAX.saturating_add(1));
        if used.len() > KEYS_MAX {
            let text = format!("cannot list more than {KEYS_MAX} mounts: use 'coffer secret ls'");
            return Err(RefusalKind::Full.with_message(text));
        }
        let used = used.iter().filter_map(|key| MountName::parse(key.trim_end_matches('/')).ok());
        let visible = permissions.visible_patterns(Kind::Secret);
        let configured = self.mounts.keys().cloned().chain(MountName::built_in()).filter(|name| {
            let folder = name.folder();
            visible.iter().any(|names| folder.overlaps(names))
        });
        Ok(used.chain(configured).collect())
    }
}
