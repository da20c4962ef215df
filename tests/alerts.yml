# Run by `promtool test rules`: for each fault the alerts that fire, and no others.
rule_files: [../conf/reference/vipd-alerts.yml]
evaluation_interval: 5s
tests:
  - name: all is well, also where the address is moved three times
    interval: 5s
    input_series:
      - { series: 'up{job="vipd",instance="hap1"}', values: '1x120' }
      - { series: 'up{job="vipd",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x40 0x80' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap2"}', values: '0x40 1x80' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap1"}', values: '0x120' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap2"}', values: '0x120' }
      - { series: 'vipd_takeovers_total{job="vipd",group="pg",instance="hap2"}', values: '0x40 1 2 3x78' }
    alert_rule_test:
      - { eval_time: 9m, alertname: VipdAddressNotServed }
      - { eval_time: 9m, alertname: VipdNoHostAnswers }
      - { eval_time: 9m, alertname: VipdClientsGetErrors }
      - { eval_time: 9m, alertname: VipdAddressServedTwice }
      - { eval_time: 9m, alertname: VipdWarning }
      - { eval_time: 9m, alertname: VipdNotSafe }
      - { eval_time: 9m, alertname: VipdMetricsMissing }
      - { eval_time: 9m, alertname: VipdMovesOften }

  - name: a planned move that is scraped every 30 s, so that for a while neither host seems to serve
    interval: 30s
    input_series:
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x5 0x15' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap2"}', values: '0x6 1x14' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap1"}', values: '0x20' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap2"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 175s, alertname: VipdAddressNotServed }
      - { eval_time: 205s, alertname: VipdAddressNotServed }

  - name: the host that served has lost its power
    interval: 5s
    input_series:
      - { series: 'up{job="vipd",instance="hap1"}', values: '0x120' }
      - { series: 'up{job="vipd",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_problem{job="vipd",name="voter-silent",severity="warn",host="hap1",group="",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_problem{job="vipd",name="voter-silent",severity="warn",host="hap1",group="",instance="hap3"}', values: '1x120' }
    alert_rule_test:
      - eval_time: 9m
        alertname: VipdWarning
        exp_alerts:
          - exp_labels: { severity: warning, job: vipd, name: voter-silent, host: hap1 }
            exp_annotations:
              summary: "hap1: voter-silent"
              description: "`vipctl explain voter-silent` says what it means, and what to do."
      - { eval_time: 9m, alertname: VipdMetricsMissing }
      - { eval_time: 9m, alertname: VipdAddressNotServed }
      - { eval_time: 9m, alertname: VipdNoHostAnswers }

  - name: two of three hosts are lost, and after two minutes the third; another cluster is well
    interval: 5s
    input_series:
      - { series: 'up{job="vipd",instance="hap1"}', values: '1x23 0x240' }
      - { series: 'up{job="vipd",instance="hap2"}', values: '0x264' }
      - { series: 'up{job="vipd",instance="hap3"}', values: '0x264' }
      - { series: 'up{job="vipd-b",instance="b1"}', values: '1x264' }
      - { series: 'vipd_group_state{job="vipd-b",group="pg",instance="b1"}', values: '0x264' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '0x23 stale' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap1"}', values: '3x23 stale' }
      - { series: 'vipd_problem{job="vipd",name="no-majority",severity="error",host="hap1",group="",instance="hap1"}', values: '1x23 stale' }
      - { series: 'vipd_problem{job="vipd",name="voter-silent",severity="warn",host="hap2",group="",instance="hap1"}', values: '1x23 stale' }
    alert_rule_test:
      - eval_time: 20s
        alertname: VipdAddressNotServed
        exp_alerts: &not_served
          - exp_labels: { severity: critical, job: vipd, group: pg }
            exp_annotations:
              summary: "pg is not served"
              description: "Clients of pg get no answer. `vipctl status` on any host says why, and which command helps."
      - { eval_time: 20s, alertname: VipdNoHostAnswers }
      - { eval_time: 150s, alertname: VipdAddressNotServed, exp_alerts: *not_served }
      - eval_time: 150s
        alertname: VipdNoHostAnswers
        exp_alerts: &no_host
          - exp_labels: { severity: critical, job: vipd }
            exp_annotations:
              summary: "No host of vipd answers"
              description: "Probably no address is served: all hosts are off, or their network is cut. If clients do get answers, only Prometheus cannot reach the hosts."
      - { eval_time: 20m, alertname: VipdNoHostAnswers, exp_alerts: *no_host }
      - { eval_time: 20m, alertname: VipdWarning }
      - { eval_time: 20m, alertname: VipdMetricsMissing }

  - name: a check fails on every host
    interval: 5s
    input_series:
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x120' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap1"}', values: '2x120' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_problem{job="vipd",name="check-failing",severity="error",host="hap1",group="pg",instance="hap1"}', values: '1x120' }
      - { series: 'vipd_problem{job="vipd",name="check-failing",severity="error",host="hap2",group="pg",instance="hap2"}', values: '1x120' }
    alert_rule_test:
      - eval_time: 30s
        alertname: VipdClientsGetErrors
        exp_alerts:
          - exp_labels: { severity: critical, job: vipd, group: pg }
            exp_annotations:
              summary: "Clients of pg get errors"
              description: "The host that serves pg is broken, and no other host is better. `vipctl status` says what is wrong."
      - { eval_time: 9m, alertname: VipdAddressNotServed }
      - { eval_time: 9m, alertname: VipdWarning }

  - name: on one backup, a check fails and passes in turn
    interval: 5s
    input_series:
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x120' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap1"}', values: '0x120' }
      - { series: 'vipd_problem{job="vipd",name="check-failing",severity="error",host="hap2",group="pg",instance="hap2"}', values: '1x3 stale _x4 1x3 stale _x4 1x3 stale _x4 1x3 stale _x4 1x3 stale _x4 1x3 stale _x4' }
    alert_rule_test:
      - { eval_time: 170s, alertname: VipdWarning }
      - eval_time: 200s
        alertname: VipdWarning
        exp_alerts:
          - exp_labels: { severity: warning, job: vipd, name: check-failing, group: pg, host: hap2 }
            exp_annotations:
              summary: "hap2: check-failing of pg"
              description: "`vipctl explain check-failing` says what it means, and what to do."
      - { eval_time: 200s, alertname: VipdClientsGetErrors }

  - name: plain VRRP, and the network between two hosts is cut
    interval: 5s
    input_series:
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x120' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap2"}', values: '0x12 1x108' }
    alert_rule_test:
      - { eval_time: 1m, alertname: VipdAddressServedTwice }
      - eval_time: 2m
        alertname: VipdAddressServedTwice
        exp_alerts:
          - exp_labels: { severity: critical, job: vipd, group: pg }
            exp_annotations:
              summary: "pg is served by 2 hosts"
              description: "Without a lease this happens while the network between the hosts is cut. With a lease it is a bug: report it."

  - name: a firewall keeps Prometheus from the host that serves
    interval: 5s
    input_series:
      - { series: 'up{job="vipd",instance="hap1"}', values: '0x120' }
      - { series: 'up{job="vipd",instance="hap2"}', values: '1x120' }
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap2"}', values: '0x120' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap2"}', values: '0x120' }
    alert_rule_test:
      - eval_time: 9m
        alertname: VipdMetricsMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: vipd, instance: hap1 }
            exp_annotations:
              summary: "No metrics from vipd on hap1"
              description: "The host is off, vipd does not run, or its port does not answer. Check the host, the firewall and `[http]` in vipd.toml."
      - { eval_time: 9m, alertname: VipdAddressNotServed }
      - { eval_time: 9m, alertname: VipdNoHostAnswers }

  - name: maintenance was left on
    interval: 1m
    input_series:
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x90' }
      - { series: 'vipd_group_state{job="vipd",group="pg",instance="hap1"}', values: '1x90' }
      - { series: 'vipd_problem{job="vipd",name="in-maintenance",severity="info",host="",group="",instance="hap1"}', values: '1x90' }
    alert_rule_test:
      - { eval_time: 50m, alertname: VipdNotSafe }
      - eval_time: 70m
        alertname: VipdNotSafe
        exp_alerts:
          - exp_labels: { severity: warning, job: vipd, group: pg }
            exp_annotations:
              summary: "pg will not survive the next failure"
              description: "Maintenance, standby or a ban was left on. `vipctl status` shows the command that ends it."
      - { eval_time: 70m, alertname: VipdWarning }

  - name: a proxy that fails again and again moves the address to and fro
    interval: 5s
    input_series:
      - { series: 'vipd_serving{job="vipd",group="pg",instance="hap1"}', values: '1x200' }
      - { series: 'vipd_takeovers_total{job="vipd",group="pg",instance="hap1"}', values: '0+1x6 6x180' }
    alert_rule_test:
      - eval_time: 5m
        alertname: VipdMovesOften
        exp_alerts:
          - exp_labels: { severity: warning, job: vipd, group: pg }
            exp_annotations:
              summary: "pg moved 6 times in 15 minutes"
              description: "`vipctl events --group pg` shows the reason of each move."
