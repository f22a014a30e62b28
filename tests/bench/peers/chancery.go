// Starts a one-node Chancery cluster with a file seal and otherwise default settings, and connects to it.

package main

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

type chanceryServer struct {
	node    *process
	program string
	address string
	schema  schema
	// rootsPEM has the API root, the trust bundle and the certificate issuer.
	rootsPEM string
	// identity and token authenticate the operator whose calls are measured.
	identity *tls.Config
	token    string
	// control is that operator's connection for calls that are not measured.
	control connection
	// vaultClient calls the node's Vault listener with that operator's token.
	vaultClient *vaultServer
	// agentIdentity authenticates the load generator as an agent.
	agentIdentity *tls.Config

	otherConnection connection
	otherRequest    request
}

// chancerySetup is the admin's commands. Each tenant has an operator with roles in its namespace only.
var chancerySetup = []string{
	"init --data-dir chancery --trust-domain example.org --dangerous-unencrypted-key",
	"namespace update default --max-keys 1000000 --dns-suffix " + dnsSuffix,
	// A certificate counts as an RSA operation, of which a caller may request only 2,000 a second.
	"namespace update default --limit principal_rsa_operations_per_second=unlimited " +
		"--limit namespace_rsa_operations_per_second=unlimited",
	// A key named aes would take the name transit/aes.
	"key create gcm",
	"key create p256 --algorithm ecdsa-p256-sha-256",
	"cluster mount create transit",
	"key create transit-aes --algorithm vault-aes-256-gcm --vault-name transit/aes",
	"ca issuer create bench --subject CN=bench --self-signed",
	"ca profile create stored --issuer bench --dns-suffix " + dnsSuffix,
	"ca profile create unstored --issuer bench --skip-inventory --dns-suffix " + dnsSuffix,
	"auth operator enroll app --public-key-file app.pub --role key-user --namespace default",
	"role grant operators/app key-admin --namespace default",
	"role grant operators/app entry-admin --namespace default",
	"role grant operators/app certificate-requester --namespace default",
	"namespace create other",
	"key create aes --namespace other",
	"auth operator enroll other --public-key-file other.pub --role key-user --namespace other",
}

func startChancery(work *workspace, program, descriptorsPath string) (*chanceryServer, error) {
	schema, err := loadSchema(descriptorsPath)
	if err != nil {
		return nil, err
	}
	addresses, err := freeAddresses(4)
	if err != nil {
		return nil, err
	}
	version, err := work.run(program, "--version")
	if err != nil {
		return nil, err
	}
	s := &chanceryServer{program: program, address: addresses[0], schema: schema,
		vaultClient: &vaultServer{address: addresses[3]}}
	command := work.serverCommand(program, "server", "--data-dir", "chancery", "--seal", "file",
		"--api-listen", addresses[0], "--peer-listen", addresses[1], "--health-listen", addresses[2],
		"--vault-listen", addresses[3])
	s.node, err = work.start(strings.Replace(version, "chancery", "Chancery", 1), command, func() error {
		_, err := os.Stat(work.path("chancery/admin.sock"))
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := s.configure(work, program); err != nil {
		return nil, err
	}
	return s, s.authenticate(work)
}

func (s *chanceryServer) configure(work *workspace, program string) error {
	cli := func(credentials, command string) (string, error) {
		return work.run(program, append(strings.Fields(command), "--credentials", credentials)...)
	}
	for _, operator := range []string{"app", "other"} {
		publicKey, err := cli(operator, "auth operator key create --dangerous-unencrypted-key")
		if err != nil {
			return err
		}
		if err := os.WriteFile(work.path(operator+".pub"), []byte(publicKey), 0o600); err != nil {
			return err
		}
	}
	for _, command := range chancerySetup {
		if _, err := cli("admin", command); err != nil {
			return err
		}
	}
	// The node creates its authority shortly after `init`.
	err := work.retry(func() error {
		status, err := cli("admin", "ca status -o json")
		if err == nil && !strings.Contains(status, "ACTIVE") {
			return errors.New("no authority is active")
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, command := range []string{"ca root", "ca bundle show --format pem", "ca issuer chain bench"} {
		roots, err := cli("admin", command)
		if err != nil {
			return err
		}
		s.rootsPEM += roots + "\n"
	}
	return nil
}

// authenticate connects both operators, and gets the bearer token.
func (s *chanceryServer) authenticate(work *workspace) (err error) {
	if s.identity, s.control, err = s.connectOperator(work.path("app")); err != nil {
		return err
	}
	if _, s.otherConnection, err = s.connectOperator(work.path("other")); err != nil {
		return err
	}
	fields := object{"name": "namespaces/other/keys/aes", "plaintext": plaintext}
	s.otherRequest = s.schema.request(encryptMethod, fields)
	return work.retry(func() error {
		response, err := s.call(createTokenMethod, object{"ttl": "3600s"})
		if err != nil {
			return err
		}
		s.token, s.vaultClient.tls = response.Token, &tls.Config{RootCAs: s.identity.RootCAs}
		return nil
	})
}

func (s *chanceryServer) connectOperator(credentialsDir string) (*tls.Config, connection, error) {
	keyPEM, err := os.ReadFile(credentialsDir + "/operator.key")
	if err != nil {
		return nil, nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(fromPEM(string(keyPEM)))
	if err != nil {
		return nil, nil, err
	}
	return s.connectKey(key.(crypto.Signer))
}

func (s *chanceryServer) connectKey(key crypto.Signer) (*tls.Config, connection, error) {
	// The node identifies an operator or an agent by the public key alone.
	certificate, err := selfSign(key)
	if err != nil {
		return nil, nil, err
	}
	config := &tls.Config{
		RootCAs:      certificatePool(s.rootsPEM),
		Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: key}},
	}
	conn, err := dialGRPC(s.address, config)
	return config, conn, err
}

func (s *chanceryServer) process() *process { return s.node }

func (s *chanceryServer) connect(c benchmarkCase) ([]connection, error) {
	if c.operation == issueSVID {
		agents, err := dialEach(c.callers, func() (connection, error) { return dialGRPC(s.address, s.agentIdentity) })
		if c.renewsLikeAgent {
			agents = slices.Repeat(agents, agentCallsInFlight)
		}
		return agents, err
	}
	switch c.protocol {
	case httpJSON:
		config := &tls.Config{RootCAs: s.identity.RootCAs}
		return dialEach(c.callers, func() (connection, error) {
			return dialHTTP(s.address, config, "Authorization: Bearer "+s.token)
		})
	case vaultAPI:
		return s.vaultClient.connect(c)
	case sharedGRPC:
		conn, err := dialGRPC(s.address, s.identity)
		return slices.Repeat([]connection{conn}, c.callers), err
	default:
		return dialEach(c.callers, func() (connection, error) { return dialGRPC(s.address, s.identity) })
	}
}

func (s *chanceryServer) otherTenant() (connection, request) {
	return s.otherConnection, s.otherRequest
}

func (s *chanceryServer) finishTurn() error { return nil }

func (s *chanceryServer) enrollGenerator(work *workspace) error {
	if s.agentIdentity != nil {
		return nil
	}
	token, err := s.joinToken(work, generatorAgent)
	if err != nil {
		return err
	}
	var conn connection
	if s.agentIdentity, conn, err = s.connectKey(must(newCertificateRequest()).key); err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.call(s.schema.request(redeemTokenMethod, object{"token": token})); err != nil {
		return err
	}
	return s.createEntry(generatorAgent, generatorAgent)
}

func (s *chanceryServer) agentCommand(work *workspace) ([]string, string, error) {
	token, err := s.joinToken(work, hostAgent)
	if err == nil {
		err = os.WriteFile(work.path("agent.token"), []byte(token), 0o600)
	}
	socket := work.path("agent.sock")
	command := []string{s.program, "agent", "run", "--data-dir", "agent", "--socket", socket, "--join", "agent.token"}
	return command, socket, err
}

func (s *chanceryServer) joinToken(work *workspace, agent string) (string, error) {
	return work.run(s.program, "cluster", "token", "create", "--for=agent", "--agent", agent, "--credentials", "admin")
}

func (s *chanceryServer) createEntry(agent, name string) error {
	entry := object{"path": entryPath + name, "parent_agent": "agents/" + agent, "dns_names": []string{dnsName},
		"selectors": []string{fmt.Sprint("unix:uid:", os.Geteuid())}}
	_, err := s.call(createEntryMethod, object{"parent": namespace, "entry_id": name, "entry": entry})
	return err
}
