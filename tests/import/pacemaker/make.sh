#!/bin/sh
# Makes the CIBs in this directory with the real pcs and crm. No cluster needs to run, but the packages
# pcs, crmsh, pacemaker, pacemaker-cli-utils, resource-agents and fence-agents must be installed.
set -eu
cd "$(dirname "$0")"

begin() { # FILE NODE...
    export CIB_file="$PWD/$1"
    cibadmin --empty >"$CIB_file"
    shift
    id=0
    for name; do
        id=$((id + 1))
        cibadmin --create --scope nodes --xml-text "<node id=\"$id\" uname=\"$name\"/>"
    done
}
p() { pcs -f "$CIB_file" "$@"; }

begin fenced.xml lb1 lb2 lb3
p resource defaults update resource-stickiness=10
p resource create vip ocf:heartbeat:IPaddr2 ip=192.0.2.100 cidr_netmask=24 nic=eth0 iflabel=web
p resource create pooler systemd:pgbouncer --force
p resource create proxy systemd:haproxy op start timeout=45s meta migration-threshold=2 failure-timeout=5min --force
p resource group add front vip pooler proxy
p constraint location front prefers lb2=100
p constraint location front avoids lb3
for n in 1 2 3; do
    p stonith create "bmc$n" fence_ipmilan ip="10.0.0.$n" username=admin password=quince lanplus=1 pcmk_host_list="lb$n"
done
p stonith create pdu fence_apc ip=10.0.0.9 username=apc password=medlar pcmk_host_map='lb1:1,2;lb2:3;lb3:4' pcmk_off_timeout=30
for n in 1 2 3; do
    p stonith level add 1 "lb$n" "bmc$n" --force
    p stonith level add 2 "lb$n" pdu --force
done
p alert create id=log path=/usr/local/bin/alert
p alert recipient add log value=/var/log/alerts

begin clones.xml lb1 lb2
crm --force configure <<'END'
property stonith-enabled=false no-quorum-policy=ignore
primitive one IPaddr2 params ip=192.0.2.101 cidr_netmask=255.255.255.0
primitive two IPaddr2 params ip=192.0.2.102
primitive web systemd:nginx meta migration-threshold=0
primitive gateway ocf:pacemaker:ping params host_list=192.0.2.254
clone webs web
clone gateways gateway
colocation one-with-web inf: one webs
colocation two-with-web inf: two webs
colocation apart -100: one two
order web-first Mandatory: webs one
location connected one rule -inf: not_defined pingd or pingd lte 0
location home one 50: lb1
rsc_defaults resource-stickiness=100
commit
END

begin storage.xml lb1 lb2
p property set stonith-enabled=false
p resource create files ocf:heartbeat:Filesystem device=/dev/vdb directory=/srv fstype=ext4
p resource create nfs-address ocf:heartbeat:IPaddr2 ip=192.0.2.103
p resource create free-address ocf:heartbeat:IPaddr2 ip=192.0.2.104
p constraint colocation add nfs-address with files
