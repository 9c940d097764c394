//! Unique marker values, and a search for them in every encoding that they might leak in.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use coffer_tests::processes::pids;
use coffer_tests::scratch::random_name;
use data_encoding::HEXLOWER;

/// The block size for skipping zeros, which make up most of a log file.
const BLOCK: usize = 4096;

/// A value to be searched for.
pub(crate) struct Marker {
    text: String,
    forms: Vec<Vec<u8>>,
}

impl Marker {
    /// Generates a unique marker.
    pub(crate) fn new() -> Self {
        let text = format!("canary-{}{}", random_name(), random_name());
        Self { forms: all_encodings(text.as_bytes()), text }
    }

    /// Creates a marker from existing bytes, such as a key or a token's secret.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        Self { forms: all_encodings(bytes), text: String::from_utf8_lossy(bytes).into_owned() }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the marker as raw bytes, as hex, and as base64 at each of the three alignments.
    pub(crate) fn encodings(&self) -> &[Vec<u8>] {
        &self.forms
    }

    /// Returns whether `bytes` contains the marker in any encoding.
    pub(crate) fn is_in(&self, bytes: &[u8]) -> bool {
        self.forms.iter().any(|form| contains(bytes, form))
    }
}

fn all_encodings(bytes: &[u8]) -> Vec<Vec<u8>> {
    let lower: String = HEXLOWER.encode(bytes);
    let mut forms = vec![bytes.to_vec(), lower.to_uppercase().into_bytes(), lower.into_bytes()];
    for url_safe in [false, true] {
        forms.extend((0..3).map(|shift| inner_base64(&bytes[shift..], url_safe)));
    }
    forms
}

/// Encodes only complete three-byte groups, whose encoding does not depend on the surrounding
/// bytes.
fn inner_base64(bytes: &[u8], url_safe: bool) -> Vec<u8> {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let encode = |sextet: usize| match (alphabet[sextet], url_safe) {
        (b'+', true) => b'-',
        (b'/', true) => b'_',
        (c, _) => c,
    };
    let groups = bytes.as_chunks::<3>().0.iter().map(|group| {
        let bits = group.iter().fold(0, |bits, byte| (bits << 8) | usize::from(*byte));
        [18, 12, 6, 0].map(|shift| encode((bits >> shift) & 63))
    });
    groups.flatten().collect()
}

fn contains(bytes: &[u8], form: &[u8]) -> bool {
    let mut rest = bytes;
    while let Some(position) = rest.iter().position(|byte| *byte == form[0]) {
        if rest[position..].starts_with(form) {
            return true;
        }
        rest = &rest[position + 1..];
    }
    false
}

/// Returns the files under a directory that contain a marker, and the number of files searched.
pub(crate) fn files_with(markers: &[Marker], dir: &Path) -> (Vec<String>, usize) {
    let mut matches = Vec::new();
    let mut searched = 0;
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            let (nested, count) = files_with(markers, &path);
            matches.extend(nested);
            searched += count;
        } else if kind.is_file() {
            // A file that has vanished was either deleted, or renamed and is searched under its new
            // name.
            let bytes = without_empty_blocks(&fs::read(&path).unwrap_or_default());
            searched += 1;
            let has_marker = markers.iter().any(|marker| marker.is_in(&bytes));
            matches.extend(has_marker.then(|| path.display().to_string()));
        }
    }
    (matches, searched)
}

/// Drops all-zero blocks. No marker starts or ends with that many zeros, so none is split.
fn without_empty_blocks(bytes: &[u8]) -> Vec<u8> {
    let zeros = [0; BLOCK];
    let mut filtered = Vec::new();
    for block in bytes.chunks(BLOCK) {
        if block != &zeros[..block.len()] {
            filtered.extend_from_slice(block);
        }
    }
    filtered
}

/// Returns the process command lines and environments that contain a marker, among those that this
/// user can read.
pub(crate) fn processes_with(markers: &[Marker]) -> Vec<String> {
    let files = pids()
        .into_iter()
        .flat_map(|pid| ["cmdline", "environ"].map(|name| format!("/proc/{pid}/{name}")));
    let has_marker = |file: &String| {
        let bytes = fs::read(file).unwrap_or_default();
        markers.iter().any(|marker| marker.is_in(&bytes))
    };
    files.filter(has_marker).collect()
}

/// Scans all processes repeatedly until `is_over` is set.
pub(crate) fn watch_processes(markers: &[Marker], is_over: &AtomicBool) -> Vec<String> {
    let mut matches = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        matches.extend(processes_with(markers));
    }
    matches
}
