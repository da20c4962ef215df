//! What the backups find when they ask for an address as a client does.

use std::net::IpAddr;

use vipd_formats::wire::peer::client_probe::{ClosedAddress, Finding, Reach, Sighting};
use vipd_formats::wire::peer::notice::Reply;

use super::{Name, Words, error, info, warn};

/// How many closed ports a warning names.
const NAMED_PORTS: usize = 8;

/// A finding of the client probe.
pub enum Probe<'a> {
    /// The holder does not answer `backups`.
    Unanswered {
        holder: &'a str,
        backups: &'a [&'a str],
        worst: Sighting,
        port: Option<u16>,
        outcome: Outcome,
        virtual_mac: bool,
    },
    /// This host counts as unfit.
    Unreachable {
        why: &'a str,
        virtual_mac: bool,
    },
    /// Ports of the proxy that reply worse on `node` than on `open_on`.
    PortsClosed {
        node: &'a str,
        ports: Vec<u16>,
        only_ipv6: bool,
        reply: Reply,
        open_on: &'a str,
        holds: bool,
    },
    /// The watched port is closed on one address of the holder, or in one family.
    AddressClosed {
        holder: &'a str,
        closed: ClosedAddress,
        port: u16,
    },
    InDoubt,
    Unheard {
        interface: &'a str,
    },
}

/// What follows from a missing answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All backups that can judge agree.
    Agreed,
    /// The same, but they cannot tell the holder.
    AgreedUntold,
    /// They agree that the port is closed, but no other host has it open either.
    Shared,
    /// The holder has had a new client on that port since.
    OpenToClients,
    /// That port has had clients only on other addresses.
    Unused,
    /// Another backup gets answers.
    Disputed,
    /// Neither.
    Open,
}

impl From<Probe<'_>> for Words {
    fn from(fact: Probe<'_>) -> Self {
        match fact {
            Probe::Unanswered { holder, backups, worst, port, outcome, virtual_mac } => {
                unanswered(holder, &backups.join(" and "), (worst, port), outcome, virtual_mac)
                    .about(holder)
            }
            Probe::Unreachable { why, virtual_mac } => error(
                Name::CutOffFromClients,
                why,
                "This host holds the addresses only if no other can",
                format!(
                    "Check its switch port and its firewall{}. `vipctl cleanup` then ends this at once",
                    mac_advice(virtual_mac)
                ),
            ),
            Probe::PortsClosed { node, ports, only_ipv6, reply, open_on, holds } => {
                ports_closed(node, (&ports, only_ipv6), reply, open_on, holds).about(node)
            }
            Probe::AddressClosed { holder, closed, port } => {
                address_closed(holder, closed, port).about(holder).subject(&port.to_string())
            }
            Probe::InDoubt => info(
                Name::PreemptionWaits,
                "this host does not take the addresses back by itself, because they did not answer \
                 when they were here. After the repair, run `vipctl cleanup`",
            ),
            Probe::Unheard { interface } => info(
                Name::PreemptionWaits,
                format!("this host does not preempt until the others hear it on {interface}"),
            ),
        }
    }
}

fn ports_closed(
    node: &str,
    (ports, only_ipv6): (&[u16], bool),
    reply: Reply,
    open_on: &str,
    holds: bool,
) -> Words {
    let noun = if ports.len() == 1 { "port" } else { "ports" };
    let more = ports.len().saturating_sub(NAMED_PORTS);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let ports: Vec<_> = ports.iter().take(NAMED_PORTS).map(u16::to_string).collect();
    let family = if only_ipv6 { " over IPv6" } else { "" };
    let effect = if holds {
        "Clients probably cannot connect there".to_owned()
    } else {
        format!("If {node} takes over, clients cannot connect there")
    };
    let suspect = if reply == Reply::Nothing { "firewall" } else { "proxy configuration" };

    warn(
        Name::PortClosed,
        format!(
            "TCP {noun} {}{more} can be reached{family} on {open_on}, but not on {node}",
            ports.join(", ")
        ),
        effect,
        format!("Compare the {suspect} of {node} with that of {open_on}"),
    )
    .subject(&ports.join(" "))
}

fn address_closed(holder: &str, closed: ClosedAddress, port: u16) -> Words {
    let address = closed.address;
    if closed.refuses {
        return warn(
            Name::PortClosed,
            format!(
                "{address} on {holder} refuses connections to TCP port {port}, which it used to accept"
            ),
            "The clients of that address get errors, and nothing moves",
            format!(
                "Let the proxy on {holder} listen there again. If that service has ended, restart vipd on \
                 the backups"
            ),
        );
    }

    let (silent, open) = if address.is_ipv4() { ("IPv4", "IPv6") } else { ("IPv6", "IPv4") };
    warn(
        Name::PortClosed,
        format!(
            "{address} on {holder} does not answer on TCP port {port}, which is open over {open}"
        ),
        format!("{silent} clients probably cannot connect, and nothing moves"),
        format!(
            "Open that port for {silent} in the firewall of {holder}, also for the other hosts"
        ),
    )
}

fn unanswered(
    holder: &str,
    backups: &str,
    (worst, port): (Sighting, Option<u16>),
    outcome: Outcome,
    virtual_mac: bool,
) -> Words {
    let (name, address) = (Name::AddressUnanswered, worst.address);
    let what = format!(
        "{address} on {holder} does not answer {backups}: {}",
        missing(address, worst.reach, port)
    );
    let step = match (outcome, worst.finding, worst.reach) {
        (Outcome::Disputed, ..) | (_, Finding::Alone, Reach::Nothing) => {
            format!("Check the network between {backups} and {holder}")
        }
        (_, _, Reach::Nothing) => {
            format!("Check the switch port and the VLAN of {holder}")
        }
        (_, _, Reach::Ip) => {
            format!(
                "Check whether the proxy on {holder} is full, or its firewall drops that port or limits \
                 connections, and that it listens on {address}"
            )
        }
        _ => format!("Check the firewall and the routes of {holder}"),
    };
    // A port that drops only the frames to that MAC address still lets ARP be answered.
    let step = step + mac_advice(virtual_mac && worst.reach < Reach::Ip);
    match outcome {
        Outcome::Agreed => {
            error(name, what, "Clients get no answer until a healthy host takes over", step)
        }
        Outcome::AgreedUntold => error(
            name,
            what,
            "Clients get no answer, and nothing moves: without a `secret`, the holder is not told",
            step,
        ),
        Outcome::Shared => warn(
            name,
            what,
            "That port is closed on every host, so nothing moves",
            "Open it, or name the port of your clients in the check",
        ),
        Outcome::OpenToClients => warn(
            name,
            what,
            "Clients may get no answer. Nothing moves, because one of them got through after that port \
             had first fallen silent",
            format!(
                "Check that the firewall of {holder} admits all clients and {backups}, and look for a ban \
                 or a limit on connections"
            ),
        ),
        Outcome::Unused => warn(
            name,
            what,
            "No client has used that port on this address, and a move would cut those of the others, so \
             nothing moves",
            step,
        ),
        Outcome::Disputed => {
            warn(name, what, "Another backup gets answers, so nothing moves", step)
        }
        Outcome::Open => {
            let doubt = doubt(worst, holder).map(|why| format!(", but nothing moves: {why}"));
            warn(
                name,
                what,
                format!("Clients may get no answer{}", doubt.unwrap_or_default()),
                step,
            )
        }
    }
}

fn mac_advice(virtual_mac: bool) -> &'static str {
    if virtual_mac {
        ". With `virtual-mac`, the switch or the hypervisor must allow a second MAC address there"
    } else {
        ""
    }
}

/// Why a backup cannot judge although an answer is missing.
fn doubt(seen: Sighting, holder: &str) -> Option<String> {
    match seen.finding {
        Finding::NeverAnswered if seen.reach == Reach::Ip => Some(format!(
            "that port has never answered on {holder}, or is still open on another address"
        )),
        Finding::NeverAnswered => Some(format!("{holder} has never answered that")),
        Finding::Alone => Some("no third machine answers on that network".to_owned()),
        Finding::CannotAsk
        | Finding::CutOff
        | Finding::Waiting
        | Finding::Answered
        | Finding::Lost => None,
    }
}

fn neighbour_protocol(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ARP" } else { "neighbour discovery" }
}

fn tcp(port: Option<u16>) -> String {
    port.map_or_else(|| "TCP".to_owned(), |port| format!("TCP port {port}"))
}

/// Which answer is missing.
fn missing(address: IpAddr, reach: Reach, port: Option<u16>) -> String {
    let (neighbour, tcp) = (neighbour_protocol(address), tcp(port));
    match reach {
        Reach::Nothing => format!("no answer to {neighbour}"),
        Reach::Neighbour => format!("it answers {neighbour}, but neither ping nor {tcp}"),
        Reach::Ip | Reach::Port => format!("it answers ping, but not {tcp}"),
    }
}

/// Why a holder counts itself as unfit.
pub fn client_fault(loss: Sighting, port: Option<u16>, judges: &[&str]) -> String {
    let Sighting { address, reach, .. } = loss;
    format!("{address} did not answer {}: {}", judges.join(" and "), missing(address, reach, port))
}

/// Why a holder that has never been reached counts itself as unfit.
pub fn never_reached(port: u16) -> String {
    format!("neither a client nor a backup has reached TCP port {port} since the takeover")
}

/// The same if the backups have not even found its address.
pub fn never_found(address: IpAddr) -> String {
    format!(
        "nobody has reached {address} since the takeover: {}",
        missing(address, Reach::Nothing, None)
    )
}

/// Why a backup counts itself as unfit.
pub fn cut_off(interface: &str) -> String {
    format!("no other machine answers on {interface}, the clients' network")
}

/// What one backup finds, or why it cannot judge.
pub fn sighting(seen: Sighting, holder: &str, port: Option<u16>) -> String {
    let Sighting { finding, reach, address, .. } = seen;
    let (neighbour, tcp) = (neighbour_protocol(address), tcp(port));
    match (finding, reach) {
        (Finding::CannotAsk, _) => {
            "cannot judge: its interface is missing, is down or does not use ARP".to_owned()
        }
        (Finding::CutOff, _) => "cannot judge: it is cut off from the clients' network".to_owned(),
        (Finding::Waiting, _) => "cannot judge yet: it waits for the first answers".to_owned(),
        (Finding::Answered, Reach::Port) => format!("{holder} answers {neighbour} and {tcp}"),
        (Finding::Answered, Reach::Ip) => {
            format!("{holder} answers {neighbour} and ping; {tcp} has never been open to it")
        }
        (Finding::Answered, Reach::Neighbour | Reach::Nothing) => format!(
            "{holder} answers {neighbour}. Cannot judge more: neither ping nor {tcp} was ever \
             answered"
        ),
        (Finding::NeverAnswered | Finding::Alone | Finding::Lost, _) => {
            let doubt = doubt(seen, holder).map(|why| format!(". Cannot judge: {why}"));
            format!("{address}: {}{}", missing(address, reach, port), doubt.unwrap_or_default())
        }
    }
}

/// Why nothing is known of a backup.
pub fn no_sighting(has_channel: bool) -> &'static str {
    if has_channel {
        "no report: it is silent, is starting, or runs a vipd that does not ask"
    } else {
        "no report: the nodes have no `secret`, so they tell each other nothing"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_virtual_mac_address_is_named_unless_ping_reaches_it() {
        for (finding, reach, is_named) in [
            (Finding::Alone, Reach::Nothing, true),
            (Finding::NeverAnswered, Reach::Neighbour, true),
            (Finding::Lost, Reach::Ip, false),
        ] {
            let address = [192, 0, 2, 85].into();
            let worst = Sighting { group: 0, holder: 0, finding, reach, address };
            let words = unanswered("hap1", "hap2", (worst, None), Outcome::Open, true);
            assert_eq!(format!("{words:?}").contains("`virtual-mac`"), is_named, "{words:?}");
        }
    }
}
