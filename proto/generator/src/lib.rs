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

    fn names(dir: &Path) -> BTreeSet<String> {
        let files = fs::read_dir(dir).unwrap().flatten();
        let code = files.filter(|file| file.path().extension().is_some_and(|end| end == "rs"));
        code.map(|file| file.file_name().into_string().unwrap()).collect()
    }

    /// Returns the lines of `text` that `other` lacks.
    fn missing_lines(text: &str, other: &str) -> String {
        let others: BTreeSet<_> = other.lines().collect();
        text.lines().filter(|line| !others.contains(line)).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn messages_between_nodes_are_frozen() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../vault/vectors/wire.txt");
        let frozen = fs::read_to_string(path).unwrap();
        let current = include_str!(concat!(env!("OUT_DIR"), "/wire.txt"));

        let broken = missing_lines(&frozen, current);
        assert!(broken.is_empty(), "a rolling upgrade needs these lines to stay true:\n{broken}");

        // The check above comes first, so that this can only add lines.
        if std::env::var_os("COFFER_WRITE_PROTO").is_some() {
            return fs::write(path, current).unwrap();
        }

        let added = missing_lines(current, &frozen);
        assert!(
            added.is_empty(),
            "run COFFER_WRITE_PROTO=1 cargo test -p coffer-proto-generator to freeze these:\n{added}"
        );
    }

    #[test]
    fn generated_code_is_up_to_date() {
        let out_dir = Path::new(env!("OUT_DIR"));
        let committed_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/generated");
        if std::env::var_os("COFFER_WRITE_PROTO").is_some() {
            for name in names(out_dir) {
                fs::copy(out_dir.join(&name), committed_dir.join(&name)).unwrap();
            }
        }
        assert_eq!(names(out_dir), names(&committed_dir));
        for name in names(out_dir) {
            let [generated, committed] =
                [out_dir, &committed_dir].map(|dir| fs::read_to_string(dir.join(&name)).unwrap());
            assert!(
                generated == committed,
                "{name} is out of date: run COFFER_WRITE_PROTO=1 cargo test -p coffer-proto-generator"
            );
        }
    }
}
