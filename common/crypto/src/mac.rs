//! HMAC (RFC 2104) with SHA-256, SHA-384 and SHA-512, and AES-CMAC for key check values.
//!
//! Message parts are concatenated without separators, so the caller must add length prefixes to variable-length parts.

use aws_lc_rs::{cmac, hmac};

use crate::VerificationError;
use crate::hash::HashFunction;

/// Returns HMAC-SHA-256 of the concatenated parts.
#[must_use]
pub fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(tag(hmac::HMAC_SHA256, key, parts).as_ref());
    out
}

/// Returns HMAC-SHA-512 of the concatenated parts. `HKDF-Extract-SHA-512(salt, ikm)` equals `hmac_sha512(salt, [ikm])`.
#[must_use]
pub fn hmac_sha512(key: &[u8], parts: &[&[u8]]) -> [u8; 64] {
    let mut out = [0; 64];
    out.copy_from_slice(tag(hmac::HMAC_SHA512, key, parts).as_ref());
    out
}

/// Verifies an HMAC-SHA-256 tag in constant time. Truncated tags are rejected.
///
/// # Errors
/// Fails if the tag does not match.
pub fn verify(key: &[u8], parts: &[&[u8]], tag: &[u8]) -> Result<(), VerificationError> {
    HashFunction::Sha256.verify(key, parts, tag)
}

/// Returns the AES-CMAC (RFC 4493, NIST SP 800-38B) of a message under a 256-bit key.
///
/// # Errors
/// Fails if AWS-LC cannot allocate memory.
pub fn aes_cmac(key: &[u8; 32], message: &[u8]) -> Result<[u8; 16], VerificationError> {
    let tag =
        cmac::Key::new(cmac::AES_256, key).and_then(|key| cmac::sign(&key, message)).map_err(|_| VerificationError)?;
    tag.as_ref().try_into().map_err(|_| VerificationError)
}

impl HashFunction {
    /// Returns the HMAC of the concatenated parts.
    #[must_use]
    pub fn tag(self, key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        tag(self.algorithm(), key, parts).as_ref().to_vec()
    }

    /// Verifies an HMAC tag in constant time. Truncated tags are rejected.
    ///
    /// # Errors
    /// Fails if the tag does not match.
    pub fn verify(self, key: &[u8], parts: &[&[u8]], received: &[u8]) -> Result<(), VerificationError> {
        let expected = tag(self.algorithm(), key, parts);
        crate::constant_time::eq(expected.as_ref(), received).then_some(()).ok_or(VerificationError)
    }

    const fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha384 => hmac::HMAC_SHA384,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

fn tag(algorithm: hmac::Algorithm, key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    let mut context = hmac::Context::with_key(&hmac::Key::new(algorithm, key));
    for part in parts {
        context.update(part);
    }
    context.sign()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_full_matching_tag_verifies() {
        let tag = hmac_sha256(b"key", &[b"a", b"b"]);
        assert_eq!(verify(b"key", &[b"ab"], &tag), Ok(()));
        assert_eq!(verify(b"key", &[b"ab"], &tag[..31]), Err(VerificationError));
        assert_eq!(verify(b"key", &[b"ac"], &tag), Err(VerificationError));
        assert_eq!(verify(b"other", &[b"ab"], &tag), Err(VerificationError));
    }

    /// NIST CAVP vectors with full-length tags from `HMAC.rsp`: Count 30 and 165 of L=32, 45 and 225 of L=48, 60 and
    /// 285 of L=64. The second key of each pair is longer than a block.
    #[test]
    fn matches_nist_vectors() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        for (hash, key, message, tag) in [
            (
                HashFunction::Sha256,
                "9779d9120642797f1747025d5b22b7ac607cab08e1758f2f3a46c8be1e25c53b8c6a8f58ffefa176",
                "b1689c2591eaf3c9e66070f8a77954ffb81749f1b00346f9dfe0b2ee905dcc288baf4a92de3f4001dd9f44c468c3d07d6c6e\
                 e82faceafc97c2fc0fc0601719d2dcd0aa2aec92d1b0ae933c65eb06a03c9c935c2bad0459810241347ab87e9f11adb30415\
                 424c6c7f5f22a003b8ab8de54f6ded0e3ab9245fa79568451dfa258e",
                "769f00d3e6a6cc1fb426a14a4f76c6462e6149726e0dee0ec0cf97a16605ac8b",
            ),
            (
                HashFunction::Sha256,
                "c09e29071c405d5e820d345a46dbbf1e0f8202e92de3ed3e2d298e43aa4f846866e3b748990946d488c2c1ae5a6e99d32790\
                 d47d53d205481a497c936bf9ba29fa9c2821919f",
                "ea7240529980076d3b028a083ebc4e24efdaa06c9c84d76bf5b2d9fdb842e1038e487f5b30a5e010cddb4fcdb01ffc981eb0\
                 fcbc7d689207bc90ad36eef9b1ae38487a6dee929f3ff929f3357cb55253b7869a892b28f7e5fe386406a2776ed4b21d3b6e\
                 1c70cc6485947f27e9a5d8bd820380b9eced8e6b865206541be39fdc",
                "49ae1c4a7a570fde47f7517ab18898b1b991d03cfcf8c45bb3615b5f755da682",
            ),
            (
                HashFunction::Sha384,
                "5eab0dfa27311260d7bddcf77112b23d8b42eb7a5d72a5a318e1ba7e7927f0079dbb701317b87a3340e156dbcee28ec3a8d9",
                "f41380123ccbec4c527b425652641191e90a17d45e2f6206cf01b5edbe932d41cc8a2405c3195617da2f420535eed422ac60\
                 40d9cd65314224f023f3ba730d19db9844c71c329c8d9d73d04d8c5f244aea80488292dc803e772402e72d2e9f1baba5a600\
                 4f0006d822b0b2d65e9e4a302dd4f776b47a972250051a701fab2b70",
                "7cf5a06156ad3de5405a5d261de90275f9bb36de45667f84d08fbcb308ca8f53a419b07deab3b5f8ea231c5b036f8875",
            ),
            (
                HashFunction::Sha384,
                "74f41a6b1c4e5713499557d6f7e889f8a8ce2e444e8261fe6a8e5518769bdfa88188349a19b9f3a26db26675b3e40539c8c6\
                 3b3a16286ddebbc539dbe817fba7866f9631204471cefdcbbf768cc9043006a6d4cb4ec2decf1c0c2ab35ad09f50ced0c896\
                 fa97d87e400aeb3f4a408ec5a993825fbcf7bdb8d48bb208956ed28ba0d4",
                "9a121482c7775a8b5fdaf1c2fb7de1a86ef931b1a88cf23ddbb47fc9dcfd0267cb173a6bf62b7c68fb6ff85b2df93e2539d1\
                 013f0a491aa9e991cf23e98656a082cb95f87c1b2cdd0eddb51048f94ad4aeeb48a426165321145a9b4ec3e85dff0755ac8f\
                 20ee71d2e24cb14a13280e9e15709147c499a68da23868b232cc1f6d",
                "b0da90c043493511d94f22fac35b5962749c49972fb43571b8478764dffc1c25e3a7523fd405338a048d38dd1b75511d",
            ),
            (
                HashFunction::Sha512,
                "57c2eb677b5093b9e829ea4babb50bde55d0ad59fec34a618973802b2ad9b78e26b2045dda784df3ff90ae0f2cc51ce39cf5\
                 4867320ac6f3ba2c6f0d72360480c96614ae66581f266c35fb79fd28774afd113fa5187eff9206d7cbe90dd8bf67c844e202",
                "2423dff48b312be864cb3490641f793d2b9fb68a7763b8e298c86f42245e4540eb01ae4d2d4500370b1886f23ca2cf970170\
                 4cad5bd21ba87b811daf7a854ea24a56565ced425b35e40e1acbebe03603e35dcf4a100e57218408a1d8dbcc3b99296cfea9\
                 31efe3ebd8f719a6d9a15487b9ad67eafedf15559ca42445b0f9b42e",
                "33c511e9bc2307c62758df61125a980ee64cefebd90931cb91c13742d4714c06de4003faf3c41c06aefc638ad47b21906e6b\
                 104816b72de6269e045a1f4429d4",
            ),
            (
                HashFunction::Sha512,
                "95af10920dc788269e70b8560b73135cf7f6f5b04a502c7bd61cb74f3b8ccd160701224922d865636a860d949ae755b970d3\
                 858c0ff37418a2d24b7142378ba11ab352e5c876da1a076642728b73916b2d24f8024876572363e7036510cec7f413ed28ce\
                 c749ed33be3adf56a8bece597612d478bf84de85628367946df887f73dd92d6de7faa896d7276d",
                "61d91f317a902ea0944e11e92e6657a589e17abc027fcd869ff8b030e8870662f8a9e91ed3239cecfa42c0343d66cbebd1c2\
                 b771a25df7baea5cafad038424c97afb720e644e7d1bf5b829944ea2cec69766e68e4e580976de071c2274c0c5eb0e5421c9\
                 d51bba76ac39b3d009204680035771d9ad79eb02a3805d58e243cf0e",
                "6e989ec9cbf010ad6691a672ff4ca90a00275f9ba4c81cd147cc506e1dbc8bc93b1d96a375e493503c0ac697f7c45e4fadf1\
                 38242df7e06e677de245afa97780",
            ),
        ] {
            let key = bytes(key);
            let message = bytes(message);
            let tag = bytes(tag);
            assert_eq!(hash.tag(&key, &[&message]), tag, "{hash:?}");
            assert_eq!(hash.verify(&key, &[&message], &tag), Ok(()), "{hash:?}");
        }
    }
}
