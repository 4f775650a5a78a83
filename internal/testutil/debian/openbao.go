// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"context"
	"fmt"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
)

// OpenBaoExports is a shell command that points bao and omen at the server from
// [Root.InstallOpenBao].
const OpenBaoExports = "export BAO_ADDR=https://bao.example.test:8200 BAO_CACERT=/etc/openbao/ca.pem"

// openbaoUnit is a template for a unit that starts, stops and restarts OpenBao like the unit in
// OpenBao's own package.
const openbaoUnit = `[Unit]
After=network.target
StartLimitIntervalSec=60
StartLimitBurst=3
[Service]
Type=notify
User=openbao
ExecStart=/usr/bin/bao server -config=/etc/openbao/openbao.hcl
KillSignal=SIGINT
Restart=on-failure
RestartSec=1
TimeoutStartSec=%d
StateDirectory=openbao
[Install]
WantedBy=multi-user.target
`

const openbaoConfig = `api_addr         = "https://bao.example.test:8200"
cluster_addr     = "https://127.0.0.1:8201"
plugin_directory = "/usr/lib/openbao/plugins"
storage "raft" {
  path    = "/var/lib/openbao"
  node_id = "bao"
}
listener "tcp" {
  address       = "0.0.0.0:8200"
  tls_cert_file = "/etc/openbao/tls.crt"
  tls_key_file  = "/etc/openbao/tls.key"
}
`

// InstallOpenBao sets the hostname to "bao", and enables a systemd unit that starts an
// uninitialized OpenBao at boot. timeout is the unit's start timeout. The caller must provide
// /usr/bin/bao.
func (r Root) InstallOpenBao(ctx context.Context, unit string, timeout time.Duration) error {
	ca, err := listenerca.New("listener")
	if err != nil {
		return err
	}
	certificate, key, err := ca.IssueServerCert("bao", []string{"bao.example.test"}, nil)
	if err != nil {
		return err
	}
	for name, text := range map[string]string{
		"/etc/systemd/system/" + unit: fmt.Sprintf(openbaoUnit, int(timeout.Seconds())), "/etc/openbao/openbao.hcl": openbaoConfig,
		"/etc/openbao/ca.pem": string(ca.PEM()), "/etc/openbao/tls.crt": string(certificate), "/etc/openbao/tls.key": string(key),
		"/etc/hostname": "bao\n", "/etc/hosts": "127.0.0.1 localhost\n127.0.1.1 bao.example.test bao\n",
	} {
		if err := r.WriteFile(name, text); err != nil {
			return err
		}
	}
	return r.Chroot(ctx, "sh", "-ec", `useradd --system openbao; mkdir -p /usr/lib/openbao/plugins; systemctl enable "$0"`, unit)
}
