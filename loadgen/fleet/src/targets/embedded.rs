//! The portal that a run starts itself: the mock portal over TLS, on its own threads. In a split
//! fleet, each shard has its own portal process, which holds only that shard's clusters.
//!
//! Agents connect to it over sockets, as to any portal. The run controls it with the commands in
//! this module, which call its control interface directly, without HTTP. In virtual time, their
//! `apply` methods act on a portal that has no server. The portal starts empty, so the same seed
//! gives the same tokens and IDs in every run. A binary without the `portal` feature has no
//! embedded portal.

pub(crate) mod agents;
pub(crate) mod counters;
mod desired_state;
#[cfg(not(feature = "portal"))]
mod disabled;
pub(crate) mod fault_log;
pub(crate) mod faults;
pub(crate) mod operations;
#[cfg(feature = "portal")]
mod server;
pub(crate) mod setup;

use std::sync::Arc;

use protocol::pbx::release::Manifest;
use results::traffic::PortalCounters;
use tokio::runtime::Runtime;

use self::agents::{MakeTokens, Revoke};
use self::counters::{Count, CpuTime};
pub(crate) use self::counters::{add_response_counters, injection_counters, reset_portal};
#[cfg(not(feature = "portal"))]
use self::disabled::{RunningServer, serve, take_faults};
use self::fault_log::{StartFaultLog, TakeFaults};
use self::faults::{Clear, Inject, Reset, Restart};
use self::operations::{InspectOperations, LookUpOperations, PostOperations};
#[cfg(feature = "portal")]
use self::server::{serve, take_faults};
use self::setup::{PortalLaunch, PortalReady, PortalSetup};
use super::control::{ControlError, DescribeSites, Publish, SetClusterDocuments, SetDocuments};
use crate::usage::{self, ThreadGroup, check_thread_capacity, runtime_threads};
use crate::worker::{Service, serve_process, worker_commands};
#[cfg(feature = "portal")]
use mock_portal::RunningServer;

/// A running embedded portal, with its counters from before any reset.
pub struct EmbeddedPortal {
    runtime: Option<Runtime>,
    pub running: Arc<tokio::sync::Mutex<RunningServer>>,
    /// Points a release to real binaries.
    pub before_publish: Option<Box<EditManifest>>,
    counters_before_reset: PortalCounters,
}

type EditManifest = dyn Fn(&mut Manifest) + Send + Sync;

impl EmbeddedPortal {
    /// Runs this process as a portal until its input closes.
    pub fn serve_process() -> std::io::Result<()> {
        serve_process::<Self>()
    }

    /// Starts a portal on a free loopback port.
    pub async fn start(
        setup: PortalSetup,
        settings: portal_core::Settings,
    ) -> Result<(Self, PortalReady), ControlError> {
        usage::raise_files_limit();
        check_thread_capacity(runtime_threads()).map_err(ControlError::embedded)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .thread_name(ThreadGroup::Portal.thread_name())
            .on_thread_start(crate::panics::inherit())
            .enable_all()
            .build()
            .map_err(ControlError::embedded)?;
        let starting = runtime.spawn(serve(setup, settings)).await;
        let (running, ready) = starting.map_err(ControlError::embedded)??;
        let embedded = Self {
            running: Arc::new(tokio::sync::Mutex::new(running)),
            runtime: Some(runtime),
            before_publish: None,
            counters_before_reset: PortalCounters::default(),
        };
        Ok((embedded, ready))
    }

    /// Runs `work` on the portal's runtime, so that server tasks do not run on the agents' threads.
    async fn run_on_portal_runtime(
        &self,
        work: impl Future<Output = Result<(), ControlError>> + Send + 'static,
    ) -> Result<(), ControlError> {
        let Some(runtime) = &self.runtime else {
            return Err(ControlError::embedded("it has stopped"));
        };
        match runtime.spawn(work).await {
            Ok(result) => result,
            Err(error) => Err(ControlError::embedded(error)),
        }
    }
}

impl Drop for EmbeddedPortal {
    fn drop(&mut self) {
        // In the background, since the last owner may be a task of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl std::fmt::Debug for EmbeddedPortal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EmbeddedPortal").finish_non_exhaustive()
    }
}

impl Service for EmbeddedPortal {
    const NAME: &'static str = ThreadGroup::Portal.thread_name();
    type Setup = PortalLaunch;
    type Ready = PortalReady;
    type Error = ControlError;
    type Commands = PortalCommand;

    async fn launch(launch: PortalLaunch) -> Result<(Self, PortalReady), ControlError> {
        Self::start(launch.setup, launch.settings()).await
    }

    async fn execute(&mut self, command: PortalCommand) -> serde_json::Result<String> {
        command.run(self).await
    }
}

worker_commands! {
    /// A command for an embedded portal.
    pub enum PortalCommand of EmbeddedPortal {
        MakeTokens,
        SetDocuments,
        DescribeSites,
        PostOperations,
        LookUpOperations,
        Revoke,
        Publish,
        Inject,
        Clear,
        Reset,
        Restart,
        Count,
        CpuTime,
        SetClusterDocuments,
        InspectOperations,
        StartFaultLog,
        TakeFaults,
    }
}
