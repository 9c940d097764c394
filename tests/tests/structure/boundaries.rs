//! Checks that wire messages, unsafe code, the clock and randomness are confined to specific files.

use crate::tree::{File, assert_none, rust_files};

/// The paths that convert between wire messages and validated types. No other code may use wire
/// messages.
const EDGES: &[&str] = &[
    "ctl/",
    "proto/",
    "tests/bench/",
    "tests/fuzz/",
    "tests/tests/system/access/calls.rs",
    "tests/tests/system/access/noisy_neighbor.rs",
    "tests/tests/system/certs/files.rs",
    "tests/tests/system/certs/acme_protocol.rs",
    "tests/tests/system/console/rollout.rs",
    "tests/tests/system/console/rollout/",
    "vault/acme/",
    "vault/agent/src/assignments.rs",
    "vault/agent/src/attach.rs",
    "vault/agent/src/certificates/wire.rs",
    "vault/agent/src/handed_over_task.rs",
    "vault/agent/src/log_output.rs",
    "vault/agent/src/session.rs",
    "vault/backup/",
    "vault/compat/",
    "vault/manager/src/client/",
    "vault/manager/src/status.rs",
    "vault/raft/src/codec.rs",
    "vault/raft/src/codec/",
    "vault/raft/src/machine.rs",
    "vault/raft/src/network.rs",
    "vault/raft/src/network/",
    "vault/runner/",
    "vault/service-spec/",
    "vault/daemon/src/api.rs",
    "vault/daemon/src/api/",
];

/// The directory of the structure tests. They are exempt from these rules, because they must
/// contain the strings that they search for.
const RULES: &[&str] = &["tests/tests/structure/"];

/// Returns the lines outside `allowed` that match `is_match`.
fn matches_outside(allowed: &[&str], is_match: impl Fn(&File, &str) -> bool) -> Vec<String> {
    let files = rust_files();
    let restricted = files.iter().filter(|file| !file.is_at(allowed) && !file.is_at(RULES));
    let lines = restricted
        .flat_map(|file| file.code_lines().map(move |(number, line)| (file, number, line)));
    let matches = lines.filter(|(file, _, line)| is_match(file, line));
    matches.map(|(file, number, line)| format!("{}:{number}: {}", file.path, line.trim())).collect()
}

/// Like `matches_outside`, but ignores test code.
fn product_matches_outside(allowed: &[&str], is_match: impl Fn(&str) -> bool) -> Vec<String> {
    let files = rust_files();
    let restricted = files.iter().filter(|file| !file.is_at(allowed) && !file.is_test());
    let lines = restricted
        .flat_map(|file| file.product_lines().map(move |(number, line)| (file, number, line)));
    let matches =
        lines.filter(|(_, _, line)| !line.trim_start().starts_with("//") && is_match(line));
    matches.map(|(file, number, line)| format!("{}:{number}: {}", file.path, line.trim())).collect()
}

#[test]
fn wire_messages_are_used_only_at_the_edges() {
    let uses_proto = |line: &str| line.contains("coffer_proto");
    assert_none(
        "only the paths in EDGES may use the proto crate",
        matches_outside(EDGES, |_, line| uses_proto(line)),
    );
}

#[test]
fn unsafe_code_is_confined_to_one_product_package() {
    let forms =
        ["{", "fn ", "impl", "trait ", "extern "].map(|form| format!("{} {form}", "unsafe"));
    let attribute = format!("#[{}(", "unsafe");
    let is_unsafe = |_: &File, line: &str| {
        forms.iter().any(|form| line.contains(form)) || line.contains(&attribute)
    };
    // `tests/determinism` is for tests only. No product package may depend on it.
    let allowed = ["vault/memory/", "tests/determinism/"];
    assert_none("unsafe code belongs in vault/memory", matches_outside(&allowed, is_unsafe));
}

#[test]
fn each_program_reads_the_clock_in_one_place() {
    let call = ["SystemTime", "now"].join("::");
    let allowed = ["vault/os/src/clock.rs", "ctl/src/clock.rs"];
    assert_none("clocks", matches_outside(&allowed, |_, line| line.contains(&call)));
}

#[test]
fn each_program_generates_randomness_in_one_place() {
    let call = ["SystemRandom", "new"].join("::");
    let allowed = ["vault/os/src/entropy.rs", "ctl/src/random.rs"];
    let matches = product_matches_outside(&allowed, |line| line.contains(&call));
    assert_none("each program draws randomness in one file", matches);
}

#[test]
fn nix_is_used_only_for_calls_that_rustix_lacks() {
    let allowed = [
        "vault/os/src/address.rs",
        "vault/agent/src/volumes/observer.rs",
        "vault/daemon/src/api/dns/datagram.rs",
    ];
    let matches = product_matches_outside(&allowed, |line| line.contains("nix::"));
    let matches = matches.into_iter().filter(|line| !line.contains("unix::"));
    assert_none("nix is only for interface addresses, fanotify and IP_PKTINFO", matches.collect());
}
