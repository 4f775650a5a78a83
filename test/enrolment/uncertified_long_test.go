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
	admitPattern = `tpm = "uncertified:sha256-[0-9a-f]{64}"`
	warning      = "WARNING: is admitted without an EK certificate"
)

func TestApplyAdmitsUncertifiedTPM(t *testing.T) {
	s := newSite(t)
	s.removeEKCertificates()
	line := s.find(admitPattern, s.operate(1, "omen apply --yes", "has no EK certificate", "[host.web5]"))
	s.wantUntouched()

	// A plain TPM ID admits nothing, whether the host joins by hand or over SSH.
	plainLine := strings.Replace(line, "uncertified:", "", 1)
	s.writeFleet(plainLine)
	s.operate(0, "omen apply --yes", "has not joined")
	s.onHost(3, s.operate(0, "omen join-line nginx"), "refused: ek-certificate", line)
	s.operate(1, "omen apply --yes web5", line)

	s.writeFleet(line)
	s.operate(10, "omen plan", warning)
	s.operate(0, "omen apply --yes", warning)
	s.wantServed("uncertified")

	// Without the prefix the host keeps working, until the operator follows the note.
	s.writeFleet(plainLine)
	withdraw := s.find(`bao write \S+ allow_uncertified_ek=false`, s.operate(0, "omen apply --yes --prune", line))
	s.onHost(0, "omen-agent renew")
	s.operate(0, withdraw)
	s.onHost(3, "omen-agent renew", "refused: ek-certificate")
}

func TestUncertifiedTPMJoinsWithoutSSH(t *testing.T) {
	s := newSite(t)
	s.removeEKCertificates()
	id := s.find(`sha256-[0-9a-f]{64}`, s.onHost(0, "omen-agent identity", "NOT certified"))
	s.writeFleet(`tpm = "uncertified:` + id + `"` + "\n" + `ssh = "10.10.3.5:1"`)
	output := s.operate(0, "omen apply --yes", warning, "not done by ssh")

	// The role now accepts the class, which must not admit a second uncertified TPM.
	first := s.host
	second, err := s.world.AddFarHost(t.Context(), "web6", "10.10.3.6")
	must.OK(t, err)
	join := s.find(`omen-agent join .*`, output)
	s.host = second
	s.configure(second.TPM.Device())
	s.removeEKCertificates()
	s.onHost(3, join+" --no-wait", "refused: ek-certificate")

	s.host = first
	s.onHost(0, join)
	s.wantServed("uncertified")
}

func TestApplyReplacesBoardWithUncertifiedTPM(t *testing.T) {
	s := newSite(t)
	s.operate(0, "omen apply --yes")
	spare, err := s.world.AddFarHost(t.Context(), "spare", "10.10.3.6")
	must.OK(t, err)
	s.onHost(0, "sed -i 's,"+s.host.TPM.Device()+","+spare.TPM.Device()+",' /etc/omen-agent/agent.toml")
	s.host.TPM, spare.TPM = spare.TPM, s.host.TPM
	s.removeEKCertificates()
	id := s.find(`sha256-[0-9a-f]{64}`, s.onHost(0, "omen-agent identity"))
	s.writeFleet(`tpm = "uncertified:` + id + `"`)
	s.operate(0, "omen apply --yes", warning, "is banned")
	s.wantServed("uncertified")
}

func TestRefusalNamesTheMissingIssuer(t *testing.T) {
	s := newSite(t)
	must.OK(t, s.operator.Write("root.pem", string(listenerca.CertificatePEM(s.world.VendorRoot().Raw))))
	must.OK(t, s.operator.Write("issuer.pem", string(listenerca.CertificatePEM(s.world.VendorIssuer().Raw))))
	s.operate(0, "bao write auth/tpm/config virtual_roots=@root.pem")
	issuer := `"` + s.world.VendorIssuer().Subject.String() + `"`
	s.operate(1, "omen apply --yes", "refused: ek-certificate: chain is incomplete: missing issuer "+issuer)
	s.onHost(3, s.operate(0, "omen join-line nginx"), "OpenBao needs the CA "+issuer)

	s.operate(0, "bao write auth/tpm/config ek_intermediates=@issuer.pem")
	s.operate(0, "omen apply --yes")
	s.wantServed("virtual")

	s.operate(0, "bao write auth/tpm/config ek_intermediates=")
	s.onHost(0, "omen-agent doctor | grep -A2 'refused: ek-certificate'", "OpenBao needs the CA "+issuer)
}
