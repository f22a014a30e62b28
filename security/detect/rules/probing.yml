# Distinct attempts are counted, so a misconfigured service that retries a few denied calls does not match. The
# denials that someone else may have induced count as one toward a response, so that no attacker can frame the caller.
# Only the denials of one credential lead to a response, so a thief's denials do not count against the service.
title: Probing
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c01
description: An identity is denied many different operations or resources.
status: stable
tags: [attack.discovery, attack.t1526]
correlation:
  type: value_count
  rules: [denied_call]
  group-by: [subject, actor.session.credential_uid]
  timespan: 10m
  condition:
    field: own_attempt
    gte: 10
falsepositives:
  - A service that uses ten or more keys is deployed before its role.
level: high
chancery.response: [revoke, quarantine]
chancery.summary: >-
  {subject} was denied {total} different calls in {elapsed}, most recently {attempt}, whereas a misconfigured client
  repeats the same few.
---
title: Probing
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c03
description: An identity is denied many different operations or resources, slowly.
status: stable
tags: [attack.discovery, attack.t1526]
correlation:
  type: value_count
  rules: [denied_call]
  group-by: [subject]
  timespan: 24h
  condition:
    field: attempt
    gte: 25
level: medium
chancery.summary: >-
  {subject} was denied {total} different calls in {elapsed}, most recently {attempt}, whereas a misconfigured client
  repeats the same few.
---
title: Probing
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c04
description: An identity is denied many different resources, including those that a person only tried to read.
status: stable
tags: [attack.discovery, attack.t1526]
correlation:
  type: value_count
  rules: [denied_call, denied_read]
  group-by: [subject]
  timespan: 6h
  condition:
    field: target
    gte: 15
level: medium
chancery.summary: >-
  {subject} was denied access to {total} different resources in {elapsed}, most recently {target}, which is more than
  browsing explains.
---
title: Probing
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c07
description: An identity is denied many keys that it used before, or that ciphertexts or aliases named.
status: stable
tags: [attack.discovery, attack.t1526]
correlation:
  type: value_count
  rules: [denied_call]
  group-by: [subject, induced]
  timespan: 10m
  condition:
    field: attempt
    gte: 10
level: medium
chancery.summary: >-
  {subject} was denied {total} different calls in {elapsed}, most recently {attempt}, although its input or a change of
  its permissions may be the cause.
---
title: Probing
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c08
description: An identity is denied many different operations or resources, with several credentials.
status: stable
tags: [attack.discovery, attack.t1526]
correlation:
  type: value_count
  rules: [denied_call]
  group-by: [subject]
  timespan: 10m
  condition:
    field: own_attempt
    gte: 10
level: medium
chancery.summary: >-
  {subject} was denied {total} different calls in {elapsed}, most recently {attempt}, whereas a misconfigured client
  repeats the same few.
---
title: Denied call
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c05
name: denied_call
logsource:
  product: chancery
detection:
  denied:
    outcome: deny
    kind: api
  filter_rejected_credential:
    status_code: [CREDENTIAL_REJECTED, TOKEN_REJECTED]
  # A front end denies a malformed request, which can be a service's input.
  filter_malformed:
    status_code: INVALID_ARGUMENT
  # A person who browses can be denied many kinds of reads. These reads are counted by resource, below.
  # They lead to no response, because any web page can link to a page of the console.
  filter_browsing:
    subject|startswith: [operators/, users/]
    method|startswith: [List, Get, Search, Evaluate]
  # A permitted check of whether something exists, as a script makes before it creates a key.
  filter_missing:
    status_code: NOT_FOUND
    method|startswith: Get
    unmapped.detail.policy|exists: true
  # A KMIP client's data can name objects that are gone. Another client's object has a `denied_action`.
  filter_missing_object:
    api.service.name: KmipService
    status_code: NOT_FOUND
    unmapped.detail.policy|exists: true
    unmapped.detail.denied_action|exists: false
  # Only a change that was authorized reaches the cluster's log.
  filter_authorized_change:
    metadata.log_name: cluster
  # Agents keep requesting SVIDs for entries that were just deleted or quarantined.
  filter_renewal:
    subject|startswith: agents/
    api.operation: [SvidService.IssueX509Svid, SvidService.IssueJwtSvid]
  condition: denied and not 1 of filter_*
---
title: Denied read by a person
id: 6f0d8c1e-3b52-4c7a-9a41-2e7d5b8f1c06
name: denied_read
logsource:
  product: chancery
detection:
  denied:
    outcome: deny
    status_code: [PERMISSION_DENIED, NOT_FOUND]
    subject|startswith: [operators/, users/]
    method|startswith: [List, Get, Search, Evaluate]
  filter_missing:
    status_code: NOT_FOUND
    unmapped.detail.policy|exists: true
  condition: denied and not filter_missing
