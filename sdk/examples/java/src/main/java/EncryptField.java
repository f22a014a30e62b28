import chancery.kms.v1.Crypto.DecryptRequest;
import chancery.kms.v1.Crypto.EncryptRequest;
import chancery.kms.v1.CryptoServiceGrpc;
import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.TlsChannelCredentials;
import io.spiffe.provider.SpiffeKeyManager;
import io.spiffe.provider.SpiffeTrustManager;
import io.spiffe.spiffeid.SpiffeId;
import io.spiffe.workloadapi.DefaultX509Source;
import io.spiffe.workloadapi.X509Source;
import java.util.Base64;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/** Encrypts and decrypts a field, authenticated by this process's SVID. See README.md. */
public final class EncryptField {
    public static void main(String[] arguments) throws Exception {
        if (arguments.length != 3 || !arguments[1].contains("/keys/")) {
            System.err.println("usage: EncryptField HOST:PORT namespaces/NAMESPACE/keys/KEY TEXT");
            System.exit(2);
        }
        String key = arguments[1];
        String namespace = key.substring(0, key.indexOf("/keys/"));
        // The context is not stored in the ciphertext, and decryption needs the same pairs.
        Map<String, String> context = Map.of("table", "customers");

        // Reads SPIFFE_ENDPOINT_SOCKET.
        try (X509Source source = DefaultX509Source.newSource()) {
            ManagedChannel channel = connect(arguments[0], source);
            try {
                var crypto = CryptoServiceGrpc.newBlockingStub(channel).withDeadlineAfter(30, TimeUnit.SECONDS);
                ByteString ciphertext = crypto.encrypt(EncryptRequest.newBuilder()
                        .setName(key)
                        .setPlaintext(ByteString.copyFromUtf8(arguments[2]))
                        .putAllContext(context)
                        .build()).getCiphertext();
                ByteString plaintext = crypto.decrypt(DecryptRequest.newBuilder()
                        .setParent(namespace)
                        .setCiphertext(ciphertext)
                        .putAllContext(context)
                        .build()).getPlaintext();
                System.out.println(Base64.getEncoder().encodeToString(ciphertext.toByteArray()));
                System.out.println(plaintext.toStringUtf8());
            } finally {
                channel.shutdownNow();
            }
        }
    }

    /** Presents the SVID, and accepts only a Chancery node of the same trust domain. */
    private static ManagedChannel connect(String address, X509Source source) {
        var trustDomain = source.getX509Svid().getSpiffeId().getTrustDomain();
        SpiffeId node = SpiffeId.fromSegments(trustDomain, "chancery", "server");
        ChannelCredentials credentials = TlsChannelCredentials.newBuilder()
                .keyManager(new SpiffeKeyManager(source))
                .trustManager(new SpiffeTrustManager(source, () -> Set.of(node)))
                .build();
        // This server name makes the node present its SVID. It does not have to resolve.
        return Grpc.newChannelBuilder(address, credentials).overrideAuthority("spiffe.chancery.internal").build();
    }
}
