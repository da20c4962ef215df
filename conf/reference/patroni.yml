# /etc/patroni/config.yml - the same file on psql1, psql2 and psql3.
# The name of the host is in patroni.conf, the passwords are in /etc/patroni_env.conf.
scope: postgres

restapi:
  listen: 0.0.0.0:8008

etcd:
  hosts: [192.168.34.137:2379, 192.168.34.138:2379, 192.168.34.139:2379]

bootstrap:
  # Written to etcd by the first host. Change it later with `patronictl edit-config`.
  dcs:
    # A lost primary is replaced after `ttl` seconds at most.
    # ttl must be at least loop_wait + 2 * retry_timeout.
    ttl: 20
    loop_wait: 5
    retry_timeout: 5
    maximum_lag_on_failover: 1048576
    # A write is confirmed when a replica has it, so that a failover loses none. Without a replica, the
    # primary continues alone.
    synchronous_mode: true
    postgresql:
      # An old primary can join again without a new copy of all data.
      use_pg_rewind: true
      use_slots: true
      parameters:
        wal_level: replica
        hot_standby: "on"
        wal_log_hints: "on"
        wal_keep_size: 512MB
        max_wal_senders: 10
        max_replication_slots: 10
        # More than all load balancers can open: see `maxconn` in haproxy.cfg.
        max_connections: 300
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/15/patroni
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: /var/lib/postgresql/.pgpass-patroni
  # Patroni itself connects through the socket, as the system user `postgres`.
  use_unix_socket: true
  use_unix_socket_repl: true
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
    rewind: {username: rewinder}
  basebackup:
    - checkpoint: fast
  parameters:
    unix_socket_directories: /run/postgresql
    password_encryption: scram-sha-256
    # End sessions of a lost host after 25 s. vipd ends those of a lost load balancer sooner.
    tcp_keepalives_idle: 10
    tcp_keepalives_interval: 5
    tcp_keepalives_count: 3
  pg_hba:
    - local all all peer map=local
    - local replication all peer map=local
    - host replication replicator 192.168.34.124/32 scram-sha-256
    - host replication replicator 192.168.34.136/32 scram-sha-256
    - host replication replicator 192.168.34.113/32 scram-sha-256
    - host postgres rewinder 192.168.34.124/32 scram-sha-256
    - host postgres rewinder 192.168.34.136/32 scram-sha-256
    - host postgres rewinder 192.168.34.113/32 scram-sha-256
    # vipd ends the sessions that a lost load balancer left: `[sessions]` in vipd.toml.
    - host postgres vipd 192.168.34.132/32 scram-sha-256
    - host postgres vipd 192.168.34.133/32 scram-sha-256
    - host postgres vipd 192.168.34.134/32 scram-sha-256
    # Applications: through the load balancers, or through the PgBouncer of this host.
    - host app app 192.168.34.0/24 scram-sha-256
    - host app app 127.0.0.1/32 scram-sha-256
    - host all pgbouncer 127.0.0.1/32 scram-sha-256
  pg_ident:
    - local postgres postgres
    - local postgres replicator
    - local postgres rewinder
    - local prometheus prometheus
