//! Phrases that several messages share.

use vipd_formats::config::{Proxy, ProxyKind, Run};
use vipd_formats::types::Named as _;
use vipd_formats::wire::peer::health::ProxyState;

/// How often a proxy has failed, and the last reason.
pub fn describe_failures(proxy: &Proxy, times: u32, last: Option<&str>) -> String {
    let name = proxy_name(proxy);
    let times = if times == 1 { "once".to_owned() } else { format!("{times} times") };
    match last.filter(|last| !last.is_empty()) {
        Some(why) => format!("{name} failed {times}; last reason: {why}"),
        None => format!("{name} failed {times}"),
    }
}

/// A proxy that should run on every host and does not run, in a state that is no failure.
pub fn missing_proxy(proxy: &Proxy, state: ProxyState) -> Option<String> {
    let is_missing = proxy.run == Run::Always
        && !matches!(state, ProxyState::Running | ProxyState::Unknown | ProxyState::Failed);
    is_missing.then(|| format!("{} is {}", proxy_name(proxy), state.word()))
}

/// The name of a proxy in texts.
pub fn proxy_name(proxy: &Proxy) -> String {
    match &proxy.what {
        ProxyKind::Unit(unit) => unit.clone(),
        ProxyKind::Command { argv, .. } => {
            let program = argv.first().map_or("", String::as_str);
            program.rsplit('/').next().unwrap_or(program).to_owned()
        }
    }
}
