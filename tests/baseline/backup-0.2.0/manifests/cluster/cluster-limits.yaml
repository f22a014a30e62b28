# yaml-language-server: $schema=../chancery.schema.json
kind: ClusterLimits
max_agents: 50
max_entries: 20000
max_bindings: 100000
max_namespace_bindings: 5000
max_memory_mib: 768
