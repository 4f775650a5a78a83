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

// A site is an initialised OpenBao with an operator, and one host that has not joined.
type site struct {
	*testing.T
	world    *testnet.World
	operator *testnet.Operator
	host     *testnet.Host
}

func newSite(t *testing.T) *site {
	t.Helper()
	ctx := t.Context()
	w, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, w.Close()) })
	server, err := w.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, w.StartNewOpenBao(ctx, server))
	s := &site{T: t, world: w}
	s.operator, err = w.NewOperator(ctx)
	must.OK(t, err)
	s.host, err = w.AddFarHost(ctx, "web5", "10.10.3.5")
	must.OK(t, err)
	must.OK(t, s.operator.LetIn(ctx, s.host))
	s.operate(0, "omen init --yes --virtual-roots "+testnet.VendorFile)
	s.configure(s.host.TPM.Device())
	s.writeFleet("")
	return s
}

// configure writes the part of agent.toml that describes the machine, which has no systemd.
func (s *site) configure(device string) {
	s.Helper()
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
	must.OK(s.T, s.host.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
}

// writeFleet writes fleet.toml, with one more line in the host's table.
func (s *site) writeFleet(line string) {
	s.Helper()
	text := fmt.Sprintf("server = %q\n[host.web5]\naddress = %q\nnginx = %q\n%s\n", testnet.BaoAddress, s.host.IP, s.host.FQDN(), line)
	must.OK(s.T, s.operator.Write("fleet.toml", text))
}

// removeEKCertificates deletes both certificates that swtpm is made with.
func (s *site) removeEKCertificates() {
	s.Helper()
	must.OK(s.T, s.host.TPM.UndefineNV(0x1c00002))
	must.OK(s.T, s.host.TPM.UndefineNV(0x1c00016))
}

// setManufacturer makes the host's TPM report a vendor ID of four bytes.
func (s *site) setManufacturer(id string) {
	s.Helper()
	s.configure(s.host.TPM.Interpose(s.T, func(command []byte) []byte {
		if tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) != tpm2.TPMCCGetCapability {
			return nil
		}
		response, err := s.host.TPM.Send(command)
		if err != nil {
			return nil
		}
		property := string(binary.BigEndian.AppendUint32(nil, uint32(tpm2.TPMPTManufacturer)))
		return []byte(strings.Replace(string(response), property+"IBM\x00", property+id, 1))
	}))
}

// operate runs a shell command as the operator. It checks the exit code and that the output
// contains each text, and returns the output.
func (s *site) operate(code int, command string, texts ...string) string {
	s.Helper()
	result, err := s.operator.Types(s.Context(), command)
	must.OK(s.T, err)
	return s.check(result, code, texts)
}

// onHost is like operate, for root on the host.
func (s *site) onHost(code int, command string, texts ...string) string {
	s.Helper()
	result, err := s.host.Run(s.Context(), "sh", "-c", command)
	must.OK(s.T, err)
	return s.check(result, code, texts)
}

func (s *site) check(result testnet.Result, code int, texts []string) string {
	s.Helper()
	output := result.Stdout + result.Stderr
	s.Logf("%s\n%s", result.Args[len(result.Args)-1], output)
	if result.Code != code {
		s.Fatalf("exit code %d, want %d", result.Code, code)
	}
	for _, text := range texts {
		if !strings.Contains(output, text) {
			s.Errorf("the output lacks %q", text)
		}
	}
	return output
}

// find returns the first match of a pattern in a command's output.
func (s *site) find(pattern, output string) string {
	s.Helper()
	match := regexp.MustCompile(pattern).FindString(output)
	if match == "" {
		s.Fatalf("the output does not match %s", pattern)
	}
	return match
}

// wantServed checks that the host renews with this class of EK, and that no difference is left.
func (s *site) wantServed(class string) {
	s.Helper()
	s.onHost(0, "omen-agent renew && omen-agent login --output json", `"ek_class": "`+class+`"`)
	s.onHost(0, "rm /var/lib/omen-agent/state/tpm.json && omen-agent renew")
	s.operate(0, "omen plan", "nothing to do")
}

// wantUntouched checks that neither the host nor OpenBao has anything of an enrolment.
func (s *site) wantUntouched() {
	s.Helper()
	s.onHost(1, "ls /etc/omen-agent | grep ek-certificate || grep ek_certificate "+testnet.AgentConfig)
	s.operate(2, "bao read auth/tpm/host/web5")
}
