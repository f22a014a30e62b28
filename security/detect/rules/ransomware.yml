# The first act is reported, because one key can be all that a service has. A key that the caller created, and that no
# other identity uses, has the `key_usage` `own` and matches nothing here. `sensitive-key` reports sensitive keys.
title: Key in use is locked
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d01
description: A key that is in use is destroyed, disabled, locked or redirected.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  used:
    key_usage: in_use
  act_lock:
    api.operation:
      - KeyService.DisableKey
      - KeyService.DestroyKey
      - KmipService.DestroyKmipObject
      - NamespaceService.DestroyNamespace
  act_redirect:
    - api.operation:
        - KeyService.ImportKeyVersion
        - KeyService.UpdateAlias
        - KeyService.DeleteAlias
        - MountService.DeleteMount
    - unmapped.detail.old_vault_name|exists: true
    - unmapped.detail.old_names|exists: true
  act_forced:
    unmapped.detail.forced|exists: true
  filter_old_version:
    resources.uid|contains: /versions/
    unmapped.detail.forced|exists: false
  condition: used and 1 of act_* and not filter_old_version
falsepositives:
  - Shutting down an application, or moving an alias to a new key. Create a maintenance window first.
level: high
chancery.response: [revoke, quarantine]
chancery.summary: '{subject} called {method} on {target}, which affects a key that is in use.'
---
# Retiring an old version after a rotation is routine, so this has no response. A revoked KMIP object still decrypts.
title: Key in use is restricted
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d03
description: A key that is in use loses an old version or its deletion protection, gets a usage limit, or is revoked.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  used:
    key_usage: in_use
  act_version:
    api.operation: [KeyService.DisableKey, KeyService.DestroyKey]
  act_setting:
    - unmapped.detail.new_min_version|gt: 1
    - unmapped.detail.new_usage_limit_uses|exists: true
    - unmapped.detail.new_usage_limit_bytes|exists: true
    - unmapped.detail.old_deletion_protection: 'on'
    - unmapped.detail.old_groups|exists: true
  act_revoke:
    api.operation: KmipService.UpdateKmipObject
    unmapped.detail.new_state: [deactivated, compromised]
  condition: used and 1 of act_*
level: medium
chancery.summary: '{subject} called {method} on {resources.uid}, which is in use. This can make its data unreadable.'
---
# A budget for each of many callers can be below their joint peak, so this has no response.
title: Key in use gets a tight budget
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d20
description: A key gets a budget that is below its usual use.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  tight:
    key_usage: [in_use, sensitive]
    tight_budget|exists: true
  condition: tight
level: medium
chancery.summary: '{subject} gave {target} a budget of {tight_budget}, which is less than its callers have needed.'
---
title: Certificate issuer in use is deleted
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d08
description: A certificate issuer is deleted before its certificates have expired.
status: stable
tags: [attack.impact, attack.t1485]
logsource:
  product: chancery
detection:
  issuer:
    api.operation: PkiService.DeleteCertificateIssuer
    unmapped.detail.unexpired_certificates|gt: 0
    outcome: allow
  condition: issuer
level: high
chancery.summary: '{subject} deleted {target}, with {unmapped.detail.unexpired_certificates} unexpired certificates.'
---
# A key for cold data, such as old backups, looks unused.
title: Many keys of others are locked
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d02
description: An identity locks or renames many keys that it did not create, and that are not known to be in use.
status: stable
tags: [attack.impact, attack.t1486]
correlation:
  type: value_count
  rules: [unused_key_locked]
  group-by: [subject]
  timespan: 24h
  condition:
    field: target
    gte: 10
level: medium
chancery.summary: >-
  {subject} disabled, renamed or destroyed {total} keys that it did not create in {elapsed}, most recently {target},
  which can make old data unreadable.
---
title: Unused key disabled or destroyed
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d04
name: unused_key_locked
logsource:
  product: chancery
detection:
  unused:
    key_usage: unused
  act_lock:
    api.operation:
      - KeyService.DisableKey
      - KeyService.DestroyKey
      - KmipService.DestroyKmipObject
      - NamespaceService.DestroyNamespace
  act_rename:
    unmapped.detail.old_names|exists: true
  act_revoke:
    api.operation: KmipService.UpdateKmipObject
    unmapped.detail.new_state: [deactivated, compromised]
  filter_version:
    resources.uid|contains: /versions/
  condition: unused and 1 of act_* and not filter_version
---
# A migration can bring such names along, so this has no response.
title: KMIP name is redirected
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d09
description: An imported KMIP object has the name of another object of its client.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  import:
    api.operation: KmipService.ImportKmipObject
    unmapped.detail.duplicate_name|exists: true
    outcome: allow
  condition: import
level: medium
chancery.summary: '{subject} imported {target}, which {unmapped.detail.owner} now finds by the name of another key.'
---
# Re-key is routine, but a client that finds its keys only by name then cannot read its old data.
title: Many KMIP names are redirected
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d0a
description: A KMIP client moves the names of many keys to new ones.
status: stable
tags: [attack.impact, attack.t1486]
correlation:
  type: value_count
  rules: [named_key_replaced]
  group-by: [subject]
  timespan: 24h
  condition:
    field: target
    gte: 10
level: medium
chancery.summary: '{subject} moved the names of {total} keys to new ones in {elapsed}, most recently to {target}.'
---
title: Named KMIP key replaced
id: 0b9e47a3-6c1d-4f28-8d35-7a4c9e2b6d0b
name: named_key_replaced
logsource:
  product: chancery
detection:
  rekey:
    api.operation: KmipService.CreateKmipObject
    unmapped.detail.replaces|exists: true
    unmapped.detail.new_names|exists: true
    outcome: allow
  condition: rekey
