//! Counts how the agents' requests used their connections.

use agent_drive::transport::ConnectionUsage;
use results::traffic::Sample;

use super::MetricsCollector;

impl MetricsCollector {
    /// Records a connection that the request in flight opened and then had to replace. Its end
    /// reports only the last one.
    pub(super) fn record_replaced_connection(&mut self, call: &Sample) {
        self.recorder.replaced_connection(call);
        self.record_connection(call);
        self.export_connection(call);
    }

    /// Records the usage of the request in flight. Must precede the end of that request.
    pub(super) fn record_usage(&mut self, index: usize, usage: ConnectionUsage) {
        let counts = self.clients.0.entry(usage.client).or_default();
        if let Some(version) = usage.version {
            *counts.requests.entry(version).or_default() += 1;
        }
        counts.gzip_responses += u64::from(usage.compressed.is_some());
        counts.resent_requests += u64::from(usage.is_resent);
        let agent = &mut self.agents[index];
        // GOAWAY is the `Connection: close` of HTTP/2.
        agent.is_close_announced |= usage.is_close_announced;
        // The target is not to blame for the client's own idle timeout.
        agent.was_close_announced |= usage.follows_own_close;
    }
}
