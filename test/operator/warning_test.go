// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

func TestNewRootIsNeverAdvisedOrSilent(t *testing.T) {
	t.Parallel()
	const warning = "gives the existing fleet a new root CA"
	f := newInitializedFleet(t, "")
	f.Enrol("web", "nginx", "web.test")
	f.Delete(fleettest.AuthPath + "/role/" + fleettest.AuthRole)
	runOmenLine(t, "status").expect(10, "Run: omen init")
	runOmenLine(t, "init --dry-run").expectAbsent(warning)

	f.Delete("sys/mounts/pki_int")
	f.Delete("sys/mounts/pki_root")
	status := runOmenLine(t, "status")
	status.expect(10, "pki_int")
	status.expectAbsent("Run: omen init")
	runShell(t, "omen init").after(warning).after("[y/N]")
}

func TestEnableSaysWhenHostWasBlocked(t *testing.T) {
	t.Parallel()
	newFleet(t).Enrol("web", "nginx", "web.test")
	runOmenLine(t, "quarantine web -y").expect(0)
	runShell(t, "omen enable web").after("web was quarantined at 2").after("[y/N]")
}

func TestInitNamesWhatOpenBaoLacks(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	runShell(t, "BAO_ADDR=http://127.0.0.1:1 omen init -y").after("needs a listener with TLS")

	f.Write("sys/policies/acl/admin", map[string]any{"policy": `path "sys/mounts/*" { capabilities = ["read"] }`})
	setenv(t, "BAO_TOKEN", f.CreateToken("admin"))
	runOmenLine(t, "init -y").expect(3, "needs the root token")
}

func TestEnableWarnsAboutConditionThatIsNotInForce(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	web := f.NewHost("web")
	enable := func(value string) *result {
		table := "[host.web]\nagent = 'web.example.test'\nattest = true\nrequire_attestation = " + value
		runOmenLine(t, "quarantine web -y").expect(0)
		return runOmenLine(t, "enable web -y --no-ssh -f "+writeFleetFile(t, f.hosts+table))
	}
	f.applyRequiringHost(web, "false").expect(0)
	enable("true\nlogin_key = true").expect(0, "without login_key or require_attestation")
	f.applyRequiringHost(web, "true").expect(0)
	got := enable("true")
	got.expect(0)
	got.expectAbsent("would get its secrets")
}
