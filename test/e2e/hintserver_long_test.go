// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// The hints that name a command of bao repair what is wrong in OpenBao, or show it.
func TestHintsForOpenBao(t *testing.T) {
	playHints(t, []hintRow{
		{"roles", hintsForPKIRoles},
		{"old CA", hintsForOldCA},
		{"old root", hintsForOldRoot},
		{"one node down", hintsForNodeDown},
		{"revocation list", hintsForCRL},
		{"entity", hintsForEntity},
		{"second factor", hintsForMFA},
		{"namespace", hintsForNamespace},
		{"sinks", hintsForSinks},
		{"workload", hintsForWorkload},
		{"tokens", hintsForTokens},
		{"unknown CA", hintsForUnknownCA},
		{"endorsement", hintsForEndorsement},
		{"event log", hintsForEventLog},
		{"new server", hintsForNewServer},
		{"version", hintsForVersion},
	})
}

// role is the PKI role of web.
func (r *reader) role() string { return "pki_int/roles/" + r.Name + ".server" }

func hintsForPKIRoles(r *reader) {
	for _, row := range []struct{ check, bend, words string }{
		{"pki-role", "use_csr_common_name=false", "the common_name field is required"},
		{"pki-role", "key_type=rsa key_bits=2048", "requires keys of type rsa"},
		{"pki-names", "allow_bare_domains=false", "the certificate's own name"},
		{"pki-names", "use_csr_sans=false", "it ignores the names in a request"},
	} {
		r.types("bao patch " + r.role() + " " + row.bend)
		r.doctorSees(row.check, row.words).follow("bao patch").isGone()
		r.types(renewLine)
	}
	r.types("bao patch " + r.role() + " issuer_ref=nobody")
	r.doctorSees("pki-role", "it issues nothing").follow("bao read", "issuer_ref nobody")

	r.edits(`s,"pki_int","pki_typo",`)
	r.allows("pki_typo")
	r.doctorSees("pki-role", "nothing is mounted at pki_typo").follow("bao secrets list", "pki_int/ pki")
}

// allows adds the host's role for servers on another mount to its policy.
func (r *reader) allows(mount string) {
	r.t.Helper()
	path := "sys/policies/acl/omen-host-" + r.Name
	policy := fmt.Sprintf("%s\npath \"%s/sign/%s.server\" { capabilities = [\"update\"] }\n", r.lab.read(r.ctx, r.t, path)["policy"], mount, r.Name)
	r.lab.write(r.ctx, r.t, path, map[string]any{"policy": policy})
}

// ownCA has web issued by a mount of its own, whose root lasts so long.
func (r *reader) ownCA(ttl string) (mount string) {
	r.t.Helper()
	mount = "pki_" + r.Name
	r.types("bao secrets enable -max-lease-ttl=8760h -path=" + mount + " pki")
	root := r.types("bao write -field=certificate " + mount + "/root/generate/internal common_name=Own key_type=ec ttl=" + ttl)
	must.OK(r.t, r.WriteFile(testnet.AnchorFile, []byte(root+"\n"), 0o644))
	r.lab.write(r.ctx, r.t, mount+"/roles/"+r.Name+".server", r.lab.read(r.ctx, r.t, r.role()))
	r.allows(mount)
	r.edits(`s,"pki_int","` + mount + `",`)
	return mount
}

func hintsForOldCA(r *reader) {
	mount := r.ownCA("12h")
	r.sees(renewLine, "the CA expires before").fills("<mount>", mount).follow("bao patch").isGone()
}

func hintsForCRL(r *reader) {
	mount := r.ownCA("8760h")
	r.types("bao write " + mount + "/config/crl expiry=1s && bao read " + mount + "/crl/rotate && bao write " + mount + "/config/crl expiry=72h")
	r.awaits(func() bool {
		output, _ := r.tries("omen-agent doctor --check pki-crl")
		return strings.Contains(output, "the revocation list expired")
	})
	r.types(renewLine)
	found, alarm := r.doctorSees("pki-crl", "the revocation list expired"), r.sees(statusLine, "the revocation list of")
	if found.command("bao") != alarm.command("bao") {
		r.t.Errorf("doctor and status name different commands:\n%s\n%s", found.text, alarm.text)
	}
	found.follow("bao")
	r.awaits(func() bool { return found.remains(r.ctx) == nil }) // OpenBao looks at its lists once a minute
	r.types(renewLine)
	alarm.isGone()
}

// accessor is that of the auth method.
func (r *reader) accessor() string {
	r.t.Helper()
	return strings.TrimSpace(r.types("bao read -field=accessor sys/auth/tpm"))
}

func hintsForEntity(r *reader) {
	r.types(renewLine)
	id := must.Get(r.Identify(r.ctx))(r.t).TPMID
	known := []string{"<TPM ID>", id, "<accessor of the auth method>", r.accessor()}
	entity := strings.TrimSpace(r.types("bao write -field=id identity/lookup/entity alias_name=" + id + " alias_mount_accessor=" + r.accessor()))
	r.types("bao write identity/entity/id/" + entity + " policies=more")
	r.doctorSees("host-rights", "more rights").fills(known...).follow("bao write", "id "+entity, "policies [more]")

	r.types("bao write identity/entity/id/" + entity + " disabled=true")
	r.sees(renewLine, "is disabled in OpenBao").fills(known...).follow("bao write identity/lookup", "id "+entity).
		fills("<id>", entity).follow("bao write identity/entity").isGone()
}

func hintsForMFA(r *reader) {
	const enforcement = "identity/mfa/login-enforcement/everybody"
	method := strings.TrimSpace(r.types("bao write -field=method_id identity/mfa/method/totp issuer=test"))
	r.types("bao write " + enforcement + " mfa_method_ids=" + method + " auth_method_accessors=" + r.accessor())
	defer r.types("bao delete " + enforcement)
	r.sees(renewLine, "hosts have no second factor").follow("bao list", "everybody")
}

func hintsForNamespace(r *reader) {
	r.types("bao namespace create team")
	r.edits(`s,^auth_path.*,&\nnamespace = "taem",`)
	r.sees(renewLine, "correct namespace").follow("bao namespace list", "team/")

	r.edits("s,taem,team,")
	r.types("bao namespace lock team")
	r.doctorSees("auth-mount", "unlock the namespace").fills("<namespace>", "team").follow("bao namespace unlock")
	r.doctorSees("auth-mount", "check that the auth method is mounted") // the namespace answers, and is empty

	must.OK(r.t, r.operator.Write("seal.hcl", "seal \"shamir\" {\nshares = 1\nthreshold = 1\n}\n"))
	made := r.types("bao namespace create -seal=seal.hcl vault")
	share := regexp.MustCompile(`Unseal Key 1: (\S+)`).FindStringSubmatch(made)
	r.edits("s,team,vault,")
	r.doctorSees("auth-mount", "unseal the namespace").fills("<namespace>", "vault").followWith("bao namespace unseal", share[1])
	r.doctorSees("auth-mount", "check that the auth method is mounted") // the namespace answers, and is empty
}

func hintsForSinks(r *reader) {
	const file, line = "/run/tokens/app/token", "omen-agent login --sink /run/tokens/app/token"
	r.adds(fmt.Sprintf("[[sink]]\nrole = %q\nfile = %q", testnet.AgentRole, file))
	same := r.sees(checkLine, "is also used in [openbao]")
	r.edits(`/^\[\[sink/,$s/^role.*/role = "app"/`)
	same.fills("<name>", "app", "pcrs=…", "pcrs=0,1,2,3,4,5,6,7", "policies=…", "policies=app").follow("bao write").isGone()
	r.types("bao write auth/tpm/role/app ek_classes=virtual") // the TPM is a simulator
	r.types("bao write auth/tpm/host/" + r.Name + " roles=app," + testnet.AgentRole)

	r.doctorSees("sinks", "no such file").follow("mkdir").isGone()
	r.doctorSees("sinks", "no token was written yet").follow("omen-agent login").isGone()
	r.types("rm " + file)
	r.doctorSees("sinks", "the file was removed").follow("omen-agent login").isGone()

	r.types("bao write auth/tpm/role/app host_policy=true")
	signs := r.sees(line, "have the policy omen-host-")
	r.doctorSees("sinks", "the last attempt failed").follow(statusLine, "have the policy omen-host-")
	signs.follow("bao write").isGone()

	r.types("bao write auth/tpm/role/app token_ttl=30s")
	const short = "too short to replace it in time"
	r.runsUntil(short)
	r.sees("cat "+runLog, short).fills(`"`, " ", " \n", "\n").follow("bao write")
	r.types("rm " + runLog)
	r.runsUntil("ttl=15m")
	r.types("! grep '" + short + "' " + runLog)
}

// Nobody serves the socket, so the doctor goes on complaining about that.
func hintsForWorkload(r *reader) {
	r.types("bao patch " + r.role() + " allowed_uri_sans=" + meshID)
	r.edits(`s,^usage.*,&\nuri = "` + meshID + `",`)
	r.adds("[workload_api]\ncertificate = \"web\"\nusers = [\"keylime\"]")
	for _, way := range []string{renewLine, unsealLine} {
		c := r.doctorSees("workload-api", "cannot hand out the certificate").follow(way)
		if output, _ := r.tries(c.line); strings.Contains(output, c.words) {
			r.t.Errorf("after %s:\n%s", way, output)
		}
		r.types("rm -r /run/omen-agent/web")
	}
}

// runsUntil runs omen-agent run until it has logged these words.
func (r *reader) runsUntil(words string) {
	r.t.Helper()
	d := startRun(r.ctx, r.t, r.Host)
	must.OK(r.t, r.AwaitSaid(r.ctx, typing, words))
	d.terminate(r.ctx, r.t)
}

func hintsForTokens(r *reader) {
	revoked := func(token string) {
		r.t.Helper()
		r.sees("bao token lookup "+token, "bad token")
	}
	create := func() string { return strings.TrimSpace(r.types("bao token create -field=token -policy=default")) }
	token := create()
	accessor := regexp.MustCompile(`accessor\s+(\S+)`).FindStringSubmatch(r.types("bao token lookup " + token))[1]
	must.OK(r.t, r.WriteFile("/etc/default/web", []byte("BAO_TOKEN="+token+"\n"), 0o600))
	r.doctorSees("static-token", "it holds a token").fills("ACCESSOR", accessor).follow("bao token revoke")
	revoked(token)

	// Only this host sees what is written to root's home from here on.
	r.types("mkdir /run/upper /run/work && mount -t overlay -o lowerdir=/root,upperdir=/run/upper,workdir=/run/work home /root")
	token = create()
	r.types("rm -f /root/.bao-token && echo " + token + " >/root/.vault-token")
	left := r.doctorSees("static-token", "that bao login left")
	r.types("BAO_ADDR=" + testnet.BaoAddress + " BAO_CACERT=" + testnet.BaoCAFile + " " + left.command("bao token revoke"))
	revoked(token)
}

// ownCertificate makes a certificate that is its own CA, for the address that follows.
const ownCertificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.crt -subj /CN=own -addext subjectAltName=IP:"

// A server that sends its CA with its certificate has the fingerprint of that CA shown.
func hintsForUnknownCA(r *reader) {
	r.types("cd /etc/web && " + ownCertificate + r.IP)
	server := must.Get(r.Start("/var/log/own.log", "openssl", "s_server", "-www", "-accept", r.IP+":8200", "-cert", "/etc/web/own.crt", "-key", "/etc/web/own.key"))(r.t)
	must.OK(r.t, server.AwaitPort(r.ctx, r.IP+":8200"))
	r.edits("s," + testnet.BaoAddress + ",https://" + r.IP + ":8200,")
	c := r.sees(renewLine, "hint: the server's chain ends in")
	c.fills("<its CA file>", "/etc/web/own.crt").follow("openssl", regexp.MustCompile(`fingerprint ([^,]+)`).FindStringSubmatch(c.text)[1])
}

func hintsForEndorsement(r *reader) {
	r.types("bao write auth/tpm/role/hardware way_in=allow-list pcrs=7 ek_classes=hardware")
	r.types("bao write auth/tpm/host/" + r.Name + " roles=hardware")
	r.edits(`s/^role  *= .*/role = "hardware"/`)
	r.sees(renewLine, "refused: ek-certificate").follow("omen-agent identity", `"ek_certificate": "MII`)

	r.types("bao write auth/tpm/role/hardware ek_classes=virtual pcrs=0,1,2,3,4,5,6,7 require_resident=true")
	r.sees(renewLine, "refused: key").follow(statusLine, "no TPM keys keylime_tenant")
}

// The TPM has measured more than the event log says.
func hintsForEventLog(r *reader) {
	log := must.Get(os.ReadFile("../../attest/eventlog/testdata/logs/ubuntu-2404-amd-sevsnp.bin"))(r.t)
	must.OK(r.t, r.TPM.Replay(log))
	r.event(r.t)
	r.enrol(r.ctx, r.t)
	must.OK(r.t, r.WriteFile("/etc/web/event-log", log, 0o600))
	r.types("bao write auth/tpm/role/logged way_in=allow-list pcrs=0,1,2,3,4,5,6,7 ek_classes=virtual secure_boot=enforce")
	r.types("bao write auth/tpm/host/" + r.Name + " roles=logged")
	r.edits(`s/^role  *= .*/role = "logged"/; s,^event_log.*,event_log = "/etc/web/event-log",`)
	r.sees(renewLine, "the event log does not explain").fills("<host>", r.Name).follow("bao read", "PCR 7")
}

// A server stands in for a plugin of another version.
func hintsForVersion(r *reader) {
	other := r.lab.serve(r.ctx, r.t, func(w http.ResponseWriter, request *http.Request) {
		if strings.HasSuffix(request.URL.Path, "/health") {
			fmt.Fprintf(w, `{"initialized":true,"version":"2.7.2","server_time_utc":%d}`, time.Now().Unix())
			return
		}
		w.WriteHeader(attest.RuleSyntax.Status())
		fmt.Fprintf(w, `{"errors":[%q]}`, attest.RefusalPrefix+string(attest.RuleSyntax))
	})
	r.edits("s," + testnet.BaoAddress + "," + other.address + ",")
	r.doctorSees("plugin-version", "does not accept this agent's messages").follow("bao auth list", "tpm/ tpm", must.Get(r.lab.World.Tools.Version(r.ctx))(r.t))
}

// A new server is initialised and unsealed as the doctor says.
func hintsForNewServer(r *reader) {
	address := r.IP + ":8200"
	r.types("cd /etc/web && " + ownCertificate + r.IP)
	must.OK(r.t, r.WriteFile("/etc/web/bao.hcl", fmt.Appendf(nil, `storage "inmem" {}
listener "tcp" {
  address = %q
  tls_cert_file = "/etc/web/own.crt"
  tls_key_file = "/etc/web/own.key"
}
`, address), 0o600))
	server := must.Get(r.Start("/var/log/own.log", "bao", "server", "-config", "/etc/web/bao.hcl"))(r.t)
	must.OK(r.t, server.AwaitPort(r.ctx, address))
	r.edits("s," + testnet.BaoAddress + ",https://" + address + ",; s," + testnet.BaoCAFile + ",/etc/web/own.crt,")
	const trusting = "BAO_CACERT=/etc/web/own.crt "
	shares := r.types(trusting + r.doctorSees("openbao-seal", "not initialised").command("bao operator init"))
	sealed := r.doctorSees("openbao-seal", ": sealed")
	for _, share := range regexp.MustCompile(`Unseal Key \d: (\S+)`).FindAllStringSubmatch(shares, 3) {
		r.types(trusting + sealed.command("bao operator unseal") + " " + share[1])
	}
	r.awaits(func() bool { return sealed.remains(r.ctx) == nil })
}
