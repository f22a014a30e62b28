//! Checks of the certificate issuers and the certificate inventory.

use super::{Check, Outcome};
use crate::facts::{CERTIFICATE_NOTICE, Facts};

/// A certificate is late once less than one part in this many of its lifetime is left. ACME clients renew with about a
/// third left, so short-lived certificates that are renewed normally never fail.
const LATE_LIFETIME_DIVISOR: u64 = 5;

pub(super) static CHECKS: &[Check] = &[
    Check {
        id: "certificate-issuer-renewal",
        title: "Certificate issuers are renewed in time",
        description: "Fails for a certificate issuer whose chain has less left than 30 days, or than the default \
                      lifetime of one of its profiles. Have the CSR signed between the two commands. For a self-signed \
                      issuer, run only the first, with `--self-signed` instead of `--out`.",
        remediation: "chancery ca issuer renew ISSUER --out FILE && chancery ca issuer import ISSUER --file CHAIN",
        rule: issuer_renewal,
    },
    Check {
        id: "certificate-renewal",
        title: "Certificates are renewed before they expire",
        description: "Fails for a valid certificate that has less left than 14 days and than a fifth of its lifetime, \
                      unless a later one has the same names. Revoke a certificate that is no longer needed. Expired \
                      certificates are not examined, and Chancery cannot tell which certificate a server presents.",
        remediation: "chancery ca issue --profile PROFILE --dns NAME --replace-key --out DIR --namespace NAMESPACE",
        rule: certificate_renewal,
    },
    Check {
        id: "certificate-crl-url",
        title: "Certificates say where their CRL is",
        description: "Fails for a certificate issuer that has a chain but no URL, because clients cannot find its CRL \
                      by themselves. It does not test that the URL works. Certificates that were already issued do not \
                      change.",
        remediation: "chancery ca issuer update ISSUER --url URL",
        rule: crl_url,
    },
];

fn issuer_renewal(facts: &Facts) -> Outcome {
    Outcome::each("certificate issuers with a chain", &facts.certificate_issuers, |issuer| {
        let detail = || format!("its chain is valid until {}", issuer.expires);
        (facts.time >= issuer.renewal_due).then(|| (&issuer.resource, detail()))
    })
}

fn certificate_renewal(facts: &Facts) -> Outcome {
    if facts.valid_certificate_count == 0 {
        return Outcome::not_assessed("There are no valid certificates.".to_owned());
    }
    let late = facts.unrenewed_certificates.iter().filter(|certificate| {
        let left = certificate.expires.since(facts.time);
        let lifetime = certificate.expires.since(certificate.issued);
        left < CERTIFICATE_NOTICE && left.0 < lifetime.0 / LATE_LIFETIME_DIVISOR
    });
    Outcome::new(
        format!("Examined valid certificates: {}.", facts.valid_certificate_count),
        late.map(|late| (late.resource.clone(), format!("for {}, expires at {}", late.name, late.expires))),
    )
}

fn crl_url(facts: &Facts) -> Outcome {
    Outcome::each("certificate issuers with a chain", &facts.certificate_issuers, |issuer| {
        (!issuer.has_url).then(|| (&issuer.resource, "has no URL".to_owned()))
    })
}
