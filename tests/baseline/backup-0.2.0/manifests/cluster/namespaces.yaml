# yaml-language-server: $schema=../chancery.schema.json
kind: Namespace
name: default
min_rotation_period: 1s
dns_suffixes:
  - www.example.org
min_waiting_period: 0s
---
kind: Namespace
name: pay
min_rotation_period: 1d
dns_suffixes:
  - pay.example.org
min_waiting_period: 45d
max_keys: 500
max_entries: 500
selectors:
  - unix:gid:7
denied_profiles:
  - jwt-svid
max_versions: 500
limits:
  namespace_calls_per_second: 5000
max_subjects: 500
path_prefixes:
  - /billing
max_memory_mib: 64
trusted_on_shared_agents: true
require_approval: true
---
kind: Namespace
name: quarantined
min_rotation_period: 1h
min_waiting_period: 1d
---
kind: Namespace
name: tenant-a
min_rotation_period: 1h
dns_suffixes:
  - a.example.org
min_waiting_period: 1d
