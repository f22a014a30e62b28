import java.util.HexFormat;
import java.util.Map;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.services.kms.KmsClient;
import software.amazon.awssdk.services.kms.model.InvalidCiphertextException;

/**
 * Uses the AWS SDK for Java with its default configuration.
 *
 * <p>Usage: Client encrypt|decrypt KEY. It converts standard input to standard output.
 */
public class Client {
  public static void main(String[] arguments) {
    var pairs = Map.of("client", "java");
    var input = SdkBytes.fromInputStream(System.in);
    try (var kms = KmsClient.create()) {
      var key = kms.describeKey(r -> r.keyId(arguments[1])).keyMetadata().arn();
      if (arguments[0].equals("encrypt")) {
        var reply = kms.encrypt(r -> r.keyId(key).plaintext(input).encryptionContext(pairs));
        System.out.print(HexFormat.of().formatHex(reply.ciphertextBlob().asByteArray()));
        return;
      }
      var blob = SdkBytes.fromByteArray(HexFormat.of().parseHex(input.asUtf8String()));
      try {
        kms.decrypt(r -> r.ciphertextBlob(blob));
        throw new AssertionError("decrypted without the encryption context");
      } catch (InvalidCiphertextException expected) {
        var reply = kms.decrypt(r -> r.ciphertextBlob(blob).encryptionContext(pairs));
        System.out.print(reply.plaintext().asUtf8String());
      }
    }
  }
}
