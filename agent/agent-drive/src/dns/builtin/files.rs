//! Parses `/etc/hosts` and `/etc/resolv.conf`. As in glibc, an invalid line or word is skipped and
//! affects nothing else. The crate `resolv-conf` is stricter than glibc: it drops a name server
//! whose interface has a hyphen in its name.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::{fs, io};

use hickory_resolver::proto::rr::Name;

const PORT: u16 = 53;
/// glibc's limit.
const NDOTS_MAX: usize = 15;

/// Reads a file in any ASCII-compatible encoding. As in glibc, one that is missing or not
/// accessible counts as empty.
pub(super) fn read(path: &str) -> io::Result<String> {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => match error.kind() {
            NotFound | PermissionDenied | IsADirectory | NotADirectory => Ok(String::new()),
            kind => Err(io::Error::new(kind, format!("cannot read {path}: {error}"))),
        },
    }
}

/// The first word and the other words of each line, without comments.
fn entries<'a>(
    text: &'a str,
    comment: &'a [char],
) -> impl Iterator<Item = (&'a str, impl Iterator<Item = &'a str>)> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    lines.filter_map(move |line| {
        let mut words = line.split(comment).next()?.split_ascii_whitespace();
        Some((words.next()?, words))
    })
}

/// The addresses of `name` in a hosts file, IPv4 first.
pub(super) fn host_addresses(hosts: &str, name: &str) -> Vec<IpAddr> {
    let name = name.trim_end_matches('.');
    let mut addresses: Vec<IpAddr> = entries(hosts, &['#'])
        .filter_map(|(address, mut names)| {
            let is_listed = names.any(|it| it.trim_end_matches('.').eq_ignore_ascii_case(name));
            is_listed.then(|| address.parse().ok())?
        })
        .collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses
}

/// The settings of `resolv.conf` that the resolver uses. It has its own timeouts and order of
/// servers.
#[derive(Debug)]
pub(super) struct ResolvConf {
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<Name>,
    ndots: usize,
    no_tld_query: bool,
    pub(super) no_aaaa: bool,
    pub(super) edns0: bool,
    /// `use-vc`: send queries over TCP only.
    pub(super) use_tcp: bool,
}

impl ResolvConf {
    /// The domain of `hostname` is the default search list.
    pub(super) fn parse(text: &str, hostname: &str) -> Self {
        let domain = hostname.trim().split_once('.').map(|(_, domain)| domain);
        let mut conf = Self {
            servers: Vec::new(),
            search: domains(domain.into_iter()),
            ndots: 1,
            no_tld_query: false,
            no_aaaa: false,
            edns0: false,
            use_tcp: false,
        };
        for (keyword, mut words) in entries(text, &['#', ';']) {
            match keyword {
                "nameserver" => {
                    // The DNS client cannot use the zone of an IPv6 address.
                    let address = words.next().and_then(|it| it.split('%').next());
                    let address = address.and_then(|it| it.parse().ok());
                    conf.servers
                        .extend(address.map(|ip| SocketAddr::new(ip, PORT)));
                }
                "domain" => conf.search = domains(words.take(1)),
                "search" => conf.search = domains(words),
                "options" => words.for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        if conf.servers.is_empty() {
            conf.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        conf
    }

    fn set(&mut self, option: &str) {
        match option {
            "no-aaaa" => self.no_aaaa = true,
            "edns0" => self.edns0 = true,
            "use-vc" => self.use_tcp = true,
            "no-tld-query" | "no_tld_query" => self.no_tld_query = true,
            _ => {
                let ndots = option.strip_prefix("ndots:").and_then(|it| it.parse().ok());
                self.ndots = ndots.unwrap_or(self.ndots).min(NDOTS_MAX);
            }
        }
    }

    /// The fully qualified names to try for `name`, in order.
    pub(super) fn candidates(&self, mut name: Name) -> Vec<Name> {
        let is_complete = name.is_fqdn();
        name.set_fqdn(true);
        if is_complete || name.is_localhost() {
            return vec![name];
        }
        let mut names: Vec<Name> = self
            .search
            .iter()
            .filter_map(|domain| name.clone().append_domain(domain).ok())
            .collect();
        let dots = usize::from(name.num_labels()).saturating_sub(1);
        if dots >= self.ndots {
            names.insert(0, name);
        } else if dots > 0 || !self.no_tld_query || names.is_empty() {
            names.push(name);
        }
        names
    }
}

/// systemd-resolved writes `search .` for an empty list.
fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<Name> {
    let names = words.filter_map(|word| word.parse::<Name>().ok());
    names.filter(|name| name.num_labels() > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_bytes(bytes: &[u8]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        read(file.path().to_str().unwrap()).unwrap()
    }

    fn texts(items: &[impl ToString]) -> Vec<String> {
        items.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn invalid_parts_of_hosts_file_affect_nothing_else() {
        let hosts = read_bytes(
            b"\xef\xbb\xbffd00::1 portal.test\r\n# B\xfcro\n10.0.0.1\tm\xfcller  Portal.Test. # \xe4\n\
              10.0.0.300 portal.test\n10.0.0.3 other # portal.test\n10.0.0.4\n  10.0.0.2 portal.test",
        );
        for name in ["portal.test", "PORTAL.test."] {
            let addresses = texts(&host_addresses(&hosts, name));
            assert_eq!(addresses, ["10.0.0.1", "10.0.0.2", "fd00::1"]);
        }
        assert!(host_addresses(&hosts, "portal").is_empty());
        assert_eq!(read("/dev/null/hosts").unwrap(), "");
    }

    #[test]
    fn invalid_parts_of_resolv_conf_affect_nothing_else() {
        let text = read_bytes(
            b"\xef\xbb\xbfnameserver 10.0.0.1 # B\xfcro\r\n; nameserver 10.0.0.9\nnameserver dns.test\nnameserver\n\
              nameserver\tfd00::1%br-lan\nsearch b\xfcro a..b corp\nsortlist x\n\
              options unknown ndots:x use-vc\noptions edns0 no-aaaa",
        );
        let conf = ResolvConf::parse(&text, "");
        assert_eq!(texts(&conf.servers), ["10.0.0.1:53", "[fd00::1]:53"]);
        assert_eq!(texts(&conf.search), ["corp"]);
        assert_eq!((conf.ndots, conf.use_tcp, conf.no_aaaa), (1, true, true));

        let conf = ResolvConf::parse("options use-vc", "");
        assert_eq!(texts(&conf.servers), ["127.0.0.1:53"]);
        assert!(conf.use_tcp && !conf.no_aaaa);
    }

    #[test]
    fn search_list_follows_glibc() {
        for (text, name, expected) in [
            ("", "a", "a.site. a."),
            ("search .", "a", "a."),
            ("search x y.", "a.b", "a.b. a.b.x. a.b.y."),
            ("search x\noptions ndots:2", "a.b", "a.b.x. a.b."),
            ("search x\ndomain y z", "a", "a.y. a."),
            ("domain y\nsearch x\noptions no-tld-query", "a", "a.x."),
            ("search x", "a.", "a."),
            ("search x", "localhost", "localhost."),
        ] {
            let names = ResolvConf::parse(text, "node.site\n").candidates(name.parse().unwrap());
            assert_eq!(texts(&names).join(" "), expected, "{text}");
        }
    }
}
