# Alert rules for Prometheus. Jobs that scrape directors have names that begin with relevo. Critical is what clients feel.
# Clusters are told apart by the first address of an instance, and by the label cluster where targets have one.
groups:
  - name: relevo
    rules:
      # No director that answers knows a master, or none answers that should.
      - alert: RelevoNoMaster
        expr: >-
          (
            max by (cluster, vrrp_instance, address) (relevo_vrrp_master_known)
            or max by (cluster, vrrp_instance, address)
              (0 * last_over_time(relevo_vrrp_master_known[1d]) and on (job, instance) up == 0)
          ) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vrrp_instance }} has no master: nobody is known to have {{ $labels.address }}"
      # Two directors are master, or one knows of another master.
      - alert: RelevoTwoMasters
        expr: >-
          sum by (cluster, vrrp_instance, address) (relevo_vrrp_master) > 1
          or max by (cluster, vrrp_instance, address) (
            relevo_vrrp_master and on (job, instance, vrrp_instance)
              label_replace(relevo_problem{kind="two_masters"}, "vrrp_instance", "$1", "subject", "(.*)")
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vrrp_instance }} has two masters with {{ $labels.address }}: they do not hear each other"
      - alert: RelevoServiceDown
        expr: relevo_problem{kind=~"service_down|service_on_sorry_server"}
        for: 30s
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.subject }} has lost its servers on {{ $labels.instance }}: relevo status --problems says why"
      - alert: RelevoServersDown
        expr: relevo_problem{kind="servers_down"}
        for: 5m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.subject }} lacks servers on {{ $labels.instance }}: relevo status --problems names them"
      - alert: RelevoPlaneFails
        expr: relevo_plane_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the data plane of {{ $labels.instance }} does not take its table"
      - alert: RelevoCertificateEnds
        expr: relevo_problem{kind="certificate_ends"}
        for: 5m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.subject }} must be replaced: relevo status --problems on {{ $labels.instance }} says where"
      # If a master fails now, nobody takes over, or connections are lost.
      - alert: RelevoDown
        expr: up{job=~"relevo.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer: if another director fails, nobody takes over"
      - alert: RelevoNotRedundant
        expr: relevo_problem{kind=~"director_silent|backup_unreachable|sync_fails|sync_incomplete"}
        for: 2m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "a takeover may fail or lose connections: {{ $labels.subject }}; relevo status --problems on {{ $labels.instance }}"
      # Where nobody is master, RelevoNoMaster says so.
      - alert: RelevoInstanceFault
        expr: >-
          relevo_vrrp_master_known and on (job, instance, vrrp_instance) (relevo_vrrp_state{state="FAULT"} == 1)
          and on (cluster, vrrp_instance, address) max by (cluster, vrrp_instance, address) (relevo_vrrp_master_known) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.vrrp_instance }} is in FAULT on {{ $labels.instance }}: relevo explain {{ $labels.vrrp_instance }} says why"
      - alert: RelevoReloadRefused
        expr: relevo_config_last_reload_successful == 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs an older configuration than its file has: relevo check says why"
      - alert: RelevoAlertsWait
        expr: relevo_problem{kind="alerts_stuck"}
        for: 15m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.subject }} of {{ $labels.instance }} do not leave: relevo alert test tries it"
      # Every kind of problem that has no rule of its own, also those of later releases.
      - alert: RelevoProblem
        expr: >-
          relevo_problem{
            kind!~"two_masters|instance_fault|service_down|service_on_sorry_server|servers_down|plane_failed|certificate_ends",
            kind!~"director_silent|backup_unreachable|sync_fails|sync_incomplete|reload_refused|alerts_stuck"
          }
        for: 1m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.subject }} has a problem on {{ $labels.instance }}: relevo status --problems says which"
      # What was a problem too briefly for the rule above: a later alert has arrived, or another state has begun.
      - alert: RelevoAlertsLost
        expr: increase(relevo_alerts_dropped_total[10m]) > 0 unless on (job, instance) relevo_problem{kind="alerts_lost"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost alerts by {{ $labels.way }}: relevo events --kind problem says why"
      - alert: RelevoScriptFailed
        expr: increase(relevo_scripts_failed_total[10m]) > 0 unless on (job, instance) relevo_problem{kind="notify_failed"}
        labels: {severity: warning}
        annotations:
          summary: "a notify script of {{ $labels.instance }} failed: relevo events --kind problem says which"
      - alert: RelevoWorkerDies
        expr: increase(relevo_worker_restarts_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.role }} worker of {{ $labels.instance }} died: the log says why"
      - alert: RelevoLate
        expr: relevo_vrrp_advert_lateness_seconds > relevo_vrrp_advert_interval_seconds
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sent an advert later than an interval: it has too much to do"
