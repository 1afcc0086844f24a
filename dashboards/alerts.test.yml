# Agents without conditions, and the text of an alert. e2e/dashboards/tests/test_alert_rules.py tests the other rules.
# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'pbx_agent_heartbeat_timestamp_seconds{instance="recovers"}', values: "0x7 480+60x62" }
      - { series: 'pbx_agent_last_sync_timestamp_seconds{instance="recovers"}', values: "0+60x70" }
      - { series: 'pbx_agent_idle{instance="recovers"}', values: "1x2 0x67" }
      - { series: 'pbx_agent_ready{instance="recovers"}', values: "0x10 1x59" }
      - { series: 'pbx_agent_document_applied{instance="recovers"}', values: "0x20 1x49" }
      - { series: 'pbx_agent_update_failed{instance="recovers"}', values: "1x10 0x59" }
      - { series: 'pbx_agent_problems{instance="recovers"}', values: "1x30 0x39" }
      - { series: 'opensource_agent_last_run_timestamp_seconds{instance="recovers"}', values: "0x15 960+60x54" }
      - { series: 'opensource_agent_last_run_success{instance="recovers"}', values: "0x10 1x59" }
      - { series: 'opensource_agent_service_ok{instance="recovers"}', values: "0x2 1x67" }
      - { series: 'opensource_agent_nginx_old_workers{instance="recovers"}', values: "40x30 4x39" }
      - { series: 'pbx_agent_heartbeat_timestamp_seconds{instance="stopped"}', values: "0x70" }
      - { series: 'opensource_agent_last_run_timestamp_seconds{instance="stopped"}', values: "0x70" }
      - { series: 'pbx_agent_idle{instance="revoked"}', values: "1x70" }
      - { series: 'pbx_agent_ready{instance="revoked"}', values: "0x70" }
      - { series: 'pbx_agent_idle{instance="offline"}', values: "0x70" }
      - { series: 'pbx_agent_ready{instance="offline"}', values: "0x70" }
      - { series: 'pbx_agent_last_sync_timestamp_seconds{instance="offline"}', values: "0x70" }
      - { series: 'pbx_agent_document_applied{instance="offline"}', values: "0x70" }
      - { series: 'pbx_agent_problems{instance="offline"}', values: "1x70" }
      - { series: 'opensource_agent_last_run_success{instance="offline"}', values: "0x70" }
      - { series: 'pbx_agent_last_sync_timestamp_seconds{instance="broken"}', values: "0+60x70" }
      - { series: 'pbx_agent_ready{instance="broken"}', values: "1x70" }
      - { series: 'pbx_agent_document_applied{instance="broken"}', values: "0x70" }
      - { series: 'pbx_agent_update_failed{instance="broken"}', values: "1x70" }
      - { series: 'pbx_agent_problems{instance="broken"}', values: "1x70" }
      - { series: 'opensource_agent_service_ok{instance="broken"}', values: "0x70" }
      - { series: 'opensource_agent_nginx_old_workers{instance="broken"}', values: "24x70" }
      - { series: 'pbx_agent_ready{instance="crashing"}', values: "0x8 1 0x8 1 0x8 1x40" }
    promql_expr_test:
      # Every alert that fired at any time.
      - expr: max by (alertname, instance) (max_over_time(ALERTS{alertstate="firing"}[70m]))
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="PbxAgentDown", instance="stopped"}', value: 1 }
          - { labels: '{alertname="PbxAgentIdle", instance="revoked"}', value: 1 }
          - { labels: '{alertname="PbxAgentNotReady", instance="offline"}', value: 1 }
          - { labels: '{alertname="PbxAgentDocumentNotApplied", instance="offline"}', value: 1 }
          - { labels: '{alertname="PbxAgentProblems", instance="offline"}', value: 1 }
          - { labels: '{alertname="PbxAgentNotReady", instance="crashing"}', value: 1 }
          - { labels: '{alertname="PbxAgentDocumentNotApplied", instance="broken"}', value: 1 }
          - { labels: '{alertname="PbxAgentUpdateFailed", instance="broken"}', value: 1 }
          - { labels: '{alertname="PbxAgentProblems", instance="broken"}', value: 1 }
          - { labels: '{alertname="OpensourceAgentDown", instance="stopped"}', value: 1 }
          - { labels: '{alertname="OpensourceAgentCheckInFails", instance="offline"}', value: 1 }
          - { labels: '{alertname="OpensourceAgentServiceFailed", instance="broken"}', value: 1 }
          - { labels: '{alertname="OpensourceAgentOldNginxWorkers", instance="broken"}', value: 1 }
  # Three hosts share an `instance`. Each daemon has its own alert, which lists the daemons of its own host.
  - interval: 1m
    input_series:
      - { series: 'opensource_agent_condition{instance="a", code="service_down", severity="critical", subject="postfix"}', values: "1x9" }
      - { series: 'opensource_agent_condition{instance="a", code="service_down", severity="critical", subject="dovecot"}', values: "1x9" }
      - { series: 'opensource_agent_condition{instance="a", site="1", code="service_down", severity="critical", subject="nginx"}', values: "1x9" }
      - { series: 'opensource_agent_condition{instance="a", site="2", code="service_down", severity="critical", subject="dnsmasq"}', values: "1x9" }
      - { series: 'opensource_agent_condition{instance="b", code="service_down", severity="critical", subject="nginx"}', values: "_x8 1" }
    alert_rule_test:
      - alertname: OpensourceAgentServiceFailed
        eval_time: 9m
        exp_alerts:
          - exp_labels: { instance: a, code: service_down, severity: critical, subject: postfix }
            exp_annotations: &down
              summary: &summary A daemon that the site needs is down, or fails its health check
              description: &description See `systemctl status` of the daemon. `opensource-agent status` has the message.
              subjects: "dovecot postfix "
          - exp_labels: { instance: a, code: service_down, severity: critical, subject: dovecot }
            exp_annotations: *down
          - exp_labels: { instance: a, site: "1", code: service_down, severity: critical, subject: nginx }
            exp_annotations: { summary: *summary, description: *description, subjects: "nginx " }
          - exp_labels: { instance: a, site: "2", code: service_down, severity: critical, subject: dnsmasq }
            exp_annotations: { summary: *summary, description: *description, subjects: "dnsmasq " }
  # For agents without conditions too, a failure that comes and goes is one alert, and one failed run after an outage is none.
  - interval: 1m
    input_series:
      - { series: 'opensource_agent_last_run_success{instance="flaps"}', values: "0x19 1x24 0x9 1x24 0x9 1x24 0x9" }
      - { series: 'opensource_agent_last_run_success{instance="recovers"}', values: "0x39 1x39 0 1x44" }
    promql_expr_test:
      - expr: count_over_time(ALERTS[99m30s])
        eval_time: 120m
        exp_samples:
          - { labels: '{alertname="OpensourceAgentCheckInFails", alertstate="firing", severity="warning", instance="flaps"}', value: 100 }
          - { labels: '{alertname="OpensourceAgentCheckInFails", alertstate="firing", severity="warning", instance="recovers"}', value: 52 }
