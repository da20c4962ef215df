//! What hundreds of groups cost.

use std::time::Duration;

use netns_tests::Result;

use crate::bed::Bed;
use crate::idle::{ROLES, costs, windows};
use crate::measure::{PERCENT, Table};
use crate::progress::Progress;
use crate::setting::Setting::{self, Keepalived, Lease, Vrrp};
use crate::setting::Size;

const MANY: Size = Size { groups: 200, addresses: 1 };
const FEW: Size = Size { groups: 20, addresses: 1 };

pub(crate) fn measure(chosen: &[Setting], window: Duration, progress: &Progress) -> Result<Table> {
    progress.show("groups: starting the hosts");
    let wanted = [(Lease, MANY), (Lease, FEW), (Vrrp, MANY), (Keepalived, MANY)];
    let cpu = costs(&mut Bed::start_all(&wanted, chosen)?, window, "groups", progress)?.cpu;
    let mut rows = Vec::new();
    for (index, role) in ROLES {
        let name = format!("CPU, {} groups, {role}", MANY.groups);
        let row = |setting| cpu.row(&name, PERCENT, setting, (MANY, index));
        let few = cpu.of((Lease, (FEW, index)));
        rows.push(row(Lease));
        rows.push(row(Lease).against(&format!("{} groups", FEW.groups), few));
        rows.push(row(Vrrp));
    }
    Ok(Table::new(format!("Idle with many groups, {}", windows(window)), rows))
}
