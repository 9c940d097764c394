//! Provides container files outside `/run` as symlinks, in an archive that the engine extracts.
//! Unlike a mounted file, a symlink follows rotations.

use std::io;

use tar::{Builder, EntryType, Header};

/// Builds a tar archive of symlinks. The paths are UTF-8, so the whole archive is too.
pub(super) fn archive(links: &[(String, String)]) -> io::Result<String> {
    let mut archive = Builder::new(Vec::new());
    for (path, target) in links {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        archive.append_link(&mut header, path.trim_start_matches('/'), target)?;
    }
    String::from_utf8(archive.into_inner()?).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_supports_long_link_paths() {
        let long_path = format!("/etc/{}/\u{e4}.conf", "x".repeat(200));
        let links = [("/etc/a.conf", "/run/configs/0-a.conf"), (&long_path, "/run/configs/1-b")];
        let links = links.map(|(path, target)| (path.to_owned(), target.to_owned()));
        let archive = archive(&links).unwrap();
        let mut archive = tar::Archive::new(archive.as_bytes());
        let actual = archive.entries().unwrap().map(|entry| {
            let entry = entry.unwrap();
            let text = |path: &std::path::Path| path.to_str().unwrap().to_owned();
            (
                format!("/{}", text(&entry.path().unwrap())),
                text(&entry.link_name().unwrap().unwrap()),
            )
        });
        assert_eq!(actual.collect::<Vec<_>>(), links);
    }
}
