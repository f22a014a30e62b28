// Rules of the namespace `pay`. Apply with `chancery apply deploy/policies/pay --namespace pay`.

// Only the billing service decrypts card data, whatever roles others have.
@id("only-billing")
@review_by("2027-03-01")
forbid (principal, action in [Action::"Decrypt", Action::"ReEncrypt"], resource == Key::"pay/cards")
unless { principal == Workload::"spiffe://example.org/ns/pay/billing" };

// The shop may create charges for a signed-in customer.
@id("shop-charges")
permit (
    principal == Workload::"spiffe://example.org/ns/web/shop",
    action == Action::"HttpRequest",
    resource == Service::"spiffe://example.org/ns/pay/billing"
)
when { context.method == "POST" && context.path == "/charges" && context has user };
