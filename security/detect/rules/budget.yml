# A budget has already bounded the caller, so these have no response.
title: Budget nearly used up
id: 7c2d9f60-4b1e-4a83-b5d7-1e6f0a3c8b01
description: A call leaves less than a fifth of a budget, or is refused because too little is left.
status: stable
tags: [attack.collection, attack.t1530]
logsource:
  product: chancery
detection:
  low:
    api.service.name: [CryptoService, KmipService, MaskingService, SubjectService]
    outcome: allow
    unmapped.detail.budget_left|exists: true
  condition: low
falsepositives:
  - A service has grown. Raise its budget before its calls fail.
level: low
chancery.summary: >-
  {subject} called {method} on {target}, and only {unmapped.detail.budget_left} items are left of the
  {unmapped.detail.budget_source} budget of {unmapped.detail.budget}.
---
title: Budget used up
id: 7c2d9f60-4b1e-4a83-b5d7-1e6f0a3c8b02
description: A call is refused because too little of a budget is left.
status: stable
tags: [attack.collection, attack.t1530]
logsource:
  product: chancery
detection:
  refused:
    outcome: fail
    status_code: BUDGET_EXHAUSTED
  condition: refused
falsepositives:
  - A service has grown, or a large job has run for the first time. Raise the budget.
level: high
chancery.summary: >-
  {subject} was refused {method} on {target} by the {unmapped.detail.budget_source} budget of {unmapped.detail.budget}
  (items needed: {unmapped.detail.budget_needed}, left: {unmapped.detail.budget_left}), which another credential may
  have used up.
