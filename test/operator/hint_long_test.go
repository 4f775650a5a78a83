// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

const rolePath = fleettest.Auth + "/role/" + fleettest.Role

// says types a command of omen whose words have no blanks.
func says(t *testing.T, line string) *answer {
	t.Helper()
	return types(t, "", strings.Fields(line)...)
}

// inFolder makes a folder with a fleet.toml the current one, as hints assume.
func inFolder(t *testing.T, hosts string) {
	t.Helper()
	bao, err := baotest.FindBao() // from the checkout
	must.OK(t, err)
	t.Setenv("OMEN_BAO", bao)
	t.Chdir(filepath.Dir(fleetFile(t, hosts)))
}

func listed(h *fleettest.Host) string {
	return fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = \"%[1]s.example.test\"\n", h.Name, h.ID)
}

// Each line "next" of omen host does what it says.
func TestHintsOfHost(t *testing.T) {
	f := server.New(t)
	f.Ready()
	old, web := f.Enrol("web", "nginx", "web.example.test"), f.Host("web")
	replaced := says(t, "host web").follow("omen replace", "TPM_ID", string(web.ID))
	web.LogIn()
	replaced.follow("omen release").ends(0, string(old.ID)+" .* may be enrolled again")

	for _, stop := range []string{"quarantine", "disable"} {
		f.Write(fleettest.Auth+"/host/web/"+stop, nil)
		says(t, "host web").follow("omen enable").ends(0)
		web.LogIn()
	}

	f.Write(fleettest.Auth+"/host/web", map[string]any{"roles": ""})
	says(t, "host web").follow("bao write", "ROLE", fleettest.Role).ends(0)
	web.LogIn()

	f.Delete(fleettest.PKI + "/roles/web.nginx")
	inFolder(t, listed(web))
	says(t, "host web").follow("omen apply").ends(0)
	web.Renew(fleettest.PKI, "web.nginx", "web.example.test")

	says(t, "quarantine web -y").ends(0)
	says(t, "host web").follow("omen remove").ends(0)
	says(t, "host web").follow("omen hosts").ends(0)
	says(t, "release db").follow("omen release").ends(0, string(web.ID))
}

// The lines of omen host about a refusal let the host in, or stop it.
func TestHintsAfterRefusal(t *testing.T) {
	f := server.New(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	stopsOrMends := func(rule attest.Rule, mend string) {
		t.Helper()
		refused(t, web, rule)
		said := says(t, "host web")
		said.follow("omen quarantine").ends(0)
		refused(t, web, attest.RuleHostDisabled)
		says(t, "enable web -y").ends(0)
		said.follow(mend).ends(0)
		web.LogIn()
	}
	web.TPM.Reset()
	web.LogIn()
	web.TPM.Clear()
	stopsOrMends(attest.RuleClone, "bao write")

	says(t, "baseline promote web").follow("bao write").ends(0)
	if said := says(t, "baseline promote web"); strings.Contains(said.errors, "monitor") {
		t.Errorf("it would lower a check that is on: %s", said.errors)
	}
	web.LogIn()
	first := says(t, "baseline promote web")
	first.add("--baseline", "NAME", "fleet").ends(0)
	first.follow("bao write", "NAME", "fleet").ends(0)
	web.LogIn()
	web.TPM.Reset()
	must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
	f.Write(rolePath, map[string]any{"pcr_values": "enforce"})
	stopsOrMends(attest.RuleBootPolicy, "omen baseline promote")

	says(t, "baseline promote web -y --baseline other").ends(0)
	f.Write(rolePath, map[string]any{"baselines": "fleet,other"})
	web.LogIn()
	says(t, "baseline promote web --role typo").add("--role", "ROLE", fleettest.Role).add("--baseline", "NAME", "other").ends(0)
}

// A host is held to what its new board boots, as the note of omen replace says.
func TestHintsForBootOfNewBoard(t *testing.T) {
	f := server.New(t)
	f.Ready()
	f.Write(rolePath, map[string]any{"secure_boot": "monitor"})
	f.Enrol("web", "nginx", "web.example.test")
	f.Write(fleettest.Auth+"/host/web", map[string]any{"pcr_digests": strings.Repeat("2a", 32)})
	board := f.Host("web")
	inFolder(t, listed(board)+"boot = \"enforce\"\n")
	said := says(t, "replace web -y "+string(board.ID))
	board.LogIn()
	said.follow("omen apply").ends(0)
	board.LogIn()
	board.TPM.Reset()
	must.OK(t, board.TPM.Extend(0x000b, 4, make([]byte, 32)))
	refused(t, board, attest.RuleBootPolicy)
}

func TestHintsForWaitingMachine(t *testing.T) {
	f := server.New(t)
	f.Write(rolePath, map[string]any{"way_in": "pending"})
	refused(t, f.Host("web"), attest.RulePending)
	says(t, "deny -y "+f.Host("other").ID.Code().String()).follow("omen pending").ends(0, `\(virtual\)`)
}

// After its remedy, omen audit no longer has a finding.
func TestHintsOfAudit(t *testing.T) {
	f := server.New(t)
	f.Ready()
	web := f.Enrol("web", "nginx", "web.example.test")
	web.LogIn()
	inFolder(t, listed(web))
	wide := func(role string) func() {
		return func() {
			f.PKIRole(fleettest.PKI, role, []string{"web.example.test"}, map[string]any{"allow_subdomains": true})
		}
	}
	for _, row := range []struct {
		remedy string
		cause  func()
	}{
		{"bao write", func() {
			f.Write(fleettest.PKI+"/config/cluster", map[string]any{"path": os.Getenv("BAO_ADDR") + "/v1/" + fleettest.PKI})
			f.Write(fleettest.PKI+"/config/acme", map[string]any{"enabled": true})
		}},
		{"bao delete", func() { f.Share(web, "alice") }},
		{"omen apply", wide("web.nginx")},
		{"bao delete", wide("web.shop")}, // no program of the fleet file has this name
	} {
		row.cause()
		says(t, "audit").follow(row.remedy).ends(0)
		says(t, "audit").ends(0, "nothing found")
		web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	}
}

func TestHintsOfQuarantine(t *testing.T) {
	f := server.New(t)
	web := f.Enrol("web", "nginx", "web.example.test", "www.example.test")
	f.Enrol("a", "nginx", "www.example.test").LogIn()
	f.Enrol("b", "nginx", "www.example.test").LogIn()
	serial := web.Renew(fleettest.PKI, "web.nginx", "www.example.test")
	said := says(t, "quarantine web --revoke -y")
	said.ends(10, `may belong to a or b\. `)
	said.follow("bao write").ends(0)
	f.Read(fleettest.PKI + "/crl/rotate")
	if revoked := f.Revoked(fleettest.PKI); !slices.Equal(revoked, []string{serial}) {
		t.Errorf("revoked %q", revoked)
	}
}

// The hint about a refused request shows the permission that is missing.
func TestHintsForPermissions(t *testing.T) {
	f := server.New(t)
	f.Enrol("web", "nginx", "web.example.test")
	f.Write("sys/policies/acl/some", map[string]any{"policy": `path "auth/tpm/*" { capabilities = ["read", "list"] }
		path "pki_int/roles/*" { capabilities = ["read"] }`})
	t.Setenv("BAO_TOKEN", f.Token("some"))
	says(t, "audit").follow("bao token capabilities").ends(0, `^deny\n$`)
	says(t, "hosts").follow("bao token capabilities").ends(0, `^read\n$`)

	atShell(t, "bao token revoke -self").ends(0)
	ended := says(t, "pending")
	ended.follow("bao token capabilities").ends(2, "permission denied")
	t.Setenv("HOME", t.TempDir())
	t.Setenv("BAO_TOKEN", "")
	for _, said := range []*answer{ended, says(t, "pending")} {
		said.follow("bao login", "login", "login - <"+saved(t, f.Token("some"))).ends(0) // instead of typing the token
		says(t, "pending").ends(0)
	}
}

func TestHintsForRateLimit(t *testing.T) {
	f := server.New(t)
	t.Setenv("BAO_MAX_RETRIES", "0")
	atShell(t, "BAO_NAMESPACE= bao write sys/quotas/rate-limit/few rate=1 interval=1h path="+f.Namespace+"/").ends(0)
	says(t, "hosts").follow("BAO_NAMESPACE= bao list").ends(0, "(?m)^few$")
}

// Each command that finds something missing names the omen init that creates it.
func TestHintsForInit(t *testing.T) {
	f := server.New(t)
	for _, path := range []string{"auth/tpm", "mounts/" + fleettest.PKI, "mounts/" + fleettest.Clients} {
		f.Delete("sys/" + path)
	}
	address := os.Getenv("BAO_ADDR")
	first := says(t, "hosts").follow("omen init")
	ready := first.add("--address", "https://HOST:PORT", address)
	ready.follow("omen join-line").ends(0, "^omen-agent join ")
	says(t, "join-line verifier").follow("omen init").ends(0)
	says(t, "join-line verifier").ends(0)
	inFolder(t, "")
	ready.follow("omen plan").ends(0)
}

// Each option that a hint of omen init names takes it a step further.
func TestHintsOfInit(t *testing.T) {
	f := server.New(t)
	f.Delete("sys/" + fleettest.Auth)
	f.Write("sys/"+fleettest.Auth, map[string]any{"type": "userpass"})
	f.Delete("sys/mounts/" + fleettest.PKI)
	root := foreignCA(t, f, fleettest.PKI)
	atShell(t, "omen init").add("--auth-path", "NAME", "hosts").add("--address", "https://HOST:PORT", os.Getenv("BAO_ADDR")).
		add("--pki").add("--pki-root", "FILE", root).ends(0, "pki_int signs their certificates")
	says(t, "join-line nginx").ends(0, "auth/hosts")
}

// add types the command again, with the option that its hint names.
func (a *answer) add(option string, fill ...string) *answer {
	a.t.Helper()
	_, hint, _ := strings.Cut(a.errors, "hint: ")
	words := strings.Fields(strings.ReplaceAll(hint, ",", " "))
	at := slices.Index(words, option)
	if at < 0 {
		a.t.Fatalf("%s does not name %s:\n%s%s", a.line, option, a.out, a.errors)
	}
	return atShell(a.t, a.line+" "+strings.NewReplacer(fill...).Replace(option+" "+words[at+1]))
}
