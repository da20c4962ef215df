//! The command lines of both programs. Help, man pages and completions are generated from them.

pub mod decisions;
mod examples;
mod man;
mod tasks;
pub mod tools;

use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use clap_complete::env::Shells;

pub(crate) use man::man_pages;

/// The version of both programs.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit from which they were built, as a short hash, or `unknown`.
pub const COMMIT: &str = env!("VIPD_COMMIT");
/// Where the package installs the pages of the manual.
pub(crate) const MANUAL: &str = "/usr/share/doc/vipd";
/// Both, as `--version` prints them after the name of the program.
pub(crate) const BUILD: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("VIPD_COMMIT"), ")");

/// The exit statuses of both programs.
pub mod exit {
    /// Success; for `status`: everything is in order.
    pub(crate) const OK: u8 = 0;
    /// The command failed, or what it examined has errors.
    pub(crate) const FAILED: u8 = 1;
    /// `vipctl status`: an address is not served.
    pub(crate) const NOT_SERVED: u8 = 2;
    /// `vipctl`: vipd did not answer, or the command line is wrong.
    pub(crate) const NOT_ASKED: u8 = 3;
    /// `vipd`: the configuration is invalid, so a restart does not help (`EX_CONFIG`).
    pub const CONFIG: u8 = 78;
}

/// The configuration file of the package.
pub(crate) const CONFIG_FILE: &str = "/etc/vipd/vipd.toml";

/// Where the packaged vipd keeps what must survive a reboot.
pub(crate) const STATE_DIR: &str = "/var/lib/vipd";

/// The runtime directory of `vipd.service`.
const RUNTIME_DIR: &str = "/run/vipd";

/// The runtime directory of `vipd-witness.service`.
pub(crate) const WITNESS_RUNTIME_DIR: &str = "/run/vipd-witness";

/// Where the packaged `vipd-gate.service` mounts a BPF file system.
const GATE_DIR: &str = "/run/vipd-bpf";

/// The name of the API's socket in the runtime directory.
const SOCKET: &str = "vipd.sock";

fn vipd_exit() -> String {
    format!(
        "\
Exit status:
  0   stopped by a signal, --check found no errors, or --cleanup removed everything
  1   could not start or continue: a file cannot be read, another instance runs for the same node
  2   the command line is wrong
  78  the configuration is invalid: a restart does not help

Signals:
  SIGTERM, SIGINT  release the addresses, then exit
  SIGQUIT          exit and leave the addresses in place; the next vipd continues with them if it
                   starts before they expire; acts as SIGTERM if a proxy is run as a command
  SIGHUP           reload the configuration; an invalid file changes nothing
  SIGUSR1          ignored
  SIGUSR2          acts as SIGQUIT; a witness ignores it

Files:
  {CONFIG_FILE}   the configuration, the same on every node
  /etc/vipd/allowed     further units that vipd may start and stop, as lines `unit NAME.service`
  /run/vipd/vipd.sock   the API, used by vipctl
"
    )
}

const VIPCTL_EXIT: &str = "\
Exit status:
  0  success; status: every address is served and there is no problem
  1  refused or failed; check and doctor: errors were found; status: every address is served, but
     there are problems
  2  status: an address is not served, as far as this host knows
  3  vipd did not answer (not running, no permission, too late), or the command line is wrong
";

/// Keeps a floating IP on exactly one healthy load balancer
///
/// vipd speaks VRRP with the other nodes of its cluster. While it is Active, it holds the virtual
/// addresses and supervises the proxy behind them. All nodes have the same configuration file; each
/// finds its own entry by its host name.
#[allow(clippy::struct_excessive_bools, reason = "each is an option of its own")]
#[derive(Clone, Debug, Parser)]
#[command(name = "vipd", version = BUILD, after_long_help = vipd_exit(), max_term_width = 100)]
pub struct Vipd {
    /// Configuration file; a witness of several clusters needs the option once for each
    #[arg(short, long, value_name = "FILE", default_value = CONFIG_FILE)]
    pub config: Vec<PathBuf>,
    /// Run as a witness: only vote, hold no addresses; needs no privileges
    #[arg(long)]
    pub witness: bool,
    /// Name of this node or witness in the file [default: the host name]
    #[arg(short, long, value_name = "NAME")]
    pub node: Option<String>,
    /// Directory of the socket and the lock; each instance on a host needs its own
    #[arg(long, value_name = "DIR", default_value = RUNTIME_DIR, env = "VIPD_RUNTIME_DIR")]
    pub runtime_dir: PathBuf,
    /// Directory of the state that must survive a reboot, such as who votes
    #[arg(long, value_name = "DIR", default_value = STATE_DIR, env = "VIPD_STATE_DIR")]
    pub state_dir: PathBuf,
    /// Directory of a file that shows whether somebody has put an old state directory back
    #[arg(long, value_name = "DIR", env = "VIPD_CACHE_DIR")]
    pub cache_dir: Option<PathBuf>,
    /// Directory of the gate in the kernel, on a BPF file system
    #[arg(long, value_name = "DIR", default_value = GATE_DIR, env = "VIPD_GATE_DIR")]
    pub gate_dir: PathBuf,
    /// Log level: error, warn, info, debug, trace, off, or directives such as warn,vipd=debug
    #[arg(short, long, value_name = "LEVEL", default_value = "info", env = "VIPD_LOG")]
    pub log_level: String,
    /// Write all events to a file for `vipctl replay`; it contains no secrets
    #[arg(long, value_name = "FILE")]
    pub record: Option<PathBuf>,
    /// Check whether a start on this host can use the configuration and the key, and exit; root gets
    /// the rights of the service for that
    #[arg(long)]
    pub check: bool,
    /// Remove the routes, packet filters and BPF programs that an earlier vipd left on this host,
    /// and its virtual addresses, also if another program added them; then exit
    #[arg(long, conflicts_with_all = ["check", "witness"])]
    pub cleanup: bool,
    /// Run hooks, check scripts and proxies for another vipd as this user; started by
    /// vipd-commands.socket
    #[arg(long, conflicts_with_all = ["check", "witness", "cleanup"])]
    pub commands: bool,
    /// Run the scripts that /etc/vipd/allowed has for another vipd, as their users; started by
    /// vipd-scripts.socket
    #[arg(long, exclusive = true)]
    pub scripts: bool,
    /// Replace the configuration file by the one on standard input, if that is valid; started by
    /// vipd-store.socket
    #[arg(long, conflicts_with_all = ["check", "witness", "cleanup", "commands"])]
    pub store: bool,
    /// Start or stop a unit for another vipd, if /etc/vipd/allowed or /usr/lib/vipd/allowed has it;
    /// started by vipd-root.socket
    #[arg(long, conflicts_with_all = ["check", "witness", "cleanup", "commands", "store"])]
    pub root_helper: bool,
    /// Copy the keys in /etc/vipd that only their owner may read to where the services can read them,
    /// and close the configuration to other users; run as root before each start, reload and stop
    #[arg(long, conflicts_with_all = ["check", "witness", "cleanup", "commands", "store", "root_helper"])]
    pub copy_keys: bool,
    /// Kill the parent process if it stops sending signs of life. The daemon starts this itself.
    #[arg(long, hide = true)]
    pub hang_guard: bool,
}

impl Vipd {
    /// Parses the command line of this process. Exits with status 2 if it is wrong.
    pub fn from_command_line() -> Self {
        Self::parse().validate().unwrap_or_else(|error| error.exit())
    }

    /// Checks what clap cannot: only a witness may have several configuration files.
    ///
    /// # Errors
    /// If a node has several files.
    pub(crate) fn validate(self) -> Result<Self, clap::Error> {
        if self.config.len() > 1 && !self.witness {
            let why = "several --config need --witness: a node belongs to one cluster";
            return Err(Self::command().error(ErrorKind::ArgumentConflict, why));
        }
        Ok(self)
    }

    /// The name of this node: `--node`, else the host name.
    ///
    /// # Errors
    /// If the host name is not valid text.
    pub(crate) fn node_name(&self) -> io::Result<String> {
        match &self.node {
            Some(name) => Ok(name.clone()),
            None => host_name(),
        }
    }

    /// The path of the API's socket.
    pub fn socket(&self) -> PathBuf {
        self.runtime_dir.join(SOCKET)
    }
}

/// The host name.
///
/// # Errors
/// If it is not valid text.
pub(crate) fn host_name() -> io::Result<String> {
    nix::unistd::gethostname()?.into_string().map_err(|name: OsString| {
        io::Error::other(format!("the host name {} is not valid text: use --node", name.display()))
    })
}

/// Shows and controls vipd
#[derive(Clone, Debug, Parser)]
#[command(name = "vipctl", version = BUILD, after_long_help = VIPCTL_EXIT, max_term_width = 100)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct Vipctl {
    /// Options of all commands.
    #[command(flatten)]
    pub common: Common,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

impl Vipctl {
    /// Parses the command line of this process.
    ///
    /// # Errors
    /// It is wrong, or asks for help or the version.
    pub(crate) fn from_command_line() -> Result<Self, clap::Error> {
        let mut command = Self::with_grouped_help();
        let matches = command.try_get_matches_from_mut(std::env::args_os())?;
        Self::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }

    fn with_grouped_help() -> clap::Command {
        tasks::grouped(Self::command())
    }
}

/// In the help of a command, its own options come before those with this place.
const LAST: usize = 900;

/// Options of all `vipctl` commands.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Runtime directory of the vipd to contact
    #[arg(long, global = true, display_order = LAST, value_name = "DIR", default_value = RUNTIME_DIR)]
    #[arg(env = "VIPD_RUNTIME_DIR")]
    pub runtime_dir: PathBuf,
    /// Its socket, if that is not vipd.sock in the runtime directory
    #[arg(long, global = true, display_order = LAST, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// When to use colours
    #[arg(long, global = true, display_order = LAST, value_enum, default_value_t, value_name = "WHEN")]
    pub color: When,
    /// Print JSON; `vipctl schema output` describes it
    #[arg(long, global = true, display_order = LAST)]
    pub json: bool,
}

impl Common {
    /// The path of the daemon's socket.
    pub fn socket(&self) -> PathBuf {
        self.socket.clone().unwrap_or_else(|| self.runtime_dir.join(SOCKET))
    }

    /// Whether that is the socket of `vipd.service`, because the command line names no other.
    pub(crate) fn has_default_socket(&self) -> bool {
        self.socket.is_none() && self.runtime_dir.as_os_str() == RUNTIME_DIR
    }

    /// The path of the socket on a host that is a witness.
    pub(crate) fn witness_socket(&self) -> PathBuf {
        if self.has_default_socket() {
            PathBuf::from(WITNESS_RUNTIME_DIR).join(SOCKET)
        } else {
            self.socket()
        }
    }
}

/// When to use colours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum When {
    /// For a terminal, unless `NO_COLOR` is set.
    #[default]
    Auto,
    /// Also for pipes and files.
    Always,
    /// Never.
    Never,
}

/// The commands of `vipctl`.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Write the first configuration and key on this host
    ///
    /// Asks for missing arguments. Finds the interface and the network of the address, and a free
    /// number for the virtual router. Finds the proxy, the DNS server or the Patroni of this host,
    /// and writes a check of it. All hosts need the same file: the command prints how to copy it
    /// to the others.
    Init(InitArgs),
    /// Convert the configuration of keepalived or Pacemaker
    ///
    /// Needs keepalived's file of every host, or the output of `cibadmin --query`. Writes one
    /// vipd.toml for all hosts, lists what is different, left out, unchanged and not needed, and
    /// prints what remains to do. With --keep, some hosts can continue with keepalived for now.
    /// Changes nothing on other hosts. The exit status is 1 if something is left out or cannot work.
    Import(tools::ImportArgs),
    /// Replace keepalived with vipd on this host
    ///
    /// On the first host, name the other hosts; on each further host, name none. The command converts
    /// keepalived's files, shows its plan and asks. It tests what it can while keepalived still runs,
    /// replaces keepalived, and waits until vipd is ready. If that fails, it starts keepalived again.
    /// keepalived's files are never changed. When all hosts run vipd, use --finish on one of them.
    Migrate(tools::MigrateArgs),
    /// Show who serves each address, the state of each host, and all problems
    ///
    /// Prints one line for each group, one row for each host, and one entry for each cause of
    /// problems, the most severe first. On a terminal it fits the screen. The exit status suits a
    /// monitoring check. `--all` shows everything that this host knows, `vipctl status GROUP`
    /// everything about one group.
    Status(StatusArgs),
    /// Wait until this host is ready, and it is safe to stop one host
    ///
    /// For scripts that reboot or upgrade hosts in turn: run it on the host that has just returned,
    /// be it a node or a witness. It also waits for vipd to start. When the time is up, it says what
    /// is missing, and exits with 1, or with 3 if vipd does not answer. On a host that has not been
    /// set up, or was removed, it exits with 3 at once.
    Wait {
        /// Give up after this time
        #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = whole_seconds)]
        timeout: Duration,
    },
    /// Show past events, oldest first
    ///
    /// Prints one line for each event: time, mark (!! act now, ! act today), group, kind, and what
    /// happened and why. --follow continues across restarts of vipd.
    Events(EventsArgs),
    /// Check a configuration file and show where its mistakes are; works without vipd
    Check(CheckArgs),
    /// Check this host and all fence devices; works without vipd
    ///
    /// Asks the fence devices of all nodes for their status, all at once, and never switches the
    /// power. NODE and LEVEL are those of the file, POWER is what the device reports. Run it on a
    /// host of the cluster as root or as vipd's user, because it reads the secrets.
    Doctor(DoctorArgs),
    /// Explain why each host holds a group or does not, or explain a condition
    ///
    /// For a group: the priority of each host, its penalty for failing checks, what else keeps it
    /// from serving, and what would happen if the holder failed now. The lowest PENALTY wins, then
    /// the highest PRIO.
    ///
    /// For a word that `vipctl status` or `vipctl events` shows, such as `voter-silent` or `not ready
    /// yet`: what it means and what to do. This works without vipd.
    Explain {
        /// A group, condition, event, term such as "gate", or state of a host [default: the only group]
        name: Vec<String>,
    },
    /// Move a group to another node at once, and print how long clients got no answer
    ///
    /// Works on any node, if the hosts share a key. It changes no settings: priorities and
    /// preemption continue to apply.
    Move {
        /// The group to move
        group: String,
        /// The new holder
        node: String,
        /// First wait until the existing connections have ended, for this time at most
        ///
        /// New connections are served, but not waited for. Ctrl-C cancels the move. The move breaks
        /// all connections that are open then; --graceful does not.
        #[arg(long, value_name = "SECONDS", value_parser = whole_seconds)]
        drain: Option<Duration>,
        /// Let the open TCP connections finish on the old host, for this time at most: 90s, 10m, 2h
        ///
        /// The addresses move at once, and new connections go to the new holder. The command returns
        /// when no connection is left, or resets the rest when the time is up. Ctrl-C ends only the
        /// waiting. The default is `graceful` in the file, and 0 resets the connections at once.
        #[arg(long, value_name = "TIME", value_parser = decisions::seconds, conflicts_with = "drain")]
        graceful: Option<u32>,
    },
    /// Silence the holder of a group as if it had lost its power, and measure the outage
    ///
    /// Opens a new TCP connection every 5 ms, as a client would. Clients notice the drill: their
    /// connections break, and they get no answer during the outage. Run it on a host that does not
    /// serve the group.
    Drill(tools::DrillArgs),
    /// Collect information about all hosts for support in one archive, without secrets
    ///
    /// Contains status, events, configuration, doctor's findings, journal, addresses, routes and
    /// versions. Connects to the other hosts by ssh as root, and lists those that it cannot reach.
    Report(tools::ReportArgs),
    /// Decisions of an operator
    #[command(flatten)]
    Decide(decisions::DecisionCommand),
    /// Cut the power of a node, confirm that it is off, or show earlier fencing
    ///
    /// `vipctl fence NODE` uses the node's fence devices, level by level, verifies that the power
    /// is off, and turns it on again unless the file says `action = "off"`. It asks first, and
    /// shows the progress.
    ///
    /// `vipctl fence confirm NODE...` confirms that hosts are off if no device can verify that.
    /// Another node takes over at once, without a majority if all silent hosts are named. If one of
    /// them is still running, two hosts may serve the same address.
    Fence(FenceArgs),
    /// Reload the configuration; an invalid file changes nothing
    Reload {
        /// Also apply a file that gives up the lease, or keys that another host does not have
        ///
        /// Until all hosts have the new file, two of them may serve the same address, or none.
        #[arg(short, long)]
        yes: bool,
    },
    /// Show which host has which configuration file, or print the file of one host
    ///
    /// Compares the files in force with the one of this host, and lists what differs. Also shows
    /// files that were edited and not loaded. A printed file lacks the arguments of commands, each
    /// body and the paths of URLs, so it cannot be applied: use `vipctl edit`.
    Config {
        /// Print the file in force on this host
        host: Option<String>,
    },
    /// Change the configuration of all hosts in an editor
    ///
    /// Opens a private copy of the file in the editor that `SUDO_EDITOR`, `VISUAL` or `EDITOR` names, and
    /// then applies it as `vipctl apply` does. An edit that is refused or cancelled stays in
    /// /etc/vipd/edits. If somebody else changes the file meanwhile, nothing is applied.
    Edit(tools::EditArgs),
    /// List the last ten files that vipd has replaced on this host, or print one
    ///
    /// Shows when each was replaced and by whom, and what going back to it would change. The list
    /// includes edits of this host's file that were never loaded.
    History {
        /// Print this file, with its secrets
        number: Option<usize>,
    },
    /// Go back to an earlier file on all hosts
    ///
    /// Applies a file of `vipctl history` as `vipctl apply` does. The file in force then becomes number 1.
    Revert(tools::RevertArgs),
    /// Let all hosts load a configuration file
    ///
    /// Checks the file on every host, and shows what it changes and what clients notice. After your
    /// confirmation, every host stores it and loads it. A host that does not answer takes the file
    /// when it returns. A file that was edited on another host is not replaced.
    Apply(tools::ApplyArgs),
    /// Add, remove or replace a host
    #[command(subcommand)]
    Node(tools::NodeCommand),
    /// Add this host to a cluster, with a token of `init --start` or `node add`
    ///
    /// Asks for the token, or reads it from standard input. Fetches the configuration and the keys
    /// from the host that made the token, over an encrypted connection, and starts vipd. Then all
    /// hosts load the configuration with this host. Install the package vipd first.
    Join {
        /// Add the line that alerts by mail need to /etc/vipd/allowed, without asking
        #[arg(long)]
        yes: bool,
    },
    /// Call a hook with a sample event and show its output, or show all hooks
    ///
    /// vipd calls the hook as in a real transition: as the same user, in the same sandbox, with the
    /// same time limit. The event says that it is a test. Without NAME, all hooks are shown with
    /// their last call.
    Hook(HookArgs),
    /// Create the key that authenticates messages between hosts
    ///
    /// Without FILE, prints the key. With FILE, creates a file that only its owner can read. All
    /// hosts need the same file. To change the key without an interruption: add a new key with
    /// --add on one host only, copy the file to all others, and reload each. Then remove the old
    /// key, which is the last line, copy the file again, and reload each.
    Keygen(KeygenArgs),
    /// Check that two nodes never served at once, from the traces of all nodes
    ///
    /// Each node keeps a trace of its leases and votes. This compares them: no two gates were open at
    /// once, no voter voted for two nodes at once, and the epochs rose. The exit status is 1 if a rule
    /// was broken or a trace is missing.
    Audit(tools::AuditArgs),
    /// Replay a trace of `vipd --record`, and show what this version does differently
    Replay {
        /// The trace file
        file: PathBuf,
    },
    /// Print the JSON schema of the configuration, of `--json`, or of the status
    Schema {
        /// What the schema describes
        #[arg(value_enum, default_value_t)]
        of: Shape,
    },
    /// Print a completion script for a shell
    ///
    /// For example: `vipctl completions bash > /etc/bash_completion.d/vipctl`
    Completions {
        /// The shell
        shell: Shell,
        /// The program to complete
        #[arg(value_enum, default_value_t)]
        program: Program,
    },
    /// If this host shuts down, wait until vipd has handed over; run by vipd-shutdown.service
    #[command(hide = true)]
    BeforeShutdown,
    /// Write all man pages to a directory, or print the one of vipctl
    Man {
        /// The directory
        dir: Option<PathBuf>,
    },
}

/// `vipctl init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// The other hosts, as NAME=ADDRESS, or as NAME if it resolves to an address. To begin with one host, name
    /// only this one
    #[arg(value_name = "HOST")]
    pub hosts: Vec<String>,
    /// The address that clients connect to
    #[arg(long, value_name = "ADDRESS", value_parser = virtual_address)]
    pub address: Option<IpAddr>,
    /// Start vipd, and print a token with which each other host runs `vipctl join`
    #[arg(long, conflicts_with = "dir")]
    pub start: bool,
    /// A host that only votes, written like the other hosts
    #[arg(long, value_name = "HOST")]
    pub witness: Option<String>,
    /// Name for the group of this address
    #[arg(long, value_name = "NAME", default_value = "lb")]
    pub group: String,
    /// Name for the cluster
    #[arg(long, value_name = "NAME", default_value = "lb")]
    pub cluster: String,
    /// What to watch: a unit such as nginx, or patroni, or none [default: what runs on this host]
    #[arg(long, value_name = "UNIT")]
    pub proxy: Option<String>,
    /// For a database server: a script that ends with 0 on the primary and with 1 on a replica, or `any`
    /// if every host takes writes
    #[arg(long, value_name = "SCRIPT")]
    pub primary: Option<String>,
    /// Number of the virtual router [default: the last byte of the address, if it is free]
    #[arg(long, value_name = "1-255", value_parser = clap::value_parser!(u8).range(1..))]
    pub vrid: Option<u8>,
    /// Replace a dead host in about 0.3 s instead of 3 s; then a pause of the holder of that length
    /// also cuts its connections
    #[arg(long)]
    pub fast: bool,
    /// Where to send alerts: a mail address, the URL of a webhook, or `-` to read a secret URL from the
    /// input. It may be given several times
    #[arg(long, value_name = "WHERE")]
    pub alert: Vec<String>,
    /// Add the line that alerts by mail need to /etc/vipd/allowed, without asking
    #[arg(long)]
    pub yes: bool,
    /// Directory for the configuration and the key
    #[arg(long, value_name = "DIR", default_value = "/etc/vipd")]
    pub dir: PathBuf,
}

/// Parses an IP address. A prefix length may follow; it is ignored, because the interface has the
/// right one.
///
/// # Errors
/// If the text is no IP address.
pub(crate) fn virtual_address(text: &str) -> Result<IpAddr, String> {
    let (address, prefix) = text.split_once('/').unwrap_or((text, "0"));
    prefix.parse::<u8>().map_err(|_| "the prefix length is not a number".to_owned())?;
    address.parse().map_err(|_| "this is not an IP address".to_owned())
}

/// `vipctl status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// Show everything about this group only
    pub group: Option<String>,
    /// Repeat until Ctrl-C, with this interval [default: 1]
    #[arg(short, long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1")]
    #[arg(value_parser = seconds)]
    pub watch: Option<Duration>,
    /// Show everything that this host knows: votes, peers, checks, counters, all addresses
    #[arg(short, long)]
    pub all: bool,
}

/// `vipctl events`.
#[derive(Clone, Debug, Args)]
pub struct EventsArgs {
    /// Also show new events, until Ctrl-C
    #[arg(short, long)]
    pub follow: bool,
    /// Show at most this number of past events; vipd keeps 4096
    #[arg(short = 'n', long, value_name = "N", default_value_t = EventsArgs::USUAL_LIMIT)]
    pub limit: usize,
    /// Show only events of this group
    #[arg(short, long, value_name = "GROUP")]
    pub group: Option<String>,
}

impl EventsArgs {
    /// How many events are shown unless the user chooses a number.
    pub(crate) const USUAL_LIMIT: usize = 50;
}

/// `vipctl check`.
#[derive(Clone, Debug, Args)]
pub struct CheckArgs {
    /// Configuration file
    #[arg(default_value = CONFIG_FILE)]
    pub file: PathBuf,
    /// Also check that the file is usable on this node
    #[arg(short, long, value_name = "NAME")]
    pub node: Option<String>,
    /// Exit with 1 if there are warnings
    #[arg(long)]
    pub strict: bool,
}

/// `vipctl fence`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub struct FenceArgs {
    /// Other actions than cutting the power
    #[command(subcommand)]
    pub command: Option<FenceCommand>,
    /// The node whose power to cut
    pub node: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Further actions of `vipctl fence`.
#[derive(Clone, Debug, Subcommand)]
pub enum FenceCommand {
    /// Confirm that hosts are off, after you have verified it yourself
    Confirm {
        /// The hosts that are off
        #[arg(required = true)]
        node: Vec<String>,
        /// Confirm even if a fence device says that the host has power
        #[arg(long)]
        overrule: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Show all fencing events, oldest first, including those of earlier runs
    History,
}

/// `vipctl hook`.
#[derive(Clone, Debug, Args)]
pub struct HookArgs {
    /// The hook to call
    pub name: Option<String>,
    /// The new state of the group in the sample event
    #[arg(long, value_name = "STATE", default_value = "active", requires = "name")]
    #[arg(value_parser = ["active", "backup", "fault", "stop"])]
    pub state: String,
    /// The group in the sample event [default: the first group of the hook]
    #[arg(long, value_name = "GROUP", requires = "name")]
    pub group: Option<String>,
}

/// `vipctl doctor`.
#[derive(Clone, Debug, Args)]
pub struct DoctorArgs {
    /// Configuration file
    #[arg(default_value = CONFIG_FILE)]
    pub file: PathBuf,
    /// Name of this host in the file [default: the host name]
    #[arg(short, long, value_name = "NAME")]
    pub node: Option<String>,
    /// Directory of the gate in the kernel
    #[arg(long, value_name = "DIR", default_value = GATE_DIR, env = "VIPD_GATE_DIR")]
    pub gate_dir: PathBuf,
    /// Directory where vipd records how long the fence devices take
    #[arg(long, value_name = "DIR", default_value = STATE_DIR, env = "VIPD_STATE_DIR")]
    pub state_dir: PathBuf,
}

/// `vipctl keygen`.
#[derive(Clone, Debug, Args)]
pub struct KeygenArgs {
    /// The file to create; an existing file is never overwritten
    pub file: Option<PathBuf>,
    /// Add the key as the first line of the existing FILE; its owner and mode stay
    #[arg(long, requires = "file")]
    pub add: bool,
}

/// What a schema describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Shape {
    /// The configuration file.
    #[default]
    Config,
    /// The output of `vipctl --json`.
    Output,
    /// The answer to `GET /v1/status`.
    Status,
}

/// One of the two programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Program {
    /// The command.
    #[default]
    Vipctl,
    /// The daemon.
    Vipd,
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse::<f64>().ok().filter(|s| (0.1..=3600.0).contains(s));
    seconds.map(Duration::from_secs_f64).ok_or_else(|| {
        "expected a number of seconds from 0.1 to 3600; write the group before --watch".to_owned()
    })
}

/// Parses `30s` or `30`.
fn whole_seconds(text: &str) -> Result<Duration, String> {
    let number = text.strip_suffix('s').unwrap_or(text);
    let seconds = number.parse().ok().filter(|s| (1..=86_400).contains(s));
    seconds.map(Duration::from_secs).ok_or_else(|| "expected a time from 1s to 86400s".to_owned())
}

/// The completion script of a program. The script of `vipctl` calls `vipctl`, which completes the
/// names of groups and nodes.
pub(crate) fn completions(shell: Shell, program: Program) -> Vec<u8> {
    let mut script = Vec::new();
    if program == Program::Vipctl
        && let Some(dynamic) = Shells::builtins().completer(&shell.to_string())
    {
        // Writing to memory cannot fail.
        let _ = dynamic.write_registration("COMPLETE", "vipctl", "vipctl", "vipctl", &mut script);
        return script;
    }
    clap_complete::generate(shell, &mut Vipd::command(), "vipd", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_command_lines_are_valid() {
        Vipd::command().debug_assert();
        Vipctl::command().debug_assert();
    }

    #[test]
    fn only_a_witness_may_have_several_files() {
        let parse = |line: &str| {
            Vipd::try_parse_from(line.split(' ')).and_then(Vipd::validate).map(|v| v.config)
        };
        assert_eq!(parse("vipd").unwrap(), [PathBuf::from("/etc/vipd/vipd.toml")]);
        assert_eq!(parse("vipd -c a").unwrap(), [PathBuf::from("a")]);
        let two = ["a", "b"].map(PathBuf::from);
        assert_eq!(parse("vipd --witness -c a --config b").unwrap(), two);
        let refused = parse("vipd -c a -c b").unwrap_err();
        assert!(refused.to_string().contains("need --witness"), "{refused}");
        assert_eq!(refused.exit_code(), 2);
    }

    #[test]
    fn the_group_goes_before_watch() {
        let parse = |line: &str| Vipctl::try_parse_from(line.split(' '));
        let Command::Status(s) = parse("vipctl status pg --watch").unwrap().command else {
            panic!("status");
        };
        assert_eq!((s.group.as_deref(), s.watch), (Some("pg"), Some(Duration::from_secs(1))));
        let Command::Status(s) = parse("vipctl status --watch 0.5").unwrap().command else {
            panic!("status");
        };
        assert_eq!((s.group, s.watch), (None, Some(Duration::from_millis(500))));
        for bad in ["pg", "0", "-1", "inf", "nan"] {
            assert!(parse(&format!("vipctl status --watch={bad}")).is_err(), "{bad}");
        }
    }
}
