//! `vipctl init`: writes the first configuration and its key.

mod alerts;
mod database;
mod network;
pub(super) mod own;
mod steps;
pub(super) mod watch;

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use vipd_formats::config;
use vipd_linux::state::secret;

use crate::cli::{self, Common, InitArgs, exit};
use crate::ctl::failure::{Failure, cannot, cannot_write};
use crate::ctl::keygen::give_to_daemon;
use crate::ctl::node::{make_directory, store_settings};
use crate::ctl::terminal::{print, stdout_color};
use crate::ctl::{firewall, mail, runtime};

use network::Network;
use own::Own;
pub(super) use steps::last_steps;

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

const GRACEFUL_COMMENT: &str = "# After a reboot or another planned move, open connections have this long to finish on the old host.";
pub(super) const GRACEFUL: &str = "graceful = \"30s\"";

/// The hosts of a new file, as seen from this one.
struct Hosts<'a> {
    me: String,
    /// This host's addresses towards the other hosts, and towards the clients.
    own: &'a Own,
    clients: &'a Own,
    nodes: Vec<(String, IpAddr)>,
    witness: Option<(String, IpAddr)>,
}

impl<'a> Hosts<'a> {
    fn new(args: &InitArgs, address: IpAddr, mine: &'a [Own]) -> Result<Self, Failure> {
        let clients = own::for_clients(mine, address)?;
        let me = cli::host_name().map_err(|e| Failure::Other(e.to_string()))?;
        let mut named = args.hosts.clone();
        if named.is_empty() {
            let question = "The other hosts, as NAME or NAME=ADDRESS, separated by spaces:";
            named = ask(question)?.split_whitespace().map(str::to_owned).collect();
        }

        let others = named.iter().filter(|host| **host != me).map(|h| other_host(h, clients, mine));
        let mut nodes = others.collect::<Result<Vec<_>, _>>()?;
        let own = node_address(&nodes, &me, clients, mine)?;
        nodes.retain(|(name, _)| *name != me);
        nodes.push((me.clone(), own.ip));
        // The order decides which node is preferred, so it must not depend on the host that runs this.
        nodes.sort();

        let witness =
            args.witness.as_ref().map(|host| other_host(host, clients, mine)).transpose()?;
        Ok(Self { me, own, clients, nodes, witness })
    }
}

/// Writes the file and the key on this host, and says what to do on the other hosts.
pub(super) fn init(common: &Common, args: &InitArgs) -> Result<u8, Failure> {
    let (file, key) = (args.dir.join("vipd.toml"), args.dir.join("secret"));
    refuse_second_file(common, &file)?;
    let address = match args.address {
        Some(address) => address,
        None => cli::virtual_address(&ask("Address that clients connect to:")?)
            .map_err(Failure::Usage)?,
    };
    let mine = own::all()?;
    let hosts = Hosts::new(args, address, &mine)?;

    let runtime = runtime()?;
    if let Some(name) = &args.proxy {
        runtime.block_on(watch::refuse_empty_unit(name)).map_err(Failure::Other)?;
    }
    let network = Network::listen(&hosts, address);
    let watch = runtime.block_on(watch::find(args.proxy.as_deref(), address, &hosts.nodes));
    let start = text(args, address, args.vrid.unwrap_or_else(|| network.free_vrid()), &hosts);
    let role_check = database::role_check(args.primary.as_deref())?;
    let text =
        with_graceful_if_safe(&start, &(watch.lines + &role_check + &alerts::hooks(&args.alert)?));
    let name = file.display().to_string();
    let (parsed, warnings) = match config::parse(&text) {
        Ok(parsed) => parsed,
        Err(mistakes) => {
            print(config::render(&mistakes, &name, &text, stdout_color(common.color)).as_bytes())?;
            return Ok(exit::FAILED);
        }
    };
    runtime.block_on(database::refuse_blind_file(args, &parsed, address))?;
    let remarks = runtime.block_on(network.examine(&parsed, args.start))?;

    // Whoever breaks off at this question can simply begin again.
    mail::allow(&parsed, args.yes)?;

    let has_key = key.exists();
    write(&file, &key, &text)?;
    let mut out = config::render(&warnings, &name, &text, stdout_color(common.color));
    let key = key.display();
    let _ = if has_key {
        writeln!(out, "wrote {name}, and kept the key in {key}\n")
    } else {
        writeln!(out, "wrote {name} and {key}\n")
    };
    let setting = watch.binds_floating.map(|unit| steps::allow_bind(&file, &unit, address));
    print(format!("{out}{}{}\n{remarks}", watch.report, setting.unwrap_or_default()).as_bytes())?;
    print(runtime.block_on(super::doctor::host_warnings(&parsed, &hosts.me)).as_bytes())?;
    print(runtime.block_on(firewall::advice(&parsed, &hosts.me)).as_bytes())?;

    let steps = if args.start {
        runtime.block_on(steps::start(common, &parsed, &hosts))?
    } else {
        steps::by_hand(&args.dir, &parsed, &hosts)
    };
    print((steps + &last_steps(&parsed, &hosts.me)).as_bytes())?;
    Ok(exit::OK)
}

fn refuse_second_file(common: &Common, file: &Path) -> Result<(), Failure> {
    if file.exists() {
        return Err(Failure::Other(format!(
            "{} already exists. Edit it, or move it away first. To complete an interrupted `vipctl init \
             --start`, run `systemctl enable --now vipd`, and `vipctl node add NAME ADDRESS` for each \
             other host",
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

fn text(args: &InitArgs, address: IpAddr, vrid: u8, hosts: &Hosts<'_>) -> String {
    let InitArgs { cluster, group, dir, .. } = args;
    let Times { lease, lease_comment, interval, interval_comment } =
        if args.fast { FAST } else { PATIENT };
    let has_lease = hosts.nodes.len() + usize::from(hosts.witness.is_some()) > 2;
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
    for (name, ip) in &hosts.nodes {
        let _ = writeln!(text, "\n[[node]]\nname = \"{name}\"\naddress = \"{ip}\"");
    }
    if let Some((name, ip)) = &hosts.witness {
        let _ = writeln!(text, "\n[[witness]]\nname = \"{name}\"\naddress = \"{ip}\"");
    }
    let prefix = hosts.clients.prefix;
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
    if is_safe { format!("{start}{GRACEFUL_COMMENT}\n{GRACEFUL}\n{rest}") } else { plain }
}

/// Writes the configuration, and the key, which only vipd may read.
fn write(file: &Path, key: &Path, text: &str) -> Result<(), Failure> {
    make_directory(file).map_err(|e| cannot_write(file.parent().unwrap_or(file), &e))?;
    if !key.exists() {
        secret::create(key)?;
        give_to_daemon(key)?;
    }
    store_settings(file, text)
}
