// The interface between connections and credentials, and bearer tokens.

package chancery

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"

	"google.golang.org/grpc/metadata"
)

// credential authenticates the client to the nodes, and the nodes to the client.
type credential interface {
	// tlsConfig returns the current settings. A new pointer means that existing connections must be replaced.
	tlsConfig() *tls.Config
	// addHeaders adds the headers that authenticate one call.
	addHeaders(ctx context.Context) (context.Context, error)
	// awaitReplacement waits for a credential other than the rejected one, and reports whether there is one.
	awaitReplacement(ctx context.Context, rejected *tls.Config) bool
	close()
}

type bearerToken struct {
	token, file string
	tls         *tls.Config
}

func newBearerToken(config Config) (*bearerToken, error) {
	certificates, err := os.ReadFile(config.CAFile)
	if err != nil {
		return nil, invalidArgument("cannot read the CA file: %v", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(certificates) {
		return nil, invalidArgument("%s has no PEM certificate: save the output of `chancery ca root`", config.CAFile)
	}
	bearer := &bearerToken{config.Token, config.TokenFile, &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}}
	_, err = bearer.addHeaders(context.Background())
	return bearer, err
}

func (b *bearerToken) tlsConfig() *tls.Config {
	return b.tls
}

func (b *bearerToken) addHeaders(ctx context.Context) (context.Context, error) {
	token := b.token
	if b.file != "" {
		content, err := os.ReadFile(b.file)
		if err != nil {
			return nil, invalidArgument("cannot read the token file: %v", err)
		}
		token = string(content)
	}
	token = strings.TrimSpace(token)
	if token == "" || strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return nil, invalidArgument("the token is empty or malformed: use a JWT or `chancery auth token create`")
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token), nil
}

func (b *bearerToken) awaitReplacement(context.Context, *tls.Config) bool {
	return false
}

func (b *bearerToken) close() {}
