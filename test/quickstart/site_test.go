// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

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

// newServer is a machine with an OpenBao that runs, and a person who is logged in there.
func newServer(t *testing.T, tools testnet.Tools, key string, binds ...string) *machine {
	t.Helper()
	return newServerOf(t, tools, "debian-web.tar", key, binds...)
}

func newServerOf(t *testing.T, tools testnet.Tools, archive, key string, binds ...string) *machine {
	t.Helper()
	program, err := baotest.FindBao()
	must.OK(t, err)
	m := newMachineOf(t, tools, archive, "bao", append(binds, program+":/usr/bin/bao")...)
	ca := testca.NewUntil(t, "listener", time.Now().AddDate(1, 0, 0))
	chain, listener := ca.Issue(t, testca.Want{Name: "bao.example.test", Usages: testca.Server()})
	m.WriteFile("/etc/openbao/openbao.hcl", openbaoConfig)
	m.WriteFile("/etc/openbao/tls.crt", string(chain))
	m.WriteFile("/etc/openbao/tls.key", string(listener))
	m.WriteFile("/etc/openbao-ca.pem", string(ca.RootPEM))
	m.WriteFile("/etc/systemd/system/openbao.service", openbaoUnit)
	m.WriteFile("/root/.profile", "export BAO_ADDR=https://bao.example.test:8200 BAO_CACERT=/etc/openbao-ca.pem DEBIAN_FRONTEND=noninteractive\n")
	m.WriteFile("/root/vendor.pem", string(tpmsim.TestCA(t).PEM()))
	m.secret("/root/.ssh/id_ed25519", key)
	for _, dir := range []string{"/usr/lib/openbao/plugins", "/var/lib/openbao"} {
		must.OK(t, os.MkdirAll(filepath.Join(m.Root(), dir), 0o755))
	}
	m.boot()
	m.types("ln -s packages/*_amd64.deb .; systemctl start openbao.service")
	m.types("until bao status >/dev/null 2>&1 || [ $? = 2 ]; do sleep 0.2; done")
	var shares struct {
		Keys  []string `json:"unseal_keys_b64"`
		Token string   `json:"root_token"`
	}
	must.OK(t, json.Unmarshal([]byte(m.types("bao operator init -key-shares=1 -key-threshold=1 -format=json")), &shares))
	m.types("bao operator unseal " + shares.Keys[0])
	m.types("until bao login -no-print " + shares.Token + "; do sleep 0.2; done")
	return m
}

// newWeb is a machine that runs, and lets a person in by this key.
func newWeb(t *testing.T, tools testnet.Tools, name, key string) *machine {
	t.Helper()
	m := newMachine(t, tools, name)
	m.secret("/root/.ssh/authorized_keys", key)
	m.boot()
	return m
}

// keyPair is an operator's for ssh.
func keyPair(t *testing.T) (private, public string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "key")
	must.OK(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path).Run())
	both := [2]string{}
	for i, name := range []string{path, path + ".pub"} {
		text, err := os.ReadFile(name)
		must.OK(t, err)
		both[i] = string(text)
	}
	return both[0], both[1]
}
