// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

// issueFromSiteRole creates a role of the site, and returns the serial number of a certificate from it.
func (f *revokeFleet) issueFromSiteRole(mount, role, name, keyType string) string {
	f.WriteSiteRole(mount, role, name)
	return fmt.Sprint(f.Write(mount+"/issue/"+role, map[string]any{"common_name": name, "key_type": keyType})["serial_number"])
}

func TestRevocationSparesOnlyWhatHostCouldNotGet(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	f.MountPKI("pki_lab")
	held := f.install(f.Enrol("web", "nginx"), "web.test")
	device := f.issueFromSiteRole("pki_lab", "web.lan", "ipmi.test", "ec")
	f.issueFromSiteRole("pki_lab", "printers", "printer.test", "ec")
	rsa := f.issueFromSiteRole("pki_int", "devices", "web.test", "rsa")
	runOmenLine(t, "status").expectAbsent("lan ")
	f.quarantine("web", wantedLists{code: 10, shared: []string{rsa}, unexplained: []string{device}})
	f.wantCRL("pki_int", held)
	f.wantCRL("pki_lab")

	// A policy of the login role counts as much as the host's own.
	f.Write("sys/policies/acl/extra", map[string]any{"policy": `path "pki_lab/issue/web.*" { capabilities = ["update"] }`})
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"token_policies": "extra"})
	runOmenLine(t, "remove web --revoke -y").expect(0, "pki_lab/roles/web.lan stays")
	f.wantCRL("pki_lab", device)
	f.wantSame("roles", f.List("pki_lab/roles"), []string{"printers", "web.lan"})
	f.wantSame("roles", f.List("pki_int/roles"), []string{"devices"})
}

func TestApplyNeitherGrantsNorDeletesSiteRole(t *testing.T) {
	t.Parallel()
	f := newRevokeFleet(t)
	entry := fmt.Sprintf("[host.web]\ntpm = %q\nssh = false\nnginx = 'web.test'\n", f.NewHost("web").ID)
	apply := func(flags, lines string) *result {
		return runOmenLine(t, "apply -y "+flags+" -f "+writeFleetFile(t, entry+lines))
	}
	const path = "pki_int/roles/web.postgresql"
	f.WriteSiteRole("pki_int", "web.postgresql", "db.test")
	before := fmt.Sprint(f.Read(path))
	checkUntouched := func() {
		t.Helper()
		if policy := fmt.Sprint(f.Read("sys/policies/acl/omen-host-web")); strings.Contains(policy, "postgresql") {
			t.Errorf("the policy grants the role: %s", policy)
		}
		if after := fmt.Sprint(f.Read(path)); after != before {
			t.Errorf("the role is now %s", after)
		}
	}
	otherHost := fmt.Sprintf("[host.db]\ntpm = %q\nssh = false\nnginx = 'db.test'\n", f.NewHost("db").ID)
	for _, flags := range []string{"", "", "--prune"} {
		apply(flags, "").expect(0)
		checkUntouched()
	}
	runOmenLine(t, "plan -f "+writeFleetFile(t, entry+otherHost)).expect(10, "add db.test")

	// Earlier releases have granted such roles.
	f.WriteHostPolicy("web", "pki_int/sign/web.nginx", "pki_int/sign/web.postgresql")
	apply("--prune", "").expect(0, "remove the permission to use "+path)
	checkUntouched()

	apply("", "postgresql = 'sql.test'").expect(0, "overwrite these values of "+path+`.*allowed_domains=\["db.test"\].*key_type="any"`)
	if f.CanSign("web.postgresql", "db.test") {
		t.Error("the host has gained a name of the site")
	}
}
