# Prometheus alert rules for both agents; see docs/conditions.md. No rule compares two machines' clocks.
#
# The rules do not use `for`, which one good sample would restart. They add up the time of a failure, in steps that do not depend on
# the scrape interval. Each expression has three parts:
#
# 1. The failure was present for more than two of the last 35 minutes. When that is no longer true, the alert ends.
# 2. The failure has lasted long enough to start the alert,
# 3. or the alert is firing already. If you rename an alert, change its name in this part too.
#
# An agent that is stopped or frozen writes no metrics, so its earlier conditions keep alerting. For PbxAgentDown, pauses add up without
# the first three minutes of each: two pauses of eight minutes within an hour fire it. No alert suppresses another.
groups:
  - name: pbx-agent
    rules:
      - alert: PbxAgentDown
        expr: >-
          count_over_time((pbx_agent_heartbeat_timestamp_seconds == pbx_agent_heartbeat_timestamp_seconds offset 3m)[35m:1m]) > 2
          and ignoring (alertname, alertstate, severity) (
          count_over_time((pbx_agent_heartbeat_timestamp_seconds == pbx_agent_heartbeat_timestamp_seconds offset 3m)[60m:1m]) > 7
          or ALERTS{alertname="PbxAgentDown", code=""})
        labels: { severity: critical }
        annotations:
          summary: The metrics of pbx-agent stopped changing. It is stopped or frozen, or cannot write them; see systemctl status pbx-agent
      # Generated from the conditions of pbx-agent.
      - alert: PbxAgentIdle
        expr: >-
          count_over_time(pbx_agent_condition{code="idle", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="idle", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="PbxAgentIdle", code="idle"})
        labels: { code: idle, severity: critical }
        annotations:
          summary: "The agent has stopped contacting the portal until you act"
          description: "Correct the cause in `idle_reason`, and restart the agent. `pbx-agent status` has the message."
      - alert: PbxAgentRestarting
        expr: >-
          count_over_time(pbx_agent_condition{code="restarting", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="restarting", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="PbxAgentRestarting", code="restarting"})
        labels: { code: restarting, severity: critical }
        annotations:
          summary: "The agent crashed or was killed three times within an hour, most recently in the last 30 minutes"
          description: "See `journalctl -u pbx-agent`. `pbx-agent status` has the message."
      - alert: PbxAgentRestarting
        expr: >-
          count_over_time(pbx_agent_condition{code="unit_restarting", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="unit_restarting", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="PbxAgentRestarting", code="unit_restarting"})
        labels: { code: unit_restarting, severity: critical }
        annotations:
          summary: "k3s crashed three times within an hour, most recently in the last 30 minutes, or keeps exiting at its start"
          description: "See `journalctl -u k3s`. `pbx-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(pbx_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="disk_full", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="disk_full", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="disk_full"})
        labels: { code: disk_full, severity: warning }
        annotations:
          summary: "Less than 10 % and less than 10 GiB is free for k3s, or there is no space for the agent's state"
          description: "Free some disk space. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="invalid_config", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="invalid_config", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="invalid_config"})
        labels: { code: invalid_config, severity: warning }
        annotations:
          summary: "`config.yaml` or its `ca_file` is invalid, so the agent's next start would fail"
          description: "Correct the file, and run `pbx-agent check`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="state_damaged", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="state_damaged", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="state_damaged"})
        labels: { code: state_damaged, severity: warning }
        annotations:
          summary: "A file in `/var/lib/pbx-agent` cannot be read"
          description: "Check the disk, and see `journalctl -u pbx-agent`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="state_unwritable", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="state_unwritable", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="state_unwritable"})
        labels: { code: state_unwritable, severity: warning }
        annotations:
          summary: "The agent cannot save its state, so it starts no new work"
          description: "Make `/var/lib/pbx-agent` writable. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="recovery_incomplete", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="recovery_incomplete", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="recovery_incomplete"})
        labels: { code: recovery_incomplete, severity: warning }
        annotations:
          summary: "A restore or rejoin failed, and was not completely undone or cleaned up"
          description: "Follow the message. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="restore_cleanup_incomplete", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="restore_cleanup_incomplete", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="restore_cleanup_incomplete"})
        labels: { code: restore_cleanup_incomplete, severity: warning }
        annotations:
          summary: "A restore brought back old access credentials or Node objects, and the agent has not deleted them yet"
          description: "Remove the obstacle in the message, such as a webhook without a backend; the agent tries again in each cycle. `pbx-agent status` has the message."
      - alert: PbxAgentClusterReplaced
        expr: >-
          count_over_time(pbx_agent_condition{code="cluster_replaced", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="cluster_replaced", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="PbxAgentClusterReplaced", code="cluster_replaced"})
        labels: { code: cluster_replaced, severity: critical }
        annotations:
          summary: "Another server restored a snapshot, but this server still runs the old cluster"
          description: "Choose which of the two clusters to keep, and send `server.rejoin` to the servers of the other cluster. `pbx-agent status` has the message."
      - alert: PbxAgentClusterReplaced
        expr: >-
          count_over_time(pbx_agent_condition{code="fenced_with_pods", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="fenced_with_pods", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="PbxAgentClusterReplaced", code="fenced_with_pods"})
        labels: { code: fenced_with_pods, severity: critical }
        annotations:
          summary: "Pods still run on this fenced server, and the restored cluster may run the same pods"
          description: "Stop the pods, for example with a reboot. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="fenced", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="fenced", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="fenced"})
        labels: { code: fenced, severity: warning }
        annotations:
          summary: "The agent keeps k3s from starting, because another server restored a snapshot"
          description: "Send `server.rejoin`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="k3s_settings_differ", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="k3s_settings_differ", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="k3s_settings_differ"})
        labels: { code: k3s_settings_differ, severity: warning }
        annotations:
          summary: "A setting or the token of k3s defeats what the portal asked, or the agent cannot read one of k3s's files"
          description: "Follow the message. `pbx-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(pbx_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: PbxAgentNotReady
        expr: >-
          count_over_time(pbx_agent_condition{code="k3s_down", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="k3s_down", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentNotReady", code="k3s_down"})
        labels: { code: k3s_down, severity: warning }
        annotations:
          summary: "The Kubernetes API does not respond"
          description: "See `systemctl status k3s`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="k3s_not_enabled", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="k3s_not_enabled", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="k3s_not_enabled"})
        labels: { code: k3s_not_enabled, severity: warning }
        annotations:
          summary: "k3s runs, but would not start at boot"
          description: "Enable `k3s.service`. `pbx-agent status` has the message."
      - alert: PbxAgentNotReady
        expr: >-
          count_over_time(pbx_agent_condition{code="request_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="request_failed", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentNotReady", code="request_failed"})
        labels: { code: request_failed, severity: warning }
        annotations:
          summary: "The latest request to the portal failed"
          description: "If a self-update has failed, correct that first. Otherwise check the portal and the network path to it. `pbx-agent status` has the message."
      - alert: PbxAgentNotReady
        expr: >-
          count_over_time(pbx_agent_condition{code="enrolling", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="enrolling", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentNotReady", code="enrolling"})
        labels: { code: enrolling, severity: warning }
        annotations:
          summary: "The enrollment is not complete"
          description: "See `journalctl -u pbx-agent`. `pbx-agent status` has the message."
      - alert: PbxAgentNotReady
        expr: >-
          count_over_time(pbx_agent_condition{code="not_synced", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="not_synced", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentNotReady", code="not_synced"})
        labels: { code: not_synced, severity: warning }
        annotations:
          summary: "The latest sync failed, or the agent has not synced since it started"
          description: "See `journalctl -u pbx-agent`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="no_release_keys", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="no_release_keys", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="no_release_keys"})
        labels: { code: no_release_keys, severity: warning }
        annotations:
          summary: "The running build trusts no release key, so it rejects every desired state"
          description: "Install a build with `PBX_RELEASE_KEYS`. `pbx-agent status` has the message."
      - alert: PbxAgentUpdateFailed
        expr: >-
          count_over_time(pbx_agent_condition{code="update_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="update_failed", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentUpdateFailed", code="update_failed"})
        labels: { code: update_failed, severity: warning }
        annotations:
          summary: "The agent could not update itself to the required version, or the update was rolled back"
          description: "Correct the cause, or publish another release. `pbx-agent status` has the message."
      - alert: PbxAgentDocumentNotApplied
        expr: >-
          count_over_time(pbx_agent_condition{code="document_rejected", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="document_rejected", severity!="info"}[120m:30s]) > 60
          or ALERTS{alertname="PbxAgentDocumentNotApplied", code="document_rejected"})
        labels: { code: document_rejected, severity: warning }
        annotations:
          summary: "The agent rejected the desired state or its release"
          description: "Correct the document or the release at the portal. `pbx-agent status` has the message."
      - alert: PbxAgentDocumentNotApplied
        expr: >-
          count_over_time(pbx_agent_condition{code="document_not_applied", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="document_not_applied", severity!="info"}[120m:30s]) > 60
          or ALERTS{alertname="PbxAgentDocumentNotApplied", code="document_not_applied"})
        labels: { code: document_not_applied, severity: warning }
        annotations:
          summary: "The newest desired state is missing, pending or failing"
          description: "See `document` in `pbx-agent status`. `pbx-agent status` has the message."
      - alert: PbxAgentAddonFailed
        expr: >-
          count_over_time(pbx_agent_condition{code="addon_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="addon_failed", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentAddonFailed", code="addon_failed"})
        labels: { code: addon_failed, severity: warning }
        annotations:
          summary: "An add-on failed. Only the leader reports it"
          description: "Correct the add-on's options or template. `pbx-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(pbx_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: PbxAgentAddonFailed
        expr: >-
          count_over_time(pbx_agent_condition{code="addon_pending", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="addon_pending", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentAddonFailed", code="addon_pending"})
        labels: { code: addon_pending, severity: warning }
        annotations:
          summary: "An add-on is not healthy yet. Only the leader reports it"
          description: "Check the add-on's pods and Helm job. `pbx-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(pbx_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="cluster_upkeep_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="cluster_upkeep_failed", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="cluster_upkeep_failed"})
        labels: { code: cluster_upkeep_failed, severity: warning }
        annotations:
          summary: "The leader keeps failing to update the Kubernetes role for `edit` access, or to retry Helm jobs"
          description: "See `journalctl -u pbx-agent`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="cluster_unsettled", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="cluster_unsettled", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="cluster_unsettled"})
        labels: { code: cluster_unsettled, severity: warning }
        annotations:
          summary: "Parts of the cluster do not work yet after a restore or rejoin"
          description: "Check the parts that the message names. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="token_outdated", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="token_outdated", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="token_outdated"})
        labels: { code: token_outdated, severity: warning }
        annotations:
          summary: "After `k3s token rotate`, the configuration of k3s still has the old token"
          description: "Follow the message. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="restart_waiting", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="restart_waiting", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="restart_waiting"})
        labels: { code: restart_waiting, severity: warning }
        annotations:
          summary: "k3s needs a restart and the maintenance window is open, but the agent had to postpone the restart"
          description: "Follow the message. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="certificate_expiring", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="certificate_expiring", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="certificate_expiring"})
        labels: { code: certificate_expiring, severity: warning }
        annotations:
          summary: "A k3s certificate expires within 30 days"
          description: "Restart k3s, which renews all certificates except its CAs. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="encryption_key_unstored", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="encryption_key_unstored", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="encryption_key_unstored"})
        labels: { code: encryption_key_unstored, severity: warning }
        annotations:
          summary: "Secrets are encrypted with a key that is not in the datastore or its snapshots"
          description: "Follow the message. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="snapshots_overdue", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="snapshots_overdue", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="snapshots_overdue"})
        labels: { code: snapshots_overdue, severity: warning }
        annotations:
          summary: "k3s has missed its scheduled snapshots"
          description: "See `journalctl -u k3s`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="snapshots_not_uploaded", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="snapshots_not_uploaded", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="snapshots_not_uploaded"})
        labels: { code: snapshots_not_uploaded, severity: warning }
        annotations:
          summary: "The last scheduled snapshot is not in the bucket after ten minutes, or the bucket cannot be read"
          description: "Check the bucket and its keys, and see `journalctl -u k3s`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="server_id_unverified", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="server_id_unverified", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="server_id_unverified"})
        labels: { code: server_id_unverified, severity: warning }
        annotations:
          summary: "The cloud's metadata service is down, so the agent cannot detect that its disk was cloned to another server"
          description: "Check `metadata_url`, or set `server_id`. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="housekeeping_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="housekeeping_failed", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="housekeeping_failed"})
        labels: { code: housekeeping_failed, severity: warning }
        annotations:
          summary: "The agent cannot reach systemd, clean up after an operation, or save data that a later operation needs"
          description: "Follow the message. `pbx-agent status` has the message."
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="duty_failing", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="duty_failing", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="PbxAgentProblems", code="duty_failing"})
        labels: { code: duty_failing, severity: warning }
        annotations:
          summary: "Recurring work, such as renewing the leader's Lease, keeps failing or hangs"
          description: "Correct the cause of its last error. `pbx-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(pbx_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: PbxAgentProblems
        expr: >-
          count_over_time(pbx_agent_condition{code="other_problem", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(pbx_agent_condition{code="other_problem", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="PbxAgentProblems", code="other_problem"})
        labels: { code: other_problem, severity: warning }
        annotations:
          summary: "The agent reports a problem that has no code of its own, such as an overdue task"
          description: "See `journalctl -u pbx-agent`. `pbx-agent status` has the message."
      # End of the generated rules.
  - name: opensource-agent
    rules:
      - alert: OpensourceAgentDown
        expr: >-
          count_over_time((opensource_agent_last_run_timestamp_seconds == opensource_agent_last_run_timestamp_seconds offset 3m)[35m:1m]) > 2
          and ignoring (alertname, alertstate, severity) (
          count_over_time((opensource_agent_last_run_timestamp_seconds == opensource_agent_last_run_timestamp_seconds offset 3m)[120m:1m]) > 17
          or ALERTS{alertname="OpensourceAgentDown", code=""})
        labels: { severity: critical }
        annotations:
          summary: The metrics of opensource-agent stopped changing. Its runs do not start or finish, or cannot write them; see systemctl status opensource-agent.timer
      # Generated from the conditions of opensource-agent.
      - alert: OpensourceAgentCheckInFails
        expr: >-
          count_over_time(opensource_agent_condition{code="check_in_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="check_in_failed", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="OpensourceAgentCheckInFails", code="check_in_failed"})
        labels: { code: check_in_failed, severity: warning }
        annotations:
          summary: "The agent's last run failed"
          description: "Check the settings, the Manager and the network path to it. `opensource-agent status` has the message."
      - alert: OpensourceAgentServiceFailed
        expr: >-
          count_over_time(opensource_agent_condition{code="service_down", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="service_down", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="OpensourceAgentServiceFailed", code="service_down"})
        labels: { code: service_down, severity: critical }
        annotations:
          summary: "A daemon that the site needs is down, or fails its health check"
          description: "See `systemctl status` of the daemon. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentServiceFailed
        expr: >-
          count_over_time(opensource_agent_condition{code="service_restarting", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="service_restarting", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="OpensourceAgentServiceFailed", code="service_restarting"})
        labels: { code: service_restarting, severity: critical }
        annotations:
          summary: "A daemon crashed three times within an hour, most recently in the last 30 minutes, or keeps exiting at its start"
          description: "See the daemon's journal. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentCertificateExpired
        expr: >-
          count_over_time(opensource_agent_condition{code="certificate_expired", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="certificate_expired", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="OpensourceAgentCertificateExpired", code="certificate_expired"})
        labels: { code: certificate_expired, severity: critical }
        annotations:
          summary: "A daemon serves a certificate that has expired"
          description: "Renew the certificate. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentUdpLimitReached
        expr: >-
          count_over_time(opensource_agent_condition{code="udp_limit_reached", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="udp_limit_reached", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="OpensourceAgentUdpLimitReached", code="udp_limit_reached"})
        labels: { code: udp_limit_reached, severity: warning }
        annotations:
          summary: "Within the last 15 minutes, nginx dropped datagrams of new clients at its limit of UDP sessions"
          description: "If the clients are legitimate, shorten their sessions with the setting in the message. `opensource-agent status` has the message."
      - alert: OpensourceAgentChangeNotApplied
        expr: >-
          count_over_time(opensource_agent_condition{code="change_not_applied", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="change_not_applied", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="OpensourceAgentChangeNotApplied", code="change_not_applied"})
        labels: { code: change_not_applied, severity: warning }
        annotations:
          summary: "A daemon runs, but all or part of its configuration was not applied"
          description: "Remove the cause that the message names. The agent retries by itself; to retry at once, run `opensource-agent retry`. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentChangeNotApplied
        expr: >-
          count_over_time(opensource_agent_condition{code="not_applied_yet", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="not_applied_yet", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="OpensourceAgentChangeNotApplied", code="not_applied_yet"})
        labels: { code: not_applied_yet, severity: warning }
        annotations:
          summary: "A daemon has never received its configuration"
          description: "See `journalctl -u opensource-agent`. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentVolumeFailed
        expr: >-
          count_over_time(opensource_agent_condition{code="volume_failed", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="volume_failed", severity!="info"}[60m:30s]) > 30
          or ALERTS{alertname="OpensourceAgentVolumeFailed", code="volume_failed"})
        labels: { code: volume_failed, severity: warning }
        annotations:
          summary: "A volume could not be set up"
          description: "Correct the mount or path that the message names. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentDutyFailing
        expr: >-
          count_over_time(opensource_agent_condition{code="duty_failing", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="duty_failing", severity!="info"}[20m:30s]) > 10
          or ALERTS{alertname="OpensourceAgentDutyFailing", code="duty_failing"})
        labels: { code: duty_failing, severity: warning }
        annotations:
          summary: "Recurring work, such as storing the state or removing old mailboxes, has failed three times in a row"
          description: "Remove the cause that the message names. The agent keeps trying. `opensource-agent status` has the message."
          subjects: >-
            {{ range printf "count_over_time(opensource_agent_condition{code=%q, instance=%q, severity!='info'}[35m:30s]) > 4" $labels.code $labels.instance | query | sortByLabel "subject" -}}
            {{ $same := eq (len .Labels) (len $labels) -}}
            {{ range $name, $value := .Labels }}{{ if and (ne $name "subject") (ne $value (index $labels $name)) }}{{ $same = false }}{{ end }}{{ end -}}
            {{ if $same }}{{ .Labels.subject }} {{ end }}{{ end }}
      - alert: OpensourceAgentOldNginxWorkers
        expr: >-
          count_over_time(opensource_agent_condition{code="old_nginx_workers", severity!="info"}[35m:30s]) > 4
          and ignoring (alertname, alertstate, severity) (
          count_over_time(opensource_agent_condition{code="old_nginx_workers", severity!="info"}[120m:30s]) > 90
          or ALERTS{alertname="OpensourceAgentOldNginxWorkers", code="old_nginx_workers"})
        labels: { code: old_nginx_workers, severity: warning }
        annotations:
          summary: "Long connections keep more than 20 old nginx workers in memory"
          description: "Set `worker_shutdown_timeout` in `/etc/opensource-agent/nginx.conf`, or `udp_timeout` if UDP sessions keep them. `opensource-agent status` has the message."
      # End of the generated rules.
