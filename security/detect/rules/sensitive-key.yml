# A key is sensitive if it has the label `sensitive=true`. Removing the label leads to the same response as disabling
# the key, so an attacker gains nothing by removing it first.
title: New user of a sensitive key
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a01
description: A sensitive key gets a new user, or is exported, locked, redirected or unmarked.
status: stable
tags: [attack.collection, attack.t1530]
logsource:
  product: chancery
detection:
  use:
    first_use: sensitive
  # A key admin can point a service's alias at the key. A decryption still needs one of the key's own ciphertexts.
  filter_alias:
    induced: alias
    method|contains|neq: [Decrypt, ReEncrypt]
  condition: use and not filter_alias
falsepositives:
  - A new service. Resolve the finding as benign, which makes the service a known user of the key.
level: high
chancery.response: [revoke, quarantine]
chancery.summary: '{subject} called {method} on the sensitive key {target}, which it is not known to use in this way.'
---
title: New user of a sensitive key
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a04
description: A sensitive key gets a new user through an alias.
status: stable
tags: [attack.collection, attack.t1530]
logsource:
  product: chancery
detection:
  use:
    first_use: sensitive
    induced: alias
  condition: use
level: high
chancery.summary: '{subject} called {method} on the sensitive key {target}, which it reached through an alias.'
---
# A tenant can mark its own key and have a shared service use it, which must not stop that service for everyone.
title: New user of a sensitive key
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a05
description: A sensitive key gets a new user, which is a workload of another namespace.
status: stable
tags: [attack.collection, attack.t1530]
logsource:
  product: chancery
detection:
  use:
    first_use: sensitive_foreign
  condition: use
level: high
chancery.summary: '{subject} called {method} on the sensitive key {target}, which belongs to another namespace.'
---
title: Sensitive key is changed
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a02
description: A sensitive key is exported, locked, redirected or unmarked.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  change:
    key_usage|exists: true
  act_other:
    key_usage: sensitive
    api.operation|neq:
      - KeyService.CreateKey
      - KeyService.ImportKey
      - KeyService.UpdateKey
      - KmipService.CreateKmipObject
      - KmipService.ImportKmipObject
      - KmipService.UpdateKmipObject
  act_unmark:
    unmapped.detail.label_removed: sensitive
  update:
    key_usage: sensitive
    api.operation: [KeyService.UpdateKey, KmipService.UpdateKmipObject]
  setting:
    - unmapped.detail.old_names|exists: true
    - unmapped.detail.old_groups|exists: true
    - unmapped.detail.new_state: [deactivated, compromised]
    - unmapped.detail.new_min_version|gt: 1
    - unmapped.detail.new_usage_limit_uses|exists: true
    - unmapped.detail.new_usage_limit_bytes|exists: true
    - unmapped.detail.old_vault_name|exists: true
    - unmapped.detail.old_deletion_protection: 'on'
    - weakened: budget
  condition: change and (1 of act_* or (update and setting))
falsepositives:
  - Planned administration. Have another admin create a maintenance window first.
level: critical
chancery.response: [revoke, quarantine]
chancery.summary: '{subject} called {method} on {resources.uid}, which exposes, locks or unmarks a sensitive key.'
---
# Re-key is routine for some clients, so this has no response.
title: Sensitive key is replaced
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a10
description: A KMIP client moves the name of a sensitive key to a new key.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  rekey:
    api.operation: KmipService.CreateKmipObject
    key_usage: sensitive
    unmapped.detail.replaces|exists: true
    unmapped.detail.new_names|exists: true
  condition: rekey
level: high
chancery.summary: '{subject} moved the name of a sensitive key to {target}.'
