//! Step 17: creates a self-signed certificate issuer and a profile, issues a certificate and revokes it. Checks that
//! the CRL lists it only after the revocation.

use chancery_client::proto::ca::v1::{
    CertificateIssuer, CreateCertificateIssuerRequest, CreateCertificateRequest, PkiProfile, RevokeCertificateRequest,
    SetCertificateProfileRequest,
};
use chancery_client::proto::cluster::v1::{CreateNamespaceRequest, Namespace};
use chancery_client::{CertificateKey, CertificateKeyType, Client};
use cli_common::input::pagination::fetch_crls;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::{StepError, allow_existing};

pub(super) const NAMESPACE: &str = "intranet";
pub(super) const ISSUER: &str = "certificateIssuers/dev";
const DNS_SUFFIX: &str = "intranet.test";

pub(crate) async fn run(cluster: &DevCluster) -> Result<StepOutcome, StepError> {
    let client = cluster.client()?;
    let parent = format!("namespaces/{NAMESPACE}");
    let profile = format!("{parent}/certificateProfiles/web");
    let host = format!("wiki.{DNS_SUFFIX}");
    set_up(client, &profile).await?;
    let csr = CertificateKey::generate(CertificateKeyType::EcdsaP256)?.leaf_request()?;
    let request = CreateCertificateRequest { profile, csr, dns_names: vec![host.clone()], ..Default::default() };
    let serial = client.pki().create_certificate(request).await?.serial;
    StepError::ensure(!is_on_crl(client, &serial).await?, || format!("the CRL lists the new certificate {serial}"))?;

    let request = RevokeCertificateRequest { parent, serial: serial.clone(), ..Default::default() };
    client.pki().revoke_certificate(request).await?;
    StepError::ensure(is_on_crl(client, &serial).await?, || format!("the CRL lacks the revoked certificate {serial}"))?;
    Ok(StepOutcome::Passed(format!("{host} issued, revoked and on the CRL")))
}

/// Creates the namespace, the issuer and the profile, unless an earlier run has.
async fn set_up(client: &Client, profile: &str) -> Result<(), StepError> {
    let dns_suffixes = vec![DNS_SUFFIX.to_owned()];
    let namespace = Some(Namespace { dns_suffixes: dns_suffixes.clone(), ..Default::default() });
    let request = CreateNamespaceRequest { namespace_id: NAMESPACE.to_owned(), namespace, ..Default::default() };
    allow_existing(client.namespaces().create(request).await)?;
    let subject = "CN=Chancery Development CA".to_owned();
    let issuer = Some(CertificateIssuer { name: ISSUER.to_owned(), subject, ..Default::default() });
    let request = CreateCertificateIssuerRequest { issuer, self_signed: true, ..Default::default() };
    allow_existing(client.pki().create_issuer(request).await)?;
    let profile =
        PkiProfile { name: profile.to_owned(), issuer: ISSUER.to_owned(), dns_suffixes, ..Default::default() };
    client.pki().set_profile(SetCertificateProfileRequest { profile: Some(profile), ..Default::default() }).await?;
    Ok(())
}

/// Searches the issuer's CRLs for a serial number. It has 20 mostly random bytes, so it cannot occur by chance.
async fn is_on_crl(client: &Client, serial: &str) -> Result<bool, StepError> {
    let crls = pem::parse_many(fetch_crls(&client.pki(), ISSUER.to_owned(), 0).await?).unwrap_or_default();
    Ok(crls.iter().any(|crl| hex::encode(crl.contents()).contains(serial)))
}
