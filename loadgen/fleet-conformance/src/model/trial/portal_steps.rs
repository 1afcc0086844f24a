//! The steps that affect the whole portal: releases and restarts.

use protocol::pbx::release::Manifest;
use serde_json::json;

use super::{Flow, Trial, was_performed};
use crate::message::Request;
use crate::model::compare::Effect;
use crate::model::step::Action;
use crate::model::topic::Topic;
use crate::model::values::{RELEASES, Values, old_release, with_variant};

impl Trial<'_> {
    /// The sequences of a check share their releases, because those stay on the portal. But a
    /// release can appear only once, so an attempt to repeat a missing manifest needs its own.
    fn release_to_publish(&self, number: u32) -> Manifest {
        let focus = self.limits.focus;
        if focus.is_some_and(|it| it.topic == Topic::Releases && it.effect != Effect::None) {
            old_release(&self.name, number)
        } else {
            old_release(&self.session.run_id, number)
        }
    }

    /// A version always has the same content, so it does not matter which sequence publishes it
    /// first.
    pub(super) async fn publish(&mut self, node: usize, values: &mut Values) -> Flow {
        let release = self.release_to_publish(values.variant % RELEASES + 2);
        if self.offer_release(node, &release).await? {
            self.adopt_release(node, release).await?;
        }
        Ok(())
    }

    /// A portal that responds with 409 must keep the first content. With any other, no sequence
    /// uses this version.
    pub(super) async fn republish(&mut self, node: usize) -> Flow {
        let release = self.release_to_publish(RELEASES + 2);
        let has_appeared = self.offer_release(node, &release).await?;
        let mut other = release.clone();
        other.addons.pop();
        self.describe(format!(
            "publish other content as release {}",
            release.version
        ));
        match self.call("POST", "/releases", json!(other)).await {
            Err(error) if !error.has_status(409) => Err(self.omit(error.to_string())),
            Err(_) if has_appeared => self.adopt_release(node, release).await,
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Adds a published release to the model, and compares its manifest.
    async fn adopt_release(&mut self, node: usize, release: Manifest) -> Flow {
        self.oracle.publish(&release);
        self.releases.retain(|it| *it != release);
        let values = &mut self.values(with_variant(0, self.releases.len() as u32));
        self.releases.push(release);
        self.fetch_manifest(node, Action::Manifest, values, None)
            .await
    }

    /// Publishes a release on the portal, and returns whether the node has seen it appear.
    async fn offer_release(&mut self, node: usize, release: &Manifest) -> Flow<bool> {
        self.ensure_enrolled(node).await?;
        let version = release.version.to_string();
        // A portal must not remember a 404.
        self.is_release_missing(node, &version).await?;
        if let Err(error) = self.call("POST", "/releases", json!(release)).await
            && !error.has_status(409)
        {
            return Err(self.omit(error.to_string()));
        }
        self.describe(format!("publish release {version}"));
        let mut is_missing = false;
        self.allowing_lag(async |trial| {
            is_missing = trial.is_release_missing(node, &version).await?;
            if !is_missing {
                return Ok(Vec::new());
            }
            let expected =
                format!("the manifest of release {version}, which was also requested before");
            let difference = Topic::Releases.differs(Effect::Late, expected, "HTTP 404");
            Ok(vec![difference])
        })
        .await?;
        Ok(!is_missing && !self.world.nodes[node].is_revoked)
    }

    /// Requests a manifest from the portal alone.
    pub(super) async fn is_release_missing(&mut self, node: usize, version: &str) -> Flow<bool> {
        let session = self.session;
        let sender = &self.world.nodes[node];
        let Some(agent) = &sender.agent else {
            return Ok(false);
        };
        let request = Request::get(&format!("/releases/{version}/manifest"));
        let sign = || session.sign_as(agent.portal.as_str(), sender.keys, request.clone(), 0);
        let delivered = session.deliver_on_time(&mut self.channel, sign).await;
        Ok(self.or_end(Topic::Releases, delivered)?.response.raw.status == 404)
    }

    /// One restart serves all sequences that wait for one. The records are compared before any
    /// agent can repair them.
    pub(super) async fn restart(&mut self, node: usize) -> Flow {
        let restarts = &self.context.restarts;
        // The first wait can be long, so the request for the replay is sent after it.
        self.running = None;
        drop(restarts.write().await);
        let number = self.running.insert(restarts.read().await).len();
        let values = &mut self.values(0);
        self.fetch_manifest(node, Action::Manifest, values, None)
            .await?;
        self.ensure_running()?;

        self.running = None;
        let mut outcomes = restarts.write().await;
        if outcomes.len() == number {
            let outcome = match outcomes.last() {
                Some(Err(failure)) => Err(failure.clone()),
                _ => self.session.restart().await,
            };
            outcomes.push(outcome);
        }
        drop(outcomes);
        let outcome = self.running.insert(restarts.read().await)[number].clone();
        self.or_end(Topic::Storage, outcome)?;
        self.describe("restart the portal".to_owned());
        self.channel.connection.close();
        // A portal that has lost its replay cache may have lost records too.
        let replayed = was_performed(self.replay(node, values).await);
        self.audit().await.and(replayed.map(drop))
    }
}
