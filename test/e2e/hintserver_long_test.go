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
	"funlab.casa/omen/internal/testutil/wait"
)

// TestOpenBaoHintsFixProblems checks that the bao commands suggested in hints either fix the
// problem in OpenBao or show its cause.
func TestOpenBaoHintsFixProblems(t *testing.T) {
	runHintCases(t, []hintCase{
		{"roles", testPKIRoleHints},
		{"expiring issuer", testExpiringIssuerHint},
		{"expiring root", testExpiringRootHint},
		{"one node down", testNodeDownHint},
		{"revocation list", testExpiredCRLHint},
		{"entity", testEntityHints},
		{"second factor", testMFAHint},
		{"namespace", testNamespaceHints},
		{"sinks", testSinkHints},
		{"workload", testWorkloadAPIHints},
		{"tokens", testStaticTokenHints},
		{"unknown CA", testUnknownCAHint},
		{"role requirements", testRoleRequirementHints},
		{"event log", testEventLogHint},
		{"uninitialized server", testUninitializedServerHints},
		{"version", testPluginVersionHint},
	})
}

// serverRolePath returns the path of the PKI role that issues the certificate "web".
func (r *hintTester) serverRolePath() string { return "pki_int/roles/" + r.Name + ".server" }

func testPKIRoleHints(r *hintTester) {
	for _, tc := range []struct{ check, patch, message string }{
		{"pki-role", "use_csr_common_name=false", "the common_name field is required"},
		{"pki-role", "key_type=rsa key_bits=2048", "requires keys of type rsa"},
		{"pki-names", "allow_bare_domains=false", "the certificate's own name"},
		{"pki-names", "use_csr_sans=false", "it ignores the names in a request"},
	} {
		r.mustShell("bao patch " + r.serverRolePath() + " " + tc.patch)
		r.expectDoctorProblem(tc.check, tc.message).runHint("bao patch").checkResolved()
		r.mustShell(cmdRenew)
	}
	r.mustShell("bao patch " + r.serverRolePath() + " issuer_ref=nobody")
	r.expectDoctorProblem("pki-role", "it issues nothing").runHint("bao read", "issuer_ref nobody")

	r.editConfig(`s,"pki_int","pki_typo",`)
	r.allowSigningOnMount("pki_typo")
	r.expectDoctorProblem("pki-role", "nothing is mounted at pki_typo").runHint("bao secrets list", "pki_int/ pki")
}

// allowSigningOnMount extends the host's policy so that the host may use its server role on another PKI
// mount.
func (r *hintTester) allowSigningOnMount(mount string) {
	r.t.Helper()
	path := "sys/policies/acl/omen-host-" + r.Name
	policy := fmt.Sprintf("%s\npath \"%s/sign/%s.server\" { capabilities = [\"update\"] }\n", r.env.baoRead(r.ctx, r.t, path)["policy"], mount, r.Name)
	r.env.baoWrite(r.ctx, r.t, path, map[string]any{"policy": policy})
}

// useDedicatedCA creates a PKI mount whose root CA has the given TTL, and configures the host to
// get the certificate "web" from that mount.
func (r *hintTester) useDedicatedCA(ttl string) (mount string) {
	r.t.Helper()
	mount = "pki_" + r.Name
	r.mustShell("bao secrets enable -max-lease-ttl=8760h -path=" + mount + " pki")
	root := r.mustShell("bao write -field=certificate " + mount + "/root/generate/internal common_name=Own key_type=ec ttl=" + ttl)
	must.OK(r.t, r.WriteFile(testnet.AnchorFile, []byte(root+"\n"), 0o644))
	r.env.baoWrite(r.ctx, r.t, mount+"/roles/"+r.Name+".server", r.env.baoRead(r.ctx, r.t, r.serverRolePath()))
	r.allowSigningOnMount(mount)
	r.editConfig(`s,"pki_int","` + mount + `",`)
	return mount
}

func testExpiringIssuerHint(r *hintTester) {
	mount := r.useDedicatedCA("12h")
	r.expectProblem(cmdRenew, "the CA expires before").fillPlaceholders("<mount>", mount).runHint("bao patch").checkResolved()
}

func testExpiredCRLHint(r *hintTester) {
	mount := r.useDedicatedCA("8760h")
	r.mustShell("bao write " + mount + "/config/crl expiry=1s && bao read " + mount + "/crl/rotate && bao write " + mount + "/config/crl expiry=72h")
	wait.For(r.t, commandTimeout, "the CRL to expire", func() bool {
		output, _ := r.tryShell("omen-agent doctor --check pki-crl")
		return strings.Contains(output, "the revocation list expired")
	})
	r.mustShell(cmdRenew)
	diagnosis := r.expectDoctorProblem("pki-crl", "the revocation list expired")
	alarm := r.expectProblem(cmdStatus, "the revocation list of")
	if diagnosis.suggestedCommand("bao") != alarm.suggestedCommand("bao") {
		r.t.Errorf("doctor and status suggest different commands:\n%s\n%s", diagnosis.text, alarm.text)
	}
	diagnosis.runHint("bao")
	// OpenBao checks its CRLs only once per minute.
	wait.For(r.t, commandTimeout, "OpenBao to rebuild the CRL", func() bool { return diagnosis.recheck(r.ctx) == nil })
	r.mustShell(cmdRenew)
	alarm.checkResolved()
}

// authAccessor returns the accessor of the auth method's mount.
func (r *hintTester) authAccessor() string {
	r.t.Helper()
	return strings.TrimSpace(r.mustShell("bao read -field=accessor sys/auth/tpm"))
}

func testEntityHints(r *hintTester) {
	r.mustShell(cmdRenew)
	id := must.Get(r.ReadIdentity(r.ctx))(r.t).TPMID
	placeholders := []string{"<TPM ID>", id, "<accessor of the auth method>", r.authAccessor()}
	entity := strings.TrimSpace(r.mustShell("bao write -field=id identity/lookup/entity alias_name=" + id + " alias_mount_accessor=" + r.authAccessor()))
	r.mustShell("bao write identity/entity/id/" + entity + " policies=more")
	r.expectDoctorProblem("host-rights", "more rights").fillPlaceholders(placeholders...).runHint("bao write", "id "+entity, "policies [more]")

	r.mustShell("bao write identity/entity/id/" + entity + " disabled=true")
	r.expectProblem(cmdRenew, "is disabled in OpenBao").fillPlaceholders(placeholders...).runHint("bao write identity/lookup", "id "+entity).
		fillPlaceholders("<id>", entity).runHint("bao write identity/entity").checkResolved()
}

func testMFAHint(r *hintTester) {
	const enforcement = "identity/mfa/login-enforcement/everybody"
	method := strings.TrimSpace(r.mustShell("bao write -field=method_id identity/mfa/method/totp issuer=test"))
	r.mustShell("bao write " + enforcement + " mfa_method_ids=" + method + " auth_method_accessors=" + r.authAccessor())
	defer r.mustShell("bao delete " + enforcement)
	r.expectProblem(cmdRenew, "hosts have no second factor").runHint("bao list", "everybody")
}

func testNamespaceHints(r *hintTester) {
	r.mustShell("bao namespace create team")
	r.editConfig(`s,^auth_path.*,&\nnamespace = "taem",`)
	r.expectProblem(cmdRenew, "correct namespace").runHint("bao namespace list", "team/")

	r.editConfig("s,taem,team,")
	r.mustShell("bao namespace lock team")
	r.expectDoctorProblem("auth-mount", "unlock the namespace").fillPlaceholders("<namespace>", "team").runHint("bao namespace unlock")
	// The namespace is usable now, but has no auth method.
	r.expectDoctorProblem("auth-mount", "check that the auth method is mounted")

	must.OK(r.t, r.operator.WriteFile("seal.hcl", "seal \"shamir\" {\nshares = 1\nthreshold = 1\n}\n"))
	output := r.mustShell("bao namespace create -seal=seal.hcl vault")
	share := regexp.MustCompile(`Unseal Key 1: (\S+)`).FindStringSubmatch(output)
	r.editConfig("s,team,vault,")
	r.expectDoctorProblem("auth-mount", "unseal the namespace").fillPlaceholders("<namespace>", "vault").runHintWithArgs("bao namespace unseal", share[1])
	// The namespace is usable now, but has no auth method.
	r.expectDoctorProblem("auth-mount", "check that the auth method is mounted")
}

func testSinkHints(r *hintTester) {
	const file, loginCmd = "/run/tokens/app/token", "omen-agent login --sink /run/tokens/app/token"
	r.appendConfig(fmt.Sprintf("[[sink]]\nrole = %q\nfile = %q", testnet.AgentRole, file))
	sharedRoleProblem := r.expectProblem(cmdConfigCheck, "is also used in [openbao]")
	r.editConfig(`/^\[\[sink/,$s/^role.*/role = "app"/`)
	sharedRoleProblem.fillPlaceholders("<name>", "app", "pcrs=…", "pcrs=0,1,2,3,4,5,6,7", "policies=…", "policies=app").runHint("bao write").checkResolved()
	r.mustShell("bao write auth/tpm/role/app ek_classes=virtual") // the TPM is simulated
	r.mustShell("bao write auth/tpm/host/" + r.Name + " roles=app," + testnet.AgentRole)

	r.expectDoctorProblem("sinks", "no such file").runHint("mkdir").checkResolved()
	r.expectDoctorProblem("sinks", "no token was written yet").runHint("omen-agent login").checkResolved()
	r.mustShell("rm " + file)
	r.expectDoctorProblem("sinks", "the file was removed").runHint("omen-agent login").checkResolved()

	r.mustShell("bao write auth/tpm/role/app host_policy=true")
	signPolicyProblem := r.expectProblem(loginCmd, "have the policy omen-host-")
	r.expectDoctorProblem("sinks", "the last attempt failed").runHint(cmdStatus, "have the policy omen-host-")
	signPolicyProblem.runHint("bao write").checkResolved()

	r.mustShell("bao write auth/tpm/role/app token_ttl=30s")
	const shortTTLMessage = "too short to replace it in time"
	r.runDaemonUntilLogged(shortTTLMessage)
	r.expectProblem("cat "+daemonLog, shortTTLMessage).fillPlaceholders(`"`, " ", " \n", "\n").runHint("bao write")
	r.mustShell("rm " + daemonLog)
	r.runDaemonUntilLogged("ttl=15m")
	r.mustShell("! grep '" + shortTTLMessage + "' " + daemonLog)
}

// testWorkloadAPIHints checks that following each hint removes the message that the certificate is
// unavailable. The doctor check itself keeps failing, because no daemon listens on the Workload API
// socket.
func testWorkloadAPIHints(r *hintTester) {
	r.mustShell("bao patch " + r.serverRolePath() + " allowed_uri_sans=" + meshID)
	r.editConfig(`s,^usage.*,&\nuri = "` + meshID + `",`)
	r.appendConfig("[workload_api]\ncertificate = \"web\"\nusers = [\"keylime\"]")
	for _, fix := range []string{cmdRenew, cmdUnseal} {
		p := r.expectDoctorProblem("workload-api", "cannot hand out the certificate").runHint(fix)
		if output, _ := r.tryShell(p.command); strings.Contains(output, p.message) {
			r.t.Errorf("after %s:\n%s", fix, output)
		}
		r.mustShell("rm -r /run/omen-agent/web")
	}
}

// runDaemonUntilLogged starts "omen-agent run", waits until its log contains want, and stops it.
func (r *hintTester) runDaemonUntilLogged(want string) {
	r.t.Helper()
	d := startDaemon(r.ctx, r.t, r.Host)
	must.OK(r.t, r.WaitForDaemonLog(r.ctx, commandTimeout, want))
	d.terminate(r.ctx, r.t)
}

func testStaticTokenHints(r *hintTester) {
	checkRevoked := func(token string) {
		r.t.Helper()
		r.expectProblem("bao token lookup "+token, "bad token")
	}
	createToken := func() string { return strings.TrimSpace(r.mustShell("bao token create -field=token -policy=default")) }
	token := createToken()
	accessor := regexp.MustCompile(`accessor\s+(\S+)`).FindStringSubmatch(r.mustShell("bao token lookup " + token))[1]
	must.OK(r.t, r.WriteFile("/etc/default/web", []byte("BAO_TOKEN="+token+"\n"), 0o600))
	r.expectDoctorProblem("static-token", "it holds a token").fillPlaceholders("ACCESSOR", accessor).runHint("bao token revoke")
	checkRevoked(token)

	// Mount an overlay on /root, so that the token files written below are visible only on this
	// simulated host.
	r.mustShell("mkdir /run/upper /run/work && mount -t overlay -o lowerdir=/root,upperdir=/run/upper,workdir=/run/work home /root")
	token = createToken()
	r.mustShell("rm -f /root/.bao-token && echo " + token + " >/root/.vault-token")
	leftover := r.expectDoctorProblem("static-token", "that bao login left")
	r.mustShell("BAO_ADDR=" + testnet.BaoAddress + " BAO_CACERT=" + testnet.BaoCAFile + " " + leftover.suggestedCommand("bao token revoke"))
	checkRevoked(token)
}

// cmdSelfSignForIP creates a self-signed certificate, own.crt, and its key, own.key. The caller
// appends the IP address.
const cmdSelfSignForIP = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.crt -subj /CN=own -addext subjectAltName=IP:"

// testUnknownCAHint checks that, if a server sends its CA certificate, the hint shows the
// fingerprint of that CA.
func testUnknownCAHint(r *hintTester) {
	r.mustShell("cd /etc/web && " + cmdSelfSignForIP + r.IP)
	server := must.Get(r.Start("/var/log/own.log", "openssl", "s_server", "-www", "-accept", r.IP+":8200", "-cert", "/etc/web/own.crt", "-key", "/etc/web/own.key"))(r.t)
	must.OK(r.t, server.WaitForPort(r.ctx, r.IP+":8200"))
	r.editConfig("s," + testnet.BaoAddress + ",https://" + r.IP + ":8200,")
	p := r.expectProblem(cmdRenew, "hint: the server's chain ends in")
	p.fillPlaceholders("<its CA file>", "/etc/web/own.crt").runHint("openssl", regexp.MustCompile(`fingerprint ([^,]+)`).FindStringSubmatch(p.text)[1])
}

func testRoleRequirementHints(r *hintTester) {
	r.mustShell("bao write auth/tpm/role/hardware way_in=allow-list pcrs=7 ek_classes=hardware")
	r.mustShell("bao write auth/tpm/host/" + r.Name + " roles=hardware")
	r.editConfig(`s/^role  *= .*/role = "hardware"/`)
	r.expectProblem(cmdRenew, "refused: ek-certificate").runHint("omen-agent identity", `"ek_certificate": "MII`)

	r.mustShell("bao write auth/tpm/role/hardware ek_classes=virtual pcrs=0,1,2,3,4,5,6,7 require_resident=true")
	r.expectProblem(cmdRenew, "refused: key").runHint(cmdStatus, "no TPM keys keylime_tenant")
}

// testEventLogHint extends a PCR with a measurement that is missing from the event log.
func testEventLogHint(r *hintTester) {
	log := must.Get(os.ReadFile("../../attest/eventlog/testdata/logs/ubuntu-2404-amd-sevsnp.bin"))(r.t)
	must.OK(r.t, r.TPM.Replay(log))
	r.extendPCR7(r.t)
	r.enrol(r.ctx, r.t)
	must.OK(r.t, r.WriteFile("/etc/web/event-log", log, 0o600))
	r.mustShell("bao write auth/tpm/role/logged way_in=allow-list pcrs=0,1,2,3,4,5,6,7 ek_classes=virtual secure_boot=enforce")
	r.mustShell("bao write auth/tpm/host/" + r.Name + " roles=logged")
	r.editConfig(`s/^role  *= .*/role = "logged"/; s,^event_log.*,event_log = "/etc/web/event-log",`)
	r.expectProblem(cmdRenew, "the event log does not explain").fillPlaceholders("<host>", r.Name).runHint("bao read", "PCR 7")
}

// testPluginVersionHint uses a fake server that imitates an incompatible version of the plugin.
func testPluginVersionHint(r *hintTester) {
	server := r.env.startFakeServer(r.ctx, r.t, func(w http.ResponseWriter, request *http.Request) {
		if strings.HasSuffix(request.URL.Path, "/health") {
			fmt.Fprintf(w, `{"initialized":true,"version":"2.7.2","server_time_utc":%d}`, time.Now().Unix())
			return
		}
		w.WriteHeader(attest.RuleSyntax.Status())
		fmt.Fprintf(w, `{"errors":[%q]}`, attest.RefusalPrefix+string(attest.RuleSyntax))
	})
	r.editConfig("s," + testnet.BaoAddress + "," + server.address + ",")
	r.expectDoctorProblem("plugin-version", "does not accept this agent's messages").runHint("bao auth list", "tpm/ tpm", must.Get(r.env.Network.Tools.Version(r.ctx))(r.t))
}

// testUninitializedServerHints initializes and unseals a new OpenBao server by following the hints
// of "omen-agent doctor".
func testUninitializedServerHints(r *hintTester) {
	address := r.IP + ":8200"
	r.mustShell("cd /etc/web && " + cmdSelfSignForIP + r.IP)
	must.OK(r.t, r.WriteFile("/etc/web/bao.hcl", fmt.Appendf(nil, `storage "inmem" {}
listener "tcp" {
  address = %q
  tls_cert_file = "/etc/web/own.crt"
  tls_key_file = "/etc/web/own.key"
}
`, address), 0o600))
	server := must.Get(r.Start("/var/log/own.log", "bao", "server", "-config", "/etc/web/bao.hcl"))(r.t)
	must.OK(r.t, server.WaitForPort(r.ctx, address))
	r.editConfig("s," + testnet.BaoAddress + ",https://" + address + ",; s," + testnet.BaoCAFile + ",/etc/web/own.crt,")
	const caEnv = "BAO_CACERT=/etc/web/own.crt "
	shares := r.mustShell(caEnv + r.expectDoctorProblem("openbao-seal", "not initialised").suggestedCommand("bao operator init"))
	sealedProblem := r.expectDoctorProblem("openbao-seal", ": sealed")
	for _, share := range regexp.MustCompile(`Unseal Key \d: (\S+)`).FindAllStringSubmatch(shares, 3) {
		r.mustShell(caEnv + sealedProblem.suggestedCommand("bao operator unseal") + " " + share[1])
	}
	wait.For(r.t, commandTimeout, "OpenBao to be unsealed", func() bool { return sealedProblem.recheck(r.ctx) == nil })
}
