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

const methodPage = "../../docs/auth-method.md"

// method prepares what the requests of docs/auth-method.md are about.
type method struct {
	*play
	spire, web1, web2 *machine
	counted           bool // what the quota lets through
}

// readMethod plays docs/auth-method.md, and the upgrade of docs/operate.md.
func readMethod(t *testing.T, s *stage) {
	p := &method{play: s.play(t), spire: s.machine(shim), web1: s.machine(shim), web2: s.machine(shim)}
	tpm := func(m *machine) func() { return func() { set(p.play, map[string]string{"TPM_ID": m.id}) } }
	// What installs the plugin is typed by tools/release.
	p.elsewhere = []string{"From the release files", "By image"}
	p.before = map[string]func(){
		"":                        func() { s.delete("sys/" + mount) },
		"Hosts by allow-list":     tpm(p.spire),
		"Hosts by ticket":         func() { p.spire.in("keylime"); tpm(p.web1)() },
		"Hosts by approval":       p.approval,
		"What each mount needs":   p.authorities,
		"Who had what signed":     func() { p.audit(t) },
		"From monitor to enforce": p.monitored,
		"When something moved":    p.moved,
		"Stop a host":             p.stopped,
		"Quotas":                  func() { p.web2.in("guests"); p.spire.in("keylime") }, // it is enabled again
		"Audit":                   p.limited,
		"Upkeep":                  p.audited,
		"Any client":              p.client,
		"The plugin":              p.program,
	}
	p.perform(t, methodPage)
	p.only = "The plugin"
	p.perform(t, "../../docs/operate.md")
	if version := s.read("sys/" + mount)["running_plugin_version"]; version != nextVersion {
		t.Errorf("%v runs", version)
	}
	p.spire.in("keylime")
}

// authorities makes the CAs that omen init makes for a reader.
func (p *method) authorities() {
	for _, path := range []string{"pki_int", "pki_keylime_clients"} {
		p.write("sys/mounts/"+path, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "43800h"}})
		p.write(path+"/root/generate/internal", map[string]any{"common_name": "A CA", "key_type": "ec", "ttl": "43800h"})
	}
}

// audit puts the audit log where the reader looks.
func (p *method) audit(t *testing.T) {
	t.Helper()
	if err := os.Symlink(p.node.AuditFile(), filepath.Join(p.shell.dir, "audit.log")); err != nil && !errors.Is(err, fs.ErrExist) {
		t.Fatal(err)
	}
}

// client is one that has its messages in files.
func (p *method) client() {
	fresh := p.machine(shim) // an attestation key that nobody knows
	request, err := fresh.Request("keylime")
	must.OK(p.t, err)
	p.message("challenge.json", request)
	c, err := p.spire.Challenge(p.t.Context(), p.mount, "keylime")
	must.OK(p.t, err)
	login, err := p.spire.Answer(c, attacker.Login{Role: "keylime", Audience: p.audience()})
	must.OK(p.t, err)
	p.message("login.json", login)
}

func (p *method) message(file string, m any) {
	text, err := json.Marshal(m)
	must.OK(p.t, err)
	p.shell.write(p.t, file, string(text))
}

// approval has web1 spend the ticket that the page made, and web2 wait.
func (p *method) approval() {
	if wrapped, err := os.ReadFile(filepath.Join(p.shell.dir, "ticket")); err == nil {
		secret, err := p.admin.Logical().UnwrapWithContext(p.t.Context(), strings.TrimSpace(string(wrapped)))
		must.OK(p.t, err)
		var ticket []byte
		must.OK(p.t, json.Unmarshal([]byte(`"`+secret.Data["ticket"].(string)+`"`), &ticket))
		if host := p.web1.enter("edge", attest.Ticket(ticket))["host"]; host != "web1" {
			p.t.Errorf("the ticket makes host %q", host)
		}
		must.OK(p.t, os.Remove(filepath.Join(p.shell.dir, "ticket")))
		set(p.play, map[string]string{"TPM_ID": p.web2.id})
		return // the role is not there yet
	}
	p.web2.attest("guests", nil)
}

// monitored has spire log in as the role now is, and shows what it booted.
func (p *method) monitored() {
	if boot := p.spire.in("keylime")["boot"]; boot != "not-checked" {
		set(p.play, map[string]string{"STATE_ID": p.stateOf("spire", "keylime")})
	}
}

// moved has spire boot another loader, which is refused, and shows both states.
func (p *method) moved() {
	if p.spire.digest() != p.web1.digest() {
		return
	}
	if boot := p.spire.in("keylime")["boot"]; boot != "accepted" {
		p.t.Errorf("boot is %s", boot)
	}
	set(p.play, map[string]string{"OLD_STATE_ID": p.stateOf("spire", "keylime")})
	p.spire.boot(otherShim)
	p.spire.out("keylime", attest.RuleBootPolicy)
	set(p.play, map[string]string{"STATE_ID": p.stateOf("spire", "keylime")})
}

// stopped looks at whether the host gets in that was quarantined, and shows it.
func (p *method) stopped() {
	set(p.play, map[string]string{"TPM_ID": p.spire.id})
	if p.read(mount + "/host/spire")["state"] == "active" {
		p.spire.in("keylime")
	} else {
		p.spire.out("keylime", attest.RuleHostDisabled)
	}
}

// limited counts what the quota of the page lets through: so many requests that
// name the role, challenges and logins together; others do not count.
func (p *method) limited() {
	if p.section != "Audit" || p.counted {
		return
	}
	p.counted = true
	const rate = 120 // as in the page
	p.delete("sys/quotas/rate-limit/tpm-keylime")
	if _, err := p.shell.run(p.t, p.script); err != nil {
		p.t.Fatal(err)
	}
	if got := p.statuses("keylime", rate); got[http.StatusBadRequest] != rate {
		p.t.Errorf("within the quota: %v", got)
	}
	if got := p.statuses("keylime", 2); got[http.StatusTooManyRequests] != 2 {
		p.t.Errorf("a challenge and a login over the quota: %v", got)
	}
	if got := p.statuses("guests", 2); got[http.StatusBadRequest] != 2 {
		p.t.Errorf("another role: %v", got)
	}
	p.delete("sys/quotas/rate-limit/tpm-keylime")
}

// audited looks at what the audit log says of a login.
func (p *method) audited() {
	p.spire.in("keylime")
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
		if entry.Request.Path == mount+"/login" && entry.Auth.Metadata != nil {
			break
		}
	}
	quote, _ := entry.Request.Data["quote"].(string)
	if entry.Request.Data["role"] != "keylime" || entry.Auth.Metadata["host"] != "spire" || !strings.HasPrefix(quote, "hmac-sha256:") {
		p.t.Errorf("the audit log has %+v", entry)
	}
}

// program puts the next version where the page has it.
func (p *method) program() {
	name := pluginProgram + "-" + nextVersion
	if _, err := os.Stat(filepath.Join(p.plugins(), name)); err == nil {
		return
	}
	text, err := os.ReadFile(build(p.t, p.t.TempDir(), nextVersion))
	must.OK(p.t, err)
	must.OK(p.t, os.WriteFile(filepath.Join(p.plugins(), name), text, 0o700))
}

// statuses sends requests that name a role, challenges and logins in turns.
func (s *stage) statuses(role string, count int) map[int]int {
	s.t.Helper()
	counted := map[int]int{}
	for i := range count {
		send := s.mount.Challenge
		if i%2 == 1 {
			send = s.mount.Login
		}
		answer, err := send(s.t.Context(), []byte(`{"v": 1, "role": "`+role+`"}`))
		must.OK(s.t, err)
		counted[answer.Status]++
	}
	return counted
}
