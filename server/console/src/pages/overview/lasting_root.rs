//! The overview's section about the lasting root of SVIDs. Live updates skip it.

use proto::ca::v1::GetSvidRootRequest;
use types::Action;

use crate::pages::context::Context;
use crate::pages::view::{Cell, Part, Section};

/// Returns the section if SVIDs have a lasting root.
pub(super) async fn section(context: &Context) -> Option<Section> {
    if context.is_refresh || !context.access.allows(Action::GetSvidRoot, "") {
        return None;
    }
    let parts = match context.call(GetSvidRootRequest {}).await {
        Err(failure) => failure.parts(),
        Ok(root) if root.issuer.is_empty() => return None,
        Ok(root) => {
            let facts = Part::facts([
                ("Issuer", Cell::name(&root.issuer)),
                ("Without the issuer, SVIDs chain to it until", Cell::time(root.chain_end_time)),
            ]);
            let warnings = (!root.warnings.is_empty()).then(|| Part::warnings("Peers may be affected", &root.warnings));
            warnings.into_iter().chain([facts]).collect()
        }
    };
    let description = "SVIDs chain to this issuer's root, so a peer with one fixed CA file accepts them.";
    Some(Section::new("Lasting root", parts).description(description))
}
