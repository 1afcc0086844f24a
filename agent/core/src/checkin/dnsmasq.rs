//! dnsmasq: the site's own names, and the addresses that are handed out there (SVC-10).
//!
//! It has something to do once the Manager knows the whole network: its domain, the range, the mask, the gateway and who is asked for
//! other names. Before that, and where these are taken away again, its files stay as they are.

use protocol::checkin::RawSnapshot;
use protocol::checkin::snapshot::Site;
use serde::Serialize;

use super::facts::BootFacts;
use super::services::{Cannot, Wanted, rendered};
use super::task::{File, Look, Seen};
use super::values::{address, forwarder, ipv4, mac, name};

/// What is read once, at its start.
pub const PATH: &str = "/etc/dnsmasq.conf";
/// The lists, which it reads again when it is told to.
pub const LISTS: [&str; 4] = [
    "/var/lib/dnsmasq/dhcp-hosts",
    "/var/lib/dnsmasq/hosts",
    "/var/lib/dnsmasq/dhcp-opts",
    "/var/lib/dnsmasq/servers",
];

/// What its files depend on; nothing while there is nothing to do.
pub(super) fn looks(snapshot: &RawSnapshot, _: &BootFacts) -> Result<Option<Look>, Cannot> {
    let site = snapshot.site()?;
    let files = || [PATH].into_iter().chain(LISTS).map(str::to_owned);
    Ok(site
        .as_ref()
        .and_then(|site| Network::of(site).ok())
        .map(|_| Look {
            files: files().collect(),
            ..Look::default()
        }))
}

/// What the Manager does not know yet of the network.
pub(super) fn idle(site: &Site) -> Option<String> {
    let lacking = Network::of(site).err()?.join(", ");
    Some(format!(
        "unchanged because the site's network settings are incomplete; set {lacking} in the Manager"
    ))
}

/// What stands in its files.
pub(super) fn wants(snapshot: &RawSnapshot, _: &BootFacts, _: &Seen) -> Result<Wanted, Cannot> {
    let site = snapshot.site()?;
    let Some((site, network)) = site
        .as_ref()
        .and_then(|site| Some((site, Network::of(site).ok()?)))
    else {
        return Ok(Wanted::default());
    };
    let domain = name(|| "site.internalDomain".to_owned(), network.domain)?;
    let range = || "site.dhcpRange".to_owned();
    let (first, last) = network.range.split_once(',').unwrap_or((network.range, ""));
    let page = Page {
        domain: &domain,
        first: ipv4(range, first)?.to_string(),
        last: ipv4(range, last)?.to_string(),
        mask: ipv4(|| "site.subnetMask".to_owned(), network.mask)?.to_string(),
    };
    let main = rendered(
        "dnsmasq.conf",
        include_str!("templates/dnsmasq.conf"),
        &page,
    )?;
    let [dhcp_hosts, hosts] = of_hosts(site, &domain)?;
    let gateway = ipv4(|| "site.gateway".to_owned(), network.gateway)?;
    let mut servers = String::new();
    for server in network.forwarders.split(',') {
        let server = forwarder(|| "site.dnsForwarders".to_owned(), server)?;
        servers.push_str(&format!("server={server}\n"));
    }
    let lists = [
        dhcp_hosts,
        hosts,
        format!("option:router,{gateway}\n"),
        servers,
    ];
    let file = |(path, content): (&str, String)| File::open(path, content);
    let all = [(PATH, main)]
        .into_iter()
        .chain(LISTS.into_iter().zip(lists));
    Ok(Wanted {
        files: all.map(file).collect(),
        ..Wanted::default()
    })
}

/// A network of which everything is known.
struct Network<'a> {
    domain: &'a str,
    range: &'a str,
    mask: &'a str,
    gateway: &'a str,
    forwarders: &'a str,
}

impl<'a> Network<'a> {
    /// The names of what is not known, if there is any.
    fn of(site: &'a Site) -> Result<Self, Vec<&'static str>> {
        let mut lacking = Vec::new();
        let mut known = |name, value: &'a Option<String>| {
            let text = value.as_deref().unwrap_or_default();
            if text.is_empty() {
                lacking.push(name);
            }
            text
        };
        let network = Self {
            domain: known("internalDomain", &site.internal_domain),
            range: known("dhcpRange", &site.dhcp_range),
            mask: known("subnetMask", &site.subnet_mask),
            gateway: known("gateway", &site.gateway),
            forwarders: known("dnsForwarders", &site.dns_forwarders),
        };
        match lacking.is_empty() {
            true => Ok(network),
            false => Err(lacking),
        }
    }
}

#[derive(Serialize)]
struct Page<'a> {
    domain: &'a str,
    first: String,
    last: String,
    mask: String,
}

/// Who gets which address, and who is at which one.
fn of_hosts(site: &Site, domain: &str) -> Result<[String; 2], Cannot> {
    let (mut by_card, mut machines, mut containers) = (String::new(), String::new(), String::new());
    for (at, node) in site.nodes.iter().enumerate() {
        let of_node = |member: &str| format!("site.nodes[{at}].{member}");
        if let Some(there) = node.ipv4_address.as_deref().filter(|it| !it.is_empty()) {
            let there = address(|| of_node("ipv4Address"), there)?;
            let name = name(|| of_node("name"), &node.name)?;
            machines.push_str(&format!("{there} {name}.{domain}\n"));
        }
        for (number, container) in node.containers.iter().enumerate() {
            let field = |member: &str| of_node(&format!("containers[{number}].{member}"));
            let there = address(|| field("ipv4Address"), &container.ipv4_address)?;
            let name = name(|| field("hostname"), &container.hostname)?;
            containers.push_str(&format!("{there} {name}.{domain}\n"));
            if let Some(card) = container.mac_address.as_deref().filter(|it| !it.is_empty()) {
                let card = mac(|| field("macAddress"), card)?;
                by_card.push_str(&format!("{card},{there}\n"));
            }
        }
    }
    Ok([by_card, machines + &containers])
}
