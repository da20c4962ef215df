//! The hosts of one setting, and a client.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::peer::keepalived;
use netns_tests::peer::vipd::Vipd;
use netns_tests::{
    ArpProbe, Capture, Error, Frame, Host, Lab, Probe, Proc, Result, Stamp, pause, tree, wait_until,
};
use nix::sys::signal::Signal;

use crate::files::{self, VIRTUAL_NETWORK, host_address, host_name, vip};
use crate::setting::{Setting, Size};

/// The host that holds all addresses between faults.
pub(crate) const HOLDER: usize = 0;
/// The host that takes them over.
pub(crate) const BACKUP: usize = 1;

const PORT: u16 = 7;
/// How often the client asks.
const EVERY: Duration = Duration::from_millis(1);
const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) struct Bed {
    pub(crate) setting: Setting,
    pub(crate) size: Size,
    // Fields are dropped in this order: the daemons end before the lab.
    daemons: Vec<Option<Proc>>,
    pub(crate) hosts: Vec<Host>,
    client: Host,
    lab: Lab,
}

impl Bed {
    /// Starts a bed for each of `wanted` whose setting is one of `chosen`.
    pub(crate) fn start_all(wanted: &[(Setting, Size)], chosen: &[Setting]) -> Result<Vec<Self>> {
        let wanted = wanted.iter().filter(|(setting, _)| chosen.contains(setting));
        wanted.map(|(setting, size)| Self::start(*setting, *size)).collect()
    }

    fn start(setting: Setting, size: Size) -> Result<Self> {
        let lab = Lab::new("bench")?;
        let host = |index| lab.host(&host_name(index), &[&format!("{}/24", host_address(index))]);
        let hosts: Vec<Host> = (0..setting.hosts()).map(host).collect::<Result<_>>()?;
        hosts.iter().try_for_each(|host| host.echo(PORT))?;
        let client = lab.host("client", &["192.168.34.200/24"])?;
        client.ip(&format!("route add {VIRTUAL_NETWORK} dev eth0\n"))?;
        let daemons = hosts.iter().map(|_| None).collect();
        let mut bed = Self { setting, size, daemons, hosts, client, lab };
        bed.start_daemon(HOLDER)?;
        if setting.is_keepalived() || setting == Setting::Vrrp {
            // Otherwise several hosts take the groups at first. With hundreds of them, their
            // announcements keep keepalived too busy to end that.
            bed.wait_for_holder()?;
        }
        (BACKUP..setting.hosts()).try_for_each(|index| bed.start_daemon(index))?;
        bed.wait_for_holder()?;
        Ok(bed)
    }

    pub(crate) fn start_daemon(&mut self, index: usize) -> Result {
        let (host, config) = (&self.hosts[index], self.config(index)?);
        self.daemons[index] = Some(if self.setting.is_keepalived() {
            keepalived::start_with(host, &config)?
        } else {
            Vipd::start(host, &config)?.process
        });
        Ok(())
    }

    /// Takes the daemon of a host, which may end from now on.
    pub(crate) fn take_daemon(&mut self, index: usize) -> Result<Proc> {
        self.daemons[index].take().ok_or_else(|| self.error(index, "was not started"))
    }

    /// The processes of the daemon of a host.
    pub(crate) fn pids(&self, index: usize) -> Vec<i32> {
        self.daemons[index].as_ref().map(|daemon| tree(daemon.pid())).unwrap_or_default()
    }

    /// Writes the files of all hosts for the present size.
    pub(crate) fn write_files(&self) -> Result {
        let keepalived = self.setting.is_keepalived();
        let name = if keepalived { "keepalived/keepalived.conf" } else { "vipd/vipd.toml" };
        let mut hosts = self.hosts.iter().enumerate();
        hosts.try_for_each(|(index, host)| host.write(name, &self.config(index)?).map(drop))
    }

    /// Tells all daemons to read their files.
    pub(crate) fn reload(&self) -> Result {
        self.daemons.iter().flatten().try_for_each(|daemon| daemon.signal(Signal::SIGHUP))
    }

    /// Starts a client that sends a request to the first address every millisecond.
    pub(crate) fn probe(&self) -> Result<Probe> {
        Probe::start(&self.client, (vip(0), PORT).into(), EVERY)
    }

    /// Starts a client that asks every millisecond which hosts answer for `ip`. Two such clients
    /// would take each other's answers for their own.
    pub(crate) fn arp_probe(&self, ip: Ipv4Addr) -> Result<ArpProbe> {
        ArpProbe::start(&self.client, ip, EVERY)
    }

    /// Waits until the share `moment` of the setting's period has passed since an advert.
    pub(crate) fn wait_for_moment(&self, moment: f64) -> Result {
        let adverts = Capture::start(&self.hosts[HOLDER], "eth0", Frame::is_vrrp)?;
        let advert =
            adverts.wait_for("an advert", Stamp::now(), PATIENCE, |frame| frame.outgoing)?;
        drop(adverts);

        let period = self.setting.period();
        let passed = Stamp::now().since(advert.at).div_duration_f64(period);
        pause(period.mul_f64((moment - passed).rem_euclid(1.0)));
        Ok(())
    }

    pub(crate) fn last_address(&self) -> Ipv4Addr {
        vip(self.size.total() - 1)
    }

    /// Waits until only the host `index` answers a request of `probe`, and returns when the first
    /// such request was sent.
    pub(crate) fn wait_for_answer(&mut self, probe: &ArpProbe, index: usize) -> Result<Stamp> {
        let mac = self.hosts[index].mac().replace(':', "");
        let mut first = None;
        self.wait(&format!("an answer from {} alone", host_name(index)), |_| {
            let mut rounds = probe.rounds().into_iter();
            first = rounds.find(|round| round.macs.iter().eq([&mac])).map(|round| round.at);
            Ok(first.is_some())
        })?;
        Ok(first.unwrap_or_default())
    }

    /// Waits until the first host has all addresses and answers, and no other host has one.
    pub(crate) fn wait_for_holder(&mut self) -> Result {
        let probe = self.arp_probe(self.last_address())?;
        self.wait_for_answer(&probe, HOLDER)?;
        drop(probe);
        if self.size == Size::ONE {
            return Ok(());
        }
        self.wait("all addresses on hap1 alone", |bed| {
            let virtuals = IpAddr::from(vip(0))..=IpAddr::from(bed.last_address());
            let count = |host: &Host| -> Result<usize> {
                Ok(host.addresses()?.iter().filter(|ip| virtuals.contains(*ip)).count())
            };
            let counts = bed.hosts.iter().map(count).collect::<Result<Vec<_>>>()?;
            Ok(counts == [bed.size.total() as usize, 0, 0])
        })
    }

    /// Waits until `done`. Fails at once if a daemon has ended, and names the setting.
    pub(crate) fn wait(
        &mut self,
        what: &str,
        mut done: impl FnMut(&Self) -> Result<bool>,
    ) -> Result {
        let what = format!("{}: {what}", self.name());
        wait_until(&what, PATIENCE, || Ok(self.check_daemons().is_err() || done(self)?))?;
        self.check_daemons()
    }

    /// Fails with the end of its log if a daemon has ended by itself.
    pub(crate) fn check_daemons(&mut self) -> Result {
        for index in 0..self.daemons.len() {
            if let Some(daemon) = &mut self.daemons[index]
                && !daemon.is_running()
            {
                let status = daemon.wait(PATIENCE)?;
                let log = daemon.log();
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(20)..].join("\n");
                let text = format!("has ended ({status}). The end of its log:\n{end}");
                return Err(self.error(index, &text));
            }
        }
        Ok(())
    }

    fn name(&self) -> String {
        let Size { groups, addresses } = self.size;
        format!("{} (groups: {groups}, addresses in each: {addresses})", self.setting.name())
    }

    fn config(&self, index: usize) -> Result<String> {
        files::config(&self.lab, self.setting, self.size, index)
    }

    fn error(&self, index: usize, text: &str) -> Error {
        let what = self.name();
        Error::Answer { what, text: format!("the daemon of {} {text}", host_name(index)) }
    }
}
