//! `mock-portal node`: prepares a directory for the real `pbx-agent`, and serves the stand-ins that
//! it needs there.
//!
//! The command never starts the agent. It registers the node at a running portal, prints the
//! agent's command, and then watches the portal, because one that restarts without `--data` forgets
//! the node.

mod directory;
mod instructions;
mod portal;

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use mock_portal::node_services::{ServedNode, StandIns};
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use self::directory::{AgentLock, Directory, NodeRecord};
use self::instructions::Instructions;
use self::portal::{Connection, Portal, Registration};
use super::cli::LabOptions;
use super::{Failure, print_bytes};

/// The time between two checks of the portal.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const HELP: &str = "\
The agent is real, and needs no root. k3s, the Kubernetes API, the S3 bucket, the
metadata service, systemd and the boot image are stand-ins. See docs/try-the-agent.md.

Example, with a terminal for each line:
  mock-portal serve
  mock-portal node node1      prints the next commands, and things to try
  cargo xtask trial-agent node1 && node1/pbx-agent --root node1 run";

/// Options of `node`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct NodeOptions {
    /// The node's directory: a new or empty one, or one that this command has prepared before.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    lab: LabOptions,
    /// PEM file with the portal's CA, if it was started with --tls CERT,KEY.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_CA_FILE")]
    ca_file: Option<PathBuf>,
    /// The portal's dialect file, if it was started with one.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_DIALECT")]
    dialect: Option<PathBuf>,
}

pub(super) fn run(options: NodeOptions) -> Result<(), Failure> {
    if !cfg!(target_os = "linux") {
        return Err(
            anyhow!("pbx-agent runs only on Linux, so this machine cannot be a node").into(),
        );
    }
    // Everything that can be checked is checked before the directory is created.
    Directory::check(&options.directory)?;
    let instructions = Instructions::new(&options)?;
    let portal = Portal::new(options.lab, options.ca_file, options.dialect)?;
    let connection = portal.wait_for_connection(&instructions.serve_command())?;

    let runtime = Runtime::new().context("cannot start the async runtime")?;
    let (mut terminate, mut interrupt) = {
        let _context = runtime.enter();
        (
            signal(SignalKind::terminate()).context("SIGTERM cannot be caught")?,
            signal(SignalKind::interrupt()).context("SIGINT cannot be caught")?,
        )
    };
    let directory = Directory::open(&options.directory)?;
    let (listener, record) = listen(&directory)?;
    let node = Node {
        directory,
        record,
        portal,
        connection,
        instructions,
        listener,
        runtime: runtime.handle().clone(),
        stand_ins: None,
    };

    // The control calls block, and a portal that hangs must not delay Ctrl-C.
    let (report_failure, failure) = oneshot::channel();
    std::thread::Builder::new()
        .spawn(move || report_failure.send(node.serve()))
        .context("cannot start a thread")?;
    runtime.block_on(async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            failure = failure => return Err(failure.unwrap_or_else(anyhow::Error::from)),
        }
        print_bytes(
            b"\nThe stand-ins have stopped. Stop the agent too, or run this command again to continue.\n",
        )
    })?;
    // The other thread may still use the runtime.
    std::process::exit(0)
}

/// Opens the port of the stand-ins. A node keeps its port, because its agent has stored the
/// bucket's address.
fn listen(directory: &Directory) -> anyhow::Result<(TcpListener, NodeRecord)> {
    let stored = directory.read_record()?;
    let port = stored.as_ref().map_or(0, |record| record.port);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| {
        format!("cannot open this node's port 127.0.0.1:{port} (stop the program that uses it, or choose a new directory)")
    })?;
    listener.set_nonblocking(true)?;
    let record = match stored {
        Some(record) => record,
        None => directory.create_record(listener.local_addr()?.port())?,
    };
    Ok((listener, record))
}

struct Node {
    directory: Directory,
    record: NodeRecord,
    portal: Portal,
    /// What the agent's configuration says about the portal.
    connection: Connection,
    instructions: Instructions,
    listener: TcpListener,
    runtime: Handle,
    stand_ins: Option<StandIns>,
}

impl Node {
    /// Returns only when the node can no longer be served.
    fn serve(mut self) -> anyhow::Error {
        let served = self.start().and_then(|()| {
            loop {
                pause();
                self.follow_portal()?;
            }
        });
        let Err::<std::convert::Infallible, _>(error) = served;
        error
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let can_continue = match self.portal.registration(&self.record)? {
            Registration::Enrolled => self.directory.has_agent_state(),
            // A running agent is using its token. Otherwise a new one replaces it, because it may
            // have expired.
            Registration::Expected => self.directory.lock_agent()?.is_none(),
            Registration::Unknown => false,
        };
        if !can_continue {
            return self.register();
        }
        self.directory.write_stand_in_files(&self.record)?;
        self.directory.update_connection(&self.connection)?;
        self.write_trial_settings()?;
        self.start_stand_ins()?;
        self.print_instructions()
    }

    /// Reacts to a portal that was restarted or reset. One that does not respond may come back with
    /// its data, so nothing is changed.
    fn follow_portal(&mut self) -> anyhow::Result<()> {
        let (Ok(connection), Ok(registration)) = (
            self.portal.connection(),
            self.portal.registration(&self.record),
        ) else {
            return Ok(());
        };
        let has_changed = connection != self.connection;
        self.connection = connection;
        if registration == Registration::Unknown {
            return match self.register() {
                Err(error) if error.is::<reqwest::Error>() => {
                    tracing::warn!("cannot register the node again, will retry: {error:#}");
                    Ok(())
                }
                registered => registered,
            };
        }
        if has_changed {
            self.directory.update_connection(&self.connection)?;
            print_bytes(b"\nThe portal has another address or certificate now. Restart the agent, so that it uses them.\n")?;
        }
        Ok(())
    }

    /// Makes the directory a node that has yet to enroll.
    fn register(&mut self) -> anyhow::Result<()> {
        let lock = self.wait_for_stopped_agent()?;
        // The portal may have changed during the wait, or be back with its data.
        self.connection = self.portal.connection()?;
        let is_known = self.portal.registration(&self.record)? == Registration::Enrolled;
        if is_known && self.directory.has_agent_state() {
            self.directory.update_connection(&self.connection)?;
        } else {
            self.record.name = self
                .portal
                .free_name(&self.directory.base_name(), &self.record)?;
            if let Some(destination) = self.directory.set_aside()? {
                let message = format!(
                    "\nThe node starts again with a new token, because the portal and the agent no longer share an identity.\n\
                     Its earlier files are in {}.\n\n",
                    destination.display()
                );
                print_bytes(message.as_bytes())?;
            }
            self.directory.write_record(&self.record)?;
            self.directory.write_stand_in_files(&self.record)?;
            let token = self.portal.register(&self.record)?;
            self.directory
                .write_config(&self.record, &self.connection, &token)?;
        }
        self.start_stand_ins()?;
        self.write_trial_settings()?;
        drop(lock);
        self.print_instructions()
    }

    fn write_trial_settings(&self) -> anyhow::Result<()> {
        let build = self.portal.trial_build(&self.record)?;
        self.directory.write_trial_settings(&build)
    }

    fn wait_for_stopped_agent(&self) -> anyhow::Result<AgentLock> {
        let mut has_prompted = false;
        loop {
            if let Some(lock) = self.directory.lock_agent()? {
                return Ok(lock);
            }
            if !has_prompted {
                print_bytes(
                    b"\nThe portal does not know this node, as after a reset or a restart without --data.\n\
                      Stop the agent with Ctrl-C. The node then gets a new token.\n",
                )?;
                has_prompted = true;
            }
            pause();
        }
    }

    /// Replaces any earlier stand-ins, so that a new node has an empty cluster.
    fn start_stand_ins(&mut self) -> anyhow::Result<()> {
        let _context = self.runtime.enter();
        let node = ServedNode {
            root: self.directory.path().to_owned(),
            name: self.record.name.to_string(),
            server_id: self.record.server_id,
            folder: self.record.folder(),
        };
        let listener = self.listener.try_clone()?.try_into()?;
        self.stand_ins = Some(StandIns::start(listener, node));
        Ok(())
    }

    fn print_instructions(&self) -> anyhow::Result<()> {
        let text = self.instructions.text(self.directory.path(), &self.record);
        print_bytes(text.as_bytes())
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this thread runs no tasks, and the portal announces no restart"
)]
fn pause() {
    std::thread::sleep(POLL_INTERVAL);
}
