//! Deduplicates signed manifests. A real node stores one copy, but a load generator process would
//! otherwise store one per agent.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::metrics::collector::AgentRecorder;
use agent_core::machine::{Call, Unreachable};
use agent_core::pbx::Agent;
use agent_core::port::Portal;
use agent_drive::HttpPortal;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::verified::SignedManifest;

use crate::live::node::Node;

/// Weak references to the manifests that are in use. Clones share the same cache.
#[derive(Debug, Clone, Default)]
pub(crate) struct ManifestCache(Arc<Mutex<Vec<Weak<SignedManifest>>>>);

impl ManifestCache {
    /// Returns the cached manifest that equals `fetched`, or caches and returns `fetched`.
    fn intern(&self, fetched: Arc<SignedManifest>) -> Arc<SignedManifest> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut live = entries.iter().filter_map(Weak::upgrade);
        if let Some(cached) = live.find(|manifest| *manifest == fetched) {
            return cached;
        }
        entries.retain(|manifest| manifest.strong_count() > 0);
        entries.push(Arc::downgrade(&fetched));
        fetched
    }
}

/// A simulated node's connection to the portal. It applies network partitions, and deduplicates
/// manifests.
#[derive(Debug)]
pub(crate) struct CachingPortal {
    pub(crate) portal: HttpPortal<Node, AgentRecorder>,
    /// The node that sends the requests.
    pub(crate) node: Node,
    /// The manifest cache.
    pub(crate) manifest_cache: ManifestCache,
}

impl Portal<Agent> for CachingPortal {
    async fn call(&mut self, call: Call<Request>) -> Result<Reply, Unreachable> {
        if let Err(rule) = self.node.route_to_portal(call.request.endpoint()) {
            self.portal
                .meter()
                .with_collector(|collector, index| collector.name_faults(index, rule.as_deref()));
            return Err(self.portal.call_while_partitioned(&call).await);
        }
        let reply = Portal::<Agent>::call(&mut self.portal, call).await?;
        Ok(match reply {
            Reply::Done(ResponseBody::Manifest(fetched)) => {
                Reply::Done(ResponseBody::Manifest(self.manifest_cache.intern(fetched)))
            }
            reply => reply,
        })
    }
}

/// A driver stores its portal twice and moves it into every call, so a boxed one takes less memory.
impl Portal<Agent> for Box<CachingPortal> {
    fn call(
        &mut self,
        call: Call<Request>,
    ) -> impl Future<Output = Result<Reply, Unreachable>> + Send {
        CachingPortal::call(self, call)
    }
}

#[cfg(test)]
mod tests {
    use protocol::sign::SigningKey;
    use protocol::verified::sign_manifest;

    use super::*;

    #[test]
    fn shares_equal_manifests_and_evicts_unused_ones() {
        let key = SigningKey::from_seed([7; 32]);
        let fetched = |payload: &[u8]| Arc::new(sign_manifest(&key, payload));
        let cache = ManifestCache::default();
        let first = cache.intern(fetched(b"1"));
        assert!(Arc::ptr_eq(&first, &cache.intern(fetched(b"1"))));
        let second = cache.intern(fetched(b"2"));
        assert_ne!(first, second);
        drop((first, second));
        let third = cache.intern(fetched(b"3"));
        assert_eq!(
            Weak::strong_count(&cache.0.lock().unwrap()[0]),
            1,
            "{third:?}"
        );
    }
}
