//! Renders dnsmasq's DNS and DHCP configuration (SVC-10).
//!
//! Its files stay untouched while the domain, range or mask is unset. An invalid host entry is
//! skipped; an invalid network setting keeps its previous value, because dropping it would take
//! DHCP or DNS away from everyone.

use std::collections::BTreeSet;

use protocol::checkin::snapshot::RawSnapshot;
use serde_json::json;

use super::facts::BootFacts;
use super::field::{Field, Skipped};
use super::host_task::{HostState, InspectRequest};
use super::leases::{LEASES, RESERVATIONS, corrected_leases, leased_names};
use super::render::{DesiredFiles, RenderError, Template};
use super::task::File;
use super::values::{address, forwarder, ipv4, mac, mask, name};

static TEMPLATE: Template = Template::new("dnsmasq.conf", include_str!("templates/dnsmasq.conf"));

/// The main file, which dnsmasq reads only at startup.
pub const PATH: &str = "/etc/dnsmasq.conf";
/// The list files, which dnsmasq rereads on SIGHUP.
pub const LISTS: [&str; 4] = [RESERVATIONS, HOSTS, OPTIONS, "/var/lib/dnsmasq/servers"];
const HOSTS: &str = "/var/lib/dnsmasq/hosts";
const OPTIONS: &str = "/var/lib/dnsmasq/dhcp-opts";
/// An option without a value is not sent. Without this line, dnsmasq names itself as the router.
const NO_ROUTER: &str = "option:router\n";

fn unset(site: &Field<'_>) -> Vec<&'static str> {
    ["internalDomain", "dhcpRange", "subnetMask"]
        .into_iter()
        .filter(|name| site.optional(name).is_none())
        .collect()
}

/// The files to inspect; none while there is nothing to do.
pub(super) fn inspect_request(
    snapshot: &RawSnapshot,
    _: &BootFacts,
) -> Result<Option<InspectRequest>, RenderError> {
    let site = Field::section(snapshot, "site");
    if !site.is_null() {
        site.get("nodes").items()?;
    }
    let files = [PATH, LEASES]
        .into_iter()
        .chain(LISTS)
        .map(str::to_owned)
        .collect();
    Ok(unset(&site).is_empty().then(|| InspectRequest {
        files,
        ..InspectRequest::default()
    }))
}

/// The reason why dnsmasq is left unchanged, if the site's settings are incomplete.
pub(super) fn idle_reason(snapshot: &RawSnapshot) -> Option<String> {
    let site = Field::section(snapshot, "site");
    let unset = unset(&site).join(", ");
    if site.is_null() || unset.is_empty() {
        return None;
    }
    Some(format!(
        "unchanged because the site's network settings are incomplete; set {unset} in the Manager"
    ))
}

pub(super) fn desired_files(
    snapshot: &RawSnapshot,
    _: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let site = Field::section(snapshot, "site");
    if !unset(&site).is_empty() {
        return Ok(DesiredFiles::default());
    }

    let mut skipped = Skipped::default();
    let previous = |option| {
        host_state
            .text(PATH)
            .lines()
            .find_map(|line| line.strip_prefix(option))
            .map(str::to_owned)
    };
    let domain = site.get("internalDomain").read(name);
    let domain = match previous("domain=").and_then(|it| name(String::new, &it).ok()) {
        Some(previous) => skipped.ok(domain).unwrap_or(previous),
        None => domain?,
    };
    let range = skipped.ok(range(&site)).or_else(|| previous("dhcp-range="));
    let forwarders = site.optional("dnsForwarders");
    let main = TEMPLATE
        .render(&json!({"domain": domain, "range": range, "is_isolated": forwarders.is_none()}))?;

    let gateway = match site.optional("gateway").map(|it| skipped.ok(it.read(ipv4))) {
        Some(Some(address)) => Some(format!("option:router,{address}\n")),
        Some(None) if !host_state.text(OPTIONS).is_empty() => None,
        _ => Some(NO_ROUTER.to_owned()),
    };
    let servers = match &forwarders {
        Some(forwarders) => servers(forwarders, &mut skipped),
        None => Some(String::new()),
    };
    let HostLists { leases, hosts } = hosts(&site.get("nodes").items()?, &domain, &mut skipped);
    let lists = LISTS
        .into_iter()
        .zip([Some(leases), Some(hosts), gateway, servers])
        .map(|(path, text)| {
            File::world_readable(
                path,
                text.unwrap_or_else(|| host_state.text(path).into_owned()),
            )
        });

    Ok(DesiredFiles {
        files: std::iter::once(File::world_readable(PATH, main))
            .chain(lists)
            .collect(),
        lacking: skipped.reasons,
        ..DesiredFiles::default()
    })
}

/// The names that a lease still has, although the desired files no longer list their hosts.
/// `earlier` has those that previous runs found.
pub(super) fn removed_hosts(
    desired: &[File],
    host_state: &HostState,
    earlier: &BTreeSet<String>,
) -> BTreeSet<String> {
    let Some(hosts) = desired.iter().find(|file| file.path == HOSTS) else {
        return BTreeSet::new();
    };
    let installed = host_state.text(HOSTS);
    let formerly_listed = host_names(&installed);
    let listed = host_names(&hosts.content);
    let mut names = leased_names(&host_state.text(LEASES));
    names.retain(|name| {
        (earlier.contains(name) || formerly_listed.contains(name)) && !listed.contains(name)
    });
    names
}

/// The names in a hosts file as a lease has them: without the domain.
fn host_names(hosts: &str) -> BTreeSet<String> {
    let names = hosts
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1)?.split('.').next());
    names.map(str::to_ascii_lowercase).collect()
}

pub(super) fn has_stale_leases(
    desired: &[File],
    host_state: &HostState,
    removed_hosts: &BTreeSet<String>,
) -> bool {
    desired.iter().any(|file| {
        file.path == RESERVATIONS
            && corrected_leases(&host_state.text(LEASES), &file.content, removed_hosts).is_some()
    })
}

/// The value of `dhcp-range`.
fn range(site: &Field<'_>) -> Result<String, RenderError> {
    let field = site.get("dhcpRange");
    let mask = site.get("subnetMask").read(mask)?;
    let text = field.text()?;
    let ends: Vec<_> = text
        .split([',', '-'])
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .collect();
    let parse = |text| ipv4(|| field.path.clone(), text);
    match ends[..] {
        [first, "static"] => Ok(format!("{},static,{mask},12h", parse(first)?)),
        [first, last] if parse(first)? & mask == parse(last)? & mask => {
            Ok(format!("{},{},{mask},12h", parse(first)?, parse(last)?))
        }
        _ => {
            Err(field.error("expected two addresses in one subnet, such as 10.0.0.100,10.0.0.200"))
        }
    }
}

/// None if no forwarder is valid.
fn servers(field: &Field<'_>, skipped: &mut Skipped) -> Option<String> {
    let text = skipped.ok(field.text())?;
    let entries = text
        .split(|c: char| c.is_whitespace() || ",;".contains(c))
        .filter(|it| !it.is_empty());
    let valid = entries.filter_map(|entry| {
        skipped.ok(forwarder(|| field.path.clone(), entry).map_err(RenderError::from))
    });
    let lines: String = valid.map(|it| format!("server={it}\n")).collect();
    if lines.is_empty() {
        return skipped.ok(Err(field.error("it has no valid name server")));
    }
    Some(lines)
}

/// The content of the list files that have an entry for each node and container.
struct HostLists {
    /// The static DHCP leases.
    leases: String,
    /// The addresses of the host names.
    hosts: String,
}

fn hosts(nodes: &[Field<'_>], domain: &str, skipped: &mut Skipped) -> HostLists {
    let containers: Vec<_> = nodes
        .iter()
        .filter_map(|node| skipped.ok(node.get("containers").items()))
        .flatten()
        .collect();
    let nodes = nodes
        .iter()
        .filter(|it| it.optional("ipv4Address").is_some())
        .map(|it| (it, "name"));
    let mut leases = String::new();
    let mut hosts = String::new();
    for (entry, key) in nodes.chain(containers.iter().map(|it| (it, "hostname"))) {
        let host = skipped.ok(entry.get(key).read(name)).unwrap_or_default();
        let Some(address) = skipped.ok_for(&host, entry.get("ipv4Address").read(address)) else {
            continue;
        };
        if !host.is_empty() {
            hosts += &format!("{address} {host}.{domain}\n");
        }
        if let Some(mac) = entry
            .optional("macAddress")
            .and_then(|it| skipped.ok_for(&host, it.read(mac)))
            && address.is_ipv4()
        {
            leases += &format!("{mac},{address}\n");
        }
    }
    HostLists { leases, hosts }
}
