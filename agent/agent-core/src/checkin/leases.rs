//! Finds the DHCP leases that keep a container from getting its reserved address, or that keep the
//! name of a removed one in the DNS (SVC-12).

use std::collections::{BTreeMap, BTreeSet};

/// Lines of `EXPIRY MAC ADDRESS NAME CLIENT-ID`. dnsmasq reads it only when it starts.
pub const LEASES: &str = "/var/lib/misc/dnsmasq.leases";
/// Lines of `MAC,ADDRESS`.
pub const RESERVATIONS: &str = "/var/lib/dnsmasq/dhcp-hosts";

/// A lease's name if it has none.
const NO_NAME: &str = "*";

/// The lease file without the leases of addresses that are reserved for other clients, and without
/// the names in `removed_hosts`; `None` if it needs no change.
///
/// A lease that loses its name stays, because its client may still use the address.
pub fn corrected_leases(
    leases: &str,
    reservations: &str,
    removed_hosts: &BTreeSet<String>,
) -> Option<String> {
    let mut owners = BTreeMap::<_, BTreeSet<_>>::new();
    for (mac, address) in reservations.lines().filter_map(|it| it.split_once(',')) {
        owners
            .entry(address)
            .or_default()
            .insert(mac.to_ascii_lowercase());
    }
    let mut corrected = String::new();
    for line in leases.split_inclusive('\n') {
        let mut fields: Vec<&str> = line.split(' ').collect();
        if let [_, mac, address, name, ..] = &mut fields[..] {
            if owners.get(*address).is_some_and(|it| !it.contains(*mac)) {
                continue;
            }
            if removed_hosts.contains(&name.to_ascii_lowercase()) {
                *name = NO_NAME;
            }
        }
        corrected += &fields.join(" ");
    }
    (corrected != leases).then_some(corrected)
}

/// The names from which dnsmasq answers queries, in lower case.
pub(super) fn leased_names(leases: &str) -> BTreeSet<String> {
    let names = leases.lines().filter_map(|line| line.split(' ').nth(3));
    names.map(str::to_ascii_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_leases_of_other_clients_addresses() {
        let reservations = "0A,10.0.0.1\n0b,10.0.0.2\n0c,10.0.0.2\n0d,10.0.0.3\n";
        let correct = |leases: &str| corrected_leases(leases, reservations, &BTreeSet::new());
        let rest = "9 0a 10.0.0.1 * *\n9 0b 10.0.0.2 * *\n9 0e 10.0.0.30 * *\nduid 00:01\n";
        assert_eq!(correct(rest), None);
        assert_eq!(
            correct(&format!("9 0f 10.0.0.3 db *\n{rest}")).unwrap(),
            rest
        );
    }

    #[test]
    fn lease_of_a_removed_host_loses_only_its_name() {
        let removed = ["db".to_owned()].into();
        let leases = "9 0a 10.0.0.1 DB 01:0a\n9 0b 10.0.0.2 db2 *\n";
        let corrected = corrected_leases(leases, "", &removed).unwrap();
        assert_eq!(corrected, "9 0a 10.0.0.1 * 01:0a\n9 0b 10.0.0.2 db2 *\n");
        assert_eq!(corrected_leases(&corrected, "", &removed), None);
    }
}
