# /etc/envoy/envoy.yaml - instead of HAProxy; the same file on hap1, hap2 and hap3.
admin:
  address: {socket_address: {address: 127.0.0.1, port_value: 9901}}

static_resources:
  listeners:
    - name: production
      address: {socket_address: {address: 0.0.0.0, port_value: 5000}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: production
                cluster: production
                idle_timeout: 1800s
    - name: standby
      address: {socket_address: {address: 0.0.0.0, port_value: 5001}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: standby
                cluster: standby
                idle_timeout: 1800s
    - name: production-pooled
      address: {socket_address: {address: 0.0.0.0, port_value: 6432}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: production-pooled
                cluster: production-pooled
                idle_timeout: 1800s
    - name: standby-pooled
      address: {socket_address: {address: 0.0.0.0, port_value: 6433}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: standby-pooled
                cluster: standby-pooled
                idle_timeout: 1800s

  clusters:
    - name: production
      type: STATIC
      connect_timeout: 2s
      # Connections to a server that is no longer the primary are closed.
      close_connections_on_host_health_failure: true
      # Without a primary, serve nobody: a replica would refuse every write.
      common_lb_config: {healthy_panic_threshold: {value: 0}}
      health_checks:
        - timeout: 1s
          interval: 1s
          unhealthy_interval: 1s
          # The default is a minute, and a host without the address has no traffic.
          no_traffic_interval: 1s
          unhealthy_threshold: 2
          healthy_threshold: 1
          http_health_check: {path: /primary, method: OPTIONS}
      load_assignment:
        cluster_name: production
        endpoints:
          - lb_endpoints: &servers
              - endpoint:
                  address: {socket_address: {address: 192.168.34.124, port_value: 5432}}
                  health_check_config: {port_value: 8008}
              - endpoint:
                  address: {socket_address: {address: 192.168.34.136, port_value: 5432}}
                  health_check_config: {port_value: 8008}
              - endpoint:
                  address: {socket_address: {address: 192.168.34.113, port_value: 5432}}
                  health_check_config: {port_value: 8008}
    - name: standby
      type: STATIC
      connect_timeout: 2s
      lb_policy: LEAST_REQUEST
      close_connections_on_host_health_failure: true
      common_lb_config: {healthy_panic_threshold: {value: 0}}
      health_checks:
        - timeout: 1s
          interval: 1s
          unhealthy_interval: 1s
          # The default is a minute, and a host without the address has no traffic.
          no_traffic_interval: 1s
          unhealthy_threshold: 2
          healthy_threshold: 1
          http_health_check: {path: /replica, method: OPTIONS}
      load_assignment:
        cluster_name: standby
        endpoints:
          - lb_endpoints: *servers
    # The same through PgBouncer. Envoy runs one check for each cluster, so it does not test PgBouncer itself.
    - name: production-pooled
      type: STATIC
      connect_timeout: 2s
      close_connections_on_host_health_failure: true
      common_lb_config: {healthy_panic_threshold: {value: 0}}
      health_checks:
        - timeout: 1s
          interval: 1s
          unhealthy_interval: 1s
          no_traffic_interval: 1s
          unhealthy_threshold: 2
          healthy_threshold: 1
          http_health_check: {path: /primary, method: OPTIONS}
      load_assignment:
        cluster_name: production-pooled
        endpoints:
          - lb_endpoints: &poolers
              - endpoint:
                  address: {socket_address: {address: 192.168.34.124, port_value: 6432}}
                  health_check_config: {port_value: 8008}
              - endpoint:
                  address: {socket_address: {address: 192.168.34.136, port_value: 6432}}
                  health_check_config: {port_value: 8008}
              - endpoint:
                  address: {socket_address: {address: 192.168.34.113, port_value: 6432}}
                  health_check_config: {port_value: 8008}
    - name: standby-pooled
      type: STATIC
      connect_timeout: 2s
      lb_policy: LEAST_REQUEST
      close_connections_on_host_health_failure: true
      common_lb_config: {healthy_panic_threshold: {value: 0}}
      health_checks:
        - timeout: 1s
          interval: 1s
          unhealthy_interval: 1s
          no_traffic_interval: 1s
          unhealthy_threshold: 2
          healthy_threshold: 1
          http_health_check: {path: /replica, method: OPTIONS}
      load_assignment:
        cluster_name: standby-pooled
        endpoints:
          - lb_endpoints: *poolers
