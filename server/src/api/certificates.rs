//! Certificates for programs that know nothing of SPIFFE: a server by its names, or a client. They name hosts and never a workload, so no
//! SPIFFE-aware peer takes one for an identity.

use std::net::IpAddr;

use ::ca::{DnsName, Grant, NamedOrder, Purpose, RequestedKey, Serial, certificate_request};
use audit::Detail;
use crypto::sign::P256Signer;
use proto::ca::v1 as wire;
use types::limits::{AUDIT_TEXT_BYTES_MAX, CSR_BYTES_MAX, DNS_NAMES_MAX, SVID_TTL_DEFAULT};
use types::{Action, NodeId, Profile, Reason, Refusal};

use super::svid::{dns_suffixes, still_allowed, who_signs, with_issuer};
use crate::core::{Core, StateView};
use crate::request::authn::Caller;
use crate::request::query::{self, Query, trim};
use crate::request::relay::Relayed;
use crate::request::target::Target;
use crate::wire::name;
use crate::wire::time::{millis, timestamp};

/// The facts that say what a certificate is for: enough for the most names, of 255 bytes each (RFC 1035 §2.3.4).
const NAMES: [&str; (DNS_NAMES_MAX * 256).div_ceil(AUDIT_TEXT_BYTES_MAX)] = ["names", "names_02"];

impl Relayed for wire::IssueCertificateRequest {
    const ACTS: bool = false;

    fn members(&self, core: &Core) -> Vec<NodeId> {
        who_signs(core)
    }
}

impl Query for wire::IssueCertificateRequest {
    const ACTION: Action = Action::IssueCertificate;
    type Answer = wire::IssueCertificateResponse;

    fn trim(&mut self) {
        trim(&mut self.csr, CSR_BYTES_MAX);
        trim(&mut self.dns_names, DNS_NAMES_MAX);
        trim(&mut self.ip_addresses, DNS_NAMES_MAX);
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        let ns = name::namespace(&self.parent)?;
        // No namespace owns an address.
        Ok(if self.ip_addresses.is_empty() { Target::Namespace(ns) } else { Target::Cluster })
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::IssueCertificateResponse, Detail), Refusal> {
        let invalid = |text: String| Refusal::new(Reason::InvalidArgument, text);
        let ns = name::namespace(&self.parent)?;
        desk.state.namespace(&ns).ok_or_else(|| Refusal::not_found("namespace", &ns))?;
        let (purpose, profile) = match self.profile() {
            wire::CertificateProfile::Server => (Purpose::Server, Profile::Server),
            wire::CertificateProfile::Client => (Purpose::Client, Profile::Client),
            wire::CertificateProfile::Unspecified => return Err(invalid("say the `profile`".to_owned())),
        };
        let dns_names = self.dns_names.iter().map(|name| DnsName::parse(name)).collect::<Result<Vec<_>, _>>()?;
        let address = |text: &String| text.parse().map_err(|_| invalid(format!("`{text}` is not an IP address")));
        let addresses = self.ip_addresses.iter().map(address).collect::<Result<Vec<IpAddr>, _>>()?;
        let ttl = self.ttl.as_ref().map(|ttl| millis("ttl", ttl)).transpose()?.unwrap_or(SVID_TTL_DEFAULT);
        let names = dns_names.iter().map(DnsName::as_str).chain(self.ip_addresses.iter().map(String::as_str));
        let names = names.collect::<Vec<_>>().join(" ");
        let (core, caller, target) = (desk.node.core()?, desk.caller.clone(), desk.target.clone());
        let line = ns.clone();
        let sign = move || {
            let state = still_allowed(&core, &caller, Self::ACTION, &target)?;
            state.check_open(&ns)?;
            state.check_profile(&ns, profile)?;
            state.check_not_reserved(dns_names.iter().map(DnsName::as_str))?;
            state.check_not_reserved(&self.ip_addresses)?;
            let drawn = self.csr.is_empty().then(P256Signer::generate);
            let csr = match &drawn {
                Some(signer) => {
                    certificate_request(signer).map_err(|fault| Refusal::new(Reason::Internal, fault.to_string()))?
                }
                None => self.csr,
            };
            let (key, suffixes) = (RequestedKey::from_csr(&csr)?, dns_suffixes(&state, &ns));
            let trust_domain = state.trust_domain().ok_or_else(|| Refusal::not_found("namespace", &ns))?;
            let order = |now| NamedOrder {
                purpose,
                dns_names: &dns_names,
                addresses: &addresses,
                grant: Grant { trust_domain, namespace: &ns, dns_suffixes: &suffixes },
                key: &key,
                ttl,
                serial: Serial::from_random(crypto::entropy::array()),
                now,
            };
            Ok((with_issuer(&core, &state, |issuer, now| issuer.named(&order(now)))?, drawn))
        };
        let (issued, drawn) = desk.node.signers.run(&desk.caller.principal, &line, sign).await?;
        let serial = issued.serial.to_hex();
        let detail = Detail::new()
            .text("namespace", line.as_str())
            .long_text(&NAMES, &names)
            .text("serial", &serial)
            .count("not_after_ms", issued.not_after.0);
        let answer = wire::IssueCertificateResponse {
            expire_time: timestamp(issued.not_after),
            chain: vec![issued.certificate.into_der()],
            private_key: drawn.map(|signer| signer.to_pkcs8().dangerous_into_vec()).unwrap_or_default(),
            serial,
        };
        Ok((answer, detail))
    }
}
