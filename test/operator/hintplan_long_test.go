// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"bytes"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
)

// lacks fails if the command has said these words.
func (a *answer) lacks(words string) {
	a.t.Helper()
	if strings.Contains(a.out+a.errors, words) {
		a.t.Errorf("%s still says %q:\n%s%s", a.line, words, a.out, a.errors)
	}
}

// from returns the output from these words on, which it must have.
func (a *answer) from(words string) *answer {
	a.t.Helper()
	_, rest, found := strings.Cut(a.out+a.errors, words)
	if !found {
		a.t.Fatalf("%s does not say %q:\n%s%s", a.line, words, a.out, a.errors)
	}
	return &answer{t: a.t, line: a.line, code: a.code, out: rest}
}

// mends follows the command that comes after these words in the output of a line. Then the line must
// not say them any more.
func mends(t *testing.T, line, words, begin string, fill ...string) {
	t.Helper()
	atShell(t, line).from(words).follow(begin, fill...).ends(0)
	atShell(t, line).lacks(words)
}

func TestHintsForFleetFile(t *testing.T) {
	f := server.New(t)
	f.Ready()
	f.Enrol("web", "nginx", "web.example.test")
	inFolder(t, "")
	says(t, "replan").follow("omen --help").ends(0, "Show what omen apply would change")
	says(t, "import").follow("omen import", "FILE", "other.toml").ends(0)
	must.OK(t, os.Remove("fleet.toml"))
	planned := says(t, "plan").follow("omen import").follow("omen plan")
	planned.ends(10, "web .*has not joined")
	planned.follow("omen join-line").ends(0, "^omen-agent join .* nginx\n$")
}

// Each note of omen plan is gone after its command.
func TestHintsOfPlan(t *testing.T) {
	f := server.New(t)
	f.Ready()
	web := f.Enrol("web", "nginx", "web.example.test", "www.example.test")
	inFolder(t, listed(web))
	mends(t, "omen plan", "may still have www.example.test", "omen apply")

	says(t, "quarantine web -y").ends(0)
	mends(t, "omen plan", "is quarantined", "omen enable")

	const policy = "sys/policies/acl/omen-host-web"
	before, _, _ := strings.Cut(fmt.Sprint(f.Read(policy)["policy"]), `path "auth/tpm/`)
	f.Write(policy, map[string]any{"policy": before})
	says(t, "plan").ends(0, "adds the rule for reports")
	mends(t, "omen plan", "note:", "omen apply")

	db := f.Enrol("db", "nginx", "db.example.test")
	inFolder(t, listed(web)+"was = \"db\"\n")
	mends(t, "omen plan", "are both hosts", "omen remove")
	refused(t, db, attest.RuleHostDisabled)
}

// The notes of omen plan lead to a host that is held to what it boots.
func TestHintsForBootState(t *testing.T) {
	f := server.New(t)
	f.Ready()
	web := f.Enrol("web", "nginx", "web.example.test")
	inFolder(t, listed(web)+"boot = \"enforce\"\n")
	first := says(t, "plan").from("will be enforced by the next")
	web.LogIn()
	first.follow("omen apply").ends(0)
	unchecked := says(t, "plan").from("has no check enabled")
	unchecked.follow("bao write").ends(0)
	web.LogIn()
	unchecked.follow("omen apply").ends(0)
	web.TPM.Reset()
	must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
	refused(t, web, attest.RuleBootPolicy)
}

// A name moves from one host to another, and each half is refused once.
func TestHintsOfApply(t *testing.T) {
	f := server.New(t)
	f.Ready()
	a, b := f.Enrol("a", "nginx", "a.example.test", "www.example.test"), f.Enrol("b", "nginx", "b.example.test")
	has := func(h *fleettest.Host) string {
		return fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = [\"%[1]s.example.test\", \"www.example.test\"]\n", h.Name, h.ID)
	}
	inFolder(t, listed(a)+has(b))
	mends(t, "omen apply -y b", "changes the names of another host", "omen apply")

	way := f.Line()
	for _, row := range []struct{ hosts, refused, words string }{
		{has(a) + listed(b), "roles/b.nginx", "must be removed first"},
		{listed(a) + has(b), "roles/b.nginx", "fix this"},
	} {
		inFolder(t, row.hosts)
		way.Forbid(row.refused)
		atShell(t, "BAO_ADDR="+way.Address+" omen apply -y").from(row.words).follow("omen apply").ends(0)
		says(t, "plan").ends(0, "nothing to do")
	}
}

// Each thing that omen plan misses in OpenBao is made by the omen init that it names.
func TestHintsOfPlanForInit(t *testing.T) {
	f := server.New(t)
	for _, mount := range []string{fleettest.PKI, fleettest.Clients} {
		f.Delete("sys/mounts/" + mount)
	}
	inFolder(t, "")
	address := []string{"init", "init --address " + os.Getenv("BAO_ADDR")}
	line := says(t, "join-line nginx").from("has no join document")
	mends(t, "omen plan", "is not set up for hosts", "omen init", address...)
	line.follow("omen init").ends(0)
	says(t, "join-line nginx").ends(0)

	f.Delete("sys/mounts/" + fleettest.PKI)
	mends(t, "omen plan", "has no CA", "omen init")

	inFolder(t, fmt.Sprintf("[host.web]\ntpm = %q\nverifier = \"web.example.test\"\n", f.Host("web").ID))
	mends(t, "omen plan", "has no CA for Keylime's clients", "omen init")
}

// A board has several endorsement keys, and one attestation key.
func TestHintsForTakenTPM(t *testing.T) {
	f := server.New(t)
	web, db := f.Enrol("web", "nginx", "web.example.test"), f.Enrol("db", "nginx", "db.example.test")
	db.TPM.AK = web.TPM.AK
	web.LogIn()
	refused(t, db, attest.RuleTPMTaken)
	said := says(t, "host db")
	said.ends(0, "already pinned to "+string(web.ID))
	said.follow("omen remove", "HOST", "web").ends(0)
	refused(t, db, attest.RuleTPMTaken)
	said.follow("omen release", "TPM_ID", string(web.ID)).ends(0)
	db.LogIn()
}

func TestHintsForUncertifiedTPM(t *testing.T) {
	f := server.New(t)
	f.Write(rolePath, map[string]any{"ek_classes": "virtual,uncertified"})
	web := f.Enrol("web", "nginx", "web.example.test")
	web.TPM = web.TPM.Bare()
	refused(t, web, attest.RuleEKCertificate)
	said := says(t, "host web")
	said.follow("bao read").ends(0, "virtual_roots")
	said.from("ek_classes in").follow("bao read").ends(0, `ek_classes .*uncertified`)
	said.follow("bao write").ends(0)
	web.LogIn()
}

func TestHintAfterKeylime(t *testing.T) {
	f := server.New(t)
	web, verifier := f.Enrol("web", "nginx", "web.example.test"), f.Enrol("verifier", "nginx", "verifier.example.test")
	f.Write("sys/policies/acl/omen-host-verifier", map[string]any{"policy": `path "auth/tpm/quarantine" { capabilities = ["update"] }`})
	atShell(t, "BAO_TOKEN="+verifier.LogIn()+" bao write auth/tpm/quarantine reason=failed tpm_id="+string(web.ID)).ends(0, "quarantined")
	says(t, "host web").from("have Keylime attest it again").follow("omen enable").ends(0)
	web.LogIn()
}

func TestHintForSharedIdentity(t *testing.T) {
	f := server.New(t)
	f.Ready()
	web := f.Enrol("web", "nginx", "web.example.test")
	web.LogIn()
	f.Share(web, "alice")
	says(t, "quarantine web -y").follow("omen audit").ends(10, "alice")
}

// The plugin's own hints, as the command bao shows them.
func TestHintsOfPlugin(t *testing.T) {
	f := server.New(t)
	text, err := os.ReadFile(otherVendor(t))
	must.OK(t, err)
	root, _ := pem.Decode(text)
	der := saved(t, string(root.Bytes))
	converted := atShell(t, "bao write auth/tpm/config virtual_roots=@"+der).follow("openssl", "FILE", der)
	atShell(t, "bao write auth/tpm/config virtual_roots=@"+saved(t, converted.out)).ends(0)

	var document joindoc.Document
	must.OK(t, json.Unmarshal(fmt.Append(nil, f.Read(fleettest.Auth + "/join-document/" + f.Ready())["document"]), &document))
	store := ""
	for n := range 16 {
		document.Role = fmt.Sprint("role", n)
		encoded, err := document.Encode()
		must.OK(t, err)
		store = "bao write auth/tpm/join-document document=@" + saved(t, string(encoded))
		atShell(t, store)
	}
	mends(t, store, "too many join documents", "bao delete")
}

// Two TPMs whose IDs begin with the same 80 bits cannot be made. A proxy lists a twin of one that waits.
func TestHintForSameCode(t *testing.T) {
	f := server.New(t)
	f.Write(rolePath, map[string]any{"way_in": "pending"})
	web := f.Host("web")
	refused(t, web, attest.RulePending)
	twin := string(web.ID[:len(web.ID)-40]) + strings.Repeat("f", 40)
	address, ca := listsTwin(t, string(web.ID), twin)
	said := atShell(t, "BAO_ADDR="+address+" BAO_CACERT="+ca+" omen deny -y "+web.ID.Code().String())
	said.from("2 machines").follow("bao write", "TPM_ID", string(web.ID)).ends(0)
	refused(t, web, attest.RuleHostDisabled)
}

// listsTwin starts a proxy to OpenBao that adds a key to each list that ends with another.
func listsTwin(t *testing.T, key, twin string) (address, caFile string) {
	t.Helper()
	bao := toOpenBao(t)
	front := proxy.ServeTLS(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got := httptest.NewRecorder()
		r.Header.Del("Accept-Encoding")
		bao.ServeHTTP(got, r)
		w.WriteHeader(got.Code)
		_, _ = w.Write(bytes.Replace(got.Body.Bytes(), fmt.Appendf(nil, "%q]", key), fmt.Appendf(nil, "%q,%q]", key, twin), 1))
	}))
	return front.URL, front.CAFile
}
