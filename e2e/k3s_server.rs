//! A stand-in for the k3s server `n-2`: the endpoints that a joining server uses, and the gRPC
//! calls of its etcd (`rpc.proto`).
//!
//! Unlike etcd, it checks no client certificate, and fails at once without a quorum. The `cluster`
//! and `k3s` tiers use real ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, Response, StatusCode, Uri};
use prost::Message as _;
use prost::encoding::{bool as flag, bytes, string, uint64};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, rustls};

pub(crate) struct Member {
    pub(crate) id: u64,
    /// A learner that has not started has none.
    pub(crate) name: String,
    pub(crate) is_running: Box<dyn Fn() -> bool + Send>,
}

pub(crate) struct State {
    /// The first is the server's own.
    pub(crate) members: Vec<Member>,
    /// The token of the bootstrap data. The server accepts the one with which it started, even
    /// after a rotation.
    pub(crate) stored_token: String,
    pub(crate) database_bytes: u64,
    /// All keys other than that of the bootstrap data.
    pub(crate) values: BTreeMap<String, String>,
    /// Whether no write has followed the latest removal of a member, so that a crash undoes it.
    pub(crate) has_volatile_removal: bool,
}

#[derive(prost::Message)]
struct PutRequest {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(string, tag = 2)]
    value: String,
}

impl State {
    pub(crate) fn has_quorum(&self) -> bool {
        let voters = || self.members.iter().filter(|it| !it.name.is_empty());
        2 * voters().filter(|it| (it.is_running)()).count() > voters().count()
    }
}

#[derive(Clone)]
pub(crate) struct K3sServer {
    pub(crate) url: String,
    pub(crate) etcd_url: String,
    /// The paths in `server/` and the contents of etcd's CA certificate and key.
    pub(crate) authority: [(&'static str, String); 2],
    token: String,
    state: Arc<Mutex<State>>,
}

impl K3sServer {
    pub(crate) async fn start(token: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "ca");
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let chain = vec![params.signed_by(&key, &ca).unwrap().der().clone()];

        let tls = rustls::ServerConfig::builder_with_provider(agent_drive::tls::provider());
        let tls = tls
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let tls = Arc::new(
            tls.with_single_cert(chain, key.serialize_der().try_into().unwrap())
                .unwrap(),
        );

        let listen = async || {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            (
                format!("https://{}", listener.local_addr().unwrap()),
                TlsListener(listener, Arc::clone(&tls).into()),
            )
        };
        let (url, supervisor) = listen().await;
        let (etcd_url, mut etcd) = listen().await;

        let server = Self {
            url,
            etcd_url,
            authority: [
                ("tls/etcd/server-ca.crt", ca.pem()),
                ("tls/etcd/server-ca.key", ca.key().serialize_pem()),
            ],
            token: token.to_owned(),
            state: Arc::new(Mutex::new(State {
                members: Vec::new(),
                stored_token: token.to_owned(),
                database_bytes: 1 << 20,
                values: BTreeMap::new(),
                has_volatile_removal: false,
            })),
        };
        server.add_member(2, "n-2-0a", || true);

        let for_supervisor = server.clone();
        let for_etcd = server.clone();
        let handle =
            async move |uri: Uri, headers: HeaderMap| for_supervisor.respond(uri.path(), &headers);
        tokio::spawn(axum::serve(supervisor, Router::new().fallback(handle)).into_future());
        tokio::spawn(async move {
            loop {
                let (stream, _) = axum::serve::Listener::accept(&mut etcd).await;
                tokio::spawn(for_etcd.clone().serve_grpc(stream));
            }
        });
        server
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The member's peer URL is `https://127.0.0.1:ID`. Only the server's own has a client URL.
    pub(crate) fn add_member(
        &self,
        id: u64,
        name: &str,
        is_running: impl Fn() -> bool + Send + 'static,
    ) {
        let name = name.to_owned();
        let is_running = Box::new(is_running);
        self.state().members.push(Member {
            id,
            name,
            is_running,
        });
    }

    pub(crate) fn members(&self) -> Vec<Value> {
        let describe = |it: &Member| {
            json!({
                "ID": it.id, "name": it.name, "peerURLs": [format!("https://127.0.0.1:{}", it.id)],
                "clientURLs": (it.id == 2).then_some(&self.etcd_url).into_iter().collect::<Vec<_>>(),
            })
        };
        self.state().members.iter().map(describe).collect()
    }

    fn respond(&self, path: &str, headers: &HeaderMap) -> Result<String, StatusCode> {
        let login = format!("Basic {}", BASE64.encode(format!("server:{}", self.token)));
        let is_server = headers.get("authorization").is_some_and(|it| *it == login);
        let has_quorum = self.state().has_quorum();
        let [ca, key] = self
            .authority
            .each_ref()
            .map(|it| json!({"Content": BASE64.encode(&it.1)}));
        match path {
            "/cacerts" => Ok(self.authority[0].1.clone()),
            "/v1-k3s/config" => Ok(json!({"ServerNodeName": "n-2"}).to_string()),
            _ if !is_server => Err(StatusCode::UNAUTHORIZED),
            "/v1-k3s/server-bootstrap" => {
                Ok(json!({"ETCDServerCA": ca, "ETCDServerCAKey": key}).to_string())
            }
            "/db/info" if has_quorum => Ok(json!({"members": self.members()}).to_string()),
            _ => Err(StatusCode::INTERNAL_SERVER_ERROR),
        }
    }

    async fn serve_grpc(self, stream: TlsStream<TcpStream>) -> Result<(), h2::Error> {
        let mut connection = h2::server::handshake(stream).await?;
        while let Some((mut request, mut respond)) = connection.accept().await.transpose()? {
            let server = self.clone();
            tokio::spawn(async move {
                let mut body = Vec::new();
                while let Some(chunk) = request.body_mut().data().await {
                    body.extend(chunk?);
                }
                let status = |code| Response::builder().header("grpc-status", code);
                match server.call(request.uri().path(), &body[5..]) {
                    Ok(message) => {
                        let mut stream = respond.send_response(Response::new(()), false)?;
                        let length = (message.len() as u32).to_be_bytes();
                        stream.send_data([&[0][..], &length, &message].concat().into(), false)?;
                        stream.send_trailers(status(0).headers_ref().unwrap().clone())
                    }
                    Err(text) => respond
                        .send_response(
                            status(14).header("grpc-message", text).body(()).unwrap(),
                            true,
                        )
                        .map(drop),
                }
            });
        }
        Ok(())
    }

    fn call(&self, method: &str, request: &[u8]) -> Result<Vec<u8>, &'static str> {
        let mut state = self.state();
        let mut response = Vec::new();
        match method {
            "/etcdserverpb.Maintenance/Status" => {
                uint64::encode(3, &state.database_bytes, &mut response);
            }
            "/etcdserverpb.Cluster/MemberList" => {
                for Member { id, name, .. } in &state.members {
                    let mut member = Vec::new();
                    uint64::encode(1, id, &mut member);
                    string::encode(2, name, &mut member);
                    string::encode(3, &format!("https://127.0.0.1:{id}"), &mut member);
                    if *id == 2 {
                        string::encode(4, &self.etcd_url, &mut member);
                    }
                    flag::encode(5, &name.is_empty(), &mut member);
                    bytes::encode(2, &member, &mut response);
                }
            }
            _ if !state.has_quorum() => return Err("etcdserver: request timed out"),
            "/etcdserverpb.KV/Range" => {
                let key = format!(
                    "/bootstrap/{}",
                    agent_core::pbx::k3s::token_hash(&state.stored_token)
                );
                let wanted = String::decode(request).unwrap();
                let value = state.values.get(&wanted);
                if let Some(value) = value {
                    let mut entry = Vec::new();
                    string::encode(5, value, &mut entry);
                    bytes::encode(2, &entry, &mut response);
                }
                uint64::encode(4, &(wanted == key || value.is_some()).into(), &mut response);
            }
            "/etcdserverpb.KV/Put" => {
                let PutRequest { key, value } = PutRequest::decode(request).unwrap();
                state.values.insert(key, value);
                state.has_volatile_removal = false;
            }
            "/etcdserverpb.KV/DeleteRange" => {
                state.values.remove(&String::decode(request).unwrap());
                state.has_volatile_removal = false;
            }
            "/etcdserverpb.Cluster/MemberRemove" => {
                let id = u64::decode(request).unwrap();
                let index = state.members.iter().position(|it| it.id == id);
                let member = state
                    .members
                    .remove(index.ok_or("etcdserver: member not found")?);
                if !state.has_quorum() {
                    state.members.push(member);
                    return Err("etcdserver: unhealthy cluster");
                }
                state.has_volatile_removal = true;
            }
            _ => return Err("unknown method"),
        }
        Ok(response)
    }
}

struct TlsListener(TcpListener, TlsAcceptor);

impl axum::serve::Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, peer) = self.0.accept().await.unwrap();
            if stream.set_nodelay(true).is_ok()
                && let Ok(stream) = self.1.accept(stream).await
            {
                return (stream, peer);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
