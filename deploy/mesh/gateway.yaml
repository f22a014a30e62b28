# Envoy as a gateway. It asks the local agent about every request, and forwards it over mutual TLS to the `reports` or
# the `orders` service. See docs/operate/mesh.md.

# Envoy's SPIFFE validator would ignore ACCEPT_UNTRUSTED below, so this asks the agent for plain lists of CAs.
node: { id: gateway, cluster: shop, metadata: { disable_spiffe_cert_validation: true } }

static_resources:
  listeners:
    - name: inbound
      address: { socket_address: { address: 0.0.0.0, port_value: 8443 } }
      filter_chains:
        - transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              require_client_certificate: false
              # A resumed session would keep the client's old certificate after a renewal.
              disable_stateless_session_resumption: true
              disable_stateful_session_resumption: true
              common_tls_context:
                tls_certificate_sds_secret_configs:
                  - name: spiffe://example.org/ns/shop/gateway
                    sds_config: &agent_sds
                      resource_api_version: V3
                      api_config_source:
                        api_type: GRPC
                        transport_api_version: V3
                        grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
                # The handshake succeeds with any certificate or none, so that the agent can record the clients
                # that it denies. Never remove the ext_authz filter from this listener.
                combined_validation_context:
                  default_validation_context: { trust_chain_verification: ACCEPT_UNTRUSTED }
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
                        - { match: { prefix: /reports/ }, route: { cluster: reports } }
                        - { match: { prefix: / }, route: { cluster: orders } }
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

    - name: orders
      connect_timeout: 5s
      type: STRICT_DNS
      load_assignment:
        cluster_name: orders
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: orders.example.org, port_value: 8444 } } }
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          common_tls_context:
            tls_params: { tls_maximum_protocol_version: TLSv1_3 }
            tls_certificate_sds_secret_configs:
              - { name: "spiffe://example.org/ns/shop/gateway", sds_config: *agent_sds }
            combined_validation_context:
              default_validation_context:
                match_typed_subject_alt_names:
                  - { san_type: URI, matcher: { exact: "spiffe://example.org/ns/shop/orders" } }
              validation_context_sds_secret_config: { name: ROOTCA, sds_config: *agent_sds }

    - name: reports
      connect_timeout: 5s
      type: STRICT_DNS
      load_assignment:
        cluster_name: reports
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: reports.example.org, port_value: 8446 } } }
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          common_tls_context:
            tls_params: { tls_maximum_protocol_version: TLSv1_3 }
            tls_certificate_sds_secret_configs:
              - { name: "spiffe://example.org/ns/shop/gateway", sds_config: *agent_sds }
            combined_validation_context:
              default_validation_context:
                match_typed_subject_alt_names:
                  - { san_type: URI, matcher: { exact: "spiffe://example.org/ns/shop/reports" } }
              validation_context_sds_secret_config: { name: ROOTCA, sds_config: *agent_sds }
