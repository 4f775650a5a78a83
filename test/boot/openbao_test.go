// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

const openbaoUnit = `[Service]
Type=notify
User=openbao
ExecStart=/usr/bin/bao server -config=/etc/openbao/openbao.hcl
ExecReload=/bin/kill --signal HUP $MAINPID
`

const openbaoConfig = `storage "inmem" {}
listener "tcp" {
  address     = "127.0.0.1:8200"
  tls_disable = true
}
`

// installOpenBao installs an OpenBao server in the container, laid out like the upstream package.
// Debian has no OpenBao package.
func (h *testHost) installOpenBao() {
	h.T.Helper()
	program, err := baotest.FindBao()
	must.OK(h.T, err)
	h.container.ReadOnlyBinds = append(h.container.ReadOnlyBinds, program+":/usr/bin/bao")
	must.OK(h.T, h.container.RootFS().WriteFile("/etc/systemd/system/openbao.service", openbaoUnit))
	must.OK(h.T, h.container.RootFS().WriteFile("/etc/openbao/openbao.hcl", openbaoConfig))
	must.OK(h.T, h.container.RootFS().Chroot(h.Context, "useradd", "--system", "openbao"))
}
