//! Checks that a snapshot is for this host's site.

use protocol::checkin::snapshot::RawSnapshot;

use super::facts::BootFacts;

/// The start of the [`rejection_reason`] for a site that the Manager does not know.
pub(super) const UNKNOWN_SITE: &str = "unknown site";

/// Returns the reason to reject a snapshot that is not for this host's site. Applying it would
/// remove everything that the host serves.
pub fn rejection_reason(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    previous: Option<&RawSnapshot>,
) -> Option<String> {
    let own_site = facts.site;
    let had_site = || previous.is_some_and(|previous| !matches!(previous.site(), Ok(None)));
    // Only the ID is read, so that an invalid entry cannot disable this check.
    let site = super::field::Field::section(snapshot, "site");
    let id: Option<protocol::checkin::SiteId> = if site.is_null() {
        None
    } else {
        Some(site.get("id").parse().ok()?)
    };
    match id {
        Some(id) if id != own_site => Some(format!(
            "the snapshot is for site {id}, but this host serves site {own_site}"
        )),
        None if had_site() || !facts.is_with_manager => Some(format!(
            "{UNKNOWN_SITE} {own_site}; create it in the Manager, or correct SITE_ID"
        )),
        _ => None,
    }
}
