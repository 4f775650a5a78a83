// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// The policies that omen init prints are enough for the commands that they are for.
func TestPrintedPolicies(t *testing.T) {
	f := server.New(t)
	f.Ready()
	storePolicies(t, f)
	web := f.Enrol("web", "nginx", "web.example.test")
	file := fleetFile(t, enrolled(1, ""))
	as := func(policy string, lines ...string) {
		web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
		t.Setenv("BAO_TOKEN", f.Token(policy))
		for _, line := range append([]string{"hosts", "hosts --problems", "host web", "pending", "quarantine web -y", "enable web -y"}, lines...) {
			types(t, "", strings.Fields(line)...).ends(0)
		}
	}
	as("omen-on-call")
	types(t, "", "replace", "web", string(f.Host("web").ID), "-y").ends(3)
	as("omen-operator", "quarantine web --revoke -y", "enable web -y", "apply -y -f "+file, "plan -f "+file, "audit", "import -f -", "join-line nginx", "remove web -y", "release web -y")

	f.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"way_in": "pending", "secure_boot": "monitor"})
	db, board, stranger := f.Host("db"), f.Host("db"), f.Host("stranger")
	for _, h := range []*fleettest.Host{db, board, stranger} {
		refused(t, h, attest.RulePending)
	}
	types(t, db.ID.Code().String(), "approve", "db", "-f", fleetFile(t, "[host.db]\nnginx = \"db.example.test\"\n")).ends(0, "db is approved")
	db.Renew(fleettest.PKI, "db.nginx", "db.example.test")
	types(t, "", "baseline", "promote", "db", "--baseline", "fleet", "-y").ends(0)
	types(t, "", "replace", "db", board.ID.Code().String(), "-y").ends(0)
	board.LogIn()
	types(t, "", "deny", stranger.ID.Code().String(), "-y").ends(0)
	refused(t, stranger, attest.RuleHostDisabled)
}

func refused(t *testing.T, h *fleettest.Host, want attest.Rule) {
	t.Helper()
	if _, rule := h.Try(); rule != want {
		t.Fatalf("%s is refused by %q, want %q", h.Name, rule, want)
	}
}

// storePolicies stores the policies that omen init prints.
func storePolicies(t *testing.T, f *fleettest.Fleet) {
	t.Helper()
	printed := types(t, "", "init", "--policies")
	printed.ends(0)
	for _, found := range regexp.MustCompile(`(?s)bao write (\S+) policy=- <<'END'\n(.*?)END`).FindAllStringSubmatch(printed.out, -1) {
		f.Write(found[1], map[string]any{"policy": found[2]})
	}
}

// asOperator logs in with the printed policy of an operator, and returns the way back.
func asOperator(t *testing.T, f *fleettest.Fleet) (back func()) {
	t.Helper()
	storePolicies(t, f)
	before := os.Getenv("BAO_TOKEN")
	t.Setenv("BAO_TOKEN", f.Token("omen-operator"))
	return func() { t.Setenv("BAO_TOKEN", before) }
}
