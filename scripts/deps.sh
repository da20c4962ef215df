#!/bin/sh
# Installs those of the given Debian packages that are missing: deps.sh PACKAGE...
# It never removes a package, and none of the new daemons starts, now or at the next boot.
set -eu
cd "$(dirname "$0")/.."

# The units that packages would start at boot, each after its package.
UNITS="keepalived:keepalived haproxy:haproxy frr:frr nftables:nftables openipmi:openipmi \
ipmitool:ipmievd postgresql-15:postgresql pgbouncer:pgbouncer patroni:patroni prometheus:prometheus \
gobgpd:gobgpd bird2:bird"
# Debian's QEMU cannot be installed beside parts of another version, such as qemu-utils from the
# backports. Then it is unpacked here, where the tests look, too.
QEMU=qemu-system-x86
QEMU_DIR=target/qemu/emulator
NO_CLUSTER=/etc/postgresql-common/createcluster.d/vipd-tests.conf
POLICY=/usr/sbin/policy-rc.d
SAVED=$POLICY.before-vipd
MARK="# vipd: no daemon starts while the packages for its tests are installed"

installed() {
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$1" 2>/dev/null)" = installed ]
}

missing=
for package; do
    [ "$package" != $QEMU ] || [ ! -d $QEMU_DIR ] || continue
    installed "$package" || missing="$missing $package"
done
[ -n "$missing" ] || exit 0

if ! command -v apt-get >/dev/null; then
    echo "This system has no apt-get. Make sure that it has the programs of these Debian packages:$missing" >&2
    exit 0
fi
if [ "$(id -u)" -ne 0 ]; then
    echo "These packages are missing and need root to install:$missing" >&2
    echo "Run:  sudo scripts/deps.sh$missing" >&2
    exit 1
fi

# Removes the settings for the installation, and restores the earlier policy, if there was one.
restore() {
    rm -f "$NO_CLUSTER"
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
for pair in $UNITS; do
    case "$missing " in *" ${pair%:*} "*) new_units="$new_units ${pair#*:}.service" ;; esac
done

# The tests make their own PostgreSQL clusters.
case "$missing " in *" postgresql-15 "*)
    mkdir -p "${NO_CLUSTER%/*}"
    echo 'create_main_cluster = false' >"$NO_CLUSTER"
    ;;
esac

# The packages that apt would install (Inst) or remove (Remv): planned ACTION PACKAGE...
planned() {
    action=$1
    shift
    LC_ALL=C apt-get install --simulate --no-install-recommends "$@" 2>/dev/null |
        sed -n "s/^$action \([^ ]*\).*/\1/p" | tr '\n' ' '
}

unpack_qemu() {
    rm -rf $QEMU_DIR.partial
    mkdir -p $QEMU_DIR.partial/usr/share
    (
        cd $QEMU_DIR.partial
        apt-get download -q -o APT::Sandbox::User=root "$@"
        for file in *.deb; do dpkg -x "$file" . && rm "$file"; done
        # QEMU looks for its firmware relative to itself.
        ln -s /usr/share/seabios usr/share/seabios
    ) || return 1
    mv $QEMU_DIR.partial $QEMU_DIR
}

# shellcheck disable=SC2086 # lists of words
install() {
    wanted=
    unpacked=
    for package in $missing; do
        if [ "$package" != $QEMU ] || [ -z "$(planned Remv $QEMU)" ]; then
            wanted="$wanted $package"
            continue
        fi
        for part in $(planned Inst $QEMU); do
            case $part in qemu-*) unpacked="$unpacked $part" ;; *) wanted="$wanted $part" ;; esac
        done
    done
    removed=$(planned Remv $wanted)
    if [ -n "$removed" ]; then
        echo "Nothing was installed: to install$wanted, apt would remove ${removed% }." >&2
        echo "Resolve that conflict yourself, or use another machine." >&2
        exit 1
    fi
    apt-get install -y -q --no-install-recommends --no-remove $wanted || return 1
    [ -z "$unpacked" ] || unpack_qemu $unpacked
}

echo "Installing:$missing"
export DEBIAN_FRONTEND=noninteractive
# A fresh system has no package lists, and old lists name files that are gone.
# shellcheck disable=SC2086 # a list of words
if ! apt-cache show $missing >/dev/null 2>&1 || ! install; then
    apt-get update -q
    install
fi

if command -v systemctl >/dev/null; then
    for unit in $new_units; do
        # Fails if the package has no such unit.
        systemctl disable --quiet "$unit" 2>/dev/null || true
    done
fi
