//! The incidents of runs in which 60 agents send ten syncs in each of 120 seconds.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::time::Timestamp;
use results::diagnosis::{Diagnosis, FailedExpectation, Measure, Observed, Recovery, diagnose};
use results::population::AgentName;
use results::traffic::{
    Breakdown, ContentKind, Ending, Occurrence, Origin, Sender, SentRecorder, Series, Symptom,
};
use results::{Micros, Window};

use self::Reply::{AbortedAfterMs, Hang, Ms, Reconnect, Status, WrongDocument};
use crate::model::population;

#[derive(Clone, Copy)]
enum Reply {
    Ms(u64),
    Status(u16),
    Hang,
    AbortedAfterMs(u64),
    Reconnect,
    WrongDocument,
}

const NORMAL: Reply = Ms(25);
const MOST_AFFECTED: &str =
    "Most affected: n-10 (20), n-20 (20), n-30 (20), n-40 (20), n-50 (20), n-60 (20).";
const WINDOW: Window = Window {
    from: Micros::from_seconds(25),
    until: Micros::from_seconds(120),
};

/// `reply` gets the time in tenths of a second. Agent `n-1` sends at 0, `n-2` at 1, and so on.
fn diagnosis(reply: fn(u64) -> Reply, failed: &[Measure], started_at: Option<&str>) -> Diagnosis {
    let mut recorder = SentRecorder::default();
    for measure in failed {
        if let Measure::Slower { limit, .. } = measure {
            recorder
                .requests_mut()
                .add_latency_limit(Endpoint::Sync, *limit);
        }
    }
    for agent in 0..60 {
        recorder.requests_mut().register(Micros::from_seconds(6));
        recorder.set_population(agent, "n");
        let name = || AgentName {
            cluster: format!("clu_n-{}", agent + 1),
            node: format!("n-{}", agent + 1),
        };
        let sender = Sender {
            index: agent,
            name: &name,
        };
        for tenth in (agent as u64..1_200).step_by(60) {
            let sent_at = Micros::from_ms(100 * tenth);
            let (outcome, status, ms) = match reply(tenth) {
                Ms(ms) => (Outcome::Ok, None, ms),
                Reconnect | WrongDocument => (Outcome::Ok, None, 25),
                Status(status) => (Outcome::of_status(status), Some(status), 2),
                Hang => (Outcome::TimedOutAnswer, None, 30_000),
                AbortedAfterMs(ms) => (Outcome::Aborted, None, ms),
            };
            let ending = Ending {
                endpoint: Endpoint::Sync,
                outcome,
                status,
                origin: Origin::Target,
                reconnected: matches!(reply(tenth), Reconnect),
            };
            recorder.record(sender, ending, None, sent_at, Micros::from_ms(ms));
            if matches!(reply(tenth), WrongDocument) {
                let occurrence = Occurrence {
                    endpoint: Endpoint::Sync,
                    origin: Origin::Target,
                    symptom: Symptom::Document {
                        kind: ContentKind::WrongDocument,
                    },
                    detail: "addons is missing",
                    sent_at,
                };
                recorder.record_symptom(sender, occurrence);
            }
        }
    }
    let expectation = |(index, measure): (usize, &Measure)| FailedExpectation {
        index,
        measure: measure.clone(),
        endpoint: Some(Endpoint::Sync),
        window: WINDOW,
        population: None,
        violators: Vec::new(),
    };
    let failed: Vec<_> = failed.iter().enumerate().map(expectation).collect();
    diagnose(&Observed {
        commands: &[],
        sent: &recorder.finish(),
        series: &Series::new(),
        breakdown: &Breakdown::default(),
        window: WINDOW,
        agents: 60,
        populations: &[population(60)],
        started_at: started_at.and_then(|it| it.parse::<Timestamp>().ok()),
        causes: &[],
        side_effects: &[],
        failed_expectations: &failed,
        changes: &[],
        has_unknown_faults: false,
        has_real_times: true,
    })
}

/// The columns of each incident.
fn rows(reply: fn(u64) -> Reply) -> Vec<String> {
    let columns = diagnosis(reply, &[], None)
        .incidents
        .into_iter()
        .filter_map(|incident| {
            let row = incident.row?;
            Some(
                [
                    incident.when,
                    row.what,
                    row.requests,
                    row.agents,
                    row.afterwards,
                ]
                .join(" | "),
            )
        });
    columns.collect()
}

fn slower_than(ms: u64) -> Measure {
    Measure::Slower {
        limit: Micros::from_ms(ms),
        outcome: None,
    }
}

#[test]
fn outage_has_its_times_its_real_status_and_its_recovery_also_in_the_warm_up() {
    let outage = |at| match at {
        110..190 => Status(464),
        _ => NORMAL,
    };
    let found = diagnosis(outage, &[], Some("2026-12-31T23:59:45.400Z"));
    assert_eq!(
        found.findings[0].text,
        "11 s to 19 s: All 80 syncs got HTTP 464. Agents: all 60. Each affected agent had a successful sync by 25 s. \
         2026-12-31 23:59:56 to 2027-01-01 00:00:04 UTC. Afterwards: 1,010 of 1,010 ok from 19 s, median 26 ms."
    );
}

#[test]
fn errors_during_a_slow_period_keep_their_own_times_and_counts() {
    let found = rows(|at| match at {
        650.. if at % 7 < 2 => Status(503),
        160.. => Ms(3_000),
        _ => NORMAL,
    });
    assert_eq!(
        found,
        [
            "16 s to the end | slow: about 3 s instead of 26 ms | 882 of 1,040 | all 60 | did not recover",
            "65 s to the end | HTTP 503 | 158 of 550 | all 60 | did not recover",
        ]
    );
}

#[test]
fn few_slow_agents_are_named_beside_a_larger_problem() {
    let portal = |at| match at {
        650..800 if at % 10 != 9 => Status(503),
        _ if at % 10 == 9 => Ms(830),
        _ => NORMAL,
    };
    assert_eq!(
        rows(portal),
        [
            "65 s to 80 s | HTTP 503 | 135 of 150 | 54 of 60 | 400 of 400 ok from 80 s, median 26 ms",
            "whole run | slow: about 820 ms instead of 26 ms | 120 of 1,200 | the same 6 of 60 | did not recover",
        ]
    );
    let found = diagnosis(portal, &[slower_than(250), Measure::Failures], None);
    let text = &found.incidents[1].text;
    assert!(text.contains(MOST_AFFECTED), "{text}");
    assert_eq!(
        found.explanations().into_values().collect::<Vec<_>>(),
        [
            "slow responses on the same 6 agents in the whole run",
            "HTTP 503 from 65 s to 80 s"
        ]
    );
}

#[test]
fn few_slow_agents_are_named_among_other_slow_responses() {
    let portal = |at| match at {
        _ if at % 10 == 9 => Ms(830),
        _ if at % 23 == 0 => Ms(300),
        _ => NORMAL,
    };
    let text = &diagnosis(portal, &[], None).incidents[0].text;
    assert!(text.contains(MOST_AFFECTED), "{text}");
    assert!(!text.contains("the same"), "{text}");
}

#[test]
fn slowest_agents_are_named_while_the_whole_fleet_is_slow() {
    let portal = |at| match at {
        ..200 => NORMAL,
        _ if at % 10 == 9 => Ms(3_000),
        _ => Ms(250),
    };
    let text = &diagnosis(portal, &[], None).incidents[0].text;
    let note = "Most responses of at least 295 ms: n-30 (17), n-40 (17), n-50 (17), n-60 (17), n-10 (16), n-20 (16).";
    assert!(text.contains(note), "{text}");
}

#[test]
fn no_agent_is_singled_out_by_chance() {
    let portals: [fn(u64) -> Reply; 2] = [
        |at| if at % 7 == 0 { Status(500) } else { NORMAL },
        |at| if at > 300 { Status(502) } else { NORMAL },
    ];
    for portal in portals {
        let text = &diagnosis(portal, &[], None).incidents[0].text;
        assert!(!text.contains("n-"), "{text}");
    }
}

#[test]
fn responses_above_the_scenarios_limit_are_not_a_recovery() {
    let portal = |at| match at {
        ..300 => Ms(100),
        300..500 => Ms(1_500),
        _ => Ms(255),
    };
    let found = diagnosis(portal, &[slower_than(250)], None);
    let [over_limit, worst] = &found.incidents[..] else {
        panic!("{found:#?}")
    };
    assert_eq!(over_limit.when, "30 s to the end");
    assert_eq!((over_limit.slow, over_limit.slow_ms), (900, 250));
    assert_eq!(over_limit.recovery, Recovery::NotRecovered);
    assert_eq!(
        found.explanations()[&0],
        "slow responses from 30 s to the end"
    );

    assert_eq!(worst.recovery, Recovery::Unknown);
    assert!(
        worst
            .text
            .ends_with("Afterwards: 700 of 700 ok from 50 s, median 250 ms."),
        "{worst:#?}"
    );
}

#[test]
fn response_at_the_scenarios_limit_is_not_slow() {
    let found = diagnosis(|_| Ms(100), &[slower_than(100)], None);
    assert_eq!(found.incidents, []);
}

#[test]
fn stall_has_one_row_although_it_exceeds_both_thresholds() {
    let stall = |at| match at {
        400..500 => Ms(2_000),
        _ => NORMAL,
    };
    let found = diagnosis(stall, &[slower_than(50)], None);
    assert_eq!(found.incidents.len(), 1, "{found:#?}");
    assert_eq!(found.explanations()[&0], "slow responses from 40 s to 50 s");
}

#[test]
fn wrong_documents_are_an_incident() {
    assert_eq!(
        rows(|at| match at {
            500..700 => WrongDocument,
            _ => NORMAL,
        }),
        [
            "50 s to 70 s | wrong document: addons is missing | 200 of 200 | all 60 | 500 of 500 ok from 70 s, median 26 ms"
        ]
    );
}

#[test]
fn stalls_have_their_rhythm_also_beside_other_slow_periods() {
    let found = rows(|at| match at {
        _ if (200..220).contains(&(at % 300)) => Ms(100 * (221 - at % 300)),
        60..110 | 930..980 => Ms(1_000),
        _ => NORMAL,
    });
    assert_eq!(found.len(), 3, "{found:#?}");
    assert_eq!(
        found[0],
        "every 30 s | slow: 200 ms to 2.2 s instead of 26 ms | 80 of 80 | at least 20 of 60 | 80 of 80 ok from 112 s, median 26 ms"
    );
}

#[test]
fn stray_slow_responses_do_not_blur_a_stall() {
    assert_eq!(
        rows(|at| match at {
            200 | 280 | 700 | 1_190 => Ms(500),
            450..550 => Ms(4_000),
            _ => NORMAL,
        }),
        [
            "45 s to 55 s | slow: about 4.1 s instead of 26 ms | 100 of 100 | all 60 | 650 of 650 ok from 55 s, median 26 ms"
        ]
    );
}

#[test]
fn stall_is_found_among_a_steady_tail_of_slow_responses() {
    let found = rows(|at| match at {
        450..470 => Ms(3_000),
        _ if at % 29 == 0 => Ms(200),
        _ => NORMAL,
    });
    assert_eq!(found.len(), 1, "{found:#?}");
    assert!(found[0].starts_with("45 s to 47 s | slow"), "{found:#?}");
}

#[test]
fn recovery_is_not_claimed_or_denied_without_enough_requests() {
    let undecided: [fn(u64) -> Reply; 4] = [
        // It begins just before the end.
        |at| if at >= 1_170 { Hang } else { NORMAL },
        // It ends just before the end.
        |at| match at {
            600..1_198 => Status(502),
            _ => NORMAL,
        },
        // Not every agent has been heard again.
        |at| match at {
            600..1_170 => Status(502),
            _ => NORMAL,
        },
        // It is too rare.
        |at| if at % 97 == 0 { Status(502) } else { NORMAL },
    ];
    for portal in undecided {
        let found = diagnosis(portal, &[], None).incidents;
        assert_eq!(found.len(), 1, "{found:#?}");
        assert_eq!(found[0].recovery, Recovery::Unknown, "{found:#?}");
    }
}

#[test]
fn requests_that_overtake_the_final_queue_do_not_end_a_slow_period() {
    let found = rows(|at| match at {
        1_190 => Ms(600),
        1_195 => NORMAL,
        1_160.. => AbortedAfterMs(100 * (1_200 - at)),
        240.. => Ms(4_000),
        _ => NORMAL,
    });
    assert_eq!(found.len(), 1, "{found:#?}");
    assert!(found[0].starts_with("24 s to the end | slow"), "{found:#?}");
    assert!(found[0].ends_with("did not recover"), "{found:#?}");
}

#[test]
fn few_fast_requests_at_the_end_do_not_end_a_queue() {
    let portals: [fn(u64) -> Reply; 3] = [
        |at| match at {
            240..1_199 => Ms(4_000),
            _ => NORMAL,
        },
        |at| match at {
            240..1_197 => Ms(4_000),
            _ => NORMAL,
        },
        // An unfair lock lets a request overtake the queue now and then, and also the last one.
        |at| match at {
            240.. if at % 23 != 3 => Ms(4_000),
            _ => NORMAL,
        },
    ];
    for portal in portals {
        let found = rows(portal);
        assert!(found[0].starts_with("24 s to the end | slow"), "{found:#?}");
        assert!(found[0].ends_with("did not recover"), "{found:#?}");
    }
}

#[test]
fn many_fast_requests_at_the_end_do_end_a_queue() {
    let found = rows(|at| match at {
        240..1_192 => Ms(4_000),
        _ => NORMAL,
    });
    assert!(!found[0].contains("to the end"), "{found:#?}");
    assert!(!found[0].ends_with("did not recover"), "{found:#?}");
}

#[test]
fn aborted_requests_do_not_prolong_a_slow_period_unless_they_are_the_final_queue() {
    let portals: [fn(u64) -> Reply; 3] = [
        // They had not waited long.
        |at| match at {
            1_170..1_173 => NORMAL,
            1_173.. => AbortedAfterMs(100),
            240.. => Ms(1_000),
            _ => NORMAL,
        },
        // Most requests beside them were normal.
        |at| match at {
            1_170..1_176 => AbortedAfterMs(100 * (1_200 - at)),
            240..1_170 => Ms(1_000),
            _ => NORMAL,
        },
        // A crash aborted them, long before the end.
        |at| match at {
            600..630 => AbortedAfterMs(1_000),
            240..1_197 => Ms(200),
            _ => NORMAL,
        },
    ];
    for portal in portals {
        let found = rows(portal);
        assert_eq!(found.len(), 1, "{found:#?}");
        assert!(!found[0].contains("to the end"), "{found:#?}");
    }
}

#[test]
fn single_error_is_kept_beside_an_outage() {
    assert_eq!(
        rows(|at| match at {
            300 => Status(500),
            700..800 => Status(502),
            _ => NORMAL,
        }),
        [
            "70 s to 80 s | HTTP 502 | 100 of 100 | all 60 | 400 of 400 ok from 80 s, median 26 ms",
            "30 s to 31 s | HTTP 500 | 1 of 10 | 1 of 60 | 790 of 890 ok from 31 s, median 26 ms",
        ]
    );
}

#[test]
fn only_an_incident_that_accounts_for_the_failure_is_cited() {
    let cited = |reply, measure| {
        let found = diagnosis(reply, &[measure], None);
        found.explanations().into_values().next()
    };
    let in_warm_up = |at| if at < 100 { Status(502) } else { NORMAL };
    assert_eq!(cited(in_warm_up, Measure::Failures), None);
    let quick_errors = |at| match at {
        500..600 => Status(502),
        _ => NORMAL,
    };
    let every_response = "slow responses in the whole run";
    assert_eq!(
        cited(quick_errors, slower_than(20)).as_deref(),
        Some(every_response)
    );
    assert_eq!(
        cited(quick_errors, Measure::OtherOutcomes(Outcome::NotModified)),
        None
    );
    let one_slow = |at| if at == 500 { Ms(400) } else { NORMAL };
    assert_eq!(
        cited(one_slow, slower_than(20)).as_deref(),
        Some(every_response)
    );
    // It is too small to be reported otherwise.
    assert_eq!(rows(one_slow), [""; 0]);
    assert_eq!(
        cited(one_slow, slower_than(250)).as_deref(),
        Some("slow responses on n-21 from 50 s to 51 s")
    );
}

#[test]
fn keeps_200_and_counts_the_rest() {
    let each_another = |at| match at {
        ..250 => Status(400 + at as u16),
        _ => NORMAL,
    };
    let found = diagnosis(each_another, &[], None);
    assert_eq!((found.incidents.len(), found.omitted_incidents), (200, 50));
}

#[test]
fn wave_of_reconnects_is_an_incident() {
    assert_eq!(
        rows(|at| match at {
            400..460 => Reconnect,
            _ => NORMAL,
        }),
        [
            "40 s to 46 s | new connections | 60 of 60 | all 60 | 740 of 740 ok from 46 s, median 26 ms"
        ]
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
        |at| match at {
            500..504 => Ms(400),
            _ => NORMAL,
        },
    ];
    for portal in portals {
        assert_eq!(rows(portal), [""; 0]);
    }
}
