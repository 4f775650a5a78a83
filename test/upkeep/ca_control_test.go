// SPDX-License-Identifier: Apache-2.0

package upkeep

import (
	"crypto/x509"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/joindoc"
	"funlab.casa/omen/internal/openbao"
	"funlab.casa/omen/internal/pemtext"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/test/fleet"
)

func certificateOf(t *testing.T, text any) *x509.Certificate {
	t.Helper()
	certs, err := pemtext.Certificates([]byte(fmt.Sprint(text)))
	check(t, err)
	return certs[0]
}

// successorsOf returns the roots that a host accepts if it pins the first root of the join document.
func successorsOf(t *testing.T) []issuer.Succession {
	t.Helper()
	bao := openbao.Open(t.Context())
	return issuer.Successors(bao.Chain(fleet.PKI, "default")[1:], bao.Fleet().PKI.Roots()[:1], time.Now())
}

// plantRoot generates a root with the issuer name by which omen v0.2 recognised its own successors.
func plantRoot(t *testing.T, f *fleet.Fleet, mount string) any {
	t.Helper()
	return f.Write(mount+"/issuers/generate/root/exported", map[string]any{
		"issuer_name": "after-" + roots(t)[0], "common_name": "Omen Root CA 2", "key_type": "ec", "ttl": "80000h",
	})["certificate"]
}

// announceUnmarked has the fleet's root sign another root with an ordinary serial number, and adds both to the chain.
func announceUnmarked(f *fleet.Fleet, root any) {
	cross := f.Write("pki_root/issuer/default/sign-self-issued", map[string]any{"certificate": root})["certificate"]
	ids := f.Write("pki_int/issuers/import/cert", map[string]any{"pem_bundle": fmt.Sprint(root, "\n", cross)})["imported_issuers"].([]any)
	f.Patch("pki_int/issuer/default", map[string]any{"manual_chain": append([]any{"self"}, ids...)})
}

// publishRoots makes a join document with these roots for the hosts' mount the current one.
func publishRoots(t *testing.T, f *fleet.Fleet, pem string) {
	t.Helper()
	current := openbao.Open(t.Context()).Fleet()
	current.PKI.Root = pem
	text, err := current.Encode()
	check(t, err)
	f.Write(fleet.Auth+"/join-document", map[string]any{"document": string(text)})
	f.Write(fleet.Auth+"/fleet", map[string]any{"revision": current.Revision, "join_document": joindoc.Digest(text)})
}

// beginAsV02 leaves what the first run of omen ca replace v0.2 left, with root as the successor.
func beginAsV02(t *testing.T, f *fleet.Fleet, root any) {
	t.Helper()
	announceUnmarked(f, root)
	publishRoots(t, f, typed(t, "ca --pem").out+fmt.Sprint(root)+"\n")
}

func TestReplaceIgnoresPlantedRoots(t *testing.T) {
	f := initialized(t, "")
	f.Mount("pki_lab")
	var planted []*x509.Certificate
	for _, mount := range []string{"pki_lab", fleet.PKI, "pki_root"} {
		planted = append(planted, certificateOf(t, plantRoot(t, f, mount)))
	}
	first := typed(t, "ca replace -y")
	first.ends(10, `create the root "Omen Root CA 2" in pki_root`, `pki_root already has a root "Omen Root CA 2", which omen has not recorded`)
	if found := successorsOf(t); len(found) != 1 || slices.ContainsFunc(planted, found[0].New.Equal) {
		t.Fatalf("hosts accept %d successors, or a planted one", len(found))
	}
	first.follow("bao delete").ends(0)
	typed(t, "ca replace -y").ends(10)
	typed(t, "ca replace -y").ends(0, "The CAs are replaced")
	if slices.ContainsFunc(planted, certificateOf(t, typed(t, "ca --pem").out).Equal) {
		t.Error("a planted root is the fleet's root")
	}
}

func TestPlantedRootOfV02IsReported(t *testing.T) {
	f := initialized(t, "")
	f.Mount("pki_lab")
	beginAsV02(t, f, plantRoot(t, f, "pki_lab"))
	const where = `the key of the (new )?root "Omen Root CA 2" .* is in pki_lab; omen creates it in pki_root`
	typed(t, "ca").ends(0, "key in pki_lab")
	refused, audit := typed(t, "ca replace -y"), typed(t, "audit")
	refused.ends(1, where)
	audit.ends(10, where)
	if command := refused.command("omen init"); command != audit.command("omen init") {
		t.Errorf("omen audit does not suggest %s", command)
	}
	refused.follow("omen init", "NAME", "new").ends(0, "new signs their certificates")
	typed(t, "audit").ends(0)
}

// A host that is upgraded in the middle of a replacement ignores the unmarked cross certificate.
func TestReplacementBegunByV02IsMarked(t *testing.T) {
	f := initialized(t, "")
	f.Enrol("web", "nginx", "web.example.test").LogIn()
	old := roots(t)
	next := f.Write("pki_root/root/rotate/internal", map[string]any{
		"common_name": "Omen Root CA 2", "key_type": "ec", "ttl": "80000h", "ext_key_usage": "ServerAuth,ClientAuth",
	})
	beginAsV02(t, f, next["certificate"])
	tells(f, "web", old, nil)
	typed(t, "ca replace -y --without web").ends(10, `create "Omen Intermediate CA 2"`)
	typed(t, "ca replace -y --without web").ends(10, `issue from "Omen Intermediate CA 2"`)
	if found := successorsOf(t); len(found) > 0 {
		t.Fatal("hosts accept an unmarked cross certificate")
	}

	typed(t, "ca replace -y").ends(10, `have "Omen Root CA" sign "Omen Root CA 2" in pki_root \(SHA-256 `+roots(t)[1], "0 of 1 hosts")
	if found := successorsOf(t); len(found) != 1 {
		t.Fatalf("hosts find %d successors", len(found))
	}
	tells(f, "web", roots(t), nil)
	typed(t, "ca replace -y").ends(0, "The CAs are replaced")
	if issuers := f.List("pki_int/issuers"); len(issuers) != 2 {
		t.Errorf("pki_int has %d issuers, want the new root and the new intermediate", len(issuers))
	}
}

func TestAnnouncedRootStaysUnknown(t *testing.T) {
	f := initialized(t, "")
	own := typed(t, "ca --pem").out
	other := f.Write("pki_root/root/rotate/internal", map[string]any{"common_name": "Other", "key_type": "ec", "ttl": "80000h"})["certificate"]
	sum := report.Digest(certificateOf(t, other).Raw)
	announceUnmarked(f, other)
	f.Patch("pki_root/issuer/default", map[string]any{"issuer_name": "after-" + sum})
	typed(t, "ca").ends(10, "pki_int announces an UNKNOWN root "+sum)

	publishRoots(t, f, fmt.Sprint(other)) // a root that the fleet has had, and may have retired because it was stolen
	publishRoots(t, f, own)
	typed(t, "ca").ends(10, "pki_int announces an UNKNOWN root "+sum)
}

// withDefaultCA makes a fleet whose root and intermediate have OpenBao's defaults. It returns the output of omen init.
func withDefaultCA(t *testing.T, rootMount string) *answer {
	t.Helper()
	f := server.New(t)
	f.Delete("sys/mounts/" + fleet.PKI)
	for _, mount := range slices.Compact([]string{rootMount, fleet.PKI}) {
		f.Write("sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	f.Write(rootMount+"/root/generate/internal", map[string]any{"common_name": "Root", "key_type": "ec", "ttl": "87600h"})
	csr := f.Write("pki_int/intermediate/generate/internal", map[string]any{"common_name": "CA", "key_type": "ec"})["csr"]
	signed := f.Write(rootMount+"/root/sign-intermediate", map[string]any{"csr": csr, "common_name": "CA", "ttl": "43800h"})["certificate"]
	id := f.Write("pki_int/intermediate/set-signed", map[string]any{"certificate": signed})["imported_issuers"].([]any)[0]
	f.Write("pki_int/config/issuers", map[string]any{"default": id})
	f.Enrol("web", "nginx", "web.example.test")
	typed(t, "audit").ends(10, unlimitedWarning, "sign a new intermediate with max_path_length=0")
	return typed(t, "init --yes --pki pki_int --address "+os.Getenv("BAO_ADDR"))
}

const unlimitedWarning = `the intermediate "CA" has no stricter path length limit than its root.* a token for pki_int can change the roots`

func TestUnlimitedIntermediateIsExplained(t *testing.T) {
	initial := withDefaultCA(t, "pki_root")
	initial.ends(0, unlimitedWarning, "upgrade omen-agent on every host")
	audit := typed(t, "audit")
	audit.ends(10, unlimitedWarning)
	audit.follow("omen ca replace").ends(10, unlimitedWarning, `create "CA 2" below it`)
	initial.follow("omen ca replace").ends(10, `issue from "CA 2"`)
	typed(t, "ca replace -y").ends(0, "The CAs are replaced")
	typed(t, "audit").ends(0, "nothing found")
}

func TestNewRootLeavesIssuingMount(t *testing.T) {
	withDefaultCA(t, fleet.PKI).ends(0)
	audit := typed(t, "audit")
	audit.ends(10, `the key of the root "Root" is in the issuing mount`)
	_, audit.out, _ = strings.Cut(audit.out, "is in the issuing mount")
	audit.follow("omen ca replace").ends(10, "create the mount pki_root", `create the root "Root 2" in pki_root`)
	typed(t, "ca replace -y").ends(10)
	typed(t, "ca replace -y").ends(0, "The CAs are replaced")
	typed(t, "audit").ends(0, "nothing found")
}

func TestNewRootsAreLimitedToTLS(t *testing.T) {
	tls := []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	wantUsages := func(t *testing.T, want []x509.ExtKeyUsage) {
		t.Helper()
		all := openbao.Open(t.Context()).Fleet().PKI.Roots()
		if got := all[len(all)-1].ExtKeyUsage; !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			t.Errorf("the newest root has the usages %v, want %v", got, want)
		}
	}
	t.Run("omen init and its successor", func(t *testing.T) {
		initialized(t, "")
		wantUsages(t, tls)
		typed(t, "ca replace -y").ends(10)
		wantUsages(t, tls)
		if usages := successorsOf(t)[0].Cross.ExtKeyUsage; len(usages) > 0 {
			t.Errorf("the cross certificate has the usages %v, which Erlang 27.2 rejects", usages)
		}
	})
	t.Run("successor of an unlimited root", func(t *testing.T) {
		server.New(t).Ready()
		typed(t, "ca replace -y").ends(10)
		wantUsages(t, tls)
	})
	t.Run("mount that signs code", func(t *testing.T) {
		f := server.New(t)
		f.Ready()
		f.PKIRole(fleet.PKI, "releases", []string{"example.test"}, map[string]any{"code_signing_flag": true})
		typed(t, "ca replace -y").ends(10, "not limited to TLS, because pki_int/roles/releases issues")
		wantUsages(t, nil)
	})
}

func TestDomainCaveatsPrecedeConfirmation(t *testing.T) {
	f := server.New(t)
	f.Delete("sys/mounts/" + fleet.PKI)
	line := "init --domain example.test --address " + os.Getenv("BAO_ADDR")
	caveats := []string{"Mbed TLS cannot load", "Java and Erlang ignore"}
	const unconfirmed = 2
	typed(t, line).ends(unconfirmed, caveats...)
	typed(t, line+" --yes").ends(0)
	typed(t, "ca replace").ends(unconfirmed, append(caveats, "Erlang clients.* between the second and the third run")...)
}
