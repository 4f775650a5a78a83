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
	"funlab.casa/omen/internal/testutil/must"
)

// writeFleetFile writes a fleet file for the OpenBao at $BAO_ADDR with the given host tables, and
// returns its path.
func writeFleetFile(t *testing.T, hosts string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fleet.toml")
	must.OK(t, os.WriteFile(path, fmt.Appendf(nil, "server = %q\n%s", getenv(t, "BAO_ADDR"), hosts), 0o600))
	return path
}

func numberedHostTable(n int, extra string) string {
	return fmt.Sprintf("[host.web%d]\ntpm = \"sha256-%064x\"\nnginx = [\"web%d.example.test\"%s]\n", n, n, n, extra)
}

// startClosingListener starts a listener that closes every connection immediately, and returns its
// address.
func startClosingListener(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_ = conn.Close()
		}
	}()
	return listener.Addr().String()
}

func TestPlanAndApply(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	file := writeFleetFile(t, numberedHostTable(3, "")+numberedHostTable(4, ""))
	runOmen(t, "", "plan", "-f", file).expect(1, "is not set up for hosts", "hint: .*omen init")
	f.StoreJoinDocument()
	runOmen(t, "", "plan", "-f", file).expect(10, `(?m)^\+ web3 +enrol with TPM sha256-00000000….*\n +nginx: add web3.example.test$`)
	runOmen(t, "", "plan", "-f", file, "--commands").expect(10, `(?m)^bao write auth/tpm/host/web4 roles=omen tpm_ids=sha256-0+4$`)
	runOmen(t, "y\n", "apply", "-f", file).expect(2, "nginx: add web3.example.test", "hint: .*--yes")

	address := getenv(t, "BAO_ADDR")
	baoProxy := f.StartProxy()
	setenv(t, "BAO_ADDR", baoProxy.Address)
	baoProxy.DenyWrites("/sys/policies/acl/omen-host-web4")
	runOmen(t, "", "apply", "-f", file, "--yes").expect(3, `(?m)^web3  to finish, run the join command on the host. To print that command, run: omen join-command nginx$`,
		`(?m)^web4: write sys/policies/acl/omen-host-web4: HTTP 403: permission denied$`, `(?m)^  hint: log in with a token that is allowed to do this`,
		`(?m)^  not done: update the host's policy; enrol the TPM$`,
		"error: apply failed on 1 of 2 hosts: web4", "hint: .*the same command again")
	setenv(t, "BAO_ADDR", address)

	var got struct {
		Hosts []struct {
			Host  string
			Joins []string
		}
	}
	runOmen(t, "", "apply", "-f", file, "--yes", "--output", "json").decodeJSON(&got)
	if len(got.Hosts) != 1 || got.Hosts[0].Host != "web4" || len(got.Hosts[0].Joins) != 1 {
		t.Errorf("%+v", got)
	}
	runOmen(t, "", "apply", "-f", file).expect(0, "^nothing to do")
	runOmen(t, "", "plan", "-f", file).expect(0, "^nothing to do")
	runOmen(t, "", "apply", "-f", writeFleetFile(t, numberedHostTable(3, `, "www.example.test"`)), "--yes").expect(0, `~ web3 +nginx: add www.example.test`,
		`(?m)^web3  updated in OpenBao. The host picks up the change`, "stay unchanged: web4")
	closedAddress := startClosingListener(t)
	sshFleet := writeFleetFile(t, "[host.web5]\nssh = \"root@"+closedAddress+"\"\nnginx = [\"web5.example.test\"]\n")
	runOmen(t, "", "plan", "-f", sshFleet).expect(10, `(?m)^\+ web5 +enrol over SSH \(root@`+closedAddress+`\)`)
	runOmen(t, "", "apply", "-f", sshFleet, "--yes").expect(1, `(?ms)^web5: .*Connection`, `hint: check that you can log in: ssh -p \d+ root@127.0.0.1`,
		"set ssh in the fleet file")
	if f.Read("sys/policies/acl/omen-host-web5") != nil {
		t.Error("an unreachable host got a policy in OpenBao")
	}
	runOmen(t, "", "plan", "-f", sshFleet, "--no-ssh").expect(10, `web5 has no TPM ID yet and must join: run "omen join-command nginx" here, then run its output on the host`)
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"way_in": "pending"})
	code := string(f.NewHost("web5").ID.Code())
	runOmen(t, code, "approve", "web5", "-f", sshFleet).expect(0, "No machine with this code is waiting yet")
	runOmen(t, code, "approve", "web5", "-f", sshFleet).expect(0, "No machine with this code is waiting yet") // can be repeated
	if f.Read(fleettest.PKIPath+"/roles/web5.nginx") == nil {
		t.Error("the approved host has no PKI role")
	}
	runOmen(t, code, "approve", "web6", "-f", sshFleet).expect(1, "web6 is not in ", "hint: add the host and its certificate names to the file")
	runOmen(t, "", "plan", "-f", writeFleetFile(t, "[host.web3]\nngnix = []\n[hots]\n")).expect(2, `fleet.toml:3: .*did you mean nginx`, `(?m)^omen: error: \S+:4: unknown key "hots"`)
	runOmen(t, "", "plan", "-f", "/nowhere").expect(2, "no such file")
}

func TestPlanSendsAtMostTwoRequestsPerHost(t *testing.T) {
	t.Parallel()
	const hosts = 50
	f := newFleet(t)
	f.StoreJoinDocument()
	var tables strings.Builder
	for i := range hosts {
		tables.WriteString(numberedHostTable(i, ""))
	}
	oneHostFile := writeFleetFile(t, numberedHostTable(0, ""))
	manyHostsFile := writeFleetFile(t, tables.String())
	baoProxy := f.StartProxy()
	setenv(t, "BAO_ADDR", baoProxy.Address)
	countRequests := func(file string) int {
		t.Helper()
		runOmen(t, "", "apply", "-f", file, "--yes").expect(0)
		before := baoProxy.Requests()
		runOmen(t, "", "plan", "-f", file).expect(0, "nothing to do")
		return baoProxy.Requests() - before
	}
	oneHostRequests := countRequests(oneHostFile)
	manyHostsRequests := countRequests(manyHostsFile)
	t.Logf("%d requests for one host, %d for %d", oneHostRequests, manyHostsRequests, hosts)
	if manyHostsRequests > oneHostRequests+2*hosts {
		t.Error("omen plan sends more than two requests per host")
	}
}

func TestErrorForFullNameGivesShortName(t *testing.T) {
	newFleet(t).StoreJoinDocument()
	t.Chdir(filepath.Dir(writeFleetFile(t, "[host.\"web5.example.test\"]\nnginx = \"web5.example.test\"\n")))
	for command, code := range map[string]int{"apply": 2, "renew": 2, "settings": 2, "approve": 1, "host": 1, "quarantine -y": 1} {
		runOmenLine(t, command+" web5.example.test").expect(code, `short name, which would be web5\n`)
	}
	runOmenLine(t, "validate -f "+writeFleetFile(t, "[host.\"192.0.2.5\"]\n")).expect(2, `set address = "192.0.2.5"`)
}
