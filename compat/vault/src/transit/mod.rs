//! The transit engine, over the keys of a mount's namespace.
//!
//! A handler reads all of its parameters before it looks up the key, and the key only decides how they are passed on.
//! So the only error that an unauthorized caller can get about a key is the pipeline's denial.

mod batch;
mod encryption;
mod key;
mod keys;
mod signing;

use proto::kms::v1 as wire;
use serde_json::json;
use state::rows::Mount;
use types::Action;
use types::limits::RANDOM_BYTES_MAX;

use self::key::KeyPath;
use crate::call::{Call, Method};
use crate::fields::encode_base64;
use crate::reply::{Error, Reply};

/// The most random bytes that Vault returns.
const RANDOM_REQUEST_BYTES_MAX: usize = 128 * 1_024;

/// Serves the path `rest` of a transit mount.
pub(crate) async fn handle(
    call: &mut Call<'_>,
    mount_path: &str,
    mount: &Mount,
    rest: &[&str],
) -> Result<Reply, Error> {
    // Some clients repeat the path's parameters in the body.
    call.fields.value("name");
    let key = |name| KeyPath::new(mount_path, mount, name);
    match (call.method, rest) {
        (Method::Write, ["encrypt", name]) => encryption::encrypt(call, key(name)?).await,
        (Method::Write, ["decrypt", name]) => encryption::decrypt(call, key(name)?).await,
        (Method::Write, ["rewrap", name]) => Box::pin(encryption::rewrap(call, key(name)?)).await,
        (Method::Write, ["datakey", kind, name]) => Box::pin(encryption::data_key(call, kind, key(name)?)).await,
        (Method::Write, ["sign", name, hash @ ..]) => Box::pin(signing::sign(call, key(name)?, hash)).await,
        (Method::Write, ["verify", name, hash @ ..]) => Box::pin(signing::verify(call, key(name)?, hash)).await,
        (Method::Write, ["hmac", name, hash @ ..]) => Box::pin(signing::hmac(call, key(name)?, hash)).await,
        (Method::Write, ["random", parameters @ ..]) => Box::pin(random(call, mount, parameters)).await,
        (Method::List, ["keys"]) => Box::pin(keys::list(call, mount)).await,
        (Method::Read, ["keys", name]) => Box::pin(keys::read(call, key(name)?)).await,
        (Method::Write, ["keys", name]) => Box::pin(keys::create(call, key(name)?)).await,
        (Method::Delete, ["keys", name]) => Box::pin(keys::delete(call, key(name)?)).await,
        (Method::Write, ["keys", name, "config"]) => Box::pin(keys::configure(call, key(name)?)).await,
        (Method::Write, ["keys", name, "rotate"]) => Box::pin(keys::rotate(call, key(name)?)).await,
        (Method::Read | Method::Write, ["config", "keys"]) => {
            Box::pin(keys::configure_mount(call, mount_path, mount)).await
        }
        _ => Err(unsupported(rest)),
    }
}

fn unsupported(rest: &[&str]) -> Error {
    Error::unsupported_path(match rest {
        ["encrypt" | "decrypt" | "rewrap" | "sign" | "verify" | "hmac" | "keys", _]
        | ["keys" | "random"]
        | ["datakey", _, _]
        | ["keys", _, "config" | "rotate"] => return Error::unsupported_method(),
        ["export", "public-key", ..] => "read the public keys from `keys/NAME`",
        ["export" | "byok-export", ..] => "keys leave Chancery only wrapped: use `chancery key export`",
        ["backup" | "restore", ..] => "use `chancery backup`, or `chancery migrate vault` to move a key here",
        ["wrapping_key"] | ["keys", _, "import" | "import_version"] => "use `chancery key import`",
        ["keys", _, "trim"] => "destroy old versions with `chancery key destroy --version`",
        ["hash", ..] => "hashing needs no key, so do it in the client",
        ["cache-config"] => "the key cache needs no configuration",
        _ => "a transit mount serves keys, encrypt, decrypt, rewrap, datakey, sign, verify, hmac and random",
    })
}

/// Serves `random[/SOURCE][/BYTES]`.
async fn random(call: &mut Call<'_>, mount: &Mount, parameters: &[&str]) -> Result<Reply, Error> {
    let mut source = call.fields.string("source")?;
    let mut length = call.fields.number("bytes")?.map_or(32, |bytes| bytes as usize);
    for parameter in parameters {
        match parameter.parse() {
            Ok(bytes) => length = bytes,
            Err(_) => source = Some((*parameter).to_owned()),
        }
    }
    if source.is_some_and(|source| source != "platform" && source != "all") {
        return Err(Error::invalid("the only source of random bytes is `platform`"));
    }
    if !(1..=RANDOM_REQUEST_BYTES_MAX).contains(&length) {
        return Err(Error::invalid(format!("`bytes` must be between 1 and {RANDOM_REQUEST_BYTES_MAX}")));
    }
    let encode: fn(&[u8]) -> String = match call.fields.string("format")?.as_deref() {
        None | Some("base64") => encode_base64,
        Some("hex") => |bytes| hex::encode(bytes),
        Some(_) => return Err(Error::invalid("`format` must be `base64` or `hex`")),
    };
    let mut bytes = Vec::with_capacity(length);
    for start in (0..length).step_by(RANDOM_BYTES_MAX) {
        let length_bytes = RANDOM_BYTES_MAX.min(length - start) as u32;
        let request = wire::GenerateRandomRequest { parent: key::parent(mount), length_bytes };
        bytes.extend(call.invoke::<wire::GenerateRandomResponse>(Action::GenerateRandom, request).await?.data);
    }
    Ok(Reply::Data(json!({ "random_bytes": encode(&bytes) })))
}
