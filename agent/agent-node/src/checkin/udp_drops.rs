//! Remembers the UDP ports on which nginx has recently dropped datagrams at its session limit
//! (SVC-18).

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use agent_core::checkin::nginx::{FullCounter, UDP_DROP_MINUTES, UDP_LIMIT_LOG, UdpDrop};
use agent_drive::files::Root;

use super::nginx_log::drain;
use super::sockets::connected_udp_sockets;
use super::status::uptime_seconds;
use crate::run_file;

/// The uptime at which each drop was last found in the log.
const RECORD: &str = "/run/opensource-agent/udp-drops.json";

/// Empties nginx's log into the record. Returns the host's state if nginx has reached the limit for
/// all workers.
pub(super) fn collect(root: &Root) -> io::Result<Option<FullCounter>> {
    let last_drop = fs::metadata(root.path(UDP_LIMIT_LOG)).and_then(|it| it.modified());
    let mut found = BTreeSet::new();
    drain(root, UDP_LIMIT_LOG, |line| {
        found.extend(UdpDrop::parse(line));
    })?;
    if found.is_empty() {
        return Ok(None);
    }
    let counter = found
        .iter()
        .filter_map(|drop| drop.host)
        .map(|it| it.counter)
        .max();
    let full_counter = counter.and_then(|counter| {
        let sockets = connected_udp_sockets(root).ok()?;
        let age = last_drop.ok()?.elapsed().ok()?;
        Some(FullCounter {
            counter,
            ms_since_drop: age.as_millis().try_into().ok()?,
            sockets,
        })
    });

    let now = uptime_seconds();
    let mut drops = load_recent(root);
    drops.extend(found.into_iter().map(|drop| (drop, now)));
    let drops: Vec<(UdpDrop, i64)> = drops.into_iter().collect();
    run_file::write_json(root, RECORD, &drops)
        .map_err(|error| io::Error::other(format!("{RECORD}: {error}")))?;
    Ok(full_counter)
}

pub(super) fn recent(root: &Root) -> BTreeSet<UdpDrop> {
    load_recent(root).into_keys().collect()
}

/// A damaged record is empty. The next drop replaces it.
fn load_recent(root: &Root) -> BTreeMap<UdpDrop, i64> {
    let drops: Vec<(UdpDrop, i64)> = run_file::read_json(root, RECORD).unwrap_or_default();
    let oldest = uptime_seconds() - i64::from(UDP_DROP_MINUTES) * 60;
    drops.into_iter().filter(|(_, at)| *at >= oldest).collect()
}
