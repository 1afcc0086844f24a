//! Replaces the S3 services that a scenario names with a stand-in, so that no agent process
//! contacts them.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use mock_portal::RunningServer;
use mock_portal::node_services::{Folder, s3};
use protocol::id::ClusterId;
use protocol::pbx::operation::OperationKind;
use scenario::Scenario;
use scenario::timeline::Action;

pub struct Storage {
    listener: TcpListener,
    folders: Vec<Folder>,
}

impl Storage {
    /// Opens a port, and makes it the endpoint of every document and every `s3.verify`.
    pub fn redirect(scenario: &mut Scenario) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let url = format!("http://{}", listener.local_addr()?);
        let mut documents: Vec<_> = scenario.portal.document.iter_mut().collect();
        let mut folders = Vec::new();
        for step in &mut scenario.timeline {
            match &mut step.action {
                Action::SetDocument { document, .. } => documents.push(document),
                Action::Operation(operation) if operation.kind == OperationKind::S3Verify => {
                    operation
                        .params
                        .insert("endpoint".to_owned(), url.as_str().into());
                    let text = |key: &str| {
                        operation
                            .params
                            .get(key)
                            .and_then(|it| it.as_str())
                            .unwrap_or_default()
                            .to_owned()
                    };
                    folders.push(Folder {
                        bucket: text("bucket"),
                        prefix: text("folder"),
                        key_id: text("access_key"),
                    });
                }
                _ => {}
            }
        }
        for document in documents {
            let access = &mut document.secrets.s3;
            access.endpoint.clone_from(&url);
            folders.push(Folder {
                bucket: access.bucket.clone(),
                prefix: access.folder.clone(),
                key_id: access.access_key.expose().to_owned(),
            });
        }
        Ok(Self { listener, folders })
    }

    /// `roots` has the directories of each cluster's nodes.
    pub fn serve(
        &self,
        portal: &mut RunningServer,
        roots: &BTreeMap<ClusterId, Vec<PathBuf>>,
    ) -> io::Result<()> {
        let all_roots: Vec<_> = roots.values().flatten().cloned().collect();
        let mut folders = Vec::new();
        for folder in &self.folders {
            folders.push((folder.clone(), all_roots.clone()));
            // A document with the default secrets gives each cluster its own folder.
            for (cluster, cluster_roots) in roots {
                let own = Folder {
                    prefix: cluster.to_string(),
                    ..folder.clone()
                };
                folders.push((own, cluster_roots.clone()));
            }
        }
        portal.serve_router_on(self.listener.try_clone()?.try_into()?, s3(folders));
        Ok(())
    }
}
