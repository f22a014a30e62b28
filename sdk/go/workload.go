// Authentication with an X.509-SVID from the Workload API.

package chancery

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// serverName makes a node present its SVID (docs/operate/api-tls.md).
	serverName = "spiffe.chancery.internal"
	// firstSVIDTimeout allows for an agent that is starting, or that has not yet received a new entry.
	firstSVIDTimeout = 5 * time.Second
	// replacementTimeout is how long a call waits for the agent to replace an SVID that a node rejected.
	replacementTimeout = 10 * time.Second
)

// workloadIdentity follows the SVIDs of one SPIFFE ID. While the agent is down, it keeps the last one.
type workloadIdentity struct {
	stop func()

	mutex sync.Mutex
	// The SPIFFE ID, which is empty until the agent reports the default one.
	id     string
	svid   *x509svid.SVID
	bundle *x509bundle.Bundle
	tls    *tls.Config
	// The agent's last error, or nil if an SVID has arrived since.
	err error
	// Closed and replaced whenever the fields above change.
	changed chan struct{}
}

func newWorkloadIdentity(ctx context.Context, config Config) (*workloadIdentity, error) {
	agent, err := workloadapi.New(ctx, workloadapi.WithAddr(config.AgentSocket),
		workloadapi.WithBackoffStrategy(&agentBackoff{}),
		workloadapi.WithDialOptions(grpc.WithConnectParams(reconnect)))
	if err != nil {
		return nil, invalidArgument("cannot use the agent address %q: %v", config.AgentSocket, err)
	}
	watching, cancel := context.WithCancel(context.Background())
	identity := &workloadIdentity{id: config.SPIFFEID, changed: make(chan struct{})}
	identity.stop = func() {
		cancel()
		agent.Close()
	}
	go agent.WatchX509Context(watching, identity)

	if !identity.await(ctx, firstSVIDTimeout, func() bool { return identity.tls != nil }) {
		identity.mutex.Lock()
		cause := identity.err
		identity.mutex.Unlock()
		identity.stop()
		if cause == nil {
			cause = context.DeadlineExceeded
		}
		message := fmt.Sprintf("no SVID from the agent at %s: %s: check `chancery agent svid fetch`, or set CHANCERY_TOKEN",
			config.AgentSocket, status.Convert(cause).Message())
		return nil, &Error{Code: codes.Unauthenticated, Message: message, cause: cause}
	}
	return identity, nil
}

func (w *workloadIdentity) OnX509ContextUpdate(update *workloadapi.X509Context) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.err = w.apply(update)
	w.notify()
}

func (w *workloadIdentity) OnX509ContextWatchError(err error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.err = err
	w.notify()
}

func (w *workloadIdentity) apply(update *workloadapi.X509Context) error {
	index := slices.IndexFunc(update.SVIDs, func(s *x509svid.SVID) bool { return w.id == "" || w.id == s.ID.String() })
	if index < 0 {
		return status.Errorf(codes.PermissionDenied, "this process has no SVID for %s", w.id)
	}
	svid := update.SVIDs[index]
	// Only the trust domain's own bundle verifies a node, never a federated one.
	bundle, err := update.Bundles.GetX509BundleForTrustDomain(svid.ID.TrustDomain())
	if err != nil {
		return err
	}
	bundle = x509bundle.FromX509Authorities(bundle.TrustDomain(), slices.DeleteFunc(bundle.X509Authorities(), isExternal))
	server, err := spiffeid.FromPath(svid.ID.TrustDomain(), "/chancery/server")
	if err != nil {
		return err
	}
	if w.svid == nil || !w.svid.Certificates[0].Equal(svid.Certificates[0]) || !w.bundle.Equal(bundle) {
		w.id, w.svid, w.bundle = svid.ID.String(), svid, bundle
		w.tls = tlsconfig.MTLSClientConfig(svid, bundle, tlsconfig.AuthorizeID(server))
		w.tls.ServerName, w.tls.MinVersion = serverName, tls.VersionTLS13
	}
	return nil
}

// isExternal reports whether a root is another issuer's, which must not be able to impersonate a node. Only the
// cluster's own roots can contain the name attribute O=Chancery (docs/spec/identities.md §15).
func isExternal(root *x509.Certificate) bool {
	return !bytes.Contains(root.Raw, []byte("\x06\x03\x55\x04\x0a\x0c\x08Chancery"))
}

func (w *workloadIdentity) notify() {
	close(w.changed)
	w.changed = make(chan struct{})
}

// await reports whether condition, which runs under the mutex, became true in time.
func (w *workloadIdentity) await(ctx context.Context, timeout time.Duration, condition func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		w.mutex.Lock()
		done, changed := condition(), w.changed
		w.mutex.Unlock()
		if done {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

func (w *workloadIdentity) tlsConfig() *tls.Config {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.tls
}

func (w *workloadIdentity) addHeaders(ctx context.Context) (context.Context, error) {
	return ctx, nil
}

// Nodes reject the SVIDs of a tainted authority before the agent has replaced them. No replacement is coming if the
// agent refuses this process, for example after a quarantine.
func (w *workloadIdentity) awaitReplacement(ctx context.Context, rejected *tls.Config) bool {
	w.await(ctx, replacementTimeout, func() bool {
		return w.tls != rejected || status.Code(w.err) == codes.PermissionDenied
	})
	return w.tlsConfig() != rejected
}

func (w *workloadIdentity) close() {
	w.stop()
}

// agentBackoff replaces go-spiffe's default, which waits up to 30 seconds and so could let a short-lived SVID expire.
type agentBackoff struct{ failures int }

func (*agentBackoff) NewBackoff() workloadapi.Backoff {
	return &agentBackoff{}
}

func (b *agentBackoff) Next() time.Duration {
	b.failures++
	return retryDelay(b.failures)
}

func (b *agentBackoff) Reset() {
	b.failures = 0
}
