//! `vipctl init`: writes the first configuration and its key.

mod alerts;
pub(super) mod own;
mod watch;

use std::fmt::Write as _;
use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;

use crate::cli::{self, Common, InitArgs, exit};
use crate::config;
use crate::ctl::failure::{Failure, cannot, cannot_write};
use crate::ctl::keygen::give_to_daemon;
use crate::ctl::node::{is_public, store_config};
use crate::ctl::terminal::{print, stdout_color};
use crate::ctl::{mail, runtime};
use crate::io::check::{ProbeError, Prober};
use crate::io::net::adverts;
use crate::io::state::secret;

use own::Own;

/// How long to listen for existing virtual routers.
const LISTEN: Duration = Duration::from_millis(1200);
/// How long another machine may take to say that it has the address.
const ARP_LIMIT: Duration = Duration::from_millis(500);

/// The times of a new file, each with a comment that states the trade.
struct Times {
    lease: &'static str,
    lease_comment: &'static str,
    interval: &'static str,
    interval_comment: &'static str,
}

const PATIENT: Times = Times {
    lease: config::times::PATIENT_LEASE,
    lease_comment: "\
# The lease rides out a pause of 2 s, but clients wait about 3 s when the holder dies.
# With \"220ms\" they wait 0.2 s, and a pause of the holder of that length cuts their connections.",
    interval: config::times::PATIENT_INTERVAL,
    interval_comment: "\
# This rides out a pause of 2 s, but clients wait about 3 s when the holder dies.
# With \"100ms\" they wait 0.3 s, and a pause of the holder of that length cuts their connections.",
};

const FAST: Times = Times {
    lease: "220ms",
    lease_comment: "\
# Clients wait 0.2 s when the holder dies, but a pause of that length cuts their connections, too.
# A lease of \"3s\" rides out a pause of 2 s, and replaces a dead holder after about 3 s.",
    interval: "100ms",
    interval_comment: "\
# Clients wait 0.3 s when the holder dies, but a pause of that length cuts their connections, too.
# An interval of \"1s\" rides out a pause of 2 s, and replaces a dead holder after about 3 s.",
};

const GRACEFUL: &str = "\
# After a reboot or another planned move, open connections have this long to finish on the old host.
graceful = \"30s\"\n";

/// Writes the file and the key on this host, and prints the commands for the other hosts.
pub(super) fn init(common: &Common, args: &InitArgs) -> Result<u8, Failure> {
    let (file, key) = (args.dir.join("vipd.toml"), args.dir.join("secret"));
    refuse_second_file(common, &file)?;
    let address = match args.address {
        Some(address) => address,
        None => cli::virtual_address(&ask("Address that clients connect to:")?)
            .map_err(Failure::Usage)?,
    };
    let mine = own::all()?;
    let clients = own::for_clients(&mine, address)?;
    let me = cli::host_name().map_err(|e| Failure::Other(e.to_string()))?;
    let mut hosts = args.hosts.clone();
    if hosts.is_empty() {
        let question = "The other hosts, as NAME or NAME=ADDRESS, separated by spaces:";
        hosts = ask(question)?.split_whitespace().map(str::to_owned).collect();
    }
    let hosts = hosts.iter().filter(|host| **host != me).map(|h| other_host(h, clients, &mine));
    let mut all = hosts.collect::<Result<Vec<_>, _>>()?;
    let own = node_address(&all, &me, clients, &mine)?;
    all.retain(|(name, _)| *name != me);
    all.push((me.clone(), own.ip));
    // The order decides which node is preferred, so it must not depend on the host that runs this.
    all.sort();
    let runtime = runtime()?;
    let watch = runtime.block_on(watch::find(args.proxy.as_deref(), address, &all));
    let start = text(args, (address, clients.prefix), own, &all);
    let text = with_graceful_if_safe(&start, &(watch.lines + &alerts::hooks(&args.alert)?));
    let name = file.display().to_string();
    let (parsed, warnings) = match config::parse(&text) {
        Ok(parsed) => parsed,
        Err(mistakes) => {
            print(config::render(&mistakes, &name, &text, stdout_color(common.color)).as_bytes())?;
            return Ok(exit::FAILED);
        }
    };
    let has_key = key.exists();
    write(&file, &key, &text)?;
    let mut out = config::render(&warnings, &name, &text, stdout_color(common.color));
    let key = key.display();
    let _ = if has_key {
        writeln!(out, "wrote {name}, and kept the key in {key}\n")
    } else {
        writeln!(out, "wrote {name} and {key}\n")
    };
    let _ = writeln!(out, "{}", watch.report);
    out.extend(runtime.block_on(other_owner(address)));
    if own.interface != clients.interface {
        let _ = writeln!(
            out,
            "The hosts talk to each other on {}, and clients come on {}. Each host puts {address} \
             on the card that has an address in its network.\n",
            own.interface, clients.interface
        );
    }
    out.extend(runtime.block_on(silent_hosts(&all, own)));
    print(out.as_bytes())?;

    mail::allow(&parsed, args.yes)?;
    print((next_steps(&args.dir, &all, &me) + &alert_steps(&parsed, &text)).as_bytes())?;
    Ok(exit::OK)
}

fn refuse_second_file(common: &Common, file: &Path) -> Result<(), Failure> {
    if file.exists() {
        return Err(Failure::Other(format!(
            "{} already exists. Edit it, or move it away first",
            file.display()
        )));
    }
    if file == Path::new(cli::CONFIG_FILE) && UnixStream::connect(common.socket()).is_ok() {
        return Err(Failure::Other(format!(
            "vipd already runs on this host, but {} is missing. Copy it from another host",
            file.display()
        )));
    }
    Ok(())
}

/// Asks the user. Fails without a terminal.
fn ask(question: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() {
        let text = "arguments are missing: add --address ADDRESS and the other hosts. See `vipctl \
                    init --help`";
        return Err(Failure::Usage(text.to_owned()));
    }
    print(format!("{question} ").as_bytes())?;
    io::stdout().flush().map_err(Failure::Output)?;
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|e| cannot("read your answer, so nothing was written", &e))?;
    Ok(answer.trim().to_owned())
}

/// The address of this host for the file: the given one, or the one in the network of the others.
fn node_address<'a>(
    hosts: &[(String, IpAddr)],
    me: &str,
    clients: &'a Own,
    mine: &'a [Own],
) -> Result<&'a Own, Failure> {
    if let Some((_, given)) = hosts.iter().find(|(name, _)| name == me) {
        return mine.iter().find(|own| own.ip == *given).ok_or_else(|| {
            Failure::Usage(format!(
                "this host does not have {given}. Correct it, or leave {me} out"
            ))
        });
    }
    let others: Vec<_> = hosts.iter().map(|(_, ip)| *ip).collect();
    if others.iter().all(|ip| clients.has(*ip)) {
        return Ok(clients);
    }
    if let Some(own) = own::beside(mine, &others) {
        return Ok(own);
    }
    // Hosts in no network of this one are behind a router.
    let near = |ip: &IpAddr| mine.iter().find(|own| own.has(*ip));
    let mut near = others.iter().filter_map(|ip| Some((ip, near(ip)?)));
    let Some((first, own)) = near.next() else { return Ok(clients) };
    match near.find(|(ip, _)| !own.has(**ip)) {
        None => Ok(own),
        Some((second, other)) => Err(Failure::Usage(format!(
            "{first} is in the network of {}, but {second} in another one, on {}. Write each host \
             as NAME=ADDRESS, with addresses of one network",
            own.interface, other.interface
        ))),
    }
}

/// Parses another host: its name, and its address if given. Otherwise the name is resolved.
fn other_host(host: &str, clients: &Own, mine: &[Own]) -> Result<(String, IpAddr), Failure> {
    if let Some((name, address)) = host.split_once('=') {
        let address = address.parse();
        let address = address.map_err(|_| {
            Failure::Usage(format!(
                "{host}: not an IP address after the `=`. Write NAME=ADDRESS, such as \
                 hap2=192.0.2.12"
            ))
        })?;
        return Ok((name.to_owned(), address));
    }
    let all = (host, 0).to_socket_addrs().map(|all| all.map(|a| a.ip()).collect::<Vec<_>>());
    let all = all.unwrap_or_default();
    let in_network = |own: &Own| all.iter().copied().find(|ip| own.has(*ip));
    let near = in_network(clients).or_else(|| mine.iter().find_map(in_network));
    let near = near.ok_or_else(|| {
        Failure::Usage(format!(
            "{host} has no address in a network of this host. Write {host}=ADDRESS"
        ))
    })?;
    Ok((host.to_owned(), near))
}

fn text(
    args: &InitArgs,
    (address, prefix): (IpAddr, u8),
    own: &Own,
    hosts: &[(String, IpAddr)],
) -> String {
    let InitArgs { cluster, group, dir, .. } = args;
    let Times { lease, lease_comment, interval, interval_comment } =
        if args.fast { FAST } else { PATIENT };
    let has_lease = hosts.len() > 2;
    let comment = if has_lease {
        lease_comment
    } else {
        "# With a third host or a witness, `lease` takes the place of the group's `interval`."
    };
    let mut text = format!(
        "# All hosts have the same file. `vipctl check` explains it.\n\
         [cluster]\nname = \"{cluster}\"\nsecret = \"{}\"\n{comment}\nlease = \"{lease}\"\n",
        dir.join("secret").display()
    );
    for (name, ip) in hosts {
        let _ = writeln!(text, "\n[[node]]\nname = \"{name}\"\naddress = \"{ip}\"");
    }
    let vrid = args.vrid.unwrap_or_else(|| free_vrid(address, own));
    let _ = writeln!(
        text,
        "\n[[group]]\nname = \"{group}\"\nvrid = {vrid}\naddresses = [\"{address}/{prefix}\"]"
    );
    if !has_lease {
        let _ = writeln!(text, "{interval_comment}\ninterval = \"{interval}\"");
    }
    text
}

/// Joins two parts of a file, the first of which ends inside the group.
fn with_graceful_if_safe(start: &str, rest: &str) -> String {
    let plain = format!("{start}{rest}");
    let is_safe = config::parse(&plain)
        .is_ok_and(|(config, _)| config.groups.iter().all(|group| config.should_drain(group)));
    if is_safe { format!("{start}{GRACEFUL}{rest}") } else { plain }
}

/// A warning if another machine answers for the address.
async fn other_owner(address: IpAddr) -> Option<String> {
    let found = Prober::new(&config::Probe::Neighbour(address)).probe(ARP_LIMIT).await.ok()?;
    Some(format!(
        "warning: another machine has this address: {found}. Once vipd starts, the clients of that \
         machine come here. Correct the address in the file, or take it from that machine first.\n\n"
    ))
}

/// A warning for each other host of this network at whose address nobody answers.
async fn silent_hosts(hosts: &[(String, IpAddr)], own: &Own) -> Vec<String> {
    let ask = async |(name, ip): &(String, IpAddr)| {
        let answer = Prober::new(&config::Probe::Neighbour(*ip)).probe(ARP_LIMIT).await;
        matches!(answer, Err(ProbeError::Failed(_))).then(|| {
            format!("warning: nobody answers at {ip}. If {name} is running, correct its address in the file.\n\n")
        })
    };
    let near = hosts.iter().filter(|(_, ip)| *ip != own.ip && own.has(*ip));
    join_all(near.map(ask)).await.into_iter().flatten().collect()
}

/// Finds the number of a virtual router that is not in use in this network, preferably the last
/// byte of the address.
fn free_vrid(address: IpAddr, own: &Own) -> u8 {
    let last = match address {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => ip.octets()[15],
    };
    let index = nix::net::if_::if_nametoindex(own.interface.as_str());
    // Without the right to listen, no number is known to be in use. `vipctl doctor` finds a
    // conflict.
    let used = index.ok().and_then(|index| adverts::listen(index, LISTEN).ok()).unwrap_or_default();
    let is_free = |vrid: &u8| *vrid > 0 && !used.iter().any(|router| router.vrid.get() == *vrid);
    (last..=u8::MAX).chain(1..last).find(is_free).unwrap_or(last.max(1))
}

/// Writes the configuration, and the key, which only vipd may read.
fn write(file: &Path, key: &Path, text: &str) -> Result<(), Failure> {
    if let Some(dir) = file.parent() {
        fs::create_dir_all(dir).map_err(|e| cannot_write(dir, &e))?;
    }
    if !key.exists() {
        secret::create(key)?;
        give_to_daemon(key)?;
    }
    store_config(file, text).map_err(|e| cannot_write(file, &e))
}

/// What is left to do before alerts arrive.
fn alert_steps(config: &config::Config, text: &str) -> String {
    let mut out = String::new();
    if config.nodes.len() > 1 {
        for line in mail::lines(config) {
            let _ = writeln!(
                out,
                "\nThe other hosts need a `sendmail`, too. Allow the mail there with:\n  {}",
                mail::command(&line)
            );
        }
    }
    if !is_public(text) {
        out += "\nThe URL in vipd.toml may be a secret, so only root and the group vipd may read that file. \
                Keep its mode when you copy it.\n";
    }

    if !config.hooks.is_empty() {
        out += "\nSend a test alert from each host:\n";
        out.extend(config.hooks.iter().map(|hook| format!("  vipctl hook {}\n", hook.name)));
    }
    out
}

/// Describes the next steps.
fn next_steps(dir: &Path, hosts: &[(String, IpAddr)], me: &str) -> String {
    let others: Vec<_> = hosts.iter().filter(|(name, _)| name != me).collect();
    if crate::io::system::image::is_inside() {
        let step = if others.is_empty() {
            "Add further hosts with `vipctl node add`"
        } else {
            "Copy both files to the other hosts, the key first"
        };
        return format!("A running container now starts vipd. {step}.\n");
    }
    let mut out = "Start vipd on this host:\n  systemctl enable --now vipd\n".to_owned();
    if others.is_empty() {
        return out + "\nThere is no other host yet: if this one fails, no other takes over.\n";
    }
    let (dir, names) = (dir.display(), others.iter().map(|(name, _)| name.as_str()));
    let names = names.collect::<Vec<_>>().join(" ");
    let _ = writeln!(
        out,
        "\nCopy the file and the key to the other hosts, and start vipd there. If root can use \
         ssh:\n  for host in {names}; do tar -C {dir} -c vipd.toml secret | ssh root@$host 'tar -C \
         {dir} -xp && systemctl enable --now vipd'; done"
    );
    if others.len() == 1 {
        out += "\nIf the two hosts cannot talk to each other at all, both serve. A \
                third host that only votes prevents that: see \"Add a witness\" in hosts.md.\n";
    }
    out + "\nThen run `vipctl doctor` on each host.\n"
}
