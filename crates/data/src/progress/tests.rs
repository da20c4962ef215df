use super::*;

const S: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_mins(1);
const TIMES: Times = Times { patience: Duration::from_secs(3), longest_step: S };

const ASLEEP: Duration = Duration::ZERO;
const LIGHT: Duration = Duration::from_micros(100);
const HEAVY: Duration = S;

const IDLE: Connection = Connection {
    id: 0,
    side: Side::Accepted,
    port: 80,
    unread: 0,
    has_unsent: false,
    is_answered: true,
    sent_ago: LONG,
    received_ago: LONG,
    closed_ago: None,
};
const SERVED: Connection = Connection { sent_ago: Duration::ZERO, ..IDLE };
const ASKING: Connection = Connection { unread: 80, ..IDLE };
const GONE: Connection = Connection { closed_ago: Some(S), ..IDLE };
const UPLOAD: Connection = Connection { unread: 100_000, ..IDLE };
const ANSWER: Connection = Connection { side: Side::Outgoing, ..UPLOAD };
const SLOW: Connection = Connection { has_unsent: true, ..IDLE };
const BLOCKED: Connection = Connection { side: Side::Outgoing, has_unsent: true, ..IDLE };

/// A proxy with room for two clients, after `second` seconds in which the same client has waited.
fn look(second: u32, cpu: Duration, connections: &[Connection]) -> Look {
    let address = "0.0.0.0:80".parse().unwrap();
    let waiting = Connection { id: 1, side: Side::Waiting, sent_ago: second * S, ..IDLE };
    Look {
        at: Instant::default() + second * S,
        cpu: Some(second * cpu),
        listeners: vec![Listener {
            id: 1,
            address,
            interface: 0,
            is_dual_stack: false,
            cgroup: None,
            waiting: 5,
            backlog: 100,
        }],
        connections: [&[waiting], connections].concat(),
        limit: Some(2),
        ..Look::default()
    }
}

/// The finding when the patience is over. Until then, there must be none.
fn after_patience(progress: &mut Progress, look: impl Fn(u32) -> Look) -> Finding {
    for second in 0..3 {
        assert_eq!(progress.judge(&look(second), TIMES), Finding::Working);
    }
    progress.judge(&look(3), TIMES)
}

#[test]
fn a_proxy_that_lets_clients_wait_hangs_only_if_all_signs_agree() {
    let cases: [(&str, Duration, &[Connection], Finding); 15] = [
        ("stopped", ASLEEP, &[IDLE], Finding::Hung),
        ("stopped, while the kernel still sends", ASLEEP, &[SERVED], Finding::Hung),
        ("stopped when it was full", ASLEEP, &[IDLE, ASKING], Finding::Hung),
        ("the same, and a client leaves", ASLEEP, &[IDLE, GONE], Finding::Hung),
        ("the same, and a server answers", ASLEEP, &[IDLE, IDLE, ANSWER], Finding::Hung),
        ("an endless loop", HEAVY, &[IDLE], Finding::Hung),
        ("limits its rate, and accepts clients that have left", LIGHT, &[], Finding::Slow),
        ("full of idle clients", ASLEEP, &[IDLE, IDLE], Finding::Full),
        ("full, with costly health checks", HEAVY, &[IDLE, IDLE], Finding::Full),
        ("full and overloaded", HEAVY, &[SERVED, ASKING], Finding::Full),
        ("full of stalled uploads", ASLEEP, &[UPLOAD, UPLOAD], Finding::Full),
        ("full, with a slow application", ASLEEP, &[IDLE, ASKING, BLOCKED], Finding::Full),
        ("full, with a slow client", ASLEEP, &[IDLE, SLOW, ANSWER], Finding::Full),
        ("one worker of several spins", HEAVY, &[SERVED], Finding::Slow),
        ("all threads wait for the application", LIGHT, &[ASKING], Finding::Slow),
    ];
    for (name, cpu, connections, expected) in cases {
        let found = after_patience(&mut Progress::default(), |n| look(n, cpu, connections));
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn a_master_process_that_wakes_up_does_not_hide_hung_workers() {
    let cases: [(bool, &[Connection], Finding); 5] = [
        (true, &[IDLE], Finding::Hung),
        (true, &[IDLE, IDLE], Finding::Full),
        (true, &[SERVED], Finding::Slow),
        (false, &[], Finding::Hung),
        (false, &[ASKING], Finding::Slow),
    ];
    for (is_event_driven, connections, expected) in cases {
        let found = after_patience(&mut Progress::default(), |n| Look {
            worker_cpu: Some(S),
            design: if is_event_driven { Design::EventDriven } else { Design::Unknown },
            ..look(n, LIGHT, connections)
        });
        assert_eq!(found, expected, "{is_event_driven} {connections:?}");
    }
}

/// The findings of twelve looks, a second apart.
fn findings(look: impl Fn(u32) -> Look) -> Vec<Finding> {
    let mut progress = Progress::default();
    (0..12).map(|second| progress.judge(&look(second), TIMES)).collect()
}

#[test]
fn a_helper_that_runs_does_not_hide_an_event_loop_that_leaves_requests_unread() {
    for (client, soon, later) in
        [(ASKING, Finding::Hung, Finding::Hung), (IDLE, Finding::Slow, Finding::Stalled)]
    {
        let found = findings(|n| Look {
            worker_cpu: Some(n * LIGHT),
            design: Design::EventDriven,
            ..look(n, LIGHT, &[client])
        });
        assert_eq!((found[3], found[11]), (soon, later), "{client:?}");
    }
}

#[test]
fn apache_gets_ten_seconds_for_a_reload_and_no_more() {
    for (worker_cpu, clients) in [(None, &[][..]), (Some(S), &[IDLE]), (Some(S), &[IDLE, ASKING])] {
        let found = findings(|n| Look {
            worker_cpu,
            design: Design::Apache,
            limit: None,
            ..look(n, ASLEEP, clients)
        });
        assert_eq!((found[9], found[10]), (Finding::Slow, Finding::Hung), "{clients:?}");
    }
}

#[test]
fn old_workers_that_serve_do_not_hide_that_nobody_is_accepted() {
    let shared = |n| look(n, LIGHT, &[SERVED]);
    assert_eq!(findings(shared)[11], Finding::Stalled);

    let separate = |n| {
        let mut look = shared(n);
        look.listeners.push(Listener { id: 2, waiting: 0, ..look.listeners[0] });
        look
    };
    assert_eq!(findings(separate)[11], Finding::Slow);
}

#[test]
fn old_workers_excuse_a_silent_admin_socket_for_ten_seconds() {
    let mut progress = Progress::default();
    for second in 0..12 {
        let look = Look { is_unanswered: true, ..look(second, LIGHT, &[SERVED]) };
        progress.judge(&look, TIMES);
        assert_eq!(progress.excuses_silence(&look, S), second < 10, "{second}");
    }
}

#[test]
fn a_proxy_for_which_nobody_waits_may_sleep() {
    let quiet = |n| Look { listeners: Vec::new(), ..look(n, ASLEEP, &[ASKING]) };
    assert_eq!(after_patience(&mut Progress::default(), quiet), Finding::Working);

    let asked = |n| Look { is_unanswered: true, ..quiet(n) };
    assert_eq!(after_patience(&mut Progress::default(), asked), Finding::Hung);
}

#[test]
fn a_queue_of_the_same_length_may_hold_other_clients() {
    for (wait, expected) in [(S / 10, Finding::Working), (LONG, Finding::Slow)] {
        let found = after_patience(&mut Progress::default(), |n| {
            let first = Connection { id: n.into(), side: Side::Waiting, sent_ago: wait, ..IDLE };
            Look { connections: vec![first], ..look(n, HEAVY, &[]) }
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_hang_ends_when_the_proxy_accepts_and_not_when_its_clients_leave() {
    let mut progress = Progress::default();
    after_patience(&mut progress, |n| look(n, HEAVY, &[]));

    let deserted = |n| Look { connections: Vec::new(), ..look(n, HEAVY, &[]) };
    assert_eq!(progress.judge(&deserted(4), TIMES), Finding::Hung);

    let mut shorter = deserted(5);
    shorter.listeners[0].waiting -= 1;
    assert_eq!(progress.judge(&shorter, TIMES), Finding::Working);
}

#[test]
fn a_pause_of_the_host_is_no_hang() {
    let mut progress = Progress::default();
    progress.judge(&look(0, ASLEEP, &[]), TIMES);
    assert_eq!(progress.judge(&look(30, ASLEEP, &[]), TIMES), Finding::Working);
}

#[test]
fn a_timeout_is_excused_only_while_established_clients_are_served() {
    let cases: [(Duration, &[Connection], bool); 6] = [
        (ASLEEP, &[IDLE, IDLE], true),
        (LIGHT, &[IDLE], true),
        (HEAVY, &[SERVED, ASKING], true),
        (ASLEEP, &[IDLE], false),
        (ASLEEP, &[IDLE, ASKING], false),
        (LIGHT, &[], false),
    ];
    for (cpu, connections, expected) in cases {
        let mut progress = Progress::default();
        progress.judge(&look(0, cpu, connections), TIMES);

        let second = look(1, cpu, connections);
        progress.judge(&second, TIMES);
        assert_eq!(progress.excuses_silence(&second, S), expected, "{cpu:?} {connections:?}");
    }
}

#[test]
fn a_timeout_is_excused_while_the_queue_moves() {
    let mut progress = Progress::default();
    progress.judge(&look(0, LIGHT, &[]), TIMES);

    let mut second = look(1, LIGHT, &[]);
    second.connections[0].id += 1;
    progress.judge(&second, TIMES);
    assert!(progress.excuses_silence(&second, S));
}

#[test]
fn a_client_that_was_served_between_two_requests_excuses_the_second_one() {
    let waited = S / 4;
    for (sent_ago, is_excused) in [(S / 2, true), (2 * S, false)] {
        let mut progress = Progress::default();
        for second in 0..2 {
            let mut look = look(second, LIGHT, &[Connection { sent_ago, ..IDLE }]);
            look.listeners[0].waiting = 0;

            progress.judge(&look, TIMES);
            assert_eq!(progress.excuses_silence(&look, waited), second == 1 && is_excused);
        }
    }
}

#[test]
fn a_proxy_that_accepts_everybody_and_answers_nobody_has_no_excuse() {
    for is_answered in [false, true] {
        let mut look = look(0, LIGHT, &[Connection { is_answered, ..SERVED }]);
        look.listeners[0].waiting = 0;

        let mut progress = Progress::default();
        progress.judge(&look, TIMES);
        assert_eq!(progress.excuses_silence(&look, S), is_answered);
    }
}

#[test]
fn a_proxy_that_works_off_clients_who_have_left_is_busy_and_one_that_leaves_them_is_not() {
    for (cpu, closed_each_second, is_excused) in
        [(HEAVY, 2, true), (HEAVY, 0, false), (ASLEEP, 2, false)]
    {
        let at = |second: u32| {
            let gone =
                (u64::from(second) * closed_each_second..10).map(|id| Connection { id, ..GONE });
            let connections = gone.chain([Connection { id: 99, ..ASKING }]).collect();
            Look {
                connections,
                listeners: Vec::new(),
                is_unanswered: true,
                ..look(second, cpu, &[])
            }
        };

        let mut progress = Progress::default();
        progress.judge(&at(0), TIMES);
        progress.judge(&at(1), TIMES);
        assert_eq!(progress.excuses_silence(&at(1), S), is_excused, "{cpu:?} {closed_each_second}");
    }
}
