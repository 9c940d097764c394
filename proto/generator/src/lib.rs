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
        files.map(|file| file.file_name().into_string().unwrap()).collect()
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
