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
func (h *hintTester) serverRolePath() string { return "pki_int/roles/" + h.Name + ".server" }

func testPKIRoleHints(tester *hintTester) {
	role := tester.env.baoRead(tester.ctx, tester.t, tester.serverRolePath())
	for _, tc := range []struct{ check, patch, message string }{
		{"pki-role", "use_csr_common_name=false", "the common_name field is required"},
		{"pki-role", "key_type=rsa key_bits=2048", "requires keys of type rsa"},
		{"pki-names", "allow_bare_domains=false", "the certificate's own name"},
		{"pki-names", "use_csr_sans=false", "the role ignores the names in a signing request"},
	} {
		tester.mustShell("bao patch " + tester.serverRolePath() + " " + tc.patch)
		p := tester.expectDoctorProblem(tc.check, tc.message)
		tester.env.baoWrite(tester.ctx, tester.t, tester.serverRolePath(), role)
		p.checkResolved()
		tester.mustShell(cmdRenew)
	}
	tester.mustShell("bao patch " + tester.serverRolePath() + " issuer_ref=nobody")
	tester.expectDoctorProblem("pki-role", "the role cannot issue certificates").runHint("bao read", "issuer_ref nobody")

	tester.editConfig(`s,"pki_int","pki_typo",`)
	tester.allowSigningOnMount("pki_typo")
	tester.expectDoctorProblem("pki-role", "nothing is mounted at pki_typo").runHint("bao secrets list", "pki_int/ pki")
}

// allowSigningOnMount extends the host's policy so that the host may use its server role on another PKI
// mount.
func (h *hintTester) allowSigningOnMount(mount string) {
	h.t.Helper()
	path := "sys/policies/acl/omen-host-" + h.Name
	policy := fmt.Sprintf("%s\npath \"%s/sign/%s.server\" { capabilities = [\"update\"] }\n", h.env.baoRead(h.ctx, h.t, path)["policy"], mount, h.Name)
	h.env.baoWrite(h.ctx, h.t, path, map[string]any{"policy": policy})
}

// useDedicatedCA creates a PKI mount whose root CA has the given TTL, and configures the host to
// get the certificate "web" from that mount.
func (h *hintTester) useDedicatedCA(ttl string) (mount string) {
	h.t.Helper()
	mount = "pki_" + h.Name
	h.mustShell("bao secrets enable -max-lease-ttl=8760h -path=" + mount + " pki")
	root := h.mustShell("bao write -field=certificate " + mount + "/root/generate/internal common_name=Own key_type=ec ttl=" + ttl)
	must.OK(h.t, h.WriteFile(testnet.AnchorFile, []byte(root+"\n"), 0o644))
	h.env.baoWrite(h.ctx, h.t, mount+"/roles/"+h.Name+".server", h.env.baoRead(h.ctx, h.t, h.serverRolePath()))
	h.allowSigningOnMount(mount)
	h.editConfig(`s,"pki_int","` + mount + `",`)
	return mount
}

func testExpiringIssuerHint(tester *hintTester) {
	mount := tester.useDedicatedCA("12h")
	tester.expectProblem(cmdRenew, "the CA expires before").repair("bao patch " + mount + "/issuer/default leaf_not_after_behavior=truncate").checkResolved()
}

func testExpiredCRLHint(tester *hintTester) {
	mount := tester.useDedicatedCA("8760h")
	tester.mustShell("bao write " + mount + "/config/crl expiry=1s && bao read " + mount + "/crl/rotate && bao write " + mount + "/config/crl expiry=72h")
	wait.For(tester.t, commandTimeout, "the CRL to expire", func() bool {
		output, _ := tester.tryShell("omen-agent doctor --check pki-crl")
		return strings.Contains(output, "the revocation list expired")
	})
	tester.mustShell(cmdRenew)
	diagnosis := tester.expectDoctorProblem("pki-crl", "the revocation list expired")
	alarm := tester.expectProblem(cmdStatus, "the revocation list of")
	diagnosis.repair("bao read " + mount + "/crl/rotate").checkResolved()
	tester.mustShell(cmdRenew)
	alarm.checkResolved()
}

// authAccessor returns the accessor of the auth method's mount.
func (h *hintTester) authAccessor() string {
	h.t.Helper()
	return strings.TrimSpace(h.mustShell("bao read -field=accessor sys/auth/tpm"))
}

func testEntityHints(tester *hintTester) {
	tester.mustShell(cmdRenew)
	id := must.Get(tester.ReadIdentity(tester.ctx))(tester.t).TPMID
	placeholders := []string{"<TPM ID>", id, "<accessor of the auth method>", tester.authAccessor()}
	entity := strings.TrimSpace(tester.mustShell("bao write -field=id identity/lookup/entity alias_name=" + id + " alias_mount_accessor=" + tester.authAccessor()))
	tester.mustShell("bao write identity/entity/id/" + entity + " policies=more")
	tester.expectDoctorProblem("host-rights", "gets extra policies").fillPlaceholders(placeholders...).runHint("bao write", "id "+entity, "policies [more]")

	tester.mustShell("bao write identity/entity/id/" + entity + " disabled=true")
	tester.expectProblem(cmdRenew, "is disabled in OpenBao").repair("bao write identity/entity/id/" + entity + " disabled=false").checkResolved()
}

func testMFAHint(tester *hintTester) {
	const enforcement = "identity/mfa/login-enforcement/everybody"
	method := strings.TrimSpace(tester.mustShell("bao write -field=method_id identity/mfa/method/totp issuer=test"))
	tester.mustShell("bao write " + enforcement + " mfa_method_ids=" + method + " auth_method_accessors=" + tester.authAccessor())
	defer tester.mustShell("bao delete " + enforcement)
	tester.expectProblem(cmdRenew, "hosts cannot provide a second factor").runHint("bao list", "everybody")
}

func testNamespaceHints(tester *hintTester) {
	tester.mustShell("bao namespace create team")
	tester.editConfig(`s,^auth_path.*,&\nnamespace = "taem",`)
	tester.expectProblem(cmdRenew, "correct namespace").runHint("bao namespace list", "team/")

	tester.editConfig("s,taem,team,")
	tester.mustShell("bao namespace lock team")
	tester.expectDoctorProblem("auth-mount", "namespace is locked").repair("bao namespace unlock team")
	// The namespace is usable now, but has no auth method.
	tester.expectDoctorProblem("auth-mount", "check that the auth method is mounted")

	must.OK(tester.t, tester.operator.WriteFile("seal.hcl", "seal \"shamir\" {\nshares = 1\nthreshold = 1\n}\n"))
	output := tester.mustShell("bao namespace create -seal=seal.hcl vault")
	share := regexp.MustCompile(`Unseal Key 1: (\S+)`).FindStringSubmatch(output)
	tester.editConfig("s,team,vault,")
	tester.expectDoctorProblem("auth-mount", "namespace is sealed").repair("bao namespace unseal vault " + share[1])
	// The namespace is usable now, but has no auth method.
	tester.expectDoctorProblem("auth-mount", "check that the auth method is mounted")
}

func testSinkHints(tester *hintTester) {
	const file, loginCmd = "/run/tokens/app/token", "omen-agent login --sink /run/tokens/app/token"
	tester.appendConfig(fmt.Sprintf("[[sink]]\nrole = %q\nfile = %q", testnet.AgentRole, file))
	sharedRoleProblem := tester.expectProblem(cmdConfigCheck, "is also used in [openbao]")
	tester.editConfig(`/^\[\[sink/,$s/^role.*/role = "app"/`)
	sharedRoleProblem.repair("bao write auth/tpm/role/app way_in=allow-list pcrs=0,1,2,3,4,5,6,7 host_policy=false token_policies=app").checkResolved()
	tester.mustShell("bao write auth/tpm/role/app ek_classes=virtual") // the TPM is simulated
	tester.mustShell("bao write auth/tpm/host/" + tester.Name + " roles=app," + testnet.AgentRole)

	tester.expectDoctorProblem("sinks", "no such file").repair("mkdir -p /run/tokens/app").checkResolved()
	tester.expectDoctorProblem("sinks", "no token was written yet").runHint("omen-agent login").checkResolved()
	tester.mustShell("rm " + file)
	tester.expectDoctorProblem("sinks", "the token file for role app was removed").runHint("omen-agent login").checkResolved()

	tester.mustShell("bao write auth/tpm/role/app host_policy=true")
	signPolicyProblem := tester.expectProblem(loginCmd, "have the policy omen-host-")
	tester.expectDoctorProblem("sinks", "the last attempt failed").runHint(cmdStatus, "have the policy omen-host-")
	signPolicyProblem.repair("bao write auth/tpm/role/app host_policy=false").checkResolved()

	tester.mustShell("bao write auth/tpm/role/app token_ttl=30s")
	const shortTTLMessage = "too short to refresh it before it expires"
	tester.runDaemonUntilLogged(shortTTLMessage)
	tester.expectProblem("cat "+daemonLog, shortTTLMessage).repair("bao write auth/tpm/role/app token_ttl=15m")
	tester.mustShell("rm " + daemonLog)
	tester.runDaemonUntilLogged("ttl=15m")
	tester.mustShell("! grep '" + shortTTLMessage + "' " + daemonLog)
}

// testWorkloadAPIHints checks that following each hint removes the message that the certificate is
// unavailable. The doctor check itself keeps failing, because no daemon listens on the Workload API
// socket.
func testWorkloadAPIHints(tester *hintTester) {
	tester.mustShell("bao patch " + tester.serverRolePath() + " allowed_uri_sans=" + meshID)
	tester.editConfig(`s,^usage.*,&\nuri = "` + meshID + `",`)
	tester.appendConfig("[workload_api]\ncertificate = \"web\"\nusers = [\"keylime\"]")
	for _, fix := range []string{cmdRenew, cmdUnseal} {
		p := tester.expectDoctorProblem("workload-api", "cannot provide the certificate to clients").runHint(fix)
		if output, _ := tester.tryShell(p.command); strings.Contains(output, p.message) {
			tester.t.Errorf("after %s:\n%s", fix, output)
		}
		tester.mustShell("rm -r /run/omen-agent/web")
	}
}

// runDaemonUntilLogged starts "omen-agent run", waits until its log contains want, and stops it.
func (h *hintTester) runDaemonUntilLogged(want string) {
	h.t.Helper()
	d := startDaemon(h.ctx, h.t, h.Host)
	must.OK(h.t, h.WaitForDaemonLog(h.ctx, commandTimeout, want))
	d.terminate(h.ctx, h.t)
}

func testStaticTokenHints(tester *hintTester) {
	checkNoRevocation := func(p *reportedProblem) { // the token may be the site's only root token
		if strings.Contains(p.text, "revoke") {
			tester.t.Errorf("doctor advises a revocation: %s", p.text)
		}
	}
	createToken := func() string {
		return strings.TrimSpace(tester.mustShell("bao token create -field=token -policy=default"))
	}
	token := createToken()
	must.OK(tester.t, tester.WriteFile("/etc/default/web", []byte("BAO_TOKEN="+token+"\n"), 0o600))
	checkNoRevocation(tester.expectDoctorProblem("static-token", "contains a token ("))

	// Mount an overlay on /root, so that the token files written below are visible only on this
	// simulated host.
	tester.mustShell("mkdir /run/upper /run/work && mount -t overlay -o lowerdir=/root,upperdir=/run/upper,workdir=/run/work home /root")
	token = createToken()
	tester.mustShell("rm -f /root/.bao-token && echo " + token + " >/root/.vault-token")
	checkNoRevocation(tester.expectDoctorProblem("static-token", `that "bao login" left behind`))
}

// cmdSelfSignForIP creates a self-signed certificate, own.crt, and its key, own.key. The caller
// appends the IP address.
const cmdSelfSignForIP = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.crt -subj /CN=own -addext subjectAltName=IP:"

// testUnknownCAHint checks that, if a server sends its CA certificate, the hint shows the
// fingerprint of that CA.
func testUnknownCAHint(tester *hintTester) {
	tester.mustShell("cd /etc/web && " + cmdSelfSignForIP + tester.IP)
	server := must.Get(tester.Start("/var/log/own.log", "openssl", "s_server", "-www", "-accept", tester.IP+":8200", "-cert", "/etc/web/own.crt", "-key", "/etc/web/own.key"))(tester.t)
	must.OK(tester.t, server.WaitForPort(tester.ctx, tester.IP+":8200"))
	tester.editConfig("s," + testnet.BaoAddress + ",https://" + tester.IP + ":8200,")
	p := tester.expectProblem(cmdRenew, "hint: the server's chain ends in")
	p.fillPlaceholders("<its CA file>", "/etc/web/own.crt").runHint("openssl", regexp.MustCompile(`fingerprint ([^,]+)`).FindStringSubmatch(p.text)[1])
}

func testRoleRequirementHints(tester *hintTester) {
	tester.mustShell("bao write auth/tpm/role/hardware way_in=allow-list pcrs=7 ek_classes=hardware")
	tester.mustShell("bao write auth/tpm/host/" + tester.Name + " roles=hardware")
	tester.editConfig(`s/^role  *= .*/role = "hardware"/`)
	tester.expectProblem(cmdRenew, "refused: ek-certificate").runHint("omen-agent identity", `"ek_certificate": "MII`)

	tester.mustShell("bao write auth/tpm/role/hardware ek_classes=virtual pcrs=0,1,2,3,4,5,6,7 require_resident=true")
	tester.expectProblem(cmdRenew, "refused: key").runHint(cmdStatus, `"cannot_use_tpm_keys": [ { "service": "keylime_tenant"`)
}

// testEventLogHint extends a PCR with a measurement that is missing from the event log.
func testEventLogHint(tester *hintTester) {
	log := must.Get(os.ReadFile("../../attest/eventlog/testdata/logs/ubuntu-2404-amd-sevsnp.bin"))(tester.t)
	must.OK(tester.t, tester.TPM.Replay(log))
	tester.extendPCR7(tester.t)
	tester.enrol(tester.ctx, tester.t)
	must.OK(tester.t, tester.WriteFile("/etc/web/event-log", log, 0o600))
	tester.mustShell("bao write auth/tpm/role/logged way_in=allow-list pcrs=0,1,2,3,4,5,6,7 ek_classes=virtual secure_boot=enforce")
	tester.mustShell("bao write auth/tpm/host/" + tester.Name + " roles=logged")
	tester.editConfig(`s/^role  *= .*/role = "logged"/; s,^event_log.*,event_log = "/etc/web/event-log",`)
	tester.expectProblem(cmdRenew, "an event log that matches the TPM's measurements").fillPlaceholders("<host>", tester.Name).runHint("bao read", "PCR 7")
}

// testPluginVersionHint uses a fake server that imitates an incompatible version of the plugin.
func testPluginVersionHint(tester *hintTester) {
	server := tester.env.startFakeServer(tester.ctx, tester.t, func(w http.ResponseWriter, request *http.Request) {
		if strings.HasSuffix(request.URL.Path, "/health") {
			fmt.Fprintf(w, `{"initialized":true,"version":"2.7.2","server_time_utc":%d}`, time.Now().Unix())
			return
		}
		w.WriteHeader(attest.RuleSyntax.Status())
		fmt.Fprintf(w, `{"errors":[%q]}`, attest.RefusalPrefix+string(attest.RuleSyntax))
	})
	tester.editConfig("s," + testnet.BaoAddress + "," + server.address + ",")
	tester.expectDoctorProblem("plugin-version", "does not accept the messages of this omen-agent").runHint("bao auth list", "tpm/ tpm", must.Get(tester.env.Network.Tools.Version(tester.ctx))(tester.t))
}

// testUninitializedServerHints runs "omen-agent doctor" against a new and then a sealed server.
func testUninitializedServerHints(tester *hintTester) {
	address := tester.IP + ":8200"
	tester.mustShell("cd /etc/web && " + cmdSelfSignForIP + tester.IP)
	must.OK(tester.t, tester.WriteFile("/etc/web/bao.hcl", fmt.Appendf(nil, `storage "inmem" {}
listener "tcp" {
  address = %q
  tls_cert_file = "/etc/web/own.crt"
  tls_key_file = "/etc/web/own.key"
}
`, address), 0o600))
	server := must.Get(tester.Start("/var/log/own.log", "bao", "server", "-config", "/etc/web/bao.hcl"))(tester.t)
	must.OK(tester.t, server.WaitForPort(tester.ctx, address))
	tester.editConfig("s," + testnet.BaoAddress + ",https://" + address + ",; s," + testnet.BaoCAFile + ",/etc/web/own.crt,")
	const caEnv = "BAO_CACERT=/etc/web/own.crt "
	tester.expectDoctorProblem("openbao-seal", "not initialized")
	shares := tester.mustShell(caEnv + "bao operator init -address=https://" + address)
	sealedProblem := tester.expectDoctorProblem("openbao-seal", ": sealed")
	for _, share := range regexp.MustCompile(`Unseal Key \d: (\S+)`).FindAllStringSubmatch(shares, 3) {
		tester.mustShell(caEnv + sealedProblem.suggestedCommand("bao operator unseal") + " " + share[1])
	}
	wait.For(tester.t, commandTimeout, "OpenBao to be unsealed", func() bool { return sealedProblem.recheck(tester.ctx) == nil })
}
