# The number of keys alone only slows the caller down. The second signal is that others are still using them.
title: Ransomware
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d01
description: An identity disables or destroys many keys that are in use.
status: stable
tags: [attack.impact, attack.t1486]
correlation:
  type: value_count
  rules: [used_key_locked]
  group-by: [subject]
  timespan: 1h
  condition:
    field: target
    gte: 10
falsepositives:
  - Shutting down a large application that is still running. Create a maintenance window first.
level: critical
chancery.response: [raise-risk, throttle, end-logins, quarantine, isolate]
chancery.summary: >-
  {subject} disabled or destroyed {total} different keys in {elapsed}, most recently {target}, although others had used
  them within the hour.
---
title: Ransomware
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d02
description: An identity disables, destroys or replaces the material of many keys, slowly.
status: stable
tags: [attack.impact, attack.t1486]
correlation:
  type: value_count
  rules: [key_locked]
  group-by: [subject]
  timespan: 24h
  condition:
    field: target
    gte: 10
level: high
chancery.summary: >-
  {subject} disabled, destroyed or re-imported {total} different keys in {elapsed}, most recently {target}, which can
  make their data unreadable.
---
title: Ransomware
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d06
description: An identity disables, destroys or replaces the material of many keys.
status: stable
tags: [attack.impact, attack.t1486]
correlation:
  type: value_count
  rules: [key_locked]
  group-by: [subject]
  timespan: 1h
  condition:
    field: target
    gte: 10
level: high
chancery.response: [raise-risk, throttle]
chancery.summary: >-
  {subject} disabled, destroyed or re-imported {total} different keys in {elapsed}, most recently {target}, which can
  make their data unreadable.
---
# Retiring old versions after a rotation is routine, so this has a higher threshold and no response.
title: Ransomware
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d03
description: An identity makes versions of many keys unusable.
status: stable
tags: [attack.impact, attack.t1486]
correlation:
  type: value_count
  rules: [version_locked]
  group-by: [subject]
  timespan: 1h
  condition:
    field: target
    gte: 25
level: medium
chancery.summary: >-
  {subject} made versions of {total} different keys unusable in {elapsed}, most recently of {target}, which can make
  older data unreadable.
---
title: Key disabled, destroyed or re-imported
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d04
name: key_locked
logsource:
  product: chancery
detection:
  change:
    api.operation:
      - KeyService.DisableKey
      - KeyService.DestroyKey
      - KeyService.ImportKeyVersion
      - NamespaceService.DestroyNamespace
      # AWS KMS, for `chancery security replay`.
      - DisableKey
      - ScheduleKeyDeletion
      - DeleteImportedKeyMaterial
      - ImportKeyMaterial
    outcome: allow
  filter_version:
    resources.uid|contains: /versions/
    method: [DisableKey, DestroyKey]
  # The leader executes destructions when they are due.
  filter_schedule:
    subject|startswith: nodes/
  filter_dry_run:
    unmapped.detail.validate_only|exists: true
  filter_own:
    key_usage: own
  condition: change and not 1 of filter_*
---
title: Key in use disabled or destroyed
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d07
name: used_key_locked
logsource:
  product: chancery
detection:
  change:
    api.operation: [KeyService.DisableKey, KeyService.DestroyKey]
    key_usage: in_use
    outcome: allow
  filter_version:
    resources.uid|contains: /versions/
  filter_schedule:
    subject|startswith: nodes/
  filter_dry_run:
    unmapped.detail.validate_only|exists: true
  condition: change and not 1 of filter_*
---
title: Key version disabled, destroyed or retired
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d05
name: version_locked
logsource:
  product: chancery
detection:
  version:
    api.operation: [KeyService.DisableKey, KeyService.DestroyKey]
    resources.uid|contains: /versions/
    outcome: allow
  minimum:
    unmapped.detail.new_min_version|gt: 1
    api.operation: KeyService.UpdateKey
  filter_schedule:
    subject|startswith: nodes/
  filter_dry_run:
    unmapped.detail.validate_only|exists: true
  condition: (version or minimum) and not 1 of filter_*
