# make                  builds both programs; that takes some minutes
# sudo make install     copies them to /usr/local, with man pages, completions and a unit for systemd
# sudo make uninstall   removes these files, and says what stays
# make deb              makes a package for Debian and Ubuntu
#
# PREFIX=/usr           another place than /usr/local
# DESTDIR=DIR           stands before every path, for those who make packages
# ARCH=arm64            for other machines, amd64 or arm64. Before it: rustup target add aarch64-unknown-linux-gnu, and
#                       apt install gcc-aarch64-linux-gnu
# PROGRAMS=DIR          installs these programs, not those of the release build

PREFIX = /usr/local

# What Debian calls this machine and the one that the programs are for; and what Rust calls the latter, if it is another.
own := $(shell dpkg --print-architecture 2>/dev/null)
ARCH = $(own)
triple_amd64 = x86_64-unknown-linux-gnu
triple_arm64 = aarch64-unknown-linux-gnu
TARGET = $(if $(filter-out $(own),$(ARCH)),$(or $(triple_$(ARCH)),$(error ARCH is amd64 or arm64, not $(ARCH))))

built = $(or $(CARGO_TARGET_DIR),target)
PROGRAMS = $(built)/$(if $(TARGET),$(TARGET)/)release
# Programs that run on this machine: they write man pages and completions.
NATIVE = $(if $(TARGET),$(built)/debug,$(PROGRAMS))

bin = $(DESTDIR)$(PREFIX)/bin
man = $(DESTDIR)$(PREFIX)/share/man
bash = $(DESTDIR)$(PREFIX)/share/bash-completion/completions/coffer
# Debian's zsh reads another directory below /usr: see packaging/deb.
ZSHDIR = $(PREFIX)/share/zsh/site-functions
zsh = $(DESTDIR)$(ZSHDIR)/_coffer
fish = $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/coffer.fish
# systemd reads units and groups below these two, and below no other prefix.
systemd = $(DESTDIR)$(if $(filter /usr /usr/local,$(PREFIX)),$(PREFIX)/lib,/etc)
unit = $(systemd)/systemd/system/coffer.service
group = $(systemd)/sysusers.d/coffer.conf
settings = $(DESTDIR)/etc/default/coffer

.PHONY: build install uninstall deb
.ONESHELL:
.SHELLFLAGS = -ec

build:
	cargo build --release --locked $(if $(TARGET),--target $(TARGET) \
		--config 'target.$(TARGET).linker="$(subst -unknown,,$(TARGET))-gcc"')
	$(if $(TARGET),cargo build --locked)

install:
	@[ -x "$(PROGRAMS)/cofferd" ] || { echo "$(PROGRAMS) has no programs: run 'make' first" >&2; exit 1; }
	made=$$(mktemp -d)
	trap 'rm -rf "$$made"' EXIT
	packaging/pages "$(NATIVE)" "$$made"
	sed 's|/usr/local|$(PREFIX)|' packaging/coffer.service >"$$made/unit"
	install -D -m 755 -t "$(bin)" "$(PROGRAMS)/coffer" "$(PROGRAMS)/cofferd"
	install -D -m 644 -t "$(man)/man1" "$$made"/*.1
	install -D -m 644 -t "$(man)/man8" "$$made/cofferd.8"
	install -D -m 644 "$$made/bash" "$(bash)"
	install -D -m 644 "$$made/zsh" "$(zsh)"
	install -D -m 644 "$$made/fish" "$(fish)"
	install -D -m 644 "$$made/unit" "$(unit)"
	install -D -m 644 packaging/coffer.sysusers "$(group)"
	[ -e "$(settings)" ] || install -D -m 644 packaging/coffer.default "$(settings)"

uninstall:
	@if [ -z "$(DESTDIR)" ] && { systemctl -q is-active coffer || systemctl -q is-enabled coffer; } 2>/dev/null; then
		echo "coffer is in use. End it, and the tasks of this node: systemctl disable --now coffer" >&2
		exit 1
	fi
	rm -f "$(bin)/coffer" "$(bin)/cofferd" "$(man)/man8/cofferd.8" "$(bash)" "$(zsh)" "$(fish)" "$(unit)" "$(group)"
	# Only those that are ours, from whatever version.
	grep -lsZ '^.." Written by coffer man' "$(man)"/man1/coffer*.1 | xargs -0r rm -f
	! cmp -s packaging/coffer.default "$(settings)" || rm "$(settings)"
	[ ! -e "$(settings)" ] || echo "$(settings) stays: it has your settings"
	[ ! -e "$(DESTDIR)/var/lib/coffer" ] ||
		echo "$(DESTDIR)/var/lib/coffer stays: it has keys and secrets of this node, perhaps their only copy"
	! grep -qs '^coffer:' "$(DESTDIR)/etc/group" || echo "the group coffer stays: see groupdel"

deb: build
	@packaging/deb "$(ARCH)" "$(built)" PROGRAMS="$(PROGRAMS)" NATIVE="$(NATIVE)"
