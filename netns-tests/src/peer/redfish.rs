//! A Redfish service: the emulator of `sushy-tools` with simulated systems, which take some time to
//! switch, like real ones. If the systems are hosts of the lab, the emulator notifies this process,
//! and the host is switched before the emulator reports success.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock::{Stamp, wait_until};
use crate::hosts::host::Host;
use crate::hosts::process::Proc;
use crate::netns::run_in;
use crate::support::worker::{Stop, Worker};
use crate::{Error, Result, run};

/// The user and its password.
pub const USER: (&str, &str) = ("admin", "s3cret-word");

/// The packages to install.
const PACKAGES: [&str; 2] = ["sushy-tools==2.2.0", "bcrypt"];
/// The port of the service.
pub const PORT: u16 = 8443;
/// The emulator takes a random time to switch, 1 s to 11 s. With this it always takes 1 s.
const FAST_SWITCH: &str = "import random; random.randint = lambda least, most: least; ";
/// Moves the TLS handshake from the thread that accepts connections to that of the request.
/// Otherwise a host that is cut off during its handshake blocks the emulator for all others.
const LATE_HANDSHAKE: &str = "import functools, ssl; ssl.SSLContext.wrap_socket = \
    functools.partialmethod(ssl.SSLContext.wrap_socket, do_handshake_on_connect=False); ";
/// Where the emulator sends its notifications.
const NOTIFICATIONS: (&str, u16) = ("127.0.0.1", 9999);

/// When which host was switched, and whether to on.
type PowerHistory = Arc<Mutex<Vec<(Stamp, String, bool)>>>;

/// A Redfish service.
#[derive(Debug)]
pub struct Redfish {
    /// The emulator.
    pub process: Proc,
    address: String,
    history: PowerHistory,
    _worker: Option<Worker>,
}

impl Redfish {
    /// Starts a service on `rack` at `address`, an address of `rack`, with simulated systems that
    /// are on or off.
    pub fn start(rack: &Host, address: &str, systems: &[(&str, bool)]) -> Result<Self> {
        Self::begin(rack, address, systems, &[])
    }

    /// The same with `hosts` as its systems. It really switches their power, within a second or
    /// two.
    pub fn for_hosts(rack: &Host, address: &str, hosts: &[Host]) -> Result<Self> {
        let systems: Vec<_> = hosts.iter().map(|host| (host.name(), true)).collect();
        Self::begin(rack, address, &systems, hosts)
    }

    fn begin(rack: &Host, address: &str, systems: &[(&str, bool)], hosts: &[Host]) -> Result<Self> {
        let history = PowerHistory::default();
        let worker = (!hosts.is_empty()).then(|| listen(rack, hosts, &history)).transpose()?;
        let python = super::python::environment("sushy", &PACKAGES)?;
        let dir = rack.dir().join("redfish");
        std::fs::create_dir_all(&dir).map_err(Error::io(format!("make {}", dir.display())))?;
        let at = |name: &str| dir.join(name).to_string_lossy().into_owned();
        let (certificate, key) = (at("cert.pem"), at("key.pem"));
        run::stdout(&[
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=bmc",
            "-keyout",
            &key,
            "-out",
            &certificate,
        ])?;
        let hash = "import bcrypt, sys; print(bcrypt.hashpw(sys.stdin.buffer.read(), \
                    bcrypt.gensalt(4)).decode())";
        let hash = run::stdout_of(&[&python.to_string_lossy(), "-c", hash], USER.1)?;
        let users = rack.write("redfish/users", &format!("{}:{hash}", USER.0))?;
        let notifies = if hosts.is_empty() { "False" } else { "True" };
        let each = systems.iter().map(|(name, on)| {
            let state = if *on { "On" } else { "Off" };
            format!(
                "{{'uuid': '{name}', 'name': '{name}', 'power_state': '{state}', \
                 'external_notifier': {notifies}, 'nics': []}},"
            )
        });
        let config = format!(
            "SUSHY_EMULATOR_LISTEN_IP = '{address}'\nSUSHY_EMULATOR_LISTEN_PORT = {PORT}\n\
             SUSHY_EMULATOR_SSL_CERT = '{certificate}'\nSUSHY_EMULATOR_SSL_KEY = '{key}'\n\
             SUSHY_EMULATOR_AUTH_FILE = '{}'\nSUSHY_EMULATOR_STATE_DIR = '{}'\n\
             EXTERNAL_NOTIFICATION_URL = 'http://{}:{}'\n\
             SUSHY_EMULATOR_FAKE_DRIVER = True\nSUSHY_EMULATOR_FAKE_SYSTEMS = [{}]\n",
            users.display(),
            dir.display(),
            NOTIFICATIONS.0,
            NOTIFICATIONS.1,
            each.collect::<String>()
        );
        let config = rack.write("redfish/redfish.conf", &config)?;
        let [python, config] = [&python, &config].map(|p| p.to_string_lossy());
        let patch = if hosts.is_empty() { "" } else { FAST_SWITCH };
        let program =
            format!("{LATE_HANDSHAKE}{patch}from sushy_tools.emulator.main import main; main()");
        let process = rack.spawn("redfish", &[&python, "-c", &program, "--config", &config])?;
        let namespace = rack.namespace().to_owned();
        wait_until("the Redfish service", Duration::from_secs(20), || {
            let listening = run::stdout(&["ip", "netns", "exec", &namespace, "ss", "-Hltn"])?;
            Ok(listening.contains(&format!("{address}:{PORT}")))
        })?;
        Ok(Self { process, address: address.to_owned(), history, _worker: worker })
    }

    /// When which host was really switched, and whether to on.
    pub fn history(&self) -> Vec<(Stamp, String, bool)> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The fence device for `system`, as in the configuration of vipd; without `system`, the agent
    /// chooses one. `password` is a file.
    pub fn device(&self, system: Option<&str>, password: &str) -> String {
        let uri = |s: &str| format!(", systems-uri = \"/redfish/v1/Systems/{s}\"");
        format!(
            "{{ agent = \"fence_redfish\", ip = \"{}\", ipport = {PORT}, ssl-insecure = true, \
             username = \"{}\", password-file = \"{password}\"{} }}",
            self.address,
            USER.0,
            system.map(uri).unwrap_or_default()
        )
    }
}

/// Switches a host when the emulator sends a notification, before it answers.
fn listen(rack: &Host, hosts: &[Host], history: &PowerHistory) -> Result<Worker> {
    let listener = run_in(rack.namespace(), || {
        TcpListener::bind(NOTIFICATIONS)
            .map_err(Error::io(format!("bind port {}", NOTIFICATIONS.1)))
    })?;
    let (hosts, history) = (hosts.to_vec(), Arc::clone(history));
    Worker::start("redfish", move |stop: Stop| {
        while let Some([ready]) = stop.wait([listener.as_fd()], None) {
            let Some(Ok((stream, _))) = ready.then(|| listener.accept()) else { continue };
            // An invalid notification gets no answer.
            let _ = handle(stream, &hosts, &history);
        }
    })
}

/// Handles a notification: the present state of a system.
fn handle(mut stream: TcpStream, hosts: &[Host], history: &PowerHistory) -> Result {
    let failed = || Error::io("read a notification of Redfish");
    stream.set_read_timeout(Some(Duration::from_secs(1))).map_err(failed())?;
    let mut reader = BufReader::new(&stream);
    let (mut line, mut length) = (String::new(), 0);
    while reader.read_line(&mut line).map_err(failed())? > 2 {
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            length = value.trim().parse().unwrap_or(0);
        }
        line.clear();
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).map_err(failed())?;
    let system: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let on = system["power_state"] == "On";
    if let Some(host) = hosts.iter().find(|host| system["name"] == host.name())
        && host.has_power() != on
    {
        let at = if on { host.power_on()? } else { host.power_loss()? };
        let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
        history.push((at, host.name().to_owned(), on));
    }
    let answer = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
    stream.write_all(answer).map_err(failed())
}
