//! Draws a configuration like those that `vipctl init` and the import write.

use std::fmt::Write as _;

use vipd_sim::schedule::Random;
use vipd_sim::service::OF_PROXY;

const SCRIPT: &str = "run = ['/probe']";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Pair,
    Three,
    PairAndWitness,
}

impl Shape {
    pub(super) const ALL: [Self; 3] = [Self::Pair, Self::Three, Self::PairAndWitness];
}

/// The file of most users.
pub(super) fn usual(shape: Shape) -> String {
    format!(
        "{}proxy = {{ unit = 'nginx.service' }}\n[[check]]\nname = '{OF_PROXY}80'\nweb-server = '127.0.0.1:80'\n",
        hosts_and_group(shape, "3s", "1s")
    )
}

/// The same with a fence device for each node, and a group that waits for it.
pub(super) fn with_fencing(shape: Shape) -> String {
    let mut file = usual(shape);
    for n in 1..=3 {
        let device = format!("fence = [{{ agent = 'fence_ipmilan', ip = '198.51.100.{n}' }}]");
        file = file.replace(&format!("name = 'lb{n}'"), &format!("name = 'lb{n}'\n{device}"));
    }
    with_keys(&file, "safety = 'lease+fence'")
}

fn hosts_and_group(shape: Shape, lease: &str, interval: &str) -> String {
    let nodes = if shape == Shape::Three { 3 } else { 2 };

    let mut text = format!("cluster = {{ name = 'c', secret = '/s', lease = '{lease}' }}\n");
    for n in 1..=nodes {
        let priority = 160 - 10 * n;
        let _ = writeln!(text, "[[node]]\nname = 'lb{n}'\naddress = '192.0.2.{n}'");
        let _ = writeln!(text, "priority = {priority}");
    }
    if shape == Shape::PairAndWitness {
        text += "[[witness]]\nname = 'tie'\naddress = '192.0.2.3'\n";
    }

    text += "[[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n";
    if shape == Shape::Pair {
        let _ = writeln!(text, "interval = '{interval}'");
    }
    text
}

pub(super) fn draw(random: &mut Random) -> String {
    let shape = random.pick(&Shape::ALL);
    let (lease, interval) = if random.chance(70) { ("3s", "1s") } else { ("220ms", "100ms") };

    let mut text = hosts_and_group(shape, lease, interval);
    let _ = writeln!(text, "preempt = {}", random.chance(25));

    text = text + &proxy(random) + &other_checks(random);
    // See `World::sign`.
    if text.contains("'always'") && random.chance(50) {
        text = text.replace("restart-proxy = false\n", "");
    }
    if random.chance(50) { with_keys(&text, "graceful = '30s'") } else { text }
}

/// Adds keys to the group of a file.
pub(super) fn with_keys(file: &str, keys: &str) -> String {
    file.replace("[[group]]\n", &format!("[[group]]\n{keys}\n"))
}

fn proxy(random: &mut Random) -> String {
    let run = random.pick(&["always", "always", "active"]);
    let expiry = random.pick(&["10s", "10s", "1m", "1m", "10m"]);
    let restarts = random.chance(if run == "active" { 80 } else { 15 });

    let mut text = format!(
        "proxy = {{ unit = 'nginx.service', run = '{run}', failure-expiry = '{expiry}' }}\n"
    );
    for port in &[80, 81][..random.pick(&[1, 1, 1, 2])] {
        let _ = writeln!(text, "[[check]]\nname = '{OF_PROXY}{port}'");
        let _ = writeln!(text, "web-server = '127.0.0.1:{port}'\nrestart-proxy = {restarts}");
    }
    text
}

/// Up to two checks of each effect. Their names begin with that effect.
fn other_checks(random: &mut Random) -> String {
    let mut text = String::new();
    if random.chance(25) {
        return text;
    }

    for effect in ["disqualify", "score", "warn", "require"] {
        for n in 0..random.draw(3) {
            let probe = random.pick(&[SCRIPT, "tcp = '198.51.100.1:5432'"]);
            // A required check of a remote server ends the service in each outage, as it is meant to.
            let probe = if effect == "require" { SCRIPT } else { probe };
            let interval = random.pick(&["500ms", "1s", "2s"]);
            let _ = writeln!(text, "[[check]]\nname = '{effect}{n}'\neffect = '{effect}'\n{probe}");
            let _ = writeln!(text, "interval = '{interval}'\ntimeout = '300ms'");
            let _ =
                writeln!(text, "rise = {}\nfall = {}", random.between(1, 2), random.between(1, 3));
        }
    }
    text
}
