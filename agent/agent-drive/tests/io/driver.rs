//! Tests the driver's concurrency and cancellation with a scripted machine and a fake world, in
//! paused time.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::future::Future;
use std::sync::{Arc, Mutex};

use agent_core::journal::{Journal, Ledger, Recorded, StepRecord, Work};
use agent_core::machine::{
    Action, Call, Deadline, Evidence, FieldPath, Input, LeaseFailure, LogLine, Machine,
    StoreFailure, TaskFailure, Ticket, Unopenable, Unreachable, Wake, WakeReason,
};
use agent_core::pbx::durable::EnrollStep;
use agent_core::port::{Clock, Host, Portal, Store, Watch};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now};
use agent_drive::{Driver, ExitReason, SystemClock, World};
use protocol::seal::Sealed;

/// An action that the scripted machine takes in response to an event.
#[derive(Debug, Clone, Copy)]
enum Step {
    Call(u64),
    Store,
    Perform {
        cost_ms: u64,
        deadline_ms: u64,
        lines: &'static [&'static str],
    },
    Probe,
    Observe,
    Open,
    Lease {
        cost_ms: u64,
        deadline_ms: u64,
    },
    WakeAt(u64),
}

/// Maps an event's description to the machine's actions.
type Plan = fn(&str) -> &'static [Step];

#[derive(Debug)]
struct ScriptedMachine {
    plan: Plan,
    journal: Journal<Disk>,
    actions: std::collections::VecDeque<Action<ScriptedMachine>>,
    wake: Option<Wake>,
    tickets: u32,
}

/// Stored state that reports every step as recorded.
#[derive(Debug, Clone, PartialEq)]
struct Disk(u32);

impl Ledger for Disk {
    type Work = Work;

    fn holds(&self, _: &StepRecord) -> bool {
        true
    }
}

#[derive(Debug, Clone)]
struct Task {
    cost_ms: u64,
    lines: &'static [&'static str],
}

impl Machine for ScriptedMachine {
    type Durable = Disk;
    type Facts = Plan;
    type Observation = ();
    type Request = u64;
    type Reply = u64;
    type Task = Task;
    type Work = Work;
    type Done = ();
    type LeaseCall = u64;
    type LeaseReply = ();

    fn boot(durable: Arc<Disk>, plan: Plan, _: Seed, now: Now) -> Self {
        let mut machine = ScriptedMachine {
            plan,
            journal: Journal::boot(durable),
            actions: Default::default(),
            wake: None,
            tickets: 0,
        };
        machine.on("boot", now);
        machine
    }

    fn handle(&mut self, input: Input<Self>, now: Now) {
        if let Input::Stored(ticket, stored) = &input {
            self.journal.written(*ticket, stored.clone());
        }
        if matches!(input, Input::Tick) {
            self.wake = None;
        }
        let event = describe(&input);
        self.on(&event, now);
    }

    fn poll_action(&mut self) -> Option<Action<Self>> {
        self.actions.pop_front()
    }

    fn poll_wake(&self) -> Option<Wake> {
        self.wake
    }
}

impl ScriptedMachine {
    fn on(&mut self, event: &str, now: Now) {
        for step in (self.plan)(event) {
            self.tickets += 1;
            let ticket = Ticket(self.tickets);
            let record = StepRecord {
                work: Work::Enrollment {
                    step: EnrollStep::MakeKeys,
                },
                attempt: 1,
            };
            let action = match *step {
                Step::Call(request) => Action::Call(
                    ticket,
                    Call {
                        request,
                        stamp: None,
                        intended: now.monotonic,
                    },
                ),
                Step::Store => {
                    self.journal.change().0 += 1;
                    Action::Store(ticket, self.journal.write(ticket).unwrap())
                }
                Step::Perform {
                    cost_ms,
                    deadline_ms,
                    lines,
                } => Action::Perform(
                    ticket,
                    self.journal
                        .recorded(record, Task { cost_ms, lines })
                        .unwrap(),
                    Deadline(Monotonic::from_ms(deadline_ms)),
                ),
                Step::Probe => {
                    let task = Task {
                        cost_ms: 1,
                        lines: &[],
                    };
                    Action::Probe(ticket, self.journal.recorded(record, task).unwrap())
                }
                Step::Observe => Action::Observe(ticket),
                Step::Open => Action::Open(ticket, Vec::new()),
                Step::Lease {
                    cost_ms,
                    deadline_ms,
                } => {
                    let deadline = Deadline(Monotonic::from_ms(deadline_ms));
                    Action::Lease(ticket, cost_ms, deadline)
                }
                Step::WakeAt(ms) => {
                    self.wake = Some(Wake {
                        at: Monotonic::from_ms(ms),
                        why: WakeReason::SyncDue,
                    });
                    continue;
                }
            };
            self.actions.push_back(action);
        }
    }
}

fn describe(input: &Input<ScriptedMachine>) -> String {
    match input {
        Input::Tick => "tick".to_owned(),
        Input::Observed(..) => "observed".to_owned(),
        Input::Reply(_, Ok(reply)) => format!("replied {reply}"),
        Input::Reply(_, Err(unreachable)) => format!("unreachable: {unreachable}"),
        Input::Stored(_, Ok(())) => "stored".to_owned(),
        Input::Stored(_, Err(failure)) => format!("not stored: {failure}"),
        Input::Opened(..) => "opened".to_owned(),
        Input::Progress(_, lines) => {
            let lines: Vec<_> = lines.iter().map(LogLine::as_str).collect();
            format!("log {}", lines.join(" "))
        }
        Input::Performed(_, Ok(())) => "performed".to_owned(),
        Input::Performed(_, Err(failure)) => {
            let lines: Vec<_> = failure.log_tail.iter().map(LogLine::as_str).collect();
            format!("not performed: {failure} [{}]", lines.join(" "))
        }
        Input::Probed(..) => "probed".to_owned(),
        Input::Leased(_, Ok(())) => "leased".to_owned(),
        Input::Leased(_, Err(failure)) => format!("not leased: {failure}"),
    }
}

/// A world in which each operation takes the number of milliseconds that it specifies.
#[derive(Clone)]
struct FakeWorld {
    clock: SystemClock,
    disk: Arc<Mutex<u32>>,
    trace: Arc<Mutex<Vec<String>>>,
}

impl FakeWorld {
    fn new() -> Self {
        FakeWorld {
            clock: SystemClock::start(),
            disk: Arc::default(),
            trace: Arc::default(),
        }
    }

    async fn sleep_ms(&self, ms: u64) {
        let until = self.clock.now().monotonic.plus_ms(ms);
        self.clock.sleep_until(until).await;
    }

    fn record(&self, now: Now, event: &str) {
        let line = format!("{} {event}", now.monotonic.as_ms());
        self.trace.lock().unwrap().push(line);
    }

    fn world(&self) -> World<Self, Self, Self, SystemClock, Self> {
        World {
            portal: self.clone(),
            host: self.clone(),
            store: self.clone(),
            clock: self.clock,
            watch: self.clone(),
        }
    }

    fn trace(&self) -> Vec<String> {
        self.trace.lock().unwrap().clone()
    }
}

impl Portal<ScriptedMachine> for FakeWorld {
    /// The request value is the response delay in milliseconds.
    async fn call(&mut self, call: Call<u64>) -> Result<u64, Unreachable> {
        self.sleep_ms(call.request).await;
        Ok(call.request)
    }
}

impl Host<ScriptedMachine> for FakeWorld {
    async fn observe(&self) {
        self.sleep_ms(2).await;
    }

    async fn open(&self, _: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        Ok(())
    }

    async fn perform(
        &self,
        task: &Recorded<Task>,
        mut lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<(), TaskFailure> {
        for line in task.lines {
            lines(vec![LogLine::new(*line)]);
        }
        self.sleep_ms(task.cost_ms).await;
        Ok(())
    }

    async fn probe(&self, _: &Recorded<Task>) -> Evidence<()> {
        Evidence::NotStarted
    }

    async fn lease(&self, cost_ms: u64) -> Result<(), LeaseFailure> {
        self.sleep_ms(cost_ms).await;
        Ok(())
    }
}

impl Store<ScriptedMachine> for FakeWorld {
    async fn store(&mut self, durable: Arc<Disk>) -> Result<(), StoreFailure> {
        self.sleep_ms(5).await;
        *self.disk.lock().unwrap() = durable.0;
        Ok(())
    }
}

impl Watch<ScriptedMachine> for FakeWorld {
    fn boot(&mut self, now: Now, durable: &Disk) {
        self.record(now, &format!("boot from {}", durable.0));
    }

    fn input(&mut self, now: Now, input: &Input<ScriptedMachine>) {
        self.record(now, &describe(input));
    }
}

/// Runs the plan until `stop_ms` in a spawned task, as a fleet does.
async fn run(world: &FakeWorld, plan: Plan, stop_ms: u64) -> Vec<String> {
    let driver = Driver::boot(Arc::new(Disk(0)), plan, Seed(1), world.world());
    let clock = world.clock;
    let stop = async move { clock.sleep_until(Monotonic::from_ms(stop_ms)).await };
    tokio::spawn(driver.run(stop)).await.unwrap();
    world.trace()
}

#[tokio::test(start_paused = true)]
async fn sync_continues_while_task_runs() {
    let plan: Plan = |event| match event {
        "boot" => &[
            Step::Perform {
                cost_ms: 100,
                deadline_ms: 1_000,
                lines: &["a", "b"],
            },
            Step::Observe,
        ],
        "observed" => &[Step::Call(20)],
        "replied 20" => &[Step::Store, Step::Open],
        "stored" => &[Step::WakeAt(60)],
        "tick" => &[Step::Call(30)],
        _ => &[],
    };
    assert_eq!(
        run(&FakeWorld::new(), plan, 200).await,
        [
            "0 boot from 0",
            "0 log a b",
            "2 observed",
            "22 replied 20",
            "22 opened",
            "27 stored",
            "60 tick",
            "90 replied 30",
            "100 performed",
        ]
    );
}

// rule SYNC-6: the leader renews its Lease during a long task, and learns of a failed renewal by
// the deadline.
#[tokio::test(start_paused = true)]
async fn sync_6_lease_is_renewed_during_task_and_times_out() {
    let plan: Plan = |event| match event {
        "boot" => &[
            Step::Perform {
                cost_ms: 100,
                deadline_ms: 1_000,
                lines: &[],
            },
            Step::Lease {
                cost_ms: 30,
                deadline_ms: 50,
            },
        ],
        "leased" => &[Step::Lease {
            cost_ms: 30,
            deadline_ms: 50,
        }],
        _ => &[],
    };
    assert_eq!(
        run(&FakeWorld::new(), plan, 200).await,
        [
            "0 boot from 0",
            "30 leased",
            "50 not leased: the request timed out",
            "100 performed",
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn actions_of_one_kind_run_serially() {
    let plan: Plan = |event| match event {
        "boot" => &[
            Step::Call(10),
            Step::Call(11),
            Step::Perform {
                cost_ms: 7,
                deadline_ms: 1_000,
                lines: &[],
            },
            Step::Probe,
        ],
        _ => &[],
    };
    assert_eq!(
        run(&FakeWorld::new(), plan, 100).await,
        [
            "0 boot from 0",
            "7 performed",
            "7 probed",
            "10 replied 10",
            "21 replied 11"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn timed_out_task_is_cancelled_and_keeps_its_log() {
    let plan: Plan = |event| match event {
        "boot" => &[Step::Perform {
            cost_ms: 500,
            deadline_ms: 50,
            lines: &["begun"],
        }],
        _ => &[],
    };
    assert_eq!(
        run(&FakeWorld::new(), plan, 1_000).await,
        [
            "0 boot from 0",
            "0 log begun",
            "50 not performed: the task timed out and was cancelled [begun]",
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn timer_follows_changed_wake_time() {
    let plan: Plan = |event| match event {
        "boot" => &[Step::WakeAt(1_000), Step::Call(10)],
        "replied 10" => &[Step::WakeAt(40), Step::Call(20)],
        "tick" => &[],
        "replied 20" => &[Step::WakeAt(60)],
        _ => &[],
    };
    assert_eq!(
        run(&FakeWorld::new(), plan, 100).await,
        ["0 boot from 0", "10 replied 10", "30 replied 20", "60 tick"]
    );
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_call_in_flight_and_stores_its_result() {
    let plan: Plan = |event| match event {
        "boot" => &[
            Step::Call(100),
            Step::Perform {
                cost_ms: 90,
                deadline_ms: 1_000,
                lines: &[],
            },
        ],
        "replied 100" => &[Step::Call(1), Step::Store],
        _ => &[Step::Call(1)],
    };
    let world = FakeWorld::new();
    assert_eq!(
        run(&world, plan, 50).await,
        ["0 boot from 0", "100 replied 100", "105 stored"]
    );
    assert_eq!(*world.disk.lock().unwrap(), 1);
}

// A portal that accepts a request and never responds must not block stopping the service.
#[tokio::test(start_paused = true)]
async fn run_until_waits_five_seconds_for_last_response() {
    for (response_ms, ends_ms) in [(3_000, 3_000), (30_000, 6_000)] {
        let plan: Plan = match response_ms {
            3_000 => |event| {
                if event == "boot" {
                    &[Step::Call(3_000)]
                } else {
                    &[]
                }
            },
            _ => |event| {
                if event == "boot" {
                    &[Step::Call(30_000)]
                } else {
                    &[]
                }
            },
        };
        let world = FakeWorld::new();
        let driver = Driver::boot(Arc::new(Disk(0)), plan, Seed(1), world.world());
        let clock = world.clock;
        let run = driver.run_until(clock.sleep_until(Monotonic::from_ms(1_000)));
        assert_eq!(run.await, ExitReason::Stopped);
        assert_eq!(clock.now().monotonic.as_ms(), ends_ms);
    }
}

// A crash drops the future. The next boot starts from the stored state.
#[tokio::test(start_paused = true)]
async fn crash_loses_unfinished_write() {
    let plan: Plan = |event| match event {
        "boot" => &[Step::Store],
        _ => &[],
    };
    for (crash_ms, on_disk) in [(4, 0), (6, 1)] {
        let world = FakeWorld::new();
        let driver = Driver::boot(Arc::new(Disk(0)), plan, Seed(1), world.world());
        let running = tokio::spawn(driver.run(std::future::pending()));
        world.sleep_ms(crash_ms).await;
        running.abort();
        assert!(running.await.unwrap_err().is_cancelled());
        assert_eq!(*world.disk.lock().unwrap(), on_disk, "after {crash_ms} ms");
    }
}

/// A fleet spawns drivers on a multi-threaded runtime.
#[test]
fn driver_future_is_send() {
    fn assert_send(_: &(impl Future + Send)) {}
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let _guard = runtime.enter();
    let plan: Plan = |_| &[];
    assert_send(
        &Driver::boot(Arc::new(Disk(0)), plan, Seed(1), FakeWorld::new().world())
            .run(std::future::pending()),
    );
}
