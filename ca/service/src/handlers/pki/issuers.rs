//! The `PkiService` methods that read, update and delete certificate issuers, and return their CRLs.

use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::parse_duration;
use proto::ca::v1 as wire;
use proto::rpc::ServerStreaming;
use state::rows::{CertificateIssuer, CertificateIssuerSettings};
use state::{CertificateIssuerCommand, Command, Reply, State};
use types::{CertificateIssuerName, Millis, Reason, Refusal, ResourceKind};

use crate::limits::CRL_LIFETIME_DEFAULT;
use crate::wire::pki::{issuer_summary, issuer_with_chains};
use crate::{CaFeature, crls};

/// The number of fields that can be updated.
const UPDATE_PATHS_MAX: usize = 2;

impl Mutation<CaFeature> for wire::UpdateCertificateIssuerRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        if let Some(mask) = &mut self.update_mask {
            kernel::pipeline::query::trim(&mut mask.paths, UPDATE_PATHS_MAX);
        }
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&required(self.issuer.as_ref())?.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let issuer = required(self.issuer.as_ref())?;
        let (name, row) = find(context.state, &issuer.name)?;
        let paths = self.update_mask.as_ref().map_or(&[][..], |mask| mask.paths.as_slice());
        let settings = update_settings(row.settings.clone(), issuer, paths)?;
        let command = Command::CertificateIssuer(CertificateIssuerCommand::Update { name, settings });
        context.require_etag(&issuer.etag, command)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe(context.state, &required(self.issuer.as_ref())?.name)
    }
}

impl Mutation<CaFeature> for wire::DeleteCertificateIssuerRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::certificate_issuer(&self.name)?;
        let command = Command::CertificateIssuer(CertificateIssuerCommand::Delete { name, force: self.force });
        context.require_etag(&self.etag, command)
    }
}

impl Query<CaFeature> for wire::GetCertificateIssuerRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        Ok((describe(&context.state, &self.name)?, Detail::new()))
    }
}

impl Query<CaFeature> for wire::ListCertificateIssuersRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| CertificateIssuerName::parse(text).ok())?;
        let state: &State = &context.state;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.CertificateIssuer", size, after, |after, size| {
            state.certificate_issuers_after(after, size).map(|(name, row)| issuer_summary(state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        Ok((wire::ListCertificateIssuersResponse { issuers: page.items, next_page_token }, detail))
    }
}

impl Query<CaFeature, ServerStreaming> for wire::GetCrlRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let name = resource_name::certificate_issuer(&self.name)?;
        let (size, chunks) =
            crls::download(context.node, &name, (self.version != 0).then_some(self.version), true).await?;
        let parts = chunks.map(|chunk| match chunk {
            Ok(pem) => Ok(wire::GetCrlResponse { pem: pem.to_vec() }),
            Err(error) => Err(Refusal::new(Reason::Conflict, format!("{error}: try again"))),
        });
        Ok((Box::pin(futures::stream::iter(parts)), Detail::new().count("bytes", size as u64)))
    }
}

/// Returns the target of a request for the issuer with the resource name `name`.
pub(super) fn target(name: &str) -> Result<Target, Refusal> {
    resource_name::certificate_issuer(name).map(|name| Target::Named(format!("certificateIssuers/{name}")))
}

pub(super) fn required(issuer: Option<&wire::CertificateIssuer>) -> Result<&wire::CertificateIssuer, Refusal> {
    issuer.ok_or_else(|| Refusal::invalid("`issuer` is required"))
}

/// Looks up an issuer by its resource name.
pub(super) fn find<'a>(
    state: &'a State,
    name: &str,
) -> Result<(CertificateIssuerName, &'a CertificateIssuer), Refusal> {
    let name = resource_name::certificate_issuer(name)?;
    let row =
        state.certificate_issuer(&name).ok_or_else(|| Refusal::not_found(ResourceKind::CertificateIssuer, &name))?;
    Ok((name, row))
}

pub(super) fn describe(state: &State, name: &str) -> Result<wire::CertificateIssuer, Refusal> {
    find(state, name).map(|(name, row)| issuer_with_chains(state, &name, row))
}

/// Parses the mutable settings. `apply` checks their limits.
pub(super) fn parse_settings(issuer: &wire::CertificateIssuer) -> Result<CertificateIssuerSettings, Refusal> {
    Ok(CertificateIssuerSettings { url: parse_base_url(&issuer.url)?, crl_lifetime: parse_crl_lifetime(issuer)? })
}

/// Replaces the settings that `paths` names, and reads no other field of `issuer`.
fn update_settings(
    mut settings: CertificateIssuerSettings,
    issuer: &wire::CertificateIssuer,
    paths: &[String],
) -> Result<CertificateIssuerSettings, Refusal> {
    let invalid_mask = || Refusal::invalid("`update_mask` must name `url`, `crl_lifetime` or both");
    if !(1..=UPDATE_PATHS_MAX).contains(&paths.len()) {
        return Err(invalid_mask());
    }
    for path in paths {
        match path.as_str() {
            "url" => settings.url = parse_base_url(&issuer.url)?,
            "crl_lifetime" => settings.crl_lifetime = parse_crl_lifetime(issuer)?,
            _ => return Err(invalid_mask()),
        }
    }
    Ok(settings)
}

fn parse_crl_lifetime(issuer: &wire::CertificateIssuer) -> Result<Millis, Refusal> {
    let lifetime = issuer.crl_lifetime.as_ref().map(|lifetime| parse_duration("crl_lifetime", lifetime));
    Ok(lifetime.transpose()?.unwrap_or(CRL_LIFETIME_DEFAULT))
}

/// Refuses the URL of a CRL, an OCSP responder or a Vault mount. Any other path may be the prefix of a reverse proxy.
fn parse_base_url(url: &str) -> Result<Option<String>, Refusal> {
    let is_endpoint = |segment: &str| {
        matches!(segment, "pki" | "crl" | "ocsp")
            || matches!(segment.rsplit_once('.'), Some((_, "crl" | "crt" | "pem" | "der")))
    };
    let base = url.trim_end_matches('/');
    // The path follows the scheme, an empty segment and the host.
    let path: Vec<&str> = base.split('/').skip(3).collect();
    if path.first() == Some(&"v1") || path.last().copied().is_some_and(is_endpoint) {
        return Err(Refusal::invalid(
            "the issuer's URL must be a base URL, to which Chancery appends paths such as `/pki/ISSUER/1.crl`: remove \
             the path, as in `http://pki.example.org`",
        ));
    }
    Ok((!url.is_empty()).then(|| base.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::{parse_base_url, parse_settings, update_settings, wire};

    #[test]
    fn update_checks_only_the_fields_in_its_mask() {
        let settings = parse_settings(&wire::CertificateIssuer::default()).expect("valid defaults");
        let issuer = wire::CertificateIssuer { url: "http://example.org/ocsp".to_owned(), ..Default::default() };
        for (path, is_accepted) in [("crl_lifetime", true), ("url", false)] {
            assert_eq!(update_settings(settings.clone(), &issuer, &[path.to_owned()]).is_ok(), is_accepted, "{path}");
        }
    }

    #[test]
    fn url_of_an_endpoint_is_not_a_base_url() {
        for url in [
            "",
            "http://pki",
            "https://crl.example.org:8200/",
            "http://example.org/chancery",
            "http://example.org/pki/chancery",
            "http://example.org/api/v1/ca/",
        ] {
            assert!(parse_base_url(url).is_ok(), "{url}");
        }
        for path in ["v1/pki_int/crl", "v1/pki_int", "pki/", "pki/corp/1.crl", "corp.crl", "ocsp"] {
            assert!(parse_base_url(&format!("https://example.org/{path}")).is_err(), "{path}");
        }
    }
}
