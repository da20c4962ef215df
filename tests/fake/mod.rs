//! An API server without a daemon. Each test sets the answers.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use vipd::api::access::Access;
use vipd::api::server::Server;
use vipd::api::{
    ApplyReport, ApplyRequest, Backend, Connections, DecisionReport, DecisionRequest, FenceOrder,
    FileOfHost, HookReport, Invitation, MoveReport, ReloadError, ReloadReport, Unavailable,
};
use vipd_data::event::decisions::Topic;
use vipd_data::status::{
    AddressState, AddressStatus, Condition, GroupStatus, HookCall, Note, Role, Severity, Status,
};
use vipd_formats::config::edit::Edit;
use vipd_formats::types::{Instant, Priority, VrId};
use vipd_linux::state::events::{EventLog, EventQuery, Record};
use vipd_operations::rollout::report::FileState;

pub(crate) struct Fake {
    pub(crate) events: EventLog,
    pub(crate) status: Mutex<Result<Status, Unavailable>>,
    /// The status from the next move or decision on.
    pub(crate) next_status: Mutex<Option<Status>>,
    pub(crate) reload: Mutex<Result<ReloadReport, ReloadError>>,
    /// The number of completed reloads.
    pub(crate) reloads: AtomicU32,
    /// The number of requests for connections.
    pub(crate) asked: AtomicU32,
}

impl Fake {
    fn change_status(&self) {
        if let Some(next) = self.next_status.lock().unwrap().take() {
            *self.status.lock().unwrap() = Ok(next);
        }
    }
}

impl Backend for Fake {
    async fn status(&self) -> Result<Status, Unavailable> {
        self.status.lock().unwrap().clone()
    }

    async fn hand_over(&self, group: String, to: String) -> Result<MoveReport, ReloadError> {
        self.change_status();
        match to.as_str() {
            "hap2" => Ok(MoveReport { group, from: "hap1".into(), to, gap_us: Some(2_140) }),
            _ => Err(ReloadError::Refused(format!("no node {to:?}; the file has hap1, hap2"))),
        }
    }

    async fn begin_shutdown(&self) -> Result<vipd::api::ShutdownReport, ReloadError> {
        Ok(vipd::api::ShutdownReport { seconds: 30 })
    }

    async fn prepare_drains(
        &self,
        _: vipd::api::Departure,
        _: Option<u32>,
    ) -> Result<(), ReloadError> {
        Ok(())
    }

    async fn drill(&self, group: String) -> Result<String, ReloadError> {
        match group.as_str() {
            "postgres" => Ok("hap1".to_owned()),
            _ => Err(ReloadError::Refused(format!("no group {group:?}; the file has postgres"))),
        }
    }

    async fn connections(
        &self,
        group: String,
        before: Option<Instant>,
    ) -> Result<Connections, ReloadError> {
        if group != "postgres" {
            return Err(ReloadError::Refused(format!("nothing is known of {group:?}")));
        }
        // One connection ends between two answers.
        let asked = usize::try_from(self.asked.fetch_add(1, Ordering::Relaxed)).unwrap();
        let older = if before.is_some() { 3_usize.saturating_sub(asked) } else { 3 };
        let now = Instant::from_nanos(1);
        Ok(Connections { group, node: "hap1".into(), now, known: older + 1, older, left_out: 0 })
    }

    async fn fence(&self, node: String, order: FenceOrder) -> Result<(), ReloadError> {
        match (node.as_str(), order) {
            ("hap2", FenceOrder::Off) | ("hap3", FenceOrder::Confirm) => Ok(()),
            _ => Err(ReloadError::Refused(format!("{node}: {order:?} makes no sense"))),
        }
    }

    async fn decide(&self, asked: DecisionRequest) -> Result<DecisionReport, ReloadError> {
        self.change_status();
        if asked.node.as_deref() == Some("hap9") {
            return Err(ReloadError::Refused("no node \"hap9\"".to_owned()));
        }
        let not_kept = asked.why.as_deref().filter(|why| *why == "disk full");
        Ok(DecisionReport {
            text: format!("{asked:?}"),
            shared: asked.topic != Topic::Maintenance,
            unheard: vec!["hap3".into()],
            not_kept: not_kept.map(str::to_owned),
        })
    }

    fn fence_history(&self) -> Vec<Record> {
        self.events.page(EventQuery { after: None, limit: 10, group: None }).events
    }

    async fn hook(
        &self,
        name: String,
        group: Option<String>,
        state: String,
    ) -> Result<HookReport, ReloadError> {
        let (failed, output) = match name.as_str() {
            "good" => (None, "all is well\ntwice"),
            "bad" => (Some("exit status 3".to_owned()), "no mail today"),
            _ => return Err(ReloadError::Refused(format!("there is no hook {name}"))),
        };
        let output = output.to_owned();
        let call = HookCall { at: Instant::BOOT, kind: state, group, took_ms: 12, failed, output };
        Ok(HookReport { name, target: "/etc/vipd/notify".into(), call })
    }

    async fn reload(&self, _force: bool) -> Result<ReloadReport, ReloadError> {
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.reloads.fetch_add(1, Ordering::Relaxed);
        self.reload.lock().unwrap().clone()
    }

    async fn files(&self) -> Result<Vec<FileOfHost>, ReloadError> {
        Ok(vec![file_of("hap1", FileState::Same), file_of("hap2", FileState::Differs)])
    }

    async fn replaced_files(&self) -> Result<Vec<vipd::api::EarlierFile>, ReloadError> {
        Ok(vec![vipd::api::EarlierFile {
            number: 1,
            time: Timestamp::UNIX_EPOCH,
            by: "root on hap1".into(),
            was_in_force: true,
            changes: Vec::new(),
            text: Some(include_str!("../../conf/minimal.toml").into()),
        }])
    }

    async fn apply(&self, _: ApplyRequest, _file: String) -> Result<ApplyReport, ReloadError> {
        Ok(ApplyReport { hosts: vec![file_of("hap1", FileState::Takes)], ..ApplyReport::default() })
    }

    async fn invite(&self, edit: Edit, _by: Option<String>) -> Result<Invitation, ReloadError> {
        Ok(Invitation { name: edit.name().into(), token: "a-token".into(), costs: Vec::new() })
    }

    fn events(&self) -> &EventLog {
        &self.events
    }
}

fn file_of(name: &str, state: FileState) -> FileOfHost {
    FileOfHost { name: name.into(), state, details: Vec::new(), text: Some(String::new()) }
}

pub(crate) struct Daemon {
    pub(crate) dir: PathBuf,
    pub(crate) fake: Arc<Fake>,
    access: Access,
    stop: Option<oneshot::Sender<()>>,
    server: Option<JoinHandle<()>>,
}

impl Daemon {
    /// Must run within a tokio runtime. `name` is unique among the tests.
    pub(crate) fn start(name: &str) -> Self {
        Self::with(name, Access::default())
    }

    pub(crate) fn with(name: &str, access: Access) -> Self {
        let dir = std::env::temp_dir().join(format!("vipd-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        // vipd distrusts a directory that the group may write to, which many umasks allow.
        crate::scratch::mode(&dir, 0o755);
        let fake = Arc::new(Fake {
            events: EventLog::new("hap1", Timestamp::from_second(1).unwrap()),
            status: Mutex::new(Ok(status())),
            reload: Mutex::new(Ok(ReloadReport::default())),
            reloads: AtomicU32::new(0),
            next_status: Mutex::default(),
            asked: AtomicU32::new(0),
        });
        let mut daemon = Self { dir, fake, access, stop: None, server: None };
        daemon.serve();
        daemon
    }

    pub(crate) fn serve(&mut self) {
        let server = Server::bind(&self.socket(), self.access);
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async {
            let _ = stopped.await;
        };
        self.stop = Some(stop);
        self.server = Some(tokio::spawn(server.run(Arc::clone(&self.fake), stopped)));
    }

    /// Waits until the server has ended.
    pub(crate) async fn stop(&mut self) {
        drop(self.stop.take());
        tokio::time::timeout(Duration::from_secs(5), self.server.take().unwrap())
            .await
            .expect("the server stops within 5 s")
            .unwrap();
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join("vipd.sock")
    }

    pub(crate) fn note(&self, group: &str, kind: &str, text: &str) -> u64 {
        let note = Note {
            at: Instant::BOOT,
            severity: Severity::Info,
            group: Some(group.into()),
            kind: kind.into(),
            text: text.into(),
            about: None,
            moved: None,
        };
        self.fake.events.append(Timestamp::UNIX_EPOCH, note)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(Path::new(&self.dir));
    }
}

pub(crate) fn status() -> Status {
    let now = Instant::from_nanos(1_000_000_000_000);
    let group = |name: &str, role| GroupStatus {
        safety: "vrrp".into(),
        name: name.into(),
        role,
        since: now,
        why: "first to speak".into(),
        vrid: VrId::new(85).unwrap(),
        interface: Some("eth0".into()),
        priority: Priority(120),
        effective_priority: Priority(120),
        active: Some("hap1".into()),
        served_since: Some(now),
        addresses: vec![AddressStatus {
            address: "192.168.34.85/24".into(),
            interface: Some("eth0".into()),
            state: AddressState::Present,
            ..AddressStatus::default()
        }],
        ..GroupStatus::default()
    };
    Status {
        cluster: "lb".into(),
        node: "hap1".into(),
        now,
        groups: vec![group("postgres", Role::Active), group("web", Role::Active)],
        conditions: vec![Condition {
            name: "never-heard-peer".into(),
            severity: Severity::Warn,
            text: "hap2 was never heard".into(),
            since: now,
            about: None,
            subject: None,
            groups: Vec::new(),
        }],
        ..Status::default()
    }
}
