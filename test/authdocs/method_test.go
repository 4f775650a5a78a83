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
	d := &authMethodDoc{docRunner: s.newRunner(t), spire: s.newHost(shimPath), web1: s.newHost(shimPath), web2: s.newHost(shimPath)}
	useTPM := func(h *fakeHost) { setEnv(d.docRunner, map[string]string{"TPM_ID": h.id}) }
	// The tests in tools/release run the sections that install the plugin.
	d.skipSections = []string{"From the release files", "By image"}
	d.setup = map[string]func(){
		"":                    func() { s.delete("sys/" + mountPath) },
		"Hosts by allow-list": func() { useTPM(d.spire) },
		"Hosts by ticket": func() {
			d.spire.login("keylime")
			useTPM(d.web1)
		},
		"Hosts by approval":       d.setUpApproval,
		"What each mount needs":   d.createCAs,
		"Who had what signed":     func() { d.linkAuditLog(t) },
		"From monitor to enforce": d.setUpMonitoring,
		"When something moved":    d.changeBootLoader,
		"Stop a host":             d.checkHostState,
		"Quotas": func() {
			d.web2.login("guests")
			// This login works because an earlier section re-enabled the host.
			d.spire.login("keylime")
		},
		"Audit":      d.checkQuota,
		"Upkeep":     d.checkAuditLog,
		"Any client": d.writeClientMessages,
		"The plugin": d.installNextPlugin,
	}
	d.runDoc(t, authMethodDocPath)
	d.onlySection = "The plugin"
	d.runDoc(t, "../../docs/operate.md")
	if version := s.read("sys/" + mountPath)["running_plugin_version"]; version != nextVersion {
		t.Errorf("the mount runs plugin version %v after the upgrade", version)
	}
	d.spire.login("keylime")
}

// createCAs creates the CAs that the document expects from "omen init".
func (d *authMethodDoc) createCAs() {
	for _, path := range []string{"pki_int", "pki_keylime_clients"} {
		d.write("sys/mounts/"+path, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "43800h"}})
		d.write(path+"/root/generate/internal", map[string]any{"common_name": "A CA", "key_type": "ec", "ttl": "43800h"})
	}
}

// linkAuditLog symlinks the audit log into the shell's directory, where the documented commands
// read it.
func (d *authMethodDoc) linkAuditLog(t *testing.T) {
	t.Helper()
	if err := os.Symlink(d.node.AuditFile(), filepath.Join(d.shell.dir, "audit.log")); err != nil && !errors.Is(err, fs.ErrExist) {
		t.Fatal(err)
	}
}

// writeClientMessages writes a challenge request and a login request to the files that the
// documented commands send.
func (d *authMethodDoc) writeClientMessages() {
	freshHost := d.newHost(shimPath) // a host whose AK is not pinned yet
	request, err := freshHost.Request("keylime")
	must.OK(d.t, err)
	d.writeJSON("challenge.json", request)
	c, err := d.spire.Challenge(d.t.Context(), d.mount, "keylime")
	must.OK(d.t, err)
	login, err := d.spire.Answer(c, attacker.Login{Role: "keylime", Audience: d.audience()})
	must.OK(d.t, err)
	d.writeJSON("login.json", login)
}

func (d *authMethodDoc) writeJSON(file string, message any) {
	text, err := json.Marshal(message)
	must.OK(d.t, err)
	d.shell.write(d.t, file, string(text))
}

// setUpApproval enrols host web1 with the ticket from the previous section. On later calls, it
// attempts a login of host web2, which makes that host pending.
func (d *authMethodDoc) setUpApproval() {
	if wrapped, err := os.ReadFile(filepath.Join(d.shell.dir, "ticket")); err == nil {
		secret, err := d.admin.Logical().UnwrapWithContext(d.t.Context(), strings.TrimSpace(string(wrapped)))
		must.OK(d.t, err)
		var ticket []byte
		must.OK(d.t, json.Unmarshal([]byte(`"`+secret.Data["ticket"].(string)+`"`), &ticket))
		if host := d.web1.loginWithTicket("edge", attest.Ticket(ticket))["host"]; host != "web1" {
			d.t.Errorf("the ticket enrolled the host %q", host)
		}
		must.OK(d.t, os.Remove(filepath.Join(d.shell.dir, "ticket")))
		setEnv(d.docRunner, map[string]string{"TPM_ID": d.web2.id})
		return // the document has not created the role "guests" yet
	}
	d.web2.tryLogin("guests", nil)
}

// setUpMonitoring logs host spire in with the role's current settings. If the role checks the boot
// state, setUpMonitoring sets STATE_ID to that state.
func (d *authMethodDoc) setUpMonitoring() {
	if boot := d.spire.login("keylime")["boot"]; boot != "not-checked" {
		setEnv(d.docRunner, map[string]string{"STATE_ID": d.bootStateID("spire", "keylime")})
	}
}

// changeBootLoader reboots host spire with a different boot loader, and checks that its login is
// rejected. It sets OLD_STATE_ID and STATE_ID to the two boot states. Later calls do nothing.
func (d *authMethodDoc) changeBootLoader() {
	if d.spire.pcrDigest() != d.web1.pcrDigest() {
		return
	}
	if boot := d.spire.login("keylime")["boot"]; boot != "accepted" {
		d.t.Errorf("boot is %s", boot)
	}
	setEnv(d.docRunner, map[string]string{"OLD_STATE_ID": d.bootStateID("spire", "keylime")})
	d.spire.boot(otherShimPath)
	d.spire.wantRejected("keylime", attest.RuleBootPolicy)
	setEnv(d.docRunner, map[string]string{"STATE_ID": d.bootStateID("spire", "keylime")})
}

// checkHostState checks that host spire can log in only while its state is "active". It also sets
// TPM_ID to the host's TPM ID.
func (d *authMethodDoc) checkHostState() {
	setEnv(d.docRunner, map[string]string{"TPM_ID": d.spire.id})
	if d.read(mountPath + "/host/spire")["state"] == "active" {
		d.spire.login("keylime")
	} else {
		d.spire.wantRejected("keylime", attest.RuleHostDisabled)
	}
}

// checkQuota checks the documented rate limit. Challenges and logins for the role count toward the
// same limit, and requests for other roles do not count.
func (d *authMethodDoc) checkQuota() {
	if d.section != "Audit" || d.quotaChecked {
		return
	}
	d.quotaChecked = true
	const rate = 120 // the rate in the document
	d.delete("sys/quotas/rate-limit/tpm-keylime")
	if _, err := d.shell.run(d.t, d.lastScript); err != nil {
		d.t.Fatal(err)
	}
	if got := d.countStatuses("keylime", rate); got[http.StatusBadRequest] != rate {
		d.t.Errorf("within the quota: %v", got)
	}
	if got := d.countStatuses("keylime", 2); got[http.StatusTooManyRequests] != 2 {
		d.t.Errorf("a challenge and a login over the quota: %v", got)
	}
	if got := d.countStatuses("guests", 2); got[http.StatusBadRequest] != 2 {
		d.t.Errorf("another role: %v", got)
	}
	d.delete("sys/quotas/rate-limit/tpm-keylime")
}

// checkAuditLog checks that the audit entry of a login shows the role and the host in clear text,
// and the quote only as an HMAC.
func (d *authMethodDoc) checkAuditLog() {
	d.spire.login("keylime")
	text, err := os.ReadFile(filepath.Join(filepath.Dir(d.node.LogFile()), "audit.log"))
	must.OK(d.t, err)
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	var entry struct {
		Request struct {
			Path string
			Data map[string]any
		}
		Auth struct{ Metadata map[string]string }
	}
	for _, line := range slices.Backward(lines) {
		must.OK(d.t, json.Unmarshal([]byte(line), &entry))
		if entry.Request.Path == mountPath+"/login" && entry.Auth.Metadata != nil {
			break
		}
	}
	quote, _ := entry.Request.Data["quote"].(string)
	if entry.Request.Data["role"] != "keylime" || entry.Auth.Metadata["host"] != "spire" || !strings.HasPrefix(quote, "hmac-sha256:") {
		d.t.Errorf("the audit log has %+v", entry)
	}
}

// installNextPlugin builds the next version of the plugin and copies it to the plugin directory,
// unless it is already there.
func (d *authMethodDoc) installNextPlugin() {
	name := pluginProgram + "-" + nextVersion
	if _, err := os.Stat(filepath.Join(d.pluginDir(), name)); err == nil {
		return
	}
	text, err := os.ReadFile(buildPlugin(d.t, d.t.TempDir(), nextVersion))
	must.OK(d.t, err)
	must.OK(d.t, os.WriteFile(filepath.Join(d.pluginDir(), name), text, 0o700))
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
