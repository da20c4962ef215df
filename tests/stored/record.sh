#!/bin/bash
# Usage (root): tests/stored/record.sh DIRECTORY_OF_THE_PROGRAMS tests/stored/RELEASE
# Lets a release write its state directories, and copies them unchanged. Everything runs in
# namespaces of its own, with an invented machine id and boot id, and ends with this script.
set -euo pipefail
if [ $$ != 1 ]; then
    mkdir "$2"
    exec timeout -s KILL 170 unshare --mount --net --uts --pid --kill-child --mount-proc \
        env -i "PATH=$(realpath "$1"):/usr/sbin:/usr/bin" "$(realpath "$0")" "$(realpath "$2")"
fi
out=$1
mount -t tmpfs -o mode=755 lab /run
cd /run
hostname lab
echo 0123456789abcdef0123456789abcdef >machine-id
echo 01234567-89ab-cdef-0123-456789abcdef >boot-id
mount --bind machine-id /etc/machine-id
mount --bind boot-id /proc/sys/kernel/random/boot_id
(umask 077 && echo 000102030405060708090a0b0c0d0e0f >secret)
trap 'tail -n 15 /run/*/log' ERR

has() { grep -q -- "$2" <<<"$("$1" --help)"; }
ctl() { vipctl --runtime-dir "/run/$1/run" "${@:2}"; }
await() { for _ in $(seq 150); do "$@" &>/dev/null && return; sleep 0.2; done; false; }
serves() { ip -n hap1 address | grep -q 192.0.2.85; }
declare -A pid
start() {
    local more=(--gate-dir "/run/$1/gate")
    if [ "$1" = tie ]; then more=(--witness); fi
    if has vipd --cache-dir; then more+=(--cache-dir "/run/$1/cache"); fi
    ip netns exec "$1" vipd --config "/run/$1/vipd.toml" --node "$1" --runtime-dir "/run/$1/run" \
        --state-dir "/run/$1/state" "${more[@]}" &>>"$1/log" &
    pid[$1]=$!
}

# Four nodes, whose power is a file, and a witness.
ip link add switch up type bridge
printf '[cluster]\nname = "lb"\nsecret = "/run/secret"\nport = 8112\nlease = "2s"\n' >vipd.toml
n=0
for host in hap1 hap2 hap3 hap4 tie; do
    n=$((n + 1))
    mkdir -p $host/{gate,cache}
    mount -t bpf bpf $host/gate
    ip netns add $host
    ip link add $host up master switch type veth peer eth0 netns $host
    ip -n $host -batch - <<<"link set lo up"$'\n'"link set eth0 up"$'\n'"address add 192.0.2.$n/24 dev eth0"
    printf on >$host/power
    if [ $host = tie ]; then echo '[[witness]]'; else echo '[[node]]'; fi
    printf 'name = "%s"\naddress = "192.0.2.%s"\n' $host $n
    [ $host = tie ] || echo "fence = { agent = \"fence_dummy\", status-file = \"/run/$host/power\" }"
done >>vipd.toml
cat >>vipd.toml <<END
[[group]]
name = "web"
vrid = 85
addresses = ["192.0.2.85/24"]
proxy = { command = ["/bin/sleep", "1000"], run = "always" }
END
for host in hap1 hap2 hap3 hap4 tie; do cp vipd.toml $host && start $host; done
await grep -q . hap1/state/record hap1/state/confirmed -s

# Decisions of every kind, moves, a failure of the proxy, and a power cut.
await ctl hap1 cleanup web
for host in hap2 hap3 hap4; do ctl hap1 standby $host --reason "new disk"; done
await serves
ctl hap1 resume hap2
await ctl hap1 move web hap2
await ctl hap1 move web hap1
ctl hap1 ban web hap2 --for 7d --reason "slow network"
kill -KILL "$(pgrep -P "${pid[hap1]}" sleep)"
await grep -q web hap1/state/failures
ctl hap1 fence hap3 --yes
kill -KILL "${pid[hap3]}"
await grep -q fence-done hap1/state/fencing
ctl hap1 maintenance on web --for 2h --reason "upgrade"

if has vipctl '^  apply'; then
    # A node is removed. Then a node that is off gets another address.
    sed -zE 's/..node..\nname = "hap4"(\n[^\n]*){2}\n//' vipd.toml >new.toml
    ctl hap1 apply new.toml --yes
    await test -e hap4/state/removed
    await test -e tie/state/lb/applied
    sed -i 's/192.0.2.3"/192.0.2.13"/' new.toml
    await ctl hap1 apply new.toml --yes
    await grep -q 192.0.2.13 tie/state/lb/applied
    # hap2 ends in the middle of an apply.
    echo 'preempt = false' >>new.toml
    ctl hap2 apply new.toml --yes &
    until [ -e hap2/state/applying ]; do :; done
    kill -KILL "${pid[hap2]}"
fi
# A node that is stopped lends its vote.
kill -TERM "${pid[hap1]}"
wait "${pid[hap1]}" || true
kill -KILL -1

cp -r hap1/state "$out/node"
cp -r tie/state/lb "$out/witness"
if has vipctl '^  apply'; then
    cp -r hap1/cache "$out/node-cache"
    cp -r hap2/state "$out/interrupted"
    cp -r hap4/state "$out/removed"
fi
