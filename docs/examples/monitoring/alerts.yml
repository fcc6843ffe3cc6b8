# Prometheus alert rules for dunlin. The annotation `command` tells more when run on a node.
groups:
  # Every node reports the whole cluster, so these rules merge the nodes' views into one alert.
  - name: dunlin-cluster
    rules:
      - alert: DunlinNodeDown
        expr: min by (node) (dunlin_member_alive) == 0 and on () max(dunlin_members{state="down"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} does not answer its peers."
          command: dunlin nodes

      - alert: DunlinReplicasFailing
        expr: max by (reason) (dunlin_problems{reason=~"crash-loop|replica-failed|job-failed|start-failed|unhealthy"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} service(s) have the problem {{ $labels.reason }}."
          command: dunlin ps

      - alert: DunlinReplicasUnplaced
        expr: max(dunlin_problems{reason="unplaced"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} service(s) have replicas that no node can take."
          command: dunlin services

      - alert: DunlinReplicasNotReady
        expr: max(dunlin_replicas{state="wanted"} - ignoring (state) dunlin_replicas{state="ready"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replica(s) are not ready."
          command: dunlin ps

      - alert: DunlinRolloutStopped
        expr: max by (reason) (dunlin_problems{reason=~"rollout-failed|rollout-stuck|rolled-back|wave-stopped"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} rollout(s) have the problem {{ $labels.reason }}."
          command: dunlin rollout status

      - alert: DunlinConflictingWrites
        expr: max(dunlin_state_conflicts) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} record(s) have concurrent writes that differ."
          command: dunlin conflicts

      - alert: DunlinNodeFlapping
        expr: max by (node) (increase(dunlin_member_flaps_total[30m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} keeps disappearing and returning."
          command: dunlin doctor

      - alert: DunlinDataDiverged
        expr: max(dunlin_problems{reason="data-diverged"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} group(s) of volumes are older on their home than on their standby."
          command: dunlin problems

      - alert: DunlinDataDamaged
        expr: max(dunlin_problems{reason="data-damaged"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Files have changed without a new size or time, so a disk may be failing."
          command: dunlin problems

      - alert: DunlinCopyCheckFailed
        expr: max(dunlin_problems{reason="check-failed"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} group(s) of volumes have a copy that has failed a check."
          command: dunlin problems

      - alert: DunlinStandbyFull
        expr: max(dunlin_problems{reason="standby-full"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} group(s) of volumes have a standby whose disk is full."
          command: dunlin volume ls

      - alert: DunlinStandbyMissing
        expr: max(dunlin_problems{reason="no-standby"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} group(s) of volumes should have a standby, and have none."
          command: dunlin volume ls

      - alert: DunlinStandbyBehind
        expr: max(dunlin_problems{reason="standby-behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} group(s) of volumes have a copy that is more than a minute behind."
          command: dunlin volume ls

  # These rules are about the agent that is scraped.
  - name: dunlin-agents
    rules:
      - alert: DunlinAgentUnreachable
        expr: up{job="dunlin"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape the agent at {{ $labels.instance }}."
          command: systemctl status dunlin

      - alert: DunlinDiskFailed
        expr: dunlin_failed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has failed, and the node accepts no writes."
          command: dunlin doctor

      - alert: DunlinNetworkFailed
        expr: dunlin_network_failed == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The service network of {{ $labels.instance }} is out of date."
          command: dunlin doctor

      - alert: DunlinAgentRestarting
        expr: changes(dunlin_start_time_seconds[15m]) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} keeps restarting."
          command: journalctl -u dunlin

      - alert: DunlinStateDiffers
        expr: dunlin_state_differs_seconds > 120
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.instance }} differs from that of its peers."
          command: dunlin status

      - alert: DunlinRecordsSkipped
        expr: dunlin_records_left_out > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} skips records that made its agent panic."
          command: dunlin status

      - alert: DunlinClockOffset
        expr: abs(dunlin_clock_offset_seconds) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from its peers' by {{ $value }} s."
          command: timedatectl

      - alert: DunlinLoopBusy
        expr: rate(dunlin_turn_seconds_total[5m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The loop of {{ $labels.instance }} is busy more than half of the time."
          command: dunlin status
