# /etc/pgbouncer-exporter.yml on psql1, psql2 and psql3.
exporter_host: 0.0.0.0
exporter_port: 9127
pgbouncers:
  - dsn: postgresql://stats@127.0.0.1:6432/pgbouncer
