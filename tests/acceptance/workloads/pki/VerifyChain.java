// Verifies certificates and CRLs with Java's PKIX validator. The directories are those of check_company_pki.py.
//
// usage: java VerifyChain.java UNIX_TIME DIRECTORY...

import java.nio.file.Files;
import java.nio.file.Path;
import java.security.cert.*;
import java.util.*;

public class VerifyChain {
    public static void main(String[] arguments) throws Exception {
        var factory = CertificateFactory.getInstance("X.509");
        var validator = CertPathValidator.getInstance("PKIX");
        for (var dir : Arrays.copyOfRange(arguments, 1, arguments.length)) {
            var chain = List.copyOf(factory.generateCertificates(Files.newInputStream(Path.of(dir, "chain.pem"))));
            var crl = factory.generateCRL(Files.newInputStream(Path.of(dir, "full.crl")));
            var store = CertStore.getInstance("Collection", new CollectionCertStoreParameters(List.of(crl)));
            for (var name : List.of("valid.pem", "revoked.pem")) {
                var path = new ArrayList<Certificate>(chain.subList(0, chain.size() - 1));
                path.add(0, factory.generateCertificate(Files.newInputStream(Path.of(dir, name))));
                var parameters = trust(chain.get(chain.size() - 1), arguments[0]);
                parameters.setRevocationEnabled(false);
                validator.validate(factory.generateCertPath(path), parameters);

                // Only the issuer has a CRL, so it is the trust anchor for the revocation check.
                parameters = trust(chain.get(0), arguments[0]);
                parameters.addCertStore(store);
                var revoked = false;
                try {
                    validator.validate(factory.generateCertPath(path.subList(0, 1)), parameters);
                } catch (CertPathValidatorException error) {
                    if (error.getReason() != CertPathValidatorException.BasicReason.REVOKED) throw error;
                    revoked = true;
                }
                if (revoked != name.equals("revoked.pem")) throw new AssertionError(dir + "/" + name + ": " + revoked);
            }
        }
    }

    static PKIXParameters trust(Certificate anchor, String unixTime) throws Exception {
        var parameters = new PKIXParameters(Set.of(new TrustAnchor((X509Certificate) anchor, null)));
        parameters.setDate(new Date(Long.parseLong(unixTime) * 1000));
        return parameters;
    }
}
