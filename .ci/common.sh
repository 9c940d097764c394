# Functions for the scripts that run tests. Source this file from the root of the source tree.
# shellcheck shell=bash

target=${CARGO_TARGET_DIR:-$PWD/target}
export CARGO_TERM_COLOR=never PATH=$PATH:$target/downloads/nextest/bin

# The scripts share one build, which is lightly optimized, and has the allocator of a release and the
# planted bugs (docs/notes/faults.md).
workspace=(--workspace --locked --features coffer-memory/jemalloc)
planted=(--features coffer-tests/planted)

# The areas of `.ci/interop`, with the programs that each one downloads.
areas() {
  cat <<'END'
ansible         Ansible and Debian 13
certificates    nginx, HAProxy, Redis, GnuTLS, NSS, CFSSL, lego, Pebble and scanners
console         Chromium, Playwright and axe
consul          Consul, py-consul, Traefik, Prometheus, Docker Engine, Compose and OpenBao
databases       PostgreSQL, MariaDB and Redis
docker          Docker Engine, Compose, docker-py and bollard
guides          the ACME, Consul and Vault clients, databases and unlock tools that the guides use
infrastructure  nginx, HAProxy, tinyproxy, OpenSSL 4, rsyslog, Prometheus, Kubernetes and Nomad
packaging       cargo-deny, actionlint and lintian
podman          Debian 13, with its Podman and Docker Engine
site            Zensical, Chromium and Playwright
unlock          swtpm, Tang, clevis and systemd
vault           OpenBao, hvac, Ansible, node-vault and OpenTofu
END
}

step() { printf '\n== %s (at %ss)\n' "$1" "$SECONDS"; }

# Says what a run will do to this machine, and stops now if it cannot. $1 lists its downloads.
announce() {
  fold -s -w 100 <<END
This downloads into $target/downloads: $1. It adds cargo-nextest and common programs such as curl \
if they are missing. tests/downloads and the tests pin the versions.

It runs these programs as root, in private mount, process and network namespaces. It installs \
nothing, and removes its temporary files and control groups when it ends or is interrupted. The \
kernel may load modules, such as bridge, veth and overlay.
END
  .ci/sandbox --check
}

# Builds all tiers, and sets `ignored`.
build() {
  step 'build'
  # The packaging tests also read the crates of other platforms.
  cargo fetch --locked --quiet
  cargo nextest --version >/dev/null 2>&1 ||
    cargo install --locked --root "$target/downloads/nextest" cargo-nextest@0.9.155
  cargo test "${workspace[@]}" "${planted[@]}" --profile ci --no-run --quiet && list_ignored_tests
}

# Sets `ignored` to the tests that `cargo test` ignores, as lines of "NAME ... ignored, REASON". With
# `--bench`, the harness reports each test without running it.
list_ignored_tests() {
  local output
  output=$(cargo test "${workspace[@]}" "${planted[@]}" --profile ci --tests -- \
    --bench --ignored 2>&1) || { echo "$output" >&2 && return 1; }
  ignored=$(grep -oP '^test \K.* \.\.\. ignored.*' <<<"$output")
}

# Prints a nextest filter for the tests whose reason ends with "run .ci/" and this regular expression.
tests_of() {
  sed -nE "s#^(\S+) .*: run \.ci/($1)\$#test(=\1) or#p" <<<"$ignored" | tr '\n' ' '
  echo 'none()'
}

# Fails if a test command selects no test, which the harness would report as a success. The command
# must end with arguments for the harness.
require_tests() {
  local listed
  listed=$("$@" --list) || return
  grep -q ': test$' <<<"$listed" || { echo "this selects no test: $*" >&2 && return 1; }
}

# Runs a test command that selects its tests by name.
run_selected() { require_tests "$@" && "$@"; }

# Runs the tests that match a nextest filter, and then lists the slowest and the failures.
run_tests() {
  local log=$target/ci/last-run.log status=0
  .ci/sandbox cargo nextest run "${workspace[@]}" "${planted[@]}" --cargo-profile ci --offline \
    --run-ignored all --no-tests fail --hide-progress-bar --filterset "$1" 2>&1 |
    tee "$log" || status=$?
  step 'the twenty slowest tests'
  sed -nE 's/^ +(PASS|LEAK|FAIL) \[ *([0-9]+)\.[0-9]+s\] +(\([ 0-9/]+\) )?/\2 s  /p' "$log" |
    sort -urk 1,1n -k 3 | tail -n 20 | tac
  if [ $status -ne 0 ]; then
    # Repeat the messages, because pages of daemon logs follow each of them.
    step 'why the tests failed'
    grep -A 2 -m 10 "^ *thread '.* panicked at" "$log" | cut -c -300 || true
  fi
  return $status
}
