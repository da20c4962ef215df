// SPDX-License-Identifier: MIT OR Apache-2.0
//
// The kernel's part of the gate: a frame to or from a virtual address passes only before the
// deadline of the address's slot. scripts/gate.sh compiles this file to gate.bpf.o. Building and
// running vipd needs neither a compiler nor kernel headers.
//
// A plain IP packet that may pass costs one search for its address: see `passes_at_once`.
//
// Any other frame is parsed twice. First as an Ethernet frame from its first byte: for outgoing
// frames, only that is reliable, because a packet socket can set any protocol. Then from the kernel's
// network header, because tunnels have no Ethernet header. The first parse may mistake a tunneled
// packet for a frame to a virtual address, but only if somebody builds it that way; it may then be
// dropped while the gate is closed.
//
// A virtual MAC address needs no interface of its own. While its slot is open, frames to it count as
// frames to this host, and ARP, neighbour discovery and adverts name it instead of the interface's
// address. While the slot is closed, frames to and from it are dropped.
//
// The stack is written in a special way. The verifier remembers a value that is stored at the
// beginning of a slot of 8 bytes. Without CAP_PERFMON, many kernels up to 6.12 then refuse a
// shorter write to that slot, even by a helper; which values count differs between them. So the
// program always writes whole slots, and helpers write only to the second half of one that is used
// for nothing else. A test in object.rs checks the instructions. The kernel also puts a barrier
// against speculation after the first write to a slot, so the short way uses few of them.

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;
typedef long long s64;

// From linux/bpf.h; the kernel guarantees these numbers and this order.
struct __sk_buff {
	u32 len, pkt_type, mark, queue_mapping, protocol, vlan_present, vlan_tci, vlan_proto;
	u32 priority, ingress_ifindex, ifindex, tc_index, cb[5], hash;
};
enum { MAP_HASH = 1, MAP_ARRAY = 2 };
enum { F_NO_PREALLOC = 1 << 0, F_MMAPABLE = 1 << 10 };
enum { START_NET = 1 };

static void *(*lookup)(void *map, const volatile void *key) = (void *)1;
static long (*store_bytes)(struct __sk_buff *, u32 at, const void *from, u32 length, u64 flags) =
	(void *)9;
static long (*replace_in_checksum)(struct __sk_buff *, u32 at, u64 from, u64 to, u64 length) =
	(void *)11;
static long (*load_bytes)(const struct __sk_buff *, u32 at, void *to, u32 length) = (void *)26;
static long (*change_type)(struct __sk_buff *, u32 type) = (void *)32;
static long (*load_bytes_relative)(const struct __sk_buff *, u32 at, void *to, u32 length,
				   u32 start) = (void *)68;
static long (*route)(struct __sk_buff *, volatile void *wanted, int size, u32 flags) = (void *)69;
static u64 (*boot_ns)(void) = (void *)125;
// These read from the frame without the stack, and return numbers in the order of the host. If the
// frame is too short, they end the program and let it pass, so check its length first.
u64 frame_u8(void *skb, u64 at) asm("llvm.bpf.load.byte");
u64 frame_u16(void *skb, u64 at) asm("llvm.bpf.load.half");
u64 frame_u32(void *skb, u64 at) asm("llvm.bpf.load.word");

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))

// The loader creates a map for each symbol in the section "maps".
struct map {
	u32 type, key, value, entries, flags;
};
struct address {
	u64 half[2];
};
struct slot {
	u64 deadline; // nanoseconds of the boot clock
	u64 owner[2]; // for user space
	u64 router; // for a virtual MAC address: the interface in the upper half, and the VRID
};
// A further bit of `router`: the addresses of the slot may have a drain (drain.bpf.h).
enum { HAS_DRAIN = 1 << 8 };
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
enum { HOST = 0, OTHERHOST = 3 };

#define BE16(n) ((u16)__builtin_bswap16(n))
#define IPV4 BE16(0x0800)
#define ARP BE16(0x0806)
#define IPV6 BE16(0x86dd)
#define VLAN BE16(0x8100)
#define SERVICE_VLAN BE16(0x88a8)
#define TAGS 2

// struct bpf_fib_lookup, and the kernel's results. Each of the first two numbers has room for
// further fields, which stay 0.
struct route {
	u64 family, interface;
	struct address source, target;
	u64 rest[2];
};
enum { FAMILY4 = 2, FAMILY6 = 10 };
enum { ROUTED = 0, NO_NEIGHBOUR = 7, TOO_LONG = 8 };

enum { VRRP = 112, ICMPV6 = 58, SOLICITATION = 135, ADVERTISEMENT = 136 };

// A frame, and where helpers put the bytes that are read from it.
struct reader {
	struct __sk_buff *skb;
	u32 *word;
	// Whether offsets count from the network header, or from the beginning of the frame.
	int net;
	// Collects `router` of the slots that the frame concerns.
	u64 *routers;
};

// Looks up an element of an array. Its key is the lower half of `index`.
INLINE void *element(struct map *map, u64 index)
{
	volatile u64 key = index;
	return lookup(map, &key);
}

// Looks up the number of the slot of an address.
INLINE u32 *slot_number(struct address address)
{
	volatile u64 key[2];
	key[0] = address.half[0];
	key[1] = address.half[1];
	return lookup(&addresses, key);
}

INLINE int is_open(const volatile u64 *until)
{
	// Read the deadline first: a pause before reading the clock can only close the gate too early.
	u64 deadline = *until;
	u64 now = boot_ns();
	return deadline > now && deadline - now <= CAP;
}

INLINE enum verdict of_address(struct address address, u64 *routers)
{
	u32 *number = slot_number(address);
	if (!number)
		return NOTHING;
	struct slot *slot = lookup(&slots, number);
	if (!slot)
		return SHUT;
	if (routers)
		*routers |= slot->router;
	return is_open(&slot->deadline) ? LET_IN : SHUT;
}

INLINE struct address mapped(u64 ip)
{
	return (struct address){ { 0, ip << 32 | __builtin_bswap32(0xffff) } };
}

INLINE enum verdict of_address4(u64 ip, u64 *routers)
{
	return of_address(mapped(ip), routers);
}

// Reads 1, 2 or 4 bytes, in the order of the frame. Negative if the frame is too short.
INLINE s64 load(struct reader from, u32 at, u32 length)
{
	if (from.net ? load_bytes_relative(from.skb, at, from.word, length, START_NET)
		     : load_bytes(from.skb, at, from.word, length))
		return -1;
	return *from.word & ((1ULL << 8 * length) - 1);
}

// Reads an IPv6 address. Returns whether the frame is long enough.
INLINE int load_address(struct reader from, u32 at, struct address *to)
{
#pragma clang loop unroll(full)
	for (int half = 0; half < 2; half++) {
		s64 low = load(from, at + 8 * half, 4);
		if (low < 0)
			return 0;
		s64 high = load(from, at + 8 * half + 4, 4);
		if (high < 0)
			return 0;
		to->half[half] = (u64)high << 32 | low;
	}
	return 1;
}

INLINE enum verdict arp(struct reader from, u32 at, int way)
{
	// The protocol, the length of a hardware address, and the length of a protocol address.
	s64 head = load(from, at + 2, 4);
	if (head < 0 || (u16)head != IPV4 || head >> 24 != 4)
		return NOTHING;
	u32 length = (u8)(head >> 16);
	s64 sender = load(from, at + 8 + length, 4);
	if (sender < 0)
		return NOTHING;
	s64 target = load(from, at + 12 + 2 * length, 4);
	if (target < 0)
		return NOTHING;
	// Allow another host's announcement of the address, so that a conflict is noticed.
	if (way == IN && sender == target)
		return LET_IN;
	return of_address4(way == IN ? target : sender, from.routers);
}

INLINE enum verdict ipv6(struct reader from, u32 at, int way)
{
	struct address own, target;
	if (!load_address(from, at + (way == IN ? 24 : 8), &own))
		return NOTHING;
	enum verdict verdict = of_address(own, from.routers);
	if (verdict == SHUT || load(from, at + 6, 1) != ICMPV6)
		return verdict;
	s64 type = load(from, at + 40, 1);
	// An outgoing solicitation without a source address claims the address (RFC 4862 5.4.2). With a
	// source address it only looks for the owner, which any client may do.
	int none = !(own.half[0] | own.half[1]);
	int claim = way == IN ? type == SOLICITATION
			      : type == ADVERTISEMENT || (type == SOLICITATION && none);
	if (!claim || !load_address(from, at + 48, &target))
		return verdict;
	return of_address(target, 0) == SHUT ? SHUT : LET_IN;
}

// Parses the packet at `at`, of type `protocol`, after at most TAGS VLAN tags.
INLINE enum verdict packet(struct reader from, u32 at, s64 protocol, int way)
{
#pragma clang loop unroll(full)
	for (int tag = 0; tag < TAGS; tag++) {
		if (protocol != VLAN && protocol != SERVICE_VLAN)
			break;
		protocol = load(from, at + 2, 2);
		at += 4;
	}
	if (protocol == IPV4) {
		s64 ip = load(from, at + (way == IN ? 16 : 12), 4);
		return ip < 0 ? NOTHING : of_address4(ip, from.routers);
	}
	if (protocol == ARP)
		return arp(from, at, way);
	if (protocol == IPV6)
		return ipv6(from, at, way);
	return NOTHING;
}

// Whether this host only forwards the packet between a client and the holder of the address. The
// routing table tells: packets for this host's own addresses are not forwarded.
INLINE int is_forwarded(struct reader net, int way)
{
	struct __sk_buff *skb = net.skb;
	struct address source = { 0 }, target = { 0 };
	volatile struct route wanted;
	if (way == OUT && !skb->ingress_ifindex)
		return 0;
	// For an outgoing packet, look up the route back to its source.
	struct address *near = way == IN ? &target : &source;
	struct address *far = way == IN ? &source : &target;
	if (skb->protocol == IPV4) {
		s64 first = load(net, 12, 4), second = load(net, 16, 4);
		if (first < 0 || second < 0)
			return 0;
		wanted.family = FAMILY4;
		far->half[0] = first;
		near->half[0] = second;
	} else if (skb->protocol == IPV6) {
		if (!load_address(net, 8, far) || !load_address(net, 24, near))
			return 0;
		wanted.family = FAMILY6;
	} else {
		return 0;
	}
	wanted.interface = way == IN ? skb->ifindex : skb->ingress_ifindex;
#pragma clang loop unroll(full)
	for (int half = 0; half < 2; half++) {
		wanted.source.half[half] = source.half[half];
		wanted.target.half[half] = target.half[half];
		wanted.rest[half] = 0;
	}
	long answer = route(skb, &wanted, sizeof(wanted), 0);
	return answer == ROUTED || answer == NO_NEIGHBOUR || answer == TOO_LONG;
}

// A virtual MAC address is 00-00-5E-00-family-VRID. A `mac` is its last four bytes, as `load` reads
// them.
enum { MAC_FAMILY4 = 1, MAC_FAMILY6 = 2 };
#define MAC(family, vrid) (0x5e | (family) << 16 | (u64)(u8)(vrid) << 24)
// Offsets in a frame.
enum { TO = 0, FROM = 6, TYPE = 12, NET = 14, ND = NET + 40 };

// Its entry is an address of 100::/64 with the interface: see config/virtual_mac.rs.
INLINE enum verdict of_mac(struct __sk_buff *skb, u64 mac)
{
	return of_address((struct address){ { 1, mac << 32 | __builtin_bswap32(skb->ifindex) } }, 0);
}

INLINE enum verdict of_mac_at(struct reader frame, u32 at)
{
	// A frame with a tag belongs to another link.
	if (frame.skb->vlan_present || load(frame, at, 2))
		return NOTHING;
	s64 mac = load(frame, at + 2, 4);
	return mac < 0 || (u16)mac != 0x5e ? NOTHING : of_mac(frame.skb, mac);
}

// The virtual MAC address of an IP address on this interface; 0 if it has none.
INLINE u64 mac_of(struct __sk_buff *skb, struct address address, u64 family)
{
	u32 *number = slot_number(address);
	if (!number)
		return 0;
	struct slot *slot = lookup(&slots, number);
	if (!slot)
		return 0;
	u64 router = slot->router;
	return router >> 32 == skb->ifindex ? MAC(family, router) : 0;
}

INLINE void store_mac(struct __sk_buff *skb, u32 at, u64 mac)
{
	volatile u64 bytes = mac << 16;
	store_bytes(skb, at, (const void *)&bytes, 6, 0);
}

// Makes a virtual MAC address the source of the frame, if this host may use it. Returns whether.
INLINE int send_from(struct __sk_buff *skb, u64 mac)
{
	if (!mac || of_mac(skb, mac) != LET_IN)
		return 0;
	store_mac(skb, FROM, mac);
	return 1;
}

INLINE void virtual_arp(struct reader frame)
{
	enum { SENDER_MAC = NET + 8, SENDER = NET + 14, TARGET_MAC = NET + 18, TARGET = NET + 24 };
	if (load(frame, NET + 2, 4) != (IPV4 | 6 << 16 | 4 << 24))
		return;
	s64 sender = load(frame, SENDER, 4);
	if (sender < 0)
		return;
	u64 mac = mac_of(frame.skb, mapped(sender), MAC_FAMILY4);
	if (!send_from(frame.skb, mac))
		return;
	store_mac(frame.skb, SENDER_MAC, mac);
	if (load(frame, TARGET, 4) == sender)
		store_mac(frame.skb, TARGET_MAC, mac);
}

// An advertisement names the MAC address of its target, and a solicitation that of its source.
// Linux and vipd put that into the first option.
INLINE void virtual_discovery(struct reader frame)
{
	enum { CHECKSUM = ND + 2, TARGET = ND + 8, OPTION = ND + 24, VALUE = OPTION + 2 };
	struct address address;
	s64 type = load(frame, ND, 1);
	if (type != ADVERTISEMENT && type != SOLICITATION)
		return;
	if (!load_address(frame, type == ADVERTISEMENT ? TARGET : NET + 8, &address))
		return;
	u64 mac = mac_of(frame.skb, address, MAC_FAMILY6);
	if (!send_from(frame.skb, mac))
		return;
	if (load(frame, OPTION, 2) != (type == ADVERTISEMENT ? BE16(0x0201) : BE16(0x0101)))
		return;
	s64 first = load(frame, VALUE, 2), rest = load(frame, VALUE + 2, 4);
	if (first < 0 || rest < 0)
		return;
	replace_in_checksum(frame.skb, CHECKSUM, first, 0, 2);
	replace_in_checksum(frame.skb, CHECKSUM, rest, mac, 4);
	store_mac(frame.skb, VALUE, mac);
}

// Puts the virtual MAC address into an outgoing frame that speaks for a virtual router.
INLINE void use_virtual_mac(struct reader frame)
{
	if (frame.skb->vlan_present)
		return;
	s64 type = load(frame, TYPE, 2);
	if (type == ARP) {
		virtual_arp(frame);
	} else if (type == IPV4) {
		if (load(frame, NET + 9, 1) == VRRP)
			send_from(frame.skb, MAC(MAC_FAMILY4, load(frame, NET + 21, 1)));
	} else if (type == IPV6) {
		s64 next = load(frame, NET + 6, 1);
		if (next == VRRP)
			send_from(frame.skb, MAC(MAC_FAMILY6, load(frame, NET + 41, 1)));
		else if (next == ICMPV6)
			virtual_discovery(frame);
	}
}

#include "drain.bpf.h"

INLINE int drop(int way)
{
	u64 *count = element(&drops, way);
	if (count)
		__sync_fetch_and_add(count, 1);
	return DROP;
}

// Whether an outgoing frame has an Ethernet header of this type, and no virtual MAC address.
INLINE int has_plain_header(struct __sk_buff *skb, u16 type, u32 length)
{
	return skb->len >= length && frame_u16(skb, TYPE) == BE16(type) &&
	       frame_u32(skb, FROM) != 0x5e00;
}

// Whether the packets of an address need no closer look: it has no slot, or an open one.
INLINE int admit(struct __sk_buff *skb, int way, const volatile u64 *address)
{
	u32 *number = lookup(&addresses, address);
	if (!number)
		return 1;
	struct slot *slot = lookup(&slots, number);
	if (!slot || slot->router & HAS_DRAIN || !is_open(&slot->deadline))
		return 0;
	if (way == IN)
		skb->priority = PROOF;
	return 1;
}

// Reads four bytes of the IP header. An incoming packet is what the kernel takes it for. For an
// outgoing one, the result is negative unless both parses find the same bytes.
INLINE s64 load_agreed(struct reader net, int way, u32 at)
{
	if (load_bytes_relative(net.skb, at, net.word, 4, START_NET))
		return -1;
	if (way == OUT && __builtin_bswap32(frame_u32(net.skb, NET + at)) != *(volatile u32 *)net.word)
		return -1;
	return *net.word;
}

INLINE int admit_ipv4(struct reader net, int way)
{
	struct __sk_buff *skb = net.skb;
	if (way == OUT && (!has_plain_header(skb, IPV4, NET + 20) || frame_u8(skb, NET + 9) == VRRP))
		return 0;
	s64 ip = load_agreed(net, way, way == IN ? 16 : 12);
	if (ip < 0)
		return 0;
	volatile u64 key[2];
	key[0] = 0;
	key[1] = mapped(ip).half[1];
	return admit(skb, way, key);
}

INLINE int admit_ipv6(struct reader net, int way)
{
	if (way == OUT && !has_plain_header(net.skb, IPV6, ND))
		return 0;
	s64 second = load_agreed(net, way, 4);
	u8 next = second >> 16;
	if (second < 0 || next == ICMPV6 || next == VRRP)
		return 0;
	volatile u64 key[2];
#pragma clang loop unroll(full)
	for (int half = 0; half < 2; half++) {
		u32 at = (way == IN ? 24 : 8) + 8 * half;
		s64 low = load_agreed(net, way, at);
		if (low < 0)
			return 0;
		s64 high = load_agreed(net, way, at + 4);
		if (high < 0)
			return 0;
		key[half] = (u64)high << 32 | low;
	}
	return admit(net.skb, way, key);
}

// The short way for nearly all packets. It never drops one: if in doubt, it returns 0.
INLINE int passes_at_once(struct reader net, int way)
{
	u32 protocol = net.skb->protocol;
	return protocol == IPV4 ? admit_ipv4(net, way) : protocol == IPV6 && admit_ipv6(net, way);
}

INLINE int judge(struct __sk_buff *skb, int way)
{
	// It must be initialised: without CAP_PERFMON, Linux 7.3 refuses to read it otherwise.
	struct { u32 unused, word; } __attribute__((aligned(8))) buffer;
	buffer.word = 0;
	u64 routers = 0;
	struct reader from_frame = { skb, &buffer.word, 0, &routers };
	struct reader from_net = { skb, &buffer.word, 1, 0 };
	if (way == IN && skb->pkt_type == OTHERHOST) {
		enum verdict mac = of_mac_at(from_frame, TO);
		if (mac == SHUT)
			return drop(way);
		// Frames for other hosts, received for a bridge or in promiscuous mode, do not matter.
		if (mac == NOTHING || change_type(skb, HOST))
			return PASS;
	}
	if (passes_at_once(from_net, way))
		return PASS;
	if (way == OUT && of_mac_at(from_frame, FROM) == SHUT)
		return drop(way);
	enum verdict frame = packet(from_frame, NET, load(from_frame, TYPE, 2), way);
	if (routers & HAS_DRAIN) {
		int result = judge_drain(from_frame, way, frame == SHUT);
		if (result != UNDECIDED)
			return result;
	}
	enum verdict net = frame == SHUT ? SHUT : packet(from_net, 0, (u16)skb->protocol, way);
	if (net == SHUT && !is_forwarded(from_net, way))
		return drop(way);
	if (way == OUT)
		use_virtual_mac(from_frame);
	else if (frame || net)
		skb->priority = PROOF;
	return PASS;
}

SEC("classifier/in") int vipd_in(struct __sk_buff *skb)
{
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
