// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// The reference pages that the tests run.
const (
	authMethodDocPath   = "../../docs/plugin/auth-method.md"
	installationDocPath = "../../docs/plugin/plugin-installation.md"
	pkiDocPath          = "../../docs/plugin/pki-roles.md"
	trustedTPMsDocPath  = "../../docs/plugin/ek-certificates.md#change-the-trusted-cas"
)

// authMethodDoc runs the reference of the auth method. Its methods create the state that each
// section assumes, and check the claims that have no sample output.
type authMethodDoc struct {
	*docRunner
	web3, web4, web5 *fakeHost
	quotaChecked     bool // set after checkQuota has run
}

// checkAuthMethodDoc mounts the plugin, runs the reference of the auth method, and then upgrades
// the plugin. The tests in tools/release run the sections that install the plugin.
func checkAuthMethodDoc(t *testing.T, s *testServer) {
	d := &authMethodDoc{docRunner: s.newRunner(t), web3: s.newHost(shimPath), web4: s.newHost(shimPath), web5: s.newHost(shimPath)}
	useTPM := func(h *fakeHost) { setEnv(d.docRunner, map[string]string{"TPM_ID": h.id}) }
	d.setup = map[string]func(){
		"Mount the auth method":      func() { s.delete("sys/" + mountPath) },
		"Enrol a host by its TPM ID": func() { useTPM(d.web3) },
		"Import an inventory":        func() { useTPM(s.newHost(shimPath)) },
		"Enrol a host with a ticket": func() {
			d.web3.login("web")
			useTPM(d.web4)
		},
		"Approve a waiting host":      d.setUpApproval,
		"Monitor, then enforce":       d.setUpMonitoring,
		"Accept a changed boot state": d.changeBootLoader,
		"Block a host":                d.checkHostState,
		"Quotas": func() {
			d.web5.login("guests")
			// This login works because an earlier section re-enabled the host.
			d.web3.login("web")
		},
		"Audit log":             d.checkQuota,
		"Statistics and alarms": d.checkAuditLog,
		"Write your own client": d.writeClientMessages,
		"Upgrade the plugin":    d.installNextPlugin,
	}
	d.runSection(t, installationDocPath, "Mount the auth method")
	d.runDoc(t, authMethodDocPath)
	d.runSection(t, installationDocPath, "Upgrade the plugin")
	if version := s.read("sys/" + mountPath)["running_plugin_version"]; version != nextVersion {
		t.Errorf("the mount runs plugin version %v after the upgrade", version)
	}
	d.web3.login("web")
	d.checkChecksumRepair(t)
}

// checkChecksumRepair replaces the running plugin's binary with a different build, and checks that
// the documented upgrade commands register its checksum without losing host records.
func (d *authMethodDoc) checkChecksumRepair(t *testing.T) {
	t.Helper()
	path := filepath.Join(d.pluginDir(), pluginProgram+"-"+nextVersion)
	changed := append(must.Get(os.ReadFile(path))(t), 0)
	must.OK(t, os.Remove(path)) // a running program cannot be overwritten
	must.OK(t, os.WriteFile(path, changed, 0o700))
	d.runSection(t, installationDocPath, "Upgrade the plugin")
	if got, want := d.read("sys/" + mountPath)["running_sha256"], fmt.Sprintf("%x", sha256.Sum256(changed)); got != want {
		t.Errorf("the mount runs the binary %v, want %s", got, want)
	}
	d.web3.login("web")
}

// writeClientMessages writes a challenge request and a login request to the files that the
// documented commands send.
func (d *authMethodDoc) writeClientMessages() {
	freshHost := d.newHost(shimPath) // a host whose AK is not pinned yet
	request, err := freshHost.Request("web")
	must.OK(d.t, err)
	d.writeJSON("challenge.json", request)
	c, err := d.web3.Challenge(d.t.Context(), d.mount, "web")
	must.OK(d.t, err)
	login, err := d.web3.Answer(c, attacker.Login{Role: "web", Audience: d.audience()})
	must.OK(d.t, err)
	d.writeJSON("login.json", login)
}

func (d *authMethodDoc) writeJSON(file string, message any) {
	text, err := json.Marshal(message)
	must.OK(d.t, err)
	d.shell.write(d.t, file, string(text))
}

// setUpApproval enrols host web4 with the ticket from the previous section. On later calls, it
// attempts a login of host web5, which makes that host pending.
func (d *authMethodDoc) setUpApproval() {
	if wrapped, err := os.ReadFile(filepath.Join(d.shell.dir, "ticket")); err == nil {
		secret, err := d.admin.Logical().UnwrapWithContext(d.t.Context(), strings.TrimSpace(string(wrapped)))
		must.OK(d.t, err)
		var ticket []byte
		must.OK(d.t, json.Unmarshal([]byte(`"`+secret.Data["ticket"].(string)+`"`), &ticket))
		if host := d.web4.loginWithTicket("edge", attest.Ticket(ticket))["host"]; host != "web4" {
			d.t.Errorf("the ticket enrolled the host %q", host)
		}
		must.OK(d.t, os.Remove(filepath.Join(d.shell.dir, "ticket")))
		setEnv(d.docRunner, map[string]string{"TPM_ID": d.web5.id})
		return // the document has not created the role "guests" yet
	}
	d.web5.tryLogin("guests", nil)
}

// setUpMonitoring logs host web3 in with the role's current settings. If the role checks the boot
// state, setUpMonitoring sets STATE_ID to that state.
func (d *authMethodDoc) setUpMonitoring() {
	if boot := d.web3.login("web")["boot"]; boot != "not-checked" {
		setEnv(d.docRunner, map[string]string{"STATE_ID": d.bootStateID("web3", "web")})
	}
}

// changeBootLoader reboots host web3 with a different boot loader, and checks that its login is
// rejected. It sets OLD_STATE_ID and STATE_ID to the two boot states. Later calls do nothing.
func (d *authMethodDoc) changeBootLoader() {
	if d.web3.pcrDigest() != d.web4.pcrDigest() {
		return
	}
	if boot := d.web3.login("web")["boot"]; boot != "accepted" {
		d.t.Errorf("boot is %s", boot)
	}
	setEnv(d.docRunner, map[string]string{"OLD_STATE_ID": d.bootStateID("web3", "web")})
	d.web3.boot(otherShimPath)
	d.web3.wantRejected("web", attest.RuleBootPolicy)
	setEnv(d.docRunner, map[string]string{"STATE_ID": d.bootStateID("web3", "web")})
}

// checkHostState checks that host web3 can log in only while its state is "active". It also sets
// TPM_ID to the host's TPM ID.
func (d *authMethodDoc) checkHostState() {
	setEnv(d.docRunner, map[string]string{"TPM_ID": d.web3.id})
	if d.read(mountPath + "/host/web3")["state"] == "active" {
		d.web3.login("web")
	} else {
		d.web3.wantRejected("web", attest.RuleHostDisabled)
	}
}

// checkQuota checks the documented rate limit. Challenges and logins for the role count toward the
// same limit, and requests for other roles do not count.
func (d *authMethodDoc) checkQuota() {
	if d.section != "Audit log" || d.quotaChecked {
		return
	}
	d.quotaChecked = true
	const rate = 120 // the rate in the document
	d.delete("sys/quotas/rate-limit/tpm-web")
	if _, err := d.shell.run(d.t, d.lastScript); err != nil {
		d.t.Fatal(err)
	}
	if got := d.countStatuses("web", rate); got[http.StatusBadRequest] != rate {
		d.t.Errorf("within the quota: %v", got)
	}
	if got := d.countStatuses("web", 2); got[http.StatusTooManyRequests] != 2 {
		d.t.Errorf("a challenge and a login over the quota: %v", got)
	}
	if got := d.countStatuses("guests", 2); got[http.StatusBadRequest] != 2 {
		d.t.Errorf("another role: %v", got)
	}
	d.delete("sys/quotas/rate-limit/tpm-web")
}

// checkAuditLog checks that the audit entry of a login shows the role and the host in clear text,
// and the quote only as an HMAC.
func (d *authMethodDoc) checkAuditLog() {
	d.web3.login("web")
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
	if entry.Request.Data["role"] != "web" || entry.Auth.Metadata["host"] != "web3" || !strings.HasPrefix(quote, "hmac-sha256:") {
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
