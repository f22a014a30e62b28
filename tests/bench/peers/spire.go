// Starts a SPIRE server, of which only the idle memory is measured.

package main

import (
	"fmt"
	"net"
	"os"
	"strings"
)

// spireConfig is the smallest configuration that keeps its data across restarts. Its arguments are the port and the
// data directory.
const spireConfig = `
server {
  bind_address = "127.0.0.1"
  bind_port = "%[1]s"
  socket_path = "%[2]s/api.sock"
  data_dir = "%[2]s"
  trust_domain = "example.org"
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

func startSpire(work *workspace, program string) (*process, error) {
	addresses, err := freeAddresses(1)
	if err != nil {
		return nil, err
	}
	_, port, _ := net.SplitHostPort(addresses[0])
	config := fmt.Appendf(nil, spireConfig, port, work.path("spire"))
	if err := os.WriteFile(work.path("spire.conf"), config, 0o600); err != nil {
		return nil, err
	}
	version, err := work.command(program, "--version").CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	// A build from source adds "-dev-" and its commit.
	release, _, _ := strings.Cut(strings.TrimSpace(string(version)), "-")
	return work.start("SPIRE "+release, work.command(program, "run", "-config", "spire.conf"), func() error {
		_, err := work.run(program, "healthcheck", "-socketPath", work.path("spire/api.sock"))
		return err
	})
}
