// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/x509"
	"encoding/pem"
	"testing"

	"funlab.casa/omen/tpmsim"
)

// corporatePKIScript creates a root and an intermediate CA in OpenBao, with OpenBao's defaults.
const corporatePKIScript = `set -e
bao secrets enable -path=pki_corp_root -max-lease-ttl=87600h pki
bao secrets enable -path=pki_corp -max-lease-ttl=43800h pki
bao write pki_corp_root/root/generate/internal common_name="Corporate Root" ttl=87600h
bao write -field=csr pki_corp/intermediate/generate/internal common_name="Corporate Issuing CA" >corp.csr
bao write -field=certificate pki_corp_root/root/sign-intermediate csr=@corp.csr ttl=43800h >corp.crt
bao write pki_corp/intermediate/set-signed certificate=@corp.crt`

const offlineRootCommand = "openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj '/CN=Offline Root' -keyout root.key -out root.crt"

// TestExistingCAAndVirtualMachineGuides installs the packages, sets up OpenBao with existing CAs,
// and then enrols two virtual machines. It runs "omen init" exactly as the pages show it, so OpenBao
// refuses the software TPMs until the last guide.
func TestExistingCAAndVirtualMachineGuides(t *testing.T) {
	f := startHosts(t)
	f.web3.mustRun("ln -s packages/omen-agent_*_amd64.deb .")
	f.run(t, page{path: "docs/install.md#install-on-debian-or-ubuntu"})
	f.run(t, page{path: "docs/tpms.md#is-my-tpm-supported"})
	f.run(t, page{path: "docs/tpms.md#test-the-tpm-without-a-server"})

	// One machine is both the offline CA and the hypervisor.
	ca := f.startHost(t, "web5").forTest(t)
	ca.name = "ca"
	f.bao.mustRun(`printf 'Host ca hypervisor\n  HostName web5\n' >.ssh/config`)
	ca.mustRun(offlineRootCommand)
	f.bao.mustRun(corporatePKIScript)
	f.run(t, page{path: "docs/cas.md#use-an-existing-ca", untrustedTPMs: true}, ca)

	installSwtpmCA(ca)
	nginx := readSteps(t, f.tools.Module, page{path: "docs/getting-started.md#get-certificates-for-nginx", sections: []string{"2. List your hosts"}})
	f.bao.WriteFile("/root/fleet.toml", nginx.files["bao:fleet.toml"])
	f.web3.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	f.web4.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	f.bao.runAndMatch("1", "omen apply --yes web3", "refused: ek-certificate")
	f.run(t, page{path: "docs/tpms.md#use-omen-on-virtual-machines", untrustedTPMs: true})
	offlineRoot := ca.mustRun("cat root.crt")
	wantServed(t, offlineRoot, "web3", "web3.example.test")
	wantServed(t, offlineRoot, "web4", "www.example.test")
	f.bao.mustRun("omen status")

	renewIntermediate(f, ca)
	wantServed(t, offlineRoot, "web3", "web3.example.test")

	f.bao.mustRun("omen init --yes --pki pki_corp && omen apply --yes --wait 3m")
	wantServed(t, f.bao.mustRun("bao read -field=certificate pki_corp_root/cert/ca"), "web3", "web3.example.test")
}

// installSwtpmCA puts the CA of the test's TPMs where swtpm keeps it on a hypervisor.
func installSwtpmCA(hypervisor *debianHost) {
	hypervisor.t.Helper()
	ca := tpmsim.TestCA(hypervisor.t)
	for name, certificate := range map[string]*x509.Certificate{"swtpm-localca-rootca-cert.pem": ca.Root(), "issuercert.pem": ca.Issuer()} {
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})
		hypervisor.WriteFile("/var/lib/swtpm-localca/"+name, string(text))
	}
}

// renewIntermediate follows the section "Renew the intermediate CA", and checks that web3 gets its
// next certificate from the new intermediate.
func renewIntermediate(f *pageFleet, ca *debianHost) {
	f.bao.t.Helper()
	f.bao.mustRun(`bao write -field=csr pki_omen/intermediate/generate/internal common_name="Omen Intermediate CA 2" key_type=ec key_bits=256 >omen-ca.csr`)
	f.bao.mustRun("scp omen-ca.csr root@ca:")
	ca.mustRun("openssl x509 -req -in omen-ca.csr -CA root.crt -CAkey root.key -days 1825 -extfile omen-ca.ext -out omen-ca.crt")
	f.bao.mustRun("scp root@ca:omen-ca.crt .")
	issuer := f.bao.runAndMatch("0", "bao write pki_omen/intermediate/set-signed certificate=@omen-ca.crt", `^imported_issuers +\[(\S+)\]`)
	f.bao.mustRun("bao write pki_omen/config/issuers default=" + issuer + " && omen init --yes")
	f.web3.mustRun("omen-agent renew")
	f.web3.runAndMatch("0", "openssl x509 -in /etc/nginx/omen/nginx.pem -noout -issuer", "Omen Intermediate CA 2$")
	f.bao.mustRun("omen status")
}
