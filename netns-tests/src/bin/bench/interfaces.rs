//! What the start of the package costs on a host with many interfaces, such as one with containers.

use std::time::Duration;

use netns_tests::{Lab, Result, Stamp, guide, wait_until};

use crate::bed::HOLDER;
use crate::installed::{Installed, Software};
use crate::measure::{Measure, Table};
use crate::progress::Progress;

const COUNTS: [usize; 3] = [20, 200, 2000];
/// The most processor time for a start, in seconds.
const LIMIT: f64 = 2.0;
const PATIENCE: Duration = Duration::from_mins(5);

#[derive(Clone, Copy)]
enum Kind {
    Plain,
    BridgePorts,
}

pub(crate) fn measure(progress: &Progress) -> Result<Table> {
    let scratch = Lab::new("package")?;
    let vipd = Software::Vipd { package: guide::package(scratch.dir()) };

    let mut rows = Vec::new();
    for (kind, name) in [(Kind::Plain, "interfaces"), (Kind::BridgePorts, "ports of bridges")] {
        for count in COUNTS {
            progress.show(&format!("interfaces: {count} {name}"));
            let installed = Installed::prepare(&vipd, 2)?;
            installed.hosts[HOLDER].ip(&commands(kind, count))?;

            let began = Stamp::now();
            installed.machines[HOLDER].sh("systemctl start vipd");
            wait_until("the address on hap1", PATIENCE, || installed.is_served())?;
            let took = Stamp::now().since(began).as_secs_f64();

            let cpu = installed.usage(HOLDER)?.cpu.as_secs_f64();
            rows.push(Measure::new(&format!("{count} {name}: CPU"), "s", vec![cpu]).limit(LIMIT));
            rows.push(Measure::new(&format!("{count} {name}: time"), "s", vec![took]));

            // Otherwise the kernel removes them later, and holds its lock while the next hosts are made.
            installed.hosts[HOLDER].run_for(&["ip", "link", "del", "group", "1"], PATIENCE)?;
        }
    }
    Ok(Table::new("The start of a pair's first host, until it serves", rows))
}

/// The commands of `ip` that make this many veth interfaces.
fn commands(kind: Kind, count: usize) -> String {
    // A bridge takes 1,023 ports.
    let mut commands =
        vec!["link add bra type bridge".to_owned(), "link add brb type bridge".to_owned()];
    for n in 0..count / 2 {
        commands.push(format!("link add a{n} group 1 type veth peer name b{n}"));
        for end in ["a", "b"] {
            commands.push(match kind {
                Kind::Plain => format!("link set {end}{n} up"),
                Kind::BridgePorts => format!("link set {end}{n} master br{end} up"),
            });
        }
    }
    commands.join("\n") + "\n"
}
