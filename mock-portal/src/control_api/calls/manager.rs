//! The Manager's sites, mail and API keys.

use std::num::NonZeroU64;

use portal_core::manager::{KeyInput, MailInput, SiteInput};
use protocol::checkin::SiteId;
use schemars::{Schema, SchemaGenerator, json_schema};

use crate::control_api::error::ControlApiError;
use crate::control_api::parse::{self, Fields, Shape};
use crate::control_api::{CallResult, ControlApi, ControlRequest, json_response};

pub(super) fn site_id(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "minimum": 1})
}

const SITE: Fields = Fields(&[
    ("name", Shape::Any),
    ("internal_domain", Shape::Any),
    ("dhcp_range", Shape::Any),
    ("subnet_mask", Shape::Any),
    ("gateway", Shape::Any),
    ("dns_forwarders", Shape::Any),
    (
        "domains",
        Shape::ArrayOf(&Fields(&[
            ("name", Shape::Any),
            ("auth_server", Shape::Any),
        ])),
    ),
    (
        "nodes",
        Shape::ArrayOf(&Fields(&[
            ("name", Shape::Any),
            ("ipv4_address", Shape::Any),
            ("containers", Shape::ArrayOf(&CONTAINER)),
        ])),
    ),
    ("older", Shape::Any),
]);

const CONTAINER: Fields = Fields(&[
    ("hostname", Shape::Any),
    ("ipv4_address", Shape::Any),
    ("mac_address", Shape::Any),
    (
        "services",
        Shape::ArrayOf(&Fields(&[
            ("type", Shape::Any),
            ("port", Shape::Any),
            ("external_port", Shape::Any),
            ("host", Shape::Any),
            ("domain", Shape::Any),
            ("https", Shape::Any),
            ("auth_required", Shape::Any),
        ])),
    ),
    (
        "volumes",
        Shape::ArrayOf(&Fields(&[
            ("id", Shape::Any),
            ("host_path", Shape::Any),
            ("read_only", Shape::Any),
        ])),
    ),
]);

pub(super) fn put_site(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let id = SiteId(request.id::<NonZeroU64>()?.get());
    let input: SiteInput = parse::body(&request.body, &SITE)?;
    let result = api.manager.put_site(id, input);
    let view = result.map_err(|error| {
        ControlApiError::invalid(
            error.to_string(),
            "nothing was changed; correct the description",
        )
    })?;
    tracing::info!(site = %id, tag = view.tag, "site set");
    json_response(&view)
}

pub(super) fn site(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let id = SiteId(request.id::<NonZeroU64>()?.get());
    let view = api.manager.site(id).ok_or_else(|| {
        ControlApiError::not_found(format!("there is no site {id}"), "create it with PUT")
    })?;
    json_response(&view)
}

pub(super) fn last_access(api: &ControlApi, _: &ControlRequest) -> CallResult {
    json_response(&api.manager.last_access())
}

const MAIL: Fields = Fields(&[
    ("hostname", Shape::Any),
    (
        "domains",
        Shape::ArrayOf(&Fields(&[
            ("name", Shape::Any),
            ("selector", Shape::Any),
            ("private_key", Shape::Any),
        ])),
    ),
    ("accounts", Shape::Any),
    (
        "database",
        Shape::Object(&Fields(&[
            ("host", Shape::Any),
            ("port", Shape::Any),
            ("name", Shape::Any),
            ("dialect", Shape::Any),
        ])),
    ),
    (
        "relay",
        Shape::Object(&Fields(&[
            ("host", Shape::Any),
            ("username", Shape::Any),
            ("password", Shape::Any),
        ])),
    ),
]);

pub(super) fn put_mail(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let input: MailInput = parse::body(&request.body, &MAIL)?;
    let view = api.manager.set_mail(input);
    let domains = view.mail.as_ref().map(|mail| mail.domains.len());
    tracing::info!(domains, "mail set");
    json_response(&view)
}

pub(super) fn mail(api: &ControlApi, _: &ControlRequest) -> CallResult {
    json_response(&api.manager.mail_config())
}

pub(super) fn release_mail(api: &ControlApi, _: &ControlRequest) -> CallResult {
    let view = api.manager.release_mail_claim();
    tracing::info!("mail host released");
    json_response(&view)
}

pub(super) fn create_api_key(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let input: KeyInput = parse::body(&request.body, &Fields(&[("admin", Shape::Any)]))?;
    let created = api.manager.make_key(input);
    tracing::info!(key = created.id, admin = input.admin, "API key created");
    json_response(&created)
}
