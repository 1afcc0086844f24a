//! Applies fault rules to a check-in, for the server and for virtual time.

use protocol::problem::ProblemCode;

use super::{Manager, ManagerRequest};
use crate::fault::RequestFaults;
use crate::portal::Portal;
use crate::request::PortalNow;
use crate::response::{EncodedResponse, Explanation};

/// The response to a check-in, after faults were applied.
#[derive(Debug)]
#[non_exhaustive]
pub struct CheckInResponse {
    pub encoded: EncodedResponse,
    /// The Manager's own status. `None` if a fault intercepted the request; the portal counts
    /// those.
    pub manager_status: Option<u16>,
    /// The code of an injected error response.
    pub code: Option<ProblemCode>,
    /// Why the request was rejected or intercepted.
    pub explanation: Option<Box<Explanation>>,
}

impl Manager {
    /// Like [`Self::respond`], with the faults that `portal` selected for the request. The caller
    /// waits for their delays first. `nonce` must differ between the requests of one host.
    pub fn respond_with_faults(
        &self,
        request: &ManagerRequest<'_>,
        portal: &Portal,
        faults: Option<&mut RequestFaults>,
        now: PortalNow,
        nonce: u64,
    ) -> CheckInResponse {
        let Some(faults) = faults else {
            return self.respond(request, now.wall).into();
        };
        let mut response = match faults.intercept(portal, now) {
            Some((injected, _)) => CheckInResponse {
                encoded: injected.encode(&portal.settings().dialect),
                manager_status: None,
                code: injected.code(),
                explanation: injected.into_explanation(),
            },
            None => {
                // The Manager does not know the ETag of a snapshot that a fault modifies, so the
                // fault handles `If-None-Match`.
                let (tags, headers): (Vec<(&str, &[u8])>, Vec<_>) =
                    request.headers.iter().copied().partition(|(name, _)| {
                        *name == "if-none-match" && faults.has_snapshot_fault()
                    });
                let sent_tag = tags.first().and_then(|(_, tag)| str::from_utf8(tag).ok());
                let request = ManagerRequest {
                    headers: &headers,
                    ..*request
                };
                let mut response = self.respond(&request, now.wall);
                faults.tamper_with_snapshot(portal, |it| response.tamper(it, sent_tag, nonce));
                response.into()
            }
        };
        faults.corrupt(portal, &mut response.encoded, now);
        response
    }
}

impl From<super::ManagerResponse> for CheckInResponse {
    fn from(response: super::ManagerResponse) -> Self {
        Self {
            manager_status: Some(response.status),
            code: None,
            explanation: response.code.map(|code| {
                Box::new(Explanation {
                    rule: "MGR-3",
                    expected: "a valid check-in".to_owned(),
                    came: code.to_owned(),
                    signature: None,
                })
            }),
            encoded: EncodedResponse {
                status: response.status,
                headers: response.headers,
                body: response.body,
            },
        }
    }
}
