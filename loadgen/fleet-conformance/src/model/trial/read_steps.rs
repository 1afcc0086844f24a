//! Compares the records that the adapter shows with the model's.

use fleet::content::report_difference;
use serde_json::Value;

use super::{Flow, Trial, was_performed};
use crate::model::compare::{self, Effect};
use crate::model::topic::Topic;
use crate::model::world::Node;

/// How many reports of each node are recognized as a whole in the place of another.
const RECENT_REPORTS: usize = 8;

impl Trial<'_> {
    /// Reads the node's report, and the cluster's last finished and first unfinished operation.
    pub(super) async fn inspect(&mut self, node: usize) -> Flow {
        let cluster = self.world.nodes[node].cluster;
        let finished = self
            .world
            .operations_of(cluster)
            .filter(|(_, operation)| operation.is_finished());
        let operations = finished
            .last()
            .into_iter()
            .chain(self.world.queue(cluster).next());
        let operations: Vec<_> = operations.map(|(index, _)| index).collect();
        self.read_all([node], operations).await
    }

    pub(super) async fn audit(&mut self) -> Flow {
        self.read_all(0..self.world.nodes.len(), 0..self.world.operations.len())
            .await?;
        self.try_former_nodes().await
    }

    /// A read is listed only among the steps of the difference that it shows.
    async fn read_all(
        &mut self,
        nodes: impl IntoIterator<Item = usize>,
        operations: impl IntoIterator<Item = usize>,
    ) -> Flow {
        let listed = self.descriptions.len();
        for operation in operations {
            self.ensure_running()?;
            was_performed(self.read_operation(operation).await)?;
            self.descriptions.truncate(listed);
        }
        for node in nodes {
            was_performed(self.read_report(node).await)?;
            self.descriptions.truncate(listed);
        }
        Ok(())
    }

    async fn read_operation(&mut self, index: usize) -> Flow {
        let operation = &self.world.operations[index];
        let id = operation.id.clone();
        let cluster = &self.world.clusters[operation.cluster];
        if cluster.is_deleted || (cluster.is_queue_undefined && !operation.is_finished()) {
            return Ok(());
        }

        self.describe(format!(
            "read {} through the adapter",
            self.world.operation_label(index)
        ));
        let expected = self.or_end(Topic::Storage, self.oracle.operation(&id.model))?;
        self.allowing_lag(async |trial| {
            let changes = match trial
                .call("GET", &format!("/operations/{}", id.portal), Value::Null)
                .await
            {
                Ok(stored) => {
                    trial.context.has_operations.set(true);
                    let is_hidden = |name: &&str| {
                        stored.get(name).is_none()
                            && !expected["result"].is_null()
                            && stored["state"] == expected["state"]
                    };
                    if let Some(field) = ["result", "events"].into_iter().find(is_hidden) {
                        trial.skip(
                            Topic::Storage,
                            format!("the adapter's GET /operations/{{id}} has no `{field}`"),
                        );
                    }
                    compare::stored_operation(&expected, &stored)
                }
                Err(error) if error.has_status(404) && trial.context.has_operations.get() => {
                    vec!["HTTP 404; the portal forgot it".to_owned()]
                }
                Err(error) if error.has_status(404) => {
                    return Err(
                        trial.omit("the adapter's GET /operations/{id} got status 404".to_owned())
                    );
                }
                Err(error) => return Err(trial.skip(Topic::Storage, error.to_string())),
            };

            trial.count(Topic::Storage);
            Ok(Topic::Storage.differs_in(
                Effect::Late,
                "the operation with its acknowledged events and result",
                changes,
            ))
        })
        .await
    }

    async fn read_report(&mut self, node: usize) -> Flow {
        let sender = &self.world.nodes[node];
        let Some(agent) = sender
            .agent
            .clone()
            .filter(|_| sender.is_report_known && !sender.is_revoked)
        else {
            return Ok(());
        };
        if self.context.has_reports.get().is_none() {
            let adapter = self.or_end(Topic::Reports, self.session.adapter())?;
            let _turn = self.session.turn().await;
            let first = adapter
                .last_reports([&agent.portal].into_iter())
                .await
                .remove(0);
            let first = first.map_err(|error| self.skip(Topic::Reports, error.to_string()))?;
            self.context.has_reports.set(Some(first.is_some()));
        }
        if self.context.has_reports.get() == Some(false) {
            return Ok(());
        }
        self.describe(format!(
            "read the report of {} through the adapter",
            self.world.label(node)
        ));
        let expected = self.or_end(Topic::Reports, self.oracle.last_report(&agent.model))?;

        self.allowing_lag(async |trial| {
            let stored = trial
                .call("GET", &format!("/agents/{}", agent.portal), Value::Null)
                .await;
            let stored = stored.map_err(|error| trial.skip(Topic::Reports, error.to_string()))?;
            let stored = &stored["last_report"];
            let mut changes = compare::stored_report(&expected, stored);
            let has_sent = |other: &Node| {
                other
                    .reports
                    .iter()
                    .rev()
                    .take(RECENT_REPORTS)
                    .any(|report| report_difference(report, stored).is_none())
            };
            if !changes.is_empty() && trial.world.nodes.iter().any(has_sent) {
                changes = vec!["an earlier report, or another node's".to_owned()];
            }
            Ok(Topic::Reports.differs_in(Effect::Late, "the last accepted report", changes))
        })
        .await
    }
}
