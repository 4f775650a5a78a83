// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const openbaoUnit = `[Service]
ExecStart=/usr/bin/bao server -config=/etc/openbao
[Install]
WantedBy=multi-user.target
`

const openbaoConfig = `disable_mlock    = true
api_addr         = "https://bao.example.test:8200"
cluster_addr     = "https://bao.example.test:8201"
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

// startServer boots the host "bao" with a running, unsealed OpenBao, to which root is logged in.
// key is root's private SSH key.
func startServer(t *testing.T, tools testnet.Tools, key string, binds ...string) *debianHost {
	t.Helper()
	return startServerFromImage(t, tools, "debian-web.tar", key, binds...)
}

func startServerFromImage(t *testing.T, tools testnet.Tools, archive, sshKey string, binds ...string) *debianHost {
	t.Helper()
	program, err := baotest.FindBao()
	must.OK(t, err)
	h := newHostFromImage(t, tools, archive, "bao", append(binds, program+":/usr/bin/bao")...)
	ca := testca.NewWithExpiry(t, "listener", time.Now().AddDate(1, 0, 0))
	chain, listenerKey := ca.Issue(t, testca.LeafOptions{Name: "bao.example.test", Usages: testca.ServerUsage(), NotAfter: time.Now().AddDate(0, 6, 0)})
	h.WriteFile("/etc/openbao/openbao.hcl", openbaoConfig)
	h.WriteFile("/etc/openbao/tls.crt", string(chain))
	h.WriteFile("/etc/openbao/tls.key", string(listenerKey))
	h.WriteFile("/etc/openbao-ca.pem", string(ca.RootPEM))
	h.WriteFile("/etc/systemd/system/openbao.service", openbaoUnit)
	h.WriteFile("/root/.profile", "export BAO_ADDR=https://bao.example.test:8200 BAO_CACERT=/etc/openbao-ca.pem DEBIAN_FRONTEND=noninteractive\n")
	h.WriteFile("/root/vendor.pem", string(tpmsim.TestCA(t).PEM()))
	h.writePrivateFile("/root/.ssh/id_ed25519", sshKey)
	for _, dir := range []string{"/usr/lib/openbao/plugins", "/var/lib/openbao"} {
		must.OK(t, os.MkdirAll(filepath.Join(h.RootDir(), dir), 0o755))
	}
	h.boot()
	h.mustRun("ln -s packages/*_amd64.deb .; systemctl start openbao.service")
	h.mustRun("until bao status >/dev/null 2>&1 || [ $? = 2 ]; do sleep 0.2; done")
	var initResult struct {
		Keys  []string `json:"unseal_keys_b64"`
		Token string   `json:"root_token"`
	}
	must.OK(t, json.Unmarshal([]byte(h.mustRun("bao operator init -key-shares=1 -key-threshold=1 -format=json")), &initResult))
	h.unsealKey = initResult.Keys[0]
	h.mustRun("bao operator unseal " + h.unsealKey)
	h.mustRun("until bao login -no-print " + initResult.Token + "; do sleep 0.2; done")
	return h
}

// startWebHost boots a host that accepts SSH logins as root with the given public key.
func startWebHost(t *testing.T, tools testnet.Tools, name, key string) *debianHost {
	t.Helper()
	h := newHost(t, tools, name)
	h.writePrivateFile("/root/.ssh/authorized_keys", key)
	h.boot()
	return h
}

// newSSHKeyPair generates an SSH key pair for the operator.
func newSSHKeyPair(t *testing.T) (private, public string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "key")
	must.OK(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path).Run())
	private = string(must.Get(os.ReadFile(path))(t))
	public = string(must.Get(os.ReadFile(path + ".pub"))(t))
	return private, public
}
