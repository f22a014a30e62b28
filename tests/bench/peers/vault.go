// Starts a one-node Vault with Raft storage and the transit and PKI engines, and connects to it.

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
)

// vaultConfig turns off the background work that the cases do not need. Its arguments are the two addresses.
const vaultConfig = `
api_addr = "https://%[1]s"
cluster_addr = "https://%[2]s"
disable_mlock = true
log_level = "warn"
storage "raft" {
  path = "."
  node_id = "one"
  performance_multiplier = 1
}
listener "tcp" {
  address = "%[1]s"
  cluster_address = "%[2]s"
  tls_cert_file = "tls.pem"
  tls_key_file = "tls.key"
  tls_min_version = "tls13"
  http_idle_timeout = "1h"
}
telemetry {
  prometheus_retention_time = "0s"
  usage_gauge_period = "none"
  disable_hostname = true
}
reporting {
  disable_product_usage_reporting = true
  license { enabled = false }
}
`

const vaultPolicy = `
path "transit/*" { capabilities = ["create", "update", "read"] }
path "pki/sign/*" { capabilities = ["update"] }
`

type vaultServer struct {
	node    *process
	address string
	tls     *tls.Config
	token   string
	// control is the connection for calls that are not measured.
	control connection
	// rootPEM is the PKI engine's CA.
	rootPEM string
	// auditPath is the file of the audit device, or "" if there is none.
	auditPath       string
	otherConnection connection
}

// vaultResponse has the fields that this program reads from any response.
type vaultResponse struct {
	Keys      []string
	RootToken string `json:"root_token"`
	Auth      struct {
		ClientToken string `json:"client_token"`
	}
	Data struct {
		Name, Ciphertext, Signature, Certificate string
		Plaintext                                []byte
		Keys                                     map[string]json.RawMessage
		BatchResults                             []struct{ Ciphertext string } `json:"batch_results"`
	}
}

func startVault(work *workspace, program string, audited bool) (*vaultServer, error) {
	dir, err := os.MkdirTemp(work.dir, "vault-")
	if err != nil {
		return nil, err
	}
	addresses, err := freeAddresses(2)
	if err != nil {
		return nil, err
	}
	s := &vaultServer{address: addresses[0]}
	if s.tls, err = writeVaultFiles(dir, addresses); err != nil {
		return nil, err
	}
	version, err := work.run(program, "version")
	if err != nil {
		return nil, err
	}
	// The output is "Vault v2.0.1 (commit), built date", and the commit can be missing.
	version, _, _ = strings.Cut(strings.TrimPrefix(version, "Vault v"), " ")
	version = strings.TrimSuffix(version, ",")
	command := work.command(program, "server", "-config", "vault.hcl")
	command.Dir = dir
	command.Env = append(command.Env,
		"CHECKPOINT_DISABLE=1", "OPTOUT_LICENSE_REPORTING=true", "OPTOUT_PRODUCT_USAGE_REPORTING=true")
	if s.node, err = work.start("Vault "+version, command, func() error { return s.useToken("none") }); err != nil {
		return nil, err
	}
	if audited {
		s.auditPath = dir + "/audit.log"
	}
	if err := s.unseal(work); err != nil {
		return nil, err
	}
	if err := s.configure(); err != nil {
		return nil, err
	}
	s.otherConnection, err = s.dial()
	return s, err
}

// writeVaultFiles writes the configuration and a TLS certificate, and returns the client's TLS settings.
func writeVaultFiles(dir string, addresses []string) (*tls.Config, error) {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	certificate := toPEM("CERTIFICATE", must(selfSign(key)))
	return &tls.Config{RootCAs: certificatePool(certificate)}, errors.Join(
		os.WriteFile(dir+"/vault.hcl", fmt.Appendf(nil, vaultConfig, addresses[0], addresses[1]), 0o600),
		os.WriteFile(dir+"/tls.pem", []byte(certificate), 0o600),
		os.WriteFile(dir+"/tls.key", []byte(toPEM("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key)))), 0o600))
}

// unseal initializes and unseals Vault, and logs in with the root token.
func (s *vaultServer) unseal(work *workspace) error {
	initialized, err := s.call("sys/init", object{"secret_shares": 1, "secret_threshold": 1})
	if err != nil {
		return err
	}
	if _, err := s.call("sys/unseal", object{"key": initialized.Keys[0]}); err != nil {
		return err
	}
	if err := s.useToken(initialized.RootToken); err != nil {
		return err
	}
	return work.retry(func() error {
		_, err := s.call("sys/mounts", nil)
		return err
	})
}

// configure creates the engines, keys and roles, and logs in with a service token.
func (s *vaultServer) configure() error {
	role := object{"allowed_domains": dnsSuffix, "allow_subdomains": true, "key_type": "ec", "key_bits": 256,
		"client_flag": false}
	unstoredRole := maps.Clone(role)
	unstoredRole["no_store"] = true
	steps := []request{
		vaultRequest("sys/internal/counters/config", object{"enabled": "disable"}),
		vaultRequest("sys/mounts/transit", object{"type": "transit"}),
		vaultRequest("sys/mounts/pki", object{"type": "pki"}),
		vaultRequest("transit/keys/aes", object{"type": "aes256-gcm96"}),
		vaultRequest("transit/keys/other", object{"type": "aes256-gcm96"}),
		vaultRequest("transit/keys/p256", object{"type": "ecdsa-p256"}),
		vaultRequest("pki/roles/stored", role),
		vaultRequest("pki/roles/unstored", unstoredRole),
		vaultRequest("sys/policies/acl/app", object{"policy": vaultPolicy}),
	}
	if s.auditPath != "" {
		device := object{"type": "file", "options": object{"file_path": s.auditPath}}
		steps = append(steps, vaultRequest("sys/audit/file", device))
	}
	for _, step := range steps {
		if _, err := s.control.call(step); err != nil {
			return err
		}
	}
	root, err := s.call("pki/root/generate/internal",
		object{"common_name": "bench", "key_type": "ec", "key_bits": 256, "ttl": "168h"})
	if err != nil {
		return err
	}
	s.rootPEM = root.Data.Certificate
	created, err := s.call("auth/token/create",
		object{"policies": []string{"app"}, "no_default_policy": true, "ttl": "2h"})
	if err != nil {
		return err
	}
	return s.useToken(created.Auth.ClientToken)
}

// useToken sets the token of new connections, and replaces the control connection.
func (s *vaultServer) useToken(token string) (err error) {
	if s.control != nil {
		s.control.Close()
	}
	s.token = token
	s.control, err = s.dial()
	return err
}

func (s *vaultServer) dial() (connection, error) {
	conn, err := dialHTTP(s.address, s.tls, "X-Vault-Token: "+s.token)
	if err == nil {
		// Vault soon closes a connection that has sent no request.
		_, err = conn.call(vaultRequest("sys/seal-status", nil))
	}
	return conn, err
}

// call makes a call that is not measured. It is a GET request if fields is nil.
func (s *vaultServer) call(path string, fields object) (decoded vaultResponse, err error) {
	response, err := s.control.call(vaultRequest(path, fields))
	if err == nil {
		err = json.Unmarshal(response, &decoded)
	}
	return decoded, err
}

func vaultRequest(path string, fields object) request {
	if fields == nil {
		return request{path: "/v1/" + path}
	}
	return request{"/v1/" + path, toJSON(fields)}
}

func (s *vaultServer) process() *process { return s.node }

func (s *vaultServer) connect(c benchmarkCase) ([]connection, error) {
	return dialEach(c.callers, s.dial)
}

// otherTenant uses another key, because Vault's community edition has no namespaces.
func (s *vaultServer) otherTenant() (connection, request) {
	return s.otherConnection, vaultRequest("transit/encrypt/other", object{"plaintext": plaintext})
}

// finishTurn discards the audit file. Vault does not sync it, so the kernel would write it during another turn.
func (s *vaultServer) finishTurn() error {
	if s.auditPath == "" {
		return nil
	}
	file, err := os.OpenFile(s.auditPath, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.Sync()
}
