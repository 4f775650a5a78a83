// SPDX-License-Identifier: Apache-2.0

//go:build long

package enrolment

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	admitPattern       = `tpm = "uncertified:sha256-[0-9a-f]{64}"`
	uncertifiedWarning = "WARNING: admit this TPM without an EK certificate"
)

func TestApplyAdmitsUncertifiedTPM(t *testing.T) {
	e := newTestEnv(t)
	e.removeEKCertificates()
	line := e.find(admitPattern, e.runAsOperator(1, "omen apply --yes", "has no EK certificate", "[host.web5]"))
	e.wantNotEnrolled()

	// If the TPM ID in fleet.toml lacks the prefix "uncertified:", the TPM is not admitted, whether
	// the host joins manually or over SSH.
	plainLine := strings.Replace(line, "uncertified:", "", 1)
	e.writeFleet(plainLine)
	e.runAsOperator(0, "omen apply --yes", "has not joined")
	e.runOnHost(3, e.runAsOperator(0, "omen join-command nginx"), "refused: ek-certificate", line)
	e.runAsOperator(1, "omen apply --yes web5", line)

	e.writeFleet(line)
	e.runAsOperator(10, "omen plan", uncertifiedWarning)
	e.runAsOperator(0, "omen apply --yes", uncertifiedWarning)
	e.wantEnrolled("uncertified")

	// If the prefix is removed again, the host keeps working until the operator runs the suggested
	// command.
	e.writeFleet(plainLine)
	withdrawCommand := e.find(`bao write \S+ allow_uncertified_ek=false`, e.runAsOperator(0, "omen apply --yes --prune", line))
	e.runOnHost(0, "omen-agent renew")
	e.runAsOperator(0, withdrawCommand)
	e.runOnHost(3, "omen-agent renew", "refused: ek-certificate")
}

func TestUncertifiedTPMJoinsWithoutSSH(t *testing.T) {
	e := newTestEnv(t)
	e.removeEKCertificates()
	id := e.find(`sha256-[0-9a-f]{64}`, e.runOnHost(0, "omen-agent identity", "NOT certified"))
	e.writeFleet(`tpm = "uncertified:` + id + `"` + "\n" + `ssh = "10.10.3.5:1"`)
	output := e.runAsOperator(0, "omen apply --yes", uncertifiedWarning, "not updated over SSH")

	// The role now accepts uncertified EKs, but that must not admit a second uncertified TPM.
	first := e.host
	second, err := e.network.AddRemoteHost(t.Context(), "web6", "10.10.3.6")
	must.OK(t, err)
	join := e.find(`omen-agent join .*`, output)
	e.host = second
	e.configure(second.TPM.Device())
	e.removeEKCertificates()
	e.runOnHost(3, join+" --no-wait", "refused: ek-certificate")

	e.host = first
	e.runOnHost(0, join)
	e.wantEnrolled("uncertified")
}

func TestApplyReplacesTPMWithUncertifiedTPM(t *testing.T) {
	e := newTestEnv(t)
	e.runAsOperator(0, "omen apply --yes")
	spare, err := e.network.AddRemoteHost(t.Context(), "spare", "10.10.3.6")
	must.OK(t, err)
	e.runOnHost(0, "sed -i 's,"+e.host.TPM.Device()+","+spare.TPM.Device()+",' /etc/omen-agent/agent.toml")
	e.host.TPM, spare.TPM = spare.TPM, e.host.TPM
	e.removeEKCertificates()
	id := e.find(`sha256-[0-9a-f]{64}`, e.runOnHost(0, "omen-agent identity"))
	e.writeFleet(`tpm = "uncertified:` + id + `"`)
	e.runAsOperator(0, "omen apply --yes", uncertifiedWarning, "ban the previous TPM")
	e.wantEnrolled("uncertified")
}

func TestRejectionNamesMissingIssuer(t *testing.T) {
	e := newTestEnv(t)
	must.OK(t, e.operator.WriteFile("root.pem", string(listenerca.CertificatePEM(e.network.VendorRoot().Raw))))
	must.OK(t, e.operator.WriteFile("issuer.pem", string(listenerca.CertificatePEM(e.network.VendorIssuer().Raw))))
	e.runAsOperator(0, "bao write auth/tpm/config virtual_roots=@root.pem")
	issuer := `"` + e.network.VendorIssuer().Subject.String() + `"`
	e.runAsOperator(1, "omen apply --yes", "refused: ek-certificate: chain is incomplete: missing issuer "+issuer)
	e.runOnHost(3, e.runAsOperator(0, "omen join-command nginx"), "OpenBao needs the CA "+issuer)

	e.runAsOperator(0, "bao write auth/tpm/config ek_intermediates=@issuer.pem")
	e.runAsOperator(0, "omen apply --yes")
	e.wantEnrolled("virtual")

	e.runAsOperator(0, "bao write auth/tpm/config ek_intermediates=")
	e.runOnHost(0, "omen-agent doctor | grep -A2 'refused: ek-certificate'", "OpenBao needs the CA "+issuer)
}
