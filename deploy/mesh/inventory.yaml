# Envoy as the sidecar of a TCP service, such as a database. Each connection is authorized once, and then forwarded to
# 127.0.0.1:6379. See docs/operate/mesh.md.

node: { id: inventory, cluster: shop }

static_resources:
  listeners:
    - name: inbound
      address: { socket_address: { address: 0.0.0.0, port_value: 8445 } }
      filter_chains:
        - transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              require_client_certificate: true
              # A resumed session would keep the client's old certificate after a renewal.
              disable_stateless_session_resumption: true
              disable_stateful_session_resumption: true
              common_tls_context:
                tls_certificate_sds_secret_configs:
                  - name: spiffe://example.org/ns/shop/inventory
                    sds_config: &agent_sds
                      resource_api_version: V3
                      api_config_source:
                        api_type: GRPC
                        transport_api_version: V3
                        grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
                validation_context_sds_secret_config: { name: ROOTCA, sds_config: *agent_sds }
          filters:
            - name: envoy.filters.network.ext_authz
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.ext_authz.v3.ExtAuthz
                stat_prefix: inbound
                transport_api_version: V3
                grpc_service: { envoy_grpc: { cluster_name: agent }, timeout: 1s }
                include_peer_certificate: true
                failure_mode_allow: false
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: inbound
                cluster: application
                # The filter above asks the agent when the client first sends data. By default, Envoy would connect
                # to the application before that, and pass its greeting to a client that is not authorized.
                upstream_connect_mode: ON_DOWNSTREAM_DATA
                max_early_data_bytes: 65536
                # A quarantine or policy change reaches open connections within this time.
                max_downstream_connection_duration: 300s

  clusters:
    - name: agent
      connect_timeout: 1s
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          # The agent's limit per connection. Envoy opens more connections when it needs them.
          explicit_http_config: { http2_protocol_options: { max_concurrent_streams: 128 } }
      load_assignment:
        cluster_name: agent
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { pipe: { path: /run/chancery/agent.sock } } } }] }]

    - name: application
      connect_timeout: 1s
      load_assignment:
        cluster_name: application
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 6379 } } }
