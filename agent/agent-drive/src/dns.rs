//! Name resolution for every outgoing connection.
//!
//! In a static binary, glibc's `getaddrinfo` loads the host's NSS modules and can crash. It also
//! hides the TTL. The agents and the load generator therefore enable the `builtin-dns` feature,
//! which reads `/etc/hosts` and `/etc/resolv.conf` directly. Other builds use the system's
//! resolver.
//!
//! The built-in resolver skips an invalid line or word in either file. It follows `nameserver`,
//! `search`, `domain` and the options `ndots`, `no-aaaa`, `use-vc`, `no-tld-query` and `edns0`, but
//! has its own timeouts. The next name server is queried when one has no address or is silent for 1
//! s. An AAAA response may trail the A response by 0.5 s.

#[cfg(feature = "builtin-dns")]
mod builtin;
mod cache;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

pub(crate) use cache::Cache;

/// The result of a successful lookup.
#[derive(Debug)]
struct Resolved {
    addresses: Vec<IpAddr>,
    /// Known only for DNS records.
    ttl: Option<Duration>,
}

/// The addresses of a host name or IP literal.
///
/// # Errors
/// When the name does not resolve.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let addresses = resolve(host).await?.addresses;
    Ok(addresses.into_iter().map(|ip| (ip, port).into()).collect())
}

async fn resolve(host: &str) -> io::Result<Resolved> {
    match host.trim_matches(['[', ']']).parse() {
        Ok(address) => Ok(Resolved {
            addresses: vec![address],
            ttl: None,
        }),
        Err(_) => resolve_boxed(host).await,
    }
}

/// The box keeps a lookup's state out of every simulated agent. Erasing its type keeps the proof
/// that an agent's future is `Send` within the compiler's recursion limit.
fn resolve_boxed(name: &str) -> Pin<Box<dyn Future<Output = io::Result<Resolved>> + Send + '_>> {
    Box::pin(resolve_name(name))
}

#[cfg(not(feature = "builtin-dns"))]
use resolve_with_libc as resolve_name;

#[cfg(feature = "builtin-dns")]
async fn resolve_name(name: &str) -> io::Result<Resolved> {
    // A dynamic binary can also use the system's other sources, such as mDNS. None has `.invalid`
    // names (RFC 6761).
    let can_use_libc = !cfg!(target_feature = "crt-static") && !name.ends_with(".invalid");
    match builtin::resolve(name).await {
        Err(error) if can_use_libc && error.kind() != io::ErrorKind::TimedOut => {
            resolve_with_libc(name).await.map_err(|_| error)
        }
        result => result,
    }
}

async fn resolve_with_libc(name: &str) -> io::Result<Resolved> {
    let addresses = tokio::net::lookup_host((name, 0)).await?;
    Ok(Resolved {
        addresses: addresses.map(|address| address.ip()).collect(),
        ttl: None,
    })
}

/// [`lookup`] as the resolver of a `reqwest` client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(lookup(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}
