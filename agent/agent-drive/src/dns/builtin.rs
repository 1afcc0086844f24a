//! Resolves names from the hosts file and the configured name servers, without libc.

mod files;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::time::timeout;

use self::files::ResolvConf;
use super::Resolved;
use crate::race::first_success;

/// The head start of one name server over the next. The order matters, since a later, public one
/// may not know private names.
const SERVER_DELAY: Duration = Duration::from_secs(1);
/// The timeout of one query, including its retransmissions.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of one server for the whole search list. Three silent servers fail within the 10 s
/// of a connection.
const SERVER_TIMEOUT: Duration = Duration::from_secs(7);
/// How long the AAAA response may trail a conclusive A response. Some firewalls drop every AAAA
/// query.
const AAAA_DELAY_MAX: Duration = Duration::from_millis(500);
/// How long the A response may trail IPv6 addresses. It is longer, because many hosts cannot use
/// those.
const A_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long addresses are cached if the query for the other IP version failed.
const PARTIAL_TTL_MAX: Duration = Duration::from_secs(10);

/// Reads the configuration for each lookup, since DHCP may change it while the agent runs.
pub(super) async fn resolve(name: &str) -> io::Result<Resolved> {
    // An entry of either IP version ends the search.
    let addresses = files::host_addresses(&files::read("/etc/hosts")?, name);
    if !addresses.is_empty() {
        return Ok(Resolved {
            addresses,
            ttl: None,
        });
    }
    let hostname = files::read("/proc/sys/kernel/hostname")?;
    let conf = ResolvConf::parse(&files::read("/etc/resolv.conf")?, &hostname);
    query_servers(name, &conf).await
}

/// Gives each server its own resolver. Hickory's pool has one deadline for all servers, and stops
/// at a REFUSED response.
///
/// "No such name" also moves on to the next server, because it may be the response for a search
/// domain only.
async fn query_servers(name: &str, conf: &ResolvConf) -> io::Result<Resolved> {
    let candidates = &conf.candidates(name.parse().map_err(io::Error::other)?);
    let mut attempts = Vec::new();
    for &server in &conf.servers {
        attempts.push(async move {
            let result = timeout(SERVER_TIMEOUT, query_server(server, candidates, conf)).await;
            result
                .unwrap_or(Err(NetError::Timeout))
                .map_err(|error| (server.ip(), error))
        });
    }
    first_success(attempts, SERVER_DELAY)
        .await
        .map_err(|errors| describe(name, &errors))
}

/// Returns the addresses of the first candidate that has any, or the last error.
async fn query_server(
    server: SocketAddr,
    candidates: &[Name],
    conf: &ResolvConf,
) -> Result<Resolved, NetError> {
    let mut entry = if conf.use_tcp {
        NameServerConfig::tcp(server.ip())
    } else {
        NameServerConfig::udp_and_tcp(server.ip())
    };
    for connection in &mut entry.connections {
        connection.port = server.port();
    }
    let mut options = ResolverOpts::default();
    options.use_hosts_file = ResolveHosts::Never;
    options.timeout = QUERY_TIMEOUT;
    options.attempts = 0;
    options.edns0 = conf.edns0;
    let config = ResolverConfig::from_name_servers(vec![entry]);
    let resolver = TokioResolver::builder_with_config(config, Default::default())
        .with_options(options)
        .build()?;
    let mut result = Err("no name to query".into());
    for name in candidates {
        result = query_name(&resolver, name, conf.no_aaaa).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Queries both IP versions at once. When one response is conclusive, the other gets only a short
/// time.
async fn query_name(
    resolver: &TokioResolver,
    name: &Name,
    no_aaaa: bool,
) -> Result<Resolved, NetError> {
    let query = |kind| async move { addresses(&resolver.lookup(name.clone(), kind).await?) };
    if no_aaaa {
        return query(RecordType::A).await;
    }

    let a = pin!(query(RecordType::A));
    let aaaa = pin!(query(RecordType::AAAA));
    let (a, aaaa) = match select(a, aaaa).await {
        Either::Left((a, aaaa)) => {
            let is_conclusive = a.as_ref().err().is_none_or(NetError::is_nx_domain);
            let limit = if is_conclusive {
                AAAA_DELAY_MAX
            } else {
                QUERY_TIMEOUT
            };
            let aaaa = timeout(limit, aaaa).await.unwrap_or(Err(NetError::Timeout));
            (a, aaaa)
        }
        Either::Right((aaaa, a)) => {
            let limit = if aaaa.is_ok() {
                A_DELAY_MAX
            } else {
                QUERY_TIMEOUT
            };
            let a = timeout(limit, a).await.unwrap_or(Err(NetError::Timeout));
            (a, aaaa)
        }
    };

    match (a, aaaa) {
        (Ok(mut a), Ok(aaaa)) => {
            a.addresses.extend(aaaa.addresses);
            a.ttl = a.ttl.min(aaaa.ttl);
            Ok(a)
        }
        (Ok(mut resolved), Err(error)) | (Err(error), Ok(mut resolved)) => {
            if !error.is_no_records_found() {
                resolved.ttl = resolved.ttl.min(Some(PARTIAL_TTL_MAX));
            }
            Ok(resolved)
        }
        (Err(error), Err(_)) => Err(error),
    }
}

fn addresses(lookup: &Lookup) -> Result<Resolved, NetError> {
    let records = lookup.answers();
    let addresses: Vec<IpAddr> = records.iter().filter_map(|it| it.data.ip_addr()).collect();
    if addresses.is_empty() {
        return Err("the response has no address".into());
    }
    let ttl = records.iter().map(|it| it.ttl).min();
    Ok(Resolved {
        addresses,
        ttl: ttl.map(|seconds| Duration::from_secs(seconds.into())),
    })
}

fn describe(name: &str, errors: &[(IpAddr, NetError)]) -> io::Error {
    let failures: String = errors
        .iter()
        .filter(|(_, error)| !error.is_no_records_found())
        .map(|(server, error)| format!("; name server {server}: {error}"))
        .collect();
    let has_timeout = errors
        .iter()
        .any(|(_, error)| matches!(error, NetError::Timeout));
    let kind = if has_timeout {
        io::ErrorKind::TimedOut
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(kind, format!("no address found for {name}{failures}"))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum Server {
        Silent,
        /// Responds with this error code.
        Error(u8),
        /// Responds with NXDOMAIN for the search domain, and REFUSED for other names.
        LocalZoneOnly,
        /// Has an A record for 127.0.0.N with a TTL of 42 s.
        Address(u8),
        /// Has 127.0.0.1 and ::1.
        DualStack,
        Ipv6Only,
        /// Has 127.0.0.1 in the search domain only, and drops AAAA queries.
        DropsAaaa,
    }

    const SERVFAIL: u8 = 2;
    const NXDOMAIN: u8 = 3;
    const REFUSED: u8 = 5;

    impl Server {
        fn respond(self, query: &[u8]) -> Option<Vec<u8>> {
            let name_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap();
            let mut response = query[..name_end + 5].to_vec();
            response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0]);
            let is_a = query[name_end + 2] == 1;
            match self {
                Self::Silent => return None,
                Self::DropsAaaa if !is_a => return None,
                Self::DropsAaaa if !query[..name_end].ends_with(b"corp") => response[3] |= NXDOMAIN,
                Self::DropsAaaa | Self::DualStack if is_a => {
                    return Self::Address(1).respond(query);
                }
                Self::DualStack | Self::Ipv6Only if !is_a => {
                    response[7] = 1;
                    response.extend([0xc0, 12, 0, 28, 0, 1, 0, 0, 0, 42, 0, 16]);
                    response.extend(Ipv6Addr::LOCALHOST.octets());
                }
                Self::Error(code) => response[3] |= code,
                Self::LocalZoneOnly if query[..name_end].ends_with(b"corp") => {
                    response[3] |= NXDOMAIN;
                }
                Self::LocalZoneOnly => response[3] |= REFUSED,
                Self::Address(last) if is_a => {
                    response[7] = 1;
                    response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 42, 0, 4, 127, 0, 0, last]);
                }
                Self::Address(_) | Self::DualStack | Self::Ipv6Only | Self::DropsAaaa => {}
            }
            Some(response)
        }
    }

    async fn query(servers: &[Server]) -> io::Result<Resolved> {
        query_with("", servers).await
    }

    async fn query_with(options: &str, servers: &[Server]) -> io::Result<Resolved> {
        let mut conf = ResolvConf::parse(&format!("search corp\noptions {options}"), "");
        conf.servers.clear();
        for &server in servers {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            conf.servers.push(socket.local_addr().unwrap());
            tokio::spawn(async move {
                let mut buffer = [0; 1500];
                while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                    if let Some(response) = server.respond(&buffer[..length]) {
                        socket.send_to(&response, client).await.unwrap();
                    }
                }
            });
        }
        query_servers("portal.test", &conf).await
    }

    #[tokio::test]
    async fn both_ip_versions_are_queried_unless_no_aaaa_is_set() {
        let v4 = Ipv4Addr::LOCALHOST.into();
        let v6 = Ipv6Addr::LOCALHOST.into();
        let cases: [(_, _, &[IpAddr]); 3] = [
            ("", Server::DualStack, &[v4, v6]),
            ("", Server::Ipv6Only, &[v6]),
            ("no-aaaa", Server::DualStack, &[v4]),
        ];
        for (options, server, expected) in cases {
            let resolved = query_with(options, &[server]).await.unwrap();
            assert_eq!(resolved.addresses, expected, "{server:?} {options}");
        }
    }

    /// Waiting for both AAAA queries of the search list would exceed the server's timeout.
    #[tokio::test]
    async fn dropped_aaaa_queries_are_not_awaited() {
        let resolved = query(&[Server::DropsAaaa]).await.unwrap();
        assert_eq!(resolved.addresses, [Ipv4Addr::LOCALHOST]);
        assert_eq!(resolved.ttl, Some(PARTIAL_TTL_MAX));
    }

    #[tokio::test]
    async fn use_vc_sends_queries_over_tcp() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut conf = ResolvConf::parse("options use-vc", "");
        conf.servers = vec![listener.local_addr().unwrap()];
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    while let Ok(length) = stream.read_u16().await {
                        let mut query = vec![0; length.into()];
                        stream.read_exact(&mut query).await.unwrap();
                        let response = Server::Address(3).respond(&query).unwrap();
                        let length = u16::try_from(response.len()).unwrap();
                        stream.write_u16(length).await.unwrap();
                        stream.write_all(&response).await.unwrap();
                    }
                });
            }
        });
        let resolved = query_servers("portal.test", &conf).await.unwrap();
        assert_eq!(resolved.addresses, [IpAddr::from([127, 0, 0, 3])]);
    }

    #[tokio::test]
    async fn failing_name_server_does_not_hide_the_next() {
        for first in [
            Server::Silent,
            Server::Error(REFUSED),
            Server::Error(SERVFAIL),
            Server::LocalZoneOnly,
        ] {
            let resolved = query(&[first, Server::Address(2)]).await.unwrap();
            assert_eq!(resolved.addresses, [IpAddr::from([127, 0, 0, 2])]);
            assert_eq!(resolved.ttl, Some(Duration::from_secs(42)), "{first:?}");
        }
    }

    #[tokio::test]
    async fn first_name_server_is_preferred() {
        let resolved = query(&[Server::Address(1), Server::Address(2)]).await;
        assert_eq!(resolved.unwrap().addresses, [Ipv4Addr::LOCALHOST]);
    }

    #[tokio::test]
    async fn error_names_failed_servers() {
        let error = query(&[Server::Error(NXDOMAIN)]).await.unwrap_err();
        assert_eq!(error.to_string(), "no address found for portal.test");
        let error = query(&[Server::Error(REFUSED)]).await.unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains("name server 127.0.0.1: ") && error.contains("Refused"),
            "{error}"
        );
    }
}
