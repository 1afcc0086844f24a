//! The incidents of runs in which 60 agents send ten syncs in each of 120 seconds.

use record::internal::{Breakdown, Diagnosis, Ending, Observed, Origin, SentRequests, diagnose};
use record::micros::Window;
use record::{Endpoint, Micros, Outcome, Series};

use self::Reply::{Hang, Ms, Reconnect, Status};

#[derive(Clone, Copy)]
enum Reply {
    Ms(u64),
    Status(u16),
    Hang,
    Reconnect,
}

const NORMAL: Reply = Ms(25);

/// `reply` gets the time in tenths of a second.
fn diagnosis(reply: fn(u64) -> Reply) -> Diagnosis {
    let mut sent = SentRequests::default();
    for agent in 0..60 {
        sent.register(Micros::from_seconds(6));
        let mut failing = None;
        for tenth in (agent..1_200).step_by(60) {
            let at = Micros::from_ms(100 * tenth);
            let (outcome, status, ms) = match reply(tenth) {
                Ms(ms) => (Outcome::Ok, None, ms),
                Reconnect => (Outcome::Ok, None, 30),
                Status(status) => (Outcome::of_status(status), Some(status), 2),
                Hang => (Outcome::TimedOutAnswer, None, 30_000),
            };
            let ending = Ending {
                endpoint: Endpoint::Sync,
                outcome,
                status,
                origin: Origin::Target,
                reconnected: matches!(reply(tenth), Reconnect),
            };
            sent.record(ending, at, Micros::from_ms(ms));
            if !outcome.is_success() {
                failing.get_or_insert([at; 2])[1] = at;
            } else if let Some([first, last]) = failing.take() {
                sent.record_failing_agent(first, last, Some(at + Micros::from_ms(ms)));
            }
        }
        if let Some([first, last]) = failing {
            sent.record_failing_agent(first, last, None);
        }
    }
    diagnose(&Observed {
        sent: &sent,
        series: &Series::new(),
        breakdown: &Breakdown::default(),
        window: Window {
            from: Micros::from_seconds(25),
            until: Micros::from_seconds(120),
        },
        agents: 60,
        timeline: &[],
        causes: &[],
        changes: &[],
        has_unknown_faults: false,
        has_real_times: true,
    })
}

fn texts(reply: fn(u64) -> Reply) -> Vec<String> {
    diagnosis(reply)
        .findings
        .into_iter()
        .map(|it| it.text)
        .collect()
}

#[test]
fn outage_has_its_times_its_error_and_its_recovery_also_in_the_warm_up() {
    assert_eq!(
        texts(|at| if (110..190).contains(&at) {
            Status(502)
        } else {
            NORMAL
        }),
        ["11 s to 19 s: All 80 syncs got HTTP 502. Every affected agent had synced again by 25 s."]
    );
}

#[test]
fn workers_that_hang_one_by_one_are_one_incident_from_the_first() {
    assert_eq!(
        texts(|at| if at >= 970 || at >= 550 && at % 50 == 0 {
            Hang
        } else {
            NORMAL
        }),
        [
            "55 s to the end: 239 of 650 syncs got no response. None succeeded from 97 s on. Did not recover."
        ]
    );
}

#[test]
fn stalls_have_their_rhythm() {
    assert_eq!(
        texts(|at| if (200..220).contains(&(at % 300)) {
            Ms(100 * (221 - at % 300))
        } else {
            NORMAL
        }),
        [
            "every 30 s: In 4 periods of up to 2 s from 20 s on, all 80 syncs took 200 ms to 2.2 s instead of 26 ms."
        ]
    );
}

#[test]
fn steady_error_rate_is_one_incident() {
    assert_eq!(
        texts(|at| if at >= 200 && at % 7 == 0 {
            Status(503)
        } else {
            NORMAL
        }),
        ["20 s to the end: 143 of 1,000 syncs got HTTP 503. Did not recover."]
    );
}

#[test]
fn single_error_is_reported_unless_there_is_an_outage() {
    assert_eq!(
        texts(|at| if at == 300 { Status(500) } else { NORMAL }),
        [
            "30 s to 31 s: 1 of 10 syncs got HTTP 500. Every affected agent had synced again by 37 s."
        ]
    );
    let both = diagnosis(|at| match at {
        300 => Status(500),
        700..800 => Status(502),
        _ => NORMAL,
    });
    assert_eq!((both.incidents.len(), both.omitted_incidents), (1, 1));
}

#[test]
fn trouble_that_outlasts_its_trigger_comes_first() {
    let texts = texts(|at| match at {
        ..300 => NORMAL,
        300..600 => Status(502),
        _ => Ms(3_000),
    });
    assert_eq!(
        texts[0],
        "60 s to the end: All 600 syncs took about 3 s instead of 26 ms. Began as the agents returned after the failures that began at 30 s. Did not recover."
    );
    assert!(
        texts[1].starts_with("30 s to 60 s: All 300 syncs got HTTP 502."),
        "{texts:?}"
    );
}

#[test]
fn outage_within_a_slow_period_keeps_its_own_times() {
    let found = diagnosis(|at| match at {
        500..580 => Status(502),
        200..1_000 => Ms(300),
        _ => NORMAL,
    });
    let times = Vec::from_iter(found.incidents.iter().map(|it| &it.when));
    assert_eq!(times, ["50 s to 58 s", "20 s to 100 s"]);
}

#[test]
fn lists_five_and_counts_the_rest() {
    let found = diagnosis(|at| {
        if at % 150 < 20 {
            Status(500 + (at / 150) as u16)
        } else {
            NORMAL
        }
    });
    assert_eq!((found.incidents.len(), found.omitted_incidents), (5, 3));
}

#[test]
fn wave_of_reconnects_is_an_incident() {
    assert_eq!(
        texts(|at| if (400..460).contains(&at) {
            Reconnect
        } else {
            NORMAL
        }),
        ["40 s to 46 s: All 60 syncs needed a new connection. The next ones were normal."]
    );
}

#[test]
fn ordinary_portals_have_none() {
    let portals: [fn(u64) -> Reply; 6] = [
        |_| NORMAL,
        |_| Ms(900),
        |at| if at < 60 { NORMAL } else { Reconnect },
        |at| Ms(if at < 600 { 15 } else { 90 }),
        |at| if at % 61 == 0 { Ms(400) } else { NORMAL },
        |at| {
            if (500..504).contains(&at) {
                Ms(400)
            } else {
                NORMAL
            }
        },
    ];
    for portal in portals {
        assert_eq!(texts(portal), [""; 0]);
    }
}
