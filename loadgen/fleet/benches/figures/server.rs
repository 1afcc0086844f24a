//! Starts and reaches the servers of a measurement, all on loopback.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::machine::wait;

const START_POLLS: u32 = 600;
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A process that is killed even if the measurement fails.
pub(crate) struct ServerProcess(pub(crate) Child);

impl ServerProcess {
    pub(crate) fn start(command: &mut Command) -> Result<Self> {
        let started = command.stdin(Stdio::null()).spawn();
        let program = command.get_program().display();
        Ok(Self(started.with_context(|| format!("start {program}"))?))
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes `cert.pem` and `key.pem` for 127.0.0.1.
pub(crate) fn make_certificate(directory: &Path) -> Result<()> {
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
                     -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1";
    let output = Command::new("openssl")
        .args(arguments.split_whitespace())
        .current_dir(directory)
        .output()
        .context("start openssl")?;
    ensure!(
        output.status.success(),
        "openssl failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// A port that no earlier call has returned. It is below the range of source ports, where one of
/// the contestants' connections could take it before its server starts.
pub(crate) fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    let candidates = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed));
    candidates
        .take(1_000)
        .find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .context("no port from 20000 on is free")
}

/// Returns after one successful connection.
pub(crate) fn wait_until_listening(port: u16) -> Result<()> {
    for _ in 0..START_POLLS {
        if TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return Ok(());
        }
        wait(START_POLL_INTERVAL);
    }
    bail!("nothing listens on port {port}")
}

/// The body of a response over plain HTTP.
pub(crate) fn http_get(port: u16, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) = response
        .split_once("\r\n\r\n")
        .context("incomplete response")?;
    Ok(body.to_owned())
}
