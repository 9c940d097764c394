# Used by packaging/rpm. Keep the scriptlets consistent with those in packaging/debian.

# Package the files unchanged, and keep the result independent of the build machine and time.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: coffer
Version: %{coffer_version}
Release: 1
Summary: Secrets and PKI vault for clusters
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{coffer_glibc}
Requires(post): /usr/sbin/groupadd, /usr/sbin/useradd
Recommends: ca-certificates

%description
Coffer stores a cluster's secrets, and gives each secret only to the tasks
that were granted it. A task reads its secrets as files. When a secret is
rotated, running tasks read the new value immediately, without a restart.

Each node runs the daemon, cofferd. The command-line client is coffer.

%install
mkdir -p "%{buildroot}"
cp -a "%{_topdir}/root/." "%{buildroot}"

%pre
# The new cofferd would refuse the state of 0.10, and the programs that can save it would be gone.
if [ "$(od -An -tx1 -j8 -N2 /var/lib/coffer/cluster/disk.key 2>/dev/null)" = " 01 00" ]; then
	echo "coffer: /var/lib/coffer was written by Coffer 0.10, which this version cannot read. First run
        'coffer backup save' on a manager, stop cofferd, and move that directory aside. Then install
        this version, and run 'coffer backup restore' on one manager only. For the remaining steps,
        see 'Move from 0.10' in docs/how-to/upgrades.md." >&2
	exit 1
fi

%post
if command -v systemd-sysusers >/dev/null; then
	systemd-sysusers coffer.conf
else
	groupadd --force --system coffer
	getent passwd coffer-manager >/dev/null ||
		useradd --system --home-dir / --shell /sbin/nologin coffer-manager
fi
# The owner of the state tells which unit this host uses.
unit=coffer.service
[ "$(stat -c %%U /var/lib/coffer 2>/dev/null)" != coffer-manager ] || unit=coffer-manager.service
# The argument is the number of installed versions, which is 2 during an upgrade.
if [ "$1" = 1 ] && command -v systemctl >/dev/null; then
	systemctl --quiet enable $unit
fi

[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
if [ "$1" = 1 ]; then
	systemctl start $unit ||
		echo "coffer: cofferd did not start: see journalctl -u $unit" >&2
elif systemctl --quiet is-active $unit; then
	# A reload starts the new cofferd and keeps the tasks running. A restart would stop them.
	systemctl reload $unit ||
		echo "coffer: the new cofferd did not become ready: see journalctl -u $unit" >&2
	if coffer status --format json 2>/dev/null | grep -q '"Locked": *true'; then
		echo "coffer: this manager is now locked. Unless it unlocks automatically, run
        'coffer cluster unlock' before you upgrade the next one." >&2
	fi
fi

%preun
[ "$1" = 0 ] || exit 0
[ ! -d /run/systemd/system ] || systemctl stop coffer.service coffer-manager.service
systemctl --quiet disable coffer.service coffer-manager.service 2>/dev/null || true

%postun
[ "$1" = 0 ] || exit 0
[ ! -d /run/systemd/system ] || systemctl daemon-reload
state=/var/lib/coffer
[ -d $state ] || exit 0
echo "coffer: $state was kept because it may hold the only copy of this node's keys and secrets.
        To delete them permanently, run: rm -rf $state" >&2

%files
%config(noreplace) /etc/default/coffer
%license /usr/share/licenses/coffer
/usr/bin/*
/usr/lib/systemd/system/coffer*.service
/usr/lib/sysusers.d/coffer.conf
/usr/share/bash-completion/completions/coffer
/usr/share/coffer
/usr/share/fish/vendor_completions.d/coffer.fish
/usr/share/man/man*/*
/usr/share/zsh/site-functions/_coffer
