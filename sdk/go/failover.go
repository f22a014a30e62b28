// Failover and retries. The decisions match those of the Rust SDK in sdk/rust/src/retry_policy.rs.

package chancery

import (
	"cmp"
	"context"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

const (
	initialBackoff = 50 * time.Millisecond
	maxBackoff     = time.Second
	// firstAttemptTimeout is how long a node that hangs delays a call. It doubles after each attempt that reaches it,
	// so that slow calls still complete.
	firstAttemptTimeout = 3 * time.Second
)

// cluster sends each call to the first node that can serve it.
type cluster struct {
	nodes      []*node
	credential credential
	timeout    time.Duration
	// The index of the node that responded last.
	preferred atomic.Int64
}

// attempt makes a call on one connection.
type attempt func(ctx context.Context, connection *connection) error

// call tries each node in turn, and repeats with backoff until the timeout. CryptoService has no mutations, so every
// call is safe to repeat.
func (c *cluster) call(ctx context.Context, send attempt) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	failures := make([]*Error, len(c.nodes))
	attemptTimeout := firstAttemptTimeout
	for round := 0; ; round++ {
		delay, first, inactive := retryDelay(round), int(c.preferred.Load()), 0
	nodes:
		for offset := range c.nodes {
			index := (first + offset) % len(c.nodes)
			presented := c.credential.tlsConfig()
			attemptCtx := ctx
			if round == 0 && offset < len(c.nodes)-1 {
				// A node that is draining or has no lease then refuses the call instead of serving it or waiting.
				attemptCtx = metadata.AppendToOutgoingContext(ctx, "x-chancery-failover", "1")
			}
			failure := c.try(attemptCtx, c.nodes[index], attemptTimeout, send)
			if failure == nil {
				c.preferred.Store(int64(index))
				return nil
			}
			if failure.Code == codes.DeadlineExceeded {
				// Otherwise, callers with deadlines shorter than an attempt would never leave a node that hangs.
				c.preferred.CompareAndSwap(int64(index), int64((index+1)%len(c.nodes)))
				attemptTimeout = min(2*attemptTimeout, c.timeout)
			}
			if ctx.Err() != nil || !time.Now().Before(deadline) {
				failures[index] = cmp.Or(failures[index], failure)
				return c.giveUp(failures, cmp.Or(ctx.Err(), context.DeadlineExceeded))
			}
			failures[index] = failure
			delay = max(delay, failure.retryAfter)
			switch {
			case failure.Reason == ReasonCredentialRejected && c.credential.awaitReplacement(ctx, presented):
				break nodes
			case failure.Reason == ReasonRateLimited:
				// Wait for the same node, instead of loading the others.
				c.preferred.Store(int64(index))
				if time.Until(deadline) < delay {
					return failure
				}
				break nodes
			case failure.Reason == ReasonSealed || failure.Reason == "NOT_INITIALIZED":
				if inactive++; inactive == len(c.nodes) {
					return failure
				}
			case !isTransient(failure):
				return failure
			}
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return c.giveUp(failures, ctx.Err())
		}
	}
}

func (c *cluster) try(ctx context.Context, node *node, timeout time.Duration, send attempt) *Error {
	connection, err := node.acquire(c.credential)
	if err != nil {
		return toError(err)
	}
	defer connection.calls.Done()
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err = send(limited, connection); err == nil {
		return nil
	}
	failure := toError(err)
	if failure.Code == codes.DeadlineExceeded && ctx.Err() == nil {
		// The network may have dropped the connection silently, or a load balancer may choose another node.
		node.discard(connection)
	}
	return failure
}

// giveUp describes the last failure of each node. The reason is that of a node that gave one.
func (c *cluster) giveUp(failures []*Error, cause error) *Error {
	result := toError(cause)
	var details []string
	for index, failure := range failures {
		if failure != nil {
			details = append(details, c.nodes[index].address+": "+failure.Message)
			if failure.Reason != "" {
				result.Reason, result.Code = failure.Reason, failure.Code
			}
		}
	}
	result.Message = "no node served the call: " + strings.Join(details, "; ")
	return result
}

// isTransient reports whether another node, or the same one later, may succeed.
func isTransient(failure *Error) bool {
	switch failure.Reason {
	case "NODE_NOT_READY", "NO_QUORUM", "NO_AUTHORITY", "AUDIT_UNAVAILABLE", "DRAINING", "REMOVED", "CONFLICT",
		"PROPAGATION_PENDING", "PROTECTION_PENDING", "DISK_FULL", reasonChecksumMismatch:
		return true
	case "":
		// The failure came from the transport.
		switch failure.Code {
		case codes.Unavailable, codes.Unknown, codes.Canceled, codes.DeadlineExceeded, codes.Aborted, codes.Internal:
			return true
		}
	}
	return false
}

// retryDelay doubles from 50 ms to 1 s, scaled to 50-100% so that clients do not retry in lockstep.
func retryDelay(round int) time.Duration {
	full := min(initialBackoff<<min(round, 8), maxBackoff)
	return full/2 + rand.N(full/2)
}
