//! Tests of rendering and key handling on an in-memory terminal: snapshots of the views, and
//! properties for every size and theme.

#![expect(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the calling test"
)]

use proptest::prelude::*;
use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;
use ratatui::style::Color;
use results::diagnosis::{Finding, FindingKind};
use results::population::{
    AgentEvent, AgentLog, AgentName, AgentPage, AgentQuery, AgentRow, IdleWhy,
};
use results::run::{Step, StepOutcome, StepStatus};
use results::snapshot::{Arrivals, GeneratorUsage, LastSync, Percentiles, Rate, RunEnd, Snapshot};
use results::traffic::Gauge;
use results::{Bound, Evaluation, Micros, Quantity, Verdict, ViolationDetails, Window};
use tui::{Fault, FaultChoice, FaultRequest, InjectionError, Key, Screen, Theme, UserCommand};

const COLORS: Theme = Theme {
    color: true,
    ascii: false,
};

fn percentiles(p50: u64, p95: u64, p99: u64) -> Option<Percentiles> {
    Some(Percentiles {
        p50: Micros(p50),
        p95: Micros(p95),
        p99: Micros(p99),
    })
}

fn evaluation(text: &str, verdict: Verdict, measured: Option<Quantity>) -> Evaluation {
    Evaluation {
        text: text.to_owned(),
        verdict,
        figure: measured,
        of: None,
        bound: Bound::AtMost(match measured {
            Some(Quantity::Micros(_)) => Quantity::Micros(Micros::from_ms(250)),
            Some(Quantity::Ratio(_)) => Quantity::Ratio(3.0),
            _ => Quantity::Count(0),
        }),
        place: "whole run".to_owned(),
        broke: None,
        measured: None,
    }
}

/// A successful step, a partly rejected one and a pending one.
fn timeline() -> Vec<Step> {
    let step = |due, description: &str, execution| Step {
        due: Micros::from_seconds(due),
        what: description.to_owned(),
        became: match execution {
            Some(execution) => StepStatus::Done(execution),
            None => StepStatus::ToCome,
        },
    };
    let time = |ms| Micros::from_ms(ms);
    let reason = "cluster_busy: an operation runs".to_owned();
    vec![
        step(
            25,
            "operation `snapshot.save` for 100 % of the clusters",
            Some(StepOutcome::new(time(25_040), 1_000, [])),
        ),
        step(
            45,
            "operation `cluster.restore` for 10 % of the clusters, run by the first server",
            Some(StepOutcome::new(time(45_100), 100, vec![reason; 3])),
        ),
        step(75, "the portal restarts and keeps its state", None),
    ]
}

/// One second of a run in which a thousand agents start over twenty seconds, and the portal is
/// degraded from second 30 to 40.
fn snapshot_at(second: u64) -> Snapshot {
    let started = (second * 50).min(1_000);
    let is_degraded = (30..40).contains(&second);
    let mut snapshot = Snapshot {
        at: Micros(second * 1_000_000 + 3_000),
        duration: Micros::from_seconds(120),
        agents: 1_000,
        lateness: percentiles(90, 400 + second, 1_100 + second * 7),
        judged_at: (second >= 5).then(|| Micros::from_seconds(second - second % 5)),
        timeline: timeline().into(),
        arrivals: match started {
            1_000 => Arrivals::Over,
            _ => Arrivals::GoOn,
        },
        last_sync: Some(LastSync {
            behind: if is_degraded { 120 } else { 0 },
            ago: percentiles(3_100_000, 5_800_000, 6_000_000).unwrap(),
            longest: Micros(6_400_000),
        }),
        generator: Some(GeneratorUsage {
            processes: 1,
            cpu_share: 0.2 + (second % 7) as f64 / 50.0,
            rss_bytes: (40 << 20) + started * 30_000,
            files: started + 42,
            files_limit: 20_000,
        }),
        ..Snapshot::default()
    };
    for (gauge, count) in [
        (Gauge::Waiting, 1_000 - started),
        (Gauge::Enrolling, if started < 1_000 { 12 } else { 0 }),
        (Gauge::BackingOff, if is_degraded { 80 } else { 2 }),
        (Gauge::ToldToWait, if is_degraded { 40 } else { 0 }),
        (Gauge::Idle, 1),
        (Gauge::Updating, 5),
        (Gauge::Connected, started),
        (Gauge::InFlight, 3),
        (Gauge::Operating, 17),
        (Gauge::Converged, started.saturating_sub(10)),
        (Gauge::Enrolled, started),
    ] {
        snapshot.gauges[gauge] = count;
    }
    let unhealthy = snapshot.gauges.iter().filter(|(gauge, _)| {
        use Gauge::{BackingOff, Enrolling, Idle, ToldToWait, Updating, Waiting};
        [Waiting, Enrolling, Updating, BackingOff, ToldToWait, Idle].contains(gauge)
    });
    let unhealthy: u64 = unhealthy.map(|(_, count)| count).sum();
    snapshot.gauges[Gauge::Healthy] = 1_000_u64.saturating_sub(unhealthy);

    let slow = if is_degraded { 40 } else { 1 };
    let wave = 1_000 + (second % 5) * 150;
    let mut rate = |endpoint, planned, successes, response, service| {
        snapshot.last_second[endpoint] = Rate {
            planned,
            started: planned,
            successes: Some(successes),
            response,
            service,
        };
    };
    rate(
        Endpoint::Sync,
        started / 6,
        if is_degraded {
            started / 8
        } else {
            started / 6
        },
        percentiles(wave * slow, wave * 2 * slow, wave * 3 * slow),
        percentiles(
            wave * slow - 300,
            wave * 2 * slow - 400,
            wave * 3 * slow - 500,
        ),
    );
    if second <= 20 {
        let times = percentiles(2_100, 3_900, 5_200);
        rate(
            Endpoint::Enroll,
            50,
            50,
            times,
            percentiles(1_900, 3_700, 5_000),
        );
        let times = percentiles(800, 900, 950);
        rate(
            Endpoint::Manifest,
            50,
            50,
            times,
            percentiles(700, 800, 850),
        );
    }

    let requests = [
        (Endpoint::Enroll, Outcome::Ok, started),
        (Endpoint::Manifest, Outcome::Ok, started),
        (Endpoint::Sync, Outcome::Ok, second * 160),
        (
            Endpoint::Sync,
            Outcome::from_label("too_many_requests").unwrap(),
            is_degraded.into(),
        ),
        (Endpoint::Sync, Outcome::from_label("replayed").unwrap(), 3),
        (Endpoint::Sync, Outcome::TimedOutAnswer, second / 6),
        (Endpoint::Events, Outcome::Reset, 1),
    ];
    for (endpoint, outcome, count) in requests {
        for _ in 0..count {
            snapshot.account.planned(endpoint);
            snapshot.account.started(endpoint);
            snapshot.account.ended(endpoint, outcome);
        }
    }
    snapshot.judgements = vec![
        Evaluation {
            of: Some(1_000),
            bound: Bound::Exactly(Quantity::Count(1_000)),
            ..evaluation(
                "all agents are enrolled",
                Verdict::SoFar,
                Some(Quantity::Count(started)),
            )
        },
        evaluation(
            "99 % of sync responses come within 250 ms",
            Verdict::Pass,
            Some(Quantity::Micros(Micros(48_200))),
        ),
        Evaluation {
            broke: ViolationDetails::new(
                (second >= 30).then_some(Micros::from_seconds(30)),
                (Vec::new(), 0),
            ),
            bound: Bound::AtLeast(Quantity::Share(0.999)),
            ..evaluation(
                "at least 99.9 % of sync requests end in ok",
                Verdict::Fail,
                Some(Quantity::Share(0.998_2)),
            )
        },
        evaluation(
            "all operations snapshot.save succeed",
            Verdict::NoData,
            None,
        ),
        evaluation(
            "the peak rate is at most 3 times the mean rate",
            Verdict::Pass,
            Some(Quantity::Ratio(2.32)),
        ),
        evaluation("no identity twice", Verdict::Pass, Some(Quantity::Count(0))),
    ];
    snapshot
}

/// A fault that has ended after a minute, and one that is still active.
fn faults() -> Vec<Fault> {
    let fault = |name: &str, from, until, effect: &str, agents| {
        let [from, until] = [from, until].map(Micros::from_seconds);
        let mut fault = Fault::new(name.to_owned(), Window { from, until });
        fault.effect = effect.to_owned();
        fault.agents = Some(agents);
        fault.is_estimate = agents < 1_000;
        fault
    };
    vec![
        fault("slow", 30, 40, "delay at sync", 1_000),
        fault("dark", 52, 85, "api_down", 300),
    ]
}

/// A screen that has received the first minute of that run.
fn after_one_minute(theme: Theme) -> Screen {
    let mut screen = Screen::new(theme);
    screen.set_faults(faults());
    for at in 1..=60 {
        screen.update(snapshot_at(at));
        if at % 20 == 0 {
            screen.log(&format!(
                "\u{1b}[33mWARN\u{1b}[0m agent nodes-{at} backs off"
            ));
        }
    }
    screen
}

fn render_buffer(screen: &Screen, width: u16, height: u16) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| screen.draw(frame)).unwrap();
    terminal.backend().buffer().clone()
}

fn render(screen: &Screen, width: u16, height: u16) -> String {
    let buffer = render_buffer(screen, width, height);
    let rows = buffer.content().chunks(usize::from(width));
    let text = rows.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
    text.map(|row| format!("{}\n", row.trim_end())).collect()
}

/// The text with single spaces.
fn words(output: &str) -> String {
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn press_keys(mut screen: Screen, keys: &str) -> Screen {
    for key in keys.chars() {
        assert_eq!(screen.press(Key::Char(key)), None);
    }
    screen
}

#[test]
fn overview_at_80x24() {
    insta::assert_snapshot!(render(&after_one_minute(COLORS), 80, 24));
}

#[test]
fn overview_at_200x60() {
    insta::assert_snapshot!(render(&after_one_minute(COLORS), 200, 60));
}

#[test]
fn overview_without_colours() {
    let theme = Theme {
        color: false,
        ascii: false,
    };
    insta::assert_snapshot!(render(&after_one_minute(theme), 120, 36));
}

#[test]
fn fault_is_active_only_within_its_period() {
    let mut faults = faults();
    faults[0].step = Some(0);
    let mut screen = Screen::new(COLORS);
    screen.set_faults(faults);
    for (second, overview, timeline) in [
        (29, "Timeline: no fault active ─", "starts in 1 s"),
        (
            33,
            " delay at sync: 7 s left, 1,000 agents ",
            "ACTIVE, 7 s left, 1,000 agents",
        ),
        (40, " delay at sync: 30 s to 40 s ", "ended at 40 s"),
        (60, " api_down: 25 s left, ~300 agents ", "ended at 40 s"),
    ] {
        screen.update(snapshot_at(second));
        let output = render(&screen, 80, 24);
        assert!(output.contains(overview), "{output}");
        let output = render(&press_keys(screen.clone(), "3"), 160, 24);
        assert!(output.contains(timeline), "{output}");
    }
}

#[test]
fn fault_periods_are_marked_at_their_times() {
    let buffer = render_buffer(&after_one_minute(COLORS), 106, 24);
    // The plots have 61 columns from column 44 on, so each is one second.
    let shaded = (0..=60).filter(|second| buffer[(44 + second, 4)].bg != Color::Reset);
    let expected: Vec<u16> = (30..=40).chain(52..=60).collect();
    assert_eq!(shaded.collect::<Vec<u16>>(), expected);
    let has_band = |second: &u16| (0..24).any(|row| buffer[(44 + second, row)].symbol() == "━");
    assert_eq!((0..=60).filter(has_band).collect::<Vec<u16>>(), expected);
}

#[test]
fn ten_error_codes_fit_at_80x24() {
    let mut screen = after_one_minute(COLORS);
    let mut next = snapshot_at(61);
    let errors = [
        ("protocol_too_old", "426 protocol_too_old"),
        ("unsupported_media_type", "415 unsupported_media_type"),
        ("too_many_requests", "429 too_many_requests"),
        ("internal", "503 internal"),
        ("other_5xx", "other 5xx"),
        ("timed_out_connect", "connect timeout"),
        ("broken_answer", "invalid response"),
    ];
    for (label, _) in errors {
        let outcome = Outcome::from_label(label).unwrap();
        (0..120).for_each(|_| next.account.ended(Endpoint::Sync, outcome));
    }
    screen.update(next);
    let output = render(&screen, 80, 24);
    let words = words(&output);
    let new = errors.map(|(_, name)| format!("{name} 120 120/s"));
    let earlier = ["response timeout 10 0/s", "replayed 3 0/s", "reset 1 0/s"];
    for error in new.iter().map(String::as_str).chain(earlier) {
        assert!(words.contains(error), "{error}: {output}");
    }
}

/// The number of rows of the plot below the heading that starts with `title`, if it has a line.
fn plot_height(output: &str, title: &str) -> usize {
    let rows = output
        .lines()
        .skip_while(|row| !row.starts_with(&format!("─ {title}")));
    let rows: Vec<_> = rows.skip(1).take_while(|it| !it.starts_with('─')).collect();
    let is_dot = |char| ('\u{2801}'..='\u{28ff}').contains(&char);
    assert!(rows.concat().contains(is_dot), "{title}: {output}");
    rows.len()
}

#[test]
fn latency_errors_and_every_clock_offset_are_charted_at_80x24() {
    use results::Dashboard;
    use results::population::ClockOffset;

    let mut details = Dashboard::default();
    for (agents, correction) in (1..).zip([400, 100, 0, -100, -400]) {
        for _ in 0..agents {
            let clocks = &mut details.composition;
            clocks.change_clock(10, None, ClockOffset::of(correction));
            clocks.correct_clock(10, 0, correction);
        }
    }
    let mut screen = after_one_minute(COLORS);
    screen.set_details(details);
    let output = render(&screen, 80, 24);
    assert!(plot_height(&output, "Latency") >= 3, "{output}");
    assert!(plot_height(&output, "Errors/s") >= 3, "{output}");
    for row in [
        "clock corrections 12│ ▇",
        "clock >5 min behind 1│ ▁",
        "clock 1-5 min behind 2│ ▃",
        "clock within 1 min 3│ ▄",
        "clock 1-5 min ahead 4│ ▆",
        "clock >5 min ahead 5│ ▇",
    ] {
        assert!(words(&output).contains(row), "{row}: {output}");
    }
}

#[test]
fn errors_that_do_not_fit_share_a_line() {
    let mut screen = after_one_minute(COLORS);
    let mut next = snapshot_at(61);
    for outcome in Outcome::ALL.into_iter().filter(|it| !it.is_success()) {
        next.account.ended(Endpoint::Sync, outcome);
    }
    screen.update(next);
    let output = render(&screen, 80, 24);
    let shown = plot_height(&output, "Errors/s") - 1;
    let others = format!("•{} others (key 2) ", Outcome::COUNT - 2 - shown);
    assert!(output.contains(&others), "{output}");
    assert!(words(&output).contains("response timeout 11 "), "{output}");
}

#[test]
fn rules_with_one_effect_share_a_band_that_names_it() {
    let rule = |name: &str| {
        let mut fault = faults().remove(1);
        name.clone_into(&mut fault.name);
        "HTTP 426 protocol_too_old".clone_into(&mut fault.summary);
        fault
    };
    let mut screen = after_one_minute(COLORS);
    screen.set_faults(vec![rule("good"), rule("bad")]);
    screen.set_outline(tui::Outline {
        ordinary_steps: [0, 2].into(),
        ..tui::Outline::default()
    });
    let output = words(&render(&screen, 80, 24));
    // The rules may select the same agents, so the band has no count.
    let bands = "operation snapshot.save for 100 % of the clusters ◆ HTTP 426 protocol_too_old: 25 s left ━";
    assert!(output.contains(bands), "{output}");
    assert_eq!(output.matches("HTTP 426").count(), 1, "{output}");
    assert_eq!(output.matches('◆').count(), 1, "{output}");
}

#[test]
fn titled_expectations_show_their_state_and_value() {
    let mut next = snapshot_at(61);
    let titled = |title: &str, verdict, value: Option<u64>| {
        let text = format!("{title} [formula]");
        evaluation(&text, verdict, value.map(Quantity::Count))
    };
    next.judgements = vec![
        titled("waits", Verdict::SoFar, None),
        titled("holds", Verdict::SoFar, Some(0)),
        titled("lags", Verdict::SoFar, Some(2)),
        titled("breaks", Verdict::Fail, Some(3)),
    ];
    let mut screen = Screen::new(COLORS);
    screen.update(next);
    let titles = ["waits", "holds", "lags", "breaks"].map(|it| Some(it.to_owned()));
    screen.set_outline(tui::Outline {
        titles: titles.into_iter().collect(),
        ..tui::Outline::default()
    });
    let output = render(&screen, 80, 30);
    let buffer = render_buffer(&screen, 80, 30);
    for (row, color) in [
        (" FAIL    breaks: 3 (expected at most 0)", Color::Red),
        (" not yet lags: 2 (expected at most 0)", Color::Reset),
        (" passing holds: 0 (at most 0)", Color::Green),
        (" pending waits (at most 0)", Color::DarkGray),
    ] {
        let y = output.lines().position(|it| it == row).expect(&output);
        assert_eq!(buffer[(1, y as u16)].fg, color, "{row}");
    }
    let details = render(&press_keys(screen, "3"), 80, 30);
    assert!(
        details.contains(" passing holds [formula]: 0 (whole run)"),
        "{details}"
    );
}

#[test]
fn short_list_of_expectations_and_backing_off_fit_at_80x24() {
    let mut screen = after_one_minute(COLORS);
    let mut next = snapshot_at(61);
    let share = Some(Quantity::Share(0.75));
    next.judgements = ["first", "second", "third"]
        .map(|text| evaluation(text, Verdict::SoFar, share))
        .into();
    next.gauges[Gauge::BackingOff] = 7;
    next.gauges[Gauge::ToldToWait] = 0;
    screen.update(next);
    screen.set_details(results::Dashboard {
        captions: vec![results::Caption {
            expectation: 1,
            requirement: Some("at least second".to_owned()),
            value: Some("15 of 20".to_owned()),
            ..Default::default()
        }],
        ..Default::default()
    });

    let output = words(&render(&screen, 80, 24));
    for text in [
        "first: 75 %",
        "at least second: 15 of 20",
        "third",
        "backing off 7│",
    ] {
        assert!(output.contains(text), "{text}: {output}");
    }
    assert!(!output.contains(" 0│"), "{output}");
}

#[test]
fn view_names_do_not_move_while_the_time_grows() {
    for width in 40..120 {
        let mut screen = Screen::new(COLORS);
        let names = [9, 119, 120, 131].map(|second| {
            screen.update(Snapshot {
                at: Micros::from_seconds(second),
                duration: Micros::from_seconds(240),
                ..Snapshot::default()
            });
            render(&screen, width, 5).contains("2 Endpoints")
        });
        assert_eq!(names, [names[0]; 4], "{width}");
    }
}

#[test]
fn expectations_scroll_in_overview() {
    let mut screen = after_one_minute(COLORS);
    let output = render(&screen, 80, 24);
    assert!(
        output.contains("at least 99.9 % of sync requests end in ok: 99.82 %"),
        "{output}"
    );
    assert!(!output.contains("no identity twice"), "{output}");
    screen.press(Key::End);
    let output = render(&screen, 80, 24);
    assert!(output.contains("no identity twice"), "{output}");
}

#[test]
fn replay_shows_final_expectations_throughout() {
    let mut replay = tui::Replay::new(vec![Snapshot::default(), snapshot_at(60)]);
    replay.press(Key::Home);
    let mut screen = Screen::for_replay(COLORS);
    replay.show(&mut screen);
    let output = render(&screen, 120, 24);
    assert!(
        output.contains("at the end of the run: 1 FAILED, 1 no data, 1 passing, 3 passed"),
        "{output}"
    );
}

#[test]
fn overview_text_only() {
    insta::assert_snapshot!(render(&after_one_minute(COLORS), 40, 12));
}

#[test]
fn overview_single_line() {
    insta::assert_snapshot!(render(&after_one_minute(COLORS), 10, 3));
}

#[test]
fn other_views() {
    for view in ["2", "3", "4", "5", "6"] {
        let screen = press_keys(after_one_minute(COLORS), view);
        insta::assert_snapshot!(format!("view_{view}"), render(&screen, 80, 24));
    }
}

/// Simulates the fleet's response to an agent query.
fn agents_response(query: &AgentQuery) -> AgentPage {
    let row = |index: u64| AgentRow {
        name: AgentName {
            cluster: format!("clu_nodes-{index}"),
            node: format!("nodes-{index}"),
        },
        idle: (index % 10 == 8).then_some(IdleWhy::Revoked),
        state: match index % 10 {
            7 => Gauge::BackingOff,
            8 => Gauge::Idle,
            9 => Gauge::Updating,
            _ => Gauge::Healthy,
        },
        operating: index == 3,
        synced_ago: (index != 4).then_some(Micros::from_ms(index * 170)),
        generation: index % 3,
        last_call: (index != 4).then_some((Endpoint::Sync, Outcome::Ok)),
        clock_offset_ms: if index == 5 { -90_000 } else { 0 },
    };
    let all = (1..=300).map(row);
    let matching: Vec<AgentRow> = all
        .filter(|row| query.matches(&row.name, row.state, row.idle))
        .collect();
    AgentPage {
        filter: query.filter.clone(),
        matching: matching.len() as u64,
        skipped: query.skip.min(matching.len() as u64),
        rows: matching
            .into_iter()
            .skip(usize::try_from(query.skip).unwrap())
            .take(usize::try_from(query.rows).unwrap())
            .collect(),
        followed: query.followed.clone().map(|name| AgentLog {
            name,
            events: (0..20)
                .map(|at| AgentEvent {
                    at: Micros::from_ms(at * 700),
                    what: format!("sync: ok, {at} ms after it was due"),
                })
                .collect(),
        }),
    }
}

/// Presses keys, and delivers the fleet's response after each.
fn press_and_respond(mut screen: Screen, keys: &[Key]) -> Screen {
    for key in keys {
        assert_eq!(screen.press(*key), None, "{key:?}");
        let mut next = snapshot_at(61);
        next.agents_shown = screen.agents_query().as_ref().map(agents_response);
        screen.update(next);
    }
    screen
}

fn char_keys(text: &str) -> Vec<Key> {
    text.chars().map(Key::Char).collect()
}

#[test]
fn filters_and_follows_agent() {
    let keys = [
        char_keys("4/quit"),
        vec![Key::Backspace; 4],
        char_keys("ES-1"),
        vec![Key::Enter],
    ];
    let filtered = press_and_respond(after_one_minute(COLORS), &keys.concat());
    insta::assert_snapshot!("agents_filtered", render(&filtered, 80, 24));
    let far = press_and_respond(
        filtered,
        &[vec![Key::PageDown; 7], vec![Key::Up, Key::Enter]].concat(),
    );
    insta::assert_snapshot!("agents_followed", render(&far, 80, 24));
    insta::assert_snapshot!("agents_in_words", render(&far, 40, 12));
    // Escape first stops following the agent, and then clears the filter.
    let all = press_and_respond(far, &[Key::Escape, Key::Escape]);
    let output = render(&all, 80, 24);
    assert!(output.contains("─ Agents: 300 ─"), "{output}");
    assert!(!output.contains("Events of"), "{output}");
}

// The selection is visible anywhere in a long list, and only part of the list is requested.
#[test]
fn selected_agent_is_always_visible() {
    let mut screen = press_and_respond(after_one_minute(COLORS), &char_keys("4"));
    for (key, times) in [
        (Key::Down, 150),
        (Key::PageDown, 40),
        (Key::Up, 7),
        (Key::Home, 1),
    ] {
        for _ in 0..times {
            screen = press_and_respond(screen, &[key]);
            for (width, height) in [(80, 24), (200, 60), (40, 12)] {
                let output = render(&screen, width, height);
                assert_eq!(output.matches(" > nodes-").count(), 1, "{output}");
            }
            assert!(screen.agents_query().unwrap().rows <= 200);
        }
    }
    assert_eq!(
        press_and_respond(screen, &char_keys("1")).agents_query(),
        None
    );
}

#[test]
fn filter_input_is_not_interpreted_as_commands() {
    let mut screen = press_and_respond(after_one_minute(COLORS), &char_keys("4/"));
    for char in "qQsfp?1".chars() {
        assert_eq!(screen.press(Key::Char(char)), None, "{char}");
    }
    assert_eq!(screen.agents_query().unwrap().filter, "qQsfp?1");
    assert_eq!(screen.press(Key::Enter), None);
    assert_eq!(screen.press(Key::Char('s')), Some(UserCommand::SnapshotNow));
    assert_eq!(screen.press(Key::Char('q')), Some(UserCommand::Quit));
}

#[test]
fn help_overlays_view() {
    insta::assert_snapshot!(render(&press_keys(after_one_minute(COLORS), "?"), 80, 24));
}

#[test]
fn ascii_mode() {
    let theme = Theme {
        color: true,
        ascii: true,
    };
    insta::assert_snapshot!(render(&after_one_minute(theme), 80, 24));
}

#[test]
fn empty_screen() {
    insta::assert_snapshot!(render(&Screen::new(COLORS), 80, 24));
}

#[test]
fn tab_cycles_through_views() {
    let title = |screen: &Screen| render(screen, 80, 24).lines().next().unwrap().to_owned();
    let mut screen = after_one_minute(COLORS);
    for name in [
        "2 Endpoints",
        "3 Timeline",
        "4 Agents",
        "5 Generator",
        "6 Log",
        "1 Overview",
    ] {
        screen.press(Key::Tab);
        assert!(title(&screen).contains(&format!("[{name}]")), "{name}");
    }
    screen.press(Key::BackTab);
    assert!(title(&screen).contains("[6 Log]"));
    // There is no seventh view.
    for key in ['7', '0', 'x'] {
        screen.press(Key::Char(key));
        assert!(title(&screen).contains("[6 Log]"), "{key}");
    }
}

#[test]
fn keys_return_commands() {
    let mut screen = after_one_minute(COLORS);
    let rows = [
        ('q', UserCommand::Quit),
        ('Q', UserCommand::QuitAtOnce),
        ('s', UserCommand::SnapshotNow),
        ('p', UserCommand::HoldArrivals),
    ];
    screen.update(snapshot_at(10));
    for (key, command) in rows {
        assert_eq!(screen.press(Key::Char(key)), Some(command));
    }
}

#[test]
fn arrivals_can_be_paused_until_all_started() {
    let mut screen = after_one_minute(COLORS);
    let mut held = snapshot_at(10);
    held.arrivals = Arrivals::Held;
    screen.update(held);
    for (width, banner) in [
        (100, "RAMP-UP PAUSED 10 s of 2 min"),
        (80, "RAMP-UP PAUSED 10 s"),
        (40, "PAUSED 10 s of 2 min"),
    ] {
        let output = render(&screen, width, 12);
        assert!(output.contains(banner), "{output}");
    }
    assert_eq!(
        screen.press(Key::Char('p')),
        Some(UserCommand::HoldArrivals)
    );
    // Once all agents have started, the key shows a message and returns no command.
    screen.update(snapshot_at(60));
    assert_eq!(screen.press(Key::Char('p')), None);
    let output = render(&screen, 80, 24);
    assert!(output.contains(" all agents have started; "), "{output}");
    assert!(!output.contains("PAUSED"), "{output}");
}

#[test]
fn message_is_shown_in_every_view_until_next_key() {
    for view in "123456".chars() {
        let mut screen = press_keys(after_one_minute(COLORS), &view.to_string());
        screen.show_message("snapshot-60s.json is in out");
        for (width, height) in [(80, 24), (40, 12)] {
            let output = render(&screen, width, height);
            let bottom = output.lines().last().unwrap();
            assert_eq!(bottom, " snapshot-60s.json is in out", "{output}");
        }
        // The message disappears after a few seconds or on the next key.
        let bottom = |screen: &Screen| render(screen, 80, 24).lines().last().unwrap().to_owned();
        let another = press_keys(screen.clone(), "f");
        assert!(bottom(&another).starts_with(" 1-6 Tab "));
        (61..=70).for_each(|at| screen.update(snapshot_at(at)));
        assert!(bottom(&screen).starts_with(" 1-6 Tab "));
    }
}

#[test]
fn idle_endpoint_shows_dashes() {
    let mut screen = after_one_minute(COLORS);
    for narrow in [80, 40] {
        let output = render(&press_keys(screen.clone(), "2"), narrow, 24);
        let enroll = output
            .lines()
            .find(|row| row.starts_with(" enroll "))
            .unwrap();
        assert_eq!(enroll.split_whitespace().nth(1), Some("-"), "{output}");
    }
    // A second without scheduled requests has no lateness either.
    let mut idle = snapshot_at(61);
    idle.lateness = None;
    screen.update(idle);
    let output = render(&press_keys(screen, "5"), 80, 24);
    assert!(output.contains("•p50 -  •p95 -  •p99 -"), "{output}");
}

#[test]
fn findings_follow_the_failures_at_the_end_of_a_replay() {
    let mut screen = Screen::for_replay(COLORS);
    screen.set_findings(&[Finding {
        kind: FindingKind::SlowPart,
        text: "The part \u{1b}[2J`db` of the syncs took 480 ms, and every other part took less than 5 ms.".to_owned(),
        endpoint: None,
        periods: Vec::new(),
        alternative: None,
    }]);
    screen.update(snapshot_at(59));
    assert!(!render(&screen, 80, 40).contains("FINDING"));

    let mut last = snapshot_at(60);
    last.end = Some(RunEnd {
        verdict: Verdict::Fail,
        reason: "too many errors".to_owned(),
    });
    screen.update(last);
    let output = render(&screen, 80, 40);
    let finding = " FINDING slow part: The part `db` of the syncs took 480 ms, and every other part\n   took less than 5 ms.\n";
    let positions = ["\n FAIL ", finding, "\n PASS "].map(|it| output.find(it).expect(&output));
    assert!(positions.is_sorted(), "{output}");
}

#[test]
fn late_generator_is_named_above_every_view() {
    let mut details = results::Dashboard::default();
    details.generator.lateness = Some(Micros::from_ms(2_300));
    details.generator.overload = Some("it dropped requests".to_owned());
    for view in ["1", "2", "3", "4", "5", "6"] {
        let mut screen = press_keys(after_one_minute(COLORS), view);
        screen.set_details(details.clone());
        for (width, height) in [(40, 5), (60, 20), (80, 24), (160, 50)] {
            let output = render(&screen, width, height);
            let second_line = output.lines().nth(1).unwrap().trim();
            assert_eq!(second_line, "OVERLOADED, LATE by 2.3 s", "{output}");
        }
    }
}

#[test]
fn waiting_requests_are_named_above_every_view() {
    let mut in_flight = results::traffic::InFlight::default();
    in_flight.start(Micros::from_seconds(52));
    let mut details = results::Dashboard::default();
    details.generator.lateness = Some(Micros::from_ms(2_300));
    details.waiting = in_flight.waiting(Micros::from_seconds(60));
    for view in ["1", "2", "3", "4", "5", "6"] {
        let mut screen = press_keys(after_one_minute(COLORS), view);
        screen.set_details(details.clone());
        for (width, height) in [(40, 5), (60, 20), (80, 24), (160, 50)] {
            let output = render(&screen, width, height);
            let third_line = output.lines().nth(2).unwrap().trim();
            assert_eq!(third_line, "1 request WAITING for up to 8 s", "{output}");
        }
    }
}

#[test]
fn wrong_responses_are_named_above_every_view_from_their_time_on() {
    use results::Dashboard;
    use results::traffic::{Occurrence, Origin, Sender, SentRecorder, Symptom};

    let mut recorder = SentRecorder::default();
    let name = || AgentName {
        cluster: "c".to_owned(),
        node: "n".to_owned(),
    };
    let occurrence = Occurrence {
        endpoint: Endpoint::Sync,
        origin: Origin::Target,
        symptom: Symptom::FailedCheck {
            name: "etag".to_owned(),
        },
        detail: "",
        sent_at: Micros::ZERO,
    };
    let sender = Sender {
        index: 0,
        name: &name,
    };
    recorder.record_symptom(sender, occurrence);
    let wrong_responses = recorder.wrong_responses();
    let since = |second| Dashboard {
        wrong_responses_over_time: vec![(Micros::from_seconds(second), wrong_responses)],
        ..Dashboard::default()
    };
    let live = Dashboard {
        wrong_responses,
        ..Dashboard::default()
    };
    for (details, is_shown) in [(live, true), (since(60), true), (since(61), false)] {
        for view in ["1", "2", "3", "4", "5", "6"] {
            let mut screen = press_keys(after_one_minute(COLORS), view);
            screen.set_details(details.clone());
            for (width, height) in [(40, 5), (60, 20), (80, 24), (160, 50)] {
                let output = render(&screen, width, height);
                let second_line = output.lines().nth(1).unwrap().trim();
                assert_eq!(second_line == "1 FAILED check so far", is_shown, "{output}");
            }
        }
    }
}

#[test]
fn endpoints_show_whole_run_times_and_bytes() {
    let mut details = results::Dashboard::default();
    for us in [400, 800, 800, 1_500] {
        details.responses[Endpoint::Sync].record(Micros(us));
        details.traffic.record(Endpoint::Sync, 2_048, 512);
    }
    let mut screen = press_keys(after_one_minute(COLORS), "2");
    screen.set_details(details);
    insta::assert_snapshot!(render(&screen, 80, 34));
}

#[test]
fn overview_charts_versions_and_clock_offsets_that_vary() {
    use results::Dashboard;
    use results::population::ClockOffset;

    let mut details = Dashboard::default();
    for second in 0..40 {
        details.composition.change_version(0, None, "1.4.0");
        details
            .composition
            .change_clock(0, None, ClockOffset::of(0));
        if second >= 10 {
            details
                .composition
                .change_version(second, Some("1.4.0"), "1.5.0");
        }
    }
    let mut screen = after_one_minute(COLORS);
    screen.set_details(details.clone());
    insta::assert_snapshot!("versions_at_80x24", render(&screen, 80, 24));
    for (width, height) in [(50, 60), (80, 24), (160, 50)] {
        let output = render(&screen, width, height);
        assert!(
            words(&output).contains("version 1.4.0 10")
                && words(&output).contains("version 1.5.0 30")
                && !output.contains("clock "),
            "{output}"
        );
    }
    details
        .composition
        .change_clock(30, Some(ClockOffset::of(0)), ClockOffset::of(90));
    screen.set_details(details);
    insta::assert_snapshot!(render(&screen, 120, 44));
}

/// Splits a rendered screen into words and numbers.
fn words_of(output: &str) -> Vec<&str> {
    output.split([' ', '\n', ',', '•', '│', '┤']).collect()
}

// A column is either shown in full or omitted.
#[test]
fn numbers_are_never_truncated() {
    let full: Vec<String> = "12345"
        .chars()
        .map(|view| {
            render(
                &press_and_respond(after_one_minute(COLORS), &char_keys(&view.to_string())),
                250,
                80,
            )
        })
        .collect();
    for width in 20..120 {
        for (view, full) in "12345".chars().zip(&full) {
            let mut screen =
                press_and_respond(after_one_minute(COLORS), &char_keys(&view.to_string()));
            // Check every page.
            for _ in 0..8 {
                let output = render(&screen, width, 12);
                let body: Vec<&str> = output.lines().skip(1).take(10).collect();
                let body = body.join("\n");
                let is_number = |word: &&str| {
                    word.len() > 1 && word.chars().all(|c| c.is_ascii_digit() || c == '.')
                };
                let known = words_of(full);
                for number in words_of(&body).into_iter().filter(is_number) {
                    let is_count = body.contains("more lines: Down") || body.contains(" more");
                    assert!(
                        known.contains(&number) || is_count && number.len() < 3,
                        "{width} {view}: {number} is not in\n{full}\n{output}"
                    );
                }
                screen.press(Key::PageDown);
            }
        }
    }
}

// A table that is too wide drops whole columns, but never the total.
#[test]
fn tables_show_only_whole_columns() {
    for width in 30..120 {
        let requests = render(&press_keys(after_one_minute(COLORS), "2"), width, 24);
        let names = requests.lines().nth(2).unwrap();
        assert!(names.ends_with(" all"), "{width}: {requests}");
        let agents = render(
            &press_and_respond(after_one_minute(COLORS), &char_keys("4")),
            width,
            24,
        );
        for row in agents.lines().skip(2).take(20) {
            assert!(!row.contains('…'), "{width}: {agents}");
        }
    }
    let narrow = render(&press_keys(after_one_minute(COLORS), "2"), 40, 24);
    assert!(
        narrow.contains("Requests so far, 1 of 4 endpoints"),
        "{narrow}"
    );
}

#[test]
fn overflowing_content_scrolls() {
    for (view, last) in [
        ("1", "no identity twice"),
        ("2", " manifest"),
        ("3", "no identity twice"),
    ] {
        let mut screen = press_keys(after_one_minute(COLORS), view);
        let first = render(&screen, 40, 12);
        assert!(first.contains("more lines: Down"), "{first}");
        screen.press(Key::End);
        let end = render(&screen, 40, 12);
        assert!(end.contains(last) && !end.contains("more lines"), "{end}");
        // The scroll position is clamped at the end, so a single key scrolls back.
        screen.press(Key::Up);
        assert_ne!(render(&screen, 40, 12), end);
        screen.press(Key::Home);
        assert_eq!(render(&screen, 40, 12), first);
    }
}

#[test]
fn timeline_shows_completed_and_pending_steps() {
    let render_with = |change: &dyn Fn(&mut Snapshot)| {
        let mut screen = press_keys(after_one_minute(COLORS), "3");
        let mut next = snapshot_at(60);
        change(&mut next);
        screen.update(next);
        render(&screen, 80, 24)
    };
    let finished = render_with(&|next| {
        next.end = Some(RunEnd {
            verdict: Verdict::Aborted,
            reason: "interrupted".to_owned(),
        });
    });
    assert!(
        finished.contains("not reached") && !finished.contains(" in 15 s"),
        "{finished}"
    );
    // A step is pending before its time, in a replay too.
    let before = render_with(&|next| next.at = Micros::from_seconds(30));
    assert!(
        before.contains("1 of 3 begun, the next in 15 s"),
        "{before}"
    );
    let skipped = render_with(&|next| {
        let skipped_steps = timeline().into_iter().map(|step| Step {
            became: StepStatus::LeftOut,
            ..step
        });
        next.timeline = skipped_steps.collect();
    });
    assert!(
        skipped.contains("Timeline: skipped, the target cannot perform it"),
        "{skipped}"
    );
    let none = render_with(&|next| next.timeline = Vec::new().into());
    assert!(none.contains("This scenario has no timeline"), "{none}");
}

// While the help is open, neither the view nor the replay receives keys.
#[test]
fn open_help_consumes_keys() {
    let mut screen = press_keys(after_one_minute(COLORS), "6?");
    let first = render(&screen, 40, 12);
    assert!(first.contains("more lines: Down"), "{first}");
    let mut all_pages = first.clone();
    for _ in 0..30 {
        assert_eq!(screen.press(Key::Down), None);
        all_pages += &render(&screen, 40, 12);
    }
    for key in ["1 to 6", "pause or resume", "stop immediately", "any key"] {
        assert!(all_pages.contains(key), "{key}: {all_pages}");
    }
    assert_eq!(screen.press(Key::Home), None);
    assert_eq!(render(&screen, 40, 12), first);
    for key in [Key::Char('q'), Key::Char(' '), Key::Left] {
        let mut replay = Screen::for_replay(COLORS);
        replay.press(Key::Char('?'));
        assert_eq!(replay.press(key), None, "{key:?}");
        let again = replay.press(key);
        assert!(
            again.is_some(),
            "{key:?}: the first key should have closed the help"
        );
    }
}

// The log belongs to the end of the run, and must not appear in its first second.
#[test]
fn replay_shows_log_only_at_end() {
    let mut replay = Screen::for_replay(COLORS);
    replay.log("FAIL all agents are enrolled: 9 of 10");
    replay.press(Key::Char('6'));
    replay.update(Snapshot::default());
    assert!(!render(&replay, 80, 24).contains("9 of 10"));
    replay.update(Snapshot {
        end: Some(RunEnd {
            verdict: Verdict::Fail,
            reason: String::new(),
        }),
        ..Snapshot::default()
    });
    assert!(render(&replay, 80, 24).contains("9 of 10"));
}

#[test]
fn long_log_lines_are_wrapped() {
    let mut screen = Screen::new(COLORS);
    let long = "WARN a line that does not end where the terminal does, at /a/path/without/any/blank/in/it/at/all/to.json";
    screen.log(long);
    screen.press(Key::Char('6'));
    for width in [80, 40, 20] {
        let output = render(&screen, width, 24);
        let all: String = output.split_whitespace().collect();
        let expected: String = long.split_whitespace().collect();
        assert!(all.contains(&expected), "{output}");
    }
}

#[test]
fn filters_revoked_agents_and_shows_clusters_when_wide() {
    let revoked = press_and_respond(after_one_minute(COLORS), &char_keys("4/revoked"));
    let output = render(&revoked, 80, 24);
    assert!(output.contains("Agents: 30 with /revoked_"), "{output}");
    assert!(output.contains("nodes-8     revoked"), "{output}");
    assert!(!output.contains("clu_nodes-8"), "{output}");
    let wide = render(&revoked, 120, 24);
    assert!(wide.contains("clu_nodes-8"), "{wide}");
}

// The displayed list is stale, so following must wait for the list with the new filter.
#[test]
fn follow_waits_for_filtered_list() {
    let mut screen = press_and_respond(after_one_minute(COLORS), &char_keys("4"));
    for key in [char_keys("/des-300"), vec![Key::Enter, Key::Enter]].concat() {
        screen.press(key);
    }
    let output = render(&screen, 80, 24);
    assert!(output.contains("Agents: - with /des-300"), "{output}");
    assert_eq!(screen.agents_query().unwrap().followed, None);
    let mut next = snapshot_at(61);
    next.agents_shown = screen.agents_query().as_ref().map(agents_response);
    screen.update(next);
    assert_eq!(
        screen.agents_query().unwrap().followed.unwrap().node,
        "nodes-300"
    );
}

#[test]
fn frozen_screen_ignores_updates_until_unfrozen() {
    let mut screen = press_keys(after_one_minute(COLORS), "f");
    let frozen = render(&screen, 80, 24);
    assert!(frozen.contains("FROZEN 60 s of 2 min"), "{frozen}");
    screen.update(snapshot_at(61));
    assert_eq!(render(&screen, 80, 24), frozen);
    // Other views show the same frozen snapshot.
    let endpoints = render(&press_keys(screen.clone(), "2"), 80, 24);
    assert!(endpoints.contains("[2 Endpoints]") && endpoints.contains(" 60 s of 2 min"));
    let thawed = render(&press_keys(screen, "f"), 80, 24);
    assert!(thawed.contains(" 61 s of 2 min") && !thawed.contains("FROZEN"));
}

#[test]
fn next_key_closes_help() {
    let screen = press_keys(after_one_minute(COLORS), "?");
    for key in ["?", "1"] {
        let text = render(&press_keys(screen.clone(), key), 80, 24);
        assert!(
            !text.contains("─ Keys ─") && text.contains("Fleet:"),
            "{text}"
        );
    }
}

#[test]
fn ending_run_shows_status() {
    let mut screen = after_one_minute(COLORS);
    screen.set_ending();
    assert!(render(&screen, 80, 24).contains("ENDING 60 s of 2 min"));
}

#[test]
fn log_scrolls_by_line_and_page() {
    let mut screen = Screen::new(COLORS);
    for line in 0..1_100 {
        screen.log(&format!("line {line}"));
    }
    screen.press(Key::Char('6'));
    let newest = |screen: &Screen| {
        let text = render(screen, 80, 24);
        let lines: Vec<&str> = text.lines().collect();
        lines[22].to_owned()
    };
    assert_eq!(newest(&screen), "line 1099");
    screen.press(Key::Up);
    screen.press(Key::PageUp);
    assert_eq!(newest(&screen), "line 1088");
    screen.press(Key::PageDown);
    assert_eq!(newest(&screen), "line 1098");
    for _ in 0..200 {
        screen.press(Key::PageUp);
    }
    // The log keeps the last thousand lines.
    assert!(render(&screen, 80, 24).contains("line 100\n"));
}

/// A snapshot with the largest possible values.
fn huge() -> Snapshot {
    let mut huge = snapshot_at(35);
    let most = Micros(u64::MAX);
    huge.at = most;
    huge.duration = most;
    huge.agents = u64::MAX;
    for (_, count) in huge.gauges.iter_mut() {
        *count = u64::MAX;
    }
    for (_, rate) in huge.last_second.iter_mut() {
        rate.planned = u64::MAX / 8;
        rate.successes = Some(u64::MAX / 8);
        rate.response = percentiles(u64::MAX, u64::MAX, u64::MAX);
        rate.service = rate.response;
    }
    huge.generator = Some(GeneratorUsage {
        processes: u64::MAX,
        cpu_share: f64::INFINITY,
        rss_bytes: u64::MAX,
        files: u64::MAX,
        files_limit: u64::MAX,
    });
    for number in 0..50 {
        let text = format!("expectation {number} 漢字 é … \u{1f680}");
        huge.judgements
            .push(evaluation(&text, Verdict::NoData, None));
    }
    huge
}

fn with_fault_dialog() -> Screen {
    let mut screen = after_one_minute(COLORS);
    let choices = [("outage", "refuse"), ("delay", "delay=2s")].map(|(label, text)| FaultChoice {
        label,
        text: text.to_owned(),
    });
    screen.offer_faults(Ok(choices.into()));
    press_keys(screen, "i")
}

#[test]
fn typing_extends_or_replaces_the_chosen_fault() {
    for (keys, expected) in [
        ("\r", "refuse"),
        ("\x1b[A,share=5%\r", "delay=2s,share=5%"),
        ("\t\x7f\x7f9s\r", "delay=9s"),
        ("Qqe\r", "Qqe"),
        ("503\t\t\r", "refuse"),
    ] {
        let mut screen = with_fault_dialog();
        for key in tui::KeyDecoder::default().read(keys.as_bytes()) {
            assert_eq!(screen.press(key), None);
        }
        let request = FaultRequest::Inject(expected.to_owned());
        assert_eq!(screen.take_fault_request(), Some(request));
    }
}

#[test]
fn fault_dialog_shows_its_text_at_every_size_and_a_long_error_at_80x24() {
    let mut screen = press_keys(with_fault_dialog(), "503");
    let message = "a long error ".repeat(50) + "remedy";
    screen.describe_fault(Err(InjectionError::Rejected(message)));
    let output = render(&screen, 80, 24);
    assert!(output.contains("outage") && output.contains("remedy"));
    for (width, height) in [(22, 5), (40, 12), (60, 20), (200, 60)] {
        assert!(render(&screen, width, height).contains("503_"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn every_size_respects_theme(
        width in 1..=250_u16,
        height in 1..=80_u16,
        keys in "[1-5f?s]{0,3}",
        seconds in prop::sample::select(vec![0_u64, 1, 2, 60]),
        is_huge in any::<bool>(),
        color in any::<bool>(),
        ascii in any::<bool>(),
    ) {
        let mut screen = Screen::new(Theme { color, ascii });
        screen.set_faults(faults());
        for at in 1..=seconds {
            screen.update(snapshot_at(at));
        }
        if is_huge {
            screen.update(huge());
            screen.log("漢字 \u{1f680} a line that is wider than it is long: 漢字漢字漢字漢字漢字漢字漢字漢字漢字");
        }
        for key in keys.chars() {
            screen.press(Key::Char(key));
        }
        let buffer = render_buffer(&screen, width, height);
        for cell in buffer.content() {
            if ascii {
                prop_assert!(cell.symbol().bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{cell:?}");
            }
            if !color {
                prop_assert_eq!((cell.fg, cell.bg), (Color::Reset, Color::Reset));
            }
        }
        // The key hints are always shown, if only in their shortest form.
        if width >= 20 && height >= 5 {
            let bottom: String = buffer.content()[usize::from(width) * usize::from(height - 1)..]
                .iter()
                .map(|cell| cell.symbol())
                .collect();
            prop_assert!(bottom.starts_with(" 1-6 Tab "), "{bottom}");
        }
    }
}
