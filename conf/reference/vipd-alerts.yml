# /etc/prometheus/vipd-alerts.yml on mon1. Critical: clients are affected. Warning: they are not, but act today.
# The times are for a scrape_interval of at most 10 s. With several clusters, each has a job whose name begins with vipd.
# Needs Prometheus 2.42 or later. For an older one, remove the line with keep_firing_for.
groups:
  - name: vipd
    interval: 5s
    rules:
      # Every host reports what it knows, so this also holds while the holder's own metrics are missing.
      - alert: VipdAddressNotServed
        expr: min by (job, group) (vipd_group_state) == 3
        for: 10s
        # Until VipdNoHostAnswers fires, if the last hosts fail as well.
        keep_firing_for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} is not served"
          description: "Clients of {{ $labels.group }} get no answer. `vipctl status` on any host says why, and which command helps."

      - alert: VipdNoHostAnswers
        expr: max by (job) (up{job=~"vipd.*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No host of {{ $labels.job }} answers"
          description: "Probably no address is served: all hosts are off, or their network is cut. If clients do get answers, only Prometheus cannot reach the hosts."

      - alert: VipdClientsGetErrors
        expr: max by (job, group) (vipd_group_state == 2)
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Clients of {{ $labels.group }} get errors"
          description: "The host that serves {{ $labels.group }} is broken, and no other host is better. `vipctl status` says what is wrong."

      - alert: VipdAddressServedTwice
        expr: sum by (job, group) (vipd_serving) > 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} is served by {{ $value }} hosts"
          description: "Without a lease this happens while the network between the hosts is cut. With a lease it is a bug: report it."

      # Not during an outage: then the alerts above are enough. A problem that comes back within a minute counts as one.
      # A host that cannot serve reports that itself, so the warnings of the others are left out.
      - alert: VipdWarning
        expr: >
          max by (job, name, group, host) (max_over_time(vipd_problem{severity=~"warn|error",name!="peer-unfit"}[1m]))
          unless on (job) ALERTS{alertname=~"VipdAddressNotServed|VipdNoHostAnswers|VipdClientsGetErrors",alertstate="firing"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.host }}: {{ $labels.name }}{{ with $labels.group }} of {{ . }}{{ end }}"
          description: "`vipctl explain {{ $labels.name }}` says what it means, and what to do."

      # Without a problem, only decisions of operators can cause this.
      - alert: VipdNotSafe
        expr: >
          max by (job, group) (vipd_group_state == 1)
          unless on (job) vipd_problem{severity=~"warn|error"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} will not survive the next failure"
          description: "Maintenance, standby or a ban was left on. `vipctl status` shows the command that ends it."

      # Not if the other hosts do not hear vipd there either: then VipdWarning reports it.
      - alert: VipdMetricsMissing
        expr: >
          up{job=~"vipd.*"} == 0
          unless on (job) vipd_problem{name=~"voter-silent|peer-silent|peer-unreachable|no-majority|unsettled"}
          unless on (job) ALERTS{alertname="VipdNoHostAnswers"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "No metrics from vipd on {{ $labels.instance }}"
          description: "The host is off, vipd does not run, or its port does not answer. Check the host, the firewall and `[http]` in vipd.toml."

      # increase() estimates: three moves can count as 3.1.
      - alert: VipdMovesOften
        expr: sum by (job, group) (increase(vipd_takeovers_total[15m])) > 3.5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} moved {{ $value | printf \"%.0f\" }} times in 15 minutes"
          description: "`vipctl events --group {{ $labels.group }}` shows the reason of each move."
