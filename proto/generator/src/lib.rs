//! Checks that `proto/src/generated` matches the `.proto` files. The generated code is checked in
//! so that building Coffer needs no protobuf compiler. After changing a `.proto` file, run:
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
    fn generated_code_is_up_to_date() {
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
                "{name} is out of date: run COFFER_WRITE_PROTO=1 cargo test -p coffer-proto-generator"
            );
        }
    }
}
