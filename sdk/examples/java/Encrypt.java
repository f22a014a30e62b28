import java.util.Map;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.services.kms.KmsClient;

/** Encrypts and decrypts one field through the AWS KMS API. To run it, follow docs/start/encrypt.md. */
public class Encrypt {
    public static void main(String[] arguments) {
        try (var kms = KmsClient.create()) {
            var card = SdkBytes.fromUtf8String("4111 1111 1111 1111");
            var context = Map.of("tenant", "acme");
            var encrypted = kms.encrypt(r -> r.keyId("orders").plaintext(card).encryptionContext(context));
            var decrypted = kms.decrypt(r -> r.ciphertextBlob(encrypted.ciphertextBlob()).encryptionContext(context));
            System.out.println(decrypted.plaintext().asUtf8String());
        }
    }
}
