//! The parts of a run that are specific to an external Manager: source addresses, missing sites and
//! a rejected key.

use crate::metrics::sites::{SiteCounts, must_stop};
use crate::setup::host_addresses::ManagerAccess;
use protocol::endpoint::Endpoint;
use results::RunResult;

use super::Coordinator;
use crate::live::shard::{CountSites, UseHostAddresses};

impl Coordinator {
    /// Tells the shards how their hosts reach the Manager.
    pub(crate) async fn use_manager(&mut self, access: ManagerAccess) {
        self.send_to_all(UseHostAddresses(access.addresses())).await;
        self.manager = Some(access);
    }

    /// The counts of each population. They are empty unless the target is an external Manager.
    pub(super) async fn count_sites(&mut self) -> Vec<SiteCounts> {
        if self.manager.is_none() {
            return Vec::new();
        }
        let mut populations = vec![SiteCounts::default(); self.scenario.populations.len()];
        for shard in self.send_to_all(CountSites).await {
            for (sum, counts) in populations.iter_mut().zip(&shard) {
                sum.add(counts);
            }
        }
        populations
    }

    /// Stops the run if the Manager rejects its key, or lacks sites that the run needs. A capacity
    /// search needs all of them.
    pub(super) async fn stop_if_manager_is_unusable(&mut self) {
        let populations = self.count_sites().await;
        let total = SiteCounts::total(&populations);
        let should_stop = if self.is_searching {
            total.has_confirmed_missing()
        } else {
            let skips = self.scenario.skips(&self.unavailable);
            must_stop(&self.scenario, skips, &populations)
        };
        if should_stop
            && self.stop_reason.is_none()
            && let Some(reason) = total.describe_missing(self.scenario.agents())
        {
            self.stop(reason);
        }
        if !self.is_searching
            && let Some(reason) = self.rejected_key(&total)
        {
            self.stop_if_decided(reason).await;
        }
    }

    /// Stops the run, unless its scenario allows a rejected key, or its exit code still depends on
    /// the rest.
    async fn stop_if_decided(&mut self, reason: String) {
        let at = self.now();
        let totals = self.totals(at).await;
        let details = self.details(false).await;
        let evidence = self.evidence(&totals, at, self.scenario.agents());
        let skips = self.scenario.skips(&self.unavailable);
        if self.stop_reason.is_none()
            && verdict::is_decided_by_rejected_keys(&self.scenario, skips, &evidence, &details)
        {
            self.stop(reason);
        }
    }

    /// Names the key, if the Manager rejects it for every host.
    fn rejected_key(&self, total: &SiteCounts) -> Option<String> {
        const REMEDY: &str = "use an administrator's valid key";
        let key = match &self.options.portal.as_ref()?.api_key {
            Some(file) => format!("with the API key in {} (--api-key-file)", file.display()),
            None if self.manager.as_ref()?.has_key() => "with the API key in --header".to_owned(),
            None => "without an API key (--api-key-file)".to_owned(),
        };
        let populations = self.scenario.populations.iter();
        let wrong_keys = populations.map(|it| it.wrong_keys.of(it.count)).sum();
        let rejection = total
            .keys
            .describe_rejection(&key, self.scenario.agents(), wrong_keys)?;
        Some(format!("{rejection}; {REMEDY}"))
    }

    /// Adds notes on the ways in which the simulated hosts differed from real ones.
    pub(super) fn add_manager_notes(&self, sites: SiteCounts, result: &mut RunResult) {
        let Some(access) = &self.manager else {
            return;
        };
        result.add_routine_note(access.announcement());
        let check_ins = &result.account.endpoint(Endpoint::CheckIn).ended;
        let check_ins = check_ins.counted().map(|(_, count)| count).sum();
        let rate_limit = access.rate_limit_note(&result.fleet.responses, check_ins, sites.active);
        result.notes.extend(rate_limit);
        result
            .notes
            .extend(sites.describe_missing(self.scenario.agents()));
        if sites.found > 0 {
            result.notes.extend(access.cost_note());
        }
    }
}
