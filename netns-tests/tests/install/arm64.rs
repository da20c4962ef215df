//! The packages of `make arm64`, on Debian's arm64 kernel in an emulated machine.

use netns_tests::config::Safety;
use netns_tests::qemu::{Cluster, Network, VIP};
use netns_tests::{Result, guide, run};

use super::kernels::survive_a_frozen_holder;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const OUT: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/arm64");
/// vipd starts programs with system calls of its own, which may differ between processors.
const HOOK: &str = r#"
[[hook]]
run = ["/bin/sh", "-c", "cat /proc/self/status >>/run/hooks/status"]
"#;

#[test]
fn three_hosts_from_the_package_replace_a_frozen_holder() -> Result {
    let deb = format!("{OUT}/vipd_{VERSION}_arm64.deb");
    let archive = format!("{OUT}/vipd-{VERSION}-aarch64.tar.gz");
    assert_eq!(guide::pack_for_arm64(OUT), format!("{deb}\n{archive}"));
    assert_eq!(run::stdout(&["dpkg-deb", "--field", &deb, "Architecture"])?.trim(), "arm64");

    let mut cluster = Cluster::boot_arm64("arm64", deb.as_ref())?;
    let machine = &mut cluster.machine;
    println!("{}", machine.run("uname -rm && vipd --version")?);
    assert_eq!(machine.run("uname -m")?.trim(), "aarch64");
    machine.run("zcat /usr/share/man/man8/vipctl.8.gz | grep -q standby")?;
    for program in ["/usr/bin/vipd", "/usr/bin/vipctl"] {
        let digest = r#"tar -xOf "$0" ".$1" | md5sum"#;
        let archived = run::stdout(&["sh", "-c", digest, &archive, program])?;
        assert_eq!(machine.run(&format!("md5sum <{program}"))?, archived, "{program}");
    }

    cluster.connect(Network::Flat)?;
    cluster.machine.run("mkdir -m 777 /run/hooks")?;
    cluster.start(&(Cluster::config(Safety::Lease).text() + HOOK))?;
    survive_a_frozen_holder(&mut cluster)?;
    cluster.wait("a hook without capabilities", |cluster| {
        Ok(cluster.machine.try_run("grep 'CapPrm:.0*$' /run/hooks/status")?.0 == "0")
    })?;

    // The client of this machine would have noticed a second holder.
    cluster.ip("switch", &format!("addr add {VIP}/24 dev br0"))?;
    cluster.wait("a round with two answers", |cluster| Ok(cluster.rounds()?.1 > 0))
}
