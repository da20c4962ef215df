//! The client in an emulated machine: `arp_rounds INTERFACE ADDRESS` asks for the address with ARP
//! until it is killed. For each round it prints a line with the hardware addresses that answered.

use std::error::Error;
use std::io::Write as _;
use std::time::Duration;

use netns_tests::{ArpProbe, pause};

const INTERVAL: Duration = Duration::from_millis(50);

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [interface, address] = arguments.as_slice() else {
        return Err("usage: arp_rounds INTERFACE ADDRESS".into());
    };
    let probe = ArpProbe::start_here(interface, address.parse()?, INTERVAL)?;
    loop {
        pause(4 * INTERVAL);
        for round in probe.take_ended() {
            writeln!(std::io::stdout(), "{}", Vec::from_iter(round.macs).join(" "))?;
        }
    }
}
