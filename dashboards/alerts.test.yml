# The text of an alert. e2e/dashboards/tests/test_alert_rules.py tests when the rules fire.
# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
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
