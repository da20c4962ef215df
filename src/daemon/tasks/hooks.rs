//! Calls hooks without delaying anybody. Each group has a queue, and events without a group have
//! one. The calls of a queue run one after the other, those of different queues at the same time.
//! A slow webhook, or a slow script with `background`, leaves its queue and runs on.
//!
//! A full queue drops its oldest event, because the current state of a group matters most.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::{Semaphore, watch};
use vipd_data::message;
use vipd_data::status::{Condition, HookCall, HookStatus, Name, Note};
use vipd_formats::config::{Config, Hook, HookKind};
use vipd_formats::types::Instant;
use vipd_formats::wire::text::without_mark;
use vipd_linux::hook::{self, Outcome, Post, Script};
use vipd_linux::state::events::EventLog;
use vipd_linux::system::clock;
use vipd_operations::alerts;
use vipd_operations::hook::call::{Call, CallContext, call};
use vipd_operations::hook::{EventKind, HookEvent, HookStates, State};
use vipd_operations::verdict::Now;
use zeroize::Zeroizing;

use crate::api::{HookReport, LONGEST_WAIT};
use crate::preflight::programs;
use crate::setup::load::private;

/// Events that may wait in a queue.
const WAITING: usize = 32;
/// Calls that may run at the same time.
const AT_ONCE: usize = 8;
/// Calls with `background` that may run at the same time, in addition to those.
const IN_BACKGROUND: usize = 64;
/// How long a queue waits for such a call, so that quick scripts still run in order.
const HEAD_START: Duration = Duration::from_millis(200);
/// The same for a webhook. Its server must not hold up a script that starts or stops the service.
const WEBHOOK_HEAD_START: Duration = Duration::from_secs(1);
/// Calls of webhooks that may run or wait for their turn outside the queues.
const WEBHOOKS: usize = 256;
/// How long the last calls may take when vipd ends. Its unit allows more time than that.
const LAST_CALLS: Duration = Duration::from_secs(10);
/// The kind of a result that is not from a call, but from checking a script.
const CHECKED: &str = "start";
/// The largest token file, in bytes.
const TOKEN_FILE: u64 = 4096;

#[derive(Clone, Debug)]
pub(crate) struct Hooks(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: String,
    events: Arc<EventLog>,
    all: Mutex<All>,
    permits: Semaphore,
    background_permits: Arc<Semaphore>,
    webhook_permits: Arc<Semaphore>,
    /// How many queues and calls in the background are running.
    busy: watch::Sender<usize>,
    /// Each running script for `active` has a reference to this.
    activation: Arc<()>,
}

#[derive(Debug, Default)]
struct All {
    cluster: String,
    hooks: Arc<[Hook]>,
    me: usize,
    states: HookStates,
    queues: BTreeMap<Option<String>, HookQueue>,
    /// Keeps the calls of all webhooks of one server in their order, for each queue.
    turns: BTreeMap<(Option<String>, String), Arc<tokio::sync::Mutex<()>>>,
    stats: BTreeMap<String, HookStats>,
    calls: u64,
}

/// The events that wait for their calls, about one group or about none.
#[derive(Debug, Default)]
struct HookQueue {
    waiting: VecDeque<(HookEvent, Timestamp)>,
    is_running: bool,
    /// Since when events are dropped, and how many, until the queue is empty.
    dropped_since: Option<(Instant, u64)>,
}

#[derive(Debug, Default)]
struct HookStats {
    status: HookStatus,
    failing_since: Option<Instant>,
    /// Since when the script would not be run, and why.
    refusal: Option<(Instant, String)>,
}

impl Hooks {
    pub(crate) fn new(events: Arc<EventLog>, node: &str) -> Self {
        Self(Arc::new(Shared {
            node: node.to_owned(),
            events,
            all: Mutex::default(),
            permits: Semaphore::new(AT_ONCE),
            background_permits: Arc::new(Semaphore::new(IN_BACKGROUND)),
            webhook_permits: Arc::new(Semaphore::new(WEBHOOKS)),
            busy: watch::Sender::new(0),
            activation: Arc::default(),
        }))
    }

    /// Uses the hooks of `config` from now on. Each script is checked, so that a mistake is known
    /// before the first call.
    pub(crate) fn configure(&self, config: &Config) {
        let mut all = self.0.lock();
        all.cluster.clone_from(&config.cluster);
        all.me = config.nodes.iter().position(|n| n.name == self.0.node).unwrap_or(0);
        let me = all.me;
        all.states.configure(config, me);
        all.hooks = config.hooks.iter().cloned().collect();
        let mut before = std::mem::take(&mut all.stats);
        for hook in &config.hooks {
            let mut hook_stats = before.remove(&hook.name).unwrap_or_default();
            hook_stats.status.name.clone_from(&hook.name);
            hook_stats.status.target = hook.what.target();
            all.stats.insert(hook.name.clone(), hook_stats);
            tokio::spawn(Arc::clone(&self.0).check_script(hook.clone(), config.scripts_of(hook)));
        }
    }

    /// Checks the scripts again: their files and root's list may have changed.
    pub(crate) async fn check_scripts(&self, config: &Config) {
        for hook in config.hooks.iter().filter(|hook| matches!(hook.what, HookKind::Run { .. })) {
            Arc::clone(&self.0).check_script(hook.clone(), config.scripts_of(hook)).await;
        }
    }

    /// Queues the calls for an event. Never blocks.
    pub(crate) fn queue_event(&self, note: &Note) {
        let mut all = self.0.lock();
        if let Some(event) = all.states.event_for(note) {
            self.queue(&mut all, event);
        }
    }

    fn queue(&self, all: &mut All, event: HookEvent) {
        let hooks = Arc::clone(&all.hooks);
        if !hooks.iter().any(|hook| event.is_for(hook)) {
            return;
        }
        let key = event.note.group.clone();
        let queue = all.queues.entry(key.clone()).or_default();
        let full = queue.waiting.len() >= WAITING;
        let oldest = if full { queue.waiting.pop_front() } else { None };
        queue.waiting.push_back((event, Timestamp::now()));
        if !std::mem::replace(&mut queue.is_running, true) {
            self.0.busy.send_modify(|busy| *busy += 1);
            tokio::spawn(Arc::clone(&self.0).run_queue(key.clone()));
        }
        let Some((oldest, _)) = oldest else { return };
        let now = clock::now();
        let first = queue.dropped_since.is_none();
        queue.dropped_since.get_or_insert((now, 0)).1 += 1;
        for hook in hooks.iter().filter(|hook| oldest.is_for(hook)) {
            if let Some(hook_stats) = all.stats.get_mut(&hook.name) {
                hook_stats.status.dropped += 1;
            }
        }
        if first {
            let group = key.as_deref();
            self.0.note(group, message::Hook::Behind { group, dropped: 1, waiting: WAITING });
        }
    }

    /// Whether a hook for `active` runs now, of any group.
    pub(crate) fn is_activating(&self) -> bool {
        Arc::strong_count(&self.0.activation) > 1
    }

    /// The hooks that this host calls.
    pub(crate) fn all(&self) -> Arc<[Hook]> {
        Arc::clone(&self.0.lock().hooks)
    }

    /// Makes one attempt to deliver an alert, beside all queues.
    ///
    /// # Errors
    /// Why it failed. Reporting that is left to the monitor, which tries again.
    pub(crate) async fn deliver(&self, hook: &Hook, alert: alerts::Message) -> Result<(), String> {
        let raised = Now { boot: clock::now(), wall: Timestamp::now() }.at(alert.note.at);
        let event = HookEvent::alert(alert);
        let call = self.0.call(hook, &event, raised, hook.timeout).await;

        match call.ok_or("the hook was removed")? {
            HookCall { failed: None, .. } => Ok(()),
            HookCall { failed: Some(why), output, .. } if output.is_empty() => Err(why),
            HookCall { failed: Some(why), output, .. } => {
                Err(format!("{why} ({:.300})", output.replace('\n', " | ")))
            }
        }
    }

    /// Runs the last calls when vipd ends, for a limited time.
    pub(crate) async fn end(&self) {
        {
            let mut all = self.0.lock();
            for event in all.states.end(clock::now()) {
                self.queue(&mut all, event);
            }
        }
        let mut busy = self.0.busy.subscribe();
        if tokio::time::timeout(LAST_CALLS, busy.wait_for(|busy| *busy == 0)).await.is_err() {
            tracing::warn!(
                "vipd is stopping, and kills the hooks that still run after {LAST_CALLS:?}. The \
                 addresses are not affected, but the work of the hooks may be incomplete. Check \
                 it, and make them faster"
            );
        }
    }

    /// The state of every hook, and what is wrong.
    pub(crate) fn status(&self) -> (Vec<HookStatus>, Vec<Condition>) {
        let all = self.0.lock();
        let stats: Vec<_> = all.hooks.iter().filter_map(|hook| all.stats.get(&hook.name)).collect();
        let failing_since = stats.iter().filter_map(|hook_stats| {
            let (since, last) = (hook_stats.failing_since?, hook_stats.status.last.as_ref()?);
            Some(Condition::new(since, message::Hook::Failed(&hook_stats.status, last)))
        });
        let dropped_since = all.queues.iter().filter_map(|(group, queue)| {
            let (since, dropped) = queue.dropped_since?;
            let (group, waiting) = (group.as_deref(), queue.waiting.len());
            Some(Condition::new(since, message::Hook::Behind { group, dropped, waiting }))
        });
        let refusals =
            all.hooks.iter().filter(|hook| hook.may_start_service()).filter_map(|hook| {
                let (since, why) = all.stats.get(&hook.name)?.refusal.as_ref()?;
                let what = &format!("the hook {}", hook.name);
                let step = "Repair that; `vipctl check` shows more";
                let fact = message::Host::CannotStart { what, why, step };
                Some(Condition::new(*since, fact).for_groups(&hook.groups))
            });
        let conditions = failing_since.chain(dropped_since).chain(refusals).collect();
        (stats.iter().map(|hook_stats| hook_stats.status.clone()).collect(), conditions)
    }

    /// Calls one hook now, with a sample event.
    ///
    /// # Errors
    /// There is no such hook or group.
    pub(crate) async fn test(
        &self,
        name: &str,
        group: Option<&str>,
        state: State,
    ) -> Result<HookReport, String> {
        let (hook, event) = {
            let all = self.0.lock();
            let known = || all.hooks.iter().map(|h| h.name.as_str()).collect::<Vec<_>>().join(", ");
            let hook = all.hooks.iter().find(|h| h.name == name);
            let hook = hook.ok_or_else(|| match known().as_str() {
                "" => "the file has no hooks: add a [[hook]], and run `vipctl reload`".to_owned(),
                known => format!("there is no hook {name}; there is: {known}"),
            })?;
            let group = group.map(str::to_owned).or_else(|| hook.groups.first().cloned());
            let group = group.or_else(|| all.states.first().map(str::to_owned)).unwrap_or_default();
            let priority = all.states.priority(&group);
            let priority = priority.ok_or_else(|| {
                format!("there is no group {group}; `vipctl status` lists the groups")
            })?;
            let event = if hook.gets_alerts() {
                HookEvent::alert(alerts::test_alert(clock::now(), &self.0.node, &group))
            } else {
                HookEvent::sample(clock::now(), &group, priority, state)
            };
            (hook.clone(), event)
        };
        // The API answers within this time.
        let limit = hook.timeout.min(LONGEST_WAIT);
        let last = self.0.call(&hook, &event, Timestamp::now(), limit).await;
        let last = last.ok_or_else(|| {
            format!(
                "hook {name} was not called, because its `style` has no event for the state {}. \
                 Choose another state with --state",
                state.word()
            )
        })?;
        Ok(HookReport { name: hook.name, target: hook.what.target(), call: last })
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, All> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks whether a script may be called.
    async fn check_script(self: Arc<Self>, hook: Hook, lines: Vec<vipd_formats::config::Script>) {
        let same = hook.clone();
        let check =
            tokio::task::spawn_blocking(move || programs::why_hook_is_refused(&same, lines));
        // A check that cannot run has not failed.
        let Ok(refusal) = check.await else { return };

        let mut all = self.lock();
        let Some(hook_stats) = all.stats.get_mut(&hook.name) else { return };
        if hook_stats.refusal.as_ref().map(|(_, why)| why) == refusal.as_ref() {
            return;
        }
        hook_stats.refusal = refusal.clone().map(|why| (clock::now(), why));

        if let Some(why) = refusal {
            drop(all);
            self.record(&hook, None, Duration::ZERO, Outcome::failed(why));
        } else if hook_stats.status.last.as_ref().is_some_and(|last| last.kind == CHECKED) {
            // The script was repaired.
            (hook_stats.failing_since, hook_stats.status.last) = (None, None);
        }
    }

    /// Runs the calls of one queue until it is empty.
    async fn run_queue(self: Arc<Self>, key: Option<String>) {
        loop {
            let (next, hooks) = {
                let mut all = self.lock();
                let hooks = Arc::clone(&all.hooks);
                let Some(queue) = all.queues.get_mut(&key) else { break };
                let Some(next) = queue.waiting.pop_front() else {
                    all.queues.remove(&key);
                    break;
                };
                (next, hooks)
            };
            let (event, at) = next;
            for hook in hooks.iter().filter(|hook| event.is_for(hook)) {
                if hook.background || matches!(hook.what, HookKind::Post { .. }) {
                    self.call_in_background(hook.clone(), event.clone(), at).await;
                    continue;
                }
                // The semaphore is never closed.
                let Ok(_permit) = self.permits.acquire().await else { continue };
                self.call(hook, &event, at, hook.timeout).await;
            }
        }
        self.busy.send_modify(|busy| *busy -= 1);
    }

    /// Starts a call, and returns when it has ended or has had its head start.
    async fn call_in_background(self: &Arc<Self>, hook: Hook, event: HookEvent, at: Timestamp) {
        let is_webhook = matches!(hook.what, HookKind::Post { .. });
        let permits = if is_webhook { &self.webhook_permits } else { &self.background_permits };
        let Ok(permit) = Arc::clone(permits).acquire_owned().await else { return };
        let turn = if is_webhook { self.turn(&hook, &event) } else { Arc::default() };

        self.busy.send_modify(|busy| *busy += 1);
        let shared = Arc::clone(self);
        let call = tokio::spawn(async move {
            let _turn = turn.lock().await;
            shared.call(&hook, &event, at, hook.timeout).await;
            drop(permit);
            shared.busy.send_modify(|busy| *busy -= 1);
        });

        // The task records its own result.
        let head_start = if is_webhook { WEBHOOK_HEAD_START } else { HEAD_START };
        let _ = tokio::time::timeout(head_start, call).await;
    }

    fn turn(&self, hook: &Hook, event: &HookEvent) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.lock();
        all.turns.retain(|_, turn| Arc::strong_count(turn) > 1);

        // Such as `https://chat.example.com:8443`.
        let server = hook.what.target().split('/').take(3).collect::<Vec<_>>().join("/");
        Arc::clone(all.turns.entry((event.note.group.clone(), server)).or_default())
    }

    /// Makes one call; `None` if the hook's style has no name for the event.
    async fn call(
        &self,
        hook: &Hook,
        event: &HookEvent,
        at: Timestamp,
        limit: Duration,
    ) -> Option<HookCall> {
        let call = self.prepare(hook, event, at)?;
        let is_for_active = matches!(event.what, EventKind::State { now: State::Active, .. });
        let is_script = matches!(hook.what, HookKind::Run { .. });
        let _activation = (is_for_active && is_script).then(|| Arc::clone(&self.activation));

        let begun = clock::now();
        let outcome = match &hook.what {
            HookKind::Run { user, .. } => {
                let Call { argv, env, body } = call;
                let script = Script {
                    argv,
                    env,
                    input: body,
                    user: user.clone(),
                    ignores_status: hook.background,
                };
                hook::run(script, limit).await
            }
            HookKind::Post { url, token_file, tls, .. } => match token(token_file.as_deref()).await
            {
                Ok(token) => {
                    let body = call.body.unwrap_or_default();
                    hook::post(Post { url: url.clone(), token, tls: tls.clone(), body }, limit)
                        .await
                }
                Err(why) => Outcome::failed(why),
            },
        };
        let took = clock::now().since(begun);
        self.record(hook, Some(event), took, outcome)
    }

    fn prepare(&self, hook: &Hook, event: &HookEvent, at: Timestamp) -> Option<Call> {
        let (cluster, me, sequence, address) = {
            let mut all = self.lock();
            all.calls += 1;
            let address = event.note.group.as_ref().and_then(|group| all.states.address(group));
            (all.cluster.clone(), all.me, all.calls, address.map(|ip| ip.to_string()))
        };
        let local = at.to_zoned(vipd_linux::system::time_zone::get());
        let context = CallContext {
            cluster: &cluster,
            node: &self.node,
            node_number: me + 1,
            address: address.as_deref(),
            time: &at.to_string(),
            clock: &local.strftime("%H:%M:%S.%6f").to_string(),
            epoch: at.as_second(),
            micros: at.subsec_microsecond(),
            sequence,
        };
        call(hook, event, &context)
    }

    /// Records the outcome of a call. Without an event the script was only checked.
    fn record(
        &self,
        hook: &Hook,
        event: Option<&HookEvent>,
        took: Duration,
        outcome: Outcome,
    ) -> Option<HookCall> {
        let Outcome { result, output, .. } = outcome;
        let last = HookCall {
            at: clock::now(),
            kind: event.map_or(CHECKED, HookEvent::kind).to_owned(),
            group: event.and_then(|o| o.note.group.clone()),
            took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            failed: result.err(),
            output,
        };
        let mut all = self.lock();
        // A reload may have removed the hook meanwhile.
        let hook_stats = all.stats.get_mut(&hook.name)?;
        hook_stats.status.calls += u64::from(event.is_some());
        hook_stats.status.failures += u64::from(event.is_some() && last.failed.is_some());
        hook_stats.status.last = Some(last.clone());
        if last.failed.is_some() && last.kind == Name::Alert.as_str() {
            return Some(last);
        }

        hook_stats.failing_since =
            last.failed.as_ref().map(|_| hook_stats.failing_since.unwrap_or(last.at));
        let status = hook_stats.status.clone();
        drop(all);
        if last.failed.is_some() {
            self.note(last.group.as_deref(), message::Hook::Failed(&status, &last));
        } else {
            tracing::info!(ms = last.took_ms, "{}", message::hook_call(&status, &last));
        }
        Some(last)
    }

    fn note(&self, group: Option<&str>, fact: message::Hook<'_>) {
        self.events.append(Timestamp::now(), Note::new(clock::now(), fact).in_group(group));
    }
}

async fn token(file: Option<&Path>) -> Result<Option<Zeroizing<String>>, String> {
    let Some(path) = file.map(Path::to_owned) else { return Ok(None) };
    let read = tokio::task::spawn_blocking(move || {
        let bytes = private(&path, TOKEN_FILE).map(Zeroizing::new).map_err(|e| e.to_string());
        let bytes = bytes.map_err(|why| format!("token-file {}: {why}", path.display()))?;
        let text = without_mark(str::from_utf8(&bytes).unwrap_or_default()).trim().to_owned();
        if text.is_empty() {
            return Err(format!("token-file {} has no token: write one into it", path.display()));
        }
        Ok(Some(Zeroizing::new(text)))
    });
    read.await.unwrap_or_else(|e| Err(e.to_string()))
}

#[cfg(test)]
#[path = "hooks_tests.rs"]
mod tests;
