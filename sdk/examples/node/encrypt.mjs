// Encrypts and decrypts one field through the AWS KMS API. To run it, follow docs/start/encrypt.md.

import { KMS } from "@aws-sdk/client-kms";

const kms = new KMS();
const card = Buffer.from("4111 1111 1111 1111");
const EncryptionContext = { tenant: "acme" };
const { CiphertextBlob } = await kms.encrypt({ KeyId: "orders", Plaintext: card, EncryptionContext });
const { Plaintext } = await kms.decrypt({ CiphertextBlob, EncryptionContext });
console.log(Buffer.from(Plaintext).toString());
