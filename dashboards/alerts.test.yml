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
  - interval: 1m
    input_series:
      - { series: 'opensource_agent_condition{instance="a", code="service_down", severity="critical", subject="postfix"}', values: "1x9" }
      - { series: 'opensource_agent_condition{instance="a", code="service_down", severity="critical", subject="dovecot"}', values: "1x9" }
      - { series: 'opensource_agent_condition{instance="b", code="service_down", severity="critical", subject="nginx"}', values: "_x8 1" }
    alert_rule_test:
      - alertname: OpensourceAgentServiceFailed
        eval_time: 9m
        exp_alerts:
          - exp_labels: { instance: a, code: service_down, severity: critical }
            exp_annotations:
              summary: A daemon that the site needs is down, or fails its health check
              description: See `systemctl status` of the daemon. `opensource-agent status` has the message.
              subjects: "dovecot postfix "
