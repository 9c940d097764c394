# make                  builds the programs; this takes several minutes
# sudo make install     copies them to /usr/local, with man pages, completions, recipes and units
# sudo make uninstall   removes these files, and lists what remains
# make deb              builds a package for Debian and Ubuntu
# make image            builds a container image of a dedicated manager and the client
# make release          builds and signs all release files; see docs/how-to/release.md
# make site             builds the documentation site in target/site; needs Python 3.11 and pip
# make bench            compares Coffer with OpenBao, as root; see docs/notes/performance.md
#
# PREFIX=/usr           installs there instead of /usr/local
# DESTDIR=DIR           is prepended to every path, for packaging
# ARCH=arm64            cross-compiles for amd64 or arm64. First run
#                       rustup target add aarch64-unknown-linux-gnu, and
#                       apt install gcc-aarch64-linux-gnu
# PROGRAMS=DIR          installs the programs in DIR instead of the release build
# LICENSES=FILES        also installs these license texts, for packaging

PREFIX = /usr/local

# The Debian architectures of this machine and of the target, and the Rust target when they differ.
own := $(shell dpkg --print-architecture 2>/dev/null)
ARCH = $(own)
triple_amd64 = x86_64-unknown-linux-gnu
triple_arm64 = aarch64-unknown-linux-gnu
TARGET = $(if $(filter-out $(own),$(ARCH)),$(or $(triple_$(ARCH)),$(error ARCH must be amd64 or arm64, not $(ARCH))))

# Naming the packages leaves out the features that only tests need (see Cargo.toml).
shipped = --package coffer-ctl --package coffer-daemon --features coffer-memory/jemalloc
cross = $(if $(TARGET),--target $(TARGET) --config 'target.$(TARGET).linker="$(subst -unknown,,$(TARGET))-gcc"')
built = $(or $(CARGO_TARGET_DIR),target)
PROGRAMS = $(built)/$(if $(TARGET),$(TARGET)/)release
# Native builds of the programs, which generate the man pages and completions.
NATIVE = $(if $(TARGET),$(built)/debug,$(PROGRAMS))

bin = $(DESTDIR)$(PREFIX)/bin
man = $(DESTDIR)$(PREFIX)/share/man
bash = $(DESTDIR)$(PREFIX)/share/bash-completion/completions/coffer
# Debian's zsh uses a different directory under /usr; see packaging/deb.
ZSHDIR = $(PREFIX)/share/zsh/site-functions
zsh = $(DESTDIR)$(ZSHDIR)/_coffer
fish = $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/coffer.fish
# systemd looks for units and groups only under these two prefixes.
systemd = $(DESTDIR)$(if $(filter /usr /usr/local,$(PREFIX)),$(PREFIX)/lib,/etc)
units = $(systemd)/systemd/system
group = $(systemd)/sysusers.d/coffer.conf
recipes = $(DESTDIR)$(PREFIX)/share/coffer/recipes
settings = $(DESTDIR)/etc/default/coffer

.PHONY: build install uninstall deb image release site bench
.ONESHELL:
.SHELLFLAGS = -ec

build:
	cargo build --release --locked $(shipped) $(cross)
	cargo rustc --release --locked --package coffer-init $(cross) -- -C target-feature=+crt-static
	$(if $(TARGET),cargo build --locked)

install:
	@[ -x "$(PROGRAMS)/cofferd" ] || { echo "$(PROGRAMS) does not contain cofferd: run 'make' first" >&2; exit 1; }
	made=$$(mktemp -d)
	trap 'rm -rf "$$made"' EXIT
	packaging/pages "$(NATIVE)" "$$made"
	for unit in packaging/*.service; do sed 's|/usr/local|$(PREFIX)|' $$unit >"$$made/$${unit##*/}"; done
	install -D -m 755 -t "$(bin)" "$(PROGRAMS)/coffer" "$(PROGRAMS)/cofferd"
	[ ! -e "$(PROGRAMS)/coffer-init" ] || install -m 755 -t "$(bin)" "$(PROGRAMS)/coffer-init"
	install -D -m 644 -t "$(man)/man1" "$$made"/*.1
	install -D -m 644 -t "$(man)/man8" "$$made/cofferd.8"
	install -D -m 644 "$$made/bash" "$(bash)"
	install -D -m 644 "$$made/zsh" "$(zsh)"
	install -D -m 644 "$$made/fish" "$(fish)"
	install -D -m 644 -t "$(units)" "$$made"/*.service
	install -D -m 644 packaging/coffer.sysusers "$(group)"
	install -D -m 755 -t "$(recipes)" $(filter-out %.sh,$(wildcard packaging/recipes/*))
	install -m 644 -t "$(recipes)" packaging/recipes/*.sh
	$(if $(LICENSES),install -D -m 644 -t "$(DESTDIR)$(PREFIX)/share/licenses/coffer" $(LICENSES))
	[ -e "$(settings)" ] || install -D -m 644 packaging/coffer.default "$(settings)"

uninstall:
	@for unit in coffer coffer-manager; do
		if [ -z "$(DESTDIR)" ] && { systemctl -q is-active $$unit || systemctl -q is-enabled $$unit; } 2>/dev/null; then
			echo "coffer is in use. Stop it and the tasks on this node first: systemctl disable --now $$unit" >&2
			exit 1
		fi
	done
	rm -f "$(bin)/coffer" "$(bin)/cofferd" "$(bin)/coffer-init" "$(man)/man8/cofferd.8" "$(bash)" "$(zsh)" "$(fish)" "$(group)"
	rm -f "$(units)/coffer.service" "$(units)/coffer-manager.service"
	for recipe in packaging/recipes/*; do rm -f "$(recipes)/$${recipe##*/}"; done
	rmdir "$(recipes)" "$(DESTDIR)$(PREFIX)/share/coffer" 2>/dev/null || true
	# Remove only the pages that some version of Coffer generated.
	grep -lsZ '^.." Written by coffer man' "$(man)"/man1/coffer*.1 | xargs -0r rm -f
	! cmp -s packaging/coffer.default "$(settings)" || rm "$(settings)"
	[ ! -e "$(settings)" ] || echo "$(settings) was kept because it contains your settings"
	[ ! -e "$(DESTDIR)/var/lib/coffer" ] ||
		echo "$(DESTDIR)/var/lib/coffer was kept because it may hold the only copy of this node's keys and secrets"
	! grep -qs '^coffer:' "$(DESTDIR)/etc/group" || echo "the coffer group was kept; to remove it, run: groupdel coffer"
	! grep -qs '^coffer-manager:' "$(DESTDIR)/etc/passwd" || echo "the coffer-manager user was kept; to remove it, run: userdel coffer-manager"

deb: build
	@packaging/deb "$(ARCH)" "$(built)" PROGRAMS="$(PROGRAMS)" NATIVE="$(NATIVE)"

image: build
	@packaging/image "$(PROGRAMS)" "$(built)/coffer-image.tar"

release:
	@packaging/release

site:
	@packaging/site/build

bench:
	tests/bench/compare $(if $(filter command,$(origin PROGRAMS)),--programs "$(PROGRAMS)") \
		$(if $(CLIENTS),--clients "$(CLIENTS)") $(BENCH)
