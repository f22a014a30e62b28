# Anyone can send a service a ciphertext that names the key, so this has no response. A namespace's readers do not see
# these findings, which would tell them that another namespace has the key.
title: Sensitive key is denied
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a03
description: An identity tries to use or change a sensitive key without permission.
status: stable
tags: [attack.discovery, attack.t1526]
logsource:
  product: chancery
detection:
  denied:
    outcome: deny
    unmapped.detail.sensitive|exists: true
  filter_read:
    method|startswith: [List, Get]
  condition: denied and not filter_read
level: medium
chancery.summary: '{subject} was denied {method} on {target}, in a call that names a sensitive key.'
---
# The policy is in docs/operate/detection.md. A change that it forbids never reaches the rule `ransomware`.
title: Protected change is denied
id: 4c2e9a71-5d38-4b0f-a6c4-8e1f7b3d2a06
description: The policy `protect-keys` forbids a change.
status: stable
tags: [attack.impact, attack.t1486]
logsource:
  product: chancery
detection:
  denied:
    outcome: deny
    unmapped.detail.policy|startswith: 'policies/protect-keys#'
    unmapped.detail.sensitive|exists: false
  condition: denied
level: medium
chancery.summary: '{subject} was denied {method} on {target} by {unmapped.detail.policy}.'
