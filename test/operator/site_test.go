// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/termwrap"
)

func TestInitFitsScreenAndEndsWithUsableSample(t *testing.T) {
	t.Parallel()
	newFleet(t).Delete("sys/mounts/" + fleettest.PKIPath)
	got := runOmenLogged(t, "init --yes --domain site.test --address "+getenv(t, "BAO_ADDR"))
	got.expect(0)
	isStep := func(line string) bool { return strings.HasPrefix(line, "  ") }
	lines := slices.DeleteFunc(strings.Split(got.stderr+got.stdout, "\n"), isStep)
	if rows := strings.Count(termwrap.Text(strings.Join(lines, "\n"), 80), "\n"); rows > 21 { // the command, the question and the prompt take three
		t.Errorf("the output has %d rows besides the steps", rows)
	}
	_, sample, _ := strings.Cut(got.stdout, "For example:")
	file := t.TempDir() + "/fleet.toml"
	must.OK(t, os.WriteFile(file, []byte(sample+"trust = true\n"), 0o600))
	plan := runOmenLogged(t, "plan -f "+file)
	plan.expect(10, "add node1.site.test")
	plan.expectAbsent("v0.2")
}

func TestPlanHintRepairsMistypedDomain(t *testing.T) {
	t.Parallel()
	newInitializedFleet(t, "--domain exmaple.test --domain other.test")
	plan := "plan -f " + writeFleetFile(t, "[host.web]\nnginx = [\"web.example.test\", \"a.b.other.test\", \"192.0.2.1\"]\n")
	runOmenLogged(t, plan).runHint("omen init").expect(0, "valid for only (example.test, other.test|other.test, example.test), localhost")
	runOmenLogged(t, plan).expect(10)
}

func TestRotationKeepsOtherClientWorking(t *testing.T) {
	t.Parallel()
	f := newInitializedFleet(t, "")
	setenv(t, "DIR", t.TempDir())
	oldIssuer := f.Read("pki_int/config/issuers")["default"]
	f.Write("pki_int/roles/lab", map[string]any{"allow_any_name": true, "key_type": "ec", "no_store": true, "ttl": "1h", "issuer_ref": oldIssuer})
	runShell(t, "omen ca --pem >$DIR/root.pem").expect(0)
	const asksToStart = "No rotation is under way"
	runShell(t, "omen ca replace").expect(10, asksToStart, "pki_int/roles/lab")
	runShell(t, "omen ca replace").expectAbsent(asksToStart)
	runOmenLogged(t, "ca replace -y").expect(10, `names an old CA:\s+pki_int/roles/lab`)
	runShell(t, "bao patch pki_int/roles/lab issuer_ref=default").expect(0)

	runShell(t, `set -e
bao write -field=certificate pki_int/issue/lab common_name=nas.test >$DIR/leaf.pem
bao read -field=certificate pki_int/cert/ca_chain >$DIR/chain.pem
openssl verify -show_chain -CAfile $DIR/root.pem -untrusted $DIR/chain.pem $DIR/leaf.pem`).expect(0, "Omen Intermediate CA 2")
	runOmenLogged(t, "ca replace -y").expect(0, "pki_int/roles/lab, which omen did not create")
	runShell(t, "omen ca replace").expect(10, asksToStart)
}

func TestRemoveKeepsRoleNamedAfterDNSName(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.Enrol("web", "nginx", "web.example.test")
	for _, role := range []string{"web.example.test", "web.granted.test"} {
		f.WritePKIRole(fleettest.PKIPath, role, []string{role}, nil)
	}
	f.Write("sys/policies/acl/omen-host-web", map[string]any{"policy": `path "pki_int/sign/web.granted.test" { capabilities = ["update"] }`})
	removed := runOmenLogged(t, "remove web -y")
	if roles := f.List("pki_int/roles"); !slices.Equal(roles, []string{"web.example.test", "web.granted.test"}) {
		t.Errorf("the remaining roles are %q", roles)
	}
	removed.expect(0, "web.example.test stays")
}

func TestRotationKeepsRootOfIntermediateWithSameName(t *testing.T) {
	t.Parallel()
	f := newInitializedFleet(t, "")
	f.Write("sys/mounts/pki_vpn", map[string]any{"type": "pki"})
	request := f.Write("pki_vpn/intermediate/generate/internal", map[string]any{"common_name": "Omen Intermediate CA", "key_type": "ec"})
	signed := f.Write("pki_root/root/sign-intermediate", map[string]any{"csr": request["csr"], "ttl": "24h"})
	f.Write("pki_vpn/intermediate/set-signed", map[string]any{"certificate": signed["certificate"]})
	root := f.Read("pki_root/config/issuers")["default"]
	runOmenLine(t, "ca replace -y").expect(10)
	runOmenLine(t, "ca replace -y").expect(10)
	runOmenLine(t, "ca replace -y").expect(0, `"Omen Root CA" and its key stay in pki_root`)
	if f.Read("pki_root/config/issuers")["default"] != root {
		t.Error("pki_root/crl no longer covers the other intermediate")
	}
}
