title: Privilege escalation
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a01
description: An identity gives itself access without an approval, and then uses a key for the first time.
status: stable
tags: [attack.privilege-escalation, attack.t1098.003]
correlation:
  type: temporal_ordered
  rules: [unapproved_own_grant, key_use_without_admin_role]
  group-by: [subject]
  timespan: 1h
falsepositives:
  - A team's policy admin also works with its keys. Have another person grant that role.
level: high
chancery.response: [revoke, quarantine]
chancery.summary: '{subject} gave itself a role, and then used a key. Its latest such call was {method} on {target}.'
---
title: Privilege escalation
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a02
description: An identity gives itself a role, directly or through a group.
status: stable
tags: [attack.privilege-escalation, attack.t1098.003]
correlation:
  type: event_count
  rules: [own_grant]
  group-by: [subject]
  timespan: 1h
  condition:
    gte: 1
level: low
chancery.summary: '{subject} gave itself access with {method} on {target}.'
---
# The records do not show which policy is new, so this is weaker evidence than a grant.
title: Privilege escalation
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a03
description: An identity changes policies, and then uses a key that a policy, and not a role, permits it to use.
status: stable
tags: [attack.privilege-escalation, attack.t1098.003]
correlation:
  type: temporal_ordered
  rules: [policy_change, key_use_by_policy]
  group-by: [subject]
  timespan: 1h
level: medium
chancery.summary: '{subject} changed policies, and then {unmapped.detail.policy} let it call {method} on {target}.'
---
title: Privilege escalation
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a08
description: An identity makes itself an admin, and then uses a key for the first time.
status: stable
tags: [attack.privilege-escalation, attack.t1098.003]
correlation:
  type: temporal_ordered
  rules: [own_admin_grant, key_use]
  group-by: [subject]
  timespan: 1h
level: high
chancery.response: [revoke, quarantine]
chancery.summary: '{subject} gave itself a role, and then used a key. Its latest such call was {method} on {target}.'
---
title: Grant to oneself
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a04
name: own_grant
logsource:
  product: chancery
detection:
  direct:
    api.operation: OperatorService.GrantRole
    unmapped.detail.grantee|fieldref: subject
    outcome: allow
  group:
    api.service.name: [GroupService, OperatorService]
    unmapped.detail.includes_caller|exists: true
    outcome: allow
  condition: direct or group
---
title: Grant to oneself without an approval
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a09
name: unapproved_own_grant
logsource:
  product: chancery
detection:
  direct:
    api.operation: OperatorService.GrantRole
    unmapped.detail.grantee|fieldref: subject
    outcome: allow
  group:
    api.service.name: [GroupService, OperatorService]
    unmapped.detail.includes_caller|exists: true
    outcome: allow
  approved:
    unmapped.detail.approved_by|exists: true
  condition: (direct or group) and not approved
---
title: Grant of the admin role to oneself
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a0a
name: own_admin_grant
logsource:
  product: chancery
detection:
  direct:
    api.operation: OperatorService.GrantRole
    unmapped.detail.grantee|fieldref: subject
    outcome: allow
  group:
    api.service.name: [GroupService, OperatorService]
    unmapped.detail.includes_caller|exists: true
    outcome: allow
  admin:
    unmapped.detail.role: admin
  condition: (direct or group) and admin
---
title: Policies changed
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a05
name: policy_change
logsource:
  product: chancery
detection:
  change:
    api.operation: PolicyService.ApplyPolicies
    outcome: allow
  condition: change
---
title: Key used for the first time
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a06
name: key_use
logsource:
  product: chancery
detection:
  use:
    first_use|exists: true
  condition: use
---
# A use that the admin role permits did not need the grant of another role.
title: Key used for the first time without the admin role
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a0b
name: key_use_without_admin_role
logsource:
  product: chancery
detection:
  use:
    first_use|exists: true
  admin:
    unmapped.detail.policy: roles/admin
  condition: use and not admin
---
title: Key used for the first time under a policy
id: 71e94c2b-b8d5-4a37-8f60-0d2c5b9e7a07
name: key_use_by_policy
logsource:
  product: chancery
detection:
  use:
    first_use|exists: true
    unmapped.detail.policy|contains: policies/
  condition: use
