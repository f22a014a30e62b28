# This rule cannot be disabled or suppressed. A change alone has no response, because only admins can make it.
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f01
description: A change weakens the seals, the approval rules, or detection and response.
status: stable
tags: [attack.defense-evasion, attack.t1562]
logsource:
  product: chancery
detection:
  seal:
    api.operation: [SealService.AddSeal, SealService.DeleteSeal, SealService.RecoverOperator, SealService.ApproveUnseal]
    outcome: allow
  shares:
    api.operation: SealService.RotateRootKey
    unmapped.detail.new_shares: 1
    outcome: allow
  peer_unseal:
    api.service.name: [SealService, ClusterService]
    unmapped.detail.new_peer_unseal: 'on'
    outcome: allow
  condition: seal or shares or peer_unseal
falsepositives:
  - Planned administration. Confirm it with the admin, and resolve the finding.
level: high
chancery.summary: '{subject} called {method}, which changes or uses a way to obtain the root key.'
---
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f02
description: >-
  Approval rules or security settings are weakened, a rule, canary or indicator list is deleted, or a window covers its
  creator.
status: stable
tags: [attack.defense-evasion, attack.t1562]
logsource:
  product: chancery
detection:
  change:
    weakened|exists: true
    outcome: allow
  filter_replacement:
    api.operation: [DetectionService.SetRule, DetectionService.SetIndicatorList]
  filter_budget:
    weakened: budget
  condition: change and not 1 of filter_*
level: high
chancery.summary: '{subject} called {method} on {target}, which weakens a security control ({weakened}).'
---
# An innocent bulk job also starts with this change.
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f0b
description: A budget is raised or removed, or a version is imported into a key that one may cover.
status: stable
tags: [attack.defense-evasion, attack.t1562]
logsource:
  product: chancery
detection:
  change:
    weakened: budget
    outcome: allow
  condition: change
level: medium
chancery.summary: '{subject} called {method} on {target}, which weakens a security control (budget).'
---
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f03
description: A rule is replaced, or indicators are removed from a list.
status: stable
tags: [attack.defense-evasion, attack.t1562]
logsource:
  product: chancery
detection:
  change:
    weakened|exists: true
    api.operation: [DetectionService.SetRule, DetectionService.SetIndicatorList]
    outcome: allow
  condition: change
level: low
chancery.summary: '{subject} replaced {target}, which may now match less than before.'
---
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f04
description: A maintenance window is created.
status: stable
tags: [attack.defense-evasion, attack.t1562]
logsource:
  product: chancery
detection:
  window:
    unmapped.detail.new_kind: maintenance
    api.operation: DetectionService.CreateWindow
    outcome: allow
  condition: window
level: low
chancery.summary: '{subject} created {target}, which suppresses alerts about {unmapped.detail.new_subject}.'
---
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f05
description: A compliance exception is created, or a legal hold is released.
status: stable
tags: [attack.defense-evasion, attack.t1562]
logsource:
  product: chancery
detection:
  change:
    api.operation: [ComplianceService.CreateException, SubjectService.DeleteHold]
    outcome: allow
  condition: change
level: low
chancery.summary: '{subject} called {method} on {target}, which lifts a compliance control.'
---
title: Tampering with controls
id: 92d51b7c-4a08-4e96-a3f7-1c6b0d8e4f06
description: Audit records are given up.
status: stable
tags: [attack.defense-evasion, attack.t1070]
logsource:
  product: chancery
detection:
  change:
    api.operation: AuditService.AcceptGap
    outcome: allow
  removal:
    api.operation: ClusterService.RemoveNode
    unmapped.detail.forced: 1
    outcome: allow
  # The leader removes a node that is being replaced, and `persistence` has reported the join token.
  filter_leader:
    subject|startswith: nodes/
  condition: (change or removal) and not filter_leader
level: low
chancery.summary: '{subject} called {method} on {target}, after which the audit logs may be incomplete or out of order.'
