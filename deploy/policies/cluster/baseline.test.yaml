tests:
  - name: a production key may rotate every 30 days
    principal: operators/ci
    roles: [key-admin]
    action: CreateKey
    resource: namespaces/pay/keys/cards
    context:
      settings: {labels: {env: prod}, rotation_period: 30d}
    expect: allow
    policy: roles/key-admin

  - name: a production key must rotate
    principal: operators/ci
    roles: [key-admin]
    action: CreateKey
    resource: namespaces/pay/keys/cards
    labels: {env: prod}
    expect: deny
    policy: baseline#rotate-prod-keys

  - name: a production masking key need not rotate
    principal: operators/ci
    roles: [key-admin]
    action: CreateKey
    resource: namespaces/pay/keys/card-numbers
    algorithm: ff1-aes-256
    labels: {env: prod}
    expect: allow
    policy: roles/key-admin

  - name: a user needs a second factor to destroy a key
    principal: users/corp/alice
    roles: [key-admin]
    action: DestroyKey
    resource: namespaces/pay/keys/cards
    context: {mfa: false}
    expect: deny
    policy: baseline#mfa-to-manage-keys
