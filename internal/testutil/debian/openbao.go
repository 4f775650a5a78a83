// SPDX-License-Identifier: Apache-2.0

package debian

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
)

// OpenBaoProfile is what a shell on the machine of [Root.LayOpenBao] needs to reach it.
const OpenBaoProfile = "export BAO_ADDR=https://bao.example.test:8200 BAO_CACERT=/etc/openbao/ca.pem"

// openbaoUnit starts, stops and restarts OpenBao as the unit of its own package does.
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

// LayOpenBao makes the root that of the host bao, on which a unit of this name starts an OpenBao
// at boot. It is not initialized. The program /usr/bin/bao is the caller's to lay.
func (r Root) LayOpenBao(ctx context.Context, unit string, timeout time.Duration) error {
	ca, err := listenerca.New("listener")
	if err != nil {
		return err
	}
	certificate, key, err := ca.ServerPair("bao", []string{"bao.example.test"}, nil)
	for name, text := range map[string]string{
		"/etc/systemd/system/" + unit: fmt.Sprintf(openbaoUnit, int(timeout.Seconds())), "/etc/openbao/openbao.hcl": openbaoConfig,
		"/etc/openbao/ca.pem": string(ca.PEM()), "/etc/openbao/tls.crt": string(certificate), "/etc/openbao/tls.key": string(key),
		"/etc/hostname": "bao\n", "/etc/hosts": "127.0.0.1 localhost\n127.0.1.1 bao.example.test bao\n",
	} {
		err = errors.Join(err, r.Write(name, text))
	}
	return errors.Join(err, r.Chroot(ctx, "sh", "-ec", `useradd --system openbao; mkdir -p /usr/lib/openbao/plugins; systemctl enable "$0"`, unit))
}
