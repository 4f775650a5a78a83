// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// writeConfig writes the node's configuration file, node.hcl.
func (n *Node) writeConfig() error {
	hcl := n.serverConfig()
	for _, peer := range n.cluster.Nodes {
		if peer != n {
			hcl = strings.Replace(hcl, retryJoinMarker, n.retryJoinStanza(peer)+retryJoinMarker, 1)
		}
	}
	hcl = strings.Replace(hcl, retryJoinMarker, "", 1)
	hcl += strings.Join(n.pluginStanzas, "")
	if n.isFirst {
		hcl += n.cluster.adminGroup().render()
		if initGroups := n.cluster.config.InitGroups; initGroups != nil {
			for _, g := range initGroups(n.cluster.Addresses()) {
				hcl += g.render()
			}
		}
	}
	// The mode is 0600 because the file contains the administrator's password.
	return os.WriteFile(filepath.Join(n.dir, "node.hcl"), []byte(hcl), 0o600)
}

func (n *Node) serverConfig() string {
	level := n.cluster.config.LogLevel
	if level == "" {
		level = "info"
	}
	multiplier := n.cluster.config.RaftMultiplier
	if multiplier == 0 {
		multiplier = 5
	}
	return strings.NewReplacer("{multiplier}", fmt.Sprint(multiplier), "{name}", n.Name, "{dir}", n.dir, "{seal}", filepath.Join(n.cluster.dir, "seal.key"),
		"{port}", fmt.Sprint(n.port), "{peer}", fmt.Sprint(n.port+1), "{level}", level).Replace(serverConfigTemplate)
}

func (n *Node) retryJoinStanza(peer *Node) string {
	return fmt.Sprintf("  retry_join {\n    leader_api_addr     = %q\n    leader_ca_cert_file = %q\n  }\n",
		peer.Address, n.cluster.CAFile)
}

const retryJoinMarker = "  # others\n"

// serverConfigTemplate shortens the autopilot's intervals, so that new nodes become voters quickly.
// The benchmarks use it, so it has the settings that the manual recommends.
const serverConfigTemplate = `disable_mlock = true
log_level     = "{level}"
api_addr      = "https://127.0.0.1:{port}"
cluster_addr  = "https://127.0.0.1:{peer}"
listener "tcp" {
  address          = "127.0.0.1:{port}"
  cluster_address  = "127.0.0.1:{peer}"
  tls_cert_file    = "{dir}/tls.crt"
  tls_key_file     = "{dir}/tls.key"
  max_request_size = 3145728
  http_read_header_timeout = "30s"
  telemetry {
    unauthenticated_metrics_access = true
  }
}
telemetry {
  prometheus_retention_time = "1h"
  disable_hostname          = true
  prefix_filter             = ["-vault.pki_int.sign", "-vault.pki_keylime_clients.sign"]
}
storage "raft" {
  path    = "{dir}/data"
  node_id = "{name}"
  performance_multiplier       = {multiplier}
  autopilot_update_interval    = "200ms"
  autopilot_reconcile_interval = "500ms"
` + retryJoinMarker + `}
seal "static" {
  current_key_id = "1"
  current_key    = "file://{seal}"
}
audit "file" "file" {
  options {
    file_path            = "audit.log"
    elide_list_responses = "true"
  }
}
plugin_directory     = "{dir}/plugins"
plugin_auto_register = true
`
