//! vipd as a static pod, with the address of a control plane of three nodes.

use netns_tests::{Result, Stamp};

use super::{LIMIT, NEXT_IMAGE, Site, commands, gap, image};
use crate::common::MS;

/// The hosts reach no registry.
const LOCAL_IMAGES: &str =
    "--image-repository localhost --kubernetes-version $(kubeadm version -o short)";
/// Their cgroups have no controllers.
const IN_LAB: &str = "--ignore-preflight-errors SystemVerification";
/// kubeadm finds the address of a node by this route, which ends at the client.
const ROUTE: &str = "route add default via 192.168.34.200";
const KUBECTL: &str = "kubectl -n kube-system";

fn step(name: &str) -> String {
    commands("containers.md", name)
}

/// Does what a reader has done before: hosts that are ready for kubeadm.
fn prepare(site: &Site) {
    site.run_on_each(&format!(
        "ip {ROUTE}
         systemctl enable kubelet; systemctl start containerd
         ctr -n k8s.io images import --base-name localhost/sandbox /srv/images/sandbox.tar
         ctr -n k8s.io images tag localhost/sandbox:1 $(kubeadm config images list {LOCAL_IMAGES})"
    ));
}

/// Sets up the first node, and returns the command with which others join it.
fn init(site: &Site) -> String {
    let options = format!("kubeadm init {LOCAL_IMAGES} {IN_LAB} --skip-phases addon");
    let first = step("first").replace("kubeadm init", &options);
    // Otherwise ctr needs the controller for processor time.
    let printed = site.run(0, &first.replace(" run ", " run --cpu-shares 0 ")).replace("\\\n", "");
    let join = printed.lines().find(|line| line.contains("kubeadm join")).expect("a command");
    format!("{join} {IN_LAB}")
}

/// Waits until a command succeeds in the pod of a node.
fn wait_in_pod(site: &Site, n: usize, command: &str) {
    site.wait_for(n, &format!("{KUBECTL} exec vipd-hap{} -- {command}", n + 1));
}

fn wait_ready(site: &Site, n: usize) {
    wait_in_pod(site, n, "vipctl wait");
    site.wait_for(n, &format!("{KUBECTL} wait --for condition=Ready pod/vipd-hap{}", n + 1));
}

#[test]
fn the_holder_joins_again_after_a_reset() -> Result {
    let mut site = Site::boot("kubeadm")?;
    prepare(&site);
    site.run_on_each(&step("install"));
    let join = init(&site);
    let (monitor, began) = (site.nodes.monitor(20 * MS)?, Stamp::now());
    for (n, name, address) in [(1, "hap2", ".133"), (2, "hap3", ".134")] {
        site.run(n, &join);
        wait_in_pod(&site, 0, "true");
        wait_in_pod(&site, n, "true");
        site.run(0, &step("add").replace("hap2", name).replace(".133", address));
    }
    (0..3).for_each(|n| wait_ready(&site, n));

    let holder = site.holder()?;
    let pod = format!("vipd-hap{}", holder + 1);
    let report = format!("{KUBECTL} exec -i {pod} -- vipctl report --log-stdin");
    site.run(holder, &format!("{KUBECTL} logs {pod} | {report}"));
    site.assert_report(holder, "is starting");

    let probe = site.probe()?;
    site.run(holder, "kubeadm reset --force");
    site.wait_for((holder + 1) % 3, &format!("kubectl delete node hap{}", holder + 1));
    site.run(holder, &step("install"));
    site.run(holder, &join);
    wait_ready(&site, holder);
    gap("reset of the holder", probe)?;
    assert_ne!(site.holder()?, holder);
    // Only now, because with this check the holder may give up its address before it is killed.
    site.run(0, &site.edit_command(0, "check"));

    let (holder, probe) = (site.holder()?, site.probe()?);
    site.hang(holder);
    wait_ready(&site, holder);
    gap("hung holder", probe)?;

    let (holder, probe) = (site.holder()?, site.probe()?);
    site.run(holder, &format!("ctr -n k8s.io images tag {} {NEXT_IMAGE}", image()));
    let manifest = "/etc/kubernetes/manifests/vipd.yaml";
    site.run(holder, &format!("sed s,{},{NEXT_IMAGE}, pod.yaml >new; mv new {manifest}", image()));
    site.nodes.wait_holder_but(Some(holder), LIMIT)?;
    wait_ready(&site, holder);
    gap("upgrade of the holder", probe)?;

    let (holder, probe) = (site.holder()?, site.probe()?);
    site.nodes.hosts[holder].power_loss()?;
    site.machines[holder].lose_power();
    site.nodes.hosts[holder].power_on()?;
    site.nodes.hosts[holder].ip(ROUTE)?;
    site.machines[holder].power_on().expect("a boot");
    wait_ready(&site, holder);
    gap("power loss of the holder", probe)?;
    assert_eq!(monitor.report(began).overlaps(), []);
    Ok(())
}
