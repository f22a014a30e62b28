# Every listener of a node, by the name of its table in chancery.toml. The nodes' settings, container ports, Services and
# NetworkPolicy are all generated from this file, and a test compares it with the server's configuration.
#
# `from` says who may connect: any `clients`, the other `nodes`, the peers in networkPolicy.metricsFrom (`metrics`), or
# only the pod itself (`loopback`). An `optional` listener is off by default, and has the value NAME.enabled.
api: { port: 7443, from: clients }
peer: { port: 7444, from: nodes }
health: { port: 7445, from: metrics }
web: { port: 7446, from: clients, optional: true }
pki: { port: 8080, from: clients, optional: true }
vault: { port: 8200, from: clients, optional: true }
aws: { port: 7449, from: clients, optional: true }
kmip: { port: 5696, from: clients, optional: true }
# The API port serves the console. This extra listener has no TLS, so a node binds it only to a loopback address.
console: { from: loopback }
