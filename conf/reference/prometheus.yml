# /etc/prometheus/prometheus.yml on mon1.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [vipd-alerts.yml]

scrape_configs:
  - job_name: vipd
    scrape_interval: 2s
    static_configs:
      - targets: ["hap1:8113", "hap2:8113", "hap3:8113"]
  - job_name: hosts
    static_configs:
      - targets: ["hap1:9100", "hap2:9100", "hap3:9100", "etcd1:9100", "etcd2:9100", "etcd3:9100", "psql1:9100", "psql2:9100", "psql3:9100"]
  - job_name: haproxy
    static_configs:
      - targets: ["hap1:7000", "hap2:7000", "hap3:7000"]
  - job_name: etcd
    static_configs:
      - targets: ["etcd1:2379", "etcd2:2379", "etcd3:2379"]
  - job_name: patroni
    static_configs:
      - targets: ["psql1:8008", "psql2:8008", "psql3:8008"]
  - job_name: postgresql
    static_configs:
      - targets: ["psql1:9187", "psql2:9187", "psql3:9187"]
  - job_name: pgbouncer
    static_configs:
      - targets: ["psql1:9127", "psql2:9127", "psql3:9127"]
