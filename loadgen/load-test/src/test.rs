//! A scenario with its adjustments, and its runs.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, thread};

use fleet::live::run::{PreparedRun, prepare_run};
use fleet::setup::options::Options;
use fleet::setup::step_commands::StepCommands;
use fleet::virtual_time::{self, Processors, Progress, simulate_scenario};
use fleet_cli::options::in_process_options;
use fleet_sim::simulation::Wire;
use protocol::client::HttpClient;
use results::run::Unavailable;
use scenario::RunSpec;
use scenario::{DurationAdvice, Parameters, Ramp, Scenario, Tempo, ValidationErrors};

use crate::{Error, ErrorKind, Outcome, Target};

const NAME: &str = env!("CARGO_PKG_NAME");
const VERSION: &str = env!("CARGO_PKG_VERSION");

type Parser = fn(&str, &str, RunSpec) -> Result<Scenario, ValidationErrors>;

/// A scenario and its adjustments. Both are validated when a run starts, because an adjustment can
/// make a scenario valid or invalid.
#[derive(Clone)]
#[must_use]
pub struct LoadTest {
    /// The name in error messages.
    source: String,
    text: String,
    spec: RunSpec,
    ramp: Option<Duration>,
    tempo: Option<f64>,
    declarations: Option<PathBuf>,
    step_commands: BTreeMap<String, String>,
    aborts_on_failure: bool,
}

impl LoadTest {
    /// The names that [`shipped`](Self::shipped) accepts.
    ///
    /// ```
    /// assert!(load_test::LoadTest::shipped_names().any(|name| name == "steady"));
    /// ```
    pub fn shipped_names() -> impl Iterator<Item = &'static str> {
        scenario::shipped::shipped()
            .iter()
            .map(|scenario| scenario.name)
    }

    /// Loads a scenario of `loadgen list`.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("portal-outage")?;
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn shipped(name: &str) -> Result<Self, Error> {
        let scenario = scenario::shipped::find(name).map_err(Error::input)?;
        Ok(Self::named(name.to_owned(), scenario.text.to_owned()))
    }

    /// Reads a scenario file.
    ///
    /// ```no_run
    /// let test = load_test::LoadTest::from_file("tests/outage.toml")?;
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, Error> {
        let source = path.as_ref().display().to_string();
        match fleet_cli::read::read_file(path.as_ref(), "a scenario file") {
            Ok(text) => Ok(Self::named(source, text)),
            Err(reason) => Err(Error::input(format!("{source}: {reason}"))),
        }
    }

    /// Takes a scenario in TOML.
    ///
    /// ```
    /// let test = load_test::LoadTest::from_toml(r#"
    ///     name = "small"
    ///     duration = "5m"
    ///     population = [{ name = "nodes", count = 3 }]
    ///     expect = [{ enrolled = { exactly = "all" } }]
    /// "#);
    /// test.simulate()?.assert_passed();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn from_toml(text: impl Into<String>) -> Self {
        Self::named("scenario".to_owned(), text.into())
    }

    fn named(source: String, text: String) -> Self {
        Self {
            source,
            text,
            spec: RunSpec::default(),
            ramp: None,
            tempo: None,
            declarations: None,
            step_commands: BTreeMap::new(),
            aborts_on_failure: false,
        }
    }

    /// Sets the total number of agents. Populations keep their proportions.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.agents(100);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn agents(mut self, count: u64) -> Self {
        self.spec.agents = Some(count);
        self
    }

    /// Sets the duration of the run, in whole milliseconds.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let test = load_test::LoadTest::shipped("steady")?.duration(Duration::from_secs(600));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn duration(mut self, duration: Duration) -> Self {
        self.spec.duration = Some(format!("{}ms", duration.as_millis()));
        self
    }

    /// Sets the seed of the random number generator.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.seed(7);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn seed(mut self, seed: u64) -> Self {
        self.spec.seed = Some(seed);
        self
    }

    /// Sets the time in which all agents start, in whole seconds. The warm-up, the timeline and the
    /// end of the run move with it.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let test = load_test::LoadTest::shipped("steady")?.ramp(Duration::from_secs(60));
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn ramp(mut self, ramp: Duration) -> Self {
        self.ramp = Some(ramp);
        self
    }

    /// Scales the agents' intervals, from 0.001 to 1. At 0.1 they sync ten times as often as real
    /// ones.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.tempo(0.1);
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn tempo(mut self, factor: f64) -> Self {
        self.tempo = Some(factor);
        self
    }

    /// Runs the agents at tempo 1, and stretches the scenario's times to match, as
    /// `loadgen run --real-pace` does.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.real_pace();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn real_pace(mut self) -> Self {
        self.spec.real_pace = true;
        self
    }

    /// Makes all agents behave like Go's default HTTP client, as `loadgen run --client go` does. It
    /// has no effect on a simulation.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.go_client();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn go_client(mut self) -> Self {
        self.spec.client = Some(HttpClient::Go);
        self
    }

    /// Reads the portal's expected failures and shared secrets from a file, as
    /// `loadgen run --declarations` does.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.declarations("tests/declarations.toml");
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn declarations(mut self, file: impl Into<PathBuf>) -> Self {
        self.declarations = Some(file.into());
        self
    }

    /// Supplies the shell command for the steps with `do.command = "NAME"`, as
    /// `loadgen run --step-command` does.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("deploy")?.step_command("deploy", "./deploy.sh");
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn step_command(mut self, name: impl Into<String>, command: impl Into<String>) -> Self {
        self.step_commands.insert(name.into(), command.into());
        self
    }

    /// Stops a live run as soon as it can no longer pass.
    ///
    /// ```
    /// let test = load_test::LoadTest::shipped("steady")?.abort_on_failure();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn abort_on_failure(mut self) -> Self {
        self.aborts_on_failure = true;
        self
    }

    /// Runs in virtual time against the mock portal, without a network. A seed always gives the
    /// same run.
    ///
    /// ```
    /// let outcome = load_test::LoadTest::shipped("steady")?.agents(10).simulate()?;
    /// outcome.assert_passed();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn simulate(&self) -> Result<Outcome, Error> {
        let scenario = self.parse(Scenario::parse_with, &Unavailable::new())?;
        let options = virtual_time::Options {
            wire: Wire::Typed,
            processors: Processors::default(),
            trace: None,
            versions: [(NAME.to_owned(), VERSION.to_owned())].into(),
            commit: None,
        };
        let simulated = simulate_scenario(&scenario, &options, &Progress::default())
            .map_err(Error::not_started)?;
        Ok(Outcome::new(simulated.result, simulated.decision))
    }

    /// Runs over real connections, and blocks until the run has ended. It prints nothing.
    ///
    /// If your portal runs on the calling thread, as in `#[tokio::test]`, call this through
    /// `tokio::task::spawn_blocking`.
    ///
    /// ```no_run
    /// # use load_test::{LoadTest, Target};
    /// LoadTest::shipped("steady")?.agents(100).run(&Target::mock())?.assert_passed();
    /// # Ok::<(), load_test::Error>(())
    /// ```
    pub fn run(&self, target: &Target) -> Result<Outcome, Error> {
        // The preparation blocks on a runtime of its own, which tokio forbids on a thread of the
        // caller's runtime.
        thread::scope(|scope| {
            let running = thread::Builder::new().spawn_scoped(scope, || {
                let run = self.prepare(target)?.start().map_err(Error::not_started)?;
                let (result, decision) = run.wait_for_result();
                Ok(Outcome::new(result, decision))
            });
            match running {
                Ok(running) => running.join().unwrap_or_else(|panic| resume_unwind(panic)),
                Err(error) => Err(Error::new(
                    ErrorKind::Preflight,
                    &format!("cannot start a thread: {error}"),
                )),
            }
        })
    }

    fn prepare(&self, target: &Target) -> Result<PreparedRun, Error> {
        let (portal, external) = target.options(format!("{NAME}/{VERSION}"))?;
        let scenario = if portal.is_some() {
            let unavailable = fleet_cli::read::known_unavailable(external.control.is_some());
            self.parse(Scenario::parse_for_target, &unavailable)?
        } else {
            self.parse(Scenario::parse_with, &Unavailable::new())?
        };
        let options = Options {
            portal,
            owns_target: target.is_owned(),
            step_commands: StepCommands::Given(self.step_commands.clone()),
            // The calling program cannot be started again as a worker.
            ..in_process_options((NAME, VERSION))
        };
        let prepared = prepare_run(scenario, options, &external).map_err(Error::not_started)?;
        Ok(if self.aborts_on_failure {
            prepared.abort_on_failure()
        } else {
            prepared
        })
    }

    fn parse(&self, parser: Parser, unavailable: &Unavailable) -> Result<Scenario, Error> {
        let ramp = self.ramp.map(Ramp::try_from).transpose();
        let ramp = ramp.map_err(|error| Error::input(format!("ramp: {error}")))?;
        let tempo = self.tempo.map(Tempo::try_from).transpose();
        let tempo = tempo.map_err(|error| Error::input(format!("tempo: {error}")))?;
        if let Some(tempo) = tempo.filter(|_| self.spec.real_pace) {
            tempo
                .check_real_pace(&self.source, "`tempo`")
                .map_err(Error::input)?;
        }
        let spec = RunSpec {
            ramp,
            tempo,
            ..self.spec.clone()
        };
        let advice = DurationAdvice {
            text: &self.text,
            spec: &spec,
            unavailable,
        };
        let mut scenario = parser(&self.source, &self.text, spec.clone())
            .map_err(|errors| Error::input(advice.add_to(errors)))?;
        if let Some(file) = &self.declarations {
            scenario.spec.declarations = fleet_cli::read::load_declarations(file)
                .map_err(|fleet_cli::Usage(message)| Error::input(message))?;
        }
        let parameters =
            Parameters::resolve(&self.source, &self.text, &[]).map_err(Error::input)?;
        fleet_cli::read::record_parameters(scenario, &parameters).map_err(Error::input)
    }
}

/// Omits the scenario's text, which can contain secrets.
impl fmt::Debug for LoadTest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("LoadTest")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}
