//! Reads a JWK set or SPIFFE bundle file that will be sent to the cluster.

use std::path::Path;

use serde_json::Value;
use transport::pki_file::PkiFile;

use crate::failure::Failure;

/// JWK members that hold private or symmetric key material (RFC 7518 section 6).
const SECRET_MEMBERS: [&str; 8] = ["d", "p", "q", "dp", "dq", "qi", "oth", "k"];

/// Returns the file's text if it is a JWK set with only public keys.
///
/// This is checked before anything is sent, because the cluster stores the document and shows it to other operators.
pub fn read(path: &Path) -> Result<String, Failure> {
    let file = PkiFile::open(path)?;
    let text = file.text()?;
    let document: Value = serde_json::from_str(&text).unwrap_or_default();
    let keys = document.get("keys").and_then(Value::as_array);
    let keys = keys.ok_or_else(|| file.invalid("it is not a JWK set, which is a JSON object with a `keys` array"))?;
    if keys.iter().any(|key| SECRET_MEMBERS.iter().any(|member| key.get(*member).is_some())) {
        return Err(file.invalid("it contains a private or symmetric key; export only the public keys").into());
    }
    Ok(text.as_str().to_owned())
}
