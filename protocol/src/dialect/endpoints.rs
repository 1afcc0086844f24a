//! Validates each endpoint's path and success statuses.

use super::file::{DialectError, DialectFile, is_path};
use crate::endpoint::Endpoint;

/// A path template, split at its parameter.
pub(crate) type Template<'a> = (&'a str, Option<&'a str>);

impl DialectFile {
    /// The path after the base path, with `{id}` or `{version}` for its parameter.
    pub(super) fn path(&self, endpoint: Endpoint) -> &str {
        let default = match endpoint {
            Endpoint::Enroll => "/enroll",
            Endpoint::Sync => "/sync",
            Endpoint::Events => "/operations/{id}/events",
            Endpoint::Manifest => "/releases/{version}/manifest",
            Endpoint::RotateKey => "/rotate-key",
            Endpoint::CheckIn => crate::checkin::PATH,
        };
        self.paths.get(endpoint).map_or(default, String::as_str)
    }

    pub(super) fn template(&self, endpoint: Endpoint) -> Template<'_> {
        let path = self.path(endpoint);
        match parameter(endpoint).and_then(|name| path.split_once(name)) {
            Some((before, after)) => (before, Some(after)),
            None => (path, None),
        }
    }

    pub(super) fn check_endpoints(&self) -> Result<(), DialectError> {
        for &endpoint in Endpoint::ALL {
            let key = endpoint.label().replace('-', "_");
            if self.paths.get(endpoint).is_some() {
                self.check_path(endpoint)
                    .map_err(|reason| DialectError::new(&["paths", &key], reason))?;
            }
            if let Some(statuses) = self.success_statuses.get(endpoint) {
                check_statuses(statuses)
                    .map_err(|reason| DialectError::new(&["success_statuses", &key], reason))?;
            }
        }
        Ok(())
    }

    fn check_path(&self, endpoint: Endpoint) -> Result<(), String> {
        let path = self.path(endpoint);
        if !is_path(path) {
            return Err(
                "it must begin with / and have only printable ASCII, without spaces, ? and #"
                    .to_owned(),
            );
        }
        let (before, after) = self.template(endpoint);
        let has_other = [before, after.unwrap_or_default()]
            .concat()
            .contains(['{', '}']);
        match parameter(endpoint) {
            Some(name) if has_other || after.is_none() => {
                return Err(format!(
                    "it must contain {name} exactly once, and no other placeholder"
                ));
            }
            None if has_other => return Err("this path takes no placeholder; remove it".to_owned()),
            _ => {}
        }
        let mut others = Endpoint::ALL
            .iter()
            .filter(|it| ![endpoint, Endpoint::CheckIn].contains(it));
        match others.find(|other| overlap(path, self.path(**other))) {
            Some(other) => Err(format!(
                "a request could also match {other} at {}; give each endpoint its own path",
                self.path(*other)
            )),
            None => Ok(()),
        }
    }
}

const fn parameter(endpoint: Endpoint) -> Option<&'static str> {
    match endpoint {
        Endpoint::Events => Some("{id}"),
        Endpoint::Manifest => Some("{version}"),
        Endpoint::Enroll | Endpoint::Sync | Endpoint::RotateKey | Endpoint::CheckIn => None,
    }
}

/// Whether one path can match both templates. A segment with a parameter counts as matching any segment.
fn overlap(one: &str, other: &str) -> bool {
    let one = one.split('/');
    let other = other.split('/');
    one.clone().count() == other.clone().count()
        && one
            .zip(other)
            .all(|(a, b)| a == b || a.contains('{') || b.contains('{'))
}

fn check_statuses(statuses: &[u16]) -> Result<(), String> {
    if statuses.is_empty() {
        return Err("list at least one status, such as [200]".to_owned());
    }
    statuses.iter().try_for_each(|status| match status {
        204 | 205 => Err(format!(
            "HTTP {status} has no body, and the agent needs one from every endpoint; remove it"
        )),
        200..=299 => Ok(()),
        _ => Err(format!(
            "HTTP {status} is not a success; list only statuses from 200 to 299"
        )),
    })
}
