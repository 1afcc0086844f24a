//! Name resolution for every outgoing connection.
//!
//! In a static binary, glibc's `getaddrinfo` loads the host's NSS modules and can crash. The agents therefore enable the
//! `builtin-dns` feature, which reads `/etc/hosts` and `/etc/resolv.conf` directly. Other builds use the system's resolver.

use std::io;
use std::net::{IpAddr, SocketAddr};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// The addresses of a host name or IP literal.
///
/// # Errors
/// When the name does not resolve.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Ok(vec![(address, port).into()]),
        // Boxed, so that the state of a lookup does not enlarge every simulated agent.
        Err(_) => Box::pin(lookup_name(host, port)).await,
    }
}

#[cfg(not(feature = "builtin-dns"))]
async fn lookup_name(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host((name, port)).await?.collect())
}

/// Reads the configuration for each lookup, since DHCP may change it while the agent runs.
#[cfg(feature = "builtin-dns")]
async fn lookup_name(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig};
    use hickory_resolver::proto::op::Query;
    use hickory_resolver::proto::rr::RecordType;
    use hickory_resolver::{Hosts, TokioResolver};

    // An entry of either IP version ends the search. The resolver alone would ask DNS for the other version.
    let hosts = Hosts::from_system().unwrap_or_default();
    let mut addresses = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        let query = Query::query(name.parse().map_err(io::Error::other)?, kind);
        if let Some(found) = hosts.lookup_static_host(&query) {
            addresses.extend(
                found
                    .answers()
                    .iter()
                    .filter_map(|record| record.data.ip_addr()),
            );
        }
    }
    if addresses.is_empty() {
        let mut builder = TokioResolver::builder_tokio().unwrap_or_else(|_| {
            // As glibc does without a name server in resolv.conf.
            let local = NameServerConfig::udp_and_tcp([127, 0, 0, 1].into());
            TokioResolver::builder_with_config(
                ResolverConfig::from_parts(None, Vec::new(), vec![local]),
                Default::default(),
            )
        });
        let options = builder.options_mut();
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        // Servers are asked in order: a later, public one may not know private names.
        options.server_ordering_strategy =
            hickory_resolver::config::ServerOrderingStrategy::UserProvidedOrder;
        options.num_concurrent_reqs = 1;
        let resolver = builder.build().map_err(io::Error::other)?;
        let found =
            resolver
                .lookup_ip(name)
                .await
                .map_err(|error| match error.is_no_records_found() {
                    true => io::Error::other(format!("no address found for {name}")),
                    false => io::Error::other(error),
                })?;
        addresses.extend(found.iter());
    }
    addresses.sort_by_key(IpAddr::is_ipv6);
    Ok(addresses
        .into_iter()
        .map(|address| (address, port).into())
        .collect())
}

/// [`lookup`] as the resolver of a `reqwest` client.
#[derive(Debug, Clone, Copy)]
pub struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(lookup(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}
