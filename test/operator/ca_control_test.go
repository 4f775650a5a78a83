// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"crypto/x509"
	"fmt"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/issuer"
)

func parseCertificate(t *testing.T, text any) *x509.Certificate {
	t.Helper()
	certs, err := pemutil.ParseCertificates([]byte(fmt.Sprint(text)))
	must.OK(t, err)
	return certs[0]
}

// acceptedSuccessors returns the successor roots that a host would accept if it trusted only the
// first root of the join document.
func acceptedSuccessors(t *testing.T) []issuer.Rotation {
	t.Helper()
	bao := connect(t).FindMounts()
	return issuer.Successors(bao.Chain(fleettest.PKIPath, "default")[1:], bao.Fleet().PKI.Roots()[:1], time.Now())
}

// plantRoot generates a root CA in mount, as an attacker might. It uses the issuer name by which
// omen v0.2 recognized the next root of a rotation.
func plantRoot(t *testing.T, f *fleettest.Fleet, mount string) any {
	t.Helper()
	return f.Write(mount+"/issuers/generate/root/exported", map[string]any{
		"issuer_name": "after-" + rootFingerprints(t)[0], "common_name": "Omen Root CA 2", "key_type": "ec", "ttl": "80000h",
	})["certificate"]
}

// announceRootWithoutMarker cross-signs root with the fleet's root, using a serial number without the
// rotation marker. It adds root and the cross certificate to the issuer's chain.
func announceRootWithoutMarker(f *fleettest.Fleet, root any) {
	cross := f.Write("pki_root/issuer/default/sign-self-issued", map[string]any{"certificate": root})["certificate"]
	ids := f.Write("pki_int/issuers/import/cert", map[string]any{"pem_bundle": fmt.Sprint(root, "\n", cross)})["imported_issuers"].([]any)
	f.Patch("pki_int/issuer/default", map[string]any{"manual_chain": append([]any{"self"}, ids...)})
}

// publishRoots publishes a new join document whose PKI mount has the given roots.
func publishRoots(t *testing.T, f *fleettest.Fleet, pem string) {
	t.Helper()
	current := connect(t).FindMounts().Fleet()
	current.PKI.Root = pem
	text, err := current.Encode()
	must.OK(t, err)
	f.Write(fleettest.AuthPath+"/join-document", map[string]any{"document": string(text)})
	f.Write(fleettest.AuthPath+"/fleet", map[string]any{"revision": current.Revision, "join_document": joindoc.Digest(text)})
}

func TestReplaceIgnoresPlantedRoots(t *testing.T) {
	t.Parallel()
	f := newInitializedFleet(t, "")
	f.MountPKI("pki_lab")
	var planted []*x509.Certificate
	for _, mount := range []string{"pki_lab", fleettest.PKIPath, "pki_root"} {
		planted = append(planted, parseCertificate(t, plantRoot(t, f, mount)))
	}
	first := runOmenLogged(t, "ca replace -y")
	first.expect(10, `create the root CA "Omen Root CA 2" in pki_root`, `pki_root already has a root "Omen Root CA 2", which omen has not recorded`)
	if found := acceptedSuccessors(t); len(found) != 1 || slices.ContainsFunc(planted, found[0].New.Equal) {
		t.Fatalf("hosts accept %d successors, or a planted one", len(found))
	}
	runOmenLogged(t, "ca replace -y").expect(10)
	runOmenLogged(t, "ca replace -y").expect(0, "The CAs are replaced")
	if slices.ContainsFunc(planted, parseCertificate(t, runOmenLogged(t, "ca --pem").stdout).Equal) {
		t.Error("a planted root is the fleet's root")
	}
}

func TestForeignRootIsFlagged(t *testing.T) {
	t.Parallel()
	f := newInitializedFleet(t, "")
	ownRoot := runOmenLogged(t, "ca --pem").stdout
	otherRoot := f.Write("pki_root/root/rotate/internal", map[string]any{"common_name": "Other", "key_type": "ec", "ttl": "80000h"})["certificate"]
	sum := report.Digest(parseCertificate(t, otherRoot).Raw)
	announceRootWithoutMarker(f, otherRoot)
	f.Patch("pki_root/issuer/default", map[string]any{"issuer_name": "after-" + sum})
	runOmenLogged(t, "ca").expect(10, "pki_int announces an UNKNOWN root "+sum)

	// Make otherRoot a former root of the fleet. Such a root may have been retired because its key
	// was stolen.
	publishRoots(t, f, fmt.Sprint(otherRoot))
	publishRoots(t, f, ownRoot)
	runOmenLogged(t, "ca").expect(10, "pki_int announces an UNKNOWN root "+sum)
}

func TestDomainCaveatsPrecedeConfirmation(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.Delete("sys/mounts/" + fleettest.PKIPath)
	command := "init --domain example.test --address " + getenv(t, "BAO_ADDR")
	const unconfirmed = 2
	runOmenLogged(t, command).expect(unconfirmed, "is permanent")
	runOmenLogged(t, command+" --yes").expect(0)
	runOmenLogged(t, "ca replace --domain a.example.test").expect(unconfirmed, "is permanent")
}
