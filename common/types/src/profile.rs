//! The kinds of certificate and token that a namespace can issue. A namespace can disable each of them.

use serde::{Deserialize, Serialize};

use crate::named_enum;

named_enum! {
    /// A kind of SVID (docs/spec/identities.md). Add new kinds at the end, because stored sets are sorted
    /// by variant order.
    #[derive(Serialize, Deserialize)]
    pub enum Profile {
        /// An X.509-SVID, a certificate that identifies a workload.
        X509Svid = "x509-svid",
        /// A JWT-SVID, a token that identifies a workload.
        JwtSvid = "jwt-svid",
    }
}
