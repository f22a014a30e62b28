// The settings of a client, and their defaults from the environment.

package chancery

import (
	"cmp"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	defaultPort    = "7443"
	defaultSocket  = "/run/chancery/agent.sock"
	defaultTimeout = 30 * time.Second
)

// Config holds the settings of a [Client]. Empty fields are read from the environment, so the zero value is usually
// enough.
//
// The credential is one of Token, TokenFile and AgentSocket. If none is set, it is CHANCERY_TOKEN or
// CHANCERY_TOKEN_FILE, or else the agent at SPIFFE_ENDPOINT_SOCKET, or else the agent at /run/chancery/agent.sock.
type Config struct {
	// Addresses lists every node as host:port, where the port defaults to 7443. Default: CHANCERY_ADDR, which is
	// comma-separated.
	Addresses []string
	// Namespace is the namespace of the keys. Default: CHANCERY_NAMESPACE, or else "default".
	Namespace string

	// Token is a bearer token that never changes.
	Token string
	// TokenFile names a file with a bearer token. It is read for every call, so replace it atomically.
	TokenFile string
	// CAFile names the output of `chancery ca root`, which verifies the nodes. A token requires it. With an agent, the
	// trust domain's bundle verifies the nodes instead. Default: CHANCERY_CACERT.
	CAFile string

	// AgentSocket is the address of the Workload API: unix:///path or /path.
	AgentSocket string
	// SPIFFEID selects one of the process's SVIDs. Default: the first one that the agent returns.
	SPIFFEID string

	// Timeout limits each call to the cluster, including its retries. Default: 30 seconds.
	Timeout time.Duration
	// Cache enables the data key cache. Use &CacheLimits{} for the default limits.
	Cache *CacheLimits
}

// resolve fills in the defaults and validates the result.
func (c Config) resolve() (Config, error) {
	explicitCAFile := c.CAFile != ""
	if c.Token+c.TokenFile+c.AgentSocket+c.SPIFFEID == "" {
		c.Token, c.TokenFile = os.Getenv("CHANCERY_TOKEN"), os.Getenv("CHANCERY_TOKEN_FILE")
	}
	c.CAFile = cmp.Or(c.CAFile, os.Getenv("CHANCERY_CACERT"))
	c.Namespace = cmp.Or(c.Namespace, os.Getenv("CHANCERY_NAMESPACE"), "default")
	c.Timeout = cmp.Or(c.Timeout, defaultTimeout)
	switch {
	case c.Token != "" && c.TokenFile != "":
		return c, invalidArgument("both a token and a token file are set: remove one")
	case c.hasToken() && c.AgentSocket+c.SPIFFEID != "":
		return c, invalidArgument("AgentSocket and SPIFFEID cannot be used with a token: remove one of them")
	case c.hasToken() && c.CAFile == "":
		return c, invalidArgument("a token needs a CA file: set CHANCERY_CACERT to the output of `chancery ca root`")
	case !c.hasToken() && explicitCAFile:
		return c, invalidArgument("CAFile is used only with a token: set a token, or remove CAFile")
	case c.Timeout < 0:
		return c, invalidArgument("Timeout is negative: use zero for the default")
	}
	c.AgentSocket = cmp.Or(c.AgentSocket, os.Getenv("SPIFFE_ENDPOINT_SOCKET"), defaultSocket)
	if strings.HasPrefix(c.AgentSocket, "/") {
		c.AgentSocket = "unix://" + c.AgentSocket
	}

	c.Addresses = slices.Clone(c.Addresses)
	if len(c.Addresses) == 0 {
		c.Addresses = strings.Fields(strings.ReplaceAll(os.Getenv("CHANCERY_ADDR"), ",", " "))
	}
	if len(c.Addresses) == 0 {
		return c, invalidArgument("no node address is configured: set CHANCERY_ADDR or Config.Addresses")
	}
	for i, address := range c.Addresses {
		if !strings.Contains(address, ":") || strings.HasSuffix(address, "]") {
			c.Addresses[i] += ":" + defaultPort
		}
		host, port, _ := net.SplitHostPort(c.Addresses[i])
		if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 || host == "" {
			return c, invalidArgument("%q is not a valid address: use host:port, such as 127.0.0.1:7443", address)
		}
	}
	return c, nil
}

func (c Config) hasToken() bool {
	return c.Token != "" || c.TokenFile != ""
}
