//! Issues TLS server and client certificates for programs that do not use SPIFFE. These certificates name hosts, never
//! workloads, so a SPIFFE-aware peer cannot mistake one for an SVID.

use std::net::IpAddr;

use ::ca::pki::CertificateName;
use ::ca::{DnsName, HostSigningRequest, NamespaceGrant, Purpose, RequestedKey, Serial, certificate_request};
use audit::Detail;
use crypto::sign::P256Signer;
use kernel::common::resource_name;
use kernel::node::authority::{signing_nodes, with_issuer};
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query;
use kernel::pipeline::query::{Query, trim};
use kernel::pipeline::relay::RelayedQuery;
use kernel::pipeline::target::Target;
use kernel::wire::time::{parse_duration, timestamp};
use proto::ca::v1 as wire;
use types::limits::{AUDIT_TEXT_BYTES_MAX, CSR_BYTES_MAX, DNS_NAMES_MAX, SVID_TTL_DEFAULT};
use types::{NodeId, Profile, Reason, Refusal, ResourceKind};

use super::svid::{dns_suffixes, recheck_before_signing};
use crate::CaFeature;
use crate::issuing::Signers;

/// Audit record fields that hold a certificate's names. There are enough for the maximum number of names at 255 bytes
/// each (RFC 1035 §2.3.4).
const NAME_AUDIT_FIELDS: [&str; (DNS_NAMES_MAX * 256).div_ceil(AUDIT_TEXT_BYTES_MAX)] = ["names", "names_02"];

impl RelayedQuery<CaFeature> for wire::IssueCertificateRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        signing_nodes(unsealed)
    }
}

impl Query<CaFeature> for wire::IssueCertificateRequest {
    fn trim(&mut self) {
        trim(&mut self.csr, CSR_BYTES_MAX);
        trim(&mut self.dns_names, DNS_NAMES_MAX);
        trim(&mut self.ip_addresses, DNS_NAMES_MAX);
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        // No profile limits these IP addresses, so they require cluster-wide permission.
        Ok(if self.ip_addresses.is_empty() { Target::Namespace(ns) } else { Target::Cluster })
    }

    fn accesses(&self, _state: &StateView, target: &Target) -> Vec<Access> {
        let ttl = self.ttl.as_ref().map_or(Ok(SVID_TTL_DEFAULT), |ttl| parse_duration("ttl", ttl)).ok();
        // `execute` rejects the request if a name is malformed.
        let (dns_names, addresses) = parse_names(self).unwrap_or_default();
        let names = certificate_names(&dns_names, &addresses).iter().map(ToString::to_string).collect();
        let settings = policy::Settings { ttl, names, ..Default::default() };
        let access = |target| Access::new(Self::ACTION, target).with_settings(settings.clone());
        // The namespace's policies apply even if the target is the cluster.
        let namespace = resource_name::namespace(&self.parent).ok().map(Target::Namespace);
        [target].into_iter().chain(namespace.as_ref().filter(|namespace| *namespace != target)).map(access).collect()
    }

    async fn execute(
        self,
        context: &query::QueryContext<'_>,
    ) -> Result<(wire::IssueCertificateResponse, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        context.state.namespace(&ns).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &ns))?;
        let (purpose, profile) = match self.profile() {
            wire::CertificateProfile::Server => (Purpose::Server, Profile::Server),
            wire::CertificateProfile::Client => (Purpose::Client, Profile::Client),
            wire::CertificateProfile::Unspecified => {
                return Err(Refusal::invalid("`profile` is missing: specify server or client"));
            }
        };
        let (dns_names, addresses) = parse_names(&self)?;
        let ttl = self.ttl.as_ref().map(|ttl| parse_duration("ttl", ttl)).transpose()?.unwrap_or(SVID_TTL_DEFAULT);
        let requested = certificate_names(&dns_names, &addresses);
        let names = requested.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let (unsealed, caller) = (context.node.unsealed()?, context.caller.clone());
        let queue_namespace = ns.clone();
        let sign = move || {
            let state = recheck_before_signing(&unsealed, &caller)?;
            state.check_usable(&ns)?;
            state.check_profile(&ns, profile)?;
            state.check_names_owned(&ns, &requested)?;
            let generated_key = self.csr.is_empty().then(P256Signer::generate);
            let csr = match &generated_key {
                Some(signer) => {
                    certificate_request(signer).map_err(|error| Refusal::new(Reason::Internal, error.to_string()))?
                }
                None => self.csr,
            };
            let (key, suffixes) = (RequestedKey::from_csr(&csr)?, dns_suffixes(&state, &ns));
            let trust_domain = state.trust_domain().ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &ns))?;
            let signing_request = |now| HostSigningRequest {
                purpose,
                dns_names: &dns_names,
                addresses: &addresses,
                grant: NamespaceGrant { trust_domain, namespace: &ns, path_prefixes: &[], dns_suffixes: &suffixes },
                key: &key,
                ttl,
                serial: Serial::from_random(crypto::entropy::array()),
                now,
            };
            Ok((with_issuer(&unsealed, &state, |issuer, now| issuer.issue_host(&signing_request(now)))?, generated_key))
        };
        let (issued, generated_key) =
            context.node.local::<Signers>().run(&context.caller.principal, &queue_namespace, sign).await?;
        let serial = issued.serial.to_hex();
        let detail = Detail::new()
            .text("namespace", queue_namespace.as_str())
            .long_text(&NAME_AUDIT_FIELDS, &names)
            .text("serial", &serial)
            .count("not_after_ms", issued.not_after.0);
        let response = wire::IssueCertificateResponse {
            expire_time: timestamp(issued.not_after),
            chain: vec![issued.certificate.into_der()],
            private_key: generated_key.map(|signer| signer.to_pkcs8().dangerous_into_vec()).unwrap_or_default(),
            serial,
        };
        Ok((response, detail))
    }
}

/// Returns the request's DNS names and IP addresses in canonical form.
fn parse_names(request: &wire::IssueCertificateRequest) -> Result<(Vec<DnsName>, Vec<IpAddr>), Refusal> {
    let parse_address = |text: &String| match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical()),
        Err(_) => Err(Refusal::invalid(format!("`{text}` is not a valid IP address"))),
    };
    let dns_names = request.dns_names.iter().map(|name| DnsName::parse_input(name)).collect::<Result<_, _>>()?;
    Ok((dns_names, request.ip_addresses.iter().map(parse_address).collect::<Result<_, _>>()?))
}

fn certificate_names(dns_names: &[DnsName], addresses: &[IpAddr]) -> Vec<CertificateName> {
    let dns_names = dns_names.iter().cloned().map(CertificateName::Dns);
    dns_names.chain(addresses.iter().copied().map(CertificateName::Ip)).collect()
}
