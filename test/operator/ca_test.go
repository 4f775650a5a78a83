// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/pemutil"
)

// runOmenLogged runs omen with space-separated arguments, and logs the output. It does not support
// quoting.
func runOmenLogged(t *testing.T, command string) *result {
	t.Helper()
	a := runOmen(t, "", strings.Fields(command)...)
	t.Logf("%s\n%s%s", a.command, a.stderr, a.stdout)
	return a
}

// newInitializedFleet returns a fleet whose CAs were created by "omen init" with the given flags.
func newInitializedFleet(t *testing.T, flags string) *fleettest.Fleet {
	t.Helper()
	f := newFleet(t)
	f.Delete("sys/mounts/" + fleettest.PKIPath)
	runOmenLogged(t, "init --yes --address "+getenv(t, "BAO_ADDR")+" "+flags).expect(0)
	return f
}

// rootFingerprints returns the fingerprints of the root CAs that "omen ca" shows. The roots for
// host certificates come first.
func rootFingerprints(t *testing.T) (sums []string) {
	t.Helper()
	var authorities setup.CAStatus
	runOmen(t, "", "ca", "--output", "json").decodeJSON(&authorities)
	for _, ca := range authorities.CAs {
		if ca.IsRoot {
			sums = append(sums, ca.SHA256)
		}
	}
	return sums
}

// reportRoots stores a report for host. roots lists the root CAs that omen-agent trusts, and system
// lists those in the system trust store.
func reportRoots(f *fleettest.Fleet, host string, roots, system []string) {
	f.Write(report.Path(fleettest.AuthPath, host), map[string]any{"version": "v0.3.0", "roots": roots, "system_roots": system})
}

func TestCAShowsRootsAndTrustingHosts(t *testing.T) {
	t.Parallel()
	f := newInitializedFleet(t, "--domain Example.test --domain other.test")
	if ca := connect(t).Chain(fleettest.PKIPath, "default")[0]; fmt.Sprint(ca.PermittedDNSDomains) != "[example.test other.test localhost]" {
		t.Errorf("the intermediate is for %q", ca.PermittedDNSDomains)
	}
	runOmenLogged(t, "init --domain other.test --domain example.test").expect(0, "OpenBao is ready")

	root, err := pemutil.ParseCertificates([]byte(runOmenLogged(t, "ca --pem").stdout))
	must.OK(t, err)
	sum := fmt.Sprintf("%x", sha256.Sum256(root[0].Raw))
	foreign := strings.Repeat("9f", 32)
	f.Enrol("web", "nginx", "web.example.test").Login()
	f.Enrol("db", "nginx", "db.example.test").Login()
	reportRoots(f, "web", rootFingerprints(t), []string{sum})
	runOmenLogged(t, "ca").expect(0, `Omen Root CA +expires 20\d\d-\d\d-\d\d \S+ UTC  limited to example.test, other.test, localhost; IP addresses are not limited\n +SHA-256 `+sum[:4]+" "+sum[4:8],
		"Omen Intermediate CA .* issues certificates for hosts", "omen ca --pem", "  in the system trust store on web\n", "private key: pki_root\n", `unknown on db \(not reported\)\n`)
	runOmenLogged(t, "ca --json").expect(0, "/v1/"+f.Namespace+`/pki_root/ca"`)
	reportRoots(f, "db", []string{sum, foreign}, nil)
	runOmenLogged(t, "ca").expect(10, `not in the system trust store on db\. To add it, set trust = true`, "db trusts an UNKNOWN root "+foreign)

	wider := runOmenLogged(t, "init --domain third.test")
	wider.expect(1, `"Omen Root CA" already exists and is valid for only example.test, other.test, localhost`)
	wider.runHint("omen init").expect(0, `"Omen Root CA" in pki_omen_root, valid for only example.test, third.test, localhost`)
	runOmenLogged(t, "ca").expect(10, "not trusted on db, web")
}
