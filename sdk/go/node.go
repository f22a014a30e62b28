// The connection to one node.

package chancery

import (
	"crypto/tls"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
)

// reconnect replaces gRPC's default, which waits up to two minutes before it connects to a restarted server.
var reconnect = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: initialBackoff, Multiplier: 2, Jitter: 0.2, MaxDelay: maxBackoff},
	MinConnectTimeout: 10 * time.Second,
}

// windowBytes is the HTTP/2 flow control window. Without a fixed size, gRPC follows responses with pings that estimate
// the bandwidth, which doubles the round trips of a connection with one call at a time.
const windowBytes = 4 << 20

type node struct {
	address string

	mutex   sync.Mutex
	current *connection
	closed  bool
}

type connection struct {
	*grpc.ClientConn
	tls *tls.Config
	// The calls in flight, which may finish after the connection is replaced.
	calls sync.WaitGroup
}

// acquire returns a connection with the current credential. The caller must call calls.Done on it.
//
// A node accepts a connection only as long as the certificate from its handshake, so each renewal needs a new one.
func (n *node) acquire(credential credential) (*connection, error) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.closed {
		return nil, &Error{Code: codes.FailedPrecondition, Message: "the client is closed"}
	}
	if config := credential.tlsConfig(); n.current == nil || n.current.tls != config {
		// With passthrough, every connection attempt resolves the name again.
		channel, err := grpc.NewClient("passthrough:///"+n.address,
			grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithConnectParams(reconnect),
			grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes))
		if err != nil {
			return nil, invalidArgument("cannot use the address %q: %v", n.address, err)
		}
		n.retire()
		n.current = &connection{ClientConn: channel, tls: config}
	}
	n.current.calls.Add(1)
	return n.current, nil
}

// discard makes the next call open a new connection, unless this one has already been replaced.
func (n *node) discard(unresponsive *connection) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.current == unresponsive {
		n.retire()
	}
}

func (n *node) close() {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.closed = true
	n.retire()
}

// retire closes the current connection once its calls have finished. The caller holds the mutex.
func (n *node) retire() {
	if old := n.current; old != nil {
		n.current = nil
		go func() {
			old.calls.Wait()
			old.Close()
		}()
	}
}
