import chancery.kms.v1.Crypto.DecryptRequest;
import chancery.kms.v1.Crypto.EncryptRequest;
import chancery.kms.v1.CryptoServiceGrpc;
import chancery.kms.v1.CryptoServiceGrpc.CryptoServiceBlockingStub;
import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.TlsChannelCredentials;
import io.spiffe.provider.SpiffeKeyManager;
import io.spiffe.provider.SpiffeSslContextFactory;
import io.spiffe.provider.SpiffeSslContextFactory.SslContextOptions;
import io.spiffe.provider.SpiffeTrustManager;
import io.spiffe.spiffeid.SpiffeId;
import io.spiffe.svid.jwtsvid.JwtSvid;
import io.spiffe.workloadapi.DefaultJwtSource;
import io.spiffe.workloadapi.DefaultX509Source;
import io.spiffe.workloadapi.JwtSource;
import io.spiffe.workloadapi.X509Source;
import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLServerSocket;

/**
 * A java-spiffe workload for the acceptance suites.
 *
 * <p>It reads one command per line from standard input and prints one line in reply, "ok RESULT" or "error MESSAGE".
 * The commands are listed in harness/workload.py.
 */
public final class Workload {
    private final X509Source x509;
    private final JwtSource jwt;

    private Workload() throws Exception {
        x509 = DefaultX509Source.newSource();
        jwt = DefaultJwtSource.newSource();
    }

    public static void main(String[] arguments) throws Exception {
        Workload workload = new Workload();
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try {
                System.out.println("ok " + workload.execute(lines.nextLine().split(" ")));
            } catch (Exception error) {
                StringBuilder reply = new StringBuilder("error");
                for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                    reply.append(' ').append(cause);
                }
                System.out.println(reply.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    private String execute(String[] command) throws Exception {
        return switch (command[0]) {
            case "certificate" -> Base64.getEncoder().encodeToString(x509.getX509Svid().getLeaf().getEncoded());
            case "fetch-jwt" -> jwt.fetchJwtSvid(command[1]).getToken();
            case "validate-jwt" -> JwtSvid.parseAndValidate(command[2], jwt, Set.of(command[1])).getSpiffeId().toString();
            case "listen" -> listen(command[1]);
            case "dial" -> dial(command[1], command[2]);
            case "encrypt" -> call(command[1], command[2], api -> api.encrypt(
                    EncryptRequest.newBuilder().setName(command[3]).setPlaintext(decode(command[4])).build())
                    .getCiphertext());
            case "decrypt" -> call(command[1], command[2], api -> api.decrypt(
                    DecryptRequest.newBuilder().setParent(command[3]).setCiphertext(decode(command[4])).build())
                    .getPlaintext());
            default -> throw new IllegalArgumentException("unknown command " + command[0]);
        };
    }

    private String listen(String clientId) throws Exception {
        SSLServerSocket listener = (SSLServerSocket)
                context(clientId).getServerSocketFactory().createServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
        listener.setNeedClientAuth(true);
        new Thread(() -> {
            while (true) {
                try (Socket connection = listener.accept()) {
                    connection.getOutputStream().write("hello".getBytes(StandardCharsets.UTF_8));
                } catch (IOException error) {
                    error.printStackTrace();
                }
            }
        }).start();
        return "127.0.0.1:" + listener.getLocalPort();
    }

    private String dial(String address, String serverId) throws Exception {
        String[] parts = address.split(":");
        try (Socket connection = context(serverId).getSocketFactory().createSocket(parts[0], Integer.parseInt(parts[1]))) {
            return new String(connection.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    private SSLContext context(String peerId) throws Exception {
        return SpiffeSslContextFactory.getSslContext(SslContextOptions.builder()
                .sslProtocol("TLSv1.3")
                .x509Source(x509)
                .acceptedSpiffeIdsSupplier(() -> Set.of(SpiffeId.parse(peerId)))
                .build());
    }

    /** Calls CryptoService on a new connection. */
    private String call(String address, String serverId, Function<CryptoServiceBlockingStub, ByteString> method) {
        ChannelCredentials credentials = TlsChannelCredentials.newBuilder()
                .keyManager(new SpiffeKeyManager(x509))
                .trustManager(new SpiffeTrustManager(x509, () -> Set.of(SpiffeId.parse(serverId))))
                .build();
        ManagedChannel channel = Grpc.newChannelBuilder(address, credentials)
                .overrideAuthority("spiffe.chancery.internal")
                .build();
        try {
            var api = CryptoServiceGrpc.newBlockingStub(channel).withDeadlineAfter(30, TimeUnit.SECONDS);
            return Base64.getEncoder().encodeToString(method.apply(api).toByteArray());
        } finally {
            channel.shutdownNow();
        }
    }

    private static ByteString decode(String base64) {
        return ByteString.copyFrom(Base64.getDecoder().decode(base64));
    }
}
