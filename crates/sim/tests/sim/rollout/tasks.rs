//! Runs the futures of all hosts on one thread, in simulated time.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use vipd_sim::schedule::Queue;

/// Milliseconds since the start of a schedule.
pub(super) type Millis = u64;
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What the futures share with the scheduler.
#[derive(Clone)]
pub(super) struct Runtime(Arc<Mutex<State>>);

struct State {
    now: Millis,
    timers: Queue<Millis, Waker>,
    ready: VecDeque<u64>,
    /// Each task, and the host that it runs on.
    tasks: BTreeMap<u64, (usize, Task)>,
    count: u64,
}

struct Ready(Runtime, u64);

impl Wake for Ready {
    fn wake(self: Arc<Self>) {
        self.0.0.lock().unwrap().ready.push_back(self.1);
    }
}

impl Runtime {
    pub(super) fn new() -> Self {
        let (timers, ready, tasks) = (Queue::new(), VecDeque::new(), BTreeMap::new());
        Self(Arc::new(Mutex::new(State { now: 0, timers, ready, tasks, count: 0 })))
    }

    pub(super) fn now(&self) -> Millis {
        self.0.lock().unwrap().now
    }

    pub(super) fn spawn(&self, host: usize, task: impl Future<Output = ()> + Send + 'static) {
        let mut state = self.0.lock().unwrap();
        state.count += 1;
        let id = state.count;
        state.tasks.insert(id, (host, Box::pin(task)));
        state.ready.push_back(id);
    }

    pub(super) async fn sleep(&self, time: Millis) {
        let (until, mut is_set) = (self.now() + time, false);
        poll_fn(|context| {
            let mut state = self.0.lock().unwrap();
            if state.now >= until {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_set, true) {
                state.timers.push(until, context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Ends all tasks of a host, wherever they are.
    pub(super) fn kill(&self, host: usize) {
        let mut state = self.0.lock().unwrap();
        let ended: Vec<_> = state.tasks.extract_if(.., |_, (of, _)| *of == host).collect();
        // Their locks wake other tasks.
        drop(state);
        drop(ended);
    }

    /// Polls one task, or goes to the next timer. Returns false when `until` is reached.
    pub(super) fn step(&self, until: Millis) -> bool {
        let mut state = self.0.lock().unwrap();
        if let Some(id) = state.ready.pop_front() {
            let Some((host, mut task)) = state.tasks.remove(&id) else { return true };
            drop(state);
            let waker = Waker::from(Arc::new(Ready(self.clone(), id)));
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                self.0.lock().unwrap().tasks.insert(id, (host, task));
            }
        } else if let Some(at) = state.timers.next_time().filter(|at| *at <= until) {
            state.now = at;
            let waker = state.timers.pop();
            drop(state);
            waker.wake();
        } else {
            state.now = until;
            return false;
        }
        true
    }

    /// Frees the timers, which refer to this runtime.
    pub(super) fn end(&self) {
        let timers = std::mem::replace(&mut self.0.lock().unwrap().timers, Queue::new());
        drop(timers);
    }
}
