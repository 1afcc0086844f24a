# Prometheus alert rules for both agents; see docs/monitoring.md.
groups:
  - name: pbx-agent
    rules:
      - alert: PbxAgentDown
        expr: time() - pbx_agent_heartbeat_timestamp_seconds > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: pbx-agent is stopped or frozen; see systemctl status pbx-agent
      - alert: PbxAgentIdle
        expr: pbx_agent_idle == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: pbx-agent sends nothing until you act; see idle_reason in pbx-agent status
      - alert: PbxAgentNotReady
        expr: pbx_agent_ready == 0 unless pbx_agent_idle == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: pbx-agent cannot sync, or k3s is down; see problems in pbx-agent status
      - alert: PbxAgentDocumentNotApplied
        expr: pbx_agent_document_applied == 0 and time() - pbx_agent_last_sync_timestamp_seconds < 600
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The desired state is not applied; see document in pbx-agent status
      - alert: PbxAgentUpdateFailed
        expr: pbx_agent_update_failed == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: pbx-agent cannot update itself; see problems in pbx-agent status
      - alert: PbxAgentProblems
        expr: pbx_agent_problems > 0 and time() - pbx_agent_last_sync_timestamp_seconds < 600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The node has a lasting problem; see problems in pbx-agent status
  - name: opensource-agent
    rules:
      - alert: OpensourceAgentDown
        expr: time() - opensource_agent_last_run_timestamp_seconds > 900
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: opensource-agent no longer runs; see systemctl status opensource-agent.timer
      - alert: OpensourceAgentCheckInFails
        expr: opensource_agent_last_run_success == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The check-in fails; see opensource-agent status
      - alert: OpensourceAgentServiceFailed
        expr: opensource_agent_service_ok == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A service is down or its configuration failed; see opensource-agent status
      - alert: OpensourceAgentOldNginxWorkers
        expr: opensource_agent_nginx_old_workers > 20
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Long connections keep old nginx workers in memory; see opensource-agent status
