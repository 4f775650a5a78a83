// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

// fleetFile is a fleet file of this OpenBao.
func fleetFile(t *testing.T, hosts string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fleet.toml")
	if err := os.WriteFile(path, fmt.Appendf(nil, "server = %q\n%s", os.Getenv("BAO_ADDR"), hosts), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func enrolled(n int, more string) string {
	return fmt.Sprintf("[host.web%d]\ntpm = \"sha256-%064x\"\nnginx = [\"web%d.example.test\"%s]\n", n, n, n, more)
}

// hangsUp is the address of a machine that ends every connection.
func hangsUp(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			_ = connection.Close()
		}
	}()
	return listener.Addr().String()
}

func TestApply(t *testing.T) {
	f := server.New(t)
	file := fleetFile(t, enrolled(3, "")+enrolled(4, ""))
	types(t, "", "plan", "-f", file).ends(1, "is not set up for hosts", "hint: .*omen init")
	f.Ready()
	types(t, "", "plan", "-f", file).ends(10, `(?m)^\+ web3 +becomes the TPM sha256-00000000….*; may have web3.example.test for nginx$`)
	types(t, "", "plan", "-f", file, "--commands").ends(10, `(?m)^bao write auth/tpm/host/web4 roles=omen tpm_ids=sha256-0+4$`)
	types(t, "y\n", "apply", "-f", file).ends(2, "may have web3.example.test", "hint: .*--yes")

	address, way := os.Getenv("BAO_ADDR"), f.Line()
	t.Setenv("BAO_ADDR", way.Address)
	way.Forbid("/sys/policies/acl/omen-host-web4")
	types(t, "", "apply", "-f", file, "--yes").ends(3, `(?m)^web3  sha256-00000000…  run there what this command prints: omen join-line nginx$`,
		`(?m)^web4: write sys/policies/acl/omen-host-web4: HTTP 403: permission denied$`, `(?m)^  hint: log in with a token that is allowed to do this`,
		`(?m)^  not done: write sys/policies/acl/omen-host-web4, write auth/tpm/host/web4$`,
		"error: 1 of 2 hosts do not match the fleet file", "hint: .*omen apply again")
	t.Setenv("BAO_ADDR", address)

	var said struct {
		Hosts []struct {
			Host  string
			Joins []string
		}
	}
	types(t, "", "apply", "-f", file, "--yes", "--output", "json").read(&said)
	if len(said.Hosts) != 1 || said.Hosts[0].Host != "web4" || len(said.Hosts[0].Joins) != 1 {
		t.Errorf("%+v", said)
	}
	types(t, "", "apply", "-f", file).ends(0, "^nothing to do")
	types(t, "", "plan", "-f", file).ends(0, "^nothing to do")
	types(t, "", "apply", "-f", fleetFile(t, enrolled(3, `, "www.example.test"`)), "--yes").ends(0, `~ web3 +may have www.example.test`, `(?m)^web3  done in OpenBao; the host follows`, "not changed: web4")
	gone := hangsUp(t)
	bySSH := fleetFile(t, "[host.web5]\nssh = \"root@"+gone+"\"\nnginx = [\"web5.example.test\"]\n")
	types(t, "", "plan", "-f", bySSH).ends(10, `(?m)^\+ web5 +becomes the TPM that root@`+gone+` shows over ssh`)
	types(t, "", "apply", "-f", bySSH, "--yes").ends(1, `(?m)^web5: root@`+gone+`: .*Connection`, `hint: check that you can log in: ssh -p \d+ root@127.0.0.1`)
	if f.Read("sys/policies/acl/omen-host-web5") != nil {
		t.Error("a host that was not reached has something in OpenBao")
	}
	types(t, "", "plan", "-f", bySSH, "--no-ssh").ends(10, "web5 has no TPM yet: run on it what omen join-line nginx prints")
	f.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"way_in": "pending"})
	code := string(f.Host("web5").ID.Code())
	types(t, code, "approve", "web5", "-f", bySSH).ends(0, "no machine with this code is waiting yet")
	if f.Read(fleettest.PKI+"/roles/web5.nginx") == nil {
		t.Error("a host that was approved has no names")
	}
	types(t, code, "approve", "web6", "-f", bySSH).ends(1, "web6 is not in ", "hint: add the host to the file first")
	types(t, "", "plan", "-f", fleetFile(t, "[host.web3]\nngnix = []\n[hots]\n")).ends(2, `fleet.toml:3: .*did you mean nginx`, `(?m)^omen: error: \S+:4: unknown key "hots"`)
	types(t, "", "plan", "-f", "/nowhere").ends(2, "no such file")
}

// A plan asks OpenBao for each host a few times, and no more often where there are more hosts.
func TestManyHosts(t *testing.T) {
	const hosts = 50
	f := server.New(t)
	f.Ready()
	var all strings.Builder
	for i := range hosts {
		all.WriteString(enrolled(i, ""))
	}
	one, many := fleetFile(t, enrolled(0, "")), fleetFile(t, all.String())
	line := f.Line()
	t.Setenv("BAO_ADDR", line.Address)
	requests := func(file string) int {
		t.Helper()
		types(t, "", "apply", "-f", file, "--yes").ends(0)
		before := line.Requests()
		types(t, "", "plan", "-f", file).ends(0, "nothing to do")
		return line.Requests() - before
	}
	first, last := requests(one), requests(many)
	t.Logf("%d requests for one host, %d for %d", first, last, hosts)
	if last > first+2*hosts {
		t.Error("those are too many")
	}
}
