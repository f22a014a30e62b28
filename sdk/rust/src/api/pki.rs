//! Client for certificate issuers, profiles, ordinary certificates and CRLs.

use super::service;

service! {
    /// Client for certificate issuers, profiles, ordinary certificates and CRLs.
    Pki in ca, from pki;
    /// Creates a certificate issuer and generates its key.
    mutate create_issuer(CreateCertificateIssuerRequest) -> CertificateIssuer;
    /// Updates an issuer's URL or CRL lifetime.
    mutate update_issuer(UpdateCertificateIssuerRequest) -> CertificateIssuer;
    /// Adds a version with a new key to an issuer.
    mutate renew_issuer(RenewCertificateIssuerRequest) -> CertificateIssuer;
    /// Imports a chain, and activates the version whose key it certifies.
    mutate import_chain(ImportCertificateChainRequest) -> CertificateIssuer;
    /// Deletes an issuer and its keys.
    mutate delete_issuer(DeleteCertificateIssuerRequest) -> DeleteCertificateIssuerResponse;
    /// Returns an issuer.
    read get_issuer(GetCertificateIssuerRequest) -> CertificateIssuer;
    /// Lists issuers, ordered by name.
    read list_issuers(ListCertificateIssuersRequest) -> ListCertificateIssuersResponse;
    /// Returns an issuer's current CRLs.
    read get_crl(GetCrlRequest) -> GetCrlResponse;
    /// Creates or replaces a profile.
    mutate set_profile(SetCertificateProfileRequest) -> PkiProfile;
    /// Deletes a profile.
    mutate delete_profile(DeleteCertificateProfileRequest) -> DeleteCertificateProfileResponse;
    /// Returns a profile.
    read get_profile(GetCertificateProfileRequest) -> PkiProfile;
    /// Lists the profiles in a namespace, ordered by name.
    read list_profiles(ListCertificateProfilesRequest) -> ListCertificateProfilesResponse;
    /// Issues a certificate and adds it to the inventory.
    mutate create_certificate(CreateCertificateRequest) -> Certificate;
    /// Returns a certificate with its chain.
    read get_certificate(GetCertificateRequest) -> Certificate;
    /// Lists the certificates in a namespace, ordered by expiry.
    read list_certificates(ListCertificatesRequest) -> ListCertificatesResponse;
    /// Revokes a certificate permanently.
    mutate revoke_certificate(RevokeCertificateRequest) -> Certificate;
}
