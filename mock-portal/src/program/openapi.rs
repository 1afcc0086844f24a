//! `mock-portal openapi`: prints the OpenAPI document of an API.

use anyhow::Context as _;
use mock_portal::openapi;

use super::cli::{ApiName, Openapi};
use super::{Failure, print_bytes, read_dialect};

/// Pretty-prints the document, because it is read, diffed and committed.
pub(super) fn run(options: &Openapi) -> Result<(), Failure> {
    let document = match options.api {
        ApiName::Agent => openapi::agent(&read_dialect(options.dialect.as_deref())?),
        ApiName::Lab => openapi::lab(),
        ApiName::Adapter => openapi::adapter(),
    };
    let mut text = serde_json::to_vec_pretty(&document).context("cannot serialize the document")?;
    text.push(b'\n');
    Ok(print_bytes(&text)?)
}
