//! RSA (RFC 8017): PSS and PKCS#1 v1.5 signatures, and OAEP encryption with SHA-256. AWS-LC blinds each private-key
//! operation and checks the result with the public key, which protects against timing and fault attacks.

use std::sync::LazyLock;

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{
    KeyPair, KeyPairComponents, KeySize, OAEP_SHA256_MGF1SHA256, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    PrivateDecryptingKey, PublicEncryptingKey, PublicKey, PublicKeyComponents,
};
use aws_lc_rs::signature::{
    KeyPair as _, RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding,
    RsaParameters, RsaPssSaltLength, RsaSignatureEncoding, UnparsedPublicKey, VerificationAlgorithm,
};

use super::{EncodedKeyPair, HashFunction, SignatureInput, SignatureScheme, import_digest};
use crate::{LengthError, SecretBytes, VerificationError};

/// The public exponent, 65,537.
const EXPONENT: [u8; 3] = [1, 0, 1];

/// The longest PSS salt of a 4,096-bit key, in bytes.
const SALT_BYTES_MAX: u16 = 478;

/// The length of the salt in a PSS signature, if it is not that of the hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PssSalt {
    /// The longest that fits, which is the default of Go.
    Longest,
    /// A number of bytes.
    Bytes(u16),
}

impl PssSalt {
    /// Like [`SignatureScheme::sign`] for PSS with this salt length.
    ///
    /// # Errors
    /// Also fails if the salt is too long for the key.
    pub fn sign(
        self,
        hash: HashFunction,
        private: &[u8],
        input: SignatureInput<'_>,
    ) -> Result<Vec<u8>, VerificationError> {
        sign(&self.algorithms(hash)?.0, hash, private, input)
    }

    /// Like [`SignatureScheme::verify`] for PSS with this salt length.
    ///
    /// # Errors
    /// Also fails if the signature's salt has another length.
    pub fn verify(
        self,
        hash: HashFunction,
        public: &[u8],
        input: SignatureInput<'_>,
        signature: &[u8],
    ) -> Result<(), VerificationError> {
        SignatureScheme::RsaPss(hash).verify_with(&self.algorithms(hash)?.1, public, input, signature)
    }

    /// aws-lc-rs takes only static references, so there is a table of all lengths.
    fn algorithms(self, hash: HashFunction) -> Result<&'static SaltedPss, VerificationError> {
        macro_rules! table {
            ($signing:ident, $verification:ident) => {{
                static TABLE: LazyLock<Vec<SaltedPss>> = LazyLock::new(|| {
                    let lengths = (0..=SALT_BYTES_MAX).map(RsaPssSaltLength::Custom);
                    let lengths = [RsaPssSaltLength::Max].into_iter().chain(lengths);
                    lengths.map(|n| ($signing.with_pss_salt_length(n), $verification.with_pss_salt_length(n))).collect()
                });
                &*TABLE
            }};
        }
        let table = match hash {
            HashFunction::Sha256 => table!(RSA_PSS_SHA256, RSA_PSS_2048_8192_SHA256),
            HashFunction::Sha384 => table!(RSA_PSS_SHA384, RSA_PSS_2048_8192_SHA384),
            HashFunction::Sha512 => table!(RSA_PSS_SHA512, RSA_PSS_2048_8192_SHA512),
        };
        let index = match self {
            Self::Longest => 0,
            Self::Bytes(bytes) => usize::from(bytes) + 1,
        };
        table.get(index).ok_or(VerificationError)
    }
}

type SaltedPss = (RsaSignatureEncoding, RsaParameters);

/// Verifies an RSASSA-PKCS1-v1_5 signature of a SHA-1 digest against a DER SubjectPublicKeyInfo.
///
/// # Errors
/// Fails if the signature is invalid.
pub fn verify_pkcs1_sha1(public: &[u8], digest: &[u8], signature: &[u8]) -> Result<(), VerificationError> {
    let digest = aws_lc_rs::digest::Digest::import_less_safe(digest, crate::any_hash::AnyHash::Sha1.algorithm());
    let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, public);
    digest.and_then(|digest| key.verify_digest(&digest, signature)).map_err(|_| VerificationError)
}

/// Generates a key pair of the given size.
pub(super) fn generate(size: KeySize) -> Result<EncodedKeyPair, VerificationError> {
    encode_pair(size, &KeyPair::generate(size).map_err(|_| VerificationError)?)
}

pub(super) fn import(size: KeySize, private: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
    encode_pair(size, &KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?)
}

pub(super) fn import_components(size: KeySize, components: [&[u8]; 8]) -> Result<EncodedKeyPair, VerificationError> {
    let [n, e, d, p, q, dp, dq, inverse] = components;
    let components =
        KeyPairComponents { public_key: PublicKeyComponents { n, e }, d, p, q, dP: dp, dQ: dq, qInv: inverse };
    encode_pair(size, &KeyPair::from_components(&components).map_err(|_| VerificationError)?)
}

/// Encodes a generated or imported pair, after checking that the modulus has exactly `size` bits and the exponent is
/// 65,537.
fn encode_pair(size: KeySize, pair: &KeyPair) -> Result<EncodedKeyPair, VerificationError> {
    let private: Pkcs8V1Der<'_> = pair.as_der().map_err(|_| VerificationError)?;
    let public: PublicKeyX509Der<'_> = pair.public_key().as_der().map_err(|_| VerificationError)?;
    let (modulus, exponent) = rsa_components(public.as_ref()).ok_or(VerificationError)?;
    if modulus.len() != size.len() || modulus.first().is_none_or(|first| *first < 0x80) || exponent != EXPONENT {
        return Err(VerificationError);
    }
    Ok(EncodedKeyPair { private: SecretBytes::from_vec(private.as_ref().to_vec()), public: public.as_ref().to_vec() })
}

/// Returns the public key, or an error if the key has a different size.
pub(super) fn public_key(size: KeySize, private: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let pair = KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?;
    let public: PublicKeyX509Der<'_> = pair.public_key().as_der().map_err(|_| VerificationError)?;
    (pair.public_modulus_len() == size.len()).then(|| public.as_ref().to_vec()).ok_or(VerificationError)
}

/// Signs the input. `encoding` and `hash` must belong to the same scheme.
pub(super) fn sign(
    encoding: &'static dyn RsaEncoding,
    hash: HashFunction,
    private: &[u8],
    input: SignatureInput<'_>,
) -> Result<Vec<u8>, VerificationError> {
    let pair = KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?;
    let mut signature = vec![0; pair.public_modulus_len()];
    match input {
        // AWS-LC ignores this argument and uses its own random generator.
        SignatureInput::Message(message) => pair.sign(encoding, &SystemRandom::new(), message, &mut signature),
        SignatureInput::Digest(digest) => pair.sign_digest(encoding, &import_digest(hash, digest)?, &mut signature),
    }
    .map_err(|_| VerificationError)?;
    Ok(signature)
}

/// Returns the PSS signing and verification algorithms for a hash function.
pub(super) const fn pss(hash: HashFunction) -> (&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm) {
    match hash {
        HashFunction::Sha256 => (&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256),
        HashFunction::Sha384 => (&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384),
        HashFunction::Sha512 => (&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512),
    }
}

/// Returns the PKCS#1 v1.5 signing and verification algorithms for a hash function.
pub(super) const fn pkcs1(hash: HashFunction) -> (&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm) {
    match hash {
        HashFunction::Sha256 => (&RSA_PKCS1_SHA256, &RSA_PKCS1_2048_8192_SHA256),
        HashFunction::Sha384 => (&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384),
        HashFunction::Sha512 => (&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512),
    }
}

/// Encrypts to a DER SubjectPublicKeyInfo using RSAES-OAEP with SHA-256 and MGF1-SHA-256 (RFC 8017 §7.1).
///
/// # Errors
/// Fails if the key is not an RSA key of at least 2,048 bits, or the plaintext is longer than the modulus minus 66
/// bytes.
pub fn oaep_encrypt(public: &[u8], label: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, LengthError> {
    let key =
        PublicEncryptingKey::from_der(public).and_then(|key| OaepPublicEncryptingKey::new(key).map_err(Into::into));
    let key = key.map_err(|_| LengthError)?;
    let mut out = vec![0; key.ciphertext_size()];
    let ciphertext =
        key.encrypt(&OAEP_SHA256_MGF1SHA256, plaintext, &mut out, non_empty(label)).map_err(|_| LengthError)?;
    Ok(ciphertext.to_vec())
}

/// Decrypts the output of [`oaep_encrypt`] with a PKCS#8 private key and the same label.
///
/// # Errors
/// Fails if decryption fails. The error does not reveal the cause, which would be an oracle (Manger 2001).
pub fn oaep_decrypt(private: &[u8], label: &[u8], ciphertext: &[u8]) -> Result<SecretBytes, VerificationError> {
    let (plaintext, rest) = oaep_decrypt_prefix(private, label, ciphertext)?;
    rest.is_empty().then_some(plaintext).ok_or(VerificationError)
}

/// Decrypts the OAEP ciphertext at the start of `bytes`, and returns the plaintext and the remaining bytes.
///
/// # Errors
/// Fails if decryption fails, like [`oaep_decrypt`].
pub(crate) fn oaep_decrypt_prefix<'a>(
    private: &[u8],
    label: &[u8],
    bytes: &'a [u8],
) -> Result<(SecretBytes, &'a [u8]), VerificationError> {
    let key = PrivateDecryptingKey::from_pkcs8(private).map_err(|_| VerificationError)?;
    let (ciphertext, rest) = bytes.split_at_checked(key.key_size_bytes()).ok_or(VerificationError)?;
    let key = OaepPrivateDecryptingKey::new(key).map_err(|_| VerificationError)?;
    let mut out = SecretBytes::from_vec(vec![0; key.min_output_size()]);
    let len = key
        .decrypt(&OAEP_SHA256_MGF1SHA256, ciphertext, out.expose_mut(), non_empty(label))
        .map(|plaintext| plaintext.len());
    out.truncate(len.map_err(|_| VerificationError)?);
    Ok((out, rest))
}

/// Re-encodes a DER SubjectPublicKeyInfo canonically, so that a key always has the same hash. Returns `None` unless it
/// is an RSA key of at least 2,048 bits.
#[must_use]
pub fn canonical_rsa_spki(spki: &[u8]) -> Option<Vec<u8>> {
    let public: PublicKeyX509Der<'_> = PublicEncryptingKey::from_der(spki).ok()?.as_der().ok()?;
    Some(public.as_ref().to_vec())
}

/// Returns the modulus and exponent in a DER SubjectPublicKeyInfo, big-endian without leading zeros, or `None` if it is
/// not an RSA key.
#[must_use]
pub fn rsa_components(public: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let key = PublicKey::from_der(public).ok()?;
    let trimmed = |bytes: &[u8]| bytes.iter().copied().skip_while(|byte| *byte == 0).collect();
    Some((
        trimmed(key.modulus().big_endian_without_leading_zero()),
        trimmed(key.exponent().big_endian_without_leading_zero()),
    ))
}

fn non_empty(label: &[u8]) -> Option<&[u8]> {
    Some(label).filter(|label| !label.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::SignatureScheme;
    use super::*;

    /// A SubjectPublicKeyInfo (RFC 8017 appendix A.1) in four parts: the DER prefix, n, the exponent's DER header, and
    /// e.
    const KEY_2048: [&str; 4] = [
        "30820122300d06092a864886f70d01010105000382010f003082010a0282010100",
        "cea80475324c1dc8347827818da58bac069d3419c614a6ea1ac6a3b510dcd72cc516954905e9fef908d45e13006adf27d467\
         a7d83c111d1a5df15ef293771aefb920032a5bb989f8e4f5e1b05093d3f130f984c07a772a3683f4dc6fb28a96815b32123c\
         cdd13954f19d5b8b24a103e771a34c328755c65ed64e1924ffd04d30b2142cc262f6e0048fef6dbc652f21479ea1c4b1d66d\
         28f4d46ef7185e390cbfa2e02380582f3188bb94ebbf05d31487a09aff01fcbb4cd4bfd1f0a833b38c11813c84360bb53c7d\
         4481031c40bad8713bb6b835cb08098ed15ba31ee4ba728a8c8e10f7294e1b4163b7aee57277bfd881a6f9d43e02c6925aa3\
         a043fb7fb78d",
        "0203",
        "260445",
    ];
    const KEY_3072: [&str; 4] = [
        "308201a2300d06092a864886f70d01010105000382018f003082018a0282018100",
        "a7a1882a7fb896786034d07fb1b9f6327c27bdd7ce6fe39c285ae3b6c34259adc0dc4f7b9c7dec3ca4a20d3407339eedd7a1\
         2a421da18f5954673cac2ff059156ecc73c6861ec761e6a0f2a5a033a6768c6a42d8b459e1b4932349e84efd92df59b45935\
         f3d0e30817c66201aa99d07ae36c5d74f408d69cc08f044151ff4960e531360cb19077833adf7bce77ecfaa133c0ccc63c93\
         b856814569e0b9884ee554061b9a20ab46c38263c094dae791aa61a17f8d16f0e85b7e5ce3b067ece89e20bc4e8f1ae814b2\
         76d234e04f4e766f501da74ea7e3817c24ea35d016676cece652b823b051625573ca92757fc720d254ecf1dcbbfd21d98307\
         561ecaab545480c7c52ad7e9fa6b597f5fe550559c2fe923205ac1761a99737ca02d7b19822e008a8969349c87fb874c8162\
         0e38f613c8521f0381fe5ba55b74827dad3e1cf2aa29c6933629f2b286ad11be88fa6436e7e3f64a75e3595290dc0d1cd5ee\
         e7aaac54959cc53bd5a934a365e72dd81a2bd4fb9a67821bffedf2ef2bd94913de8b",
        "0203",
        "1415a7",
    ];

    /// NIST CAVP vectors (FIPS 186-3): the first message and signature for each hash and key, from `SigGen15_186-3.txt`
    /// and from the cases in `SigGenPSS_186-3.txt` whose salt is as long as the hash.
    const SIG_GEN: [(SignatureScheme, [&str; 4], &str, &str); 5] = [
        (
            SignatureScheme::RsaPkcs1(HashFunction::Sha256),
            KEY_2048,
            "5af283b1b76ab2a695d794c23b35ca7371fc779e92ebf589e304c7f923d8cf976304c19818fcd89d6f07c8d8e08bf371068b\
             df28ae6ee83b2e02328af8c0e2f96e528e16f852f1fc5455e4772e288a68f159ca6bdcf902b858a1f94789b3163823e2d071\
             7ff56689eec7d0e54d93f520d96e1eb04515abc70ae90578ff38d31b",
            "6b8be97d9e518a2ede746ff4a7d91a84a1fc665b52f154a927650db6e7348c69f8c8881f7bcf9b1a6d3366eed30c3aed4e93\
             c203c43f5528a45de791895747ade9c5fa5eee81427edee02082147aa311712a6ad5fb1732e93b3d6cd23ffd46a0b3caf62a\
             8b69957cc68ae39f9993c1a779599cdda949bdaababb77f248fcfeaa44059be5459fb9b899278e929528ee130facd53372ec\
             bc42f3e8de2998425860406440f248d817432de687112e504d734028e6c5620fa282ca07647006cf0a2ff83e19a916554cc6\
             1810c2e855305db4e5cf893a6a96767365794556ff033359084d7e38a8456e68e21155b76151314a29875feee09557161cbc\
             654541e89e42",
        ),
        (
            SignatureScheme::RsaPkcs1(HashFunction::Sha384),
            KEY_2048,
            "6cd59fdd3efd893d091afdc3155d354f10d6d88167427a2cf7246207e51791a6ca6200a914cd2834a9b3c79fcd59e26e457e\
             0683bc33d49267edbdd6e5d90902696f1e7b1a4affc4ba371339868c28015ebbb73e262669866c35db974ba69e468f2583b9\
             191d15d686cd66fb0b9e0ff0a3b4721a6dc342f14f2446b4e028595b",
            "3974900bec3fcb081f0e5a299adf30d087aabaa633911410e87a4979bbe3fa80c3abcf221686399a49bc2f1e5ac40c35df17\
             00e4b9cb7c805a896646573f4a570a9704d2a2e6baee4b43d916906884ad3cf283529ea265e8fcb5cc1bdf7b7dee85941e4b\
             4fb25c1fc7b951fb129ab393cb069be271c1d954da3c43674309f1d212826fabb8e812de2d53d12597de040d32cb28c9f813\
             159cb18c1b51f7a874cbf229cc222caeb98e35ec5e4bf5c5e22cc8528631f15117e8c2be6eac91f4070eecdd07ecc6db6c46\
             eaa65f472f2006988efef0b51c538c6e04d7519c8e3da4b172b1e2761089ed3ad1197992ef37c168dc881c8b5f8bbfee919f\
             7c7afd25b8fc",
        ),
        (
            SignatureScheme::RsaPkcs1(HashFunction::Sha512),
            KEY_2048,
            "a7c309d44a57188bbd7b726b98b98ce12582228e1415864870a23961d2afb82cd5bc98bec922d5f2ac4168b056da176ef3ba\
             91f6b699ba6acc4144868ff37f26fd06720868d12ad26ecb52572cf10416af68df03ab645a8b704857d2190ffc3f07eabe3a\
             8e2abe34ed6159e884c4fae141d4333d5c3e0db044ff9cccd9cbd67f",
            "148af61ed5ea8a87a08b3f403929bf8031db4fd3999b64409ba489f97a3ee5208ea4202d2ec18734f615003a51f77441085b\
             e6ac0f11810ffa2dad58f0e186d5520ac2b8a5d3966e8d2abb8074e13b50a4e7de83be10a66fdc7ca18118c5774f781212de\
             9efebc6376fcdddc65a3b1b8f1ab31492fe478259ce719b3db587498d879a01dec96e8eabeb07ff7073f3f3eb446084955ca\
             26329a791315a2c259d225e26b2154b2047b21faba68115bfd962e5e24ec52d7c5d231e3044cbcd8c8804855703cbaa622b1\
             5b6ef78c7421a367166f1b02576c87360593da75b7189efafd1082bd59f6857f1701f646c24d70c95273c49d5b11e6afe258\
             821b55c1680c",
        ),
        (
            SignatureScheme::RsaPss(HashFunction::Sha256),
            KEY_3072,
            "c16499110ed577202aed2d3e4d51ded6c66373faef6533a860e1934c63484f87a8d9b92f3ac45197b2909710abba1daf759f\
             e0510e9bd8dd4d73cec961f06ee07acd9d42c6d40dac9f430ef90374a7e944bde5220096737454f96b614d0f6cdd9f08ed52\
             9a4ad0e759cf3a023dc8a30b9a872974af9b2af6dc3d111d0feb7006",
            "4335707da735cfd10411c9c048ca9b60bb46e2fe361e51fbe336f9508dc945afe075503d24f836610f2178996b52c4116930\
             52d5d7aed97654a40074ed20ed6689c0501b7fbac21dc46b665ac079760086414406cd66f8537d1ebf0dce4cf0c98d4c30c7\
             1da359e9cd401ff49718fdd4d0f99efe70ad8dd8ba1304cefb88f24b0eedf70116da15932c76f0069551a245b5fc3b91ec10\
             1f1d63b9853b598c6fa1c1acdbacf9626356c760119be0955644301896d9d0d3ea5e6443cb72ca29f4d45246d16d74d00568\
             c219182feb191179e4593dc152c608fd80536329a533b3a631566814cd654f587c2d8ce696085e6ed1b0b0278e60a049ec7a\
             399f94fccae6462371a69695ef525e00936fa7d9781f9ee289d4105ee827a27996583033cedb2f297e7b4926d906ce0d09d8\
             4128406ab33d7da0f8a1d4d2f666568686c394d139b0e5e99337758de85910a5fa25ca2aa6d8fb1c777244e7d98de4c79bbd\
             426a5e6f657e37477e01247432f83797fbf31b50d02b83f69ded26d4945b2bc3f86e",
        ),
        (
            SignatureScheme::RsaPss(HashFunction::Sha384),
            KEY_3072,
            "9221f0fe9115843554d5685d9fe69dc49e95ceb5793986e428b8a10b894c01d6af8782fd7d952faf74c2b637ca3b19dabc19\
             a7fe259b2b924eb363a908c5b368f8ab1b2333fc67c30b8ea56b2839dc5bdadefb14ada810bc3e92bac54e2ae1ca1594a4b9\
             d8d19337be421f40e0674e0e9fedb43d3ae89e2ca05d90a68203f2c2",
            "9687115be478e4b642cd369392b9dd0f3576e704af7218b1f94d7f8fe7f07073e3e8e1186fa768977d6b514e513459f2373d\
             f6ec52e3de9bd83fcc5cc3e6b97f8b3fb534163c64f5267620700e9d8c52b3df61a7c3748ef159d6b390895afa3af59109a5\
             478d016d96c49f68dfc735ba2aafd5012c13515ed6644f0d4109c45556e14a3821e1aa24beb8a81a48da27f131de84f7ba51\
             581d81b8ff31ba92b8a1fde867f07e32e6c2709253448174dd31324dbc32b05f07587f76a9997decb80f38d8c13d0f6eb3c1\
             0e3d96a2293f7464f1e04602ef6e84c2d0245d7db256a67d132a47cae9abe06b61a8968f50a1749995dc15ef0dcb1d5f5959\
             e4d454c8547bbb4d195698f484617bfd122acaae2d0e8c76d28b24005ab03caa781ea97b1c4d9396a16f7998eee7ddd9de4c\
             abe57032d9438a5d99c6b34a956122350263c7e998bc61dec91381012e686d079e39e96b1ea4bfdb7cdf630ddb422c6b580e\
             5506c9cc3d6c100f2041d17ceaaaa54589249f04a1370ffa3bf3ff1adeb890688698",
        ),
    ];

    #[test]
    fn matches_nist_vectors() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        for (scheme, key, message, signature) in SIG_GEN {
            let key = bytes(&key.concat());
            let message = bytes(message);
            assert_eq!(scheme.verify(&key, SignatureInput::Message(&message), &bytes(signature)), Ok(()), "{scheme:?}");
        }
    }

    #[test]
    fn oaep_requires_matching_key_and_label() {
        let pair = generate(KeySize::Rsa2048).expect("generates");
        let other = generate(KeySize::Rsa2048).expect("generates");
        let ciphertext = oaep_encrypt(&pair.public, b"label", b"secret").expect("encrypts");
        assert_eq!(ciphertext.len(), 256);
        assert_eq!(oaep_decrypt(pair.private.expose(), b"label", &ciphertext).expect("opens").expose(), b"secret");
        assert!(oaep_decrypt(pair.private.expose(), b"", &ciphertext).is_err());
        assert!(oaep_decrypt(other.private.expose(), b"label", &ciphertext).is_err());
        assert!(oaep_decrypt(pair.private.expose(), b"label", &ciphertext[1..]).is_err());
        assert!(oaep_encrypt(&pair.public, b"", &[0; 190]).is_ok());
        assert!(oaep_encrypt(&pair.public, b"", &[0; 191]).is_err(), "the limit is the modulus size minus 66 bytes");
        assert!(oaep_encrypt(b"no key", b"", b"").is_err());
    }

    #[test]
    fn generated_keys_have_requested_size() {
        for (kind, bytes) in [(KeySize::Rsa2048, 256), (KeySize::Rsa3072, 384)] {
            let (n, e) = rsa_components(&generate(kind).expect("generates").public).expect("valid RSA key");
            assert_eq!((n.len(), e.as_slice(), n[0] >> 7), (bytes, &[1, 0, 1][..], 1));
        }
        assert!(rsa_components(&super::super::ed25519::generate().expect("generates").public).is_none());
    }
}
