trust_domain: example.org
tests:
  - name: billing decrypts cards
    principal: spiffe://example.org/ns/pay/billing
    roles: [key-decrypter]
    action: Decrypt
    resource: keys/cards
    expect: allow

  - name: an admin does not decrypt cards
    principal: operators/root
    roles: [admin]
    action: Decrypt
    resource: keys/cards
    expect: deny
    policy: cards#only-billing

  - name: the shop charges a customer
    principal: spiffe://example.org/ns/web/shop
    action: HttpRequest
    resource: spiffe://example.org/ns/pay/billing
    context:
      method: POST
      path: /charges
      user: {id: corp/alice, claims: {scope: [openid, pay]}}
    expect: allow
    policy: cards#shop-charges

  - name: the shop does not charge without a customer
    principal: spiffe://example.org/ns/web/shop
    action: HttpRequest
    resource: spiffe://example.org/ns/pay/billing
    context: {method: POST, path: /charges}
    expect: deny

  - name: the cluster's rules also apply
    principal: users/corp/alice
    roles: [key-admin]
    action: RotateKey
    resource: keys/cards
    expect: deny
    policy: policies/baseline
