//! The keys of `[[check]]`.

use super::super::form::{ANY_UNIT, INTERFACE, NAME, PATH, SOCKET, URL, USER, VOTER_IP, WORD};
use super::{HOUR, Key, Kind, Need, Table, text, time};

/// The keys that say what to check. A check has exactly one of them.
pub(in super::super) static KINDS: [&str; 12] = [
    "tcp",
    "http",
    "haproxy",
    "postgresql",
    "patroni",
    "unit",
    "process",
    "file",
    "interface",
    "neighbour",
    "ping",
    "run",
];

/// The roles of a Patroni member, with the path that confirms each of them.
pub(in super::super) static ROLES: [(&str, &str); 8] = [
    ("primary", "primary"),
    ("replica", "replica"),
    ("read-only", "read-only"),
    ("standby-leader", "standby-leader"),
    ("synchronous", "synchronous"),
    ("asynchronous", "asynchronous"),
    ("any", "health"),
    ("alive", "liveness"),
];

const ROLE_NAMES: [&str; 8] = [
    ROLES[0].0, ROLES[1].0, ROLES[2].0, ROLES[3].0, ROLES[4].0, ROLES[5].0, ROLES[6].0, ROLES[7].0,
];

/// `[[check]]`
pub(in super::super) static CHECK: Table = Table {
    header: "[[check]]",
    doc: "A check that runs regularly on every node and decides whether the node can serve. It \
          needs exactly one of the keys from `tcp` to `run`.",
    keys: &[
        Key {
            name: "name",
            kind: text(&NAME),
            need: Need::Optional("the kind of check and its target"),
            example: "\"writes\"",
            doc: "Unique name for the status, events and metrics.",
        },
        Key {
            name: "tcp",
            kind: text(&SOCKET),
            need: Need::Optional("none"),
            example: "\"127.0.0.1:5000\"",
            doc: "A program accepts TCP connections there. The program does not notice the check. \
                  A program that hangs is not detected, because its kernel still accepts.",
        },
        Key {
            name: "http",
            kind: text(&URL),
            need: Need::Optional("none"),
            example: "\"http://127.0.0.1:7000/health\"",
            doc: "A web server answers GET over http or https, as `status` and `body` require.",
        },
        Key {
            name: "status",
            kind: Kind::List { of: &Kind::Int { min: 100, max: 599 }, min: 1, max: 32 },
            need: Need::Optional("200 to 399"),
            example: "[200]",
            doc: "For `http`: the accepted status codes.",
        },
        Key {
            name: "body",
            kind: text(&WORD),
            need: Need::Optional("anything"),
            example: "\"ready\"",
            doc: "For `http`: a text that the first 64 KiB of the answer must contain.",
        },
        Key {
            name: "haproxy",
            kind: text(&PATH),
            need: Need::Optional("none"),
            example: "\"/run/haproxy/admin.sock\"",
            doc: "HAProxy answers on this admin socket, and has finished its first round of \
                  checks. Before that, it considers every server up.",
        },
        Key {
            name: "backend",
            kind: text(&NAME),
            need: Need::Optional("any"),
            example: "\"production\"",
            doc: "For `haproxy`: the backend that must have enough `servers`.",
        },
        Key {
            name: "servers",
            kind: Kind::Int { min: 1, max: 10_000 },
            need: Need::Default("1"),
            example: "1",
            doc: "For `haproxy` with `backend`: how many of its servers must be up.",
        },
        Key {
            name: "postgresql",
            kind: text(&SOCKET),
            need: Need::Optional("none"),
            example: "\"127.0.0.1:5000\"",
            doc: "PostgreSQL, or a pooler in front of it, answers a start-up packet. Check it \
                  through the proxy, as clients connect. Without `role` no password is needed: a \
                  request for a password counts as a good answer.",
        },
        Key {
            name: "user",
            kind: text(&USER),
            need: Need::Optional(
                "for `postgresql` postgres; for `run` vipd-commands in the package, or nobody if \
                 vipd runs as root",
            ),
            example: "\"vipd\"",
            doc: "For `postgresql`: the user in the start-up packet. For `run`: the user that runs \
                  the script. With \"root\" it keeps root's rights, but only if vipd runs as root.",
        },
        Key {
            name: "database",
            kind: text(&WORD),
            need: Need::Optional("for `postgresql` postgres"),
            example: "\"app\"",
            doc: "For `postgresql`: the database in the start-up packet.",
        },
        Key {
            name: "patroni",
            kind: Kind::List { of: &text(&URL), min: 1, max: 16 },
            need: Need::Optional("none"),
            example: "[\"http://192.168.34.124:8008\", \"http://192.168.34.136:8008\"]",
            doc: "The REST addresses of Patroni's members. At least one of them must have the \
                  `role`.",
        },
        Key {
            name: "role",
            kind: Kind::Choice(&ROLE_NAMES),
            need: Need::Optional("for `patroni` primary"),
            example: "\"replica\"",
            doc: "For `patroni`: the required role of a member. \"any\": its PostgreSQL runs. \
                  \"alive\": its Patroni runs. For `postgresql`: \"primary\" or \"replica\"; the \
                  check then logs in, without TLS, and asks the server.",
        },
        Key {
            name: "password-file",
            kind: text(&PATH),
            need: Need::Optional("none"),
            example: "\"/etc/vipd/postgresql.password\"",
            doc: "For `postgresql` with `role`: file with the password of `user`, read each time.",
        },
        Key {
            name: "unit",
            kind: text(&ANY_UNIT),
            need: Need::Optional("none"),
            example: "\"pgbouncer.service\"",
            doc: "This systemd unit is active. A change is seen at once.",
        },
        Key {
            name: "process",
            kind: text(&PATH),
            need: Need::Optional("none"),
            example: "\"/run/haproxy.pid\"",
            doc: "The process whose number is in this file exists. Its end is seen at once.",
        },
        Key {
            name: "file",
            kind: text(&PATH),
            need: Need::Optional("none"),
            example: "\"/etc/vipd/offline\"",
            doc: "This file does not exist; or, with `value`, it contains that text. It is a \
                  switch for people and programs.",
        },
        Key {
            name: "value",
            kind: text(&WORD),
            need: Need::Optional("the file must not exist"),
            example: "\"in-service\"",
            doc: "For `file`: its required content, without white space at both ends.",
        },
        Key {
            name: "interface",
            kind: text(&INTERFACE),
            need: Need::Optional("none"),
            example: "\"eth1\"",
            doc: "This network interface is up and has carrier. A change is seen at once.",
        },
        Key {
            name: "neighbour",
            kind: text(&VOTER_IP),
            need: Need::Optional("none"),
            example: "\"192.168.34.1\"",
            doc: "The host with this address on the local network answers ARP or neighbour \
                  discovery.",
        },
        Key {
            name: "ping",
            kind: text(&VOTER_IP),
            need: Need::Optional("none"),
            example: "\"192.168.35.1\"",
            doc: "This address answers ICMP echo.",
        },
        Key {
            name: "run",
            kind: Kind::List { of: &text(&WORD), min: 1, max: 64 },
            need: Need::Optional("none"),
            example: "[\"/etc/vipd/healthy\"]",
            doc: "A script ends with status 0. Write its absolute path and its arguments; there is \
                  no shell. The status shows what it prints last.",
        },
        Key {
            name: "effect",
            kind: Kind::Choice(&["disqualify", "score", "warn"]),
            need: Need::Default("\"disqualify\""),
            example: "\"score\"",
            doc: "The effect of a failure. \"disqualify\": this node must not hold the addresses \
                  if another one can. \"score\": its priority counts `weight` less. \"warn\": vipd \
                  only warns.",
        },
        Key {
            name: "weight",
            kind: Kind::Int { min: 1, max: 253 },
            need: Need::Default("10"),
            example: "20",
            doc: "For effect \"score\": how much less the node's priority counts while the check \
                  fails.",
        },
        Key {
            name: "restart-proxy",
            kind: Kind::Bool,
            need: Need::Default("false"),
            example: "true",
            doc: "Whether a failure means that the proxy has failed. Then vipd kills the proxy and \
                  starts it in place, and the check counts against the node only after \
                  `migration-threshold` failures.",
        },
        Key {
            name: "groups",
            kind: Kind::List { of: &text(&NAME), min: 1, max: 256 },
            need: Need::Optional("all"),
            example: "[\"postgres\"]",
            doc: "The groups that it concerns.",
        },
        Key {
            name: "interval",
            kind: time(100, HOUR),
            need: Need::Default("\"1s\""),
            example: "\"2s\"",
            doc: "The time from the end of a run to the start of the next one.",
        },
        Key {
            name: "fast-interval",
            kind: time(10, HOUR),
            need: Need::Optional("a fifth of `interval`"),
            example: "\"200ms\"",
            doc: "The same after a failed run, until `fall` failures in a row make the check fail, \
                  or until a run succeeds. A service that hangs is detected after `interval` + \
                  `fast-interval` x (`fall` - 1) + `timeout` x `fall`, plus or minus a tenth of \
                  the pauses.",
        },
        Key {
            name: "timeout",
            kind: time(10, HOUR),
            need: Need::Optional("three tenths of `interval`, from 100ms to 300ms; for `run` 5s"),
            example: "\"1s\"",
            doc: "The time limit of a run. After that the run has failed, and a script is killed \
                  with all its children.",
        },
        Key {
            name: "rise",
            kind: Kind::Int { min: 1, max: 100 },
            need: Need::Default("2"),
            example: "3",
            doc: "How many runs in a row must succeed before a failed check passes again.",
        },
        Key {
            name: "fall",
            kind: Kind::Int { min: 1, max: 100 },
            need: Need::Default("2"),
            example: "3",
            doc: "How many runs in a row must fail before the check fails.",
        },
    ],
};
