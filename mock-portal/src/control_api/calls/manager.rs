//! The Manager's sites, mail and API keys.

use std::num::NonZeroU64;

use portal_core::manager::KeyInput;
use portal_core::manager::mail::MailInput;
use portal_core::manager::site::SiteInput;
use protocol::checkin::SiteId;
use schemars::{Schema, SchemaGenerator, json_schema};

use crate::control_api::reading::{self, Inside, Members};
use crate::control_api::{Asked, ControlApi, Done, Refusal, done};

pub(super) fn site_id(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "minimum": 1})
}

const SITE: Members = Members(&[
    ("name", Inside::Free),
    ("internal_domain", Inside::Free),
    ("dhcp_range", Inside::Free),
    ("subnet_mask", Inside::Free),
    ("gateway", Inside::Free),
    ("dns_forwarders", Inside::Free),
    (
        "domains",
        Inside::Each(&Members(&[
            ("name", Inside::Free),
            ("auth_server", Inside::Free),
        ])),
    ),
    (
        "nodes",
        Inside::Each(&Members(&[
            ("name", Inside::Free),
            ("ipv4_address", Inside::Free),
            ("containers", Inside::Each(&CONTAINER)),
        ])),
    ),
    ("older", Inside::Free),
]);

const CONTAINER: Members = Members(&[
    ("hostname", Inside::Free),
    ("ipv4_address", Inside::Free),
    ("mac_address", Inside::Free),
    (
        "services",
        Inside::Each(&Members(&[
            ("type", Inside::Free),
            ("port", Inside::Free),
            ("external_port", Inside::Free),
            ("host", Inside::Free),
            ("domain", Inside::Free),
            ("https", Inside::Free),
            ("auth_required", Inside::Free),
        ])),
    ),
    (
        "volumes",
        Inside::Each(&Members(&[
            ("id", Inside::Free),
            ("host_path", Inside::Free),
            ("read_only", Inside::Free),
        ])),
    ),
]);

pub(super) fn put_site(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let id = SiteId(asked.id::<NonZeroU64>()?.get());
    let input: SiteInput = reading::body(&asked.body, &SITE)?;
    let put = api.manager.put_site(id, input);
    let view = put.map_err(|mistake| {
        Refusal::invalid(
            mistake.to_string(),
            "nothing was changed; correct the description",
        )
    })?;
    tracing::info!(site = %id, tag = view.tag, "site set");
    done(&view)
}

pub(super) fn site(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let id = SiteId(asked.id::<NonZeroU64>()?.get());
    let view = api.manager.site(id).ok_or_else(|| {
        Refusal::not_found(format!("there is no site {id}"), "create it with PUT")
    })?;
    done(&view)
}

const MAIL: Members = Members(&[
    ("hostname", Inside::Free),
    (
        "domains",
        Inside::Each(&Members(&[
            ("name", Inside::Free),
            ("selector", Inside::Free),
            ("private_key", Inside::Free),
        ])),
    ),
    ("accounts", Inside::Free),
    (
        "database",
        Inside::Object(&Members(&[
            ("host", Inside::Free),
            ("port", Inside::Free),
            ("name", Inside::Free),
        ])),
    ),
    (
        "relay",
        Inside::Object(&Members(&[
            ("host", Inside::Free),
            ("username", Inside::Free),
            ("password", Inside::Free),
        ])),
    ),
]);

pub(super) fn put_mail(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: MailInput = reading::body(&asked.body, &MAIL)?;
    let view = api.manager.put_mail(input);
    let domains = view.mail.as_ref().map(|mail| mail.domains.len());
    tracing::info!(domains, "mail set");
    done(&view)
}

pub(super) fn mail(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    done(&api.manager.mail())
}

pub(super) fn release_mail(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let view = api.manager.release_mail();
    tracing::info!("mail host released");
    done(&view)
}

pub(super) fn make_api_key(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: KeyInput = reading::body(&asked.body, &Members(&[("admin", Inside::Free)]))?;
    let made = api.manager.make_key(input);
    tracing::info!(key = made.id, admin = input.admin, "API key created");
    done(&made)
}
