# A client's sidecar: forwards connections from 127.0.0.1:9000 to the server over mutual TLS.

node: { id: client, cluster: example }

static_resources:
  listeners:
    - name: outbound
      address: { socket_address: { address: 127.0.0.1, port_value: 9000 } }
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: outbound
                cluster: server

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

    - name: server
      connect_timeout: 5s
      type: STRICT_DNS
      load_assignment:
        cluster_name: server
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: server, port_value: 8443 } } }
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          common_tls_context:
            tls_params: { tls_maximum_protocol_version: TLSv1_3 }
            tls_certificate_sds_secret_configs:
              # The pod's own identity.
              - name: default
                sds_config: &agent_sds
                  resource_api_version: V3
                  api_config_source:
                    api_type: GRPC
                    transport_api_version: V3
                    grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
            combined_validation_context:
              default_validation_context:
                match_typed_subject_alt_names:
                  - { san_type: URI, matcher: { exact: "spiffe://example.org/ns/default/server" } }
              validation_context_sds_secret_config: { name: ROOTCA, sds_config: *agent_sds }
