#!/bin/bash
# Usage: fuzz/run.sh [SECONDS [TARGET...]]
# Runs these fuzz targets, or all, for that time (default: 60 s), on stable Rust and without cargo-fuzz.
# Exits with an error at the first crash, and leaves its input in fuzz/artifacts/TARGET/.
set -euo pipefail
cd "$(dirname "$0")"
seconds=${1:-60}
targets=("${@:2}")
[ $# -gt 1 ] || targets=(fuzz_targets/*.rs)
host=$(rustc -vV | sed -n 's/^host: //p')

# The instrumentation of cargo-fuzz without the address sanitizer, which safe Rust does not need.
# With `--target`, build scripts and macros are not instrumented.
export RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing"
cargo build --locked --release --target "$host" --bins

# Seeds: the bytes of every recorded packet,
seeds=corpus/golden
mkdir -p "$seeds"
n=0
while read -r escaped; do
    printf '%b' "$escaped" >"$seeds/$n"
    n=$((n + 1))
done < <(grep -o '_hex": "[0-9a-f]*"' ../tests/golden/vrrp.json | cut -d'"' -f3 | sed 's/../\\x&/g')
[ "$n" -gt 0 ]
# every configuration file, valid or broken,
cp ../conf/*.toml ../tests/config/*.toml ../tests/import/*.conf ../tests/import/pacemaker/*.xml "$seeds"
# the state directories of earlier releases,
for file in ../tests/stored/*/node/*; do cp "$file" "$seeds/$(tr -d ./ <<<"$file")"; done
# a certificate,
openssl req -x509 -newkey ed25519 -nodes -subj /CN=pg1 -addext subjectAltName=DNS:pg1 \
    -keyout /dev/null -outform DER -out "$seeds/certificate" 2>/dev/null
# a list and a request for the root helper,
cp ../systemd/vipd.allowed "$seeds"
echo "script root recipient=a /bin/b 'c d' @STATE" >"$seeds/script"
echo '{"unit":{"name":"haproxy.service","verb":"start"}}' >"$seeds/root"
# a request for a script,
echo '{"argv":["/bin/notify","MASTER","100"],"input":false,"user":"root",
"env":[["VIPD_GROUP","../a"],["VIPD_REASON","a (b; c)"],["VIPD_STATE_DIR","/"],
["VIPD_TEXT","a /b"],["VIPD_INCIDENTS","a:b -c ../d"]]}' >"$seeds/scripts"
# a notify script and a file of netplan,
echo 'systemctl stop nginx && pidof nginx || . /further # end' >"$seeds/notify"
printf 'eth0:\n  addresses: [@/24]\n  routes:\n  - via: @\n' >"$seeds/netplan"
# the reply to a ping,
printf '\0\0\0\0\0\0\0\0the mark' >"$seeds/ping"
# a chain and an element of nftables,
printf '\1\0\0\0\10\0\1\0nat\0\14\0\4\0\10\0\1\0\0\0\0\4\10\0\7\0nat\0' >"$seeds/chain"
printf '\1\0\0\0\24\0\3\0\20\0\1\0\14\0\1\0\10\0\1\0\300\0\2\1' >"$seeds/element"
# a file of nginx,
echo 'http { server { listen 80; server_name "a"; a_by_lua_block { b = [[}]] } } } # c' >"$seeds/nginx"
# and a table of HAProxy.
printf '# pxname,svname,status,check_status,type,\nb,s,UP 1/2,"* L4OK",2,\n' >"$seeds/haproxy"
echo '{"listing":{"ports":{"g":["192.0.2.1:80"]}},"backends":{"c":{"b":{"servers":{"s":"up"}}}}}' >"$seeds/offer"

for source in "${targets[@]}"; do
    target=$(basename "$source" .rs)
    time=$seconds
    # This target needs at least a minute.
    if [ "$target" = core ] && [ "$time" -lt 60 ]; then time=60; fi
    mkdir -p "corpus/$target" "artifacts/$target"
    echo "== $target, $time s"
    "target/$host/release/$target" -max_total_time="$time" -timeout=5 -max_len=8192 \
        -print_final_stats=1 -artifact_prefix="artifacts/$target/" "corpus/$target" "$seeds"
done
