//! Who may use the control API, and which requests get a proxy's credentials.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::mpsc::channel;

use crate::client::address;
use crate::program::{PortalProcess, command};

const OTHER_USER: u32 = 4_711;

/// The response to `GET path` on the control port, for a client that runs as `user`.
fn get_as(user: u32, portal: &PortalProcess, path: &str, header: &str) -> String {
    let port = address(portal.url("lab_url")).port();
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}Connection: close\r\n\r\n");
    let script = r#"exec 3<>/dev/tcp/127.0.0.1/$0; printf %s "$1" >&3; cat <&3"#;
    let mut client = Command::new("bash");
    client.args(["-c", script, &port.to_string(), &request]);
    let output = client.current_dir("/").uid(user).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn control_api_serves_only_its_user_unless_it_has_a_token() {
    let own = rustix::process::geteuid();
    let portal = PortalProcess::on_free_ports(&[]);
    let is_served = |response: String| response.starts_with("HTTP/1.1 200");
    assert!(is_served(get_as(own.as_raw(), &portal, "/_lab/v1", "")));
    // Only root can start a client as another user.
    if !own.is_root() {
        return;
    }

    let refusal = get_as(OTHER_USER, &portal, "/_lab/v1/agents", "");
    assert!(
        refusal.starts_with("HTTP/1.1 403") && refusal.contains("--lab-token"),
        "{refusal}"
    );
    for path in ["/healthz", "/metrics"] {
        assert!(is_served(get_as(OTHER_USER, &portal, path, "")), "{path}");
    }

    let with_token = PortalProcess::on_free_ports(&["--lab-token=correct-horse"]);
    let header = "Authorization: Bearer correct-horse\r\n";
    assert!(is_served(get_as(
        OTHER_USER,
        &with_token,
        "/_lab/v1",
        header
    )));

    let mut serve = command(&["serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0"]);
    let with_sudo = PortalProcess::start(serve.env("SUDO_UID", OTHER_USER.to_string()));
    assert!(is_served(get_as(OTHER_USER, &with_sudo, "/_lab/v1", "")));
    assert!(!is_served(get_as(
        OTHER_USER + 1,
        &with_sudo,
        "/_lab/v1",
        ""
    )));
}

#[test]
fn proxy_lends_its_header_only_to_the_agents_routes() {
    let upstream = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--upstream=http://{}", upstream.local_addr().unwrap());
    let (sender, heads) = channel();
    std::thread::spawn(move || {
        for mut stream in upstream.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            sender.send(head).unwrap();
            let response = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(response).unwrap();
        }
    });
    let mut proxy = command(&["proxy", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", &url]);
    let proxy = PortalProcess::start(proxy.arg("--header=Authorization: Bearer KEY12345"));

    for (request, header, has_key) in [
        ("POST /agent/v1/sync", "", Some(true)),
        ("GET /agent/v1/releases/2026.11.1/manifest", "", Some(true)),
        ("POST /api/v1/agents", "", Some(true)),
        ("POST /api/v1/services/7/last-access", "", Some(true)),
        ("DELETE /api/v1/services/7/last-access", "", Some(false)),
        ("DELETE /admin/clusters/prod", "", Some(false)),
        ("DELETE /agent/v1/sync", "", Some(false)),
        ("POST /agent/v1/../../admin/sync", "", Some(false)),
        ("GET /downloads/agent", "", Some(false)),
        (
            "POST /agent/v1/sync",
            "Origin: https://page.example\r\n",
            None,
        ),
    ] {
        let mut stream = TcpStream::connect(address(proxy.url("agents_url"))).unwrap();
        let head = format!("{request} HTTP/1.1\r\nHost: a\r\n{header}Connection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let forwarded = heads.try_recv().ok();
        assert_eq!(
            forwarded.map(|it| it.contains("KEY12345")),
            has_key,
            "{request}: {response}"
        );
        assert_eq!(response.starts_with("HTTP/1.1 403"), has_key.is_none());
    }
}
