// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/issuer"
)

// finishRotation runs the remaining stages of "omen ca replace" in a fleet without hosts. It checks
// that "omen init" has nothing to do between the stages.
func finishRotation(t *testing.T, stages int) *result {
	t.Helper()
	for range stages - 1 {
		if plan := runOmenLogged(t, "init --commands"); plan.stdout != "" {
			t.Errorf("omen init has pending changes:\n%s", plan.stdout)
		}
		runOmenLogged(t, "ca replace -y").expect(10)
	}
	last := runOmenLogged(t, "ca replace -y")
	last.expect(0, "The CAs are replaced")
	return last
}

// TestNextRootCannotWidenNameConstraints follows the hint of "omen init" to a root with name
// constraints, and checks that later roots can only narrow them.
func TestNextRootCannotWidenNameConstraints(t *testing.T) {
	f := newInitializedFleet(t, "")
	runOmenLogged(t, "ca").expect(0, "valid for any name", "impersonate any website")
	runOmenLogged(t, "init --domain example.test").runHint("omen ca replace").expect(10, "valid for only example.test, localhost", "No hosts left to wait for")
	finishRotation(t, 2)
	runOmenLogged(t, "init --domain example.test").expect(0)
	runOmenLogged(t, "ca replace -y --domain example.test --domain other.test").expect(1, "hosts refuse a new root that is also valid for other.test", "omen init --pki pki_omen_int")
	runOmenLogged(t, "ca replace -y --domain test").expect(1, "also valid for test")
	runOmenLogged(t, "ca replace -y --domain a.example.test").expect(10, "valid for only a.example.test, localhost")
	finishRotation(t, 2)
	wantRotationComplete(t, f, 3)

	runOmen(t, "", "ca").runHint("omen ca --pem", "omen-root.crt", t.TempDir()+"/omen-root.crt").expect(0)
	var status setup.CAStatus
	runOmen(t, "", "ca", "--output", "json").decodeJSON(&status)
	root := status.CAs[0]
	runShell(t, "curl -sf --cacert $BAO_CACERT "+root.URL+" | sha256sum").expect(0, root.SHA256)
}

const externalRootScript = `set -e
openssl req -x509 -newkey rsa:2048 -nodes -keyout OLD-ROOT.key -out OLD-ROOT.pem -subj '/O=Example/CN=Example Root' -days 900 \
	-addext keyUsage=critical,keyCertSign,cRLSign %s
bao secrets enable -path=pki_int pki
bao write -field=csr pki_int/intermediate/generate/internal common_name='Example CA' key_type=ec > int.csr
echo 'basicConstraints=critical,CA:true
keyUsage=critical,keyCertSign,cRLSign' > int.ext
openssl x509 -req -in int.csr -CA OLD-ROOT.pem -CAkey OLD-ROOT.key -days 800 -extfile int.ext -out int.pem
bao write pki_int/intermediate/set-signed certificate=@int.pem
omen init --yes --address $BAO_ADDR --pki pki_int --pki-root OLD-ROOT.pem
`

// newFleetWithExternalRoot returns a fleet whose root certificate and key are files in the working
// directory, outside OpenBao.
func newFleetWithExternalRoot(t *testing.T, options string) *fleettest.Fleet {
	t.Helper()
	f := newFleet(t)
	f.Delete("sys/mounts/" + fleettest.PKIPath)
	bao, err := baotest.FindBao()
	must.OK(t, err)
	setenv(t, "OMEN_BAO", bao)
	t.Chdir(t.TempDir())
	runShell(t, fmt.Sprintf(externalRootScript, options)).expect(0)
	return f
}

func TestRotationWithExternalRootKey(t *testing.T) {
	f := newFleetWithExternalRoot(t, "")
	if got := runOmenLogged(t, "ca --json"); strings.Contains(got.stdout, "/pki_root/ca") {
		t.Error("omen ca offers a download of a root that OpenBao does not have")
	}
	restoreToken := useOperatorToken(t, f)
	runOmenLogged(t, "ca replace -y --domain example.test").expect(1, `create the root CA "Example Root 2" in pki_root`, "its key is not in OpenBao")
	refused := runOmenLogged(t, "ca replace -y")
	refused.expect(1, "sign the new root on the machine that has the old root's key")
	_, commands, _ := strings.Cut(refused.stderr, "again:\n")
	runShell(t, "set -e\n"+commands).expect(0)
	runOmenLogged(t, "ca replace -y").expect(10, `create the intermediate CA "Example CA 2" in pki_int, under the new root`)

	bao := connect(t).FindMounts()
	if found := issuer.Successors(bao.Chain(fleettest.PKIPath, "default")[1:], bao.Fleet().PKI.Roots()[:1], time.Now()); len(found) != 1 {
		t.Errorf("hosts find %d successors", len(found))
	}
	runOmenLogged(t, "ca replace -y").expect(10, `start issuing certificates from "Example CA 2"`)
	runShell(t, "bao read -field=certificate pki_int/cert/ca | openssl verify -CAfile OLD-ROOT.pem -untrusted cross.pem").expect(0)
	restoreToken()
	finishRotation(t, 1).expect(0, `"Example CA" and its key stay in pki_int`)

	// pki_root exists now, so "omen init" withdraws the operators' permission to create it.
	mayCreateMount := func() bool {
		return strings.Contains(f.Read("sys/policies/acl/omen-operator")["policy"].(string), `"sys/mounts/pki_root"`)
	}
	wasAllowed := mayCreateMount()
	runOmenLogged(t, "init --yes").expect(0, "store the policy omen-operator")
	if isAllowed := mayCreateMount(); !wasAllowed || isAllowed {
		t.Errorf("permission to create pki_root: %v before omen init and %v after, want true and false", wasAllowed, isAllowed)
	}

	finishRotation(t, 3).expect(0, `their keys: "Example Root 2" in pki_root`, `"Example CA 2" and its key stay in pki_int`)
	signer := bao.Chain(fleettest.PKIPath, "default")[0]
	if keys := f.List("pki_int/keys"); len(keys) != 3 || time.Until(signer.NotAfter) < 1800*24*time.Hour {
		t.Errorf("pki_int has the keys %q; its CA expires at %s", keys, signer.NotAfter)
	}
}

func TestRotationRejectsExcludedNameConstraints(t *testing.T) {
	newFleetWithExternalRoot(t, "-addext 'nameConstraints=critical,excluded;DNS:bank.test'")
	runOmenLogged(t, "ca replace -y").expect(1, "has constraints that omen cannot copy to a new root")
}

// TestRotationKeepsRootInUse uses a root that has also issued unrelated certificates.
// That root must keep its key and stay the mount's default issuer. The rotation must also turn off
// default_follows_latest_issuer, which would switch a mount to the next CA immediately.
func TestRotationKeepsRootInUse(t *testing.T) {
	f := newInitializedFleet(t, "")
	f.Write("pki_root/roles/vpn", map[string]any{"allow_any_name": true, "key_type": "ec"})
	f.Write("pki_root/issue/vpn", map[string]any{"common_name": "vpn.example.test", "ttl": "100h"})
	f.WritePKIRole(fleettest.PKIPath, "unkept", []string{"a.example.test"}, map[string]any{"no_store": true})
	for _, mount := range []string{"pki_root", fleettest.ClientsPKIPath} {
		f.Write(mount+"/config/issuers", map[string]any{"default": f.Read(mount + "/config/issuers")["default"], "default_follows_latest_issuer": true})
	}
	runOmenLogged(t, "ca replace -y").expect(10, "turn off default_follows_latest_issuer in pki_root")
	runOmenLogged(t, "ca").expect(0, `(?m)^pki_keylime_clients root +expires \S+ \S+ UTC  issues`)
	finishRotation(t, 2).expect(0, `"Omen Root CA" and its key stay in pki_root, because .* "vpn.example.test"`, "does not store the certificates of pki_int/roles/unkept")
	if name := connect(t).Chain("pki_root", "default")[0].Subject.CommonName; name != "Omen Root CA" || len(f.List("pki_root/keys")) != 2 {
		t.Errorf("the default of pki_root is %s", name)
	}
}

// An expired CA cannot issue certificates, so waiting for the hosts to renew would be pointless.
func TestExpiredCARotationSkipsWait(t *testing.T) {
	f := newFleet(t)
	f.Delete(fleettest.PKIPath + "/root")
	f.Write(fleettest.PKIPath+"/root/generate/internal", map[string]any{"common_name": "Brief", "key_type": "ec", "ttl": "2s"})
	f.StoreJoinDocument()
	f.Enrol("web", "nginx", "web.example.test").Login()
	notAfter := connect(t).Chain(fleettest.PKIPath, "default")[0].NotAfter
	wait.For(t, time.Minute, "the CA to expire", func() bool { return !time.Now().Before(notAfter) })
	runOmenLogged(t, "ca replace -y").expect(10, `"Brief" has expired, so no host will accept its successor`)
	runOmenLogged(t, "ca replace -y").expect(10, `start issuing certificates from "Brief 2"`, "0 of 1 hosts")
	runOmenLogged(t, "ca").expect(0, `(?m)^pki_keylime_clients root +expires \S+ \S+ UTC  issues`)
}

// TestManuallyReplacedCAIsReported checks that omen detects a CA that is not in the join document,
// and prints a command that repairs the fleet.
func TestManuallyReplacedCAIsReported(t *testing.T) {
	f := newFleet(t)
	runOmenLogged(t, "ca").expect(1, "OpenBao has no join document")
	f.StoreJoinDocument()
	f.Delete(fleettest.PKIPath + "/root")
	root := f.Write(fleettest.PKIPath+"/root/generate/internal", map[string]any{"common_name": "By hand", "key_type": "ec"})["certificate"]
	file := filepath.Join(t.TempDir(), "root.pem")
	must.OK(t, os.WriteFile(file, []byte(fmt.Sprint(root)), 0o600))
	runOmenLogged(t, "ca replace -y").expect(1, "does not chain to a root in the join document", "omen init --pki-root FILE")
	refused := runOmenLogged(t, "init --yes")
	refused.expect(1, `no longer chains to the fleet's root, but to "By hand"`)
	refused.runHint("omen init", "FILE", file).expect(0, `hosts will trust the root "By hand"`, getenv(t, "BAO_ADDR"))
	runOmenLogged(t, "ca").expect(0, "By hand")
}

func TestMissedRotationRequiresRejoin(t *testing.T) {
	f := newInitializedFleet(t, "")
	web := f.NewHost("web")
	joined := connect(t).FindMounts().FleetLock().Digest
	file := writeFleetFile(t, fmt.Sprintf("[host.web]\ntpm = %q\nnginx = \"web.example.test\"\n", web.ID))
	runOmenLogged(t, "apply -y -f "+file).expect(0)
	needsRejoin := func(trusted []string) bool {
		web.SendReport(report.Report{Version: "v0.3.0", Document: joined, Roots: trusted})
		return strings.Contains(runOmenLogged(t, "plan -f "+file).stdout, "outdated addresses or CAs")
	}
	old := rootFingerprints(t)
	for _, code := range []int{10, 10, 0} {
		runOmenLogged(t, "ca replace -y --without web").expect(code)
		if needsRejoin(rootFingerprints(t)) || needsRejoin(old) != (code == 0) {
			t.Errorf("omen plan is wrong about whether the host must rejoin, with the roots %q", rootFingerprints(t))
		}
	}
}
