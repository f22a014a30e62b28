//! Client for certificate issuers, profiles, ordinary certificates and CRLs.

use proto::ca::v1::pki_service_client::PkiServiceClient;
use proto::ca::v1::{
    Certificate, CertificateIssuer, CreateCertificateIssuerRequest, CreateCertificateRequest,
    DeleteCertificateIssuerRequest, DeleteCertificateIssuerResponse, DeleteCertificateProfileRequest,
    DeleteCertificateProfileResponse, GetCertificateIssuerRequest, GetCertificateProfileRequest, GetCertificateRequest,
    GetCrlRequest, GetCrlResponse, ImportCertificateChainRequest, ListCertificateIssuersRequest,
    ListCertificateIssuersResponse, ListCertificateProfilesRequest, ListCertificateProfilesResponse,
    ListCertificatesRequest, ListCertificatesResponse, PkiProfile, RenewCertificateIssuerRequest,
    RevokeCertificateRequest, SetCertificateProfileRequest, UpdateCertificateIssuerRequest,
};

use super::service;

service! {
    /// Client for certificate issuers, profiles, ordinary certificates and CRLs.
    Pki over PkiServiceClient, from pki;
    /// Creates a certificate issuer and generates its key.
    mutate create_issuer(CreateCertificateIssuerRequest) -> CertificateIssuer = create_certificate_issuer;
    /// Updates an issuer's URL or CRL lifetime.
    mutate update_issuer(UpdateCertificateIssuerRequest) -> CertificateIssuer = update_certificate_issuer;
    /// Adds a version with a new key to an issuer.
    mutate renew_issuer(RenewCertificateIssuerRequest) -> CertificateIssuer = renew_certificate_issuer;
    /// Imports a chain, and activates the version whose key it certifies.
    mutate import_chain(ImportCertificateChainRequest) -> CertificateIssuer = import_certificate_chain;
    /// Deletes an issuer and its keys.
    mutate delete_issuer(DeleteCertificateIssuerRequest) -> DeleteCertificateIssuerResponse = delete_certificate_issuer;
    /// Returns an issuer.
    read get_issuer(GetCertificateIssuerRequest) -> CertificateIssuer = get_certificate_issuer;
    /// Lists issuers, ordered by name.
    read list_issuers(ListCertificateIssuersRequest) -> ListCertificateIssuersResponse = list_certificate_issuers;
    /// Returns an issuer's current CRLs.
    read get_crl(GetCrlRequest) -> GetCrlResponse = get_crl;
    /// Creates or replaces a profile.
    mutate set_profile(SetCertificateProfileRequest) -> PkiProfile = set_certificate_profile;
    /// Deletes a profile.
    mutate delete_profile(DeleteCertificateProfileRequest) -> DeleteCertificateProfileResponse =
        delete_certificate_profile;
    /// Returns a profile.
    read get_profile(GetCertificateProfileRequest) -> PkiProfile = get_certificate_profile;
    /// Lists the profiles in a namespace, ordered by name.
    read list_profiles(ListCertificateProfilesRequest) -> ListCertificateProfilesResponse = list_certificate_profiles;
    /// Issues a certificate and adds it to the inventory.
    mutate create_certificate(CreateCertificateRequest) -> Certificate = create_certificate;
    /// Returns a certificate with its chain.
    read get_certificate(GetCertificateRequest) -> Certificate = get_certificate;
    /// Lists the certificates in a namespace, ordered by expiry.
    read list_certificates(ListCertificatesRequest) -> ListCertificatesResponse = list_certificates;
    /// Revokes a certificate permanently.
    mutate revoke_certificate(RevokeCertificateRequest) -> Certificate = revoke_certificate;
}
