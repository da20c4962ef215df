//! The whole life of an installation with Docker, and with Podman.

use std::time::Duration;

use netns_tests::session::{Activity, Database, Session, wait_all_ended};
use netns_tests::{Result, Stamp};

use super::{LIMIT, NEXT_IMAGE, Site, commands, gap, image};
use crate::common::{MS, SECOND, VIP};

/// A longer gap means that the others had to wait for the end of the lease.
const HANDOVER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Engine {
    program: &'static str,
    /// The installed file that names the image.
    file: &'static str,
    /// Kills the container, and keeps it from being started again.
    kill: &'static str,
}

const DOCKER: Engine = Engine { program: "docker", file: "compose.yaml", kill: "docker kill vipd" };
const PODMAN: Engine = Engine {
    program: "podman",
    file: "/etc/containers/systemd/vipd.container",
    kill: "first=$(podman inspect -f {{.State.Pid}} vipd); kill -STOP $first; \
           systemctl stop --no-block vipd; kill -KILL $first",
};

struct Installation {
    site: Site,
    engine: Engine,
}

impl Installation {
    /// Runs commands that are written for Docker with this engine.
    fn run(&self, n: usize, commands: &str) -> String {
        self.site.run(n, &commands.replace("docker", self.engine.program))
    }

    /// The guide's commands for a step in which the engines differ.
    fn step(&self, name: &str) -> String {
        commands("containers.md", &format!("{} {name}", self.engine.program))
    }

    fn wait_ready(&self, n: usize) {
        self.site.wait_for(n, &format!("{} exec vipd vipctl wait", self.engine.program));
    }

    fn wait_inspection(&self, n: usize, field: &str, value: &str) {
        let inspect = format!("{} inspect vipd", self.engine.program);
        self.site.wait_for(n, &format!("{inspect} | jq -e '.[0].{field} == \"{value}\"'"));
    }

    fn move_to(&self, n: usize) -> Result {
        if self.site.holder()? != n {
            self.run(n, &format!("docker exec vipd vipctl move lb hap{}", n + 1));
        }
        assert_eq!(self.site.holder()?, n);
        Ok(())
    }

    fn install_and_edit(&self) {
        self.site.run_on_each(&self.step("start"));
        self.run(0, "if docker exec vipd /usr/lib/vipd/health; then false; fi");
        let printed = self.run(0, &commands("containers.md", "init"));
        let join = commands("containers.md", "join").replace("$ ", "").replace("-it", "-i");
        for (n, rest) in printed.split("enter this token:").enumerate().skip(1) {
            let token = rest.split_whitespace().next().expect("a token");
            self.run(n, &format!("echo {token} | {join}"));
        }
        self.run(0, &self.site.edit_command(0, "edit"));
        for n in 0..3 {
            self.run(n, "grep web-server /etc/vipd/vipd.toml");
            self.wait_ready(n);
            self.wait_inspection(n, "State.Health.Status", "healthy");
        }
    }

    fn reboot_each(&mut self) -> Result {
        for n in 0..3 {
            self.move_to(n)?;
            let probe = self.site.probe()?;
            self.site.machines[n].begin_reboot().expect("a shutdown");
            self.site.machines[n].power_on().expect("a boot");
            self.wait_ready(n);
            assert!(gap("reboot of the holder", probe)? < HANDOVER);
        }
        Ok(())
    }

    fn upgrade_each(&self) -> Result {
        let (nodes, holder) = (&self.site.nodes, self.site.holder()?);
        let _server = Database::start(&nodes.hosts[holder], 5432)?;
        let session = Session::open(&nodes.client, (VIP, 5432).into(), Activity::Busy)?;
        let probe = self.site.probe()?;
        for n in 0..3 {
            self.run(n, &format!("sed -i s,{},{NEXT_IMAGE}, {}", image(), self.engine.file));
            if n == holder {
                // The operator has forgotten to load the new image.
                self.run(n, &self.step("upgrade").replace('\n', " || true\n"));
            }
            self.run(n, &format!("docker tag {} {NEXT_IMAGE}", image()));
            self.run(n, &self.step("upgrade"));
            self.wait_inspection(n, "Config.Image", NEXT_IMAGE);
            self.wait_ready(n);
        }
        gap("upgrade of all hosts", probe)?;
        assert_eq!((self.site.holder()?, session.end()), (holder, None));
        Ok(())
    }

    fn hang_and_report(&self) -> Result {
        let (holder, probe) = (self.site.holder()?, self.site.probe()?);
        self.site.hang(holder);
        self.wait_ready(holder);
        gap("hung holder", probe)?;

        self.move_to(holder)?;
        self.run(holder, &self.step("report"));
        self.site.assert_report(holder, "has not responded");
        Ok(())
    }

    /// The client's connection ends in another container, so the host has no socket for it.
    fn connect_to_published_port(&self, holder: usize) -> Result<Session> {
        let echo = format!("--entrypoint nc {} -ll -p 7 -e cat", image());
        self.run(holder, &format!("docker run -d --name echo -p 7000:7 {echo}"));
        self.site
            .wait_for(holder, &format!("{} exec echo netstat -lnt | grep :7", self.engine.program));
        let session = Session::open(&self.site.nodes.client, (VIP, 7000).into(), Activity::Idle)?;
        let status = format!("{} exec vipd vipctl status --all --json", self.engine.program);
        for other in (0..3).filter(|n| *n != holder) {
            self.site
                .wait_for(other, &format!("{status} | jq -e '.detail.connections[0].known > 0'"));
        }
        Ok(session)
    }

    fn kill_remove_and_install_again(&self) -> Result {
        let holder = self.site.holder()?;
        let session = self.connect_to_published_port(holder)?;
        let probe = self.site.probe()?;
        self.run(holder, self.engine.kill);
        wait_all_ended(&[session], 10 * SECOND)?;
        self.site.nodes.wait_holder_but(Some(holder), LIMIT)?;
        assert_ne!(self.site.holder()?, holder);
        gap("killed holder", probe)?;

        let leftovers = "nft list tables | grep vipd; find /sys/fs/bpf/vipd -type f";
        assert_ne!(self.run(holder, &format!("set +e; {leftovers}")), "");
        self.run(holder, &self.step("remove"));
        assert_eq!(self.run(holder, &format!("set +e; {leftovers}")), "");

        self.run(holder, &self.step("start"));
        self.wait_ready(holder);
        self.move_to(holder)
    }

    fn live(&mut self) -> Result {
        self.install_and_edit();
        let (monitor, began) = (self.site.nodes.monitor(20 * MS)?, Stamp::now());
        self.reboot_each()?;
        self.hang_and_report()?;
        self.kill_remove_and_install_again()?;
        self.upgrade_each()?;
        assert_eq!(monitor.report(began).overlaps(), []);
        Ok(())
    }
}

#[test]
fn docker_serves_from_the_installation_to_the_removal() -> Result {
    let site = Site::boot("docker")?;
    site.run_on_each("systemctl enable --now docker");
    let mut installation = Installation { site, engine: DOCKER };
    installation.live()?;

    // What a user of Docker 20.10 would try.
    installation.run(0, "sed -i 's/ BPF,/ SYS_ADMIN,/' compose.yaml; docker compose up -d");
    let checked = installation.run(0, "! docker exec vipd vipctl check");
    assert!(checked.contains("lacks the capability BPF"));

    installation
        .run(0, "sed -i '/network_mode/d; /sys.fs.bpf/d' compose.yaml; docker compose up -d");
    assert!(
        installation.run(0, "docker exec vipd vipctl check || true").contains("its host's network")
    );
    installation.site.wait_for(0, "docker logs vipd 2>&1 | grep 'ends: a container needs'");
    let missing = installation.run(0, "! docker exec vipd vipctl apply compose.yaml");
    assert!(missing.contains("mounted directories"));
    Ok(())
}

#[test]
fn podman_serves_from_the_installation_to_the_removal() -> Result {
    let mut installation = Installation { site: Site::boot("podman")?, engine: PODMAN };
    installation.live()?;
    installation.run(0, "systemctl reload vipd");
    Ok(())
}
