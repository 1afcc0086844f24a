//! Site definitions and the snapshots built from them (MGR-1, MGR-5).
//!
//! A snapshot lists nodes, containers and services in the order of the definition. A container
//! without an address is omitted, together with its services. Its volumes are included, because it
//! cannot start without them.

use std::collections::BTreeSet;

use protocol::checkin::snapshot::{
    Backend, Container, Domain, HttpService, Nginx, Node, ServiceDomain, Site, Snapshot,
    StreamService, Volume,
};
use protocol::checkin::{SiteId, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The owner of volume directories: the root user of a container with its own user namespace.
const CONTAINER_ROOT: u32 = 100_000;

/// A site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SiteInput {
    /// A display name.
    pub name: Option<String>,
    /// The internal DNS domain.
    pub internal_domain: Option<String>,
    /// `10.0.0.100,10.0.0.200`.
    pub dhcp_range: Option<String>,
    /// `255.255.255.0`.
    pub subnet_mask: Option<String>,
    /// The default gateway.
    pub gateway: Option<String>,
    /// Upstream DNS servers, separated by commas.
    pub dns_forwarders: Option<String>,
    /// The public domains.
    pub domains: Vec<DomainInput>,
    /// Its machines.
    pub nodes: Vec<NodeInput>,
    /// Use the older snapshot format, without volumes and service IDs.
    pub older: bool,
}

/// A domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DomainInput {
    /// `apps.example.com`.
    pub name: String,
    /// The authentication server, such as `http://10.0.0.9:4180`.
    #[serde(default)]
    pub auth_server: Option<String>,
}

/// A machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeInput {
    /// Its name.
    pub name: String,
    /// Its address.
    #[serde(default)]
    pub ipv4_address: Option<String>,
    /// Its containers.
    #[serde(default)]
    pub containers: Vec<ContainerInput>,
}

/// A container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ContainerInput {
    /// Its name.
    pub hostname: String,
    /// Its address, once it has one.
    #[serde(default)]
    pub ipv4_address: Option<String>,
    /// Its MAC address.
    #[serde(default)]
    pub mac_address: Option<String>,
    /// Its services.
    #[serde(default)]
    pub services: Vec<ServiceInput>,
    /// Its volumes.
    #[serde(default)]
    pub volumes: Vec<VolumeInput>,
}

/// A container's service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "snake_case", tag = "type")]
pub enum ServiceInput {
    /// An HTTP virtual host.
    Http {
        /// The container's port.
        port: u16,
        /// The first label of its name.
        host: String,
        /// The rest, one of the site's domains.
        domain: String,
        /// Whether the container speaks HTTPS.
        #[serde(default)]
        https: bool,
        /// Whether requests must be authenticated.
        #[serde(default)]
        auth_required: bool,
    },
    /// A TCP port.
    Tcp {
        /// The container's port.
        port: u16,
        /// The site's port.
        external_port: u16,
    },
    /// A UDP port.
    Udp {
        /// The container's port.
        port: u16,
        /// The site's port.
        external_port: u16,
    },
}

/// A directory on the site's storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeInput {
    /// Its ID, which is stable when the container is recreated.
    pub id: u64,
    /// Its location.
    pub host_path: String,
    /// Whether the container may only read it.
    #[serde(default)]
    pub read_only: bool,
}

/// An inconsistency in a site definition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSite {
    /// A service uses a domain that the site does not have.
    #[error("nodes[{node}].containers[{container}]: {domain:?} is not one of the site's domains")]
    Domain {
        /// The index of the node.
        node: usize,
        /// The index of the container.
        container: usize,
        /// The unknown domain.
        domain: String,
    },
    /// Two volumes have the same ID.
    #[error("volume {0} is listed twice")]
    Volume(u64),
}

/// A service uses a domain that the site does not have.
struct UnknownDomain {
    domain: String,
}

impl SiteInput {
    /// The volumes of all containers.
    pub(super) fn volumes(&self) -> impl Iterator<Item = Volume> {
        let containers = self.nodes.iter().flat_map(|node| &node.containers);
        containers
            .flat_map(|container| &container.volumes)
            .map(|volume| Volume {
                id: VolumeId(volume.id),
                host_path: volume.host_path.clone(),
                mode: if volume.read_only { "ro" } else { "rw" }.to_owned(),
                uid: Some(CONTAINER_ROOT),
                gid: Some(CONTAINER_ROOT),
            })
    }

    /// Builds the desired state of the site's hosts.
    pub(super) fn snapshot(&self, id: SiteId) -> Result<Snapshot, InvalidSite> {
        let mut nginx = Nginx {
            external_domains: self
                .domains
                .iter()
                .map(|domain| Domain {
                    name: domain.name.clone(),
                })
                .collect(),
            ..Nginx::default()
        };

        let mut service_number = 0;
        for (node_index, node) in self.nodes.iter().enumerate() {
            for (container_index, container) in node.containers.iter().enumerate() {
                for service in &container.services {
                    service_number += 1;
                    let Some(address) = &container.ipv4_address else {
                        continue;
                    };
                    let id = (!self.older).then_some(service_number);
                    let backend = Backend {
                        ipv4_address: address.clone(),
                    };
                    self.add_service(&mut nginx, id, backend, service).map_err(
                        |UnknownDomain { domain }| InvalidSite::Domain {
                            node: node_index,
                            container: container_index,
                            domain,
                        },
                    )?;
                }
            }
        }

        let mut volumes: Vec<Volume> = self.volumes().collect();
        volumes.sort_by_key(|volume| volume.id);
        let mut ids = BTreeSet::new();
        if let Some(duplicate) = volumes.iter().find(|volume| !ids.insert(volume.id)) {
            return Err(InvalidSite::Volume(duplicate.id.0));
        }

        let nodes = self.nodes.iter().map(|node| Node {
            name: node.name.clone(),
            ipv4_address: node.ipv4_address.clone(),
            containers: node
                .containers
                .iter()
                .filter_map(snapshot_container)
                .collect(),
        });
        Ok(Snapshot {
            site: Some(Site {
                id,
                name: self.name.clone(),
                internal_domain: self.internal_domain.clone(),
                dhcp_range: self.dhcp_range.clone(),
                subnet_mask: self.subnet_mask.clone(),
                gateway: self.gateway.clone(),
                dns_forwarders: self.dns_forwarders.clone(),
                nodes: nodes.collect(),
                volumes: (!self.older).then_some(volumes),
            }),
            nginx,
            ..Snapshot::default()
        })
    }

    /// Adds a service to the nginx configuration.
    fn add_service(
        &self,
        nginx: &mut Nginx,
        id: Option<u64>,
        container: Backend,
        service: &ServiceInput,
    ) -> Result<(), UnknownDomain> {
        let mut stream = |port: u16, external_port: u16, protocol: &str| {
            nginx.stream_services.push(StreamService {
                id,
                internal_port: port,
                container: container.clone(),
                external_port,
                protocol: protocol.to_owned(),
            });
        };

        match service {
            ServiceInput::Tcp {
                port,
                external_port,
            } => stream(*port, *external_port, "tcp"),
            ServiceInput::Udp {
                port,
                external_port,
            } => stream(*port, *external_port, "udp"),
            ServiceInput::Http {
                port,
                host,
                domain,
                https,
                auth_required,
            } => {
                let site_domain = self
                    .domains
                    .iter()
                    .find(|site_domain| site_domain.name == *domain);
                let site_domain = site_domain.ok_or_else(|| UnknownDomain {
                    domain: domain.clone(),
                })?;
                nginx.http_services.push(HttpService {
                    id,
                    internal_port: *port,
                    container,
                    external_hostname: host.clone(),
                    backend_protocol: if *https { "https" } else { "http" }.to_owned(),
                    auth_required: *auth_required,
                    external_domain: ServiceDomain {
                        name: site_domain.name.clone(),
                        auth_server: site_domain.auth_server.clone(),
                    },
                });
            }
        }
        Ok(())
    }
}

fn snapshot_container(container: &ContainerInput) -> Option<Container> {
    Some(Container {
        hostname: container.hostname.clone(),
        ipv4_address: container.ipv4_address.clone()?,
        mac_address: container.mac_address.clone(),
    })
}
