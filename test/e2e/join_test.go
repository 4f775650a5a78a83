// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A newcomer is a host that nobody has enrolled, with the line that an operator gives its
// people. Its agent.toml says which TPM it has, and nothing else.
type newcomer struct {
	*machine
	line  []string // behind omen-agent join, without the words
	id    attest.TPMID
	lines int // begun
}

func (l *lab) newcomer(ctx context.Context, t *testing.T, name string) *newcomer {
	t.Helper()
	m := l.add(ctx, t, name, testnet.Tenant)
	l.remove(ctx, t, "auth/tpm/host/"+name)
	id := attest.TPMID(must.Get(m.Identify(ctx))(t).TPMID)
	l.remove(ctx, t, "auth/tpm/tombstone/"+string(id))
	must.Get(m.Must(ctx, "rm", "-r", "/etc/omen-agent"))(t)
	must.OK(t, m.MkdirAll("/etc/omen-agent", 0o755))
	must.OK(t, m.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, "[tpm]\ndevice = %q\n", m.TPM.Device()), 0o644))
	return &newcomer{machine: m, line: []string{testnet.BaoAddress, must.Get(l.World.JoinDocument(ctx, nil))(t)}, id: id}
}

// allowTenant writes the PKI role of Keylime's tenant on a host, and the policy.
func (l *lab) allowTenant(ctx context.Context, t *testing.T, host string) {
	t.Helper()
	role := testnet.ClientsPath + "/roles/" + host + ".tenant"
	l.write(ctx, t, role, map[string]any{
		"allowed_domains": []string{host + ".test"}, "allow_bare_domains": true, "client_flag": true, "server_flag": false, "cn_validations": "hostname",
		"key_type": "ec", "key_bits": 256, "key_usage": "DigitalSignature", "ttl": "24h", "max_ttl": "24h", "not_before_duration": "60s",
	})
	l.write(ctx, t, "sys/policies/acl/omen-host-"+host, map[string]any{"policy": fmt.Sprintf(
		"path %q {\n  capabilities = [\"update\"]\n}\npath %q {\n  capabilities = [\"read\"]\n}\n",
		testnet.ClientsPath+"/sign/"+host+".tenant", role)})
}

// join types the line, with these words and flags behind it.
func (n *newcomer) join(ctx context.Context, t *testing.T, more ...string) testnet.Result {
	t.Helper()
	return must.Get(n.RunAgent(ctx, append(append([]string{"join"}, n.line...), more...)...))(t)
}

func (n *newcomer) approve(ctx context.Context, t *testing.T) {
	t.Helper()
	n.lab.write(ctx, t, "auth/tpm/approval/"+n.Name, map[string]any{"code": n.id.Code().String(), "roles": testnet.JoinRole})
}

// wantEnd wants this exit code, and each of these words.
func wantEnd(t *testing.T, h *testnet.Host, said testnet.Result, code int, words ...string) {
	t.Helper()
	if said.Code != code {
		t.Error(said.Unexpected(h, code))
	}
	for _, word := range words {
		if all := said.Stdout + said.Stderr; !strings.Contains(all, word) {
			t.Errorf("%v does not say %q:\n%s", said.Args, word, all)
		}
	}
}

// TestJoin: a host that nobody knows shows its code, waits, and has its certificates when
// an operator has approved it. The same line again does nothing.
func TestJoin(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "joins")
	l.allowTenant(ctx, t, n.Name)
	before, code := installed(t, n.Host), n.id.Code().String()

	asked := n.join(ctx, t, "tenant", "--no-wait")
	t.Log(asked.Stdout + asked.Stderr)
	wantEnd(t, n.Host, asked, 9, "code "+code, "omen approve", "nothing was changed on this host")
	var waiting struct{ Code string }
	must.OK(t, json.Unmarshal([]byte(n.join(ctx, t, "tenant", "--no-wait", "--output", "json").Stdout), &waiting))
	if waiting.Code != code {
		t.Errorf("the code is %q, not %q", waiting.Code, code)
	}
	wantSame(t, before, installed(t, n.Host))

	lines := []*waitingLine{n.begin(t, "tenant"), n.begin(t, "tenant")} // by cloud-init, and by a person
	for _, line := range lines {
		must.OK(t, line.said(ctx, code))
	}
	n.approve(ctx, t)
	already := 0
	for _, line := range lines {
		if ended := line.end(t); ended != 0 || !strings.Contains(line.text(), "joins.test valid until") {
			t.Errorf("it ends with code %d:\n%s", ended, line.text())
		}
		already += strings.Count(line.text(), "has already joined")
	}
	if already != 1 || !strings.HasSuffix(generation(t, n.Host), "gen-000001") {
		t.Errorf("%d of two lines had nothing to do; %s is in use", already, generation(t, n.Host))
	}

	joined := installed(t, n.Host)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 0, "has already joined")
	var told struct {
		Already      bool
		Host         string
		Certificates []struct {
			Name, Serial string
			CommonName   string    `json:"common_name"`
			NotAfter     time.Time `json:"not_after"`
		}
	}
	must.OK(t, json.Unmarshal([]byte(n.join(ctx, t, "tenant", "--output", "json").Stdout), &told))
	if !told.Already || told.Host != n.Name || len(told.Certificates) != 1 || told.Certificates[0].CommonName != "joins.test" || time.Until(told.Certificates[0].NotAfter) < 23*time.Hour {
		t.Errorf("%+v", told)
	}
	wantSame(t, joined, installed(t, n.Host))
}

// TestJoinWithSHA1Alone: a TPM as many are delivered joins like others. Before OpenBao is
// asked, the host says what is missing and where to switch it on.
func TestJoinWithSHA1Alone(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "sha1")
	must.OK(t, n.TPM.Allocate(tpm2.TPMAlgSHA1))
	const remedy = "tpm2_pcrallocate sha256:all+sha1:none"
	wantEnd(t, n.Host, agent(ctx, t, n.Host, "identity"), 0, string(n.id), "NOT measured", remedy)
	wantEnd(t, n.Host, must.Get(n.RunAgent(ctx, "join", "https://127.0.0.1:1", n.line[1], "tenant", "--no-wait"))(t), 4, remedy)
	l.allowTenant(ctx, t, n.Name)
	n.approve(ctx, t)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 0, remedy, "sha1.test valid until")
	must.OK(t, n.TPM.Reboot())
	must.Get(n.Must(ctx, "rm", "-r", "/run/omen-agent"))(t)
	wantEnd(t, n.Host, agent(ctx, t, n.Host, "unseal"), 0)
}

// TestJoinWithoutAUnit: where systemd does not start a program the join says what to write, and
// goes on from there.
func TestJoinWithoutAUnit(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "unitless")
	must.OK(t, l.World.Bao.AllowPrograms(ctx, n.Name, testnet.ProgramRole{Name: "nginx", DNS: []string{"unitless.test"}}))
	n.approve(ctx, t)
	before := must.Get(n.ReadFile(testnet.AgentConfig))(t)
	wantEnd(t, n.Host, n.join(ctx, t, "nginx"), 7, "no way to restart the service", "all changes on this host were undone",
		"hint: add to "+testnet.AgentConfig+" how it starts, then join again: a [[certificate]] with its profile")

	service := "\n[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nreload = "
	must.OK(t, n.WriteFile(testnet.AgentConfig, []byte(string(before)+service+"[\"true\"]\n"), 0o644))
	wantEnd(t, n.Host, n.join(ctx, t, "nginx"), 2, testnet.AgentConfig+":7: ", "nothing was changed on this host")
	service = string(before) + service + "[\"/bin/true\"]\n"
	must.OK(t, n.WriteFile(testnet.AgentConfig, []byte(service+"[[certificate]]\nprofile = \"keylime-tenant\"\n"), 0o644))
	wantEnd(t, n.Host, n.join(ctx, t, "nginx"), 2, "profile keylime-tenant, but this line does not include that program", "nothing was changed on this host")
	must.OK(t, n.WriteFile(testnet.AgentConfig, []byte(service), 0o644))
	wantEnd(t, n.Host, n.join(ctx, t, "nginx"), 0, "installed, not proven", "ssl_certificate")
}

// TestJoinByANewerDocument: the fleet has another address or CA. Who types the new line on a host
// that has joined has it belong to the fleet as it is now; what people changed there stays theirs.
func TestJoinByANewerDocument(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "newer")
	l.allowTenant(ctx, t, n.Name)
	n.approve(ctx, t)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 0)
	first := generation(t, n.Host)

	both := append(must.Get(n.ReadFile("/etc/omen-agent/joined/openbao-ca.pem"))(t), l.World.RootPEM()...)
	n.line[1] = must.Get(l.World.JoinDocument(ctx, both))(t)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 0, "newer.test valid until")
	if now := must.Get(n.ReadFile("/etc/omen-agent/joined/openbao-ca.pem"))(t); string(now) != string(both) || generation(t, n.Host) == first {
		t.Errorf("the CAs are\n%s\nand %s is in use", now, generation(t, n.Host))
	}
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 0, "has already joined")

	must.Get(n.Must(ctx, "sed", "-i", "s/^role = .*/role = \"ours\"/", testnet.AgentConfig))(t)
	n.line[1] = must.Get(l.World.JoinDocument(ctx, nil))(t)
	before := installed(t, n.Host)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 2, "-role = \"ours\"", "nothing was changed")
	wantSame(t, before, installed(t, n.Host))
}

// TestJoinWithOmen: what an operator types makes a new OpenBao mount ready, prints the line, and
// approves the host by its code. Nothing else is needed.
func TestJoinWithOmen(t *testing.T) {
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "line")
	vendor := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: l.World.VendorRoot().Raw})
	must.OK(t, l.Spire.WriteFile("/etc/vendor.pem", vendor, 0o644))
	must.OK(t, l.Spire.WriteFile("/etc/fleet.toml", fmt.Appendf(nil, "server = %q\n[host.line]\ntenant = [\"line.test\"]\n", testnet.BaoAddress), 0o644))

	l.omen(ctx, t, "", "init", "--yes", "--keylime", "--pki", "pki_fleet", "--virtual-roots", "/etc/vendor.pem", "--address", testnet.BaoAddress)
	line := strings.Fields(l.omen(ctx, t, "", "join-line", "tenant"))
	wantEnd(t, n.Host, must.Get(n.Run(ctx, line[0], append(line[1:], "--no-wait")...))(t), 9, n.id.Code().String())
	l.omen(ctx, t, n.id.Code().String(), "approve", "line", "--file", "/etc/fleet.toml")
	wantEnd(t, n.Host, must.Get(n.Run(ctx, line[0], line[1:]...))(t), 0, "line.test valid until")
	if said := l.omen(ctx, t, "", "host", "line"); !strings.Contains(said, ", installed\n") {
		t.Errorf("the host has not reported:\n%s", said)
	}
	must.OK(t, l.Spire.WriteFile("/etc/fleet.toml", fmt.Appendf(nil, "server = %q\n[host.row]\nwas = \"line\"\ntenant = [\"row.test\"]\n", testnet.BaoAddress), 0o644))
	if said := l.omen(ctx, t, "", "apply", "--yes", "--no-ssh", "--file", "/etc/fleet.toml"); !strings.Contains(said, "! row  has no row.test") {
		t.Errorf("the host has its old name, and omen says:\n%s", said)
	}
	wantEnd(t, n.Host, must.Get(n.Run(ctx, line[0], "renew"))(t), 0, "row")
	wantEnd(t, n.Host, must.Get(n.Run(ctx, line[0], "report"))(t), 0, "not asked")
	l.omen(ctx, t, "", "apply", "--no-ssh", "--wait", "1s", "--file", "/etc/fleet.toml")
}

// omen is what the operator's program prints, which has to succeed. Its input is one line.
func (l *lab) omen(ctx context.Context, t *testing.T, input string, args ...string) string {
	t.Helper()
	admin, program := must.Get(l.World.Bao.Admin(ctx))(t), must.Get(l.World.Tools.Program("omen"))(t)
	cmd := l.Spire.Command(ctx, program, args...)
	cmd.Env = append(cmd.Env, "BAO_ADDR="+testnet.BaoAddress, "BAO_CACERT="+testnet.BaoCAFile, "BAO_TOKEN="+admin.Token())
	cmd.Stdin = strings.NewReader(input + "\n")
	var said strings.Builder
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("omen %v: %v\n%s%s", args, err, out, said.String())
	}
	return string(out)
}

// A waitingLine is a join that runs.
type waitingLine struct {
	host *newcomer
	log  string
	*testnet.Process
}

func (n *newcomer) begin(t *testing.T, more ...string) *waitingLine {
	t.Helper()
	n.lines++
	log := fmt.Sprintf("/var/log/join-%d.log", n.lines)
	script := `omen-agent "$@"; echo "ended with code $?"`
	p := must.Get(n.Start(log, "sh", append([]string{"-c", script, "sh", "join"}, append(n.line, more...)...)...))(t)
	return &waitingLine{n, log, p}
}

func (w *waitingLine) text() string {
	text, _ := w.host.ReadFile(w.log)
	return string(text)
}

// said waits until it says this.
func (w *waitingLine) said(ctx context.Context, words string) error {
	return w.Await(ctx, func(context.Context) error {
		if !strings.Contains(w.text(), words) {
			return errors.New("it does not say " + words)
		}
		return nil
	})
}

// end waits for its exit code.
func (w *waitingLine) end(t *testing.T) (code int) {
	t.Helper()
	select {
	case <-w.Ended():
	case <-time.After(time.Minute):
		t.Fatalf("it does not end:\n%s", w.text())
	}
	_, last, _ := strings.Cut(w.text(), "ended with code ")
	must.Get(fmt.Sscan(last, &code))(t)
	return code
}

// TestJoinIsRefused: what cannot be joined by is said in plain words, with what to do, and
// nothing changes on the host.
func TestJoinIsRefused(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "refused")
	before := installed(t, n.Host)
	url, hash := n.line[0], n.line[1]
	for what, row := range map[string]struct {
		line []string
		code int
		says []string
	}{
		"another hash":              {[]string{url, strings.Repeat("ab", 32), "tenant"}, 3, []string{"no document has this SHA-256", "omen join-line", "nothing was changed"}},
		"half a hash":               {[]string{url, hash[:40], "tenant"}, 2, []string{"64 hex digits", "omen join-line"}},
		"a word of nobody":          {[]string{url, hash, "tomcat"}, 2, []string{"does not know the program tomcat", "describe it in /etc/omen-agent/programs/tomcat.toml", "nothing was changed"}},
		"no word":                   {[]string{url, hash}, 2, []string{"<word>"}},
		"no address":                {[]string{"bao.test", hash, "tenant"}, 2, []string{"https://host:port"}},
		"nobody there":              {[]string{"https://127.0.0.1:1", hash, "tenant", "--no-wait"}, 4, []string{"nothing was changed", "check the address"}},
		"a document without an end": {[]string{l.serve(ctx, t, tooLong).address, hash, "tenant", "--no-wait"}, 4, []string{"nothing was changed", "omen join-line"}},
		"a CA that does not vouch for the server": {[]string{url, must.Get(l.World.JoinDocument(ctx, l.World.RootPEM()))(t), "tenant", "--no-wait"}, 4, []string{"nothing was changed", "omen init"}},
		"another TPM": {[]string{url, hash, "tenant", "--device", "unix:/run/none"}, 1, []string{"does not match agent.toml"}},
	} {
		said := must.Get(n.RunAgent(ctx, append([]string{"join"}, row.line...)...))(t)
		t.Logf("%s:\n%s", what, said.Stderr)
		wantEnd(t, n.Host, said, row.code, row.says...)
		wantSame(t, before, installed(t, n.Host))
	}

	t.Log("not root")
	others := append([]string{"--reuid", "65534", "--clear-groups", "omen-agent", "join"}, append(n.line, "tenant")...)
	wantEnd(t, n.Host, must.Get(n.Run(ctx, "setpriv", others...))(t), 1, "nothing was changed", "as root")

	t.Log("an agent.toml that people wrote")
	n.replaceFile(t, testnet.AgentConfig, []byte(n.AgentTOML(n.certificates)))
	before = installed(t, n.Host)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 2, "\n-role", "\n+role = \"fleet\"", "nothing was changed", "omen-agent uninstall")
	wantSame(t, before, installed(t, n.Host))
}

// TestJoinEndsInTheMiddle: interrupted, or refused after the approval, it leaves the host as
// it was, and says so. After a kill the same line goes on.
func TestJoinEndsInTheMiddle(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	n := l.newcomer(ctx, t, "middle")
	before := installed(t, n.Host)
	line := n.begin(t, "tenant")
	must.OK(t, line.said(ctx, n.id.Code().String()))
	must.Get(n.Must(ctx, "pkill", "-INT", "omen-agent"))(t)
	code := line.end(t)
	t.Log(line.text())
	if code != 1 || !strings.Contains(line.text(), "interrupted") || !strings.Contains(line.text(), "nothing was changed") {
		t.Errorf("interrupted it ends with code %d:\n%s", code, line.text())
	}
	wantSame(t, before, installed(t, n.Host))

	t.Log("approved, and no PKI role has names for it")
	n.approve(ctx, t)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 6, "all changes on this host were undone")
	wantSame(t, before, installed(t, n.Host))

	t.Log("killed")
	l.allowTenant(ctx, t, n.Name)
	const middle = "inject=symlinkat:signal=KILL" // in the installation, agent.toml is in its place
	must.Get(n.Run(ctx, "strace", append([]string{"-f", "-qq", "-o", "/dev/null", "-e", "trace=symlinkat", "-e", middle, "omen-agent", "join"}, append(n.line, "tenant")...)...))(t)
	if !n.Exists("/etc/omen-agent/joined/joining.json") {
		t.Error("it was not killed in the middle")
	}
	wantEnd(t, n.Host, n.join(ctx, t, "tenant"), 0)

	t.Log("one program more, which is not there")
	joined := must.Get(n.ReadFile(testnet.AgentConfig))(t)
	wantEnd(t, n.Host, n.join(ctx, t, "tenant", "nginx"), 6, "all changes on this host were undone")
	if now := must.Get(n.ReadFile(testnet.AgentConfig))(t); string(now) != string(joined) {
		t.Errorf("agent.toml is another one:\n%s", now)
	}
}
