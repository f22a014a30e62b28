# Envoy as a sidecar that gets its certificates from the local agent over SDS. Renewal needs no files and no restart.
#
#   inbound    0.0.0.0:8443     mutual TLS from one allowed caller, forwarded to the application on 127.0.0.1:8080
#   outbound   127.0.0.1:9000   plain HTTP from the application, forwarded to its peer over mutual TLS
#
# SDS resource names that the agent serves:
#   `default` or a SPIFFE ID   a certificate and its private key
#   `ROOTCA`                   the bundle of the local trust domain
#   `spiffe://other.example`   the bundle of a federated trust domain
#   `ALL`                      all bundles, each trusted only for its own trust domain
#   `default#db`, `ROOTCA#db`  a certificate from the profile `db`, and its roots

node: { id: envoy, cluster: example }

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
              common_tls_context:
                tls_certificate_sds_secret_configs:
                  - name: default
                    sds_config:
                      resource_api_version: V3
                      api_config_source:
                        api_type: GRPC
                        transport_api_version: V3
                        grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
                combined_validation_context:
                  # Without this matcher, any workload in the trust domain can connect.
                  default_validation_context:
                    match_typed_subject_alt_names:
                      - san_type: URI
                        matcher: { exact: "spiffe://example.org/ns/default/caller" }
                  validation_context_sds_secret_config:
                    name: ROOTCA
                    sds_config:
                      resource_api_version: V3
                      api_config_source:
                        api_type: GRPC
                        transport_api_version: V3
                        grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
          filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: inbound
                route_config:
                  virtual_hosts:
                    - { name: application, domains: ["*"], routes: [{ match: { prefix: / }, route: { cluster: application } }] }
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }

    - name: outbound
      address: { socket_address: { address: 127.0.0.1, port_value: 9000 } }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: outbound
                route_config:
                  virtual_hosts:
                    - { name: peer, domains: ["*"], routes: [{ match: { prefix: / }, route: { cluster: peer } }] }
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }

  clusters:
    - name: agent
      connect_timeout: 1s
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: { http2_protocol_options: {} }
      load_assignment:
        cluster_name: agent
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { pipe: { path: /run/chancery/agent.sock } } } }] }]

    - name: application
      connect_timeout: 1s
      load_assignment:
        cluster_name: application
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8080 } } } }] }]

    - name: peer
      connect_timeout: 5s
      type: STRICT_DNS
      load_assignment:
        cluster_name: peer
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: peer.example.org, port_value: 8443 } } } }] }]
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          common_tls_context:
            tls_certificate_sds_secret_configs:
              - name: "spiffe://example.org/ns/default/caller"
                sds_config:
                  resource_api_version: V3
                  api_config_source:
                    api_type: DELTA_GRPC
                    transport_api_version: V3
                    grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
            combined_validation_context:
              default_validation_context:
                match_typed_subject_alt_names:
                  - san_type: URI
                    matcher: { exact: "spiffe://example.org/ns/default/peer" }
              validation_context_sds_secret_config:
                name: ALL
                sds_config:
                  resource_api_version: V3
                  api_config_source:
                    api_type: DELTA_GRPC
                    transport_api_version: V3
                    grpc_services: [{ envoy_grpc: { cluster_name: agent } }]
