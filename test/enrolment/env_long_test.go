// SPDX-License-Identifier: Apache-2.0

//go:build long

package enrolment

import (
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// A testEnv consists of an initialized OpenBao, an operator's shell, and one host that has not
// joined.
type testEnv struct {
	*testing.T
	network  *testnet.Network
	operator *testnet.Operator
	host     *testnet.Host
}

func newTestEnv(t *testing.T) *testEnv {
	t.Helper()
	ctx := t.Context()
	network, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, network.Close()) })
	server, err := network.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, network.StartFreshOpenBao(ctx, server))
	e := &testEnv{T: t, network: network}
	e.operator, err = network.NewOperator(ctx)
	must.OK(t, err)
	e.host, err = network.AddRemoteHost(ctx, "web5", "10.10.3.5")
	must.OK(t, err)
	must.OK(t, e.operator.SetUpSSH(ctx, e.host))
	e.runAsOperator(0, "omen init --yes --virtual-roots "+testnet.VendorFile)
	e.configure(e.host.TPM.Device())
	e.writeFleet("")
	return e
}

// configure writes the host-specific part of agent.toml, with a no-op reload command because the
// host has no systemd.
func (e *testEnv) configure(device string) {
	e.Helper()
	text := fmt.Sprintf(`[tpm]
device = %q
[[certificate]]
profile = "nginx"
[certificate.files]
folder = "/etc/ssl/web5"
owner = "root"
[certificate.service]
action = "reload"
reload = ["/bin/true"]
`, device)
	must.OK(e.T, e.host.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
}

// writeFleet writes fleet.toml, and appends line to the host's table.
func (e *testEnv) writeFleet(line string) {
	e.Helper()
	text := fmt.Sprintf("server = %q\n[host.web5]\naddress = %q\nnginx = %q\n%s\n", testnet.BaoAddress, e.host.IP, e.host.FQDN(), line)
	must.OK(e.T, e.operator.WriteFile("fleet.toml", text))
}

// removeEKCertificates deletes both EK certificates from the NV storage of the host's software TPM.
func (e *testEnv) removeEKCertificates() {
	e.Helper()
	must.OK(e.T, e.host.TPM.UndefineNV(0x1c00002))
	must.OK(e.T, e.host.TPM.UndefineNV(0x1c00016))
}

// setManufacturer makes the host's TPM report the given four-byte vendor ID.
func (e *testEnv) setManufacturer(id string) {
	e.Helper()
	e.configure(e.host.TPM.Interpose(e.T, func(command []byte) []byte {
		if tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) != tpm2.TPMCCGetCapability {
			return nil
		}
		response, err := e.host.TPM.Send(command)
		if err != nil {
			return nil
		}
		property := string(binary.BigEndian.AppendUint32(nil, uint32(tpm2.TPMPTManufacturer)))
		return []byte(strings.Replace(string(response), property+"IBM\x00", property+id, 1))
	}))
}

// runAsOperator runs a shell command as the operator. It checks the exit code and that the output
// contains each text, and returns the output.
func (e *testEnv) runAsOperator(code int, command string, texts ...string) string {
	e.Helper()
	result, err := e.operator.Run(e.Context(), command)
	must.OK(e.T, err)
	return e.checkResult(result, code, texts)
}

// runOnHost is like runAsOperator, but runs the command as root on the host.
func (e *testEnv) runOnHost(code int, command string, texts ...string) string {
	e.Helper()
	result, err := e.host.Run(e.Context(), "sh", "-c", command)
	must.OK(e.T, err)
	return e.checkResult(result, code, texts)
}

func (e *testEnv) checkResult(result testnet.Result, code int, texts []string) string {
	e.Helper()
	output := result.Stdout + result.Stderr
	e.Logf("%s\n%s", result.Args[len(result.Args)-1], output)
	if result.Code != code {
		e.Fatalf("exit code %d, want %d", result.Code, code)
	}
	for _, text := range texts {
		if !strings.Contains(output, text) {
			e.Errorf("the output lacks %q", text)
		}
	}
	return output
}

// find returns the first match of a pattern in a command's output.
func (e *testEnv) find(pattern, output string) string {
	e.Helper()
	match := regexp.MustCompile(pattern).FindString(output)
	if match == "" {
		e.Fatalf("the output does not match %s", pattern)
	}
	return match
}

// wantEnrolled checks that the host renews with an EK of the given class, and that "omen plan"
// finds no drift.
func (e *testEnv) wantEnrolled(class string) {
	e.Helper()
	e.runOnHost(0, "omen-agent renew && omen-agent login --output json", `"ek_class": "`+class+`"`)
	e.runOnHost(0, "rm /var/lib/omen-agent/state/tpm.json && omen-agent renew")
	e.runAsOperator(0, "omen plan", "nothing to do")
}

// wantNotEnrolled checks that the host has no downloaded EK certificate, and that OpenBao has no
// record of the host.
func (e *testEnv) wantNotEnrolled() {
	e.Helper()
	e.runOnHost(1, "ls /etc/omen-agent | grep ek-certificate || grep ek_certificate "+testnet.AgentConfig)
	e.runAsOperator(2, "bao read auth/tpm/host/web5")
}
