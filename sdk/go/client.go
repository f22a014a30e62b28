// Package chancery is the Go SDK for Chancery. It finds the process's credential, follows its renewals, fails over
// between nodes, and encrypts values and streams of any size in the same format as the other SDKs.
//
// Start with [New] and [Client.Encrypt], or with docs/sdk.md.
package chancery

import (
	"context"
	"time"

	"example.com/chancery/kmsv1"
)

// Client calls a Chancery cluster. It is safe for concurrent use, so create one and keep it.
type Client struct {
	cluster   *cluster
	namespace string
	// Nil unless Config.Cache is set.
	cache *keyCache
}

// New creates a client. With an agent, it waits up to five seconds for the process's SVID. It connects to a node only
// on the first call. The client outlives ctx.
func New(ctx context.Context, config Config) (*Client, error) {
	config, err := config.resolve()
	if err != nil {
		return nil, err
	}
	client := &Client{cluster: &cluster{timeout: config.Timeout}, namespace: config.Namespace}
	for _, address := range config.Addresses {
		client.cluster.nodes = append(client.cluster.nodes, &node{address: address})
	}
	if config.Cache != nil {
		if client.cache, err = newKeyCache(*config.Cache, time.Now); err != nil {
			return nil, err
		}
	}
	if config.hasToken() {
		client.cluster.credential, err = newBearerToken(config)
	} else {
		client.cluster.credential, err = newWorkloadIdentity(ctx, config)
	}
	if err != nil {
		return nil, err
	}
	return client, nil
}

// Crypto returns a client for any CryptoService method, with the same credential, failover and checksums. Its errors
// are of type [*Error]. A stream that fails after it has connected is not retried.
func (c *Client) Crypto() kmsv1.CryptoServiceClient {
	return kmsv1.NewCryptoServiceClient(c.cluster)
}

// ClearCache drops all cached data keys, so that a disabled key or a revoked role takes effect immediately.
func (c *Client) ClearCache() {
	if c.cache != nil {
		c.cache.clear()
	}
}

// Close disconnects from the agent, and from each node once its calls in flight have finished. It returns nil.
func (c *Client) Close() error {
	c.cluster.credential.close()
	for _, node := range c.cluster.nodes {
		node.close()
	}
	c.ClearCache()
	return nil
}
