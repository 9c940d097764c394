# Shared by the scripts in this directory, which run at the top of the source tree.
umask 022
version=$(sed -n '/^\[workspace\.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
built=${CARGO_TARGET_DIR:-target}
architectures='amd64 arm64'
targets="$architectures client-amd64 client-arm64"
oldest_glibc=2.28
export LC_ALL=C.UTF-8
# Archives record this time instead of the current one, so the same input gives the same bytes.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

fail() {
	echo "$0: $*" >&2
	exit 1
}

# Prints the name that the kernel, Rust and rpm use for a target's architecture.
machine_of() {
	case ${1#client-} in
	amd64) echo x86_64 ;;
	arm64) echo aarch64 ;;
	*) fail "unknown target '$1': choose from $targets" ;;
	esac
}

triple_of() {
	machine=$(machine_of "$1") || exit
	case $1 in
	client-*) echo "$machine-unknown-linux-musl" ;;
	*) echo "$machine-unknown-linux-gnu" ;;
	esac
}

programs_of() {
	case $1 in
	client-*) echo coffer ;;
	*) echo coffer cofferd coffer-init ;;
	esac
}

has_std() {
	[ -d "$(rustc --print target-libdir --target "$1")" ]
}

std_source() {
	source=${RUST_SRC_PATH:-$(rustc --print sysroot)/lib/rustlib/src/rust/library}
	[ -d "$source/std" ] || fail "no standard library for $1: run 'rustup target add $1'"
	echo "$source"
}

# Prints the oldest glibc that can run these programs, based on the newest symbol they use.
glibc_of() {
	readelf --version-info "$@" 2>/dev/null | sed -n 's/.*Name: GLIBC_\(2[.0-9]*\).*/\1/p' |
		sort -V | tail -n 1
}

libraries_of() {
	readelf --dynamic "$@" 2>/dev/null | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' | sort -u
}

# check_programs TARGET DIRECTORY
# Fails unless the ELF headers show that the programs can run on the documented platforms.
check_programs() {
	for program in $(programs_of "$1"); do
		file=$2/$program
		[ -x "$file" ] || fail "$file is missing: run 'packaging/build $1'"
		readelf --file-header "$file" | grep -qi "Machine:.*$(machine_of "$1" | tr _ -)" ||
			fail "$file is not a program for ${1#client-}"
		for library in $(libraries_of "$file"); do
			case $1:$program:${library%%.so*} in
			client-* | *:coffer-init:*) fail "$file must be static, but needs $library" ;;
			*:libc | *:libm | *:libdl | *:libpthread | *:librt | *:libutil | *:ld-linux-*) ;;
			*) fail "$file needs $library, which is not part of glibc" ;;
			esac
		done
		glibc=$(glibc_of "$file")
		printf '%s\n' "$glibc" "$oldest_glibc" | sort -CV ||
			fail "$file needs glibc $glibc, but must run on $oldest_glibc"
	done
}

# Checks that the tools for packaging/assemble are installed, and that SIGNING_KEY can sign.
check_assembly() {
	for tool in cargo dpkg-deb gzip make python3 readelf rpmbuild sha256sum ssh-keygen tar; do
		command -v $tool >/dev/null || fail "$tool is not installed: see docs/how-to/release.md"
	done
	[ -n "${SIGNING_KEY:-}" ] || fail "set SIGNING_KEY to the path of the SSH key to sign with"
	echo | ssh-keygen -q -Y sign -f "$SIGNING_KEY" -n coffer-key-check >/dev/null ||
		fail "cannot sign with $SIGNING_KEY"
}

check_tag() {
	[ "$1" = "v$version" ] || fail "the tag is $1, but the version in Cargo.toml needs v$version"
}
