//! The arguments of `vipctl apply`, `edit`, `revert`, `import`, `migrate`, `drill` and `report`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

/// `vipctl apply`.
#[derive(Clone, Debug, Args)]
pub struct ApplyArgs {
    /// The new configuration file
    #[arg(default_value = "/etc/vipd/vipd.toml")]
    pub file: PathBuf,
    /// How it is applied.
    #[command(flatten)]
    pub how: ApplyOptions,
}

/// `vipctl edit`.
#[derive(Clone, Debug, Args)]
pub struct EditArgs {
    /// An earlier edit that was not applied, to go on with it
    pub file: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Also replace files that were edited on other hosts
    #[arg(long)]
    pub overwrite: bool,
}

impl EditArgs {
    /// How the edit is applied.
    pub(crate) fn how(&self) -> ApplyOptions {
        ApplyOptions { yes: self.yes, overwrite: self.overwrite, dry_run: false }
    }
}

/// `vipctl revert`.
#[derive(Clone, Debug, Args)]
pub struct RevertArgs {
    /// The number of the file in `vipctl history`
    #[arg(default_value_t = 1)]
    pub number: usize,
    /// How it is applied.
    #[command(flatten)]
    pub how: ApplyOptions,
}

/// Options of the commands that apply a file.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct ApplyOptions {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Also replace files that were edited on other hosts
    #[arg(long)]
    pub overwrite: bool,
    /// Only show what would happen
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
}

/// `vipctl node`.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// Make a token with which a new host joins the cluster
    ///
    /// Run `vipctl join` on the new host, and enter the token there.
    /// It works once, and for 10 minutes. The other hosts
    /// load the configuration with the new host when vipd runs there. For a node or a witness that
    /// the file already names, it only makes a new token.
    Add {
        /// The host name of the new host
        name: String,
        /// Its own address, in the network of the other hosts
        address: IpAddr,
        /// A further key of the host, as in the file: 'fence = { agent = "...", ip = "..." }'
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
    },
    /// Make a token with which a new machine takes the place of a host
    ///
    /// The old machine must be off for good. The new one may have the same name and the same
    /// address.
    Replace {
        /// The host that is gone
        old: String,
        /// The host name of the new machine
        name: String,
        /// Its own address
        address: IpAddr,
        /// A further key of the host, as in the file: 'fence = { agent = "...", ip = "..." }'
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
    },
    /// Remove hosts, which may be off
    ///
    /// Shows what that changes, and asks. If vipd runs there, it first hands over what it serves.
    Remove {
        /// The hosts to remove
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// `vipctl import`.
#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    /// keepalived's file of each host, as HOST=FILE, HOST.conf or HOST/keepalived.conf; or the CIB of
    /// Pacemaker
    #[arg(value_name = "HOST=FILE", required = true)]
    pub files: Vec<String>,
    /// Address of a host, if its file does not contain it and its name does not resolve
    #[arg(long, value_name = "HOST=ADDRESS", value_parser = address)]
    pub address: Vec<(String, IpAddr)>,
    /// A host that continues with keepalived for now; may be repeated
    #[arg(long, value_name = "HOST")]
    pub keep: Vec<String>,
    /// Directory for the new configuration
    #[arg(long, value_name = "DIR", default_value = "/etc/vipd")]
    pub dir: PathBuf,
    /// Replace the files of an earlier import; each is kept as FILE.old
    #[arg(long)]
    pub replace: bool,
}

/// `vipctl migrate`.
#[allow(clippy::struct_excessive_bools, reason = "each is an option of its own")]
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("task").args(["hosts", "finish", "undo", "send", "receive"]))]
pub struct MigrateArgs {
    /// On the first host: all other hosts. HOST is asked by ssh as root, and USER@HOST with sudo. HOST=FILE
    /// names a copy of its keepalived.conf, or of its /etc/keepalived
    #[arg(value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Address of a host, if its file does not contain it and its name does not resolve
    #[arg(long, value_name = "HOST=ADDRESS", value_parser = address, requires = "hosts")]
    pub address: Vec<(String, IpAddr)>,
    /// When all hosts run vipd: give three voters or more the lease, or confirm the rules for two hosts
    #[arg(long)]
    pub finish: bool,
    /// Go back to keepalived on this host
    #[arg(long)]
    pub undo: bool,
    /// Do not ask for confirmation, also not for the scripts that will run as root
    #[arg(short, long)]
    pub yes: bool,
    /// Only show what would happen
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Go on although settings are not converted, a peer is not named, a check fails, or a port is lost.
    /// With --undo: go back although two hosts or none may then serve
    #[arg(long)]
    pub force: bool,
    /// Print keepalived's files for the first host, which runs this by ssh
    #[arg(long, hide = true)]
    pub send: bool,
    /// Store the record of the migration from the standard input; the first host runs this by ssh
    #[arg(long, hide = true)]
    pub receive: bool,
}

/// `vipctl drill`.
#[derive(Clone, Debug, Args)]
pub struct DrillArgs {
    /// The group to test
    pub group: String,
    /// TCP port that clients use [default: that of a check, else 80]
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// `vipctl report`.
#[derive(Clone, Debug, Args)]
pub struct ReportArgs {
    /// The archive to create [default: vipd-report-TIME.tar.gz]
    pub file: Option<PathBuf>,
    /// The configuration file of this host
    #[arg(short, long, value_name = "FILE", default_value = super::CONFIG_FILE)]
    pub config: PathBuf,
    /// Collect information about this host only
    #[arg(long)]
    pub local: bool,
    /// How much of the journal to include
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = super::decisions::time)]
    pub since: Duration,
    /// Read the log from standard input instead of the journal, such as that of `docker logs`
    #[arg(long)]
    pub log_stdin: bool,
}

/// `vipctl audit`.
#[derive(Clone, Debug, Args)]
pub struct AuditArgs {
    /// Files of `--export`, or state directories [default: this node, and the others by ssh]
    #[arg(value_name = "FILE")]
    pub traces: Vec<PathBuf>,
    /// Print the trace of this node
    #[arg(long, conflicts_with = "traces")]
    pub export: bool,
    /// The state directory of vipd on this node
    #[arg(long, value_name = "DIR", default_value = super::STATE_DIR)]
    pub state_dir: PathBuf,
}

fn address(text: &str) -> Result<(String, IpAddr), String> {
    let parts =
        text.split_once('=').and_then(|(host, ip)| Some((host.to_owned(), ip.parse().ok()?)));
    parts.ok_or_else(|| "expected HOST=ADDRESS, such as hap1=192.168.34.132".to_owned())
}
