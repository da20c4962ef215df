//! The fencing part of `vipctl status`: the state of each node and its fence devices.

use vipd_data::status::{DeviceStatus, FenceState, FencingStatus};

use super::View;
use super::text::{Row, Tone, cell, table};
use super::time::Clocks;

/// A row for each node that has devices or whose fencing state is not normal.
pub(super) fn fencing(all: &[FencingStatus], view: &View, clocks: &Clocks) -> String {
    let rows: Vec<Row> = all
        .iter()
        .filter(|f| !f.devices.is_empty() || f.state != FenceState::Idle)
        .map(|f| row(f, clocks))
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    table(&["FENCE", "STATE", "SINCE", "DEVICES"], &rows, view.width, view.color)
}

fn row(node: &FencingStatus, clocks: &Clocks) -> Row {
    let tone = match node.state.known() {
        Some(FenceState::Idle) => Tone::Plain,
        Some(FenceState::Off | FenceState::Waiting | FenceState::Asking | FenceState::Fencing) => {
            Tone::Warn
        }
        _ => Tone::Bad,
    };
    let state = match (&node.agent, node.next) {
        (Some(agent), _) => format!("{}: {agent}", node.state),
        (None, Some(next)) => {
            format!("{}, next in {} s", node.state, next.since(clocks.boot).as_secs())
        }
        (None, None) => node.state.to_string(),
    };
    let since = node.since.map_or_else(|| "-".to_owned(), |at| clocks.ago(at));
    let bad = node.devices.iter().any(|d| d.answer.as_ref().is_some_and(|a| !a.good));
    let devices: Vec<_> = node.devices.iter().map(|d| device(d, clocks)).collect();
    let devices = if devices.is_empty() { "none".to_owned() } else { devices.join("; ") };
    let cells = vec![
        cell(&node.node, Tone::Plain),
        cell(state, tone),
        cell(since, Tone::Plain),
        cell(devices, if bad { Tone::Bad } else { Tone::Plain }),
    ];
    Row { cells, ..Row::default() }
}

/// `1: fence_ipmilan, the power is on 12 s ago`.
fn device(device: &DeviceStatus, clocks: &Clocks) -> String {
    let answer = match &device.answer {
        Some(answer) if answer.good => format!("{} {}", answer.text, clocks.ago(answer.at)),
        Some(answer) => format!("FAILED {}: {}", clocks.ago(answer.at), answer.text),
        None => "not checked yet".to_owned(),
    };
    format!("{}: {}, {answer}", device.level, device.agent)
}
