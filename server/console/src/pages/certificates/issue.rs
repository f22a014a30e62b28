//! The form that issues a certificate.
//!
//! The node generates the private key and does not keep it. Only the response to the form has it, so there is no
//! redirect, and no cache may store that response.

use axum::response::Response;
use proto::ca::v1::{Certificate, CertificateKeyType, CreateCertificateRequest, ListCertificateProfilesRequest};
use types::Action;

use super::href;
use super::profiles::allowed_names;
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{CERTIFICATES, parent};
use crate::pages::view::{Cell, Field, Part, Section, Tone, short_name};

pub(crate) const PATH: &str = "/console/certificates/new";
const TITLE: &str = "Issue a certificate";

/// The values of `--key-type`, with their sizes in bits.
const KEY_TYPES: [(&str, CertificateKeyType, u32); 5] = [
    ("ecdsa-p256", CertificateKeyType::Ecdsa, 256),
    ("ecdsa-p384", CertificateKeyType::Ecdsa, 384),
    ("rsa-2048", CertificateKeyType::Rsa, 2_048),
    ("rsa-3072", CertificateKeyType::Rsa, 3_072),
    ("rsa-4096", CertificateKeyType::Rsa, 4_096),
];

pub(crate) async fn show(context: Context) -> Response {
    let namespace = CERTIFICATES.namespace(&context);
    let page = Page::detail(CERTIFICATES, TITLE, &format!("In namespace {namespace}."));
    let mut failure = None;
    if context.is_post {
        match submit(&context, &namespace).await {
            Ok(certificate) => return page.sections(issued(&certificate)).render(&context),
            Err(error) => failure = Some(error),
        }
    }
    let request = ListCertificateProfilesRequest { parent: parent(&namespace), page_size: 1_000, ..Default::default() };
    let list = match context.call(request).await {
        Ok(list) if list.profiles.is_empty() => return page.section(set_up(&namespace)).render(&context),
        Ok(list) => list.profiles,
        Err(error) => return Page::failed(CERTIFICATES, TITLE, &failure.unwrap_or(error)).render(&context),
    };
    let labels = list.iter().map(|row| format!("{} ({})", short_name(&row.name), allowed_names(row).join(", ")));
    let labels: Vec<String> = labels.collect();
    let profiles: Vec<_> = list.iter().zip(&labels).map(|(row, text)| (short_name(&row.name), text.as_str())).collect();
    let profile = Field::select("profile", "Profile", context.param("profile"), &profiles);
    let names = Field::lines("dns", "DNS names", context.param("dns"));
    let key_type = Field::names("key_type", "Key type", context.param("key_type"), &KEY_TYPES.map(|(name, ..)| name));
    let keys = "The node generates the private key, and the next page shows it once. The command generates it on your \
                machine instead, and also takes a CSR.";
    let command = format!("chancery ca issue --namespace {namespace} --out tls");
    let form = context
        .change_form("Issue certificate", &command, failure.as_ref())
        .hidden("ns", &namespace)
        .field(profile.flag("--profile"))
        .field(names.flag("--dns").hint("One on each line. Without any name, the profile's own names are used."))
        .field(context.field("common_name", "Common name").flag("--common-name").hint("Optional, for example billing."))
        .field(Field::lines("ip", "IP addresses", context.param("ip")).flag("--ip"))
        .field(Field::lines("uri", "URIs", context.param("uri")).flag("--uri"))
        .field(Field::lines("email", "Email addresses", context.param("email")).flag("--email"))
        .field(context.field("ttl", "Lifetime").flag("--ttl").hint("Optional, for example 30d."))
        .field(key_type.flag("--key-type").hint(keys))
        .cancel(&CERTIFICATES.href(&context));
    page.change(Vec::new(), form, failure.as_ref()).render(&context)
}

async fn submit(context: &Context, namespace: &str) -> Result<Certificate, Failure> {
    let key_type = KEY_TYPES.into_iter().find(|(name, ..)| *name == context.param("key_type"));
    let (_, key_type, bits) =
        key_type.ok_or_else(|| Failure::invalid(Action::CreateCertificate, "select a key type"))?;
    let request = CreateCertificateRequest {
        profile: format!("{}/certificateProfiles/{}", parent(namespace), context.param("profile")),
        dns_names: context.lines("dns"),
        ip_addresses: context.lines("ip"),
        uris: context.lines("uri"),
        email_addresses: context.lines("email"),
        common_name: context.param("common_name").to_owned(),
        ttl: context.duration("ttl", Action::CreateCertificate)?,
        generated_key_type: key_type.into(),
        generated_key_bits: bits,
        request_id: context.request_id(),
        ..Default::default()
    };
    context.call(request).await
}

fn set_up(namespace: &str) -> Section {
    let text = "A profile says which issuer signs and which names are allowed. An admin can create both with these \
                commands. Replace example.org with your domain.";
    let commands = [
        "chancery ca issuer create lab --subject CN=Lab-Root --self-signed".to_owned(),
        format!("chancery namespace update {namespace} --dns-suffix example.org"),
        format!("chancery ca profile create web --issuer lab --dns-suffix example.org --namespace {namespace}"),
    ];
    let parts = [Part::Text(text.to_owned())].into_iter().chain(commands.map(Part::Command));
    Section::new("This namespace has no certificate profile yet", parts.collect())
}

fn issued(issued: &Certificate) -> [Section; 3] {
    let warning = Part::alert(Tone::Warning, "Save the private key now", "It cannot be shown again.".to_owned());
    let facts = Part::facts([
        ("Names", Cell::tags(&issued.names)),
        ("Serial number", Cell::name(&issued.serial).link(href(&issued.name))),
        ("Expiry", Cell::time(issued.expire_time)),
    ]);
    // As in the CLI's file, the root is included only if it is the issuer.
    let issuers = issued.chain.iter().take(issued.chain.len().saturating_sub(1).max(1));
    let chain: String =
        [&issued.certificate].into_iter().chain(issuers).map(|der| ca::to_pem("CERTIFICATE", der)).collect();
    let file =
        |name: &str, text: &str, content: String| Section::new(name, vec![Part::Command(content)]).description(text);
    [
        Section::new("Issued", vec![warning, facts]),
        file(
            "key.pem",
            "The private key. Only the server should be able to read it.",
            ca::to_pem("PRIVATE KEY", &issued.private_key),
        ),
        file("fullchain.pem", "The certificate and its issuers.", chain),
    ]
}
