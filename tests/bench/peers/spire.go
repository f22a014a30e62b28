// Starts a SPIRE server and calls it. The field numbers are those of github.com/spiffe/spire-api-sdk.

package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

const (
	spireAttestMethod      = "/spire.api.server.agent.v1.Agent/AttestAgent"
	spireCreateEntryMethod = "/spire.api.server.entry.v1.Entry/BatchCreateEntry"
	spireIssueMethod       = "/spire.api.server.svid.v1.SVID/BatchNewX509SVID"
)

// spireConfig is the smallest configuration that keeps its data across restarts, without the limit on signatures per
// address. Its arguments are the port and the data directory.
const spireConfig = `
server {
  bind_address = "127.0.0.1"
  bind_port = "%[1]s"
  socket_path = "%[2]s/api.sock"
  data_dir = "%[2]s"
  trust_domain = "example.org"
  ratelimit { signing = false }
}
plugins {
  DataStore "sql" {
    plugin_data {
      database_type = "sqlite3"
      connection_string = "%[2]s/datastore.sqlite3"
    }
  }
  KeyManager "disk" {
    plugin_data { keys_path = "%[2]s/keys.json" }
  }
  NodeAttestor "join_token" {
    plugin_data {}
  }
}
`

// spireAgentConfig has default settings. Its arguments are the server's port, the directory and the join token.
const spireAgentConfig = `
agent {
  server_address = "127.0.0.1"
  server_port = "%[1]s"
  socket_path = "%[2]s/api.sock"
  data_dir = "%[2]s"
  trust_domain = "example.org"
  trust_bundle_path = "spire.pem"
  join_token = "%[3]s"
}
plugins {
  KeyManager "disk" {
    plugin_data { directory = "%[2]s" }
  }
  NodeAttestor "join_token" {
    plugin_data {}
  }
  WorkloadAttestor "unix" {
    plugin_data {}
  }
}
`

type spireServer struct {
	node                  *process
	program, agentProgram string
	port, rootsPEM        string
	// control is the connection to the admin socket.
	control connection
	// tokens has each agent's join token, which is also the end of its SPIFFE ID.
	tokens map[string]string
	// agentIdentity authenticates the load generator as an agent.
	agentIdentity *tls.Config
}

func startSpire(work *workspace, program, agentProgram string) (*spireServer, error) {
	addresses, err := freeAddresses(1)
	if err != nil {
		return nil, err
	}
	s := &spireServer{program: program, agentProgram: agentProgram, tokens: map[string]string{}}
	_, s.port, _ = net.SplitHostPort(addresses[0])
	config := fmt.Appendf(nil, spireConfig, s.port, work.path("spire"))
	if err := os.WriteFile(work.path("spire.conf"), config, 0o600); err != nil {
		return nil, err
	}
	version, err := work.command(program, "--version").CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	// A build from source adds "-dev-" and its commit.
	release, _, _ := strings.Cut(strings.TrimSpace(string(version)), "-")
	socket := work.path("spire/api.sock")
	s.node, err = work.start("SPIRE "+release, work.command(program, "run", "-config", "spire.conf"), func() error {
		s.rootsPEM, err = work.run(program, "bundle", "show", "-socketPath", socket)
		return err
	})
	if err == nil {
		s.control, err = dialSocket(socket)
	}
	return s, err
}

func (s *spireServer) process() *process { return s.node }

func (s *spireServer) connect(c benchmarkCase) ([]connection, error) {
	return dialEach(c.callers, func() (connection, error) { return dialGRPC("127.0.0.1:"+s.port, s.agentIdentity) })
}

func (s *spireServer) itemsPerCall(c benchmarkCase) int {
	if c.renewsLikeAgent {
		return batchItems
	}
	return 1
}

func (s *spireServer) workload(c benchmarkCase) (workload, error) {
	csr, err := newCertificateRequest()
	// params {entry_id, csr}
	body := slices.Repeat(field(1, field(1, []byte(generatorAgent)), field(2, csr.der)), s.itemsPerCall(c))
	check := contains(generatorID, s.itemsPerCall(c))
	return workload{repeat(request{spireIssueMethod, body}), check, func(response []byte) (string, error) {
		// results.svid.cert_chain
		return csr.verify(findField(response, 1, 2, 1), s.rootsPEM)
	}}, err
}

func (s *spireServer) otherTenant() (connection, request) { panic("SPIRE has no tenants") }

func (s *spireServer) finishTurn() error { return nil }

func (s *spireServer) enrollGenerator(work *workspace) error {
	if s.agentIdentity != nil {
		return nil
	}
	token, err := s.joinToken(work, generatorAgent)
	if err != nil {
		return err
	}
	// The server's certificate has no host name to verify. The SVIDs that it issues are verified.
	conn, err := dialGRPC("127.0.0.1:"+s.port, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		return err
	}
	defer conn.Close()
	csr := must(newCertificateRequest())
	// params {data {type, payload}, params {csr}}. With a join token, the stream has one message in each direction.
	data := field(1, field(1, []byte("join_token")), field(2, []byte(token)))
	response, err := conn.call(request{spireAttestMethod, field(1, data, field(2, field(1, csr.der)))})
	if err != nil {
		return err
	}
	// result.svid.cert_chain
	identity := tls.Certificate{Certificate: [][]byte{findField(response, 1, 1, 1)}, PrivateKey: csr.key}
	s.agentIdentity = &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{identity}}
	if err := s.createEntry(generatorAgent, generatorAgent); err != nil {
		return err
	}
	// The server finds the entry only after it has reloaded its cache.
	agent := must(s.connect(benchmarkCase{callers: 1}))
	defer agent[0].Close()
	return work.retry(func() error {
		_, err := drive(agent, must(s.workload(benchmarkCase{})), 0, 1)
		return err
	})
}

func (s *spireServer) agentCommand(work *workspace) ([]string, string, error) {
	token, err := s.joinToken(work, hostAgent)
	config := fmt.Appendf(nil, spireAgentConfig, s.port, work.path("spire-agent"), token)
	err = errors.Join(err, os.WriteFile(work.path("spire-agent.conf"), config, 0o600),
		os.WriteFile(work.path("spire.pem"), []byte(s.rootsPEM), 0o600))
	return []string{s.agentProgram, "run", "-config", "spire-agent.conf"}, work.path("spire-agent/api.sock"), err
}

func (s *spireServer) joinToken(work *workspace, agent string) (token string, err error) {
	output, err := work.run(s.program, "token", "generate", "-socketPath", work.path("spire/api.sock"))
	if err == nil {
		_, err = fmt.Sscanf(output, "Token: %s", &token)
	}
	s.tokens[agent] = token
	return token, err
}

func (s *spireServer) createEntry(agent, name string) error {
	pair := func(number protowire.Number, first, second string) []byte {
		return field(number, field(1, []byte(first)), field(2, []byte(second)))
	}
	// entries {id, spiffe_id, parent_id, selectors, dns_names}
	body := field(1, field(1, []byte(name)), pair(2, "example.org", entryPath+name),
		pair(3, "example.org", "/spire/agent/join_token/"+s.tokens[agent]),
		pair(4, "unix", fmt.Sprint("uid:", os.Geteuid())), field(10, []byte(dnsName)))
	response, err := s.control.call(request{spireCreateEntryMethod, body})
	// results.status.message
	if message := string(findField(response, 1, 1, 2)); err == nil && message != "OK" {
		err = fmt.Errorf("%s: %s", spireCreateEntryMethod, message)
	}
	return err
}

// field encodes a protobuf field of bytes, or a message with the given fields.
func field(number protowire.Number, parts ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), slices.Concat(parts...))
}

// findField returns the first value at a path of field numbers, or nil if there is none.
func findField(message []byte, path ...protowire.Number) []byte {
	for len(path) > 0 {
		number, kind, length := protowire.ConsumeField(message)
		if length < 0 {
			return nil
		}
		if number == path[0] && kind == protowire.BytesType {
			message, _ = protowire.ConsumeBytes(message[protowire.SizeTag(number):])
			path = path[1:]
		} else {
			message = message[length:]
		}
	}
	return message
}
