#!/bin/sh
# Installs the missing Debian packages that the tests and the demo need. None of their daemons
# starts, now or at the next boot. --list prints the packages. With names as arguments, installs only
# those.
set -eu

PACKAGES="iproute2 nftables keepalived frr haproxy tshark tcpdump iputils-ping iputils-arping \
systemd-container debootstrap dbus polkitd procps clang llvm fence-agents openipmi ipmitool \
python3-venv openssl qemu-system-x86 busybox-static cpio kmod postgresql-15 pgbouncer patroni \
python3-pysyncobj prometheus chromium fonts-dejavu-core lintian rpm"
# The units that these packages would start at boot.
UNITS="keepalived.service haproxy.service frr.service nftables.service openipmi.service \
ipmievd.service postgresql.service pgbouncer.service patroni.service \
prometheus.service prometheus-node-exporter.service"
POLICY=/usr/sbin/policy-rc.d
SAVED=$POLICY.before-vipd
MARK="# vipd: no daemon starts while the packages for its tests are installed"

if [ "${1:-}" = --list ]; then
    echo "$PACKAGES"
    exit 0
fi

[ $# -eq 0 ] || PACKAGES=$* UNITS=

installed() {
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$1" 2>/dev/null)" = installed ]
}

missing=
for package in $PACKAGES; do
    installed "$package" || missing="$missing $package"
done
[ -n "$missing" ] || exit 0

if [ "$(id -u)" -ne 0 ]; then
    echo "These packages are missing and need root to install:$missing" >&2
    echo "Run:  sudo scripts/deps.sh$missing" >&2
    exit 1
fi

# Restores the earlier policy, if there was one.
restore() {
    if [ -f "$POLICY" ] && grep -qxF "$MARK" "$POLICY"; then
        rm -f "$POLICY"
    fi
    if [ -e "$SAVED" ] || [ -L "$SAVED" ]; then
        mv -f "$SAVED" "$POLICY"
    fi
}
trap restore EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
# An earlier run that was killed may have left its policy.
restore
if [ -e "$POLICY" ] || [ -L "$POLICY" ]; then
    mv "$POLICY" "$SAVED"
fi
printf '#!/bin/sh\n%s\nexit 101\n' "$MARK" >"$POLICY"
chmod 755 "$POLICY"

# Units of packages that were installed before stay as they are.
new_units=
for unit in $UNITS; do
    package="${unit%.service}"
    [ "$package" != ipmievd ] || package=ipmitool
    [ "$package" != postgresql ] || package=postgresql-15
    installed "$package" || new_units="$new_units $unit"
done

# The tests make their own PostgreSQL clusters.
if [ $# -eq 0 ] && ! installed postgresql-15 && [ ! -e /etc/postgresql-common/createcluster.conf ]; then
    mkdir -p /etc/postgresql-common
    echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
fi

echo "Installing:$missing"
export DEBIAN_FRONTEND=noninteractive
# shellcheck disable=SC2086 # a list of words
install() { apt-get install -y -q --no-install-recommends $missing; }
if ! install; then
    apt-get update -q
    install
fi

if command -v systemctl >/dev/null; then
    for unit in $new_units; do
        # Fails if the package has no such unit.
        systemctl disable --quiet "$unit" 2>/dev/null || true
    done
fi
