// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const scriptSiteDomain = "keylime.funlab.casa"

// selfSignedOpenBaoScript leaves an OpenBao as from its package, with a nameless certificate and no plugin
// directory, and a shell that skips TLS verification.
const selfSignedOpenBaoScript = `set -e
mkdir -p /opt/openbao/tls
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=OpenBao \
	-keyout /opt/openbao/tls/tls.key -out /opt/openbao/tls/tls.crt
sed -i '/plugin_directory/d; s,/etc/openbao/tls,/opt/openbao/tls/tls,' /etc/openbao/openbao.hcl
sed -i '/^ExecStart/i Type=notify\nExecReload=/bin/kill --signal HUP $MAINPID' /etc/systemd/system/openbao.service
sed -i 's/BAO_CACERT=[^ ]*/BAO_SKIP_VERIFY=true/' .profile
systemctl enable openbao.service network.service
systemctl restart openbao.service`

// scriptSitePKIScript creates the site's CA, role and policy, and distributes the first certificates.
const scriptSitePKIScript = `set -e
bao secrets enable -max-lease-ttl=87600h pki
bao secrets enable -path=pki_int -max-lease-ttl=43800h pki
bao write pki/root/generate/internal common_name="Funlab Root" ttl=87600h
bao write -field=csr pki_int/intermediate/generate/internal common_name="Book of Omens" >int.csr
mkdir certs
bao write -field=certificate pki/root/sign-intermediate csr=@int.csr format=pem_bundle ttl=43800h >certs/ca.crt
bao write pki_int/intermediate/set-signed certificate=@certs/ca.crt
bao write pki_int/roles/keylime-services allowed_domains=` + scriptSiteDomain + ` allow_subdomains=true key_type=ec max_ttl=24h
echo 'path "pki_int/issue/keylime-services" { capabilities = ["update"] }' | bao policy write keylime-renew -
for service in verifier:2 registrar:2 agent:11; do
	name=${service%:*}
	bao write -field=certificate pki_int/issue/keylime-services common_name=$name.` + scriptSiteDomain + ` \
		alt_names=localhost ip_sans=10.99.0.${service#*:},127.0.0.1 format=pem_bundle >bundle.pem
	openssl x509 -in bundle.pem -out certs/$name.crt
	openssl pkey -in bundle.pem -out certs/$name.key
done
tar -c certs/{ca,verifier,registrar}.* | tar -C /etc/keylime -x
tar -c --owner=keylime --group=tss certs/{ca,agent}.* | ssh node1 tar -C /etc/keylime -x`

// repairForMTLSScript corrects the syntax of the edited files, and gives the tenant the verifier's certificate.
const repairForMTLSScript = `set -e
cd /etc/keylime
sed -i 's/ *# Changed from.*//; s/= ca.crt/= ["ca.crt"]/' verifier.conf registrar.conf
for key in tls_dir client_key client_cert trusted_server_ca; do
	sed -i "s|^$key =.*|$(grep "^$key =" verifier.conf)|" tenant.conf
done`

// A scriptSite is the deployment of testnet's testdata/seed, on hosts with systemd. Its servers come from
// pip, so they have neither units nor a user. Nothing of Omen is installed.
type scriptSite struct {
	*keylimeEnv
	node  keylimeNode
	token string // of the renewal script

	applyCommand string // what the reader types for the guide's "omen apply"
}

func newScriptSite(t *testing.T) *scriptSite {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools := must.Get(testnet.FindTools())(t)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	s := &scriptSite{keylimeEnv: &keylimeEnv{debianHost: startServer(t, tools, private, tools.Venv), tools: tools, sshKey: public}}
	s.applyCommand = "omen apply"
	logOnFailure(s.debianHost)
	s.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(s.name)))
	s.mustRun(selfSignedOpenBaoScript)
	s.mustRun("bao operator unseal " + s.unsealKey)
	s.mustRun("ln -s " + tools.Venv + "/bin/keylime* /usr/local/bin/")
	s.mustRun("install -D -m 0644 -t /etc/keylime " + tools.Venv + "/share/keylime/{verifier,registrar,tenant,ca,logging}.conf")
	s.addAgentHost()
	s.waitForSuccess("bao secrets list")
	s.mustRun(scriptSitePKIScript)
	s.node.mustRun("cp /etc/keylime/{,keylime-}agent.conf")
	s.editMainFile(s.node.debianHost, "keylime-agent.conf")
	s.token = s.mustRun("bao token create -field=token -policy=keylime-renew -period=768h -orphan")
	for _, h := range s.hosts() {
		s.installRenewalJob(h)
		h.mustRun("sha256sum /etc/keylime/certs/* >certs.sha256")
	}
	return s
}

func (s *scriptSite) hosts() []*debianHost { return []*debianHost{s.debianHost, s.node.debianHost} }

// addAgentHost boots the node, with the Rust agent if the run has one, and otherwise with the Python agent.
func (s *scriptSite) addAgentHost() {
	if os.Getenv(testnet.RustAgentEnv) != "" {
		s.node = s.addNodeWithoutOmen("node1")
		return
	}
	s.node = s.bootNode("node1")
	script, launcher := s.pythonAgent()
	s.node.WriteFile(pythonAgentPath, script)
	s.node.WriteFile("/usr/bin/keylime_agent", launcher)
	s.node.mustRun("chmod +x /usr/bin/keylime_agent")
}

const pythonAgentPath = "/usr/libexec/keylime/agent.py"

// pythonAgent returns the content of pythonAgentPath, and of a keylime_agent that starts it.
func (e *keylimeEnv) pythonAgent() (script, launcher string) {
	text, command := e.tools.PythonAgent(pythonAgentPath)
	return string(text), "#!/bin/sh\n# Like an agent with payload_key_password, this agent has a separate payload key.\n" +
		"exec env TPM2TOOLS_TCTI=" + debian.ResourceManagerTCTI + " KEYLIME_AGENT_ENABLE_REVOCATION_NOTIFICATIONS=false " + command + "\n"
}

func (s *scriptSite) installRenewalJob(h *debianHost) {
	for suffix, path := range map[string]string{
		"script":  "/usr/local/bin/renew-keylime-certs.sh",
		"service": "/etc/systemd/system/renew-keylime-certs.service",
		"timer":   "/etc/systemd/system/renew-keylime-certs.timer",
	} {
		text := must.Get(os.ReadFile(filepath.Join(s.tools.Module, "internal/testutil/testnet/testdata/seed/renew-keylime-certs."+suffix)))(s.t)
		h.WriteFile(path, strings.Replace(string(text), "<your-token>", s.token, 1))
	}
	h.mustRun("chmod +x /usr/local/bin/renew-keylime-certs.sh && systemctl enable --now renew-keylime-certs.timer")
}

func (s *scriptSite) editServerFiles() {
	s.editMainFile(s.debianHost, "verifier.conf")
	s.editMainFile(s.debianHost, "registrar.conf")
}

// startAttestation starts Keylime, and adds the node under Keylime's stock UUID.
func (s *scriptSite) startAttestation(agentSettings string) {
	s.startServersByHand()
	s.node.configureManually(agentSettings + "\n")
	s.node.mustRun("sed -i /^uuid/d /etc/keylime/agent.conf.d/20-site.conf && systemctl enable --now keylime_agent.service")
	s.node.waitForSuccess("ss -Hltn | grep -q :9002")
	s.mustRun("keylime_tenant -c add -t " + hostAddress(s.node.name) + " --uuid " + testnet.AgentUUID)
	s.waitForAttestations(testnet.AgentUUID)
}
