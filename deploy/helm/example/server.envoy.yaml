# The server's sidecar: accepts mutual TLS on port 8443, and forwards the requests that the agent allows.

node: { id: server, cluster: example }

static_resources:
  listeners:
    - name: inbound
      address: { socket_address: { address: 0.0.0.0, port_value: 8443 } }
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
                  - name: spiffe://example.org/ns/default/server
                    sds_config: &agent_sds
                      resource_api_version: V3
                      api_config_source:
                        api_type: GRPC
                        transport_api_version: V3
                        grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
                validation_context_sds_secret_config: { name: ROOTCA, sds_config: *agent_sds }
          filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: inbound
                # The application must receive the path that the agent authorized.
                normalize_path: true
                merge_slashes: true
                path_with_escaped_slashes_action: REJECT_REQUEST
                common_http_protocol_options:
                  # Clients reconnect, with their current certificate, long before the old one expires.
                  max_connection_duration: 300s
                  # A request is checked only when it starts, so a quarantine ends it within this time.
                  max_stream_duration: 300s
                  # Some frameworks would read `x_chancery_user` as `x-chancery-user`.
                  headers_with_underscores_action: REJECT_REQUEST
                route_config:
                  virtual_hosts:
                    - name: all
                      domains: ["*"]
                      routes:
                        - { match: { prefix: / }, route: { cluster: application } }
                http_filters:
                  - name: envoy.filters.http.ext_authz
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
                      transport_api_version: V3
                      grpc_service: { envoy_grpc: { cluster_name: agent }, timeout: 1s }
                      include_peer_certificate: true
                      failure_mode_allow: false
                      status_on_error: { code: ServiceUnavailable }
                      allowed_headers:
                        patterns:
                          - exact: authorization
                          # The agent removes every name that an application could read as one of its own headers.
                          - contains: chancery
                  - name: envoy.filters.http.router
                    typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }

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
              - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8080 } } }
