//! Clients for key management and cryptographic operations.

use proto::kms::v1::crypto_service_client::CryptoServiceClient;
use proto::kms::v1::key_service_client::KeyServiceClient;
use proto::kms::v1::{
    ActivateKeyVersionRequest, Alias, AsymmetricDecryptRequest, AsymmetricDecryptResponse,
    BatchAsymmetricDecryptRequest, BatchAsymmetricDecryptResponse, BatchDecryptRequest, BatchDecryptResponse,
    BatchEncryptRequest, BatchEncryptResponse, BatchGenerateDataKeysRequest, BatchGenerateDataKeysResponse,
    BatchGenerateMacsRequest, BatchGenerateMacsResponse, BatchReEncryptRequest, BatchReEncryptResponse,
    BatchSignRequest, BatchSignResponse, BatchVerifyMacsRequest, BatchVerifyMacsResponse, BatchVerifyRequest,
    BatchVerifyResponse, CreateAliasRequest, CreateKeyRequest, DecryptRequest, DecryptResponse, DeleteAliasRequest,
    DeleteAliasResponse, DestroyKeyRequest, DisableKeyRequest, EnableKeyRequest, EncryptRequest, EncryptResponse,
    ExportKeyVersionRequest, ExportKeyVersionResponse, GenerateDataKeyRequest, GenerateDataKeyResponse,
    GenerateMacRequest, GenerateMacResponse, GenerateRandomRequest, GenerateRandomResponse, GetAliasRequest,
    GetKeyRequest, GetPublicKeyRequest, ImportKeyRequest, ImportKeyVersionRequest, Key, ListAliasesRequest,
    ListAliasesResponse, ListKeyVersionsRequest, ListKeyVersionsResponse, ListKeysRequest, ListKeysResponse, PublicKey,
    ReEncryptRequest, ReEncryptResponse, RestoreKeyRequest, RotateKeyRequest, SignRequest, SignResponse,
    UpdateAliasRequest, UpdateKeyRequest, VerifyMacRequest, VerifyMacResponse, VerifyRequest, VerifyResponse,
};

use super::service;

service! {
    /// Client for managing keys, key versions and aliases.
    Keys over KeyServiceClient, from keys;
    /// Creates a key with its first version.
    mutate create(CreateKeyRequest) -> Key = create_key;
    /// Lists one page of a namespace's keys, ordered by name.
    read list(ListKeysRequest) -> ListKeysResponse = list_keys;
    /// Returns a key's metadata.
    read get(GetKeyRequest) -> Key = get_key;
    /// Lists one page of a key's versions, newest first.
    read list_versions(ListKeyVersionsRequest) -> ListKeyVersionsResponse = list_key_versions;
    /// Updates the key fields listed in the update mask.
    mutate update(UpdateKeyRequest) -> Key = update_key;
    /// Adds a version and makes it primary.
    mutate rotate(RotateKeyRequest) -> Key = rotate_key;
    /// Enables a key or one of its versions.
    mutate enable(EnableKeyRequest) -> Key = enable_key;
    /// Disables a key or one of its versions.
    mutate disable(DisableKeyRequest) -> Key = disable_key;
    /// Schedules destruction, after the waiting period, of a disabled version or of a key with no enabled version.
    mutate destroy(DestroyKeyRequest) -> Key = destroy_key;
    /// Cancels a scheduled destruction.
    mutate restore(RestoreKeyRequest) -> Key = restore_key;
    /// Makes a pre-active version the primary version.
    mutate activate(ActivateKeyVersionRequest) -> Key = activate_key_version;
    /// Creates a key from imported key material. Wrap the material with [`crate::key_wrap`].
    mutate import(ImportKeyRequest) -> Key = import_key;
    /// Imports key material as a new version and makes it primary.
    mutate import_version(ImportKeyVersionRequest) -> Key = import_key_version;
    /// Exports a version of an exportable key, wrapped for a recipient.
    mutate export_version(ExportKeyVersionRequest) -> ExportKeyVersionResponse = export_key_version;
    /// Returns the public key of a key version.
    read get_public_key(GetPublicKeyRequest) -> PublicKey = get_public_key;
    /// Creates an alias for a key.
    mutate create_alias(CreateAliasRequest) -> Alias = create_alias;
    /// Atomically points an alias at another key.
    mutate update_alias(UpdateAliasRequest) -> Alias = update_alias;
    /// Deletes an alias.
    mutate delete_alias(DeleteAliasRequest) -> DeleteAliasResponse = delete_alias;
    /// Returns an alias and the key it points to.
    read get_alias(GetAliasRequest) -> Alias = get_alias;
    /// Lists one page of a namespace's aliases, ordered by name.
    read list_aliases(ListAliasesRequest) -> ListAliasesResponse = list_aliases;
}

service! {
    /// Client for cryptographic operations. Checksums are added to requests and verified on responses automatically.
    /// Plaintext in messages is not zeroized, so drop messages promptly.
    ///
    /// All items of a batch use the same key. Use [`crate::batch::ItemResult`] to convert each item's result to a
    /// `Result`.
    Crypto over CryptoServiceClient, from crypto;
    /// Encrypts up to 64 KiB with the key's primary version.
    checksummed encrypt(EncryptRequest) -> EncryptResponse = encrypt;
    /// Decrypts a ciphertext produced by `encrypt`.
    plaintext decrypt(DecryptRequest) -> DecryptResponse = decrypt;
    /// Generates a data key.
    plaintext generate_data_key(GenerateDataKeyRequest) -> GenerateDataKeyResponse = generate_data_key;
    /// Re-encrypts a ciphertext with a newer key version. The plaintext never leaves the node.
    checksummed re_encrypt(ReEncryptRequest) -> ReEncryptResponse = re_encrypt;
    /// Signs a digest or a message of up to 64 KiB. Use [`crate::signing`] for longer messages.
    checksummed sign(SignRequest) -> SignResponse = sign;
    /// Verifies a signature. An invalid signature is reported as an error.
    checksummed verify(VerifyRequest) -> VerifyResponse = verify;
    /// Computes the MAC of a message of up to 64 KiB.
    checksummed generate_mac(GenerateMacRequest) -> GenerateMacResponse = generate_mac;
    /// Verifies a MAC. An invalid MAC is reported as an error.
    checksummed verify_mac(VerifyMacRequest) -> VerifyMacResponse = verify_mac;
    /// Decrypts data that was encrypted with a key version's public key.
    plaintext asymmetric_decrypt(AsymmetricDecryptRequest) -> AsymmetricDecryptResponse = asymmetric_decrypt;
    /// Encrypts multiple items with the key's primary version.
    batch batch_encrypt(BatchEncryptRequest) -> BatchEncryptResponse = batch_encrypt;
    /// Decrypts multiple ciphertexts of one key.
    plaintext_batch batch_decrypt(BatchDecryptRequest) -> BatchDecryptResponse = batch_decrypt;
    /// Generates multiple data keys.
    plaintext_batch batch_generate_data_keys(BatchGenerateDataKeysRequest) -> BatchGenerateDataKeysResponse
        = batch_generate_data_keys;
    /// Re-encrypts multiple ciphertexts of one key.
    batch batch_re_encrypt(BatchReEncryptRequest) -> BatchReEncryptResponse = batch_re_encrypt;
    /// Signs multiple messages or digests.
    batch batch_sign(BatchSignRequest) -> BatchSignResponse = batch_sign;
    /// Verifies multiple signatures of one key.
    batch batch_verify(BatchVerifyRequest) -> BatchVerifyResponse = batch_verify;
    /// Computes the MACs of multiple messages.
    batch batch_generate_macs(BatchGenerateMacsRequest) -> BatchGenerateMacsResponse = batch_generate_macs;
    /// Verifies multiple MACs of one key.
    batch batch_verify_macs(BatchVerifyMacsRequest) -> BatchVerifyMacsResponse = batch_verify_macs;
    /// Decrypts multiple ciphertexts of one key. Each may have been encrypted with the public key of a different
    /// version.
    plaintext_batch batch_asymmetric_decrypt(BatchAsymmetricDecryptRequest) -> BatchAsymmetricDecryptResponse
        = batch_asymmetric_decrypt;
    /// Generates up to 1,024 random bytes.
    checksummed generate_random(GenerateRandomRequest) -> GenerateRandomResponse = generate_random;
}
