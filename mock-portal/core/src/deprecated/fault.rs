//! Methods with the released [`Fault`] in their signature. They omit faults that it cannot express.

use core::net::IpAddr;

use scenario::Fault;

use crate::fault::RequestFaults;
use crate::fault::relay::Passage;
use crate::fault::script::Script;
use crate::portal::Portal;
use crate::request::PortalNow;

impl Portal {
    /// Selects the fault for a new connection from `from`: a TLS fault or a refused connection.
    pub fn select_connection_fault(&self, from: IpAddr, now: PortalNow) -> Option<Fault> {
        self.connection_fault(from, now)?.try_into().ok()
    }
}

impl RequestFaults {
    /// The faults, in the order of their rules.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        // Faults are only ever removed, so the first call converts all of them.
        let by_name = self.released.get_or_init(|| {
            let named = self.names().zip(self.applied_faults());
            named
                .filter_map(|(name, fault)| Some((name.to_owned(), fault.clone().try_into().ok()?)))
                .collect()
        });
        self.names().filter_map(|name| by_name.get(name))
    }
}

impl Passage<'_> {
    /// The faults that apply. A fault is dropped as soon as it turns out to have no effect.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults.faults()
    }
}

impl Script {
    /// Builds the script for a request's faults, or returns `None` if none of them affects
    /// delivery. The earliest cut wins, and a cut past the last byte is ignored. Of several slow or
    /// framing faults, the first one wins.
    ///
    /// `Cut::Before` and `Cut::After` differ only in whether the portal processes the request,
    /// which is decided before there is a response. Neither sends any byte, so the script treats
    /// them alike.
    pub fn of<'a>(faults: impl IntoIterator<Item = &'a Fault>) -> Option<Self> {
        let faults: Vec<_> = faults.into_iter().cloned().map(Into::into).collect();
        Self::from_faults(&faults)
    }
}
