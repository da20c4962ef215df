// SPDX-License-Identifier: MIT OR Apache-2.0
//
// The gate during a graceful move; gate.bpf.c includes this file, and its rules for the stack apply.
//
// The new holder passes the TCP segments of connections that it does not know on to the old host.
// The slot of the old host is closed, but lets TCP pass, except for the segment with which a client
// opens a connection. Both exceptions end at a deadline. Only Ethernet frames are considered.
//
// With source NAT, both proxies also open connections from the virtual address. The new holder gets
// all answers, and knows its own by the sequence number that they acknowledge.

struct bpf_sock {
	u32 unused[18], state;
};
enum { MAP_LRU_HASH = 9 };
enum { CURRENT_NAMESPACE = -1, TIME_WAIT = 6, LISTEN = 10 };

static long (*update)(void *map, const volatile void *key, const volatile void *value, u64 flags) =
	(void *)2;
static long (*delete)(void *map, const volatile void *key) = (void *)3;
static long (*send_copy)(struct __sk_buff *, u32 interface, u64 flags) = (void *)13;
static long (*redirect)(u32 interface, u64 flags) = (void *)23;
static long (*release_socket)(struct bpf_sock *) = (void *)86;
static struct bpf_sock *(*find_socket)(struct __sk_buff *, const volatile void *ends, u32 size,
				       u64 namespace, u64 flags) = (void *)99;

// What a drain means for one virtual address. drains.rs writes it.
struct drain {
	u64 deadline;
	u64 id;
	struct address own; // another address of this host, in the same family
	u8 macs[12]; // the destination and the source of forwarded frames
	u32 interface; // where they are forwarded; 0 on the old host
};

SEC("maps") struct map drains = { MAP_HASH, sizeof(struct address), sizeof(struct drain), 2048, 0 };
// The new holder knows most of its connections by their sockets. The first table has those whose
// socket is not there yet (SYN cookies) or not any more. The second one has those that NAT or LVS
// hands on. Short connections leave it when they end, so they do not displace idle ones.
SEC("maps") struct map recent = { MAP_LRU_HASH, sizeof(u64), sizeof(u64), 16384, 0 };
SEC("maps") struct map translated = { MAP_LRU_HASH, sizeof(u64), sizeof(u64), 16384, 0 };
enum { OPENING = 0, OPENED = 1 };

enum { ICMP = 1, TCP = 6, UNREACHABLE = 3, TOO_BIG = 2 };
enum { FIN = 1, SYN = 2, RST = 4, ACK = 16 };
enum { UNDECIDED = -2 };

// What a packet is to a drain. An ICMP error and a later fragment may belong to either host.
enum kind { OTHER, SEGMENT, SHARED, SOLICITS };

INLINE struct drain *drain_of(struct address address)
{
	volatile u64 key[2];
	key[0] = address.half[0];
	key[1] = address.half[1];
	struct drain *drain = lookup(&drains, key);
	return drain && is_open(&drain->deadline) ? drain : 0;
}

INLINE void remember(struct map *map, const volatile u64 *key, u64 state)
{
	volatile u64 value = state;
	update(map, key, &value, 0);
}

// The key in `recent` for the answer that acknowledges this number.
INLINE u64 answer_key(const struct drain *drain, u32 acknowledged)
{
	return drain->id ^ acknowledged;
}

// The new holder: notes a segment with which it opens a connection.
INLINE void expect_answer(struct reader frame, const struct drain *drain, u64 at)
{
	if ((load(frame, at + 13, 1) & (SYN | ACK)) != SYN)
		return;
	volatile u64 key = answer_key(drain, __builtin_bswap32(load(frame, at + 4, 4)) + 1);
	remember(&recent, &key, OPENING);
}

INLINE int is_expected_answer(struct reader frame, const struct drain *drain, u64 at)
{
	volatile u64 key = answer_key(drain, __builtin_bswap32(load(frame, at + 8, 4)));
	return lookup(&recent, &key) != 0;
}

// Whether a segment belongs to a connection of the new holder. `ends` is a struct bpf_sock_tuple.
INLINE int is_own(struct __sk_buff *skb, const volatile u64 *ends, u32 size, u64 id, u64 flags)
{
	u64 hash = id;
#pragma clang loop unroll(full)
	for (int word = 0; word < 5; word++) {
		hash = (hash ^ ends[word]) * 0x9e3779b97f4a7c15ULL;
		hash ^= hash >> 32;
	}
	volatile u64 key = hash;
	if ((flags & (SYN | ACK)) == SYN) {
		remember(&recent, &key, OPENING);
		return 1;
	}
	if (flags & SYN) {
		// The old host may have chosen a port that this one has used before.
		delete(&recent, &key);
		delete(&translated, &key);
	}
	if (lookup(&translated, &key)) {
		if (flags & (FIN | RST)) {
			remember(&recent, &key, OPENED);
			delete(&translated, &key);
		}
		return 1;
	}
	u64 state = LISTEN;
	struct bpf_sock *socket = find_socket(skb, ends, size, CURRENT_NAMESPACE, 0);
	if (socket) {
		state = socket->state;
		release_socket(socket);
	}
	// A socket in TIME_WAIT may be from the last time that this host was the holder.
	int has_socket = state != LISTEN && state != TIME_WAIT;
	u64 *seen = lookup(&recent, &key);
	if (!seen)
		return has_socket;
	if (*seen == OPENING && !has_socket && !(flags & (FIN | RST)))
		remember(&translated, &key, OPENED);
	*seen = OPENED;
	return 1;
}

// Linux asks for a client's MAC address in the name of the address that has a packet for it. That
// would draw the client back to the old host, so the request gets the host's own address.
INLINE int rename_arp_request(struct reader frame)
{
	enum { SENDER = NET + 14, TARGET = NET + 24 };
	s64 sender = load(frame, SENDER, 4);
	if (sender < 0 || load(frame, NET + 4, 4) != (6 | 4 << 8 | 1 << 24) ||
	    load(frame, TARGET, 4) == sender)
		return UNDECIDED;
	struct drain *drain = drain_of(mapped(sender));
	if (!drain || drain->interface)
		return UNDECIDED;
	return store_bytes(frame.skb, SENDER, (u32 *)&drain->own + 3, 4, 0) ? UNDECIDED : PASS;
}

// The same for IPv6. Without a source address, the solicitation would claim its target.
INLINE int rename_solicitation(struct reader frame, const struct drain *drain)
{
	enum { SOURCE = NET + 8, CHECKSUM = ND + 2 };
	if (!drain->own.half[0])
		return UNDECIDED;
#pragma clang loop unroll(full)
	for (int word = 0; word < 4; word++) {
		u32 new = drain->own.half[word / 2] >> word % 2 * 32;
		replace_in_checksum(frame.skb, CHECKSUM, load(frame, SOURCE + 4 * word, 4), new, 4);
	}
	return store_bytes(frame.skb, SOURCE, &drain->own, 16, 0) ? UNDECIDED : PASS;
}

// Classifies an IPv4 packet, and sets `at` to its payload.
INLINE enum kind kind_of_ipv4(struct reader frame, u64 *at)
{
	s64 first = load(frame, NET, 1), middle = load(frame, NET + 6, 4);
	if (first < 0 || middle < 0)
		return OTHER;
	*at = NET + (first & 15) * 4;
	u64 offset = BE16(middle) & 0x1fff, protocol = middle >> 24;
	// A fragment at offset 1 could carry the flags past the gate (RFC 1858).
	if (offset)
		return protocol == TCP && offset > 1 ? SHARED : OTHER;
	if (protocol == TCP)
		return SEGMENT;
	return protocol == ICMP && load(frame, *at, 1) == UNREACHABLE ? SHARED : OTHER;
}

INLINE enum kind kind_of_ipv6(struct reader frame)
{
	s64 next = load(frame, NET + 6, 1);
	if (next != ICMPV6)
		return next == TCP ? SEGMENT : OTHER;
	s64 type = load(frame, ND, 1);
	return type == TOO_BIG ? SHARED : type == SOLICITATION ? SOLICITS : OTHER;
}

// The old host: lets a packet pass its closed slot unless it would bring a new client.
INLINE int finish(struct reader frame, int way, const struct drain *drain, enum kind kind, u64 at)
{
	if (drain->interface || kind == OTHER)
		return UNDECIDED;
	if (kind == SOLICITS)
		return way == OUT ? rename_solicitation(frame, drain) : UNDECIDED;
	if (kind == SEGMENT && way == IN) {
		s64 flags = load(frame, at + 13, 1);
		if (flags < 0 || (flags & (SYN | ACK)) == SYN)
			return UNDECIDED;
	}
	if (way == IN)
		frame.skb->priority = PROOF;
	return PASS;
}

// The new holder: passes a packet for `target` on, unless it is for a connection of this host.
INLINE int pass_on(struct reader frame, const struct drain *drain, struct address target,
		   enum kind kind, u64 at)
{
	struct __sk_buff *skb = frame.skb;
	// A frame of a VLAN passes the gate again, on the interface of that VLAN.
	if (drain->interface != skb->ifindex || (skb->vlan_present && skb->vlan_tci & 0xfff))
		return UNDECIDED;
	if (kind == SHARED && !store_bytes(skb, TO, drain->macs, sizeof(drain->macs), 0))
		send_copy(skb, skb->ifindex, 0);
	if (kind != SEGMENT)
		return UNDECIDED;
	s64 flags = load(frame, at + 13, 1);
	if (flags < 0)
		return UNDECIDED;
	// Such an answer opens a connection of this host, as a client's first segment does.
	if ((flags & (SYN | ACK)) == (SYN | ACK) && is_expected_answer(frame, drain, at))
		flags = SYN;
	u64 ports = (u32)load(frame, at, 4);
	volatile u64 ends[5];
	u32 size = 12;
	if (skb->protocol == IPV4) {
		ends[0] = target.half[1] >> 32 << 32 | (u32)load(frame, NET + 12, 4);
		ends[1] = ports;
		ends[2] = 0;
		ends[3] = 0;
	} else {
		struct address source;
		if (!load_address(frame, NET + 8, &source))
			return UNDECIDED;
		ends[0] = source.half[0];
		ends[1] = source.half[1];
		ends[2] = target.half[0];
		ends[3] = target.half[1];
		size = 36;
	}
	ends[4] = ports;
	if (is_own(skb, ends, size, drain->id, flags))
		return UNDECIDED;
	// The client repeats a dropped segment, but this host would answer it with a reset.
	if (store_bytes(skb, TO, drain->macs, sizeof(drain->macs), 0))
		return DROP;
	return redirect(skb->ifindex, 0);
}

// A tunnel's packet begins with its network header. Its sender could make a SYN look like a frame
// with another segment.
INLINE int has_link_header(struct reader frame)
{
	struct reader net = { frame.skb, frame.word, 1, 0 };
	return load(frame, 0, 4) != load(net, 0, 4) || load(frame, 4, 4) != load(net, 4, 4);
}

// Decides about a frame of a slot that has a drain. With UNDECIDED, the slot decides as usual.
INLINE int judge_drain(struct reader frame, int way, int is_shut)
{
	s64 type = load(frame, TYPE, 2);
	if (type != frame.skb->protocol || !has_link_header(frame))
		return UNDECIDED;
	if (type == ARP && way == OUT && is_shut)
		return rename_arp_request(frame);
	struct address address;
	enum kind kind;
	u64 at = ND;
	if (type == IPV4) {
		address = mapped(load(frame, NET + (way == IN ? 16 : 12), 4));
		kind = kind_of_ipv4(frame, &at);
	} else if (type == IPV6 && load_address(frame, NET + (way == IN ? 24 : 8), &address)) {
		kind = kind_of_ipv6(frame);
	} else {
		return UNDECIDED;
	}
	const struct drain *drain = drain_of(address);
	if (!drain)
		return UNDECIDED;
	if (is_shut)
		return finish(frame, way, drain, kind, at);
	if (way == IN)
		return pass_on(frame, drain, address, kind, at);
	if (kind == SEGMENT)
		expect_answer(frame, drain, at);
	return UNDECIDED;
}
