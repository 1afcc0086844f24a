//! Downloads the agent's next binary beside the host's tasks, so that a slow server delays neither
//! an operation nor a corrected release (UPD-8).
//!
//! A download delays an operation by at most five seconds. The rest of the document waits for it,
//! so it fails after 30 minutes, even if it advances.

use std::time::Duration;

use agent_core::limits::Limits;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::task::Program;
use agent_drive::files::Root;
use protocol::text::mask_urls;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::binaries::AgentBinaries;
use crate::host::download::Downloads;
use crate::host::task::TaskError;

/// The longest time for which a download occupies the host.
const WAIT_MAX: Duration = Duration::from_secs(5);
const DOWNLOAD_TIME_MAX: Duration = Duration::from_millis(Limits::REAL.long_task_ms_max);

#[derive(Default)]
pub(in crate::host) struct BackgroundFetch(Mutex<Option<Download>>);

struct Download {
    program: Program,
    task: JoinHandle<Result<(), TaskError>>,
}

impl Drop for Download {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Download {
    fn start(root: &Root, program: &Program, downloads: &Downloads) -> Self {
        let binaries = AgentBinaries::of(root);
        let downloads = downloads.clone();
        let wanted = program.clone();
        let task = tokio::spawn(async move {
            match timeout(DOWNLOAD_TIME_MAX, binaries.fetch(&wanted, &downloads)).await {
                Ok(result) => Ok(result?),
                Err(_) => Err(TaskError(format!(
                    "{}: the download took more than {} minutes",
                    mask_urls(&wanted.url),
                    DOWNLOAD_TIME_MAX.as_secs() / 60
                ))),
            }
        });
        Self {
            program: program.clone(),
            task,
        }
    }
}

impl BackgroundFetch {
    /// Starts or continues the download of `program`, and cancels that of any other.
    pub(in crate::host) async fn poll(
        &self,
        root: &Root,
        program: &Program,
        downloads: &Downloads,
    ) -> Result<TaskOutput, TaskError> {
        let mut current = self.0.lock().await;
        current.take_if(|download| download.program != *program);
        let download = current.get_or_insert_with(|| Download::start(root, program, downloads));
        let Ok(result) = timeout(WAIT_MAX, &mut download.task).await else {
            return Ok(TaskOutput::Downloading);
        };
        *current = None;
        result?.map(|()| TaskOutput::Plain)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use axum::routing::get;
    use protocol::hash::Sha256Hex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::sync::Notify;
    use tokio::time::{self, Instant};

    use super::*;
    use crate::host::binaries::DIRECTORY;

    // rule UPD-8
    #[tokio::test]
    async fn slow_download_continues_until_another_replaces_it() {
        let requests = Arc::new(AtomicU32::new(0));
        let release = Arc::new(Notify::new());
        let slow = {
            let requests = Arc::clone(&requests);
            let release = Arc::clone(&release);
            async move || {
                requests.fetch_add(1, SeqCst);
                release.notified().await;
                "slow"
            }
        };
        let router = axum::Router::new()
            .route("/slow", get(slow))
            .route("/hung", get(std::future::pending::<()>))
            .route("/fast", get(async || "fast"));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async { axum::serve(listener, router).await });

        let node = tempfile::tempdir().unwrap();
        let root = Root::new(node.path());
        let downloads = Downloads::new(&agent_drive::tls::Trust::Platform, None).unwrap();
        let fetch = BackgroundFetch::default();
        let poll = async |name: &str| {
            let program = Program {
                version: "1.5.0".parse().unwrap(),
                url: format!("http://{address}/{name}"),
                sha256: Sha256Hex::of(name.as_bytes()),
                size: 4,
            };
            fetch.poll(&root, &program, &downloads).await.unwrap()
        };
        let fetched = || std::fs::read_to_string(root.path(DIRECTORY).join("pbx-agent.new"));

        assert_eq!(poll("slow").await, TaskOutput::Downloading);
        release.notify_one();
        assert_eq!(poll("slow").await, TaskOutput::Plain);
        assert_eq!(fetched().unwrap(), "slow");
        assert_eq!(requests.load(SeqCst), 1);

        assert_eq!(poll("hung").await, TaskOutput::Downloading);
        assert_eq!(poll("fast").await, TaskOutput::Plain);
        assert_eq!(fetched().unwrap(), "fast");
    }

    // rule UPD-8
    #[tokio::test]
    async fn trickling_download_fails_after_30_minutes() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let program = Program {
            version: "1.5.0".parse().unwrap(),
            url: format!("http://{}/agent", listener.local_addr().unwrap()),
            sha256: Sha256Hex::of(b""),
            size: 1000,
        };
        let node = tempfile::tempdir().unwrap();
        let downloads = Downloads::new(&agent_drive::tls::Trust::Platform, None).unwrap();
        let started = Instant::now();
        let mut download = Download::start(&Root::new(node.path()), &program, &downloads);
        let (mut server, _) = listener.accept().await.unwrap();
        server.set_nodelay(true).unwrap();
        server.read_u8().await.unwrap();
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 1000\r\n\r\n";
        server.write_all(head).await.unwrap();

        // One byte every five seconds. The clock runs while the client reads it.
        while !download.task.is_finished() && started.elapsed() < 2 * DOWNLOAD_TIME_MAX {
            let _ = server.write_all(b"x").await;
            time::sleep(Duration::from_millis(1)).await;
            time::pause();
            time::advance(Duration::from_secs(5)).await;
            time::resume();
        }
        assert_eq!(started.elapsed().as_secs() / 60, 30);
        let TaskError(message) = (&mut download.task).await.unwrap().unwrap_err();
        assert!(message.ends_with("took more than 30 minutes"), "{message}");
    }
}
