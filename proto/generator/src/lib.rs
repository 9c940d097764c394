//! Holds `proto/src/generated` to the `.proto` files: what comes of them is checked in, so that nobody who builds Coffer needs
//! a compiler for them. After a change of one:
//!
//! ```text
//! COFFER_WRITE_PROTO=1 cargo test -p coffer-proto-generator
//! ```

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    fn names(folder: &Path) -> BTreeSet<String> {
        let files = fs::read_dir(folder).unwrap().flatten();
        files.map(|file| file.file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn what_is_checked_in_is_what_the_files_say() {
        let made = Path::new(env!("OUT_DIR"));
        let known = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/generated");
        if std::env::var_os("COFFER_WRITE_PROTO").is_some() {
            for name in names(made) {
                fs::copy(made.join(&name), known.join(&name)).unwrap();
            }
        }
        assert_eq!(names(made), names(&known));
        for name in names(made) {
            let [made, known] =
                [made, &known].map(|folder| fs::read_to_string(folder.join(&name)).unwrap());
            assert!(
                made == known,
                "{name} is old: COFFER_WRITE_PROTO=1 cargo test -p coffer-proto-generator"
            );
        }
    }
}
