// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/issuer"
)

// finish makes the stages that are left in a fleet without hosts. omen init has nothing to do between them.
func finish(t *testing.T, stages int) *answer {
	t.Helper()
	for range stages - 1 {
		if left := typed(t, "init --commands"); left.out != "" {
			t.Errorf("omen init has to do:\n%s", left.out)
		}
		typed(t, "ca replace -y").ends(10)
	}
	last := typed(t, "ca replace -y")
	last.ends(0, "The CAs are replaced")
	return last
}

// The hint of omen init leads to a root with limits, and no later one can have wider limits.
func TestLimitsOfSuccessors(t *testing.T) {
	f := initialized(t, "")
	typed(t, "ca").ends(0, "any name", "pose as any website")
	typed(t, "init --domain example.test").follow("omen ca replace").ends(10, "for only example.test, localhost", "No host is waited for")
	finish(t, 2)
	typed(t, "init --domain example.test").ends(0)
	typed(t, "ca replace -y --domain example.test --domain other.test").ends(1, "hosts refuse a successor that is also for other.test", "omen init --pki NAME")
	typed(t, "ca replace -y --domain test").ends(1, "also for test")
	typed(t, "ca replace -y --domain a.example.test").ends(10, "for only a.example.test, localhost")
	finish(t, 2)
	isReplaced(t, f, 3)

	types(t, "", "ca").follow("omen ca --pem", "omen-root.crt", t.TempDir()+"/omen-root.crt").ends(0)
	address := strings.Fields(strings.SplitAfter(typed(t, "ca").out, "browsers:")[1])[0]
	atShell(t, "curl -sf --cacert $BAO_CACERT "+address+" | sha256sum").ends(0, roots(t)[0])
}

const outsideRoot = `set -e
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

// withRootElsewhere makes a fleet whose root is in files of the working directory.
func withRootElsewhere(t *testing.T, options string) *fleettest.Fleet {
	t.Helper()
	f := server.New(t)
	f.Delete("sys/mounts/" + fleettest.PKI)
	bao, err := baotest.FindBao()
	must.OK(t, err)
	t.Setenv("OMEN_BAO", bao)
	t.Chdir(t.TempDir())
	atShell(t, fmt.Sprintf(outsideRoot, options)).ends(0)
	return f
}

func TestRootElsewhere(t *testing.T) {
	f := withRootElsewhere(t, "")
	if shown := typed(t, "ca"); strings.Contains(shown.out, "phones") {
		t.Error("OpenBao does not have the root")
	}
	back := asOperator(t, f)
	typed(t, "ca replace -y --domain example.test").ends(1, `create the root "Example Root 2" in pki_root`, "its key is not in OpenBao")
	refused := typed(t, "ca replace -y")
	refused.ends(1, "sign the new root where the key of the old one is")
	_, commands, _ := strings.Cut(refused.errors, "again:\n")
	atShell(t, "set -e\n"+commands).ends(0)
	typed(t, "ca replace -y").ends(10, `create "Example CA 2" below it`)

	bao := openbao.Open(t.Context())
	if found := issuer.Successors(bao.Chain(fleettest.PKI, "default")[1:], bao.Fleet().PKI.Roots()[:1], time.Now()); len(found) != 1 {
		t.Errorf("hosts find %d successors", len(found))
	}
	typed(t, "ca replace -y").ends(10, `issue from "Example CA 2"`)
	atShell(t, "bao read -field=certificate pki_int/cert/ca | openssl verify -CAfile OLD-ROOT.pem -untrusted cross.pem").ends(0)
	back()
	finish(t, 1).ends(0, `"Example CA" in pki_int`)
	finish(t, 3).ends(0, `"Example Root 2" in pki_root, "Example CA 2" in pki_int`)
	if cas := bao.CAs(fleettest.PKI); len(cas) != 2 || len(f.List("pki_int/keys")) != 1 || time.Until(cas[0].Certificate().NotAfter) < 1800*24*time.Hour {
		t.Errorf("pki_int has %d CAs; one ends %s", len(cas), cas[0].Certificate().NotAfter)
	}
}

func TestRootWithOtherLimits(t *testing.T) {
	withRootElsewhere(t, "-addext 'nameConstraints=critical,excluded;DNS:bank.test'")
	typed(t, "ca replace -y").ends(1, "has limits that omen cannot give to a new root")
}

// A root that others use stays as it is. A mount that would issue from a new CA at once does not.
func TestSharedRoot(t *testing.T) {
	f := initialized(t, "")
	f.Write("pki_root/roles/vpn", map[string]any{"allow_any_name": true, "key_type": "ec"})
	f.Write("pki_root/issue/vpn", map[string]any{"common_name": "vpn.example.test", "ttl": "100h"})
	f.PKIRole(fleettest.PKI, "unkept", []string{"a.example.test"}, map[string]any{"no_store": true})
	for _, mount := range []string{"pki_root", fleettest.Clients} {
		f.Write(mount+"/config/issuers", map[string]any{"default": f.Read(mount + "/config/issuers")["default"], "default_follows_latest_issuer": true})
	}
	typed(t, "ca replace -y").ends(10, "turn off default_follows_latest_issuer in pki_root")
	typed(t, "ca").ends(0, `(?m)^pki_keylime_clients root +until \S+  issues`)
	finish(t, 2).ends(0, `"Omen Root CA" stays in pki_root with its key: .* "vpn.example.test"`, "does not keep the certificates of pki_int/roles/unkept")
	if name := openbao.Connect(t.Context()).Chain("pki_root", "default")[0].Subject.CommonName; name != "Omen Root CA" || len(f.List("pki_root/keys")) != 2 {
		t.Errorf("the default of pki_root is %s", name)
	}
}

// Nobody is waited for if the old CA issues nothing any more.
func TestExpiredCA(t *testing.T) {
	f := server.New(t)
	f.Delete(fleettest.PKI + "/root")
	f.Write(fleettest.PKI+"/root/generate/internal", map[string]any{"common_name": "Brief", "key_type": "ec", "ttl": "2s"})
	f.Ready()
	f.Enrol("web", "nginx", "web.example.test").LogIn()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ends := openbao.Connect(ctx).Chain(fleettest.PKI, "default")[0].NotAfter
	must.OK(t, wait.Poll(ctx, func(context.Context) error {
		return map[bool]error{true: errors.New("the CA is still valid")}[time.Now().Before(ends)]
	}))
	typed(t, "ca replace -y").ends(10, `"Brief" has expired, so no host accepts its successor`)
	typed(t, "ca replace -y").ends(10, `issue from "Brief 2"`, "0 of 1 hosts")
	typed(t, "ca").ends(0, `(?m)^pki_keylime_clients root +until \S+  issues`)
}

// A CA that was replaced by hand is named, with the way out.
func TestCAOutsideTheDocument(t *testing.T) {
	f := server.New(t)
	typed(t, "ca").ends(1, "OpenBao has no join document")
	f.Ready()
	f.Delete(fleettest.PKI + "/root")
	root := f.Write(fleettest.PKI+"/root/generate/internal", map[string]any{"common_name": "By hand", "key_type": "ec"})["certificate"]
	file := filepath.Join(t.TempDir(), "root.pem")
	must.OK(t, os.WriteFile(file, []byte(fmt.Sprint(root)), 0o600))
	typed(t, "ca replace -y").ends(1, "not below a root of the join document", "omen init --pki-root FILE")
	refused := typed(t, "init --yes")
	refused.ends(1, `no longer below the fleet's root, but below "By hand"`)
	refused.follow("omen init", "FILE", file).ends(0, `hosts will trust the root "By hand"`, os.Getenv("BAO_ADDR"))
	typed(t, "ca").ends(0, "By hand")
}

// A host that follows the replacement does not have to join again. One that has missed it does.
func TestPlanWhileReplacing(t *testing.T) {
	f := initialized(t, "")
	web, joined := f.Host("web"), openbao.Open(t.Context()).Lock().Digest
	file := fleetFile(t, fmt.Sprintf("[host.web]\ntpm = %q\nnginx = \"web.example.test\"\n", web.ID))
	typed(t, "apply -y -f "+file).ends(0)
	asksToJoin := func(trusted []string) bool {
		web.Report(report.Report{Version: "v0.3.0", Document: joined, Roots: trusted})
		return strings.Contains(typed(t, "plan -f "+file).out, "other addresses or CAs")
	}
	old := roots(t)
	for _, code := range []int{10, 10, 0} {
		typed(t, "ca replace -y --without web").ends(code)
		if asksToJoin(roots(t)) || asksToJoin(old) != (code == 0) {
			t.Errorf("omen plan is wrong about who has to join, with the roots %q", roots(t))
		}
	}
}
