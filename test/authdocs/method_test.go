// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

const authMethodDocPath = "../../docs/auth-method.md"

// authMethodDoc runs docs/auth-method.md. Its methods create the state that each section assumes,
// and check the claims that have no sample output.
type authMethodDoc struct {
	*docRunner
	spire, web1, web2 *fakeHost
	quotaChecked      bool // set after checkQuota has run
}

// checkAuthMethodDoc runs docs/auth-method.md, and then the plugin upgrade in docs/operate.md.
func checkAuthMethodDoc(t *testing.T, s *testServer) {
	p := &authMethodDoc{docRunner: s.newRunner(t), spire: s.newHost(shim), web1: s.newHost(shim), web2: s.newHost(shim)}
	useTPM := func(m *fakeHost) { setEnv(p.docRunner, map[string]string{"TPM_ID": m.id}) }
	// The tests in tools/release run the sections that install the plugin.
	p.skipSections = []string{"From the release files", "By image"}
	p.setup = map[string]func(){
		"":                    func() { s.delete("sys/" + mountPath) },
		"Hosts by allow-list": func() { useTPM(p.spire) },
		"Hosts by ticket": func() {
			p.spire.login("keylime")
			useTPM(p.web1)
		},
		"Hosts by approval":       p.setUpApproval,
		"What each mount needs":   p.createCAs,
		"Who had what signed":     func() { p.linkAuditLog(t) },
		"From monitor to enforce": p.setUpMonitoring,
		"When something moved":    p.changeBootLoader,
		"Stop a host":             p.checkHostState,
		"Quotas": func() {
			p.web2.login("guests")
			p.spire.login("keylime") // an earlier section enabled spire again
		},
		"Audit":      p.checkQuota,
		"Upkeep":     p.checkAuditLog,
		"Any client": p.writeClientMessages,
		"The plugin": p.installNextPlugin,
	}
	p.runDoc(t, authMethodDocPath)
	p.onlySection = "The plugin"
	p.runDoc(t, "../../docs/operate.md")
	if version := s.read("sys/" + mountPath)["running_plugin_version"]; version != nextVersion {
		t.Errorf("the mount runs plugin version %v after the upgrade", version)
	}
	p.spire.login("keylime")
}

// createCAs creates the CAs that the document expects from omen init.
func (p *authMethodDoc) createCAs() {
	for _, path := range []string{"pki_int", "pki_keylime_clients"} {
		p.write("sys/mounts/"+path, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "43800h"}})
		p.write(path+"/root/generate/internal", map[string]any{"common_name": "A CA", "key_type": "ec", "ttl": "43800h"})
	}
}

// linkAuditLog symlinks the audit log into the shell's directory, where the documented commands
// read it.
func (p *authMethodDoc) linkAuditLog(t *testing.T) {
	t.Helper()
	if err := os.Symlink(p.node.AuditFile(), filepath.Join(p.shell.dir, "audit.log")); err != nil && !errors.Is(err, fs.ErrExist) {
		t.Fatal(err)
	}
}

// writeClientMessages writes a challenge request and a login request to the files that the
// documented commands send.
func (p *authMethodDoc) writeClientMessages() {
	fresh := p.newHost(shim) // its AK is not pinned yet
	request, err := fresh.Request("keylime")
	must.OK(p.t, err)
	p.writeJSON("challenge.json", request)
	c, err := p.spire.Challenge(p.t.Context(), p.mount, "keylime")
	must.OK(p.t, err)
	login, err := p.spire.Answer(c, attacker.Login{Role: "keylime", Audience: p.audience()})
	must.OK(p.t, err)
	p.writeJSON("login.json", login)
}

func (p *authMethodDoc) writeJSON(file string, m any) {
	text, err := json.Marshal(m)
	must.OK(p.t, err)
	p.shell.write(p.t, file, string(text))
}

// setUpApproval redeems the ticket from the previous section with web1. On later calls, it logs
// web2 in, which makes web2 pending.
func (p *authMethodDoc) setUpApproval() {
	if wrapped, err := os.ReadFile(filepath.Join(p.shell.dir, "ticket")); err == nil {
		secret, err := p.admin.Logical().UnwrapWithContext(p.t.Context(), strings.TrimSpace(string(wrapped)))
		must.OK(p.t, err)
		var ticket []byte
		must.OK(p.t, json.Unmarshal([]byte(`"`+secret.Data["ticket"].(string)+`"`), &ticket))
		if host := p.web1.loginWithTicket("edge", attest.Ticket(ticket))["host"]; host != "web1" {
			p.t.Errorf("the ticket enrolled the host %q", host)
		}
		must.OK(p.t, os.Remove(filepath.Join(p.shell.dir, "ticket")))
		setEnv(p.docRunner, map[string]string{"TPM_ID": p.web2.id})
		return // the document has not created the role guests yet
	}
	p.web2.tryLogin("guests", nil)
}

// setUpMonitoring logs spire in with the role's current settings. If the role checks the boot
// state, it sets STATE_ID to that state.
func (p *authMethodDoc) setUpMonitoring() {
	if boot := p.spire.login("keylime")["boot"]; boot != "not-checked" {
		setEnv(p.docRunner, map[string]string{"STATE_ID": p.bootStateID("spire", "keylime")})
	}
}

// changeBootLoader reboots spire with a different boot loader, and checks that its login is
// rejected. It sets OLD_STATE_ID and STATE_ID to the two boot states. Later calls do nothing.
func (p *authMethodDoc) changeBootLoader() {
	if p.spire.pcrDigest() != p.web1.pcrDigest() {
		return
	}
	if boot := p.spire.login("keylime")["boot"]; boot != "accepted" {
		p.t.Errorf("boot is %s", boot)
	}
	setEnv(p.docRunner, map[string]string{"OLD_STATE_ID": p.bootStateID("spire", "keylime")})
	p.spire.boot(otherShim)
	p.spire.wantRejected("keylime", attest.RuleBootPolicy)
	setEnv(p.docRunner, map[string]string{"STATE_ID": p.bootStateID("spire", "keylime")})
}

// checkHostState checks that spire can log in only while its state is active, and sets TPM_ID to
// its TPM ID.
func (p *authMethodDoc) checkHostState() {
	setEnv(p.docRunner, map[string]string{"TPM_ID": p.spire.id})
	if p.read(mountPath + "/host/spire")["state"] == "active" {
		p.spire.login("keylime")
	} else {
		p.spire.wantRejected("keylime", attest.RuleHostDisabled)
	}
}

// checkQuota checks the documented rate limit. Challenges and logins for the role count toward the
// same limit, and requests for other roles do not count.
func (p *authMethodDoc) checkQuota() {
	if p.section != "Audit" || p.quotaChecked {
		return
	}
	p.quotaChecked = true
	const rate = 120 // the rate in the document
	p.delete("sys/quotas/rate-limit/tpm-keylime")
	if _, err := p.shell.run(p.t, p.lastScript); err != nil {
		p.t.Fatal(err)
	}
	if got := p.countStatuses("keylime", rate); got[http.StatusBadRequest] != rate {
		p.t.Errorf("within the quota: %v", got)
	}
	if got := p.countStatuses("keylime", 2); got[http.StatusTooManyRequests] != 2 {
		p.t.Errorf("a challenge and a login over the quota: %v", got)
	}
	if got := p.countStatuses("guests", 2); got[http.StatusBadRequest] != 2 {
		p.t.Errorf("another role: %v", got)
	}
	p.delete("sys/quotas/rate-limit/tpm-keylime")
}

// checkAuditLog checks that the audit entry of a login shows the role and the host in clear text,
// and the quote only as an HMAC.
func (p *authMethodDoc) checkAuditLog() {
	p.spire.login("keylime")
	text, err := os.ReadFile(filepath.Join(filepath.Dir(p.node.LogFile()), "audit.log"))
	must.OK(p.t, err)
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	var entry struct {
		Request struct {
			Path string
			Data map[string]any
		}
		Auth struct{ Metadata map[string]string }
	}
	for _, line := range slices.Backward(lines) {
		must.OK(p.t, json.Unmarshal([]byte(line), &entry))
		if entry.Request.Path == mountPath+"/login" && entry.Auth.Metadata != nil {
			break
		}
	}
	quote, _ := entry.Request.Data["quote"].(string)
	if entry.Request.Data["role"] != "keylime" || entry.Auth.Metadata["host"] != "spire" || !strings.HasPrefix(quote, "hmac-sha256:") {
		p.t.Errorf("the audit log has %+v", entry)
	}
}

// installNextPlugin builds the next version of the plugin and copies it to the plugin directory,
// unless it is already there.
func (p *authMethodDoc) installNextPlugin() {
	name := pluginProgram + "-" + nextVersion
	if _, err := os.Stat(filepath.Join(p.pluginDir(), name)); err == nil {
		return
	}
	text, err := os.ReadFile(buildPlugin(p.t, p.t.TempDir(), nextVersion))
	must.OK(p.t, err)
	must.OK(p.t, os.WriteFile(filepath.Join(p.pluginDir(), name), text, 0o700))
}

// countStatuses sends count requests for a role, alternating between challenges and logins. It
// returns the number of responses for each HTTP status.
func (s *testServer) countStatuses(role string, count int) map[int]int {
	s.t.Helper()
	counts := map[int]int{}
	for i := range count {
		send := s.mount.Challenge
		if i%2 == 1 {
			send = s.mount.Login
		}
		response, err := send(s.t.Context(), []byte(`{"v": 1, "role": "`+role+`"}`))
		must.OK(s.t, err)
		counts[response.Status]++
	}
	return counts
}
