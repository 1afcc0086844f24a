//! Reads the target's Prometheus metrics during a run, for `--observe`.
//!
//! Each URL has a thread of its own, which publishes its series after every read. The run takes the
//! latest ones when it ends, and waits only for the last read of a limited counter. The threads are
//! not attached to the run's `PanicLog`, because they change a verdict only through the reads of a
//! `metric` expectation.

mod expected;
mod exposition;
mod increase;
mod nearest;
mod process;
mod recorder;
mod series;
mod url;
#[cfg(test)]
mod verdict_tests;

use std::convert::Infallible;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::usage::thread_cpu_us;
use agent_drive::client::{Client, read_headers};
use agent_drive::secrets::redact_start;
use agent_drive::tls::{TlsConfigError, Trust, client_config};
use agent_drive::transport::{
    Exchange, InvalidHost, RawResponse, Settings, TimeoutMode, Transport,
};
use agent_drive::{Failure, SystemClock};
use http::header::{ACCEPT, AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method};
use redaction::SecretSet;
use results::run::{OBSERVED_URLS_MAX, ObservedTarget};
use results::{Micros, RunResult, Window};
use scenario::expect::Selector;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::recorder::Recorder;
use self::url::MetricsUrl;
pub(super) use self::url::UrlProblem;
use crate::live::run::Run;

const INTERVAL: Duration = Duration::from_secs(2);
/// Longer than the interval, because a target's metrics matter most while it is slow.
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_MIB_MAX: usize = 8;
const NAMED_SERIES_MAX: usize = 16;
/// The time between two reads is at least this multiple of the first one's CPU time, so that large
/// responses cannot make agents late.
const PAUSE_PER_CPU_TIME: u32 = 20;
const ERROR_BYTES_MAX: usize = 300;
const FORMATS: &str =
    "text/plain;version=0.0.4,application/openmetrics-text;version=1.0.0;q=0.5,*/*;q=0.1";

/// What to read, as given on the command line.
#[derive(Clone, Copy)]
pub struct ObserveOptions<'a> {
    pub urls: &'a [String],
    /// The series besides the default ones.
    pub series: &'a [String],
    pub headers: &'a [String],
    pub owns_target: bool,
}

/// An invalid option. No message contains a credential.
#[derive(Debug, thiserror::Error)]
pub enum ObserveError {
    #[error("--observe: URL {position} is invalid: {problem}")]
    Url {
        position: usize,
        problem: UrlProblem,
    },
    #[error(
        "--observe: {0} is not on this machine; if you are authorized to read it, add --i-own-this-target"
    )]
    NotOwned(String),
    #[error("--observe: at most {OBSERVED_URLS_MAX} URLs can be read")]
    TooManyUrls,
    #[error(
        "--observe-series: {0:?} is not a series; expected NAME or NAME{{LABEL=\"VALUE\",…}}, and one option for each"
    )]
    Series(String),
    #[error("--observe-series: at most {NAMED_SERIES_MAX} series can be named")]
    TooManySeries,
    #[error("{0}")]
    Header(String),
    #[error(
        "--observe-header: {0} has credentials of its own; remove them or the Authorization header"
    )]
    TwoCredentials(String),
}

/// Why a read gave no metrics.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("cannot start reading: {0}")]
    Start(#[from] io::Error),
    /// The client's functions return only a text.
    #[error("{0}")]
    Transport(String),
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
    #[error(transparent)]
    Host(#[from] InvalidHost),
    #[error("no complete response within {} s", TIMEOUT.as_secs())]
    TimedOut,
    #[error("the response is larger than {RESPONSE_MIB_MAX} MiB")]
    TooLarge,
    #[error(transparent)]
    Connection(Failure),
    #[error("HTTP {0}")]
    Status(u16),
    /// A redirect or a compressed body.
    #[error("HTTP {0}, {1}")]
    Obstacle(u16, String),
    #[error("the response has no metrics in the Prometheus or OpenMetrics text format")]
    NotMetrics,
    #[error("the parser panicked")]
    Panic,
}

/// The part of a run that its [`Observer`] uses.
#[derive(Debug)]
pub(crate) struct ObserverLink {
    /// Supplies the certificates and the proxy. Its headers are for the portal only.
    client: Client,
    /// Has a value from the start of the run, and closes at its end.
    clock: watch::Receiver<Option<SystemClock>>,
    observed: Observed,
}

/// What the readers and the coordinator share.
#[derive(Debug, Clone)]
pub(crate) struct Observed {
    targets: watch::Sender<Vec<ObservedTarget>>,
    /// The measurement window of a capacity search.
    window: watch::Sender<Window>,
}

impl Default for Observed {
    fn default() -> Self {
        Self {
            targets: watch::Sender::default(),
            window: watch::Sender::new(Window {
                from: Micros::ZERO,
                until: Micros::ZERO,
            }),
        }
    }
}

impl Observed {
    /// The series so far.
    pub(crate) fn borrow(&self) -> watch::Ref<'_, Vec<ObservedTarget>> {
        self.targets.borrow()
    }

    /// Replaces the time range of every `metric` expectation.
    pub(crate) fn set_window(&self, window: Window) {
        self.window.send_replace(window);
    }
}

impl ObserverLink {
    pub(crate) fn new(
        client: Client,
        clock: watch::Receiver<Option<SystemClock>>,
        observed: Observed,
    ) -> Self {
        Self {
            client,
            clock,
            observed,
        }
    }
}

/// Stores the series so far, and a note for everything that they lack.
pub(crate) fn add_observed(mut targets: Vec<ObservedTarget>, result: &mut RunResult) {
    for target in &mut targets {
        target.shard = result.shard.as_ref().map(|it| it.id.index);
        result.notes.extend(notes(target));
    }
    result.details.observed.targets = targets;
}

fn notes(target: &ObservedTarget) -> impl Iterator<Item = String> {
    target
        .remarks()
        .into_iter()
        .map(|remark| format!("--observe {}: {remark}", target.url))
}

/// Validated options.
pub struct Observer {
    urls: Vec<MetricsUrl>,
    selectors: Vec<Selector>,
    headers: HeaderMap,
}

impl Observer {
    /// Validates the options and registers their credentials as secrets. It does not connect.
    ///
    /// # Errors
    /// The first invalid option.
    pub fn new(options: ObserveOptions<'_>) -> Result<Self, ObserveError> {
        let mut headers =
            read_headers("--observe-header", options.headers).map_err(ObserveError::Header)?;
        let formats = HeaderValue::from_static(FORMATS);
        headers.entry(ACCEPT).or_insert(formats);
        let user_agent = HeaderValue::from_static(concat!("loadgen/", env!("CARGO_PKG_VERSION")));
        headers.entry(USER_AGENT).or_insert(user_agent);

        let mut urls = Vec::new();
        for (position, text) in (1..).zip(options.urls) {
            let url = MetricsUrl::parse(text)
                .map_err(|problem| ObserveError::Url { position, problem })?;
            if !url.origin.is_loopback() && !options.owns_target {
                return Err(ObserveError::NotOwned(url.to_string()));
            }
            if url.authorization.is_some() && headers.contains_key(AUTHORIZATION) {
                return Err(ObserveError::TwoCredentials(url.to_string()));
            }
            if !urls.contains(&url) {
                urls.push(url);
            }
            if urls.len() > OBSERVED_URLS_MAX {
                return Err(ObserveError::TooManyUrls);
            }
        }

        if options.series.len() > NAMED_SERIES_MAX {
            return Err(ObserveError::TooManySeries);
        }
        let mut selectors = Selector::defaults();
        for text in options.series {
            let selector =
                Selector::parse(text).ok_or_else(|| ObserveError::Series(text.clone()))?;
            if !selectors.contains(&selector) {
                selectors.push(selector);
            }
        }
        Ok(Self {
            urls,
            selectors,
            headers,
        })
    }

    /// Whether there is any URL to read.
    pub fn is_active(&self) -> bool {
        !self.urls.is_empty()
    }

    /// Reads every URL until the run ends. `warn` receives the problems of each first read, so that
    /// a mistake shows at once.
    pub fn start(self, run: &Run, warn: fn(&str)) {
        let link = &run.observer_link;
        for (index, url) in self.urls.into_iter().enumerate() {
            let mut recorder =
                Recorder::new(url.to_string(), self.selectors.clone(), INTERVAL.into());
            for (selector, reads) in run.running_scenario().expected_metrics() {
                recorder.follow(selector, reads);
            }
            link.observed
                .targets
                .send_modify(|it| it.push(recorder.target()));
            let mut publisher = Publisher {
                recorder,
                targets: link.observed.targets.clone(),
                index,
                warn,
            };
            let reader = Reader {
                url,
                headers: self.headers.clone(),
                client: link.client.clone(),
                publisher: publisher.clone(),
                window: link.observed.window.subscribe(),
            };
            let clock = link.clock.clone();
            let thread = std::thread::Builder::new().name("observer".to_owned());
            if let Err(error) = thread.spawn(move || reader.run(clock)) {
                publisher.add_failure(Micros::ZERO, &error.into());
            }
        }
    }
}

/// Records the reads of one URL, and hands the series to the run.
#[derive(Clone)]
struct Publisher {
    recorder: Recorder,
    targets: watch::Sender<Vec<ObservedTarget>>,
    index: usize,
    warn: fn(&str),
}

impl Publisher {
    fn add_read(&mut self, request: Window, response: Result<RawResponse, ReadError>) {
        match response.and_then(|it| self.record(request, &it)) {
            Ok(()) => self.publish_read(),
            Err(error) => self.add_failure(request.from, &error),
        }
    }

    fn add_failure(&mut self, at: Micros, error: &ReadError) {
        let error = redact_start(&error.to_string(), ERROR_BYTES_MAX, &SecretSet::default());
        self.recorder.record_failure(at, error);
        self.publish_read();
    }

    fn add_skipped_read(&mut self, at: Micros) {
        self.recorder.record_skipped_read(at);
        self.publish();
    }

    fn publish_read(&self) {
        let target = self.publish();
        if target.reads == 1 {
            for note in notes(&target) {
                (self.warn)(&format!("{note} (first read)"));
            }
        }
    }

    fn publish(&self) -> ObservedTarget {
        let target = self.recorder.target();
        self.targets
            .send_modify(|it| it[self.index].clone_from(&target));
        target
    }

    fn record(&mut self, request: Window, response: &RawResponse) -> Result<(), ReadError> {
        if let Some(obstacle) = response.describe_obstacle() {
            return Err(ReadError::Obstacle(response.status, obstacle));
        }
        if response.status != 200 {
            return Err(ReadError::Status(response.status));
        }
        let text = String::from_utf8_lossy(&response.body);
        let record = || {
            if !exposition::is_exposition(&text) {
                return Err(ReadError::NotMetrics);
            }
            self.recorder.record(request, &text);
            Ok(())
        };
        catch_unwind(AssertUnwindSafe(record)).unwrap_or(Err(ReadError::Panic))
    }
}

/// Reads one URL.
struct Reader {
    url: MetricsUrl,
    headers: HeaderMap,
    client: Client,
    publisher: Publisher,
    window: watch::Receiver<Window>,
}

impl Reader {
    fn run(mut self, clock: watch::Receiver<Option<SystemClock>>) {
        if let Err(error) = self.read_during_run(clock) {
            self.publisher.add_failure(Micros::ZERO, &error);
        }
    }

    fn read_during_run(
        &mut self,
        mut clock: watch::Receiver<Option<SystemClock>>,
    ) -> Result<(), ReadError> {
        let transport = self.transport()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let Ok(Some(started)) = clock.wait_for(Option::is_some).await.map(|it| *it) else {
                return;
            };
            tokio::select! {
                biased;
                _ = clock.wait_for(Option::is_none) => {}
                never = self.read_repeatedly(&transport, started.started()) => match never {},
            }
        });
        Ok(())
    }

    fn transport(&self) -> Result<Transport, ReadError> {
        let origin = &self.url.origin;
        let tls = if origin.is_secure() {
            self.client.tls().map_err(ReadError::Transport)?
        } else {
            client_config(&Trust::Only(Vec::new()))?
        };
        let proxy = self.client.proxy().map_err(ReadError::Transport)?;
        let proxy = proxy.filter(|_| !origin.is_loopback());
        let mut settings = Settings {
            proxy: proxy.and_then(|url| url.to_string().parse().ok()),
            response_bytes_max: RESPONSE_MIB_MAX << 20,
            ..Settings::default()
        };
        settings.time_outs.connect = TIMEOUT;
        settings.time_outs.request = TIMEOUT;
        let mut headers = self.headers.clone();
        if let Some(credentials) = &self.url.authorization {
            headers.insert(AUTHORIZATION, credentials.clone());
        }
        Ok(Transport::customized(
            origin.clone(),
            &tls,
            settings,
            headers,
            Vec::new(),
        )?)
    }

    /// Reads at multiples of the interval after `start`, and at the edges of the time ranges that
    /// need it, one read at a time.
    async fn read_repeatedly(&mut self, transport: &Transport, start: Instant) -> Infallible {
        let run_time = |at: Instant| Micros::from(at.duration_since(start));
        let mut regular = start;
        let mut paused_until = start;
        let mut latest_read = Micros::ZERO;
        loop {
            let edge = self.publisher.recorder.next_edge(latest_read);
            let edge = edge
                .map(|it| start + Duration::from(it))
                .filter(|it| *it <= regular);
            let due = edge.unwrap_or(regular);
            tokio::select! {
                biased;
                Ok(()) = self.window.changed() => {
                    self.publisher.recorder.set_range(*self.window.borrow_and_update());
                    self.publisher.publish();
                    continue;
                }
                () = sleep_until(due) => {}
            }

            if edge.is_none() && due < paused_until {
                self.publisher.add_skipped_read(run_time(due));
            } else {
                let cpu_before_us = thread_cpu_us();
                let from = run_time(Instant::now());
                let response = self.fetch(transport).await;
                let until = run_time(Instant::now());
                self.publisher.add_read(Window { from, until }, response);
                let cpu_time = Duration::from_micros(thread_cpu_us().saturating_sub(cpu_before_us));
                paused_until = Instant::now().max(due + cpu_time * PAUSE_PER_CPU_TIME);
                latest_read = from;
            }
            if due == regular {
                regular += INTERVAL;
            }
        }
    }

    /// Uses a new connection, which the server cannot have closed as idle.
    async fn fetch(&self, transport: &Transport) -> Result<RawResponse, ReadError> {
        let request = Exchange {
            method: Method::GET,
            path: &self.url.path_and_query,
            headers: HeaderMap::new(),
            body: Default::default(),
            timeout_mode: TimeoutMode::Whole,
        };
        let response = transport.connection().exchange(request, &mut ()).await;
        response.map_err(|failure| match failure {
            Failure::TimedOutAnswer => ReadError::TimedOut,
            Failure::AnswerTooLarge => ReadError::TooLarge,
            other => ReadError::Connection(other),
        })
    }
}
