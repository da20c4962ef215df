//! Starts child processes without vipd's privileges. No other module forks.
//!
//! In a package installation, hooks, check scripts and proxies are children of [another
//! process](super::commands) that runs as another user. The following applies to them as
//! well.
//!
//! A child has its own session; `/dev/null` or a pipe as standard input; default signal handling,
//! scheduling and umask; no other descriptors; no systemd variables meant for vipd; no capabilities
//! and no way to gain any. It gets SIGTERM when vipd dies. If vipd may change users, the child has
//! another user; otherwise it has vipd's user without vipd's capabilities. It is root only if the
//! configuration says so.
//!
//! Executing a program may block forever if its file system does not answer. Therefore a separate
//! thread does it, and the child first closes vipd's descriptors: otherwise vipd or its next run
//! could not use a port, a lock or a socket that the child still has open.
//!
//! A fence agent runs as vipd's user without vipd's capabilities, with few variables, and gets
//! SIGKILL when vipd dies, because it must not act later.

#![allow(unsafe_code, reason = "fork, and system calls between fork and exec")]

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal as NixSignal;
use nix::unistd::Uid;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::sync::{Semaphore, oneshot};

use crate::system::rights::{self, may_change_user};

use super::accounts::{self, Account, Missing};
use super::commands::{self, Remote};
use super::pidfd::{self, Pidfd};

/// Limits how many programs are being executed at the same time. Each may block a thread, and the
/// runtime has few more threads.
static EXECUTIONS: Semaphore = Semaphore::const_new(64);

/// The default user of commands, if vipd may change users.
const NOBODY: &str = "nobody";

/// Variables with which systemd describes the service itself; they are wrong for a child.
const SYSTEMD_VARIABLES: [&str; 14] = [
    "NOTIFY_SOCKET",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
    "LISTEN_PID",
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
    "FDSTORE",
    "MAINPID",
    "MANAGERPID",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "CREDENTIALS_DIRECTORY",
    "RUNTIME_DIRECTORY",
    "STATE_DIRECTORY",
];

/// Higher than any capability number; the loop over them stops at the kernel's last one.
const CAP_END: libc::c_ulong = 64;

/// The user for a command; `None` means vipd's own user. The first call may wait for the network.
///
/// # Errors
/// In words: the user does not exist, or vipd may not change to it.
pub(crate) fn account(user: Option<&str>) -> Result<Option<Account>, String> {
    let may_change = may_change_user();
    let name = match user {
        Some(name) => name,
        None if may_change => NOBODY,
        None if Uid::effective().is_root() => {
            return Err(format!(
                "refused: vipd runs as root, but may not change to user {NOBODY}. Give it \
                 CAP_SETUID and CAP_SETGID, or set `user = \"root\"`"
            ));
        }
        None => return Ok(None),
    };
    let found = accounts::find(name).map_err(|why| match why {
        Missing::Unknown(_) if user.is_none() => {
            format!("{why}: add it, or name another one with `user`")
        }
        Missing::Unknown(_) | Missing::Failed(..) => why.to_string(),
    })?;
    if !may_change {
        return if found.uid == Uid::effective() { Ok(None) } else { Err(cannot_change_to(name)) };
    }
    Ok(Some(found))
}

/// Looks a user of scripts up ahead of their runs, here and in root's process for them. With
/// `has_reloaded`, it may also lose groups. Root's process forgets after 30 s without a request.
pub async fn prepare_user(user: String, has_reloaded: bool) {
    accounts::expire(&user, has_reloaded);

    let name = user.clone();
    let needs_root = move || accounts::find(&name).is_ok() && is_out_of_reach(&name);
    if tokio::task::spawn_blocking(needs_root).await.unwrap_or(false) {
        // The run of a script reports what is wrong.
        let _ = commands::prepare_user(user, has_reloaded).await;
    }
}

/// The error for a `user` that is out of reach.
pub(super) fn cannot_change_to(user: &str) -> String {
    if crate::system::image::is_inside() {
        return format!("vipd may not change to user {user} in a container: remove `user`");
    }
    format!("vipd may not change to user {user}: that needs CAP_SETUID and CAP_SETGID")
}

/// Whether vipd needs root's help to run a command as `user`. The first call may wait for the network.
pub fn is_out_of_reach(user: &str) -> bool {
    !may_change_user() && accounts::find(user).is_ok_and(|found| found.uid != Uid::effective())
}

/// The id of a user of scripts. The first call may wait for the network.
pub fn uid(user: &str) -> Option<u32> {
    accounts::find(user).ok().map(|found| found.uid())
}

/// A running command. Dropping it kills its process group.
#[derive(Debug)]
pub(crate) enum Child {
    /// A child of this process.
    Local(LocalChild),
    /// A child of the process for commands, with another user.
    Remote(Remote),
}

impl Child {
    pub(crate) fn id(&self) -> u32 {
        match self {
            Self::Local(child) => child.id(),
            Self::Remote(child) => child.id(),
        }
    }

    /// Signals the process group: the command and its descendants that have not left the group.
    pub(crate) fn signal(&self, signal: Signal) {
        match self {
            Self::Local(child) => child.signal(signal),
            Self::Remote(child) => child.signal(signal),
        }
    }

    /// Waits until the command has ended. May be cancelled and called again.
    pub(crate) async fn ended(&mut self) -> io::Result<ExitStatus> {
        match self {
            Self::Local(child) => child.ended().await,
            Self::Remote(child) => child.ended().await,
        }
    }
}

/// A child of this process. Until it is reaped, its process id cannot be reused.
#[derive(Debug)]
pub(crate) struct LocalChild {
    inner: std::process::Child,
    pid: Pid,
    pidfd: Pidfd,
    reaped: bool,
    leaves_children: bool,
}

#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(crate) struct Options {
    /// Its environment variables, instead of vipd's.
    pub(crate) env: Option<Vec<(String, String)>>,
    /// Whether its standard input is a pipe.
    pub(crate) input: bool,
    /// Whether it has all rights of its user: root keeps the capabilities of this process, and
    /// another user may run `sudo`.
    pub(crate) keep_rights: bool,
    /// Whether the processes that it has started go on after its end.
    pub(crate) leaves_children: bool,
    /// Whether it gets SIGKILL instead of SIGTERM when vipd dies.
    pub(crate) kill_with_parent: bool,
}

/// A child and vipd's ends of its pipes.
#[derive(Debug)]
pub(crate) struct Spawned<C = Child> {
    pub(crate) child: C,
    pub(crate) input: Option<ChildStdin>,
    pub(crate) out: ChildStdout,
    pub(crate) err: ChildStderr,
}

impl<C> Spawned<C> {
    fn map_child(self, child: impl FnOnce(C) -> Child) -> Spawned {
        let Self { child: inner, input, out, err } = self;
        Spawned { child: child(inner), input, out, err }
    }
}

/// Runs `argv` as `account`. Without an account, it runs as the user for commands, or as vipd's own
/// user if the package did not create one. Returns after the program was executed, which may take
/// forever; dropping the future kills the child.
///
/// # Errors
/// The program could not be executed, or a step before that failed.
pub(crate) async fn spawn(
    argv: Vec<String>,
    account: Option<Account>,
    options: Options,
) -> io::Result<Spawned> {
    // A fence agent receives secrets, so it must be a child of vipd itself.
    let may_be_remote =
        account.is_none() && !options.kill_with_parent && !Uid::effective().is_root();
    if may_be_remote && let Some(spawned) = commands::start(&argv, None, &options).await? {
        return Ok(spawned.map_child(Child::Remote));
    }
    let user = account.as_ref().map(|account| account.name.clone());
    match (spawn_local(argv, account, options).await, user) {
        (Ok(spawned), _) => Ok(spawned.map_child(Child::Local)),
        // Root may well be able to run it, for example below /root.
        (Err(error), Some(user)) if error.kind() == io::ErrorKind::PermissionDenied => {
            let why = format!(
                "cannot run it as user {user}: {error}. Let that user run it, or name another one \
                 with `user`"
            );
            Err(io::Error::new(error.kind(), why))
        }
        (Err(error), _) => Err(error),
    }
}

/// Has root run `argv` as a `user` that is [out of reach](is_out_of_reach).
///
/// # Errors
/// Root has not allowed that, or as [`spawn`].
pub(crate) async fn spawn_listed(
    argv: &[String],
    user: &str,
    options: &Options,
) -> io::Result<Spawned> {
    let spawned = commands::start(argv, Some(user), options).await?.ok_or_else(|| {
        if crate::system::image::is_inside() {
            return io::Error::other(
                "in the image, all scripts run as vipd-commands: remove `user`",
            );
        }
        let why = cannot_change_to(user);
        io::Error::other(format!("{why}, or in the package `systemctl start vipd-scripts.socket`"))
    })?;
    Ok(spawned.map_child(Child::Remote))
}

/// Like [`spawn`], but always as a child of this process.
///
/// # Errors
/// As [`spawn`].
pub(crate) async fn spawn_local(
    argv: Vec<String>,
    account: Option<Account>,
    options: Options,
) -> io::Result<Spawned<LocalChild>> {
    // A fence agent must not wait for other programs that hang.
    let permit = if options.kill_with_parent { None } else { EXECUTIONS.acquire().await.ok() };
    let (pid_channel, pid) = UnixStream::pair()?;
    pid_channel.set_nonblocking(true)?;
    let mut pending = PendingExec(Some(pid_channel));
    let (to, spawned) = oneshot::channel();
    drop(tokio::task::spawn_blocking(move || {
        let spawned = execute(&argv, account.as_ref(), options, pid);
        drop(permit);
        let end = spawned.as_ref().ok().and_then(|s| s.child.pidfd.get_ref().try_clone().ok());
        // If the caller has given up, this drops the child, which kills it.
        drop(to.send(spawned));
        // The kernel sends the parent-death signal when this thread ends, so it must live as long
        // as the child.
        if let Some(end) = end {
            let mut fds = [PollFd::new(end.as_fd(), PollFlags::POLLIN)];
            while poll(&mut fds, PollTimeout::NONE) == Err(Errno::EINTR) {}
        }
    }));
    let spawned = spawned.await.map_err(io::Error::other)?;
    pending.0 = None;
    spawned
}

/// A child whose program is not executed yet. Dropping this kills the child.
struct PendingExec(Option<UnixStream>);

impl Drop for PendingExec {
    fn drop(&mut self) {
        let mut pid = [0; size_of::<i32>()];
        // If the child has not sent its process id yet, sending will fail, and the child exits.
        if let Some(pid_channel) = &mut self.0
            && pid_channel.read_exact(&mut pid).is_ok()
            && let Some(pid) = Pid::from_raw(i32::from_ne_bytes(pid))
        {
            // The thread in `execute` reaps the child, so the process id is still valid.
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
    }
}

fn execute(
    argv: &[String],
    account: Option<&Account>,
    options: Options,
    mut pid_channel: UnixStream,
) -> io::Result<Spawned<LocalChild>> {
    let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.stdin(if options.input { Stdio::piped() } else { Stdio::null() });
    for name in SYSTEMD_VARIABLES {
        command.env_remove(name);
    }
    if let Some(env) = options.env {
        command.env_clear().current_dir("/").envs(env);
    }
    if let Some(account) = account {
        command.env("USER", &account.name).env("LOGNAME", &account.name);
        command.env("HOME", &account.home);
    }
    let Options { keep_rights, leaves_children, .. } = options;
    let account = account.cloned();
    let parent = nix::unistd::getpid();
    let death_signal =
        if options.kill_with_parent { NixSignal::SIGKILL } else { NixSignal::SIGTERM };
    let last = last_descriptor();
    let before_exec = move || {
        pid_channel.write_all(&nix::unistd::getpid().as_raw().to_ne_bytes())?;
        close_descriptors(last);
        drop_privileges(parent, account.as_ref(), keep_rights, death_signal)
    };
    // SAFETY: this only makes system calls. It neither allocates nor takes a lock, so the state of
    // other threads at the time of the fork does not matter.
    unsafe { command.pre_exec(before_exec) };
    let mut inner = command.spawn()?;
    let pid = Pid::from_child(&inner);
    let input = inner.stdin.take();
    match (pidfd::open(inner.id()), inner.stdout.take(), inner.stderr.take()) {
        (Ok(pidfd), Some(out), Some(err)) => {
            let child = LocalChild { inner, pid, pidfd, reaped: false, leaves_children };
            Ok(Spawned { child, input, out, err })
        }
        (opened, ..) => {
            let _ = kill_process_group(pid, Signal::KILL);
            let _ = inner.wait();
            Err(opened.err().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into()))
        }
    }
}

impl LocalChild {
    pub(crate) fn id(&self) -> u32 {
        self.inner.id()
    }

    /// Signals the process group: the child and its descendants that have not left the group.
    pub(crate) fn signal(&self, signal: Signal) {
        if !self.reaped {
            // Errors do not matter: the pidfd shows whether the child ended.
            let _ = kill_process_group(self.pid, signal);
        }
    }

    /// Waits until the child has ended, kills the rest of its group and reaps it.
    pub(crate) async fn ended(&mut self) -> io::Result<ExitStatus> {
        let _ = self.pidfd.readable().await?;
        if !self.leaves_children {
            self.signal(Signal::KILL);
        }
        self.reaped = true;
        self.inner.wait()
    }
}

impl Drop for LocalChild {
    fn drop(&mut self) {
        if self.reaped {
            return;
        }
        self.signal(Signal::KILL);
        // A killed process ends within moments. If the kernel blocks it, init reaps it later.
        let mut fds = [PollFd::new(self.pidfd.get_ref().as_fd(), PollFlags::POLLIN)];
        let _ = poll(&mut fds, PollTimeout::from(100_u8));
        let _ = self.inner.try_wait();
    }
}

/// The original descriptor limit, which children get.
static DESCRIPTORS: OnceLock<u64> = OnceLock::new();

/// Raises this process's descriptor limit as far as allowed: one for each connection and address
/// may exceed the usual 1024.
pub fn raise_descriptor_limit() {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = DESCRIPTORS.set(soft);
        // If this fails, the old limit stays.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

pub(crate) fn describe_end(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// The highest open descriptor of this process.
fn last_descriptor() -> RawFd {
    let open = std::fs::read_dir(Path::new("/proc/self/fd")).into_iter().flatten().flatten();
    open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).max().unwrap_or(0)
}

/// Closes the descriptors that the child inherited from vipd, up to `last`; the kernel closes later
/// ones on exec. Keeps the socket on which the standard library reports the result of exec: it is
/// the only one of its type in vipd.
fn close_descriptors(last: RawFd) {
    for fd in 3..=last {
        let mut kind: libc::c_int = 0;
        let mut length = libc::socklen_t::try_from(size_of::<libc::c_int>()).unwrap_or(0);
        let to = (&raw mut kind).cast();
        // SAFETY: the kernel writes one integer, and refuses a descriptor that is not a socket.
        let known =
            unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_TYPE, to, &raw mut length) };
        if known != 0 || kind != libc::SOCK_SEQPACKET {
            // SAFETY: no code in the child uses this descriptor.
            unsafe { libc::close(fd) };
        }
    }
}

/// Runs in the child between fork and exec: gives up vipd's privileges.
///
/// The order matters: changing the bounding set and the groups needs capabilities that the change
/// of user removes, and the change of user also clears the parent-death signal.
///
/// With `keep_rights`, it resets only the process attributes and keeps root's rights.
fn drop_privileges(
    parent: nix::unistd::Pid,
    account: Option<&Account>,
    keep_rights: bool,
    death_signal: NixSignal,
) -> io::Result<()> {
    nix::unistd::setsid()?;
    default_signals();
    default_scheduling();
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    limit_privileges()?;
    if !keep_rights {
        drop_bounding_set();
    }
    if let Some(account) = account {
        become_user(account)?;
    }
    if !keep_rights {
        drop_capabilities()?;
        nix::sys::prctl::set_no_new_privs()?;
    }
    nix::sys::prctl::set_pdeathsig(death_signal)?;
    if nix::unistd::getppid() != parent {
        return Err(io::ErrorKind::Interrupted.into());
    }
    let cloexec = libc::CLOSE_RANGE_CLOEXEC.cast_signed();
    // SAFETY: this changes only a flag of the child's own descriptors. Without this call (Linux <
    // 5.11), only descriptors that a library did not mark would stay open.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, cloexec) };
    Ok(())
}

/// Exec resets handlers, but ignored signals stay ignored. The C library's `signal` would skip the
/// two that it reserves for itself.
fn default_signals() {
    /// The kernel's `struct sigaction`: handler, flags, restorer, mask.
    static DEFAULT: [u64; 4] = [libc::SIG_DFL as u64, 0, 0, 0];
    for signal in 1..=64 {
        let none = std::ptr::null_mut::<u64>();
        // SAFETY: the default action runs no code of this process; the kernel refuses SIGKILL and
        // SIGSTOP.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                &raw const DEFAULT,
                none,
                size_of::<u64>(),
            )
        };
    }
}

/// Resets the scheduling class, nice value and timer slack that the child has from its parent
/// thread. Errors do not matter: the kernel refuses only changes that are unnecessary.
fn default_scheduling() {
    // SAFETY: all fields are integers, for which zero is valid; it means priority 0.
    let other: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel reads `other`; 0 is the calling process; slack 0 is the default.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_OTHER, &raw const other);
        libc::setpriority(libc::PRIO_PROCESS, 0, 0);
        libc::prctl(libc::PR_SET_TIMERSLACK, 0);
    }
}

/// Resets the resource limits that vipd needs for its real-time thread and for its descriptors.
fn limit_privileges() -> io::Result<()> {
    /// The kernel's default, in bytes.
    const MEMLOCK: u64 = 8 << 20;
    setrlimit(Resource::RLIMIT_RTPRIO, 0, 0)?;
    setrlimit(Resource::RLIMIT_NICE, 0, 0)?;
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    setrlimit(Resource::RLIMIT_MEMLOCK, soft.min(MEMLOCK), hard.min(MEMLOCK))?;
    if let Some(soft) = DESCRIPTORS.get() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, *soft, hard)?;
    }
    Ok(())
}

/// Needs `CAP_SETPCAP`. Without it, the program cannot gain capabilities either, because
/// `no_new_privs` and an empty permitted set follow.
fn drop_bounding_set() {
    for cap in 0..CAP_END {
        // SAFETY: this changes only the child's own bounding set; the kernel refuses unknown
        // capabilities.
        if unsafe { libc::prctl(libc::PR_CAPBSET_DROP, cap, 0, 0, 0) } != 0 {
            break;
        }
    }
}

fn become_user(account: &Account) -> io::Result<()> {
    // SAFETY: the kernel reads exactly as many group ids as the length says.
    check(unsafe { libc::setgroups(account.groups.len(), account.groups.as_ptr()) })?;
    nix::unistd::setresgid(account.gid, account.gid, account.gid)?;
    nix::unistd::setresuid(account.uid, account.uid, account.uid)?;
    Ok(())
}

fn drop_capabilities() -> io::Result<()> {
    // SAFETY: this changes only the child's own ambient set.
    check(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) })?;
    rights::drop_capabilities()
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
