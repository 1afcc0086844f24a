//! Resolves names from the hosts file and the configured name servers, without libc.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hickory_resolver::config::{
    LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use hickory_resolver::{Hosts, TokioResolver};
use tokio::time::timeout;

use super::Resolved;
use crate::race::first_success;

/// The head start of one name server over the next. The order matters, since a later, public one may not know private names.
const SERVER_DELAY: Duration = Duration::from_secs(1);
/// The timeout of one query, including its retransmissions.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of one server for the whole search list. Three silent servers fail within the 10 s of a connection.
const SERVER_TIMEOUT: Duration = Duration::from_secs(7);

/// Reads the configuration for each lookup, since DHCP may change it while the agent runs.
pub(super) async fn resolve(name: &str) -> io::Result<Resolved> {
    // An entry of either IP version ends the search. The resolver alone would query DNS for the other version.
    let hosts = Hosts::from_system().unwrap_or_default();
    let parsed: Name = name.parse().map_err(io::Error::other)?;
    let mut addresses = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        if let Some(lookup) = hosts.lookup_static_host(&Query::query(parsed.clone(), kind)) {
            addresses.extend(lookup.answers().iter().filter_map(|it| it.data.ip_addr()));
        }
    }
    if !addresses.is_empty() {
        return Ok(Resolved {
            addresses,
            ttl: None,
        });
    }
    let (config, options) = read_system_conf().unwrap_or_else(|_| {
        // As glibc does without a name server in resolv.conf.
        let local = NameServerConfig::udp_and_tcp(Ipv4Addr::LOCALHOST.into());
        (
            ResolverConfig::from_name_servers(vec![local]),
            ResolverOpts::default(),
        )
    });
    query_servers(name, config, options).await
}

/// Gives each server its own resolver. Hickory's pool has one deadline for all servers, and stops at a REFUSED response.
///
/// "No such name" also moves on to the next server, because it may be the response for a search domain only.
async fn query_servers(
    name: &str,
    config: ResolverConfig,
    mut options: ResolverOpts,
) -> io::Result<Resolved> {
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    options.use_hosts_file = ResolveHosts::Never;
    options.timeout = QUERY_TIMEOUT;
    options.attempts = 0;
    let (domain, search, servers) = config.into_parts();
    let attempts: Vec<_> = servers
        .into_iter()
        .map(|server| {
            let ip = server.ip;
            let config = ResolverConfig::from_parts(domain.clone(), search.clone(), vec![server]);
            let query = query_server(name, config, options.clone());
            async move {
                let result = timeout(SERVER_TIMEOUT, query).await;
                result
                    .unwrap_or(Err(NetError::Timeout))
                    .map_err(|error| (ip, error))
            }
        })
        .collect();
    first_success(attempts, SERVER_DELAY)
        .await
        .map_err(|errors| describe(name, &errors))
}

async fn query_server(
    name: &str,
    config: ResolverConfig,
    options: ResolverOpts,
) -> Result<Resolved, NetError> {
    let resolver = TokioResolver::builder_with_config(config, Default::default())
        .with_options(options)
        .build()?;
    let lookup = resolver.lookup_ip(name).await?;
    let mut addresses: Vec<IpAddr> = lookup.iter().collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    let ttl = lookup.as_lookup().answers().iter().map(|it| it.ttl).min();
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
    let kind = match errors.iter().any(|it| matches!(it.1, NetError::Timeout)) {
        true => io::ErrorKind::TimedOut,
        false => io::ErrorKind::Other,
    };
    io::Error::new(kind, format!("no address found for {name}{failures}"))
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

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
    }

    const SERVFAIL: u8 = 2;
    const NXDOMAIN: u8 = 3;
    const REFUSED: u8 = 5;

    impl Server {
        fn respond(self, query: &[u8]) -> Option<Vec<u8>> {
            let name_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap();
            let mut response = query[..name_end + 5].to_vec();
            response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0]);
            match self {
                Self::Silent => return None,
                Self::Error(code) => response[3] |= code,
                Self::LocalZoneOnly if query[..name_end].ends_with(b"corp") => {
                    response[3] |= NXDOMAIN;
                }
                Self::LocalZoneOnly => response[3] |= REFUSED,
                Self::Address(last) if query[name_end + 2] == 1 => {
                    response[7] = 1;
                    response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 42, 0, 4, 127, 0, 0, last]);
                }
                Self::Address(_) => {}
            }
            Some(response)
        }
    }

    async fn query(servers: &[Server]) -> io::Result<Resolved> {
        let mut config =
            ResolverConfig::from_parts(None, vec!["corp.".parse().unwrap()], Vec::new());
        for &server in servers {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let mut entry = NameServerConfig::udp(Ipv4Addr::LOCALHOST.into());
            entry.connections[0].port = socket.local_addr().unwrap().port();
            config.add_name_server(entry);
            tokio::spawn(async move {
                let mut buffer = [0; 1500];
                while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                    if let Some(response) = server.respond(&buffer[..length]) {
                        socket.send_to(&response, client).await.unwrap();
                    }
                }
            });
        }
        query_servers("portal.test", config, ResolverOpts::default()).await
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
