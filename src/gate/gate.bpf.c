// SPDX-License-Identifier: MIT OR Apache-2.0
//
// The kernel's part of the gate: a frame to or from a virtual address passes only before the
// deadline of the address's slot. scripts/gate.sh compiles this file to gate.bpf.o. Building and
// running vipd needs neither a compiler nor kernel headers.
//
// Each frame is parsed twice. First as an Ethernet frame from its first byte: for outgoing frames,
// only that is reliable, because a packet socket can set any protocol. Then from the kernel's
// network header, because tunnels have no Ethernet header. The first parse may mistake a tunneled
// packet for a frame to a virtual address, but only if somebody builds it that way; it is then
// dropped while the gate is closed.

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;

// From linux/bpf.h; the kernel guarantees these numbers and this order.
struct __sk_buff {
	u32 len, pkt_type, mark, queue_mapping, protocol, vlan_present, vlan_tci, vlan_proto;
	u32 priority, ingress_ifindex, ifindex, tc_index, cb[5], hash;
};
enum { MAP_HASH = 1, MAP_ARRAY = 2 };
enum { F_NO_PREALLOC = 1 << 0, F_MMAPABLE = 1 << 10 };
enum { START_NET = 1 };

static void *(*lookup)(void *map, const void *key) = (void *)1;
static long (*store_bytes)(struct __sk_buff *, u32 at, const void *from, u32 length, u64 flags) =
	(void *)9;
static long (*load_bytes)(const struct __sk_buff *, u32 at, void *to, u32 length) = (void *)26;
static long (*load_bytes_relative)(const struct __sk_buff *, u32 at, void *to, u32 length,
				   u32 start) = (void *)68;
static long (*route)(struct __sk_buff *, void *wanted, int size, u32 flags) = (void *)69;
static u64 (*boot_ns)(void) = (void *)125;

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))

// The loader creates a map for each symbol in the section "maps".
struct map {
	u32 type, key, value, entries, flags;
};
struct address {
	u32 word[4];
};
struct slot {
	u64 deadline; // nanoseconds of the boot clock
	u64 owner[2]; // for user space
	u64 reserved;
};
enum { SLOTS = 4096, ADDRESSES = 65536 };

SEC("maps") struct map addresses = {
	MAP_HASH, sizeof(struct address), sizeof(u32), ADDRESSES, F_NO_PREALLOC };
SEC("maps") struct map slots = {
	MAP_ARRAY, sizeof(u32), sizeof(struct slot), SLOTS, F_MMAPABLE };
// The id of this gate, and the id of the boot: for user space.
SEC("maps") struct map identity = { MAP_ARRAY, sizeof(u32), 32, 1, 0 };
// Counters for incoming and outgoing frames.
SEC("maps") struct map drops = { MAP_ARRAY, sizeof(u32), sizeof(u64), 2, 0 };

// A deadline further away than this is an error, and the slot counts as closed.
#define CAP 60000000000ULL

enum { PASS = -1, DROP = 2 }; // TCX_NEXT and TC_ACT_UNSPEC: the next program decides
enum { IN = 0, OUT = 1 };

// The result for a frame: unrelated to the gate; allowed, which includes all questions for an
// address; or dropped, because the slot is closed.
enum verdict { NOTHING = 0, LET_IN, SHUT };
// The mark of allowed frames: the packet filter drops packets for a virtual address that lack it
// (deny.rs). It replaces the packet's priority, which matters only for outgoing packets and is then
// set again.
#define PROOF 0x56495000 // the last four bits select a queue's band: 0 is the default
enum { OTHERHOST = 3 };

#define BE16(n) ((u16)__builtin_bswap16(n))
#define IPV4 BE16(0x0800)
#define ARP BE16(0x0806)
#define IPV6 BE16(0x86dd)
#define VLAN BE16(0x8100)
#define SERVICE_VLAN BE16(0x88a8)
#define TAGS 2

// struct bpf_fib_lookup, and the kernel's results.
struct route {
	u8 family, protocol;
	u16 source_port, target_port, length;
	u32 interface, flow;
	u32 source[4], target[4];
	u32 rest[4];
};
enum { FAMILY4 = 2, FAMILY6 = 10 };
enum { ROUTED = 0, NO_NEIGHBOUR = 7, TOO_LONG = 8 };

enum { ICMPV6 = 58, SOLICITATION = 135, ADVERTISEMENT = 136 };

INLINE enum verdict of_address(const struct address *key)
{
	u32 *number = lookup(&addresses, key);
	if (!number)
		return NOTHING;
	u32 index = *number;
	struct slot *slot = lookup(&slots, &index);
	if (!slot)
		return SHUT;
	// Read the deadline first: a pause before reading the clock can only close the gate too early.
	u64 deadline = *(volatile u64 *)&slot->deadline;
	u64 now = boot_ns();
	return deadline <= now || deadline - now > CAP ? SHUT : LET_IN;
}

INLINE enum verdict of_address4(u32 ip)
{
	struct address key = { { 0, 0, __builtin_bswap32(0xffff), ip } };
	return of_address(&key);
}

// Reads from the network header if `net` is set, otherwise from the beginning of the frame.
// `to` must be initialised: without CAP_PERFMON, Linux 7.3 refuses to read it otherwise.
INLINE long load(const struct __sk_buff *skb, int net, u32 at, void *to, u32 length)
{
	return net ? load_bytes_relative(skb, at, to, length, START_NET)
		   : load_bytes(skb, at, to, length);
}

INLINE enum verdict arp(const struct __sk_buff *skb, int net, u32 at, int way)
{
	struct { u16 hardware, protocol; u8 hardware_length, protocol_length; u16 operation; } head = { 0 };
	u32 sender = 0, target = 0;
	if (load(skb, net, at, &head, sizeof(head)) || head.protocol != IPV4 ||
	    head.protocol_length != 4)
		return NOTHING;
	u32 length = head.hardware_length;
	if (load(skb, net, at + 8 + length, &sender, 4) ||
	    load(skb, net, at + 12 + 2 * length, &target, 4))
		return NOTHING;
	// Allow another host's announcement of the address, so that a conflict is noticed.
	if (way == IN && sender == target)
		return LET_IN;
	return of_address4(way == IN ? target : sender);
}

INLINE enum verdict ipv6(const struct __sk_buff *skb, int net, u32 at, int way)
{
	u8 next = 0, type = 0;
	struct address source = { 0 }, key = { 0 };
	if (load(skb, net, at + 8, &source, 16) ||
	    load(skb, net, at + (way == IN ? 24 : 8), &key, 16))
		return NOTHING;
	enum verdict verdict = of_address(&key);
	if (verdict == SHUT)
		return SHUT;
	if (load(skb, net, at + 6, &next, 1) || next != ICMPV6 ||
	    load(skb, net, at + 40, &type, 1) || load(skb, net, at + 48, &key, 16))
		return verdict;
	// An outgoing solicitation without a source address claims the address (RFC 4862 5.4.2). With a
	// source address it only looks for the owner, which any client may do.
	int none = !(source.word[0] | source.word[1] | source.word[2] | source.word[3]);
	int claim = way == IN ? type == SOLICITATION
			      : type == ADVERTISEMENT || (type == SOLICITATION && none);
	if (!claim)
		return verdict;
	return of_address(&key) == SHUT ? SHUT : LET_IN;
}

// Parses the packet at `at`, of type `protocol`, after at most TAGS VLAN tags.
INLINE enum verdict packet(const struct __sk_buff *skb, int net, u32 at, u16 protocol, int way)
{
	u32 ip = 0;
#pragma clang loop unroll(full)
	for (int tag = 0; tag < TAGS; tag++) {
		if (protocol != VLAN && protocol != SERVICE_VLAN)
			break;
		if (load(skb, net, at + 2, &protocol, 2))
			return NOTHING;
		at += 4;
	}
	if (protocol == IPV4)
		return load(skb, net, at + (way == IN ? 16 : 12), &ip, 4) ? NOTHING : of_address4(ip);
	if (protocol == ARP)
		return arp(skb, net, at, way);
	if (protocol == IPV6)
		return ipv6(skb, net, at, way);
	return NOTHING;
}

// Whether this host only forwards the packet between a client and the holder of the address. The
// routing table tells: packets for this host's own addresses are not forwarded.
INLINE int is_forwarded(struct __sk_buff *skb, int way)
{
	struct route wanted = { 0 };
	if (way == OUT && !skb->ingress_ifindex)
		return 0;
	// For an outgoing packet, look up the route back to its source.
	wanted.interface = way == IN ? skb->ifindex : skb->ingress_ifindex;
	void *near = way == IN ? &wanted.target : &wanted.source;
	void *far = way == IN ? &wanted.source : &wanted.target;
	if (skb->protocol == IPV4) {
		wanted.family = FAMILY4;
		if (load(skb, 1, 12, far, 4) || load(skb, 1, 16, near, 4))
			return 0;
	} else if (skb->protocol == IPV6) {
		wanted.family = FAMILY6;
		if (load(skb, 1, 8, far, 16) || load(skb, 1, 24, near, 16))
			return 0;
	} else {
		return 0;
	}
	long answer = route(skb, &wanted, sizeof(wanted), 0);
	return answer == ROUTED || answer == NO_NEIGHBOUR || answer == TOO_LONG;
}

INLINE int judge(struct __sk_buff *skb, int way)
{
	u16 protocol = 0;
	enum verdict frame = NOTHING;
	if (!load(skb, 0, 12, &protocol, 2))
		frame = packet(skb, 0, 14, protocol, way);
	enum verdict net = frame == SHUT ? SHUT : packet(skb, 1, 0, skb->protocol, way);
	if (net != SHUT || is_forwarded(skb, way)) {
		if (way == IN && (frame || net))
			skb->priority = PROOF;
		return PASS;
	}
	u32 key = way;
	u64 *count = lookup(&drops, &key);
	if (count)
		__sync_fetch_and_add(count, 1);
	return DROP;
}

SEC("classifier/in") int vipd_in(struct __sk_buff *skb)
{
	// Frames for other hosts, received for a bridge or in promiscuous mode, do not matter here.
	if (skb->pkt_type == OTHERHOST)
		return PASS;
	return judge(skb, IN);
}

SEC("classifier/out") int vipd_out(struct __sk_buff *skb)
{
	return judge(skb, OUT);
}

// Never attached. It tells user space the time that the programs read.
SEC("classifier/clock") int vipd_clock(struct __sk_buff *skb)
{
	u64 now = boot_ns();
	return store_bytes(skb, 16, &now, sizeof(now), 0) ? DROP : 0;
}

SEC("license") char its_license[] = "Dual MIT/GPL";
